"""Runs the budgeted workloads on a node in this process, and counts the bytecodes of Boreal's code.

Generated code counts. Libraries do not, because `make lock` renews them, and neither does work inside C functions.
"""

from __future__ import annotations

import asyncio
import gc
import random
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

from deploy.server.config import Config
from deploy.server.node.server import Node
from frontend.wire.codec.messages import message
from journal.log.fsync import InlineSynchronizer
from journal.runtime.host import real_environment
from tests.frontend.bench_transactions import SCRIPTS, Bench

CLIENTS, BRANCHES, ACCOUNTS = 8, 10, 500
WARM_UP_ROUNDS, ROUNDS = 40, 10
FIRST_TIME = {
    "first-read": "SELECT abalance AS c{} FROM pgbench_accounts WHERE aid = 7",
    "first-update": "UPDATE pgbench_accounts AS a{} SET abalance = abalance + 1 WHERE aid = 7",
    "first-join": "SELECT a.aid AS c{}, t.tid, b.bbalance FROM pgbench_accounts a JOIN pgbench_tellers t "
    "ON t.tid = a.aid JOIN pgbench_branches b ON b.bid = t.bid WHERE a.aid = 17 ORDER BY t.tid LIMIT 5",
}
"""Statements that miss the plan cache, because each execution has a new alias."""

_ROOT = f"{Path(__file__).parents[2]}/"
_COUNTED = ("<", *[f"{_ROOT}{package}/" for package in ("journal", "storage", "frontend", "deploy")])
_aliases = count(1000)


async def measure() -> dict[str, dict[str, float]]:
    """Return the bytecodes per transaction, by workload and function. Must run on a `VirtualLoop`."""
    environment = replace(
        real_environment(), random=random.Random(1), synchronizer=lambda loop, _: InlineSynchronizer(loop)
    )
    gc.disable()  # A collection runs finalizers.
    with tempfile.TemporaryDirectory() as directory:
        node = Node(Config.of(data_directory=f"{directory}/data", pg_port=0, http_port=0), environment)
        await node.start()
        signal.setitimer(signal.ITIMER_PROF, 0)  # The watchdog's ticks follow real CPU time.
        try:
            bench = Bench(node, BRANCHES, CLIENTS)
            bench.accounts = ACCOUNTS
            await bench.prepare()
            for _ in range(ACCOUNTS):  # Fills the row cache.
                await bench.run_once("select-only")
            rounds = {name: partial(bench.run_once, name) for name in SCRIPTS}
            rounds |= {name: partial(_run_new_text, bench, text) for name, text in FIRST_TIME.items()}
            return {name: await _count(node, run_round) for name, run_round in rounds.items()}
        finally:
            await node.stop()


async def _run_new_text(bench: Bench, text: str) -> int:
    await bench.call(bench.clients[0], message(b"Q", f"{text.format(next(_aliases))}\0".encode()))
    return 1


async def _settle(node: Node) -> None:
    """Let the event log and the storage view write what they hold back, so that each transaction counts once."""
    await asyncio.sleep(0.002)
    node.services.view.written_database()


async def _count(node: Node, run_round: Callable[[], Awaitable[int]]) -> dict[str, float]:
    executed: Counter[str] = Counter()

    def enter(frame: FrameType, *_: object) -> Any:
        file = frame.f_code.co_filename
        if not file.startswith(_COUNTED) or file.startswith("<frozen"):
            return None
        key = f"{'<generated>' if file[0] == '<' else file.removeprefix(_ROOT)}:{frame.f_code.co_qualname}"

        def step(_: FrameType, event: str, __: object) -> None:
            executed[key] += event == "opcode"

        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return step

    for _ in range(WARM_UP_ROUNDS):
        await run_round()
    await _settle(node)
    sys.settrace(enter)
    try:
        transactions = sum([await run_round() for _ in range(ROUNDS)])
        await _settle(node)
    finally:
        sys.settrace(None)
    return {function: bytecodes / transactions for function, bytecodes in executed.items()}
