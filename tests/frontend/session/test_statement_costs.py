"""Tests that the statements of pgbench do not slowly become more expensive as features are added.

Method: a real session handles the messages of a transaction, and a trace function counts the bytecodes that it executes
before it returns to the event loop. The journal's work after COMMIT is not included. The lowest count of a few
transactions leaves out planning and signal handlers, so the result does not depend on the machine.

The limits are about 2 % above the counts, which include the statement statistics because those are on by default.
A feature that a statement does not use should be decided when its plan or its session is set up. Raise a limit only for
work that these statements need.
"""

from __future__ import annotations

import asyncio
import re
import struct
import sys
from pathlib import Path
from types import FrameType
from typing import Any

from frontend.wire.codec.messages import message
from journal import invariants
from tests.frontend.bench_transactions import SCRIPTS, STATEMENTS, SYNC, TAIL
from tests.frontend.session.test_read_barrier import Client, run

TABLES = """
create table pgbench_branches as select 1 as bid, 0 as bbalance;
create table pgbench_tellers as select 1 as tid, 0 as tbalance;
create table pgbench_accounts as select 1 as aid, 0 as abalance;
create table pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp)
"""
KEYS = """
alter table pgbench_branches add primary key (bid);
alter table pgbench_tellers add primary key (tid);
alter table pgbench_accounts add primary key (aid)
"""

BYTECODES_MAX = {
    ("select-only", "prepared"): 850,
    ("select-only", "simple"): 1260,
    ("tpcb-like", "prepared"): 7200,
    ("tpcb-like", "simple"): 9420,
}


def _messages(step: str, protocol: str) -> bytes:
    """Return the messages that run a statement with 1 for each parameter."""
    sql = STATEMENTS[step]
    if protocol == "simple":
        return message(b"Q", re.sub(r"\$\d", "1", sql).encode() + b"\0")
    count = sql.count("$")
    parameters = struct.pack("!H", count) + b"\0\0\0\x011" * count
    return message(b"B", f"\0pgbench {step}\0\0\0".encode() + parameters + b"\0\0") + TAIL


async def _bytecodes(client: Client, data: bytes) -> int:
    """Send messages, wait for the reply, and return the number of bytecodes that receiving them took."""
    count = 0

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal count
        frame.f_trace_opcodes = True
        count += event == "opcode"
        return trace

    client.transport.written, before = b"", sys.gettrace()
    sys.settrace(trace)
    try:
        client.connection.data_received(data)
    finally:
        sys.settrace(before)
    while "Z" not in client.kinds():  # noqa: ASYNC110 - the transport has no callback
        await asyncio.sleep(0.001)
    assert "E" not in client.kinds()
    return count


def test_bytecodes_per_transaction(tmp_path: Path) -> None:
    counts: dict[tuple[str, str], int] = {}

    async def work(client: Client) -> None:
        for sql in (TABLES, KEYS):
            await client.send(message(b"Q", sql.encode() + b"\0"), 1)
        for step, sql in STATEMENTS.items():
            await client.send(message(b"P", f"pgbench {step}\0{sql}\0\0\0".encode()) + SYNC, 1)
        for script, protocol in BYTECODES_MAX:
            steps = [_messages(step, protocol) for step in SCRIPTS[script]]
            counts[script, protocol] = min([sum([await _bytecodes(client, each) for each in steps]) for _ in range(8)])

    with invariants.disabled():  # A node runs without the journal's checks.
        run(tmp_path, work)
    assert {name: count for name, count in counts.items() if count > BYTECODES_MAX[name]} == {}
