"""The geometric types, cube and earthdistance give PostgreSQL's results, to the last bit and with the same errors.

Method: both servers evaluate every function of these types, and their text input, for random arguments. Coordinates
come from a small grid, so that objects often touch, with some that are within the tolerance of it, huge, tiny, infinite
or NaN. `make fuzz` runs fifty times as many cases.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from random import Random

import psycopg
import pytest

from frontend.builtin import procs
from frontend.types import oids
from tests.compat.differential import differences
from tests.compat.test_pg_dump import run
from tests.oracle import Oracle, needs_icu, oracle_with_extensions
from tests.server import Server
from tests.tiers import FUZZ, SEED, salted

CASES = 1000 if FUZZ else 20
_UNUSUAL = ("1.0000005", "2.000002", "-0", "1e-7", "0.1", "1e300", "-1e308", "1e-300", "Infinity", "-Infinity", "NaN")
_NUMBER_COUNTS = {"point": 2, "lseg": 4, "box": 4, "line": 4, "circle": 3}
_FRAGMENTS = (*"((())),,,,,[]<>{} ", "1", "2", "-3.5", "1,2", "(1,2)", "(3,4)", "1e", "0x1p1", "inf", "nan", "1e999")

ATTEMPT = """
    CREATE FUNCTION pg_temp.attempt(query text, a text, b text) RETURNS text LANGUAGE plpgsql AS $$
    DECLARE result text;
    BEGIN
        EXECUTE query INTO result USING a, b;
        RETURN result;
    EXCEPTION WHEN OTHERS THEN
        RETURN SQLSTATE || replace(SQLERRM, 'underflow', 'overflow');  -- If both occur, the C compiler decides.
    END $$
"""

Case = tuple[str, str, str]
"""A query with the text parameters $1 and $2, and their values."""


def assert_same_results(ours: str, theirs: str, cases: Iterable[Case], setup: str = "") -> None:
    """Check that the servers with these connection strings give the same result or error in each case."""
    listed = list(cases)
    results = []
    for dsn in (ours, theirs):
        with psycopg.connect(dsn) as connection:
            connection.execute(f"{ATTEMPT}; {setup}")
            query = "SELECT pg_temp.attempt(q, a, b) FROM unnest(%s::text[], %s::text[], %s::text[]) AS c (q, a, b)"
            results.append(connection.execute(query, [*map(list, zip(*listed, strict=True))]).fetchall())
            connection.rollback()
    assert [each for each in zip(listed, *results, strict=True) if each[1] != each[2]][:10] == []


def random_numbers(random: Random, count: int) -> list[str]:
    """Return coordinates as text. In one of three lists, some are unusual."""
    share = random.choice((0, 0, 0.3))
    return [random.choice(_UNUSUAL) if random.random() < share else str(random.randint(-1, 4)) for _ in range(count)]


def _value(random: Random, type_name: str) -> str:
    if type_name in ("int4", "float8"):
        return str(random.randint(0, 5)) if type_name == "int4" else random_numbers(random, 1)[0]
    text = ",".join(random_numbers(random, _NUMBER_COUNTS.get(type_name) or 2 * random.randint(1, 6)))
    return f"[{text}]" if type_name == "path" and random.random() < 0.5 else text


def _calls() -> Iterator[Case]:
    for proc in procs.all_procs():
        types = [procs.type_name(oid) for oid in proc.argument_types]
        is_geometric = not oids.GEOMETRIC_TYPES.isdisjoint([*proc.argument_types, proc.result_type])
        if (
            is_geometric
            and not proc.name.endswith(("_in", "_out", "_recv"))
            and not proc.name.startswith(("gist", "spg"))
        ):
            random = Random(salted(procs.signature_of(proc)))
            arguments = ", ".join([f"${place}::{name}" for place, name in enumerate(types, 1)])
            for _ in range(CASES):
                first, last = _value(random, types[0]), _value(random, types[-1])
                if (proc.name, types[-1]) == ("polygon", "circle"):  # Radius 0 raises 0A000, which Boreal never traps.
                    first, last = (first if types[0] == "int4" else "1,2,0.1"), f"{_value(random, 'point')},3"
                yield f"SELECT {proc.name}({arguments})", first, last


@pytest.mark.fuzz
@pytest.mark.long
def test_functions(boreal: Server, oracle: Oracle) -> None:
    assert_same_results(boreal.dsn, oracle.dsn, _calls())


@pytest.mark.fuzz
def test_text_input(boreal: Server, oracle: Oracle) -> None:
    random = Random(SEED)
    cases = []
    for name in map(procs.type_name, sorted(oids.GEOMETRIC_TYPES)):
        for _ in range(5 * CASES):
            points = [random.choice(("(1,2)", "3,4", "( 5 , 6 )")) for _ in range(random.choice((1, 2, 2, 3)))]
            opening, closing = random.choice(("  ", "()", "[]", "<>", "{}", "[)", "(>"))
            parts = [opening, *",".join(points + ["7"] * random.choice((0, 0, 1))), closing]
            for _ in range(random.choice((0, 0, 1, 2))):
                parts[random.randrange(len(parts))] = random.choice(_FRAGMENTS)
            cases.append((f"SELECT $1::{name}", "".join(parts), ""))
    assert_same_results(boreal.dsn, oracle.dsn, cases)


@pytest.fixture(scope="module")
def contrib() -> Iterator[Oracle]:
    """Yield a PostgreSQL that has the extensions."""
    with oracle_with_extensions() as server:
        yield server


def _cube_argument(random: Random, type_name: str, dimensions: int, *, is_compared: bool) -> str:
    if type_name == "earth":
        return random.choice(("6378168", "0,0,-6378168", "3826900.8,5102534.4", "0,-5102534.4,3826900.8", "1"))
    if type_name == "float8" and random.random() < 0.5:
        return str(random.uniform(-200, 200) * random.choice((1, 1, 1e5)))
    if type_name in ("int4", "float8", "point"):
        return str(random.randint(-3, 7)) if type_name == "int4" else _value(random, type_name)
    if type_name == "_int4":
        return random.choice(("{}", "{1}", "{2,1,1}", "{0}", "{NULL}", "{{1},{3}}"))
    # PostgreSQL's order is not transitive if there is a NaN, or if boxes differ in their dimensions.
    count = dimensions if is_compared else random.choice((dimensions, random.randint(0, 4)))
    corners = [",".join(random_numbers(random, count)) for _ in range(random.randint(1, 2))]
    text = f"{{{corners[0]}}}" if type_name == "_float8" else ",".join([f"({corner})" for corner in corners])
    return text.replace("NaN", "5") if is_compared else text


def _cube_calls() -> Iterator[Case]:
    random = Random(SEED)
    for proc in (*procs.extension_procs()["cube"], *procs.extension_procs()["earthdistance"]):
        types = [procs.type_name(oid) for oid in proc.argument_types] or ["int4"]
        is_compared = proc.source.removeprefix("cube_") in ("eq", "ne", "lt", "le", "gt", "ge", "cmp")
        for _ in range(CASES):
            dimensions = random.randint(1, 3)
            texts = [_cube_argument(random, name, dimensions, is_compared=is_compared) for name in types]
            values = zip(("$1", "$2", f"'{texts[-1]}'"), types[: proc.argument_count], strict=False)
            call = f"{proc.source}({', '.join([f'{value}::{name}' for value, name in values])})"
            if proc.source == "cube_size":
                call += " + 0"  # The oracle can be PostgreSQL 15, where the size of a cube can be -0.
            yield f"SELECT {call}", texts[0], texts[:2][-1]
    for _ in range(10 * CASES):
        parts = [*random.choice(("1,2", "(1,2)", "(1),(2)", "[(1,2),(3,4)]", "()"))]
        parts[random.randrange(len(parts))] = random.choice((*_FRAGMENTS, "", "1," * 100 + "1"))
        yield "SELECT $1::cube", "".join(parts), ""


@pytest.mark.fuzz
@needs_icu
@pytest.mark.long
def test_cube_and_earthdistance(boreal: Server, contrib: Oracle) -> None:
    assert_same_results(boreal.dsn, contrib.dsn, _cube_calls(), "CREATE EXTENSION earthdistance CASCADE")


@needs_icu
@pytest.mark.parametrize("mode", ["simple", pytest.param("extended", marks=pytest.mark.release)])
def test_cube_script(boreal: Server, contrib: Oracle, mode: str) -> None:
    assert not (found := differences(Path(__file__).with_name("cube.sql"), boreal.dsn, contrib.dsn, mode)), "\n".join(
        found
    )


@pytest.mark.long
def test_earthdistance_in_copies_of_a_database(boreal: Server) -> None:
    options = "--quiet", "--set=ON_ERROR_STOP=1", "--no-align", "--tuples-only"
    script = """CREATE DATABASE globe; \\connect globe
        CREATE SCHEMA first; CREATE EXTENSION earthdistance SCHEMA first CASCADE;
        ALTER EXTENSION earthdistance SET SCHEMA public; ALTER SCHEMA first RENAME TO cubes;
        CREATE TABLE town (at earth, area cubes.cube); CREATE INDEX ON town USING gist (at, area);
        INSERT INTO town VALUES (ll_to_earth(10, 20), '(1,2),(0,0)');
        CREATE VIEW near AS SELECT round(longitude(at)), area FROM town WHERE earth_box(ll_to_earth(10, 20), 9) @> at;
        \\connect postgres
        CREATE DATABASE globe_copy TEMPLATE globe"""
    run("psql", boreal, *options, script=script)
    dumped = run("pg_dump", boreal, f"--dbname={boreal.dsn} dbname=globe_copy")
    run("psql", boreal, *options, script=f"CREATE DATABASE globe_restored; \\connect globe_restored\n{dumped}")
    for name in ("globe", "globe_copy", "globe_restored"):
        with boreal.connect(dbname=name) as connection:
            assert connection.execute("TABLE near").fetchall() == [(20, "(1, 2),(0, 0)")]
            with pytest.raises(psycopg.errors.CheckViolation, match="on_surface"):
                connection.execute("INSERT INTO town VALUES ('(1,2,3)')")
        run("psql", boreal, f"--command=DROP DATABASE {name} WITH (FORCE)")
