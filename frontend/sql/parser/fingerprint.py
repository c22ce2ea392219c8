"""Plan cache keys: statements that differ only in their literals get the same key and share one plan.

    fingerprint("… SET abalance = abalance + -123 WHERE aid = 456")
        → ("… SET abalance = abalance + -\\0i WHERE aid = \\0i", [123, 456])

Extracting a literal so that it can be passed as a parameter is called lifting. One regular expression splits the text
at string and number literals (PostgreSQL's lexical grammar is regular except for nested comments). The key is the text
with each literal replaced by a marker for its kind. NUL cannot occur in a statement, so markers cannot be forged and
lifting is reversible. The sign of a number is an operator and stays in the key.

Hot path: runs for every unprepared statement, in 1.6 to 2.5 µs for pgbench's statements (checked by
tests/frontend/sql/test_fingerprint.py).

A text in which the regular expression could misread a quote is not lifted and is its own key. This applies to texts
with comments, dollar signs (parameters or dollar quotes), backslashes, prefixed strings (E'', B'', U&''), several
statements, or non-ASCII characters outside quotes. The parser decides whether a lifted literal may vary between
executions: `parse(text, lift=True)` lists those that must stay fixed.

The kind of a number depends on its magnitude, because the magnitude determines its SQL type. The kinds are `i4`, `i8`,
`numeric` (with a point or exponent, or too large for int8) and `string` (type unknown, resolved from context).
"""

from __future__ import annotations

import re
from decimal import Decimal

from frontend.errors import SqlError
from frontend.sql.parser.ast import LiftedKind
from frontend.types.integers import saturating_int
from frontend.types.numeric import parse_numeric

Literal = int | Decimal | str

# Both patterns start with one character class and use lookbehind to determine which character matched. The regex engine
# can then skip all other text quickly, which halves the run time. A number does not match if the next character would
# make it a different token.
_LITERALS = re.compile(
    r"""(['"0-9](?:(?<=')[^']*(?:''[^']*)*'|(?<=")[^"]*"|"""
    r"""(?<=[0-9])(?<![\w$.].)[0-9]*(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?(?![\w.$])))"""
)
# Matches constructs in a key that prevent lifting: unmatched quotes, comments, a second statement, non-ASCII
# characters. A string marker after a word character or & is a prefixed string, and one after another string marker may
# be a continuation.
_UNUSUAL = re.compile(
    r"""['$\\\x80-\U0010ffff\-/;&\0](?:(?<=['$\\\x80-\U0010ffff])|(?<=-)-|(?<=/)\*|(?<=;)\s*[^\s;]|"""
    r"""(?<=&)(?:"|\0s)|(?<=\0)s(?:(?<=\w\0s)|\s*\0s))"""
)

_split = _LITERALS.split
is_unusual = _UNUSUAL.search
"""Searches a key for a construct that makes lifting unsafe."""

LIFTED_CHARACTERS_MAX = 16 << 10
"""Longer texts are not lifted. They rarely repeat, and planning with thousands of parameters is slower than planning
with their values.
"""

INTEGER_MAX = 2**31 - 1
BIGINT_MAX = 2**63 - 1


def fingerprint(text: str) -> tuple[str, list[Literal] | None]:
    """Return (plan cache key, values of the literals) for a statement.

    The key is the text with each string and number literal replaced by a marker, so that statements that differ only in
    their literals share a plan. A value is an int, a Decimal or a str.

    If the text is longer than `LIFTED_CHARACTERS_MAX`, or has syntax in which a quote could be misread (such as
    comments, dollar signs or backslashes), the key is the text itself and the values are None.
    """
    if len(text) > LIFTED_CHARACTERS_MAX:
        return text, None
    pieces = _split(text)
    count = len(pieces)
    if count == 1:
        return text, (None if "$" in text else [])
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
    return key, values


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


_KINDS: dict[str, LiftedKind] = {"\0i": "i4", "\0l": "i8", "\0n": "numeric"}


def literals_of(text: str) -> list[tuple[int, int, LiftedKind]] | None:
    """Return (start, end, type) for each literal that the plan cache key replaces, with 0-based offsets.

    Return None if the text's literals cannot be extracted, for example because it has comments or dollar signs.
    """
    if fingerprint(text)[1] is None:
        return None
    found: list[tuple[int, int, LiftedKind]] = []
    for match in _LITERALS.finditer(text):
        piece = match[0]
        if piece[0] == "'":
            found.append((match.start(), match.end(), "string"))
        elif piece[0] != '"':
            found.append((match.start(), match.end(), _KINDS[_number(piece)[0]]))
    return found
