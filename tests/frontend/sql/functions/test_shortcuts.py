"""Tests the shortcuts of jsonb operators and sorts, numeric division and sliding windows on random values.

Method: each query runs on PostgreSQL, on a node with the shortcuts, and on a node without them. The rows must be equal
as text, so that display scales count. The values come from small pools that are chosen to mislead a substring search,
a rounding or a merge.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import product
from random import Random
from typing import Any

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

Sessions = list[psycopg.Connection[Any]]

STRINGS = (
    "a", "b", "ab", "", "é", "😀", "1", "-1", ": ", ", ", '"', "\\", "a\\", 'b"a', ', "a', '"a": 1', ', "a": 1, ', "}",
    "{", "[", "\n", "\x01", "\x7f", "/", "\u2028", "true", "null", "0", "x, ", ": 1, ",
)  # fmt: skip
NUMBERS = ("1", "1.0", "1e0", "10", "1.5", "1.50", "-1", "0", "-0", "-0.0", "-0.5", "12", "1e400", "1" + "0" * 400)


@pytest.fixture(scope="module")
def sessions(oracle: Oracle, boreal: Server) -> Iterator[Sessions]:
    switches = "prepared_operands,jsonb_text_search,merged_frames,abbreviated_keys,top_n_sort"
    with Server(optimizations_off=switches) as plain, ExitStack() as stack:
        yield [stack.enter_context(psycopg.connect(each.dsn, autocommit=True)) for each in (oracle, boreal, plain)]


def create(sessions: Sessions, name: str, columns: str, rows: Sequence[Sequence[object]]) -> None:
    for session in sessions:
        session.execute(f"create temp table {name} (id int primary key, {columns})".encode())
        with session.cursor().copy(f"copy {name} from stdin".encode()) as copy:
            for number, row in enumerate(rows):
                copy.write_row((number, *row))


def compare(sessions: Sessions, table: str, expressions: Sequence[str], values: Any = None) -> list[Any]:
    """Check that all servers compute the same values for each row, and return them as text."""
    query = f"select {', '.join(f'({each})::text' for each in expressions)} from {table} order by id".encode()
    expected, *others = [session.execute(query, values).fetchall() for session in sessions]
    for rows in others:
        for number, (row, wanted) in enumerate(zip(rows, expected, strict=True)):
            assert row == wanted, (number, expressions, values)
    return expected


def string(chance: Random) -> str:
    return chance.choice(STRINGS[: chance.choice((2, 2, len(STRINGS)))])


def document(chance: Random, depth: int) -> str:
    """Return JSON text, possibly with duplicate keys and with needless escapes."""
    kind = chance.random() if depth else 0
    if kind < 0.25:
        quoted = json.dumps(string(chance), ensure_ascii=chance.random() < 0.5)
        return chance.choice((quoted, quoted, chance.choice(NUMBERS), chance.choice(("true", "false", "null"))))
    items = [document(chance, depth - 1) for _ in range(chance.choice((0, 1, 1, 2, 3, 5)))]
    if kind < 0.5:
        return f"[{','.join(items)}]"
    return "{" + ",".join(f"{json.dumps(string(chance))}:{item}" for item in items) + "}"


def part_of(chance: Random, value: Any) -> Any:
    """Return a parsed document without some of its members and elements, and with other scales in its integers."""
    if isinstance(value, dict):
        return {key: part_of(chance, item) for key, item in value.items() if chance.random() < 0.6}
    if isinstance(value, list):
        return [part_of(chance, item) for item in reversed(value) if chance.random() < 0.6]
    return float(value) if type(value) is int and value < 100 else value


@pytest.fixture(scope="module")
def documents(sessions: Sessions) -> list[str]:
    chance = Random(1)
    texts = [document(chance, chance.randint(1, 4)) for _ in range(400)]
    texts += [json.dumps(dict.fromkeys(STRINGS, each)) for each in STRINGS]
    texts += [json.dumps({"": [{"": 0, "b": n} for n in range(count)], "b": "top"}) for count in range(6)]
    texts += [json.dumps({"a": {"a": each, "b": [each]}, "b": {"b": each}, "ab": {}}) for each in STRINGS]
    texts += [json.dumps({"": each, "a": [key, each], "abc": key}) for each in ("x, ", "{") for key in STRINGS]
    texts += ['{"": 0, "x, ": 1, ": abc": 2}']  # Its text contains the label of the key ": 1, ".
    texts += [json.dumps({"": "x" * 2000, "a": [{"b": 1}, [2, None]], "b": {"a": "}"}})]
    texts += [f'{{"a": {number}, "b": [{number}, {{"a": {number}}}]}}' for number in ("1e400", "1.5e-400", "1e5000")]
    texts += ['{"a":' * 300 + "1" + ',"b":2}' * 300, "[" * 300 + "]" * 300]
    create(sessions, "documents", "doc jsonb", [(text,) for text in texts] + [(None,)])
    return texts


@pytest.mark.usefixtures("documents")
def test_jsonb_members(sessions: Sessions) -> None:
    chance = Random(2)
    for key in STRINGS:
        path = [chance.choice((string(chance), string(chance), "0", "1", "-2")) for _ in range(chance.randint(0, 2))]
        keys = [key, *chance.sample([*STRINGS, None], chance.choice((0, 1, 12)))]
        expressions = [f"doc {operator} %(key)s::text" for operator in ("->", "->>", "?")]
        expressions += [f"doc {operator} %(keys)s::text[]" for operator in ("?|", "?&")]
        expressions += [f"doc {operator} %({name})s::text[]" for operator in ("#>", "#>>") for name in ("path", "to")]
        values = {"key": key, "keys": keys, "path": path, "to": [*path, key], "index": chance.randint(-3, 3)}
        compare(sessions, "documents", [*expressions, "doc -> %(index)s::int"], values)


@pytest.mark.usefixtures("documents")
def test_jsonb_paths(sessions: Sessions) -> None:
    steps = ("a", "b", "0", "-1", " +1")
    paths: list[list[str | None]] = [[one, two] for one in steps for two in steps]
    paths += [["a", "b", "0"], ["b", "1", "a"], ["a", "1", "1"], ["é", "é"], ["a", None], ["a"] * 8, ["a"] * 9]
    for path in paths:
        compare(sessions, "documents", ["doc #> %(path)s::text[]", "doc #>> %(path)s::text[]"], {"path": path})
    literals = ["doc #> '{{a},{b}}'", "doc #>> array['a', 'b']", "doc -> 'a' -> 'b'", "doc -> 'b' ->> 'a'"]
    literals += ["doc ?| array['ab', null, '1']", "doc ?& array['a', null, 'b']", "doc ?& array[]::text[]"]
    compare(sessions, "documents", [*literals, "doc ?| '{{x},{b}}'", "doc ?| array['a', id::text]"])


@pytest.mark.usefixtures("documents")
@pytest.mark.parametrize("work_mem", ["64kB", "4MB"])
def test_jsonb_order(sessions: Sessions, work_mem: str) -> None:
    # The second input has groups of ties that are smaller and larger than the chunks in which they are sorted.
    tied = (
        "select id, jsonb_build_object('a', (id > 40)::int * 1.0, 'b', doc, 'c', repeat('x', 200)) doc from documents"
    )
    orders = ("doc, id", "doc desc, id desc", "doc nulls first, id % 2, id", "doc desc nulls last, id")
    for session in sessions:
        session.execute(f"set work_mem = '{work_mem}'".encode())
    for source, order, limit in product(("table documents", tied), orders, ("all", "20")):
        query = f"select id from ({source}) q order by {order} limit {limit}".replace(" limit all", "").encode()
        expected, *others = [session.execute(query).fetchall() for session in sessions]
        assert others == [expected, expected], query
    for session in sessions:
        session.execute("reset work_mem")


def test_jsonb_containment(sessions: Sessions, documents: list[str]) -> None:
    chance = Random(3)
    parts = [json.dumps(part_of(chance, json.loads(text, parse_float=str))) for text in chance.sample(documents, 50)]
    parts += [document(chance, chance.randint(0, 2)) for _ in range(30)]
    parts += [form % number for number in NUMBERS for form in ("%s", '{"a": %s}')] + documents[-10:]
    matches = 0
    for part in parts:
        rows = compare(sessions, "documents", ["doc @> %(part)s::jsonb", "%(part)s::jsonb <@ doc"], {"part": part})
        matches += ("true", "true") in rows
    assert matches > len(parts) / 2
    compare(sessions, "documents", ["""doc @> '{"a": 1.0}'""", "doc @> (doc -> 'a')", "doc @> (select null::jsonb)"])
    for part in (None, "[1]"):
        compare(sessions, "documents", ["(select count(*) from documents d where d.doc @> %s::jsonb)"], [part])
    inner = "(select count(*) from documents d where d.id < 20 and d.doc @> documents.doc)"
    compare(sessions, "documents", [inner])


def number(chance: Random) -> str:
    digits = "".join(chance.choices(chance.choice(("0123456789", "09", "05", "9")), k=chance.choice((1, 2, 5, 9, 45))))
    return f"{chance.choice(('', '-'))}{digits}e{chance.choice((0, 0, -2, chance.randint(-30, 30), -990, 1100))}"


def test_numeric_division_and_rounding(sessions: Sessions) -> None:
    chance = Random(4)
    small = ("1", "2", "-8", "3", "0.5", "9999", "10000", "1.0001", "NaN", "Infinity")
    rows = [(number(chance), chance.choice((number(chance), chance.choice(small)))) for _ in range(2000)]
    # Short operands, whose first digits in base 10,000 are often equal, test the precision of short quotients.
    edges = [
        f"{digits}e{exponent}" for digits in ("1", "19999", "9999", "10001", "-32") for exponent in range(-9, 6, 2)
    ]
    rows += product(edges, ["0.000", *edges])
    create(sessions, "numbers", "x numeric, y numeric", rows)
    expressions = ["x / nullif(y, 0)", "y / nullif(x, 0)", "x / nullif(x, 0)", "scale(x)"]
    compare(sessions, "numbers", [*expressions, "round(x, id % 41 - 20)", "trunc(x, id % 41 - 20)"])


@pytest.fixture(scope="module")
def series(sessions: Sessions) -> None:
    chance = Random(5)
    pool = [None, "1", "1.0", "1.00", "-1", "2.5", "0.000", "7", "1e30"] * 12 + ["1e-9", "NaN", "Infinity", "-Infinity"]
    rows = [
        (n // 7 + n // 50 * 9, chance.choice(pool), chance.choice((None, *range(30))), chance.choice(("0", "-0", "1")))
        for n in range(300)
    ]
    create(sessions, "series", "step int, x numeric, i int, f float8", rows)


@pytest.mark.usefixtures("series")
@pytest.mark.parametrize(
    "window",
    [
        "order by id rows 6 preceding",
        "order by id rows 7 preceding",
        "partition by id / 130 order by id desc rows between 12 preceding and 9 following",
        "order by id rows between 30 preceding and 11 preceding",
        "order by id rows between 2 following and unbounded following",
        "order by id range between 15 preceding and 1 following",
        "order by step range between 2 preceding and 1 following",
        "order by step groups between 3 preceding and current row",
        "order by id rows 20 preceding exclude current row",
    ],
)
def test_sliding_frames(sessions: Sessions, window: str) -> None:
    calls = ["sum(x)", "avg(x)", "stddev(x)", "var_pop(x)", "sum(x) filter (where i > 20)", "min(i)", "max(i)"]
    calls += [
        "sum(i - 9.50)",
        "avg(i * -0.001)",
        "stddev(i + 0.0)",
        "sum(i - 9.5) filter (where mod(id, 9) = 0)",
    ]  # one scale
    calls += ["sum(case when mod(id, 40) = 0 then 'Infinity'::numeric end)"]
    calls += ["bit_xor(i)", "bit_and(i)", "max(i::text)", "min(array[i])"]
    if "step" not in window:  # These show which of several equal values was chosen, so the order must be total.
        calls += ["min(x)", "max(x)", "min(f)", "any_value(i)"]
    compare(sessions, "series", [f"{call} over ({window})" for call in calls])
