"""Thousands of rows in VALUES that compute something, each in the same way.

    INSERT INTO t VALUES (1, lower('A'), now()), (2, lower('B'), now()), …
      ──▶ template   INSERT INTO t VALUES ($1, lower($2), now())
      ──▶ columns    [1, 2, …], ['A', 'B', …]

As `long_values`, which has the lists of plain literals, and for the same reason: a syntax tree and a plan for each row cost a hundred times what the row does.

What stands between the literals tells where a row and each of its columns end. A column may be a literal in every row, of whatever kind; or the same expression in every row,
whose literals have one type each, since another type may mean another function. All else gives None, and so does text in which a quote may not be what it seems
(`fingerprint.is_unusual`). What the template means is the parser's to say, as ever.

HOT: about 5 µs a row.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser.bulk_values import (
    BEGINNING,
    BEGINNING_MAX,
    CUT_AT_ONCE,
    CUT_AT_ONCE_MAX,
    ROWS_MIN,
    Column,
    LongValues,
    column_of,
)
from frontend.sql.parser.fingerprint import INTEGER_MAX, is_unusual
from frontend.types import oids

SHAPES_MAX = 64
"""So many kinds of rows there may be: each column that may be NULL, or negative, doubles them."""

# As in `long_values`: it begins with one set of characters and tells by looking back which it was.
_LITERAL = re.compile(
    r"""(['"0-9$\-](?:(?<=')[^']*+(?:''[^']*+)*+'|(?<=")[^"]*+"|(?<=\$)(?<![\w$]\$)[0-9]++(?![\w$])|"""
    r"""(?<=[0-9])(?<![\w$.].)[0-9]*+(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?(?![\w.$])|"""
    r"""(?:(?<=[(,]-)|(?<=[(,]\s-))[0-9]++(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?(?=\s*[,)])))"""
)
_STRING, _PARAMETER, _NUMBER = "\0s", "\0p", "\0i"
_MARK = re.compile(r"\0[sip]")
_BRACKET_OR_COMMA = re.compile(r"[][(),]")
_NEXT_ROW = re.compile(r"\s*,\s*(?=\()", re.ASCII)
_MAY_GO_ON = re.compile(r"\s*(?:,\s*)?\Z", re.ASCII)
_PLAIN = re.compile(r"\s*(\0[sip]|null|true|false)\s*", re.ASCII | re.IGNORECASE)
_TYPED = re.compile(r"\b(interval|date|time|timestamp|timestamptz)\s*\Z", re.ASCII | re.IGNORECASE)
"""What makes a string behind it a constant of that type. A parameter takes a cast for that."""


class _Row(NamedTuple):
    shape: str  # its text, with a mark for each literal
    literals: list[str]


_Known = dict[tuple[str, int], tuple[int, int]]
"""What `_closing` has found: the same text stands between the same literals of each row."""


class _Field(NamedTuple):
    """One column of all rows that have the same shape."""

    text: str
    first: int  # of the row's literals
    literals_count: int


def read_expressions(text: str) -> LongValues | None:
    """The long list of rows in a text; None where it has none that could be read in this way."""
    beginning = BEGINNING.search(text, 0, BEGINNING_MAX)
    if beginning is None:
        return None
    start = beginning.end()
    cut = _cut(text, start)
    if cut is None:
        return None
    rows, end = cut
    if len(rows) < ROWS_MIN or "$" in text[:start] or text.find("$", end) >= 0:
        return None
    shapes = {row.shape for row in rows}
    if len(shapes) > SHAPES_MAX or any('"' in shape or is_unusual(shape) for shape in shapes):
        return None
    fields = {shape: _fields(shape) for shape in shapes}
    widths = {len(found) for found in fields.values()}
    if len(widths) > 1:
        return None
    columns: list[Column] = []
    made: list[str] = []
    try:
        for place in range(widths.pop()):
            found = _place(rows, {shape: found[place] for shape, found in fields.items()}, columns)
            if found is None:
                return None
            made.append(found)
    except SqlError:  # a number that is wrong: who reads it as SQL says where
        return None
    template = f"{text[:start]}({','.join(made)}){text[end:]}"
    return LongValues(template, beginning.start(), tuple(columns), len(rows))


# ── rows ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _cut(text: str, start: int) -> tuple[list[_Row], int] | None:
    """The rows of a list that begins at `start`, and where the last one ends."""
    rows: list[_Row] = []
    known: _Known = {}
    size = CUT_AT_ONCE
    while True:
        is_last = start + size >= len(text)
        length, is_end = _cut_portion(text[start : start + size], rows, known, is_last=is_last)
        start += length
        if is_end:
            return rows, start
        if length:
            size = CUT_AT_ONCE
        else:
            size *= 2
        if size > CUT_AT_ONCE_MAX or is_last:
            return None


def _cut_portion(portion: str, rows: list[_Row], known: _Known, *, is_last: bool) -> tuple[int, bool]:
    """Add the rows that end in a portion, which begins with one. The place of the first that does not, or of the list's end; and which it is."""
    pieces = _LITERAL.split(portion)
    shape: list[str] = []
    literals: list[str] = []
    depth = position = begun = 0
    for number in range(0, len(pieces), 2):
        code = pieces[number]
        if number:
            literal = pieces[number - 1]
            position += len(literal)
            first = literal[0]
            if first == '"':
                shape.append(literal)
            else:
                shape.append(_STRING if first == "'" else _PARAMETER if first == "$" else _NUMBER)
                literals.append(literal)
        found = known.get((code, depth))
        if found is None:
            found = known[code, depth] = _closing(code, depth)
        depth, length = found
        while length:
            position += length
            shape.append(code[:length])
            code = code[length:]
            following = _NEXT_ROW.match(code)
            if following is None and not is_last and number + 1 == len(pieces) and _MAY_GO_ON.match(code):
                return begun, False
            rows.append(_Row("".join(shape), literals))
            if following is None:
                return position, True
            position += following.end()
            begun = position
            code = code[following.end() :]
            shape, literals = [], []
            depth, length = _closing(code, 0)
        position += len(code)
        shape.append(code)
    return begun, False


def _closing(code: str, depth: int) -> tuple[int, int]:
    """How many parentheses are open behind a piece of text, and the length of its part up to where the last one closes; 0 if it does not."""
    if ")" not in code:
        return depth + code.count("("), 0
    if "'" in code or '"' in code:
        return depth, 0  # a quote without its partner, which is in the next portion: nothing behind it is what it seems
    for found in _BRACKET_OR_COMMA.finditer(code):
        if found[0] == "(":
            depth += 1
        elif found[0] == ")":
            depth -= 1
            if depth <= 0:
                return 0, found.end()
    return depth, 0


# ── columns ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _fields(shape: str) -> list[_Field]:
    """A row's columns."""
    found: list[_Field] = []
    depth = first = 0
    begun = 1
    for match in _BRACKET_OR_COMMA.finditer(shape):
        if match[0] in "([":
            depth += 1
        elif match[0] in ")]":
            depth -= 1
        if depth == (0 if match[0] == ")" else 1) and match[0] in "),":
            text = shape[begun : match.start()]
            count = len(_MARK.findall(text))
            found.append(_Field(text, first, count))
            first += count
            begun = match.end()
    return found


def _place(rows: Sequence[_Row], fields: dict[str, _Field], columns: list[Column]) -> str | None:
    """What stands for one column of all rows in the template; its parameters are added to `columns`. None where the rows differ in it."""
    texts = {field.text for field in fields.values()}
    if all(_PLAIN.fullmatch(text) for text in texts):
        values = []
        for row in rows:
            field = fields[row.shape]
            values.append(row.literals[field.first] if field.literals_count else field.text.strip())
        column = column_of(values, is_cast=False)
        if column is None:
            return None
        columns.append(column)
        return f"${len(columns)}"
    if len(texts) > 1:
        return None
    made = ""
    rest = _MARK.split(texts.pop())
    for number, code in enumerate(rest[:-1]):
        made += code
        values = [row.literals[fields[row.shape].first + number] for row in rows]
        if values[0][0] != "$" and values.count(values[0]) == len(values):
            made += values[0]
            continue
        column = _exact(values)
        if column is None:
            return None
        columns.append(column)
        typed = _TYPED.search(made) if values[0][0] == "'" else None
        made = f"{made}${len(columns)}" if typed is None else f"{made[: typed.start()]}${len(columns)}::{typed[1]}"
    return made + rest[-1]


def _exact(values: Sequence[str]) -> Column | None:
    """What is part of an expression; None where it has several types."""
    column = column_of(values, is_cast=False)
    if column is None:
        return None
    if column.type_oid == oids.INT8 and any(-INTEGER_MAX <= value <= INTEGER_MAX for value in column.values):
        return None
    if column.type_oid == oids.NUMERIC and any(value.lstrip("-").isdigit() for value in values):
        return None
    return column._replace(is_exact=True)
