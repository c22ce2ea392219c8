"""Bounds on what a change stream may cost its node, and on how long it may last.

Goal: a small event that decodes to many bytes arrives in bounded parts, from each of which a consumer can resume. The
node can end a consumer that holds memory or has lost CONNECT.

Method: a node on a thread of this process, so that the test can call the memory guard and watch the decoder.
"""

from __future__ import annotations

import asyncio
import json
import socket
import time
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from sys import _getframe
from typing import Any
from unittest.mock import patch

import psycopg
import pytest
from greenlet import getcurrent

from deploy.server.node.server import Node
from frontend.http.streams import Stream
from frontend.offload.watchdog import _is_evaluating
from frontend.session.protocol.memory_pressure import end_largest
from frontend.session.state.client import clients_of
from frontend.stream import tail
from frontend.stream.changes import Part
from frontend.stream.cursors import parse_cursor
from frontend.stream.decoder import Decoder
from frontend.stream.pgoutput import PgOutput
from frontend.stream.relations import StreamedRelation
from frontend.stream.selection import Selection
from frontend.stream.snapshot import TableSnapshot
from frontend.wire.codec.messages import message
from storage.before_images import BeforeImages
from storage.encoding import rows
from storage.mvcc.catalog_history import CatalogHistory
from storage.waiting import Job
from tests.deploy.server.data.test_retention import connect, running
from tests.frontend.http.stream_client import Line
from tests.frontend.http.test_webhooks import wait_for
from tests.frontend.http.webhook_receiver import Receiver

pytestmark = pytest.mark.xdist_group("stream bounds")

WIDE = "repeat('x', 400000)"  # The third such row exceeds 1 MiB.
FILL = "INSERT INTO t SELECT generate_series(1, 8)"
ADD = f"ALTER TABLE t ADD v text DEFAULT {WIDE}"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with running(tmp_path_factory.mktemp("node"), retention_hours=1, journal_retention_hours=1) as node:
        with connect(node) as client:
            client.execute("CREATE PUBLICATION p")
        yield node


@pytest.fixture
def client(node: Node) -> Iterator[psycopg.Connection[Any]]:
    with connect(node) as client:
        client.execute("DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, n int)")
        yield client


def follow(node: Node, begin: str = "now", user: str = "postgres", last: str = "") -> Any:
    headers = {"Authorization": "Basic " + b64encode(f"{user}:x".encode()).decode()}
    headers |= {"Last-Event-ID": last} if last else {}
    url = f"http://127.0.0.1:{node.http_port}/v1/stream?from={begin}"
    return urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=60)


def next_transaction(stream: Any) -> list[Line]:
    lines: list[Line] = []
    while not lines or lines[-1].get("more"):
        if "changes" in (line := json.loads(stream.readline())):
            lines.append(line)
    return lines


def stalled(port: int, request: bytes) -> socket.socket:
    peer = socket.socket()
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    peer.settimeout(60)
    peer.connect(("127.0.0.1", port))
    peer.sendall(request)
    return peer


def read_until(peer: socket.socket, wanted: bytes) -> None:
    received = b""
    while wanted not in received:
        assert (data := peer.recv(4096)), received
        received += data


def replicate(node: Node, user: bytes) -> socket.socket:
    with connect(node) as client:
        client.execute("ALTER PUBLICATION p SET TABLE t")
    startup = message(b"_", b"\0\3\0\0user\0%b\0database\0postgres\0replication\0database\0\0" % user)[1:]
    peer = stalled(node.pg_port, startup)
    for command in (
        b"CREATE_REPLICATION_SLOT %b TEMPORARY LOGICAL pgoutput\0",
        b"START_REPLICATION SLOT %b LOGICAL 0/0 (proto_version '1', publication_names 'p')\0",
    ):
        read_until(peer, message(b"Z", b"I"))
        peer.sendall(message(b"Q", command % user))
    read_until(peer, message(b"W", bytes(3)))
    return peer


@pytest.mark.parametrize(
    ("setup", "statement", "counts"),
    [
        (f"ALTER TABLE t ADD v text; UPDATE t SET v = {WIDE}", "DELETE FROM t", [3, 3, 2, 0]),
        (ADD, "DELETE FROM t", [3, 3, 2, 0]),
        (f"{ADD}, ADD UNIQUE (n)", "DELETE FROM t", [3, 3, 2, 0]),
        (ADD, "DELETE FROM t WHERE id > 1; ALTER TABLE t DROP v, ALTER n TYPE text", [3, 3, 3, 0]),
        (ADD, "DELETE FROM t WHERE id <= 3", [3]),
    ],
    ids=["before-images", "defaults", "unique", "rewrite", "fits"],
)
def test_parts_end_by_decoded_size(
    node: Node, client: psycopg.Connection[Any], setup: Any, statement: Any, counts: list[int]
) -> None:
    client.execute(FILL)
    client.execute(setup)
    with follow(node) as stream:
        client.execute(statement)
        lines = next_transaction(stream)
    assert [len(line["changes"]) for line in lines] == counts
    for number, line in enumerate(lines[:-1], 1):
        with follow(node, line["cursor"]) as stream:
            assert next_transaction(stream) == lines[number:]
    found = client.execute("SELECT count(*) FROM sys.journal WHERE position = %s", (lines[0]["position"],))
    assert found.fetchone() == (sum(counts),)


def test_webhook_messages_are_bounded(client: psycopg.Connection[Any]) -> None:
    client.execute(f"{FILL}; {ADD}")
    with closing(Receiver()) as receiver:
        client.execute("SELECT sys.create_webhook('hook', %s)", (receiver.url,))
        client.execute("DELETE FROM t")
        wait_for(lambda: sum(each.count(b'"delete"') for each in receiver.bodies) >= 8)
        client.execute("SELECT sys.drop_webhook('hook')")
        assert max(each.count(b'"delete"') for each in receiver.bodies) == 3


def test_cursors_stay_inside_a_transaction_with_more_old_rows_than_bytes(
    node: Node, client: psycopg.Connection[Any]
) -> None:
    client.execute("INSERT INTO t SELECT generate_series(1, 3000)")
    client.execute("ALTER TABLE t ADD v text DEFAULT repeat('x', 500)")
    with follow(node) as stream:
        client.execute("TRUNCATE t; INSERT INTO t VALUES (1); ALTER TABLE t DROP v, ALTER n TYPE text")
        lines = next_transaction(stream)
    cursors = [cursor.lsn for line in lines if (cursor := parse_cursor(line["cursor"]))]
    assert cursors == sorted(set(cursors))
    assert [change["op"] for line in lines for change in line["changes"]][-2:] == ["truncate", "insert"]


def test_the_event_loop_runs_between_slow_reads(
    node: Node, client: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    get, order = BeforeImages.get, list[str]()

    def slow_get(images: BeforeImages, key: bytes, commit_ts: int) -> bytes | None:
        order.append("read")
        asyncio.get_running_loop().call_soon(order.append, "loop")
        time.sleep(2 * tail.SLICE_SECONDS)
        return get(images, key, commit_ts)

    client.execute(FILL)
    monkeypatch.setattr(BeforeImages, "get", slow_get)
    with follow(node) as stream:
        client.execute("DELETE FROM t")
        assert len(next_transaction(stream)) == 1
    assert order[:14] == ["read", "loop"] * 7


@pytest.mark.parametrize("kind", ["stream", "sql", "replication"])
def test_the_memory_guard_ends_a_stalled_consumer(node: Node, client: psycopg.Connection[Any], kind: str) -> None:
    assert node.sql is not None
    services = node.sql.services
    loop = next(iter(clients_of(services))).connection.loop

    async def relieve() -> int:
        return end_largest(services, 1, {})

    client.execute("INSERT INTO t VALUES (1); ALTER TABLE t ADD v text, REPLICA IDENTITY FULL")
    client.execute("UPDATE t SET v = repeat('x', 8000000)")  # more than the kernel buffers
    head = b" HTTP/1.1\r\nHost: localhost\r\n"
    if kind == "stream":
        peer = stalled(node.http_port, b"GET /v1/stream?snapshot=true%b\r\n" % head)
    elif kind == "sql":
        head += b"Neon-Connection-String: postgres://postgres:x@localhost/postgres\r\nContent-Length: 19\r\n"
        peer = stalled(node.http_port, b'POST /sql%b\r\n{"query":"TABLE t"}' % head)
    else:
        peer = replicate(node, b"postgres")
        client.execute("DELETE FROM t")
    with peer:
        read_until(peer, b"x" * 100)
        assert asyncio.run_coroutine_threadsafe(relieve(), loop).result() == 1
        while peer.recv(1 << 20):
            pass
    client.execute("SELECT 1")


def test_streams_end_when_connect_is_revoked(node: Node, client: psycopg.Connection[Any]) -> None:
    client.execute("CREATE ROLE eve LOGIN REPLICATION; GRANT SELECT ON t TO eve")
    with follow(node, user="eve") as stream, replicate(node, b"eve") as peer:
        client.execute("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
        client.execute(FILL)
        assert b"permission denied for database" in next(line for line in stream if b"heartbeat" not in line)
        read_until(peer, b"permission denied for database")


@pytest.mark.parametrize("unique", ["", "UNIQUE"])
def test_the_cursor_of_a_change_does_not_depend_on_the_chosen_tables(
    node: Node, client: psycopg.Connection[Any], unique: str
) -> None:
    """A consumer may get a change from the shared decoder, and then resume with a decoder of its own."""
    client.execute(
        f"DROP TABLE IF EXISTS u; CREATE TABLE u (a int {unique}); {FILL}; INSERT INTO u VALUES (1)".encode()
    )
    ((begin,),) = client.execute("SELECT (pg_current_wal_lsn() - 1)::text")
    client.execute("INSERT INTO u VALUES (2); UPDATE t SET n = 1; DELETE FROM u WHERE a = 1")

    def lsns(table: str, option: str) -> list[int]:
        with follow(node, f"{begin}&format=debezium{option}") as stream:
            sources = (json.loads(line).get("source", {}) for line in stream)
            return list(islice((each["lsn"] for each in sources if each.get("table") == table), 2))

    filtered = [lsns(table, f"&tables={table}") for table in "tu"]
    assert filtered == [lsns(table, "") for table in "tu"]


def test_opening_a_stream_does_not_expand_nested_types(node: Node, client: psycopg.Connection[Any]) -> None:
    client.execute("CREATE ROLE nested LOGIN; GRANT CONNECT ON DATABASE postgres TO nested")
    client.execute("CREATE TYPE d0 AS (a int); CREATE DOMAIN d1 AS d0")
    for level in (2, 3):
        attributes = ", ".join([f"a{number} d{level - 1}" for number in range(40)])
        client.execute(f"CREATE TYPE d{level} AS ({attributes})".encode())
    client.execute("ALTER TABLE t ADD v d3; GRANT SELECT ON t TO nested; INSERT INTO t VALUES (1)")
    with (
        patch.object(rows, "restorer", side_effect=rows.restorer) as prepared,
        patch.object(CatalogHistory, "last_known", autospec=True, side_effect=CatalogHistory.last_known) as looked_up,
        follow(node, "now&snapshot=true&tables=t", "nested") as stream,
    ):
        assert next_transaction(stream)
    assert 0 < prepared.call_count < 400
    assert 0 < looked_up.call_count < 400


LONG_TEXT = "array_fill(0e-16383, array[300])"  # 3 kB that print as 5 MB


def test_replication_waits_for_its_consumer_and_can_be_preempted(
    node: Node, client: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    encode, calls = PgOutput.encode, list[tuple[object, Part]]()

    def watched(output: PgOutput, part: Part) -> bytes:
        calls.extend([(getattr(getcurrent(), "waiter", None), part)] if part.changes else [])
        return encode(output, part)

    monkeypatch.setattr(PgOutput, "encode", watched)
    client.execute("ALTER TABLE t ADD v numeric[]; CREATE ROLE slow LOGIN SUPERUSER")
    with replicate(node, b"slow") as peer:
        for number in range(30):
            client.execute(f"INSERT INTO t VALUES (%s, 0, {LONG_TEXT})", [number])
        while len(calls) < 5:  # The sender has read the other rows in one batch by now.
            assert peer.recv(1 << 20)
        client.execute("SELECT pg_sleep(0.2)")
        assert len(calls) < 10
    assert all(isinstance(waiter, Job) and part.size_bytes > 300 * 16383 for waiter, part in calls)


def test_webhook_messages_end_by_their_length(client: psycopg.Connection[Any]) -> None:
    client.execute("ALTER TABLE t ADD v numeric[]")
    with closing(Receiver()) as receiver:
        client.execute("SELECT sys.create_webhook('long', %s)", (receiver.url,))
        for number in range(4):
            client.execute(f"INSERT INTO t VALUES (%s, 0, {LONG_TEXT})", [number])
        wait_for(lambda: sum(each.count(b'"insert"') for each in receiver.bodies) >= 4)
        client.execute("SELECT sys.drop_webhook('long')")
        assert max(each.count(b'"insert"') for each in receiver.bodies) == 1


@pytest.mark.parametrize(
    "change", ["REVOKE SELECT ON t FROM reader", "ALTER TABLE t ENABLE ROW LEVEL SECURITY", "ALTER TABLE t DROP secret"]
)
def test_a_snapshot_obeys_changes_after_other_ddl(
    node: Node, client: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    read, steps = TableSnapshot.next, ["", "COMMENT ON TABLE t IS 'other DDL'", change]

    async def after_ddl(snapshot: TableSnapshot) -> Any:
        await asyncio.to_thread(client.execute, steps.pop(0).encode() if steps else b"")
        return await read(snapshot)

    monkeypatch.setattr(TableSnapshot, "next", after_ddl)
    monkeypatch.setattr("frontend.stream.snapshot.ROWS_MAX", 1)
    client.execute(f"CREATE ROLE reader LOGIN; {FILL}; ALTER TABLE t ADD secret int")
    client.execute("GRANT CONNECT ON DATABASE postgres TO reader; GRANT SELECT ON t TO reader")
    with follow(node, "now&snapshot=true", "reader") as stream:
        lines = list(islice((line for line in stream if b"heartbeat" not in line), 8))
    client.execute("DROP OWNED BY reader; DROP ROLE reader")
    assert sum(b"secret" in line for line in lines) == 2
    assert (b'"id":8' if "DROP" in change else b"42501") in lines[-1]


@pytest.mark.parametrize("is_event_source", [False, True])
def test_every_cursor_of_a_snapshot_resumes_it(
    node: Node, client: psycopg.Connection[Any], is_event_source: bool
) -> None:
    def rest(stream: Any) -> list[Line]:
        lines = [json.loads(stream.readline())]
        while "truncate" not in str(lines[-1]):
            lines.append(json.loads(stream.readline()))
        return lines

    def changes(lines: list[Line]) -> list[Any]:
        return [change for line in lines for change in line.get("changes", ())]

    client.execute(FILL)
    with follow(node, start := "now&snapshot=true&tables=t") as stream:
        client.execute("TRUNCATE t")
        lines = rest(stream)
    assert len(changes(lines)) == 9
    for number, line in enumerate(lines[:-1], 1):
        cursor = line["cursor"]
        with follow(node, start, last=cursor) if is_event_source else follow(node, f"{cursor}&tables=t") as stream:
            assert changes(rest(stream)) == changes(lines[number:])


@pytest.mark.parametrize(
    ("tables", "change", "expected"),
    [
        ("", "ALTER TABLE t DROP n", b"insert"),
        ("", "ALTER TABLE t ADD hidden int", b"42501"),
        ("", "REVOKE SELECT ON t FROM partly", b"42501"),
        ("&tables=t", "ALTER TABLE t RENAME TO former; REVOKE SELECT ON former FROM partly; CREATE TABLE t (id int); "
         "GRANT SELECT ON t TO partly", b"insert"),
    ],
)  # fmt: skip
def test_a_stream_ends_only_if_it_loses_a_table(
    node: Node, client: psycopg.Connection[Any], tables: str, change: str, expected: bytes
) -> None:
    client.execute("CREATE ROLE partly LOGIN; GRANT CONNECT ON DATABASE postgres TO partly")
    client.execute("GRANT SELECT (id, n) ON t TO partly")
    with follow(node, f"now{tables}", "partly") as stream:
        client.execute(FILL)
        next_transaction(stream)
        client.execute(change.encode())
        client.execute("INSERT INTO t VALUES (9)")
        line = next(line for line in stream if b"insert" in line or b"error" in line)
    client.execute("DROP OWNED BY partly; DROP ROLE partly")
    assert expected in line


def test_the_watchdog_can_preempt_decoding_and_privilege_checks(
    node: Node, client: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = set[tuple[str, bool]]()

    def watch(owner: type, name: str) -> None:
        def watched(*arguments: Any) -> Any:
            seen.add((name, isinstance(getattr(getcurrent(), "waiter", None), Job) and _is_evaluating(_getframe(1))))
            return method(*arguments)

        method = getattr(owner, name)
        monkeypatch.setattr(owner, name, watched)

    client.execute(f"{FILL}; ALTER TABLE t ADD UNIQUE (n)")
    for owner, name in (methods := [(Selection, "_refusal"), (Decoder, "_exchanges"), (StreamedRelation, "__init__")]):
        watch(owner, name)
    with follow(node, "now&snapshot=true&tables=t") as stream:
        client.execute("UPDATE t SET n = id")
        client.execute("TRUNCATE t")
        assert any(b"truncate" in line for line in stream)
    assert seen == {(name, True) for _, name in methods}


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        (["INSERT INTO t VALUES (9)", "REVOKE SELECT ON t FROM late", "DROP TABLE t"], b"42501"),
        (["REVOKE SELECT ON t FROM late", "INSERT INTO t VALUES (9)", "GRANT SELECT ON t TO late"], b"42501"),
        (["INSERT INTO t VALUES (9, 1)", "ALTER TABLE t DROP n"], b'"after":{"id":9}'),
        (["INSERT INTO t VALUES (9, 1)", "ALTER TABLE t DROP n", "GRANT HISTORY ON t TO late"], b'"after":{"id":9}'),
    ],
)
def test_a_lagging_stream_omits_no_change_silently(
    node: Node, client: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch, steps: list[str], expected: bytes
) -> None:
    send, pending = Stream._send, [*steps, "INSERT INTO marker VALUES (0)"]

    async def stall(stream: Stream, lines: Any) -> None:
        while lines and pending:
            await asyncio.to_thread(client.execute, pending.pop(0).encode())
        await send(stream, lines)

    monkeypatch.setattr(Stream, "_send", stall)
    client.execute("CREATE ROLE late LOGIN; GRANT CONNECT ON DATABASE postgres TO late")
    client.execute("GRANT SELECT (id, n) ON t TO late; CREATE TABLE marker (a int); ALTER TABLE marker OWNER TO late")
    with follow(node, user="late") as stream:
        client.execute(FILL)
        next_transaction(stream)
        line = next(line for line in stream if b"insert" in line or b"error" in line)
    client.execute("DROP OWNED BY late; DROP ROLE late")
    assert expected in line
