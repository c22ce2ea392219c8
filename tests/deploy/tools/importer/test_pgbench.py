"""`boreal data import` of a PostgreSQL under pgbench ends with equal tables, however often it is killed.

Method: pgbench's default script runs on the source until the cut-over. Its history table has no key, so a lost or
repeated change stays visible, and the import must not have copied that table again to hide it. `make fuzz` prints the
time from starting the `--cut-over` command until Boreal can take writes.
"""

from __future__ import annotations

import random
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.deploy.tools.importer.harness import READY, Move, new_move
from tests.oracle import Oracle, client
from tests.server import Server
from tests.tiers import FUZZ

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(900)]

HISTORY = "SELECT count(*) FROM pgbench_history"
SLOWDOWN = "\\set done :done + 1\n\\set pause :done * :done / 10\n\\sleep :pause us\n"
"""Lowers the rate after about half a minute, so that the import catches up on a slow machine too."""


@contextmanager
def under_pgbench(move: Move, accounts: int, rate: int) -> Iterator[None]:
    """Create pgbench's tables with this many accounts, and run `rate` transactions per second within the context."""
    scale = str(max(1, accounts // 100_000))
    subprocess.run([client("pgbench"), "-iq", "--foreign-keys", "-s", scale, move.dsn], check=True, capture_output=True)
    script = subprocess.run([client("pgbench"), "--show-script=tpcb-like"], capture_output=True, text=True).stderr
    move.source.execute(f"DELETE FROM pgbench_accounts WHERE aid > {accounts}")
    command = [client("pgbench"), "-n", "-f", "-", "-s", scale, "-c", "4", "-R", str(rate), "-T", "900"]
    command += ["-D", "done=0", move.dsn]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as pgbench:
        try:
            assert pgbench.stdin is not None
            pgbench.stdin.write(script.replace("100000 * :scale", str(accounts)) + ("" if FUZZ else SLOWDOWN))
            pgbench.stdin.close()
            yield
            assert pgbench.poll() is None, "the import has made the source's transactions fail"
        finally:
            pgbench.kill()
    clients = "FROM pg_stat_activity WHERE application_name = 'pgbench'"
    move.source.execute(f"SELECT pg_terminate_backend(pid, 60000) {clients}")  # a COMMIT may still be running


@pytest.mark.fuzz
def test_killed_twice(postgresql: Oracle, nodes: list[Server]) -> None:
    options = ["--batch-kb", "8192" if FUZZ else "16"]
    with new_move(postgresql, nodes[0]) as move:
        with under_pgbench(move, *((200_000, 300) if FUZZ else (5000, 100))):
            first = move.start(*options)
            first.wait_until(lambda: move.in_target("SELECT true FROM pgbench_accounts WHERE aid = 1"))
            first.kill()
            second = move.start(*options).wait_for(READY)
            applied = move.in_target(HISTORY)
            second.wait_until(lambda: move.in_target(HISTORY) != applied)
            second.kill()
            third = move.start(*options).wait_for(READY)
        move.node = nodes[-1]
        started = time.monotonic()
        last = move.start("--cut-over").wait_for("can now use Boreal")
        print(f"cut-over: {time.monotonic() - started:.2f} s")
        assert "The tables are equal" in last.finish()
        assert "taken over" in third.finish()
        print(*(command.output for command in move.commands), sep="\n")
        assert not any("pgbench_history again" in command.output for command in move.commands)
        move.assert_equal()


@pytest.mark.fuzz
@pytest.mark.release
@pytest.mark.parametrize("seed", range(3))
def test_killed_at_random_times(postgresql: Oracle, nodes: list[Server], seed: int) -> None:
    generator = random.Random(seed)
    with new_move(postgresql, nodes[0]) as move:

        def kill_until(text: str, *options: str) -> None:
            """Run the command for longer and longer, and sometimes lose Boreal's node too, until it prints `text`."""
            seconds = 0.1
            while True:
                command = move.start("--batch-kb", "16", *options)
                time.sleep(seconds * generator.uniform(0.5, 1))
                if loses_node := generator.random() < 0.1:
                    move.restart_node()
                    time.sleep(seconds)
                command.kill()
                if text in command.output:
                    return
                if "--cut-over" in options and move.in_target("SELECT to_regnamespace('boreal_import')") is None:
                    return  # the command was killed after its last commit
                # A command that loses the node while it starts ends with an error, and the next one resumes.
                assert loses_node or "Error" not in command.output, command.output
                seconds *= 1.2

        with under_pgbench(move, 5000, 50):
            kill_until(READY)
        kill_until("The import is complete", "--cut-over")
        print(f"{len(move.commands)} runs")
        assert not any("pgbench_history again" in command.output for command in move.commands)
        move.assert_equal()
