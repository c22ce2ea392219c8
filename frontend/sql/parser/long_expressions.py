"""Fast path for long VALUES lists in which every row computes the same expressions.

    INSERT INTO t VALUES (1, lower('A'), now()), (2, lower('B'), now()), …
      ──▶ template   INSERT INTO t VALUES ($1, lower($2), now())
      ──▶ columns    [1, 2, …], ['A', 'B', …]

This is the counterpart of `frontend.sql.parser.bulk_values`, which handles lists of plain literals, and it exists for
the same reason: parsing and planning each row costs a hundred times more than processing it.

Row and column boundaries are found in the text between the literals. A column must be either a literal of any kind in
every row, or the same expression in every row. In an expression, each literal must have the same type in all rows,
because a different type could select a different function. Any other list is not recognized (the result is None), nor
is a text in which a quote could be misread (`fingerprint.is_unusual`). The template is then interpreted by the normal
parser.

Hot path: about 5 µs per row.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser.bulk_values import (
    BEGINNING,
    BEGINNING_MAX,
    CHUNK_CHARACTERS,
    CHUNK_CHARACTERS_MAX,
    ROWS_MIN,
    Column,
    LongValues,
    column_of,
)
from frontend.sql.parser.fingerprint import INTEGER_MAX, is_unusual
from frontend.types import oids

SHAPES_MAX = 64
"""Maximum number of distinct row shapes. Each column that can be NULL or negative doubles the count."""

# For speed, the pattern starts with one character class and uses lookbehind to determine which character matched.
_LITERAL = re.compile(
    r"""(['"0-9$\-](?:(?<=')[^']*+(?:''[^']*+)*+'|(?<=")[^"]*+"|(?<=\$)(?<![\w$]\$)[0-9]++(?![\w$])|"""
    r"""(?<=[0-9])(?<![\w$.].)[0-9]*+(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?(?![\w.$])|"""
    r"""(?:(?<=[(,]-)|(?<=[(,]\s-))[0-9]++(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?(?=\s*[,)])))"""
)
_STRING, _PARAMETER, _NUMBER = "\0s", "\0p", "\0i"
_MARK = re.compile(r"\0[sip]")
_BRACKET_OR_COMMA = re.compile(r"[][(),]")
_NEXT_ROW = re.compile(r"\s*,\s*(?=\()", re.ASCII)
_MAY_CONTINUE = re.compile(r"\s*(?:,\s*)?\Z", re.ASCII)
_PLAIN = re.compile(r"\s*(\0[sip]|null|true|false)\s*", re.ASCII | re.IGNORECASE)
_TYPED = re.compile(r"\b(interval|date|time|timestamp|timestamptz)\s*\Z", re.ASCII | re.IGNORECASE)
"""Type names that make the following string a typed literal. A parameter in its place needs a cast instead."""


class _Row(NamedTuple):
    shape: str  # the row's text, with each literal replaced by a marker
    literals: list[str]


_Known = dict[tuple[str, int], tuple[int, int]]
"""Cache of `_closing` results. It is effective because every row repeats the same text between its literals."""


class _Field(NamedTuple):
    """One column of the rows that share a shape."""

    text: str
    first: int  # index of the column's first literal among the row's literals
    literals_count: int


def read_expressions(text: str) -> LongValues | None:
    """Convert a long VALUES list of expressions into a one-row template and columns of values.

    Return None if the text has no list that this fast path can handle.
    """
    beginning = BEGINNING.search(text, 0, BEGINNING_MAX)
    if beginning is None:
        return None
    start = beginning.end()
    cut = _split_rows(text, start)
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
            found = _column_template(rows, {shape: found[place] for shape, found in fields.items()}, columns)
            if found is None:
                return None
            made.append(found)
    except SqlError:  # invalid number: the normal parser reports it with its position
        return None
    template = f"{text[:start]}({','.join(made)}){text[end:]}"
    return LongValues(template, beginning.start(), tuple(columns), len(rows))


# ── rows ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _split_rows(text: str, start: int) -> tuple[list[_Row], int] | None:
    """Return the rows of the list at `start` and the offset of its end, or None if it cannot be split."""
    rows: list[_Row] = []
    known: _Known = {}
    size = CHUNK_CHARACTERS
    while True:
        is_last = start + size >= len(text)
        length, is_end = _split_chunk(text[start : start + size], rows, known, is_last=is_last)
        start += length
        if is_end:
            return rows, start
        if length:
            size = CHUNK_CHARACTERS
        else:
            size *= 2
        if size > CHUNK_CHARACTERS_MAX or is_last:
            return None


def _split_chunk(portion: str, rows: list[_Row], known: _Known, *, is_last: bool) -> tuple[int, bool]:
    """Append to `rows` the complete rows in `portion`, a chunk of text that starts with a row.

    Return (offset, True) if the list ends at that offset, or (offset, False) with the offset of the first incomplete
    row.
    """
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
            if following is None and not is_last and number + 1 == len(pieces) and _MAY_CONTINUE.match(code):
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
    """Track parenthesis depth through `code`, the text between two literals.

    Return (0, length) if the row's outermost parenthesis closes after `length` characters. Otherwise return (depth
    after `code`, 0).
    """
    if ")" not in code:
        return depth + code.count("("), 0
    if "'" in code or '"' in code:
        return depth, 0  # the closing quote is in the next chunk, so the rest may be quoted text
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
    """Split a row shape into its columns."""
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


def _column_template(rows: Sequence[_Row], fields: dict[str, _Field], columns: list[Column]) -> str | None:
    """Return the template text for one column, and append the values of its parameters to `columns`.

    Return None if the rows do not have the same form in this column.
    """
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
        column = _exact_column(values)
        if column is None:
            return None
        columns.append(column)
        typed = _TYPED.search(made) if values[0][0] == "'" else None
        made = f"{made}${len(columns)}" if typed is None else f"{made[: typed.start()]}${len(columns)}::{typed[1]}"
    return made + rest[-1]


def _exact_column(values: Sequence[str]) -> Column | None:
    """Build the column for a literal inside an expression, or return None if its type varies by row."""
    column = column_of(values, is_cast=False)
    if column is None:
        return None
    if column.type_oid == oids.INT8 and any(-INTEGER_MAX <= value <= INTEGER_MAX for value in column.values):
        return None
    if column.type_oid == oids.NUMERIC and any(value.lstrip("-").isdigit() for value in values):
        return None
    return column._replace(is_exact=True)
