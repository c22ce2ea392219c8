"""Tests that the HTTP change stream delivers the same gapless sequence on every transport, despite crashes.

Goal: a consumer that stores the cursor of the last line that it processed receives every change exactly once.

Method: real nodes, concurrent writers, and consumers that disconnect at arbitrary points. The changes received are
compared with the tables.
"""

from __future__ import annotations

import asyncio
import json
import random
import socket
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any

import pytest

from tests.frontend.http.stream_client import TRANSPORTS, Line, changes_until, follow, run
from tests.server import Server


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as running:
        yield running


@contextmanager
def writers(server: Server, table: str, number: int) -> Iterator[None]:
    """Run `number` clients in the background that insert, update and delete rows with disjoint IDs."""
    ended = threading.Event()

    def write(first: int) -> None:
        with server.connect() as connection:
            for each in count(first, number):
                if ended.is_set():
                    return
                connection.execute(f"insert into {table} values (%s, 0)", (each,))
                connection.execute(f"update {table} set n = n + 1 where id = %s or id = %s", (each, each - number))
                if each % 3 == 0:
                    connection.execute(f"delete from {table} where id = %s", (each,))

    threads = [threading.Thread(target=write, args=(first,)) for first in range(number)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ended.set()
        for thread in threads:
            thread.join()


async def first_of(lines: AsyncIterator[Line]) -> Line:
    """Return a stream's first line, which gives its starting point, and close the stream."""
    line = await anext(lines)
    await lines.aclose()  # type: ignore[attr-defined]
    return line


class TableReplica:
    """A consumer's replica of a table. Applying a change that does not match its rows fails an assertion."""

    def __init__(self) -> None:
        self.rows: dict[int, Any] = {}

    def apply(self, change: Line) -> None:
        before, after = change.get("before"), change.get("after")
        assert change["op"] in ("insert", "update", "delete", "truncate", "read")
        if change["op"] == "truncate":
            self.rows.clear()
        if before is not None:
            assert self.rows.pop(before["id"]) == before
        if after is not None:
            assert after["id"] not in self.rows
            self.rows[after["id"]] = after

    def is_table(self, server: Server, table: str) -> bool:
        with server.connect() as connection:
            rows = connection.execute(f"select to_json(t) from {table} t").fetchall()
        return {row[0]["id"]: row[0] for row in rows} == self.rows  # type: ignore[index, call-overload]


def test_every_transport_has_the_same_sequence(server: Server) -> None:
    async def read() -> list[list[Line]]:
        streams = [follow(server, transport, begin="now") for transport in TRANSPORTS]
        begun = [await anext(stream) for stream in streams]
        assert begun[0]["cursor"] == begun[1]["cursor"] == begun[2]["cursor"]
        reading = [asyncio.create_task(changes_until(stream, '"id": -1')) for stream in streams]
        await asyncio.to_thread(work)
        return list(await asyncio.gather(*reading))

    def work() -> None:
        with server.connect() as connection:
            with writers(server, "same", 4):
                time.sleep(1)
                while connection.execute("select count(*) > 100 from same").fetchone() != (True,):
                    time.sleep(0.1)
            connection.execute("insert into same values (-1, 0)")

    with server.connect() as connection:
        connection.execute("create table same (id int primary key, n int)")
    by_lines, by_events, by_socket = run(read())
    assert by_lines == by_events == by_socket
    assert len(by_lines) > 100
    copy = TableReplica()
    for change in by_lines:
        copy.apply(change)
    assert copy.is_table(server, "same")


@pytest.mark.parametrize("form", ["transaction", "debezium"])
def test_a_consumer_resumes_from_any_cursor(server: Server, form: str) -> None:
    """A transaction of 2,500 rows spans several lines, each with up to 1,000 changes or with one, by format."""
    with server.connect() as connection:
        connection.execute(f"create table large_{form} (id int primary key, n int)")
        cursor = run(first_of(follow(server)))["cursor"]
        connection.execute(f"insert into large_{form} select g, g from generate_series(1, 2500) g")
        connection.execute(f"insert into large_{form} values (0, 0)")

    async def read(chance: float, seed: int) -> list[int]:
        nonlocal cursor
        chosen, found = random.Random(seed), []
        while True:
            lines = follow(server, chosen.choice(TRANSPORTS), begin=cursor, format=form, tables=f"large_{form}")
            async for line in lines:
                cursor = line["cursor"]
                found += [change["after"]["id"] for change in line.get("changes", [line] if "op" in line else [])]
                if found and found[-1] == 0:
                    return found
                if chosen.random() < chance:
                    await lines.aclose()  # type: ignore[attr-defined]
                    break

    assert run(read(0.004 if form == "debezium" else 0.4, 1)) == [*range(1, 2501), 0]


@pytest.mark.release
def test_node_and_consumer_are_killed(server: Server) -> None:
    """The consumer stores its cursor together with the applied changes, and is restarted repeatedly."""
    with server.connect() as connection:
        connection.execute("create table t (id int primary key, n int)")
    copy, cursor, ended = TableReplica(), "beginning", False

    async def read(lines_max: int) -> bool:
        nonlocal cursor
        async for line in follow(server, begin=cursor, tables="t"):
            for change in line.get("changes", ()):
                copy.apply(change)
                if change.get("after", {}).get("id") == -1:
                    return True
            cursor = line["cursor"]
            lines_max -= 1
            if not lines_max:
                return False
        return False

    for each in range(2):
        with server.connect() as connection:
            for number in range(50):
                connection.execute("insert into t values (%s, 0)", (100 * each + number,))
        for lines in (3, 20, 7):
            assert not run(read(lines))
        server.kill()
        server.start()
    with server.connect() as connection:
        connection.execute("insert into t values (-1, 0)")
    while not ended:
        ended = run(read(30))
    assert copy.is_table(server, "t")


def test_snapshot_and_subsequent_changes_reproduce_the_table(server: Server) -> None:
    """The consumer disconnects during the snapshot, while other clients write."""
    with server.connect() as connection:
        connection.execute("create table s (id int primary key, n int)")
        connection.execute("insert into s select g, 0 from generate_series(10000, 13000) g")
    copy, transports, reads = TableReplica(), random.Random(2), 0

    async def read() -> None:
        nonlocal reads
        begin: dict[str, str] = {"snapshot": "true"}
        while True:
            lines = follow(server, transports.choice(TRANSPORTS), tables="s", **begin)
            async for line in lines:
                begin = {"begin": line["cursor"]}
                for change in line.get("changes", ()):
                    copy.apply(change)
                    if change.get("after", {}).get("id") == -1:
                        return
                if line.get("snapshot"):
                    reads += 1
                    await lines.aclose()  # type: ignore[attr-defined]
                    break

    async def both() -> None:
        reading = asyncio.create_task(read())
        await asyncio.to_thread(work)
        await reading

    def work() -> None:
        with writers(server, "s", 2):
            while reads <= 3:
                time.sleep(0.05)
        with server.connect() as connection:
            connection.execute("insert into s values (-1, 0)")

    run(both())
    assert copy.is_table(server, "s")


def test_a_stalled_consumer_blocks_no_writers_and_misses_nothing(server: Server) -> None:
    """The node holds no more for a stalled consumer than its connection's small buffer.

    Other clients continue, and the consumer receives everything when it reads again.
    """
    with server.connect() as connection:
        connection.execute("create table slow (id int primary key, filler text)")
        sleeper = socket.create_connection(("127.0.0.1", server.http_port))
        sleeper.sendall(b"GET /v1/stream?tables=slow&heartbeat=300 HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"200 OK" in sleeper.recv(1000)
        for each in range(20):
            connection.execute(
                "insert into slow select %s + g, repeat('x', 100000) from generate_series(1, 10) g", (10 * each,)
            )
        connection.execute("insert into slow values (-1, 'the end')")
    received = bytearray()
    while b"the end" not in received[-1000:]:
        received += sleeper.recv(1 << 20)
    sleeper.close()
    assert received.count(b'"op":"insert"') == 201


def test_streams_end_cleanly_when_the_node_stops(server: Server) -> None:
    async def read() -> None:
        streams = [follow(server, transport) for transport in TRANSPORTS]
        for stream in streams:
            await anext(stream)
        stopping = asyncio.create_task(asyncio.to_thread(server.stop))
        assert not [line for stream in streams async for line in stream if "error" in line]
        assert await stopping == 0

    run(read())
    server.start()


def test_heartbeats_report_how_far_the_stream_is_complete(server: Server) -> None:
    async def read() -> tuple[Line, Line]:
        stream = follow(server, tables="quiet", heartbeat="0.1")
        first = await anext(stream)
        with server.connect() as connection:
            connection.execute("insert into loud values (1)")
        while (line := await anext(stream))["heartbeat"]["position"] == first["heartbeat"]["position"]:
            pass
        return first, line

    with server.connect() as connection:
        connection.execute("create table quiet (id int); create table loud (id int)")
    first, later = run(read())
    assert later["heartbeat"]["complete_until"] > first["heartbeat"]["complete_until"]
    assert later["heartbeat"]["complete_until"] >= later["heartbeat"]["time"]
    assert json.dumps(later).count("0/") == 2


VALUES = [
    ("boolean", "true", True, True, True),
    ("bigint", "9007199254740993", 9007199254740993, 9007199254740993, 9007199254740993),
    ("real", "0.1", 0.1, 0.1, 0.1),
    ("double precision", "'-infinity'", "-Infinity", "-Infinity", "-Infinity"),
    ("numeric(12,3)", "1234567.5", "1234567.500", "1234567.500", "1234567.500"),
    ("numeric", "'nan'", "NaN", "NaN", "NaN"),
    ("char(4)", "'\u00fc\"'", '\u00fc"  ', '\u00fc"  ', '\u00fc"  '),
    ("uuid", "'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'", *["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"] * 3),
    ("inet", "'10.0.0.1/8'", "10.0.0.1/8", "10.0.0.1/8", "10.0.0.1/8"),
    ("point", "point(1.5, 2)", *["(1.5,2)"] * 3),
    ("bytea", "'\\x00ff'", "AP8=", "AP8=", "AP8="),
    ("json", "E'{\"a\":\\n1.50}'", {"a": 1.5}, '{"a":\n1.50}', '{"a":\n1.50}'),
    ("jsonb", "'[1, null]'", [1, None], "[1, null]", "[1, null]"),
    ("date", "'1970-01-03'", "1970-01-03", 2, 2),
    ("date", "'infinity'", "infinity", 2**31 - 1, 2**31 - 1),
    ("time", "'00:00:01.5'", "00:00:01.5", 1_500_000, 1_500_000),
    ("timetz", "'00:30:00+01'", "00:30:00+01", "23:30:00Z", "23:30:00Z"),
    ("timestamp", "'1970-01-01 00:00:02'", "1970-01-01T00:00:02", 2_000_000, 2_000_000),
    ("timestamptz", "'1970-01-01 02:00:03+02'", "1970-01-01T00:00:03Z", "1970-01-01T00:00:03Z", 3_000_000),
    ("interval", "'1 month 1 second'", "1 mon 00:00:01", 2_629_801_000_000, 2_629_801_000_000),
    ("interval", "'100000000 years'", "100000000 years", 2**63 - 1, 2**63 - 1),
    ("interval", "'-100000000 years'", "-100000000 years", -(2**63), -(2**63)),
    ("interval", "'infinity'", "infinity", 2**63 - 1, 2**63 - 1),
    ("interval", "'-infinity'", "-infinity", -(2**63), -(2**63)),
    ("bit(3)", "'101'", *["101"] * 3),
    ("int4range", "'[1,3]'", *["[1,4)"] * 3),
    ("nummultirange", "'{[1.5,2),(3,)}'", *["{[1.5,2),(3,)}"] * 3),
    ("daterange[]", "'{\"[2024-01-01,)\",null}'", *[["[2024-01-01,)", None]] * 3),
    ("int[]", "'{{1,null},{3,4}}'", [[1, None], [3, 4]], [[1, None], [3, 4]], [[1, None], [3, 4]]),
    ("int[]", "'[0:1]={1,2}'", [1, 2], [1, 2], [1, 2]),
    ("date[]", "'{1970-01-02}'", ["1970-01-02"], [1], [1]),
    ("text", "null", None, None, None),
]
"""Type, literal, and the expected value in the formats transaction, debezium and dsql.

The values follow docs/reference/change-streams.md and Debezium's documentation.
"""


def test_values_are_encoded_as_documented(server: Server) -> None:
    columns = ", ".join([f"c{place} {each[0]}" for place, each in enumerate(VALUES)])

    async def read() -> list[Line]:
        streams = [follow(server, format=form, tables="types") for form in ("transaction", "debezium", "dsql")]
        for stream in streams:
            await anext(stream)
        with server.connect() as connection:
            connection.execute(f"insert into types values ({', '.join([each[1] for each in VALUES])})")
        lines = [await anext(stream) for stream in streams]
        return [lines[0]["changes"][0]["after"], lines[1]["after"], lines[2]["after"]]

    with server.connect() as connection:
        connection.execute(f"create table types ({columns})")
    for number, row in enumerate(run(read())):
        assert list(row.values()) == [each[2 + number] for each in VALUES]


def test_logical_messages_are_delivered_once_each(server: Server) -> None:
    """The stream also carries the metadata that the client attached to the transaction."""

    async def read() -> tuple[Line, list[Line]]:
        begin = (await first_of(follow(server)))["cursor"]
        with server.connect() as connection, connection.transaction():
            connection.execute("set local boreal.metadata = '{\"ticket\": 7}'")
            for content in ("one", "two"):
                connection.execute("select pg_logical_emit_message(true, 'note', %s)", (content,))
            connection.execute("insert into told values (1)")
        whole = follow(server, begin=begin)
        await anext(whole)
        single = []
        for _ in range(3):  # Each stream resumes after the previous line.
            lines = follow(server, begin=begin, format="debezium")
            while "op" not in (line := await anext(lines)):
                pass
            await lines.aclose()  # type: ignore[attr-defined]
            single.append(line)
            begin = line["cursor"]
        return await anext(whole), single

    with server.connect() as connection:
        connection.execute("create table told (id int)")
    line, single = run(read())
    assert line["metadata"] == {"ticket": 7}
    assert line["messages"] == [{"prefix": "note", "content": "one"}, {"prefix": "note", "content": "two"}]
    assert [change["after"] for change in line["changes"]] == [{"id": 1}]
    assert [each["op"] for each in single] == ["m", "m", "c"]
    assert [each["message"]["content"] for each in single[:2]] == ["b25l", "dHdv"]
