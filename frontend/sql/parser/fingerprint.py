"""Statements that differ only in their literals share one plan: the key of a statement's text.

    fingerprint("… SET abalance = abalance + -123 WHERE aid = 456")
        → ("… SET abalance = abalance + -\\0i WHERE aid = \\0i", [123, 456])

HOT PATH: every unprepared statement passes here. One regular expression cuts the text at string and number literals
(PostgreSQL's lexical grammar is regular but for nested comments); the pieces joined again with a mark for each literal's
kind are the key. NUL cannot occur in a statement's text, so marks cannot be forged, and lifting can be undone. The sign
of a number is an operator and stays in the text. Measured: 1.6 to 2.5 µs for pgbench's statements
(tests/frontend/sql/test_fingerprint.py guards it).

Text where a quote might not be what it seems is not lifted and is its own key: comments, dollar signs (parameters or
dollar quotes), backslashes, prefixed strings (E'', B'', U&''), several statements, characters beyond ASCII outside of
quotes. Whether a lifted literal may vary is the parser's to say: `parse(text, lift=True)` lists the fixed ones.

The kinds are by size, because they decide the literal's type: `i4`, `i8`, `numeric` (with a point or exponent, or too
large for int8) and `string` (of type unknown, resolved by context).
"""

from __future__ import annotations

import re
from decimal import Decimal

from frontend.errors import SqlError
from frontend.sql.parser.syntax import LiftedKind
from frontend.types.integers import saturating_int
from frontend.types.numeric import parse_numeric

Literal = int | Decimal | str

# Both patterns begin with one set of characters and tell by looking back which it was: the engine then skips all other
# text at full speed, which halves their time. A number ends before anything that would make it another token.
_LITERALS = re.compile(
    r"""(['"0-9](?:(?<=')[^']*(?:''[^']*)*'|(?<=")[^"]*"|"""
    r"""(?<=[0-9])(?<![\w$.].)[0-9]*(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?(?![\w.$])))"""
)
# What makes the text left over unusual: quotes without partner, comments, a second statement, characters beyond ASCII. A
# string's mark after a word character or & belongs to a prefixed string; one after another may be its continuation.
_UNUSUAL = re.compile(
    r"""['$\\\x80-\U0010ffff\-/;&\0](?:(?<=['$\\\x80-\U0010ffff])|(?<=-)-|(?<=/)\*|(?<=;)\s*[^\s;]|"""
    r"""(?<=&)(?:"|\0s)|(?<=\0)s(?:(?<=\w\0s)|\s*\0s))"""
)

_split = _LITERALS.split
is_unusual = _UNUSUAL.search
"""Whether something in a key might not be what it seems."""

LIFTED_CHARACTERS_MAX = 16 << 10
"""Longer texts are not lifted: they hardly come again, and a plan with thousands of parameters takes longer than one with their values."""

INTEGER_MAX = 2**31 - 1
BIGINT_MAX = 2**63 - 1


def fingerprint(text: str) -> tuple[str, list[Literal] | None]:
    """The key of a statement's plan and the values of its literals.

    Returns: (key, values): an int for i4 and i8, a Decimal for numeric, a str for a string. Values are None when the text
        is not liftable, or longer than LIFTED_CHARACTERS_MAX; the key is then the text itself.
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
                    return text, None  # too large: the binder says so, at its place
                values.append(value)
                pieces[index] = mark
    key = "".join(pieces)
    if is_unusual(key):
        return text, None
    return key, values


_SIGN_DECIDES = frozenset((INTEGER_MAX + 1, BIGINT_MAX + 1))
"""With a minus sign in front they are of a smaller type than without."""


def _number(piece: str) -> tuple[str, int | Decimal]:
    """The mark and value of a longer number; a mark that keeps the text from being lifted where its type is not certain. 22003 out of range."""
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
    """Where the literals are that `fingerprint` lifts: (start, end, kind) by 0-based offsets; None if not liftable."""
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
