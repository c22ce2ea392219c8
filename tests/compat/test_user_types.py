"""User-defined types as applications use them: driver catalog lookups, AS OF reads and restarts.

Their SQL behavior is tested in sql/enums.sql, domains.sql and composites.sql.
"""

from __future__ import annotations

import asyncio
import datetime
import enum
from collections.abc import Iterator
from decimal import Decimal

import asyncpg
import psycopg
import pytest
import sqlalchemy as sa
from psycopg.types.composite import CompositeInfo, register_composite
from psycopg.types.enum import EnumInfo, register_enum

from tests.server import Server

SCHEMA = """
CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE place AS (street text, number int, felt mood, cost numeric(8,2));
CREATE TABLE person (id int PRIMARY KEY, now mood, moods mood[], lives place, lived place[]);
"""


class Mood(enum.Enum):
    """The application's Python counterpart of the SQL type `mood`."""

    SAD = "sad"
    OK = "ok"
    HAPPY = "happy"


@pytest.fixture
def made(boreal: Server, request: pytest.FixtureRequest) -> Iterator[psycopg.Connection[tuple[object, ...]]]:
    """Yield a connection whose search path is a new schema with the types."""
    schema = "types_" + request.node.name.translate({ord("["): "_", ord("]"): None})
    with boreal.connect() as connection:
        connection.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}; {SCHEMA}")
        yield connection
        connection.execute(f"DROP SCHEMA {schema} CASCADE")


@pytest.mark.parametrize("binary", [False, True], ids=["text", "binary"])
def test_psycopg(made: psycopg.Connection[tuple[object, ...]], binary: bool) -> None:
    """Enums, enum arrays and composite values survive a round trip once the driver has fetched the types."""
    info = EnumInfo.fetch(made, "mood")
    assert info is not None
    register_enum(info, made, Mood, mapping={member: member.value for member in Mood})
    place = CompositeInfo.fetch(made, "place")
    assert place is not None
    register_composite(place, made)
    assert place.python_type is not None
    home = place.python_type("High St", 5, Mood.OK, Decimal("1.50"))
    placeholder = "%b" if binary else "%s"
    made.execute(
        f"INSERT INTO person VALUES (1, {placeholder}, {placeholder}, {placeholder}, {placeholder})",
        (Mood.HAPPY, [Mood.SAD, Mood.OK], home, [home, home]),
    )
    cursor = made.cursor(binary=binary)
    row = cursor.execute("SELECT now, moods, lives, lived FROM person").fetchone()
    assert row == (Mood.HAPPY, [Mood.SAD, Mood.OK], home, [home, home])
    assert cursor.execute("SELECT id FROM person WHERE now > %s", (Mood.OK,)).fetchall() == [(1,)]


def test_asyncpg(made: psycopg.Connection[tuple[object, ...]], boreal: Server) -> None:
    """asyncpg reads all values in binary format and introspects types with its own recursive query."""
    (schema,) = made.execute("SELECT current_schema()").fetchone() or ("",)

    async def run() -> None:
        connection = await asyncpg.connect(
            host="127.0.0.1", port=boreal.port, user="postgres", server_settings={"search_path": str(schema)}
        )
        try:
            await connection.execute(
                "INSERT INTO person VALUES ($1, $2, $3, $4, $5)",
                1,
                "ok",
                ["sad"],
                ("Mill Ln", 3, "ok", Decimal("2.00")),
                [],
            )
            row = await connection.fetchrow("SELECT * FROM person")
            assert row["now"] == "ok"
            assert row["moods"] == ["sad"]
            assert dict(row["lives"]) == {"street": "Mill Ln", "number": 3, "felt": "ok", "cost": Decimal("2.00")}
            with pytest.raises(asyncpg.exceptions.CheckViolationError):
                await connection.execute("SELECT $1::positive", -1)
            assert await connection.fetchval("SELECT $1::positive[]", [1]) == [1]  # It sends the base type's OID.
            with pytest.raises(asyncpg.exceptions.CheckViolationError):
                await connection.execute("SELECT $1::positive[]", [-1])
        finally:
            await connection.close()

    asyncio.run(run())


def test_sqlalchemy(boreal: Server) -> None:
    """SQLAlchemy's Enum creates the type together with the table, reflects it, and drops it."""
    engine = sa.create_engine(f"postgresql+psycopg://postgres@127.0.0.1:{boreal.port}/postgres")
    metadata = sa.MetaData()
    table = sa.Table(
        "sa_person",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("now", sa.Enum(Mood, name="sa_mood")),
    )
    metadata.create_all(engine)
    try:
        with engine.begin() as connection:
            connection.execute(table.insert(), [{"id": 1, "now": Mood.HAPPY}, {"id": 2, "now": Mood.SAD}])
            assert connection.scalars(sa.select(table.c.now).order_by(table.c.now)).all() == [Mood.SAD, Mood.HAPPY]
        inspector = sa.inspect(engine)
        assert inspector.get_columns("sa_person")[1]["type"].enums == ["SAD", "OK", "HAPPY"]
        assert [found["name"] for found in inspector.get_enums() if "sa_" in found["name"]] == ["sa_mood"]
    finally:
        metadata.drop_all(engine)
        engine.dispose()


def test_as_of_reads_use_the_enum_labels_of_that_time(made: psycopg.Connection[tuple[object, ...]]) -> None:
    """A renamed label is read under its old name, and a label added later is invalid."""
    made.execute("INSERT INTO person (id, now) VALUES (1, 'ok')")
    (before,) = made.execute("SELECT clock_timestamp()").fetchone() or (datetime.datetime.min,)
    made.execute("ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'")
    made.execute("ALTER TYPE mood ADD VALUE 'great'")
    past = f"AS OF SYSTEM TIME '{before}'"
    assert made.execute("SELECT now FROM person").fetchone() == ("fine",)
    assert made.execute(f"SELECT now FROM person {past}").fetchone() == ("ok",)
    assert made.execute("SELECT count(*) FROM person WHERE now < 'great'").fetchone() == (1,)
    with pytest.raises(psycopg.errors.InvalidTextRepresentation):
        made.execute(f"SELECT count(*) FROM person WHERE now < 'great' {past}")


@pytest.mark.release
def test_types_survive_a_restart() -> None:
    """Types, enum order and domain constraints persist, and the storage view matches the journal."""
    with Server() as server:
        with server.connect() as connection:
            connection.execute(SCHEMA)
            connection.execute("ALTER TYPE mood ADD VALUE 'so so' BEFORE 'ok'")
            connection.execute(
                "INSERT INTO person VALUES (1, 'ok', '{so so}', ('a', 1, 'sad', 1), ARRAY[('b', 2, 'ok', 2)]::place[])"
            )
            connection.execute("INSERT INTO person (id, now) VALUES (2, 'so so'), (3, 'sad')")
        server.kill()
        server.start()
        with server.connect() as connection:
            assert connection.execute("SELECT id FROM person ORDER BY now").fetchall() == [(3,), (2,), (1,)]
            row = connection.execute(
                "SELECT moods::text, lives::text, (lived[1]).felt::text FROM person WHERE id = 1"
            ).fetchone()
            assert row == ('{"so so"}', "(a,1,sad,1.00)", "ok")
            with pytest.raises(psycopg.errors.CheckViolation):
                connection.execute("SELECT 0::positive")
            connection.execute("CREATE TYPE another AS ENUM ('x')")
        server.stop()
        assert server.verify()["ok"]
