"""Plan cache keys: statements that differ only in their literals get the same key and share one plan.

    fingerprint("… SET abalance = abalance + -123 WHERE aid = 456")
        → ("… SET abalance = abalance + -\\0i WHERE aid = \\0i", [123, 456])

Extracting a literal so that it can be passed as a parameter is called lifting. One regular expression splits the text
at string and number literals (PostgreSQL's lexical grammar is regular except for nested comments). The key is the text
with each literal replaced by a marker for its kind. NUL cannot occur in a statement, so markers cannot be forged and
lifting is reversible. The sign of a number is an operator and stays in the key, except in a long IN list.

Hot path: runs for every unprepared statement, in 1.6 to 2.5 µs for pgbench's statements (checked by
tests/frontend/sql/test_fingerprint.py).

A long IN list of integers or of strings is one literal, so that its length is not part of the key. Its marker is in
upper case, and its value is a list. Either integers may have a minus sign, which is then part of their value, or all
items may have the same cast, which stays in the key once. Both together do not qualify: -1::text is -(1::text).

Comments are not part of the key, because tracing libraries put a different one on every statement.

A text in which the regular expression could misread a quote is not lifted and is its own key. This applies to texts
with nested comments, dollar signs (parameters or dollar quotes), backslashes, prefixed strings (E'', B'', U&''),
several statements, or non-ASCII characters outside quotes. The parser decides whether a lifted literal may vary between
executions: `parse(text, lift=True)` lists those that must stay fixed.

The kind of a number depends on its magnitude, because the magnitude determines its SQL type. The kinds are `i4`, `i8`,
`numeric` (with a point or exponent, or too large for int8) and `string` (type unknown, resolved from context).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from decimal import Decimal
from functools import lru_cache
from itertools import accumulate, islice
from typing import Any

from frontend.errors import SqlError
from frontend.sql.parser.ast import LiftedKind
from frontend.types.integers import saturating_int
from frontend.types.numeric import parse_numeric
from storage.optimizations import ENABLED

Literal = int | Decimal | str | list[Any]

# Both patterns start with one character class and use lookbehind to determine which character matched. The regex engine
# can then skip all other text quickly, which halves the run time. A number does not match if the next character would
# make it a different token.
_LITERALS = re.compile(
    r"""(['"0-9](?:(?<=')[^']*(?:''[^']*)*'|(?<=")[^"]*"|"""
    r"""(?<=[0-9])(?<![\w$.].)[0-9]*(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?(?![\w.$])))"""
)
# Matches constructs in a key that prevent lifting: unmatched quotes, comments, a second statement, non-ASCII
# characters. A string marker after a word character or & is a prefixed string, unless two letters precede it, as in
# TypeORM's ELSE'FALSE'. One after another string marker may be a continuation.
_UNUSUAL = re.compile(
    r"""['$\\\x80-\U0010ffff\-/;&\0](?:(?<=['$\\\x80-\U0010ffff])|(?<=-)-|(?<=/)\*|(?<=;)\s*[^\s;]|"""
    r"""(?<=&)(?:"|\0s)|(?<=\0)s(?:(?<=\w\0s)(?<![a-zA-Z]{2}\0s)|\s*\0s))"""
)

_QUOTED_OR_COMMENT = re.compile(r"""('[^']*'|"[^"]*"|--[^\n\r]*|/\*.*?(?:\*/|\Z))""", re.DOTALL)
_UNMATCHED = re.compile(r"""['"]|/\*|\$(?![0-9])""")
_SPACES = " \t\n\r"

LIST_ITEMS_MIN = 8
"""Shorter IN lists stay separate literals. They seldom vary, and an inline plan may serve them."""
_LIST_CASTS = (
    "uuid|date|time(?:stamp)?(?:tz| with(?:out)? time zone)?|interval|text|varchar|bytea|inet|numeric|"
    "int[248]?|smallint|integer|bigint"
)
"""The casts that a list may have. Casting the array is not the same as casting its items if the type has an implied
typmod (char, bit) or is a domain, whose check must not run before there is a row. Such a list keeps its length in the
key, which is better than having it planned for each set of values.
"""
_LIST = re.compile(
    rf"\b[iI][nN]\s*\(\s*(?P<items>(?P<item>\0[ils](?:::(?i:{_LIST_CASTS}))?)(?>,\s*(?P=item))++"
    r"|-?(?P<signed>\0[il])(?>,\s*-?(?P=signed))++)\s*\)"
)

_split = _LITERALS.split
is_unusual = lru_cache(256)(_UNUSUAL.search)
"""Searches a key for a construct that makes lifting unsafe."""

LIFTED_CHARACTERS_MAX = 16 << 10
"""Longer texts are not lifted. They rarely repeat, and planning with thousands of parameters is slower than planning
with their values.
"""

INTEGER_MAX = 2**31 - 1
BIGINT_MAX = 2**63 - 1


def without_comments(text: str, *, keeps_positions: bool = False) -> str:
    """Return a text with the same tokens and no comments, or `text` itself if finding them takes a lexer.

    Args:
        keeps_positions: Replace each comment by as many spaces as it has characters.
    """
    if ("/*" not in text and "--" not in text) or len(text) > LIFTED_CHARACTERS_MAX or not ENABLED.comment_removal:
        return text
    pieces = _QUOTED_OR_COMMENT.split(text)
    if _UNMATCHED.search(" ".join(pieces[::2])):
        return text
    follows_comment = False
    for index in range(1, len(pieces), 2):
        piece = pieces[index]
        # A backslash may escape a quote. Two strings with only space between them are one, but not across a comment.
        if piece[0] == "'" and ("\\" in piece or (follows_comment and not pieces[index - 1].strip())):
            return text
        if follows_comment := piece[0] in "-/":
            if piece[0] == "/" and ("/*" in piece[2:] or not piece[2:].endswith("*/")):
                return text
            pieces[index] = " " * len(piece) if keeps_positions else " "
    return "".join(pieces) if keeps_positions else "".join(pieces).strip(_SPACES)


def fingerprint(text: str, keeps_signs_and_casts: bool = False) -> tuple[str, list[Literal] | None]:
    """Return (plan cache key, values of the literals) for a statement.

    The key is the text with each string and number literal replaced by a marker, so that statements that differ only in
    their literals share a plan. A value is an int, a Decimal, a str, or a list of ints or strs.

    If the text is longer than `LIFTED_CHARACTERS_MAX`, or has syntax in which a quote could be misread (such as
    dollar signs or backslashes), the key is the text itself and the values are None.

    Args:
        keeps_signs_and_casts: Leave each item of an IN list in the key if the list has signs or casts.
    """
    if len(text) > LIFTED_CHARACTERS_MAX:
        return text, None
    pieces = _split(without_comments(text) if "/*" in text or "--" in text else text)
    count = len(pieces)
    if count == 1:
        return pieces[0], (None if "$" in pieces[0] else [])
    values: list[Literal] = []
    for index in range(1, count, 2):
        piece = pieces[index]
        first = piece[0]
        if first == "'":
            values.append(piece[1:-1].replace("''", "'"))
            pieces[index] = "\0s"
        elif first != '"':
            if len(piece) < 10 and piece.isdigit():
                values.append(int(piece))
                pieces[index] = "\0i"
            else:
                try:
                    mark, value = _number(piece)
                except SqlError:
                    return text, None  # out of range: the binder reports the error with its position
                values.append(value)
                pieces[index] = mark
    key = "".join(pieces)
    if is_unusual(key):
        return text, None
    if len(values) >= LIST_ITEMS_MIN:
        for list_, first_item, last_item in _lists(key):
            item = list_["item"] or list_["signed"]
            if keeps_signs_and_casts and (list_["signed"] or "::" in item):
                continue
            items: list[Any] = values[first_item:last_item]
            if list_["signed"]:
                written = list_["items"].split(",")
                items = [-value if "-" in each else value for value, each in zip(items, written, strict=True)]
            values[first_item:last_item] = [items]
            key = key[: list_.start("items")] + item[:2].upper() + item[2:] + key[list_.end("items") :]
    return key, values


def _lists(key: str) -> Iterator[tuple[re.Match[str], int, int]]:
    """Yield the long IN lists of a key, the last first, as (match, slice bounds of their items among the literals)."""
    for match in reversed([*_LIST.finditer(key)] if ENABLED.list_lifting else []):
        if (count := match["items"].count("\0")) >= LIST_ITEMS_MIN:
            first = key.count("\0", 0, match.start("items"))
            yield match, first, first + count


_SIGN_DECIDES = frozenset((INTEGER_MAX + 1, BIGINT_MAX + 1))
"""Magnitudes that fit a smaller integer type when preceded by a minus sign."""


def _number(piece: str) -> tuple[str, int | Decimal]:
    """Return (marker, value) for a long or non-integer number. Raise 22003 if it is out of range.

    If the number's type depends on its sign, the marker is a quote, which prevents the text from being lifted.
    """
    if piece.isdigit():
        value = saturating_int(piece)
        if value in _SIGN_DECIDES:
            return "'", value
        if value <= INTEGER_MAX:
            return "\0i", value
        if value <= BIGINT_MAX:
            return "\0l", value
    elif "e" in piece or "E" in piece:
        return "\0n", parse_numeric(piece)
    return "\0n", Decimal(piece)


_KINDS: dict[str, LiftedKind] = {
    "i": "i4", "l": "i8", "n": "numeric", "s": "string", "I": "i4[]", "L": "i8[]", "S": "string[]",
}  # fmt: skip


def literals_of(text: str) -> list[tuple[int, int, LiftedKind]] | None:
    """Return (start, end, type) for each literal that the plan cache key replaces, with 0-based offsets.

    For an IN list, the offsets are those of its first item. Return None if the text's literals cannot be extracted, for
    example because it has dollar signs.
    """
    key, values = fingerprint(text)
    if values is None:
        return None
    matches = _LITERALS.finditer(without_comments(text, keeps_positions=True))
    spans = [match.span() for match in matches if match[0][0] != '"']
    firsts = accumulate([len(value) if isinstance(value, list) else 1 for value in values], initial=0)
    return [(*spans[first], _KINDS[rest[0]]) for rest, first in zip(key.split("\0")[1:], firsts, strict=False)]


_PLACEHOLDERS = {"i": "1", "l": str(2**32), "n": "1.0", "s": "''"}


def without_values(text: str, kept: Collection[int]) -> str:
    """Return a text with the same fingerprint, in which only the literals with these indexes have their values."""
    key, values = fingerprint(text)
    pieces = _split(without_comments(text))
    places = iter([place for place in range(1, len(pieces), 2) if pieces[place][0] != '"'])
    for index, (rest, value) in enumerate(zip(key.split("\0")[1:], values or (), strict=True)):
        for place in islice(places, len(value) if isinstance(value, list) else 1):
            if index not in kept:
                pieces[place] = _PLACEHOLDERS[rest[0].lower()]
    return "".join(pieces)
