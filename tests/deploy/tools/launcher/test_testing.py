"""Tests of `boreal.testing`: databases are isolated, errors include the log, and nothing outlives the test process.

Method: real nodes, started through the editable install. `test_wheel.py` covers the pytest fixtures.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import boto3
import psycopg
import pytest

from boreal.testing import Node, NodeError, database

CLEANUP_SECONDS_MAX = 60.0


def processes_using(directory: Path) -> list[int]:
    """Return the IDs of the processes whose environment mentions `directory`."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if os.fsencode(directory) in (process / "environ").read_bytes():
                found.append(int(process.name))
        except OSError:  # it has exited, or belongs to another user
            continue
    return found


def test_databases_are_isolated_and_dropped_while_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOREAL_NO_SUCH_SETTING", "1")
    monkeypatch.setenv("BOREAL_AUTHENTICATION", "scram")
    with Node(connections_max=17, audit_log=True, http_allowed_hosts=["a", "b"]) as node:
        with node.database() as first, node.database() as second:
            assert first.dsn == f"postgresql://postgres@127.0.0.1:{first.port}/{first.name}"
            left_open = psycopg.connect(first.dsn)
            left_open.execute("CREATE TABLE t (a int)")
            left_open.commit()
            left_open.execute("INSERT INTO t VALUES (1)")
            with psycopg.connect(second.dsn) as other:
                assert other.execute("SELECT to_regclass('t')").fetchall() == [(None,)]
        with left_open, pytest.raises(psycopg.OperationalError):
            left_open.commit()
        with psycopg.connect(node.dsn) as connection:
            assert connection.execute("SELECT datname FROM pg_database WHERE datname LIKE 'test%'").fetchall() == []
            assert connection.execute("SHOW max_connections").fetchall() == [("17",)]
        with urllib.request.urlopen(f"{node.http_url}/ready") as response:
            assert response.status == 200
    with pytest.raises(NodeError, match="has stopped"), node.database():
        pass


def test_a_node_that_requires_passwords_is_small_and_is_removed(tmp_path_factory: pytest.TempPathFactory) -> None:
    data = tmp_path_factory.mktemp("data")  # short enough for the path of a Unix socket
    with database(authentication="scram", data_directory=data) as created:
        with pytest.raises(psycopg.OperationalError, match="password"):
            psycopg.connect(created.dsn)
        assert processes_using(data)
        assert sum(path.stat().st_blocks * 512 for path in data.rglob("*")) < 5 << 20
    assert not processes_using(data)


def test_libpqs_variables_do_not_redirect_the_fixture(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "services").write_text("[other]\nhostaddr=127.0.0.2\n")
    with Node() as node:
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        monkeypatch.setenv("PGSERVICE", "other")
        monkeypatch.setenv("PGSSLCERTMODE", "allow")
        with node.database() as created, psycopg.connect(created.dsn, hostaddr="127.0.0.1") as connection:
            assert connection.execute("SELECT current_database()").fetchone() == (created.name,)


def test_a_misspelled_setting_is_reported_as_an_argument() -> None:
    message = r"Error: argument retention_hour: .*did you mean retention_hours\?"
    with pytest.raises(NodeError, match=message), Node(retention_hour=1):
        pass


def test_a_failed_start_reports_the_log() -> None:
    with pytest.raises(NodeError, match=r"(?s)did not start.*no setting retention_years"), Node(retention_years=1):
        pass


def test_nothing_outlives_a_killed_test_process(tmp_path: Path) -> None:
    program = "import boreal.testing, sys\nwith boreal.testing.Node(): print('started', flush=True); sys.stdin.read()"
    with subprocess.Popen(
        [sys.executable, "-c", program],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"started\n"
        assert len(processes_using(tmp_path)) >= 3  # the test process, the supervisor and the node
        os.killpg(process.pid, signal.SIGKILL)
    deadline = time.monotonic() + CLEANUP_SECONDS_MAX
    while processes_using(tmp_path) and time.monotonic() < deadline:
        time.sleep(0.02)
    assert not processes_using(tmp_path)
    assert not list(tmp_path.iterdir())


def test_the_dsql_fixture_connects_a_program_that_signs_its_own_tokens(boreal_dsql: Node) -> None:
    token = boto3.Session().client("dsql").generate_db_connect_admin_auth_token(os.environ["CLUSTER_ENDPOINT"])
    with psycopg.connect(host=boreal_dsql.endpoint, password=token, autocommit=True) as connection:
        connection.execute("CREATE ROLE app WITH LOGIN")
        connection.execute("AWS IAM GRANT app TO 'arn:aws:iam::000000000000:user/admin'")
        with pytest.raises(psycopg.errors.FeatureNotSupported):
            connection.execute("CREATE DATABASE other")
    with boreal_dsql.database() as empty, psycopg.connect(empty.dsn) as connection:
        assert connection.execute("SELECT count(*) FROM sys.iam_pg_role_mappings").fetchall() == [(0,)]
