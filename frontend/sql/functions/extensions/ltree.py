"""The ltree extension (PostgreSQL manual, F.23)."""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import partial
from os.path import commonprefix
from typing import Any

from frontend.builtin.extensions import LTREE_COMPARISONS
from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.sql.functions.comparison_operators import three_way
from frontend.types.boolean_queries import is_satisfied
from frontend.types.character_types import ASCII, CharacterType
from frontend.types.lquery import levels_of, split_word
from frontend.types.ltree import SEPARATOR, labels_of, parse, path_of, text_of

for _, _name, _ in LTREE_COMPARISONS:
    scalar(f"ltree.{_name}(ltree,ltree)")(getattr(operator, _name.removeprefix("ltree_")))

scalar("ltree.ltree_cmp(ltree,ltree)")(three_way)
scalar("ltree.text2ltree(text)")(parse)
scalar("ltree.ltree2text(ltree)")(text_of)


@scalar("ltree.ltree_isparent(ltree,ltree)", commuted="ltree.ltree_risparent(ltree,ltree)")
def is_ancestor(above: str, below: str) -> bool:
    """Check whether `above` is `below` or one of its ancestors."""
    return not above or above == below or below.startswith(above + SEPARATOR)


@scalar("ltree.nlevel(ltree)")
def nlevel(value: str) -> int:
    return len(labels_of(value))


@scalar("ltree.subltree(ltree,int4,int4)")
def subltree(value: str, start: int, end: int) -> str:
    labels = labels_of(value)
    if not 0 <= start < len(labels) or start > end:
        raise SqlError("22023", "invalid positions")
    return path_of(labels[start:end])


@scalar("ltree.subpath(ltree,int4)", "ltree.subpath(ltree,int4,int4)")
def subpath(value: str, start: int, length: int | None = None) -> str:
    """Return `length` labels from `start`. A negative start or length counts from the end."""
    count = nlevel(value)
    for _ in range(2):  # PostgreSQL wraps around twice.
        start += count if start < 0 else 0
    if length is None:
        return subltree(value, start, count)
    return subltree(value, start, count + length if length < 0 else start + length)


@scalar("ltree.index(ltree,ltree)", "ltree.index(ltree,ltree,int4)")
def index(value: str, part: str, start: int = 0) -> int:
    """Return the position of the first occurrence of `part` from `start` on, or -1."""
    labels, wanted = labels_of(value), labels_of(part)
    places = range(max(len(labels) + start, 0) if start < 0 else start, len(labels) if wanted else 0)
    return next((place for place in places if labels[place : place + len(wanted)] == wanted), -1)


@scalar("ltree.ltree_addltree(ltree,ltree)")
def concatenate(first: str, second: str) -> str:
    return path_of(labels_of(first) + labels_of(second))


scalar("ltree.ltree_addtext(ltree,text)")(lambda value, text: concatenate(value, parse(text)))
scalar("ltree.ltree_textadd(text,ltree)")(lambda text, value: concatenate(parse(text), value))


def matches(value: str, pattern: str, *, ctype: CharacterType = ASCII) -> bool:
    """Check whether the pattern matches the whole path. This takes one pass over the labels for each of its items."""
    labels = labels_of(value)
    ends = [0]  # the numbers of labels that the items so far can match, in ascending order
    for choices, is_negated, low, high, _ in levels_of(pattern):
        starts, ends, run_end = ends, [], 0
        for start in starts:
            run_end = max(run_end, start)
            while run_end < min(start + high, len(labels)) and (
                not choices or any(_label_matches(labels[run_end], *each, ctype) for each in choices) != is_negated
            ):
                run_end += 1
            ends += range(max(start + low, ends[-1] + 1 if ends else 0), run_end + 1)
    return len(labels) in ends


def _label_matches(label: str, word: str, modifiers: str, ctype: CharacterType) -> bool:
    if "@" in modifiers:
        label, word = ctype.lower(label), ctype.lower(word)
    test = str.startswith if "*" in modifiers else str.__eq__
    if "%" not in modifiers:
        return test(label, word)
    return all(any(test(part, wanted) for part in label.split("_")) for wanted in word.split("_") if wanted)


def _elements(array: list[Any]) -> list[str]:
    if array and isinstance(array[0], list):
        raise SqlError("2202E", "array must be one-dimensional")
    if None in array:
        raise SqlError("22004", "array must not contain nulls")
    return array


@scalar("ltree.lca(_ltree)")
def common_ancestor(values: list[Any]) -> str | None:
    """Return the longest path that is a proper ancestor of all values, or None if there are none or one is empty."""
    if not _elements(values) or "" in values:
        return None
    return path_of(list(commonprefix([labels_of(value)[:-1] for value in values])))


@scalar(*[f"ltree.lca({','.join(['ltree'] * count)})" for count in range(2, 9)])
def lca(*values: str) -> str | None:
    return common_ancestor(list(values))


def matches_any(value: str, patterns: list[Any], *, ctype: CharacterType = ASCII) -> bool:
    """Check whether one of the patterns matches the path."""
    return any(matches(value, pattern, ctype=ctype) for pattern in _elements(patterns))


def has_words(value: str, query: str, *, ctype: CharacterType = ASCII) -> bool:
    """Check whether the labels of a path, in any order, satisfy an ltxtquery."""
    labels = labels_of(value)
    return is_satisfied(query, lambda word: any(_label_matches(each, *split_word(word), ctype) for each in labels))


def _first(test: Callable[..., bool], values: list[Any], other: Any, **options: CharacterType) -> str | None:
    return next((value for value in _elements(values) if test(value, other, **options)), None)


def _any(test: Callable[..., bool], values: list[Any], other: Any, **options: CharacterType) -> bool:
    return _first(test, values, other, **options) is not None


def _commuted(test: Callable[..., bool], other: Any, value: Any, **options: CharacterType) -> bool:
    return test(value, other, **options)


_TESTS: tuple[tuple[Callable[..., bool], str, str, str, str], ...] = (
    # the test of one path, the other operand's type, and the names: plain, commuted, and of an array's first match
    (is_ancestor, "ltree", "ltree_isparent", "ltree_r_isparent", "ltree_extract_isparent"),
    (partial(_commuted, is_ancestor), "ltree", "ltree_risparent", "ltree_r_risparent", "ltree_extract_risparent"),
    (matches, "lquery", "ltq_regex", "ltq_rregex", "ltq_extract_regex"),
    (matches_any, "_lquery", "lt_q_regex", "lt_q_rregex", ""),
    (has_words, "ltxtquery", "ltxtq_exec", "ltxtq_rexec", "ltxtq_extract_exec"),
)
for _test, _type, _plain, _reversed, _extracting in _TESTS:
    if _type != "ltree":
        scalar(f"ltree.{_plain}(ltree,{_type})")(_test)
        scalar(f"ltree.{_reversed}({_type},ltree)")(partial(_commuted, _test))
    scalar(f"ltree._{_plain}(_ltree,{_type})")(partial(_any, _test))
    scalar(f"ltree._{_reversed}({_type},_ltree)")(partial(_commuted, partial(_any, _test)))
    if _extracting:
        scalar(f"ltree._{_extracting}(_ltree,{_type})")(partial(_first, _test))
