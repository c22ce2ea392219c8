"""Goal: the fast path for long VALUES lists reads every list that it accepts as the normal parser does.

Method: random lists, some with one damaged row, are split in chunks of random size. The template's tree, with each
row's values in place of its parameters, must equal that row in the normal parser's tree. If the normal parser rejects
the text, the fast path must reject it too. tests/compat/test_bulk_values.py compares results with PostgreSQL.
"""

from __future__ import annotations

import random
from decimal import Decimal
from itertools import count

import pytest

from frontend.errors import SqlError
from frontend.sql.parser import ast, bulk_values
from frontend.sql.parser.bulk_values import Column, LongValues, parse_template, read
from frontend.sql.parser.statements import parse
from frontend.types import oids

LISTS = 3000
NUMBERS = (oids.INT4, oids.INT8, oids.NUMERIC)
VALUES = (
    ("0", "7", "123456"),
    ("-5", "12", "-2147483648"),
    ("3000000000", "9223372036854775807"),
    ("1", "3000000000", "99999999999999999999", "2.50"),
    ("1.5", "2e3", "0.25E-2"),
    ("''", "'it''s'", "'), ('", "'-- $1 /* \"'", "'a\\'", "'é 12'"),
    ("'a'", "E'\\'), ('", "e'\\n'", "NULL"),
    ("TRUE", "false", "null"),
    ("4", "NULL"),
    ("DEFAULT", "default"),
    ("$",),
)
FIELDS = (
    *("@",) * 8, "@::numeric(5, 2)", "@::text[]", "@::double precision", "lower(@)", "f(@,  @) || 'x'", "@ + 1", "a @",
    "-@", "a - @", "(@)", "ARRAY[1, @, 2]", "date @", "date @::text", "s.date @", "a IS @", "now()", "t1.nullable",
    "CASE WHEN @ THEN 1 END", "CAST(@ AS char(3))", "@ IS NULL", "x@", "@x",
)  # fmt: skip
DAMAGE = (
    "'",
    '"',
    "(",
    ")",
    ",",
    "), (",
    "]",
    "--",
    "/*",
    "/**/",
    "-",
    ".",
    "e",
    "1",
    " 1",
    "::int",
    "$$",
    "\n'b'",
    ";",
)
SPACES = ("", "", " ", "\n    ")
SURROUNDINGS = (("INSERT INTO t VALUES", " RETURNING 1, 'a'"), ("SELECT * FROM (values ", ") v, f(1)"), ("VALUES", ""))


def random_statement(chance: random.Random) -> str:
    fields = chance.choices(FIELDS, k=chance.randint(1, 3))
    kinds = chance.choices(VALUES, k=2 * len(fields))
    numbers = count(1)
    rows = []
    for _ in range(chance.randint(2, 6)):
        row = "(" + ",".join([chance.choice(SPACES) + field + chance.choice(SPACES) for field in fields]) + ")"
        for kind in kinds[: row.count("@")]:
            row = row.replace("@", f"${next(numbers)}" if kind == ("$",) else chance.choice(kind), 1)
        rows.append(row + chance.choice(SPACES))
    text = ",".join(rows)
    if chance.random() < 0.4:
        place = chance.randrange(len(text) + 1)
        text = text[:place] + chance.choice(DAMAGE) + text[place + chance.randrange(2) :]
    head, tail = chance.choice(SURROUNDINGS)
    return head + text + tail


def comparable(node: object, columns: tuple[Column, ...] = (), row: int = 0) -> object:
    """Convert a tree to tuples without positions, in which literals and the parameters of `columns` are values."""
    match node:
        case ast.Parameter() if columns:
            column = columns[node.number - 1]
            if column.numbers:
                return "parameter", column.numbers[row]
            value = column.values[row]
            return ("number", Decimal(value)) if column.type_oid in NUMBERS and value is not None else value
        case ast.Parameter():
            return "parameter", node.number
        case ast.Constant(kind="integer" | "decimal"):
            return "number", Decimal(node.value)
        case ast.Constant(kind="string" | "boolean" | "null"):
            return {"string": node.value, "boolean": node.value == "true", "null": None}[node.kind]
        case ast.Operator(name="-", left=None):
            match comparable(node.right, columns, row):
                case ("number", Decimal() as number):
                    return "number", -number
                case operand:
                    return "minus", operand
        case ast.Node():
            names = [name for name in node.__struct_fields__ if name not in ("position", "literal", "repeated")]
            return type(node), [comparable(getattr(node, name), columns, row) for name in names]
        case list():
            return [comparable(item, columns, row) for item in node]
    return node


def take_rows(statement: ast.Statement) -> list[list[ast.Expression]]:
    """Remove the rows of the statement's VALUES clause and return them."""
    query = next(node for node in ast.nodes(statement) if isinstance(node, ast.Select) and node.values)
    rows, query.values = query.values, None
    assert rows is not None
    return rows


def fast_path(text: str) -> tuple[LongValues, ast.Statement] | None:
    found = read(text)
    try:
        template = None if found is None else parse_template(found)
    except SqlError:
        return None
    return None if found is None or template is None else (found, template)


def test_random_lists_are_read_as_by_the_normal_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_values, "ROWS_MIN", 2)
    chance = random.Random(30)
    accepted = 0
    for _ in range(LISTS):
        text = random_statement(chance)
        monkeypatch.setattr(bulk_values, "CHUNK_CHARACTERS", len(text))
        whole = read(text)
        monkeypatch.setattr(bulk_values, "CHUNK_CHARACTERS", chance.randint(1, 80))
        assert read(text) == whole, text
        fast = fast_path(text)
        if fast is None:
            continue
        accepted += 1
        found, template = fast
        (parsed,) = parse(text)
        (row,), expected = take_rows(template), take_rows(parsed.statement)
        assert [comparable(row, found.columns, index) for index in range(found.rows)] == comparable(expected), text
        assert comparable(template) == comparable(parsed.statement), text
    assert accepted > LISTS // 5
