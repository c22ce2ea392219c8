"""Thousands of rows in VALUES, without a syntax tree for each value.

    INSERT INTO t (a, b) VALUES (1, 'x'), (2, NULL), … RETURNING a
      ──▶ template   INSERT INTO t (a, b) VALUES ($1, $2) RETURNING a     one row in the place of all: what is parsed and planned
      ──▶ columns    [1, 2, …], ['x', None, …]                            what its plan runs over

So all statements that differ only in their rows, however many those are, share one plan. It is for rows of plain literals (numbers, strings,
NULL, TRUE, FALSE), of parameters whose numbers go up by one, or of both, each with a cast if it likes. `read` gives None for whatever else there is, errors among
it: then the text is read as any other, which says what is wrong, and where.

One regular expression cuts the text at the values. What is left between two of them may only be a comma, or the end of a row and the
beginning of the next, so that nothing that means something else is taken for a list of values. Whether the list stands where SQL has VALUES is seen when the template
is parsed (`parse_template`).

HOT: about 0.25 µs a value.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from frontend.errors import SqlError
from frontend.sql.parser.fingerprint import BIGINT_MAX, INTEGER_MAX
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.statements import parse
from frontend.sql.parser.syntax import Select, Statement, nodes
from frontend.types import oids
from frontend.types.numeric import parse_numeric

ROWS_MIN = 20
"""Shorter lists are planned as they are: a plan for so many rows is bounded work, and runs at once."""

BEGINNING_MAX = 16 << 10
"""So many characters may stand before the list."""

CUT_AT_ONCE = 64 << 10
"""Characters that one call of the regular expression cuts, about a millisecond."""

CUT_AT_ONCE_MAX = 1 << 20
"""The same where a single value is longer."""

BEGINNING = re.compile(r"\bVALUES\s*(?=\()", re.IGNORECASE)
# It begins with one set of characters and tells by looking back which it was: so the engine passes over all others at full speed.
_VALUE = re.compile(
    r"""(['0-9$\-nNtTfFeEdD](?:(?<=')[^']*+(?:''[^']*+)*+'|(?<=[0-9])[0-9]*+(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?|"""
    r"""(?<=-)[0-9]++(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?|(?<=\$)[0-9]++|"""
    r"""(?<=[nN])[uU][lL][lL]|(?<=[tT])[rR][uU][eE]|(?<=[fF])[aA][lL][sS][eE]|(?<=[dD])[eE][fF][aA][uU][lL][tT]|"""
    r"""(?<=[eE])'(?:[^'\\]|\\.|'')*+'))"""
    r"""((?:::(?i:double precision|character varying|bit varying|(?:timestamp|time) with(?:out)? time zone|[a-z_][a-z0-9_.]*+)"""
    r"""(?:\([0-9, ]*+\))?(?:\[\])*+)?)""",
    re.DOTALL,
)
_COMMA = re.compile(r"\s*,\s*", re.ASCII)
_NEXT_ROW = re.compile(r"\s*\)\s*,\s*\(\s*", re.ASCII)
_END = re.compile(r"\s*\)\s*(?:[^\s,]|\Z)", re.ASCII)
_UNSURE = 4
"""A cast that goes on behind a portion may have so many numbers: `numeric(5, 2)[`."""
_SIGN_AND_DIGITS = frozenset("-0123456789")
_INTEGER_CHARACTERS_MAX = len(str(-BIGINT_MAX))


class Column(NamedTuple):
    """One place in all rows.

    Attributes:
        type_oid: of its literals; 0: strings, whose type is to be found out, or parameters.
        values: its literals, None for NULL; none where it has parameters.
        numbers: the numbers of its parameters.
        is_exact: it is part of an expression, which may mean something else for another type.
    """

    type_oid: int
    values: Sequence[Any]
    numbers: range = range(0)
    is_exact: bool = False


class LongValues(NamedTuple):
    """A text with a long list of rows.

    Attributes:
        template: the text with one row, in which $1 is the first of `columns`, and so on.
        values_at: 0-based offset of the word VALUES in it.
        rows: how many there are, also where all that they have is DEFAULT, and there is no column.
    """

    template: str
    values_at: int
    columns: tuple[Column, ...]
    rows: int


def read(text: str) -> LongValues | None:
    """The long list of rows in a text; None where it has none that could be read in this way."""
    beginning = BEGINNING.search(text, 0, BEGINNING_MAX)
    if beginning is None:
        return None
    start = beginning.end() + 1
    cut = _cut(text, start)
    if cut is None:
        return None
    values, casts, width, end = cut
    if len(values) < width * ROWS_MIN or "$" in text[:start] or text.find("$", end) >= 0:
        return None  # too few to be worth it; parameters elsewhere, whose numbers would not be theirs any more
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
    except SqlError:  # a number or an escape that is wrong: who reads it as SQL says where
        return None
    return LongValues(
        f"{text[:start]}{', '.join(row)}{text[end:]}", beginning.start(), tuple(columns), len(values) // width
    )


def _cut(text: str, start: int) -> tuple[list[str], list[str], int, int] | None:
    """The values of a list whose first one is at `start`: all of them, the cast of each, how many a row has, and where the last one ends."""
    values: list[str] = []
    casts: list[str] = []
    shape = ""  # for each value whether it begins a row (/) or not (,)
    known: dict[str, str] = {}
    end, size = start, CUT_AT_ONCE
    while True:
        pieces = _VALUE.split(text[end : end + size])
        between = pieces[0:-1:3]
        if not values and between and not between[0].strip(" \t\n\r\f"):
            between[0] = "),("  # the first row's parenthesis is before `start`
        for separator in set(between) - known.keys():
            known[separator] = "," if _COMMA.fullmatch(separator) else "/" if _NEXT_ROW.fullmatch(separator) else "."
        places = "".join([known[separator] for separator in between])
        count = places.find(
            "."
        )  # the first that is no value of the list, or stands in the middle of one that goes on behind the portion
        if count < 0:
            count = len(places)
        stop = end + len("".join(pieces[: 3 * count]))
        is_last = count > 0 and _END.match(text, stop) is not None
        if not is_last:
            if count + _UNSURE < len(between) and "'" not in between[count]:
                return None  # no value, and nothing that the end of the portion has cut
            count -= 1  # the last one may go on, too
            if end + size >= len(text):
                return None
            if count <= 0:
                size *= 2
                if size > CUT_AT_ONCE_MAX:
                    return None
                continue
            stop -= len("".join(pieces[3 * count : 3 * count + 3]))
        shape += places[:count]
        values += pieces[1 : 3 * count : 3]
        casts += pieces[2 : 3 * count : 3]
        end, size = stop, CUT_AT_ONCE
        if is_last:
            break
    width = shape.find("/", 1)
    if width < 0 or shape != ("/" + "," * (width - 1)) * (len(shape) // width):
        return None
    return values, casts, width, end


def _cast_of(values: Sequence[str], casts: Sequence[str]) -> str | None:
    """The cast that all values of a column have ("": none), NULLs apart; None where they differ."""
    found = set(casts)
    if len(found) > 1:
        found = {cast for value, cast in zip(values, casts, strict=True) if cast or value[0] not in "nN"}
    return found.pop() if len(found) == 1 else None


def column_of(texts: Sequence[str], *, is_cast: bool) -> Column | None:
    """The column of these literals or parameters; None where it has values of several kinds, or such as mean something else with a cast behind them."""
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
    if firsts <= {"'", "e", "E"}:  # or NULLs only, which are of unknown type as strings are
        return Column(0, [_string(text) for text in texts])
    if firsts <= {"t", "T", "f", "F"}:
        return Column(oids.BOOL, [None if text[0] in "nN" else text[0] in "tT" for text in texts])
    if not firsts <= _SIGN_AND_DIGITS or (is_cast and "-" in firsts):  # the cast goes before the sign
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
    """The syntax tree of the template, whose VALUES is marked as one that stands for many rows; None where it is something else.

    Raises: what `parse` raises.
    """
    parsed = parse(long.template)
    if len(parsed) != 1:
        return None
    for node in nodes(parsed[0].statement):
        if isinstance(node, Select) and node.values is not None and node.position == long.values_at + 1:
            if len(node.values) > 1:  # the list goes on behind a comment
                return None
            if any(isinstance(inner, Select) for value in node.values[0] for inner in nodes(value)):
                return None  # a subquery, which would run once for all rows
            node.repeated = True
            return parsed[0].statement
    return None
