"""The type lquery of the ltree extension: a pattern for paths, such as Top.!Sport|Games.*{1,2}.

A value is the pattern's text as PostgreSQL writes it.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.large_values import text_cache
from frontend.types import ltree
from frontend.types.integers import saturating_int

WORD = r"[\w-]+[%@*]*"
_LEVEL = re.compile(rf"(?:\*|(!?)({WORD}(?:\|{WORD})*))(?:\{{(?!\}})([0-9]*)(,?)([0-9]*)\}})?")
_MODIFIERS = "%@*"


class Level(NamedTuple):
    """One item of a pattern, which matches from `low` to `high` consecutive labels.

    Attributes:
        choices: (word, modifiers) for each alternative. Without any, the item matches every label.
        text: The item as PostgreSQL writes it.
    """

    choices: tuple[tuple[str, str], ...]
    is_negated: bool
    low: int
    high: int
    text: str


@text_cache(64)
def levels_of(text: str) -> tuple[Level, ...]:
    """Parse a pattern. Raise 42601 for a syntax error, 42622 for a long word, and 54000 for too large a count."""
    items = text.split(".")
    if len(items) > ltree.LABELS_MAX:
        message = f"number of lquery items ({len(items)}) exceeds the maximum allowed ({ltree.LABELS_MAX})"
        raise SqlError("54000", message)
    return tuple(map(_level, items))


def split_word(word: str) -> tuple[str, str]:
    """Return a `WORD` without its modifiers, and the modifiers in the order in which PostgreSQL writes them."""
    return word.rstrip(_MODIFIERS), "".join([each for each in _MODIFIERS if each in word])


def _level(item: str) -> Level:
    """Parse one item of a pattern: `*` or alternative words, and an optional count in braces."""
    match = _LEVEL.fullmatch(item)
    if match is None:
        raise SqlError("42601", "lquery syntax error", detail=f'Invalid item "{item[:100]}".')
    negation, words, first, comma, last = match.groups()
    choices = tuple(map(split_word, words.split("|") if words else ()))
    if any(len(word) > ltree.LABEL_LENGTH_MAX for word, _ in choices):
        raise SqlError("42622", "label string is too long")

    # Without a count, words match exactly one label, and `*` matches any number of labels.
    text = negation + "|".join(map("".join, choices)) if choices else "*"
    if first is None and choices:
        return Level(choices, bool(negation), 1, 1, text)

    low, high = _count_limits(first, comma, last)

    # PostgreSQL writes the shortest form: {n} for equal limits, no limit that has its default, and `*` for `*{,}`.
    high_text = "" if high == ltree.LABELS_MAX else high
    count = str(low) if low == high else f"{low or ''},{high_text}"
    return Level(choices, bool(negation), low, high, f"{text}{{{count}}}" if choices or count != "," else text)


def _count_limits(first: str | None, comma: str | None, last: str | None) -> tuple[int, int]:
    """Return the lowest and highest number of labels for the parts of a count: {n}, {n,}, {,m} or {n,m}."""
    low = saturating_int(first or "0")
    if last:
        high = saturating_int(last)
    elif first and not comma:
        high = low
    else:
        high = ltree.LABELS_MAX

    if max(low, high) > ltree.LABELS_MAX:
        raise SqlError("54000", "lquery syntax error", detail=f"A limit exceeds the maximum ({ltree.LABELS_MAX}).")
    if low > high:
        raise SqlError("42601", "lquery syntax error", detail=f"Low limit ({low}) is greater than high limit ({high}).")
    return low, high


BEHAVIOR = ltree.behavior(lambda text: ".".join([level.text for level in levels_of(text)]))
