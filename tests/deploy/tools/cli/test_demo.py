"""`boreal demo`: the commands that it prints work as printed, and it keeps or removes its data as documented.

Method: start a real demo on free ports, and paste its commands into a shell.
"""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.server.data_directory import holder
from loadtest.target import foreign_environment
from tests.deploy.tools.cli.terminal import ROOT, paste, printed_commands

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def demo(*options: str) -> Iterator[str]:
    """Yield what a running demo has printed, and then stop it with Ctrl-C."""
    command = [sys.executable, "-m", "deploy.cli", "demo", "--pg-port", "0", "--http-port", "0", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT, env=foreign_environment()) as process:
        assert process.stdout is not None
        try:
            printed = ""
            while "Ctrl-C" not in printed:
                line = process.stdout.readline()
                assert line, printed
                printed += line
            yield printed
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 0
        finally:
            process.kill()


def test_the_printed_commands_work(tmp_path: Path) -> None:
    with demo() as printed:
        directory = Path(re.findall(r"data in (.*)\)", printed)[0])
        query, follow, change, travel = printed_commands(printed)
        assert "(3 rows)" in paste(query).stdout
        assert paste(change).stdout == "UPDATE 1\n"
        # The stream starts at a position, so it has the change even though it is opened later. curl is optional.
        if shutil.which("curl"):
            event = paste(f"{{ {follow} }} | grep -m 1 changes").stdout
        else:
            with urllib.request.urlopen(shlex.split(follow)[-2], timeout=60) as stream:
                event = next(line for line in stream if b"changes" in line)
        (update,) = json.loads(event)["changes"]
        assert (update["before"]["price"], update["after"]["price"]) == ("89.00", "99.00")
        assert re.findall(r"\d+\.00", paste(travel).stdout) == ["99.00", "89.00"]
        boreal = f"{sys.executable} -m deploy.cli"
        assert "UPDATE products" in paste(f"{boreal} sql --data {directory} 'TABLE pg_stat_statements'").stdout
        shown = paste(f"{boreal} data history show --data {directory} --limit 1").stdout
        assert re.search(r'update .* products .* {"id": 1}\n\(1 row\)', shown), shown
        # These name the demo, but must not choose it.
        for command in ("stop", "data scrub", "data verify", "data backup saved"):
            done = paste(f"{boreal} {command}", directory=tmp_path)
            assert done.returncode == 1
            assert f"process ID {holder(Path(directory))}, use --data {directory}\n" in done.stderr
        assert directory.exists()
    assert not directory.exists()


def test_a_named_directory_keeps_its_changes(tmp_path: Path) -> None:
    sql = f"{sys.executable} -m deploy.cli sql --data {tmp_path} --plain -c"
    with demo("--data", str(tmp_path)):
        added = paste(f"{sql} 'INSERT INTO orders (customer_id) VALUES (1) RETURNING id, status'")
        assert added.stdout == "1001\tnew\n", added.stderr
    with demo("--data", str(tmp_path)):
        assert paste(f"{sql} 'SELECT count(*) FROM orders'").stdout == "1001\n"
