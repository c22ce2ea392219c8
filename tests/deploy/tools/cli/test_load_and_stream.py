"""`boreal load` notices lost writes and leaves other tables alone. `boreal stream` prints each change once.

Method: the commands run as processes, while a node is set back to an older copy of its files, or a fleet loses regions.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from deploy.tools.cli.discovery import fleet_client
from loadtest.service import wait_until
from loadtest.target import foreign_environment, free_port
from tests.deploy.tools.cli.terminal import ROOT
from tests.deploy.tools.cli.test_local_fleet import BOREAL, boreal, running, write
from tests.server import Server

pytestmark = [pytest.mark.long, pytest.mark.needs_full_node("the tests replace its files")]


class Command:
    """A running command. `lines` has what has been read of its output and errors."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        self._process, self._output, self.lines = process, process.stdout, list[str]()

    def expect(self, pattern: str) -> str:
        for line in self._output:
            print(line[:200].rstrip())
            self.lines.append(line)
            if found := re.search(pattern, line):
                return found[0]
        raise AssertionError(f"the command ended without printing {pattern}")

    def interrupt(self, status: int) -> str:
        self._process.send_signal(signal.SIGINT)
        print(rest := self._output.read())
        assert self._process.wait() == status
        assert "Traceback" not in "".join([*self.lines, rest])
        return rest

    def streamed_ids(self) -> list[int]:
        lines = [json.loads(line) for line in self.lines if line.startswith("{")]
        return [change["after"]["id"] for line in lines for change in line["changes"]]


@contextmanager
def started(command: str) -> Iterator[Command]:
    words, variables = shlex.split(f"{BOREAL} {command}"), foreign_environment() | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=variables) as process:
        try:
            yield Command(process)
        finally:
            process.kill()


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


def query(node: Server, text: str) -> Any:
    with node.connect() as connection:
        cursor = connection.execute(text.encode())
        return cursor.description and cursor.fetchall()[0][0]


def wait_for_acknowledged_write(node: Server, schema: str) -> None:
    """Wait for two more receipts of the only user, which sends the second after the first was acknowledged."""
    count = query(node, text := f"SELECT count(*) FROM {schema}.receipts")
    wait_until(lambda: query(node, text) >= count + 2)


@pytest.mark.parametrize("options", ["--seconds 0", pytest.param("--workload bank --web", marks=pytest.mark.release)])
def test_load_leaves_other_tables_alone(node: Server, options: str) -> None:
    for name in "shop_orders", "bank_history", "receipts":
        query(node, f"CREATE TABLE IF NOT EXISTS {name} AS SELECT 1 AS id")
    position = query(node, "SELECT max(position) FROM sys.schema_changes")
    with started(f"load --data {node.data} --users 1 {options}") as load:
        if "--web" in options:
            with urllib.request.urlopen(load.expect(r"http://\S+")) as page:
                assert b"Locust" in page.read()
        wait_for_acknowledged_write(node, schema := load.expect(r"boreal_load_\w+"))
        assert "acknowledged writes are there" in (output := load.interrupt(0))
        assert "rollback" not in output
    for view in "journal", "schema_changes":
        changed = f"SELECT string_agg(DISTINCT schema, ' ') FROM sys.{view} WHERE position > {position}"
        assert query(node, changed) == schema
    assert query(node, f"SELECT to_regnamespace('{schema}')") is None


def test_load_fails_if_the_node_forgets_transactions(node: Server, tmp_path: Path) -> None:
    with started(f"load --data {node.data} --users 1 --seconds 0") as load:
        wait_for_acknowledged_write(node, schema := load.expect(r"boreal_load_\w+"))
        node.kill()
        shutil.copytree(node.data, tmp_path / "older", ignore=shutil.ignore_patterns(".s.PGSQL.*"))
        node.start()
        wait_for_acknowledged_write(node, schema)
        node.kill()
        shutil.rmtree(node.data)
        shutil.move(tmp_path / "older", node.data)
        node.start()
        output = load.interrupt(1)
    assert re.search(r" [1-9][\d,]* of [\d,]+ acknowledged writes are missing", output)
    assert output.count("Error:") == 1  # whole transactions are missing, so the totals agree
    assert query(node, f"SELECT count(*) FROM {schema}.receipts")


@pytest.mark.release
def test_load_fails_if_part_of_a_transaction_is_missing(node: Server) -> None:
    with started(f"load --data {node.data} --users 1 --seconds 0 --workload bank") as load:
        wait_for_acknowledged_write(node, schema := load.expect(r"boreal_load_\w+"))
        query(node, f"DELETE FROM {schema}.bank_history WHERE at = (SELECT min(at) FROM {schema}.bank_history)")
        assert "count(*) FROM bank_history is" in load.interrupt(1)


@pytest.mark.release
def test_load_does_not_feed_subscribers(node: Server) -> None:
    boreal(f"sql --data {node.data} -c 'CREATE DATABASE published'")
    boreal(f"sql --data {node.data} -d published -c 'CREATE PUBLICATION everything FOR ALL TABLES'")
    with started(f"load --data {node.data} -d published --seconds 1") as load:
        load.expect("the subscribers of everything")


def test_stream_resumes_within_a_snapshot(node: Server) -> None:
    """The rows exceed the buffers between the node and this test, so the crash interrupts their transfer."""
    query(node, "CREATE TABLE t (id int PRIMARY KEY, filler text DEFAULT repeat('x', 8000))")
    query(node, "INSERT INTO t SELECT generate_series(1, 2000)")
    with started(f"stream --data {node.data} -t t --snapshot") as stream:
        stream.expect('"read"')
        node.kill()
        node.start()
        query(node, "INSERT INTO t VALUES (2001)")
        stream.expect('"insert"')
    assert stream.streamed_ids() == list(range(1, 2002))
    assert "42P01" in boreal(f"stream http://127.0.0.1:{node.http_port} -t nothing", 1)
    assert "could not stream" in boreal(f"stream http://127.0.0.1:{free_port()}", 1)
    assert "http://HOST" in boreal(f"stream -p {node.port}", 1)


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("profile", ["postgres", "dsql"])
def test_both_survive_the_loss_of_each_region(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, profile: str) -> None:
    monkeypatch.chdir(tmp_path)
    with running("serve --regions east,ohio,west --zones 1 --pg-port 0 --api-port 0"):
        fleet_client(None).call("CreateNamedCluster", name="shop", multiRegion=True, profile=profile)
        boreal("sql shop -c 'CREATE TABLE t (id int PRIMARY KEY)'")
        with started("load shop --users 2 --seconds 0") as load, started("stream shop -t t") as stream:
            stream.expect("Following")
            load.expect("tx/s.*tx/s")
            write(1)
            boreal("sandbox kill east")
            write(2)
            stream.expect('"id":2')
            load.expect("unavailable.*tx/s")
            boreal("sandbox revive")
            load.expect("tx/s.*tx/s")
            boreal("sandbox partition ohio")
            write(3)
            stream.expect('"id":3')
            load.expect("tx/s.*(unavailable|waiting)")
            assert re.search("Check in east: all .*\nCheck in ohio: skipped", load.interrupt(0))
            assert stream.streamed_ids() == [1, 2, 3]
