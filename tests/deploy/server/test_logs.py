"""Tests of the node's log: journald priorities, JSON fields, and the audit log.

Goal: `journalctl -p` and `jq` can filter the log, and the audit log records logins, rejected logins, DDL and denied
statements.

Method: real nodes log to a file that they treat as the journald stream, while sessions perform the actions that should
be logged.
"""

from __future__ import annotations

import io
import json
import logging
import urllib.request
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg
import pytest

from deploy.server.logs import JournalFormatter, JsonFormatter
from frontend.access import audit
from tests.server import Server


def test_each_journald_line_has_its_priority() -> None:
    output = io.StringIO()
    handler = logging.StreamHandler(output)
    handler.setFormatter(JournalFormatter(logging.Formatter("%(name)s: %(message)s")))
    logger = logging.Logger("a")
    logger.addHandler(handler)
    for write in (logger.debug, logger.info, logger.warning, logger.error, logger.critical):
        write("b")
    assert output.getvalue() == "<7>a: b\n<6>a: b\n<4>a: b\n<3>a: b\n<2>a: b\n"
    try:
        raise ValueError("c")
    except ValueError:
        logger.exception("b")
    lines = output.getvalue().splitlines()[5:]
    assert lines[-1] == "<3>ValueError: c"
    assert all(line.startswith("<3>") for line in lines)


def test_node_detects_journald() -> None:
    with TemporaryDirectory() as directory:
        server = Server(Path(directory), audit_log="true")
        server.log.touch()
        status = server.log.stat()
        server.environment["JOURNAL_STREAM"] = f"{status.st_dev}:{status.st_ino}"
        with server, server.connect():
            assert "\n<6>boreal.audit: login: role postgres" in "\n" + server.log.read_text()


def test_json_record_includes_the_exception() -> None:
    output = io.StringIO()
    handler = logging.StreamHandler(output)
    handler.setFormatter(JsonFormatter())
    logger = logging.Logger("a")
    logger.addHandler(handler)
    try:
        raise ValueError("c")
    except ValueError:
        logger.exception("b %d", 1)
    found = json.loads(output.getvalue())
    assert (found["level"], found["logger"], found["message"]) == ("error", "a", "b 1")
    assert found["exception"].endswith("ValueError: c")


def events(server: Server) -> list[dict[str, Any]]:
    """Return the audit log records, without the fields that vary between runs."""
    records = [json.loads(line) for line in server.log.read_text().splitlines()]
    return [
        {
            key: each[key]
            for key in ("level", "event", "role", "acting_as", "database", "method", "reason", "statement")
            if key in each
        }
        for each in records
        if each["logger"] == "boreal.audit"
    ]


def test_the_audit_log_truncates_an_error(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, audit.logger.name):
        audit.note("refused", refused=True, reason="x" * 100_000)
    assert len(str(vars(caplog.records[0]))) < 50_000


def test_the_audit_log() -> None:
    with Server(log_format="json", audit_log="true", log_level="error", authentication="scram") as server:
        with server.connect(host=str(server.data)) as connection:
            before = len(events(server))
            connection.execute("create table t (id int)")
            connection.execute("insert into t values (1)")
            connection.execute("create role app login password 'sesame'")
            connection.execute("grant create on schema public to app")
            connection.execute("do $$ begin create table u (id int); end $$")
            connection.execute("analyze t")
            connection.execute("set role app")
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute("select * from t")
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute("drop table t", prepare=True)
            with pytest.raises(psycopg.errors.UndefinedTable):
                connection.execute("select * from nowhere")
            connection.execute(caught := "do 'begin delete from t; exception when others then end'")
        who: dict[str, str] = {"role": "postgres", "database": "postgres"}
        done, refused = {"level": "info", "event": "definition"} | who, {"level": "warning", "event": "refused"} | who
        assert events(server)[before:] == [
            done | {"statement": "create table t (id int)"},
            done | {"statement": "create role app login password …"},
            done | {"statement": "grant create on schema public to app"},
            done | {"statement": "create table u (id int)"},
            done | {"statement": "do $$ begin create table u (id int); end $$"},
            refused | {"acting_as": "app", "reason": "permission denied for table t", "statement": "select * from t"},
            refused | {"acting_as": "app", "reason": "must be owner of table t", "statement": "drop table t"},
            refused | {"acting_as": "app", "reason": "permission denied for table t", "statement": caught},
            done | {"acting_as": "app", "statement": caught},
        ]
        before = len(events(server))
        server.connect(user="app", password="sesame", dbname="postgres").close()
        for options in (
            {"user": "app", "password": "guessed"},
            {"user": "app", "password": "sesame", "dbname": "none"},
        ):
            with pytest.raises(psycopg.OperationalError):
                server.connect(**options)
        app = {"role": "app", "database": "postgres", "method": "scram-sha-256"}
        turned_away = {"level": "warning", "event": "login refused"}
        assert events(server)[before:] == [
            {"level": "info", "event": "login"} | app,
            turned_away | app | {"reason": 'password authentication failed for user "app"'},
            turned_away | app | {"database": "none", "reason": 'database "none" does not exist'},
        ]
        assert "sesame" not in server.log.read_text()


def test_clients_cannot_forge_log_lines() -> None:
    with Server(audit_log="true") as server, server.connect() as connection:
        with pytest.raises(psycopg.OperationalError):
            server.connect(user="x\nINFO boreal.audit: login: role postgres")
        connection.execute("create table t (id int,\nv int)")
        lines = server.log.read_text().splitlines()
    assert sum("boreal.audit: login: role postgres" in line for line in lines) == 2
    assert any(r"role x\nINFO boreal.audit: login: role postgres" in line for line in lines)
    assert lines[-1].endswith(r"statement create table t (id int,\nv int)")


def test_nothing_of_consequence_is_hidden_from_the_audit_log() -> None:
    with Server(log_format="json", audit_log="true") as server, server.connect() as connection:
        connection.execute("create role x")
        for sql in (
            "DO $$ BEGIN /* password */ ALTER ROLE x SUPERUSER; END $$",
            "DO $$ BEGIN EXECUTE 'ALTER RO' || 'LE x SUPERUSER'; END $$",
            "ALTER /* secret */ ROLE x SUPERUSER PASSWORD $$sesame$$",
            f"ALTER /* {'x' * 5000} */ ROLE {' ' * 5000} x SUPERUSER",
        ):
            before = len(events(server))
            connection.execute(sql)
            assert events(server)[before]["statement"].startswith("ALTER ROLE x SUPERUSER")
        before = len(events(server))
        connection.execute("select sys.create_webhook('w', 'http://u:sesame@127.0.0.1:1/sesame', '', 'sesame')")
        connection.execute("select sys.drop_webhook('w')")
        connection.execute("select pg_create_logical_replication_slot('s', 'pgoutput')")
        connection.execute("select pg_drop_replication_slot('s')")
        urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/v1/stream?snapshot=true").close()
        found = events(server)[before:]
        assert [each["event"] for each in found] == ["webhook", "webhook", "slot created", "slot dropped", "stream"]
        assert (found[-1]["role"], found[-1]["statement"]) == ("postgres", "GET /v1/stream?snapshot=true")
        assert "sesame" not in server.log.read_text()
