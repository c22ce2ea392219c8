"""The ltree extension (PostgreSQL manual, F.23), without ltxtquery."""

from __future__ import annotations

import operator
from typing import Any

from frontend.builtin.extensions import LTREE_COMPARISONS
from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.types.character_types import ASCII, CharacterType
from frontend.types.lquery import levels_of
from frontend.types.ltree import SEPARATOR, labels_of, parse, path_of, text_of

for _, _name, _ in LTREE_COMPARISONS:
    scalar(f"ltree.{_name}(ltree,ltree)")(getattr(operator, _name.removeprefix("ltree_")))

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
    return subltree(value, start, count if length is None else count + length if length < 0 else start + length)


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


@scalar("ltree.ltq_regex(ltree,lquery)")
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


@scalar("ltree.lt_q_regex(ltree,_lquery)")
def matches_any(value: str, patterns: list[Any], *, ctype: CharacterType = ASCII) -> bool:
    if patterns and isinstance(patterns[0], list):
        raise SqlError("2202E", "array must be one-dimensional")
    if None in patterns:
        raise SqlError("22004", "array must not contain nulls")
    return any(matches(value, pattern, ctype=ctype) for pattern in patterns)


scalar("ltree.ltq_rregex(lquery,ltree)")(lambda pattern, value, ctype=ASCII: matches(value, pattern, ctype=ctype))
scalar("ltree.lt_q_rregex(_lquery,ltree)")(
    lambda patterns, value, ctype=ASCII: matches_any(value, patterns, ctype=ctype)
)
