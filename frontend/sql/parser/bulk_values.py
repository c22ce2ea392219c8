"""Fast path for VALUES lists with thousands of rows, which avoids building a syntax tree for each value.

    INSERT INTO t VALUES (1, lower('A'), now()), (NULL, lower('B'), now()), … RETURNING a
      ──▶ template   INSERT INTO t VALUES ($1, lower($2), now()) RETURNING a     parsed and planned once
      ──▶ columns    [1, None, …], ['A', 'B', …]                                 the input of the plan

Statements that differ only in their rows therefore share one plan, whatever the number of rows.

One regular expression splits the text into *values* (literals, parameters and DEFAULT, each with an optional cast) and
the *separators* between them. Every row must have the same separators as the first, apart from white space around
parentheses and commas. The values at one place of all rows then form a column:

- A value that stands alone in its field may be NULL in some rows, and numbers are widened to a common type.
- A value inside an expression must have the same type in all rows, because a different type could select a different
  function.

For anything else, including a text in which a quote could be misread (`fingerprint.is_unusual`), `read` returns None.
The text then goes to the normal parser, which reports any error with its position. `parse_template` verifies that the
list really is a VALUES clause.

Hot path: less than 1 µs per value. No Python code runs per row until the columns are converted.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from operator import add
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser.ast import Select, Statement, nodes
from frontend.sql.parser.fingerprint import BIGINT_MAX, INTEGER_MAX, is_unusual
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.statements import parse
from frontend.types import oids
from frontend.types.numeric import parse_numeric

ROWS_MIN = 20
"""Minimum number of rows for the fast path. Shorter lists are planned normally, which is cheap enough to run inline."""

BEGINNING_MAX = 16 << 10
"""Maximum number of characters before the list."""

CHUNK_CHARACTERS = 64 << 10
"""Number of characters split per regular expression call, which takes about a millisecond."""

CHUNK_CHARACTERS_MAX = 1 << 20
"""Limit to which a chunk can grow when a single row is longer than `CHUNK_CHARACTERS`."""

_BEGINNING = re.compile(r"\bVALUES\s*(?=\()", re.IGNORECASE)
# The pattern starts with one character class and uses lookbehind to determine which character matched, so that the
# regex engine skips all other characters quickly. A minus is part of a number only if no operator follows the number.
_VALUE = re.compile(
    r"""(['0-9$\-nNtTfFeEdD](?:(?<=[0-9])(?<![\w$.].)[0-9]*+(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?(?![\w$.])|"""
    r"""(?<=')[^']*+(?>''[^']*+)*+'|(?<=[(,\s]-)[0-9]++(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?(?=\s*[,)])|"""
    r"""(?<![\w$.].)(?:(?<=\$)[1-9][0-9]{0,8}+|(?<=[nN])[uU][lL][lL]|(?<=[tT])[rR][uU][eE]|"""
    r"""(?<=[fF])[aA][lL][sS][eE]|(?<=[dD])[eE][fF][aA][uU][lL][tT]|(?<=[eE])'(?>[^'\\]|\\.|'')*+')(?![\w$.])))"""
    r"""((?:::(?ai:double precision|character varying|bit varying|(?:timestamp|time) with(?:out)? time zone|"""
    r"""[a-z_][a-z0-9_.]*+)(?:\([0-9, ]*+\))?(?>\[\])*+)?)""",
    re.DOTALL,
)
_PUNCTUATION = re.compile(r"([(),])")
_FIELD_STARTS = ("(", ", ")
_WHITE_SPACE = " \t\n\r\f"
_BRACKET = re.compile(r"[][()]")
_COMMA = re.compile(r"\s*,")
_TYPED = re.compile(r"(?<![\w.])(interval|date|time|timestamp|timestamptz)\s*\Z", re.ASCII | re.IGNORECASE)
"""Type names that make the following string a typed literal. A parameter in its place needs a cast instead."""
_SIGN_AND_DIGITS = frozenset("-0123456789")
_INTEGER_CHARACTERS_MAX = len(str(-BIGINT_MAX))


class Column(NamedTuple):
    """The values of one column across all rows.

    Attributes:
        type_oid: Type of the literals. 0 for strings, whose type is inferred later, and for parameters.
        values: The literals, with None for NULL. Empty if the column holds parameters.
        numbers: The parameter numbers, if the column holds parameters.
        is_exact: True if the values are part of an expression, whose meaning could change with their type.
    """

    type_oid: int
    values: Sequence[Any]
    numbers: range = range(0)
    is_exact: bool = False


class LongValues(NamedTuple):
    """A statement with a long VALUES list, split into a template and columns of values.

    Attributes:
        template: The statement with a single row, in which $1 stands for the first of `columns`, and so on.
        values_at: 0-based offset of the keyword VALUES in the template.
        rows: Number of rows. It is needed because `columns` is empty if every value is DEFAULT.
    """

    template: str
    values_at: int
    columns: tuple[Column, ...]
    rows: int


class _Shape(NamedTuple):
    """The text that all rows share.

    Attributes:
        separators: The normalized text before each value of a row, and after the last one. The first includes the
            row's opening parenthesis and the last its closing parenthesis.
        is_alone: For each value, whether it is a whole field instead of a part of an expression.
    """

    separators: list[str]
    is_alone: list[bool]


def read(text: str) -> LongValues | None:
    """Convert a long VALUES list into a one-row statement template and the values of each column.

    This avoids parsing every row. Return None if the text has no such list, in which case it must be parsed normally.
    """
    beginning = _BEGINNING.search(text, 0, BEGINNING_MAX)
    if beginning is None:
        return None
    start = beginning.end()
    found = _split_list(text, start)
    if found is None:
        return None
    shape, values, casts, end = found
    width = len(shape.is_alone)
    if len(values) < width * ROWS_MIN or "$" in text[:start] or text.find("$", end) >= 0:
        return None  # too few rows, or parameters outside the list, which renumbering would break
    row = shape.separators[0]
    columns: list[Column] = []
    for place, is_alone in enumerate(shape.is_alone):
        append = _append_field if is_alone else _append_operand
        try:
            longer = append(row, values[place::width], casts[place::width], columns)
        except SqlError:  # invalid number or escape: the normal parser reports it with its position
            return None
        if longer is None:
            return None
        row = longer + shape.separators[place + 1]
    return LongValues(text[:start] + row + text[end:], beginning.start(), tuple(columns), len(values) // width)


def _split_list(text: str, start: int) -> tuple[_Shape, list[str], list[str], int] | None:
    """Split the list whose first row begins at `start`.

    Return (shape, values, the cast of each value, offset after the last row), or None if the rows differ in shape.
    """
    values: list[str] = []
    casts: list[str] = []
    shape: _Shape | None = None
    size = CHUNK_CHARACTERS
    while size <= CHUNK_CHARACTERS_MAX:
        pieces = _VALUE.split(text[start : start + size])  # separator, value, cast, separator, …
        shape = shape or _shape_of(pieces)
        if shape is not None:
            first, *inner, last = shape.separators
            expected = [f"{last}, {first}", *inner]
            step = 3 * len(expected)
            separators = pieces[0:-1:3]
            if not values:
                separators[0] = expected[0]  # the first row has no row before it
            count = _matching_rows(separators, expected) * step
            stop = start + len("".join(pieces[:count]))
            end = _list_end(text, stop, pieces[count], last) if count else None
            if end is None:
                count -= step  # the end of the chunk may have truncated this row's last value
            if count > 0:
                values += pieces[1:count:3]
                casts += pieces[2:count:3]
                if end is not None:
                    return shape, values, casts, end
                start, size = stop - len("".join(pieces[count : count + step])), CHUNK_CHARACTERS
                continue
        if start + size >= len(text):
            break
        size *= 2
    return None


def _shape_of(pieces: Sequence[str]) -> _Shape | None:
    """Return the shape of the first row of a split text. Return None if it is incomplete, unusual or has no value."""
    # `pieces` has a separator at every third place, each followed by a value. The row ends where its bracket closes.
    separators: list[str] = []
    depths: list[int] = []
    depth = 0
    for separator in pieces[::3]:
        for bracket in _BRACKET.finditer(separator):
            depth += 1 if bracket[0] in "([" else -1
            if depth == 0:
                separators.append(_normalized(separator[: bracket.end()]))
                break
        if depth == 0:
            break
        separators.append(_normalized(separator))
        depths.append(depth)
    if depth or not depths or not separators[-1].endswith(")"):
        return None

    # The row's text, with marks for the values, must have nothing that the split could have misread.
    marks = ["\0s" if value[-1] == "'" else "\0i" for value in pieces[1 : 3 * len(depths) : 3]]
    key = "".join(map(add, separators, [*marks, ""], strict=False))
    if '"' in key or is_unusual(key):
        return None

    # A value is alone if it is a whole field of the row, and not part of an expression.
    is_alone = [
        depth == 1 and before.endswith(_FIELD_STARTS) and after.startswith((",", ")"))
        for depth, (before, after) in zip(depths, pairwise(separators), strict=True)
    ]
    return _Shape(separators, is_alone)


def _normalized(separator: str) -> str:
    """Remove the white space around parentheses and commas, except for one space after each comma."""
    parts = _PUNCTUATION.split(separator)
    for index in range(1, len(parts), 2):
        parts[index - 1] = parts[index - 1].rstrip(_WHITE_SPACE)
        parts[index + 1] = parts[index + 1].lstrip(_WHITE_SPACE)
    return "".join(parts).replace(",", ", ")


def _matching_rows(separators: Sequence[str], expected: Sequence[str]) -> int:
    """Count the leading complete rows whose `separators`, one before each value, are the expected ones."""
    width = len(expected)
    rows = len(separators) // width
    for place, wanted in enumerate(expected):
        found = separators[place : rows * width : width]
        for separator in dict.fromkeys(found):
            if separator != wanted and _normalized(separator) != wanted:
                rows = found.index(separator)
                break
    return rows


def _list_end(text: str, offset: int, separator: str, last: str) -> int | None:
    """Return the offset after the list if `separator`, found at `offset`, closes a row and no comma follows.

    Args:
        last: The normalized text with which every row ends.
    """
    closing = separator.removesuffix(separator.split(")", last.count(")"))[-1])
    end = offset + len(closing)
    return end if _normalized(closing) == last and not _COMMA.match(text, end) else None


def _append_field(row: str, values: Sequence[str], casts: Sequence[str], columns: list[Column]) -> str | None:
    """Return the template `row` extended by a value that is a whole field, and add its column to `columns`.

    Return None if the values do not fit one column.
    """
    if values[0][0] in "dD":
        return row + "DEFAULT" if all(value[0] in "dD" for value in values) and not any(casts) else None
    cast = _cast_of(values, casts)
    column = _column_of(values)
    if cast is None or column is None:
        return None
    columns.append(column)
    return f"{row}${len(columns)}{cast}"


def _append_operand(row: str, values: Sequence[str], casts: Sequence[str], columns: list[Column]) -> str | None:
    """Return the template `row` extended by a value inside an expression, and add its column to `columns`.

    A literal that is the same in all rows stays in the template. Return None if the type varies by row.
    """
    if len(set(casts)) > 1:
        return None
    if values[0][0] != "$" and values.count(values[0]) == len(values):
        return row + values[0] + casts[0]
    firsts = {value[0] for value in values}
    if any(first.isalpha() for first in firsts):
        return None  # NULL, TRUE and FALSE can be keywords here, as in IS NULL
    if "-" in firsts and not row.endswith(_FIELD_STARTS):
        return None  # the minus may be a subtraction
    column = _column_of(values)
    if column is None:
        return None
    if column.type_oid == oids.INT8 and min(map(abs, column.values)) <= INTEGER_MAX + 1:
        return None
    if column.type_oid == oids.NUMERIC and any(value.lstrip("-").isdigit() for value in values):
        return None
    columns.append(column._replace(is_exact=True))
    typed = _TYPED.search(row) if "'" in firsts else None
    if typed is None:
        return f"{row}${len(columns)}{casts[0]}"
    return f"{row[: typed.start()]}${len(columns)}::{typed[1]}{casts[0]}"


def _cast_of(values: Sequence[str], casts: Sequence[str]) -> str | None:
    """Return the cast shared by a column's values ("" for no cast), or None if the casts differ.

    NULLs without a cast are ignored.
    """
    found = set(casts)
    if len(found) > 1:
        found = {cast for value, cast in zip(values, casts, strict=True) if cast or value[0] not in "nN"}
    return found.pop() if len(found) == 1 else None


def _column_of(texts: Sequence[str]) -> Column | None:
    """Build a `Column` from the source texts of its literals or parameters.

    Return None if the values are of different kinds, or if the parameter numbers are not evenly spaced.
    """
    firsts = {text[0] for text in texts}
    if firsts == {"'"}:
        given = [text[1:-1] for text in texts]
        if "''" in " ".join(given):
            given = [text.replace("''", "'") for text in given]
        return Column(0, given)
    if firsts == {"$"}:
        numbers = [int(text[1:]) for text in texts]
        found = range(numbers[0], numbers[-1] + 1, max(numbers[1] - numbers[0], 1))
        return Column(0, (), found) if list(found) == numbers else None
    has_null = not firsts.isdisjoint("nN")
    firsts -= {"n", "N"}
    if firsts <= {"'", "e", "E"}:  # also all NULLs, which have type unknown like strings
        return Column(0, [_string(text) for text in texts])
    if firsts <= {"t", "T", "f", "F"}:
        return Column(oids.BOOL, [None if text[0] in "nN" else text[0] in "tT" for text in texts])
    if not firsts <= _SIGN_AND_DIGITS:
        return None
    given = [text for text in texts if text[0] not in "nN"] if has_null else list(texts)
    if max(map(len, given)) <= _INTEGER_CHARACTERS_MAX and "".join(given).replace("-", "").isdigit():
        numbers = list(map(int, given))
        least, greatest = min(numbers), max(numbers)
        if least >= -BIGINT_MAX - 1 and greatest <= BIGINT_MAX:
            type_oid = oids.INT4 if least >= -INTEGER_MAX - 1 and greatest <= INTEGER_MAX else oids.INT8
            if not has_null:
                return Column(type_oid, numbers)
            return Column(type_oid, [None if text[0] in "nN" else int(text) for text in texts])
    return Column(oids.NUMERIC, [None if text[0] in "nN" else parse_numeric(text) for text in texts])


def _string(text: str) -> str | None:
    if text[0] == "'":
        return text[1:-1].replace("''", "'")
    if text[0] in "nN":
        return None
    tokens = tokenize(text)
    if tokens.failure is not None:
        raise tokens.failure
    return tokens.values[0]


def parse_template(long: LongValues) -> Statement | None:
    """Parse the template and mark its VALUES clause as standing for many rows.

    Return None if the template is not a single statement with a one-row VALUES clause at `values_at`, or if that row
    contains a subquery.

    Raises:
        SqlError: Any error of `parse`.
    """
    parsed = parse(long.template)
    if len(parsed) != 1:
        return None
    for node in nodes(parsed[0].statement):
        if isinstance(node, Select) and node.values is not None and node.position == long.values_at + 1:
            if len(node.values) > 1:  # the list continues after a comment
                return None
            if any(isinstance(inner, Select) for value in node.values[0] for inner in nodes(value)):
                return None  # a subquery would run only once for all rows
            node.repeated = True
            return parsed[0].statement
    return None
