"""The commands for development work without Linux's own calls, and the others say that they need Linux.

Method: run real processes under `site/sitecustomize.py`.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from deploy.server.data.verify import verify_directory
from tests.deploy.tools.cli.test_demo import demo
from tests.frontend.offload.test_workers import ENDLESS, metric, wait_until
from tests.portable import PORTABLE
from tests.server import Server

pytestmark = [pytest.mark.slow, pytest.mark.long]
BOREAL = (sys.executable, "-m", "boreal")


@pytest.fixture(autouse=True)
def _portable(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PYTHONPATH", PORTABLE["PYTHONPATH"])
    monkeypatch.setenv("PORTABLE", "1")
    monkeypatch.chdir(tmp_path)


def run(*arguments: str) -> str:
    return subprocess.check_output([*BOREAL, *arguments], text=True)


def has_ended(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_kill_9_ends_forked_workers_and_loses_no_commit() -> None:
    with Server(slice_ms_max="0") as node, node.connect() as client:
        client.execute("create table t (a serial primary key, b text)")
        client.execute("insert into t (b) select repeat('x', 100000) from generate_series(1, 20)")
        assert client.execute("select b from t").fetchall() == [("x" * 100_000,)] * 20
        assert metric(node, "process_resident_memory_bytes") > 0
        parent = psutil.Process(node.process.pid)
        wait_until(lambda: len(parent.children()) == 1)  # only the shell that guards the workers
        client.pgconn.send_query(f"select {ENDLESS}".encode())

        def is_matching() -> bool:
            with suppress(psutil.NoSuchProcess):  # a worker that failed its startup read
                return any(child.cpu_times().user > 0.2 for child in parent.children())
            return False

        wait_until(is_matching)
        children = parent.children()
        try:
            assert not [file for child in children for file in child.open_files() if file.path.endswith("/lock")]
            assert not [each for child in children for each in child.net_connections("tcp")]
            node.kill()
            wait_until(lambda: all(map(has_ended, children)))
        finally:
            client.close()
            for child in children:
                with suppress(psutil.NoSuchProcess):
                    child.kill()
        node.start()
        with node.connect() as again:
            assert again.execute("select sum(a), sum(length(b)) from t").fetchone() == (210, 2_000_000)
        assert node.stop() == 0
        assert verify_directory(node.data).ok
        assert "Traceback" not in node.log.read_text()


def test_demo_sql_and_mcp() -> None:
    with demo() as printed:
        port, directory = re.findall(r"-p (\d+) .*data in (.*)\)", printed)[0]
        assert run("sql", "--data", directory, "--plain", "-c", "select 6 * 7").split()[-1] == "42"
        hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
        query = {"name": "query", "arguments": {"sql": "select 1111 * 1111"}}
        command = [*BOREAL, "mcp", f"postgresql://postgres@127.0.0.1:{port}/postgres"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
            for method, parameters in (("initialize", hello), ("tools/call", query)):
                request = {"jsonrpc": "2.0", "id": method, "method": method, "params": parameters}
                print(json.dumps(request), file=server.stdin, flush=True)
                answer = server.stdout.readline()
            assert "1234321" in answer


def test_pytest_fixture(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("test_it.py").write_text(
        "import os, psycopg\n"
        "def test_it(boreal_database):\n"
        "    assert not os.path.exists('/proc/self') and not hasattr(os, 'fdatasync')\n"
        "    psycopg.connect(boreal_database.dsn, autocommit=True).execute('create table t (a int)')\n"
    )
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    subprocess.run([sys.executable, "-m", "pytest", "-p", "boreal.pytest_plugin"], check=True)


@pytest.mark.parametrize("command", ["serve", "fleet package new", "start --kms-key file:///k"])
def test_linux_only_commands_say_so(command: str) -> None:
    done = subprocess.run([*BOREAL, *command.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert re.fullmatch(r"Error: .* is available only on Linux\n(Hint: .*\n)?", done.stderr)
    assert not list(Path().iterdir())
