"""Ranges, multiranges and their arrays through the drivers' own classes, in text and binary format.

Goal: values survive a round trip unchanged, and the operators that ORMs generate work. Method: each driver's classes
are used as they would be against PostgreSQL. SQLAlchemy generates the table definition and the conditions.
"""

from __future__ import annotations

import asyncio
import datetime
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy as sa
from psycopg.types.multirange import Multirange, MultirangeInfo, register_multirange
from psycopg.types.range import Range, RangeInfo, register_range
from sqlalchemy.dialects import postgresql

from tests.server import Server

DAY, LATER = datetime.date(2024, 1, 1), datetime.date(2024, 2, 1)
NOON = datetime.datetime(2024, 1, 1, 12, tzinfo=datetime.UTC)
VALUES: dict[str, Any] = {
    "int4range": Range(1, 5),
    "int8range": Range(None, 2**40),
    "numrange": Range(Decimal("1.50"), Decimal(2), "(]"),
    "daterange": Range(DAY, LATER),
    "tsrange": Range(NOON.replace(tzinfo=None), None),
    "tstzrange": Range(NOON, NOON + datetime.timedelta(hours=1), "[]"),
    "int4range[]": [Range(1, 2), None, Range(empty=True)],
    "int4multirange": Multirange([Range(1, 2), Range(4, None)]),
    "datemultirange": Multirange([Range(DAY, LATER)]),
    "nummultirange": Multirange([]),
}


@pytest.fixture(scope="module")
def table(boreal: Server) -> Iterator[str]:
    """Create a table with one column for each entry of `VALUES`, and yield its name."""
    columns = ", ".join([f"c{place} {name}" for place, name in enumerate(VALUES)])
    with boreal.connect() as connection:
        connection.execute(f"CREATE TABLE spans ({columns})")
    yield "spans"
    with boreal.connect() as connection:
        connection.execute("DROP TABLE spans")


@pytest.mark.parametrize("binary", [False, True])
def test_psycopg(boreal: Server, table: str, binary: bool) -> None:
    with psycopg.connect(boreal.dsn) as connection, connection.cursor(binary=binary) as cursor:
        # psycopg can send an array of ranges only in text format.
        places = ["%b" if binary and not isinstance(value, list) else "%t" for value in VALUES.values()]
        cursor.execute(f"INSERT INTO {table} VALUES ({', '.join(places)}) RETURNING *", list(VALUES.values()))
        assert cursor.fetchone() == tuple(VALUES.values())
        cursor.execute(
            f"SELECT count(*) FROM {table} WHERE c0 && %s AND c3 @> %s AND lower(c0) = 1", (Range(4, 9), DAY)
        )
        assert cursor.fetchone() == (1,)
        with cursor.copy(f"COPY {table} (c0, c7) FROM STDIN (FORMAT BINARY)") as copy:
            copy.set_types(["int4range", "int4multirange"])
            copy.write_row([Range(7, 9), Multirange([Range(7, 8), Range(8, 9)])])
        cursor.execute(f"SELECT c0, c7 FROM {table} WHERE c2 IS NULL")
        assert cursor.fetchone() == (Range(7, 9), Multirange([Range(7, 9)]))
        connection.rollback()


def test_user_defined_range_types(boreal: Server) -> None:
    """The driver finds the types by name and uses them in text and binary format. AS OF reads old values."""
    with boreal.connect() as connection:
        connection.execute("CREATE TYPE floatrange AS RANGE (subtype = float8)")
        connection.execute("CREATE TABLE measured (id int PRIMARY KEY, f floatrange, m floatmultirange)")
        info, many = RangeInfo.fetch(connection, "floatrange"), MultirangeInfo.fetch(connection, "floatmultirange")
        assert info is not None
        assert many is not None
        register_range(info, connection)
        register_multirange(many, connection)
        for binary in (False, True):
            sent = (binary, Range(0.5, 1.5), Multirange([Range(1.0, 2.0), Range(3.0, None)]))
            place = "%b" if binary else "%t"
            connection.execute(f"INSERT INTO measured VALUES (%s::int, {place}, {place})", sent)
            row = connection.execute(
                "SELECT f, m FROM measured WHERE id = %s::int", (binary,), binary=binary
            ).fetchone()
            assert row == sent[1:]
        (before,) = connection.execute("SELECT clock_timestamp()").fetchone() or ("",)
        connection.execute("UPDATE measured SET f = f * floatrange(1, NULL)")
        assert connection.execute("SELECT DISTINCT f FROM measured").fetchone() == (Range(1.0, 1.5),)
        past = connection.execute(f"SELECT DISTINCT f FROM measured AS OF SYSTEM TIME '{before}'")
        assert past.fetchone() == (Range(0.5, 1.5),)
        connection.execute("DROP TABLE measured; DROP TYPE floatrange")


@pytest.mark.release
def test_ranges_from_a_forked_worker(boreal: Server) -> None:
    """A long-running statement is offloaded to a forked worker, which returns the range values."""
    with boreal.connect() as connection:
        row = connection.execute(
            "SELECT range_agg(int4range(n, n + 1 + n % 2)), max(length(repeat(int4range(n, n + 1)::text, 10))) FROM "
            "generate_series(1, 300000) n"
        ).fetchone()
        assert row == (Multirange([Range(1, 300001)]), 150)


def test_asyncpg(boreal: Server, table: str) -> None:
    async def program() -> None:
        connection = await asyncpg.connect(host="127.0.0.1", port=boreal.port, user="postgres", database="postgres")
        sent = [
            asyncpg.Range(1, 5),
            [asyncpg.Range(1, 2), None, asyncpg.Range(empty=True)],
            [asyncpg.Range(1, 2), asyncpg.Range(4)],
        ]
        row = await connection.fetchrow(
            f"INSERT INTO {table} (c0, c6, c7) VALUES ($1, $2, $3) RETURNING c0, c6, c7", *sent
        )
        assert list(row) == sent
        assert await connection.fetchval(f"SELECT c0 * $1 FROM {table}", asyncpg.Range(3, 9)) == asyncpg.Range(3, 5)
        await connection.execute(f"DELETE FROM {table}")
        await connection.close()

    asyncio.run(program())


def test_sqlalchemy(boreal: Server) -> None:
    engine = sa.create_engine(f"postgresql+psycopg://postgres@127.0.0.1:{boreal.port}/postgres")
    meeting = sa.Table(
        "meeting",
        sa.MetaData(),
        sa.Column("room", sa.Integer, primary_key=True),
        sa.Column("during", postgresql.TSRANGE, nullable=False, index=True),
        sa.Column("days", postgresql.DATEMULTIRANGE),
    )
    meeting.create(engine)
    start = datetime.datetime(2024, 1, 1)
    hours = [start + datetime.timedelta(hours=hour) for hour in range(4)]
    with engine.begin() as connection:
        rows = [{"room": place, "during": postgresql.Range(hours[place], hours[place + 1])} for place in range(3)]
        connection.execute(meeting.insert(), rows)
        second = postgresql.Range(hours[1], hours[2])
        for condition, rooms in (
            (meeting.c.during.overlaps(second), [1]),
            (meeting.c.during.adjacent_to(second), [0, 2]),
            (meeting.c.during.contains(hours[2]), [2]),
            (meeting.c.during.contained_by(postgresql.Range(None, hours[2])), [0, 1]),
            (meeting.c.during >> second, [2]),
        ):
            found = connection.execute(sa.select(meeting.c.room).where(condition).order_by(meeting.c.room)).scalars()
            assert list(found) == rooms
    reflected = sa.inspect(engine).get_columns("meeting")
    assert [type(column["type"]) for column in reflected] == [sa.INTEGER, postgresql.TSRANGE, postgresql.DATEMULTIRANGE]
    meeting.drop(engine)
    engine.dispose()
