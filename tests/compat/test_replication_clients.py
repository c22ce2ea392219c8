"""Clients of PostgreSQL's logical replication protocol work with Boreal.

Goal: pg_recvlogical, psycopg2's replication connection and other protocol clients can create, start, resume and drop
slots, and receive the same errors as from PostgreSQL. Method: valid and invalid commands are sent to both PostgreSQL
and a node. The client programs run against the node as their manuals describe. PostgreSQL as a subscriber is tested
separately.
"""

from __future__ import annotations

import re
import select
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import psycopg2
import psycopg2.extras
import pytest
from psycopg import pq
from psycopg.pq import DiagnosticField as Field

from tests.oracle import Oracle, client
from tests.server import Server

COMMANDS = Path(__file__).with_name("replication_commands.txt").read_text().splitlines()
ERROR_FIELDS = (
    Field.SEVERITY, Field.SQLSTATE, Field.MESSAGE_PRIMARY, Field.MESSAGE_DETAIL, Field.MESSAGE_HINT, Field.CONTEXT,
)  # fmt: skip
SECONDS_MAX = 30.0
_ACTIVE_SLOTS = "SELECT slot_name FROM pg_replication_slots WHERE active AND starts_with(slot_name, 'cmd_')"

_DIFFERS_BY_NATURE = re.compile(r"[0-9A-F]+/[0-9A-F]+$|[0-9A-F]{8}-[0-9A-F]{8}-1|\d{18,}")
"""Matches values that always differ between servers: LSNs, snapshot names and the system identifier."""


def answer(connection: psycopg.Connection[Any], command: str) -> list[str]:
    """Run a replication command or SQL, and return everything that a client can observe of the response."""
    result = connection.pgconn.exec_(command.encode())
    if result.status == pq.ExecStatus.FATAL_ERROR:
        return [(result.error_field(field) or b"").decode() for field in ERROR_FIELDS]
    if result.status != pq.ExecStatus.TUPLES_OK:
        return [pq.ExecStatus(result.status).name, (result.command_status or b"").decode()]
    columns = range(result.nfields)
    head = [f"{result.fname(column)!r} {result.ftype(column)}" for column in columns]
    values = [result.get_value(row, column) for row in range(result.ntuples) for column in columns]
    shown = [_DIFFERS_BY_NATURE.sub("…", value.decode()) if value is not None else "NULL" for value in values]
    return [*head, *shown, (result.command_status or b"").decode()]


def answers(dsn: str) -> dict[str, list[str]]:
    """Run all `COMMANDS` and return the responses, keyed by "number: command".

    A new connection is opened after each command that starts streaming.
    """
    with psycopg.connect(dsn, autocommit=True) as setup:
        setup.execute("CREATE SCHEMA cmd")
        setup.execute("CREATE TABLE cmd.t (id int PRIMARY KEY)")
        setup.execute("CREATE PUBLICATION cmd FOR TABLE cmd.t")
        found = {}
        connection = psycopg.connect(f"{dsn} replication=database", autocommit=True)
        for number, command in enumerate(COMMANDS, 1):
            found[f"{number}: {command}"] = reply = answer(connection, command)
            if reply[0] == "COPY_BOTH":
                connection.close()
                while setup.execute(_ACTIVE_SLOTS).fetchall():  # The server has yet to notice that.
                    time.sleep(0.01)
                connection = psycopg.connect(f"{dsn} replication=database", autocommit=True)
        connection.close()
        setup.execute("DROP PUBLICATION cmd")
        setup.execute("DROP SCHEMA cmd CASCADE")
    return found


def test_replication_commands_match_postgresql(boreal: Server, oracle: Oracle) -> None:
    ours, theirs = answers(boreal.dsn), answers(oracle.dsn)
    assert {command: reply for command, reply in ours.items() if reply != theirs[command]} == {}


# ── pg_recvlogical ─────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def followed(boreal: Server, request: pytest.FixtureRequest) -> Iterator[psycopg.Connection[Any]]:
    """Create a table and a publication named `followed`, and check afterwards that no slot is left."""
    with boreal.connect() as connection:
        connection.execute("CREATE TABLE followed (id int PRIMARY KEY, v text)")
        connection.execute("CREATE PUBLICATION followed FOR TABLE followed")
        yield connection
        connection.execute("DROP PUBLICATION followed")
        connection.execute("DROP TABLE followed")
        assert connection.execute("SELECT slot_name FROM pg_replication_slots").fetchall() == []


def recvlogical(boreal: Server, *arguments: str) -> subprocess.Popen[bytes]:
    address = ("-h", "127.0.0.1", "-p", str(boreal.port), "-U", "postgres", "-d", "postgres", "--slot", "followed")
    return subprocess.Popen(
        [client("pg_recvlogical"), *address, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )


def finished(process: subprocess.Popen[bytes]) -> tuple[int, bytes, str]:
    """Wait for the process and return (exit status, stdout, stderr)."""
    output, errors = process.communicate(timeout=SECONDS_MAX)
    return process.returncode, output, errors.decode()


FOLLOW = ("--start", "-f", "-", "-o", "proto_version=1", "-o", "publication_names=followed")


def test_pg_recvlogical(boreal: Server, followed: psycopg.Connection[Any]) -> None:
    """Two runs, each up to a given LSN, together receive every change exactly once."""
    assert finished(recvlogical(boreal, "--create-slot", "-P", "pgoutput")) == (0, b"", "")
    assert "already exists" in finished(recvlogical(boreal, "--create-slot", "-P", "pgoutput"))[2]
    assert finished(recvlogical(boreal, "--create-slot", "--if-not-exists", "-P", "pgoutput")) == (0, b"", "")
    seen = []
    for run in range(2):
        for number in range(5):
            followed.execute("INSERT INTO followed VALUES (%s, %s)", (run * 5 + number, f"<{run}{number}>"))
        lsn = str(end_lsn(followed))
        status, output, errors = finished(recvlogical(boreal, *FOLLOW, "--endpos", lsn))
        assert (status, errors) == (0, "")
        seen.append(re.findall(rb"<(\d\d)>", output))
    assert seen == [[b"%d%d" % (run, number) for number in range(5)] for run in range(2)]

    streaming = recvlogical(boreal, *FOLLOW)
    wait_for(followed, "SELECT state = 'streaming' FROM pg_stat_replication")
    shown = "SELECT active, active_pid = (SELECT pid FROM pg_stat_replication) FROM pg_replication_slots"
    assert followed.execute(shown).fetchone() == (True, True)  # type: ignore[comparison-overlap]
    assert "is active for PID" in finished(recvlogical(boreal, *FOLLOW, "--no-loop"))[2]
    assert "is active for PID" in finished(recvlogical(boreal, "--drop-slot"))[2]
    streaming.terminate()
    finished(streaming)
    assert finished(recvlogical(boreal, "--drop-slot")) == (0, b"", "")
    assert "does not exist" in finished(recvlogical(boreal, "--drop-slot"))[2]


def end_lsn(connection: psycopg.Connection[Any]) -> object:
    """Return the LSN of the last message available from the slot `followed`."""
    row = connection.execute(
        "SELECT lsn FROM pg_logical_slot_peek_binary_changes("
        "'followed', NULL, NULL, 'proto_version', '1', 'publication_names', 'followed') ORDER BY lsn DESC"
    ).fetchone()
    assert row is not None
    return row[0]


def wait_for(connection: psycopg.Connection[Any], condition: str) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while connection.execute(condition.encode()).fetchone() != (True,):  # type: ignore[comparison-overlap]
        assert time.monotonic() < deadline, condition
        time.sleep(0.02)


# ── psycopg2 ───────────────────────────────────────────────────────────────────────────────────────────────────────


def test_psycopg2(boreal: Server, followed: psycopg.Connection[Any]) -> None:
    """A consumer that disconnects mid-stream resumes after the last transaction that it confirmed."""
    connection = replication_connection(boreal)
    cursor = connection.cursor()
    cursor.create_replication_slot("followed", output_plugin="pgoutput")
    with pytest.raises(psycopg2.errors.DuplicateObject):
        cursor.create_replication_slot("followed", output_plugin="pgoutput")
    connection.close()
    for number in range(30):
        followed.execute("INSERT INTO followed VALUES (%s, %s)", (number, f"<{number}>"))
    read = [values_of_transactions(boreal, count) for count in (10, 15, 5)]
    assert read == [list(range(10)), list(range(10, 25)), list(range(25, 30))]
    connection = replication_connection(boreal)
    connection.cursor().drop_replication_slot("followed")
    connection.close()


def replication_connection(boreal: Server) -> Any:
    return psycopg2.connect(boreal.dsn, connection_factory=psycopg2.extras.LogicalReplicationConnection)


def values_of_transactions(boreal: Server, count: int) -> list[int]:
    """Consume and confirm the next `count` transactions, and return the values that they inserted."""
    connection = replication_connection(boreal)
    cursor = connection.cursor()
    options = {"proto_version": "1", "publication_names": "followed"}
    cursor.start_replication("followed", options=options, decode=False, status_interval=1)
    found: list[int] = []
    deadline = time.monotonic() + SECONDS_MAX
    while count:
        assert time.monotonic() < deadline
        message = cursor.read_message()
        if message is None:
            select.select([cursor], [], [], 1.0)
            continue
        found += [int(value) for value in re.findall(rb"<(\d+)>", message.payload)]
        if message.payload[:1] == b"C":
            count -= 1
            cursor.send_feedback(flush_lsn=message.data_start, force=not count)
    connection.close()
    return found


# ── Node.js ───────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.release
def test_nodejs_client(boreal: Server, followed: psycopg.Connection[Any], tmp_path: Path) -> None:
    """The npm package pg-logical-replication streams from a slot that was created with SQL."""
    subprocess.run(["npm", "install", "--silent", "pg-logical-replication@2.5"], cwd=tmp_path, check=True)
    script = tmp_path / "follow.js"
    script.write_text(Path(__file__).with_name("follow.js").read_text())
    followed.execute("SELECT pg_create_logical_replication_slot('followed', 'pgoutput')")

    def follow(slot: str, count: int) -> str:
        command = ["node", str(script), str(boreal.port), slot, "followed", str(count)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
        return done.stdout.strip() or done.stderr.strip()

    for number in range(6):
        followed.execute("INSERT INTO followed VALUES (%s, %s)", (number, f"v{number}"))
    assert follow("followed", 2) == "v0 v1"
    assert follow("followed", 4) == "v2 v3 v4 v5"
    assert follow("nothing", 1) == 'replication slot "nothing" does not exist'
    followed.execute("SELECT pg_drop_replication_slot('followed')")
