"""Fast path for VALUES lists with thousands of rows, which avoids building a syntax tree for each value.

    INSERT INTO t (a, b) VALUES (1, 'x'), (2, NULL), … RETURNING a
      ──▶ template   INSERT INTO t (a, b) VALUES ($1, $2) RETURNING a     parsed and planned once
      ──▶ columns    [1, 2, …], ['x', None, …]                            the input of the plan

Statements that differ only in their rows therefore share one plan, whatever the number of rows. A column can hold plain
literals (numbers, strings, NULL, TRUE, FALSE) or consecutively numbered parameters, each with an optional cast. For
anything else, including invalid SQL, `read` returns None. The text then goes to the normal parser, which reports any
error with its position.

One regular expression splits the text at the values. Only a comma or a row boundary may lie between two values, so that
no other construct is mistaken for a list of values. `parse_template` then verifies that the list really is a VALUES
clause.

Hot path: about 0.25 µs per value.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser.ast import Select, Statement, nodes
from frontend.sql.parser.fingerprint import BIGINT_MAX, INTEGER_MAX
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
"""Limit to which a chunk can grow when a single value is longer than `CHUNK_CHARACTERS`."""

BEGINNING = re.compile(r"\bVALUES\s*(?=\()", re.IGNORECASE)
# The pattern starts with one character class and uses lookbehind to determine which character matched, so that the
# regex engine skips all other characters quickly.
_VALUE = re.compile(
    r"""(['0-9$\-nNtTfFeEdD](?:(?<=')[^']*+(?:''[^']*+)*+'|(?<=[0-9])[0-9]*+(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?|"""
    r"""(?<=-)[0-9]++(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?|(?<=\$)[0-9]++|"""
    r"""(?<=[nN])[uU][lL][lL]|(?<=[tT])[rR][uU][eE]|(?<=[fF])[aA][lL][sS][eE]|(?<=[dD])[eE][fF][aA][uU][lL][tT]|"""
    r"""(?<=[eE])'(?:[^'\\]|\\.|'')*+'))"""
    r"""((?:::(?i:double precision|character varying|bit varying|(?:timestamp|time) with(?:out)? time """
    r"""zone|[a-z_][a-z0-9_.]*+)"""
    r"""(?:\([0-9, ]*+\))?(?:\[\])*+)?)""",
    re.DOTALL,
)
_COMMA = re.compile(r"\s*,\s*", re.ASCII)
_NEXT_ROW = re.compile(r"\s*\)\s*,\s*\(\s*", re.ASCII)
_END = re.compile(r"\s*\)\s*(?:[^\s,]|\Z)", re.ASCII)
_TRUNCATED_MATCHES_MAX = 4
"""Number of spurious matches possible in a cast truncated by the end of a chunk, such as `numeric(5, 2)[`."""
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


def read(text: str) -> LongValues | None:
    """Convert a long VALUES list of literals or parameters into a one-row template and columns.

    Return None if the text has no list that this fast path can handle.
    """
    beginning = BEGINNING.search(text, 0, BEGINNING_MAX)
    if beginning is None:
        return None
    start = beginning.end() + 1
    cut = _split_values(text, start)
    if cut is None:
        return None
    values, casts, width, end = cut
    if len(values) < width * ROWS_MIN or "$" in text[:start] or text.find("$", end) >= 0:
        return None  # too few rows, or parameters outside the list, which renumbering would break
    row: list[str] = []
    columns: list[Column] = []
    try:
        for place in range(width):
            texts = values[place::width]
            if texts[0][0] in "dD":
                if any(value[0] not in "dD" for value in texts):
                    return None
                row.append("DEFAULT")
                continue
            cast = _cast_of(texts, casts[place::width])
            column = None if cast is None else column_of(texts, is_cast=bool(cast))
            if column is None:
                return None
            columns.append(column)
            row.append(f"${len(columns)}{cast}")
    except SqlError:  # invalid number or escape: the normal parser reports it with its position
        return None
    return LongValues(
        f"{text[:start]}{', '.join(row)}{text[end:]}", beginning.start(), tuple(columns), len(values) // width
    )


def _split_values(text: str, start: int) -> tuple[list[str], list[str], int, int] | None:
    """Split the list whose first value is at `start`.

    Return (values, the cast of each value, values per row, offset after the last value), or None if the text is not a
    list of equally long rows of plain values.
    """
    values: list[str] = []
    casts: list[str] = []
    shape = ""  # one character per value: "/" if it begins a row, else ","
    known: dict[str, str] = {}
    end, size = start, CHUNK_CHARACTERS
    while True:
        pieces = _VALUE.split(text[end : end + size])
        between = pieces[0:-1:3]
        if not values and between and not between[0].strip(" \t\n\r\f"):
            between[0] = "),("  # the first row's opening parenthesis is before `start`
        for separator in set(between) - known.keys():
            known[separator] = "," if _COMMA.fullmatch(separator) else "/" if _NEXT_ROW.fullmatch(separator) else "."
        places = "".join([known[separator] for separator in between])
        count = places.find(
            "."
        )  # the first match that is not a list value, or is inside a value truncated by the end of the chunk
        if count < 0:
            count = len(places)
        stop = end + len("".join(pieces[: 3 * count]))
        is_last = count > 0 and _END.match(text, stop) is not None
        if not is_last:
            if count + _TRUNCATED_MATCHES_MAX < len(between) and "'" not in between[count]:
                return None  # not a value, and not caused by the end of the chunk
            count -= 1  # the last value may be truncated too
            if end + size >= len(text):
                return None
            if count <= 0:
                size *= 2
                if size > CHUNK_CHARACTERS_MAX:
                    return None
                continue
            stop -= len("".join(pieces[3 * count : 3 * count + 3]))
        shape += places[:count]
        values += pieces[1 : 3 * count : 3]
        casts += pieces[2 : 3 * count : 3]
        end, size = stop, CHUNK_CHARACTERS
        if is_last:
            break
    width = shape.find("/", 1)
    if width < 0 or shape != ("/" + "," * (width - 1)) * (len(shape) // width):
        return None
    return values, casts, width, end


def _cast_of(values: Sequence[str], casts: Sequence[str]) -> str | None:
    """Return the cast shared by a column's values ("" for no cast), or None if the casts differ.

    NULLs without a cast are ignored.
    """
    found = set(casts)
    if len(found) > 1:
        found = {cast for value, cast in zip(values, casts, strict=True) if cast or value[0] not in "nN"}
    return found.pop() if len(found) == 1 else None


def column_of(texts: Sequence[str], *, is_cast: bool) -> Column | None:
    """Build a `Column` from the source texts of its literals or parameters.

    Return None if the values are of different kinds, if the parameter numbers are not evenly spaced, or if `is_cast` is
    set and a number is negative (the cast would apply before the sign).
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
    if not firsts <= _SIGN_AND_DIGITS or (is_cast and "-" in firsts):  # a cast binds tighter than the sign
        return None
    given = [text for text in texts if text[0] not in "nN"] if has_null else list(texts)
    if max(map(len, given)) <= _INTEGER_CHARACTERS_MAX and "".join(given).replace("-", "").isdigit():
        numbers = list(map(int, given))
        least, greatest = min(numbers), max(numbers)
        if least >= -BIGINT_MAX - 1 and greatest <= BIGINT_MAX:
            type_oid = oids.INT4 if least >= -INTEGER_MAX - 1 and greatest <= INTEGER_MAX else oids.INT8
            return Column(type_oid, [None if text[0] in "nN" else int(text) for text in texts] if has_null else numbers)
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
