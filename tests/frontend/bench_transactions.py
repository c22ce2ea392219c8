"""Benchmark of whole pgbench transactions: wire protocol, session, storage view and journal, without sockets.

    python -m tests.frontend.bench_transactions [--scale 10] [--clients 8] [--seconds 3] [--untracked] [--profile]

Virtual clients pass their messages to real connections, whose transport invokes a callback instead of writing to a
socket. The benchmark prints CPU time per transaction, so results are comparable even on a busy machine. --untracked
turns the statement statistics off. pytest does not collect this module.
"""

from __future__ import annotations

import argparse
import asyncio
import cProfile
import pstats
import random
import resource
import struct
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from time import perf_counter, thread_time

import uvloop

from deploy.server.config import Config
from deploy.server.node.process import tune_garbage_collection
from deploy.server.node.server import Node
from frontend.session.protocol.startup import open_session
from frontend.wire.codec.limits import WireLimits
from frontend.wire.codec.messages import message
from frontend.wire.connection import PostgresConnection
from frontend.wire.session_contract import Startup
from frontend.wire.write_batching import WriteBatcher

ERROR = b"SERROR\0"  # The first field of an ErrorResponse
SYNC = message(b"S", b"")
TAIL = message(b"D", b"P\0") + message(b"E", b"\0" + bytes(4)) + SYNC

STATEMENTS = {
    "begin": "BEGIN",
    "account": "UPDATE pgbench_accounts SET abalance = abalance + $1 WHERE aid = $2",
    "read": "SELECT abalance FROM pgbench_accounts WHERE aid = $1",
    "teller": "UPDATE pgbench_tellers SET tbalance = tbalance + $1 WHERE tid = $2",
    "branch": "UPDATE pgbench_branches SET bbalance = bbalance + $1 WHERE bid = $2",
    "history": "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES ($1, $2, $3, $4, CURRENT_TIMESTAMP)",
    "commit": "END",
}
SCRIPTS = {
    "select-only": ("read",),
    "simple-update": ("begin", "account", "read", "history", "commit"),
    "tpcb-like": ("begin", "account", "read", "teller", "branch", "history", "commit"),
}


class Client:
    """A virtual client that acts as the transport of one connection and sends the statements of the script."""

    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.connection: PostgresConnection | None = None
        self.received = b""
        self.steps: list[str] = []
        self.values: dict[str, tuple[int, ...]] = {}
        self.on_ready: Callable[[], None] = lambda: None

    # The asyncio transport interface
    def write(self, data: bytes) -> None:
        if data[-6:-1] == b"Z\0\0\0\x05":
            self.received = data
            self.bench.loop.call_soon(self.on_ready)

    def set_protocol(self, protocol: object) -> None: ...

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_write_buffer_size(self) -> int:
        return 0

    def close(self) -> None: ...

    # The client side
    def send(self, data: bytes) -> None:
        assert self.connection is not None
        self.connection.data_received(data)

    def next(self) -> None:
        bench = self.bench
        if ERROR in self.received:
            bench.finished.set_exception(RuntimeError(f"{self.received!r}"))
            return
        if not self.steps:
            if self.values:
                bench.done += 1
            if bench.stopping:
                bench.left -= 1
                if not bench.left:
                    bench.finished.set_result(None)
                return
            draw = bench.random.randrange
            aid, bid, tid = draw(bench.accounts) + 1, draw(bench.scale) + 1, draw(bench.scale * 10) + 1
            delta = draw(-5000, 5000)
            self.values = {
                "account": (delta, aid),
                "read": (aid,),
                "teller": (delta, tid),
                "branch": (delta, bid),
                "history": (tid, bid, aid, delta),
            }
            self.steps = list(bench.script)
        step = self.steps.pop(0)
        values = [str(value).encode() for value in self.values.get(step, ())]
        body = b"\0" + step.encode() + b"\0\0\0" + struct.pack("!H", len(values))
        body += b"".join([struct.pack("!i", len(value)) + value for value in values]) + b"\0\1\0\0"
        self.send(message(b"B", body) + TAIL)


class Bench:
    """One node and its virtual clients."""

    def __init__(self, node: Node, scale: int, clients: int) -> None:
        self.loop = asyncio.get_running_loop()
        self.node = node
        self.scale = scale
        self.accounts = scale * 100_000
        self.random = random.Random(7)
        self.script: tuple[str, ...] = ()
        self.done = self.left = 0
        self.stopping = False
        self.clients = [Client(self) for _ in range(clients)]
        for number, client in enumerate(self.clients):
            startup = Startup("postgres", "postgres", process_id=number + 1)
            client.connection = PostgresConnection(
                client,
                startup,
                number,
                node.listener.registry,
                WireLimits(),
                None,
                lambda connection: None,
                WriteBatcher(self.loop),
            )
            client.connection.start(partial(open_session, node.services), b"")

    async def call(self, client: Client, data: bytes) -> bytes:
        """Send messages and return the reply."""
        answered = self.loop.create_future()
        client.on_ready = lambda: answered.set_result(None)
        client.send(data)
        await answered
        assert ERROR not in client.received, client.received
        return client.received

    async def prepare(self) -> None:
        """Create and fill the pgbench tables, and prepare the statements on every connection."""
        for sql in (
            "create table pgbench_branches (bid int primary key, bbalance int, filler char(88))",
            "create table pgbench_tellers (tid int primary key, bid int, tbalance int, filler char(84))",
            "create table pgbench_accounts (aid int primary key, bid int, abalance int, filler char(84))",
            "create table pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22))",
            f"insert into pgbench_branches select n, 0, '' from generate_series(1, {self.scale}) n",
            f"insert into pgbench_tellers select n, n/10, 0, '' from generate_series(1, {self.scale * 10}) n",
            f"insert into pgbench_accounts select n, n/100000, 0, '' from generate_series(1, {self.accounts}) n",
        ):
            await self.call(self.clients[0], message(b"Q", sql.encode() + b"\0"))
        for client in self.clients:
            for name, sql in STATEMENTS.items():
                await self.call(client, message(b"P", f"{name}\0{sql}\0\0\0".encode()) + SYNC)

    async def stop_tracking(self) -> None:
        """Turn the statement statistics off on every connection."""
        for client in self.clients:
            await self.call(client, message(b"Q", b"set pg_stat_statements.track = 'none'\0"))

    def _start(self, script: str) -> None:
        self.script = SCRIPTS[script]
        self.done = 0
        self.stopping = False
        self.left = len(self.clients)
        self.finished = self.loop.create_future()
        for client in self.clients:
            client.on_ready = client.next
            client.steps, client.values, client.received = [], {}, b""
            self.loop.call_soon(client.next)

    async def run_once(self, script: str) -> int:
        """Run `script` once on every client, concurrently. Return the number of transactions."""
        self._start(script)
        self.loop.call_soon(setattr, self, "stopping", True)
        await self.finished
        return self.done

    async def run(self, script: str, seconds: float) -> tuple[int, float, float]:
        """Run `script` on all clients for `seconds`.

        Returns:
            The number of transactions, then the CPU time per transaction in µs of the event loop thread and of the
                process.
        """
        usage = resource.getrusage(resource.RUSAGE_SELF)
        began = thread_time()
        self._start(script)
        self.loop.call_later(seconds, setattr, self, "stopping", True)
        await self.finished
        own = thread_time() - began
        after = resource.getrusage(resource.RUSAGE_SELF)
        total = after.ru_utime + after.ru_stime - usage.ru_utime - usage.ru_stime
        return self.done, own * 1e6 / self.done, total * 1e6 / self.done


async def main() -> None:
    """Parse the command line, run the scripts and print the results."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--scripts", nargs="+", default=list(SCRIPTS))
    parser.add_argument("--untracked", action="store_true")
    parser.add_argument("--profile", action="store_true")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        node = Node(Config.of(data_directory=str(Path(directory) / "data"), pg_port=0, http_port=0))
        await node.start()
        tune_garbage_collection()
        bench = Bench(node, arguments.scale, arguments.clients)
        await bench.prepare()
        if arguments.untracked:
            await bench.stop_tracking()
        for script in arguments.scripts:
            profile = cProfile.Profile() if arguments.profile else None
            began = perf_counter()
            if profile is not None:
                profile.enable()
            count, own, total = await bench.run(script, arguments.seconds)
            if profile is not None:
                profile.disable()
            print(
                f"{script:14} {count / (perf_counter() - began):8.0f}/s   loop {own:7.1f} µs   process {total:7.1f} µs",
                flush=True,
            )
            if profile is not None:
                pstats.Stats(profile).sort_stats("tottime").print_stats(110)
        await node.stop()


if __name__ == "__main__":
    uvloop.run(main())
