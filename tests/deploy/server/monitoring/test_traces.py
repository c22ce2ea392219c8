"""Traces continue the client's, show a statement's waits, and contain no values.

Method: real nodes send OTLP to a server in the test, which decodes it with OpenTelemetry's protobuf definitions.
"""

from __future__ import annotations

import contextlib
import secrets
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psycopg
import psycopg2
import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from deploy.control.service.isolation import public_environment
from deploy.server.node.process import load_tracing
from loadtest.service import wait_until
from tests.cluster.test_full_disk import metric
from tests.server import Server

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]
PARENT = "00f067aa0ba902b7"


class Collector(BaseHTTPRequestHandler):
    received = ExportTraceServiceRequest()

    def do_POST(self) -> None:
        self.received.MergeFromString(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response_only(200)
        self.end_headers()


@contextlib.contextmanager
def collecting() -> Iterator[dict[str, str]]:
    """Run a collector, and yield the variables that send traces to it."""
    with HTTPServer(("127.0.0.1", 0), Collector) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            yield {"OTEL_EXPORTER_OTLP_ENDPOINT": url, "OTEL_BSP_SCHEDULE_DELAY": "100", "no_proxy": "127.0.0.1"}
        finally:
            server.shutdown()


class Trace:
    def __init__(self, flags: str = "01") -> None:
        self._id = secrets.token_bytes(16)
        self.comment = f"/*route='confidential',traceparent='00-{self._id.hex()}-{PARENT}-{flags}'*/"

    def spans(self) -> list[Span]:
        scopes = [scope for each in Collector.received.resource_spans for scope in each.scope_spans]
        return [span for scope in scopes for span in scope.spans if span.trace_id == self._id]

    def statements(self, count: int = 1) -> list[tuple[str, set[str]]]:
        """Wait for `count` statements, and return the name of each with those of its waits."""
        wait_until(lambda: sum(each.parent_span_id.hex() == PARENT for each in self.spans()) >= count)
        spans = self.spans()
        return [
            (span.name, {each.name for each in spans if each.parent_span_id == span.span_id})
            for span in spans
            if span.parent_span_id.hex() == PARENT
        ]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    node = Server()
    with collecting() as node.environment, node:
        with node.connect() as session:
            session.execute("CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t VALUES (1, ''); ANALYZE t")
        yield node
        assert "Traceback" not in node.log.read_text()
    assert "confidential" not in str(Collector.received)


def test_a_transaction_is_followed_through_its_lock_wait_and_its_commit(server: Server) -> None:
    trace, later = Trace(), Trace()
    with server.connect() as session, ThreadPoolExecutor() as threads, server.connect() as holder:
        holder.execute("BEGIN; UPDATE t SET v = $$confidential$$")
        with session.transaction():
            update = threads.submit(
                session.execute, f"UPDATE t SET v = %s WHERE k = 1 {trace.comment}", ["confidential"]
            )
            wait_until(lambda: holder.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
            holder.execute("COMMIT")
            update.result()
        session.execute("SELECT")
        session.execute(f"{later.comment} SELECT")
    later.statements()
    assert trace.statements() == [("UPDATE", {"lock wait transactionid"}), ("COMMIT", {"journal commit"})]
    wait, statement, *_ = trace.spans()
    assert statement.start_time_unix_nano < wait.start_time_unix_nano < wait.end_time_unix_nano
    assert wait.end_time_unix_nano < statement.end_time_unix_nano
    attributes = {each.key: each.value for each in statement.attributes}
    assert attributes["db.query.text"].string_value == "UPDATE t SET v = $1 WHERE k = …"
    assert attributes["boreal.written_bytes"].int_value > 0


def test_a_function_call_has_a_span(server: Server) -> None:
    trace = Trace()
    with contextlib.closing(psycopg2.connect(server.dsn)) as session:
        large = session.lobject(0, "wb")
        session.cursor().execute(f"TABLE t {trace.comment}")
        large.write(b"confidential")
        session.commit()
    assert [name for name, _ in trace.statements(3)] == ["TABLE", "statement", "COMMIT"]


def test_each_execution_has_one_span_on_every_path(server: Server) -> None:
    trace, unsampled = Trace(), Trace("00")
    update = f"UPDATE t SET v = 'confidential' WHERE k = 1 {trace.comment}"
    with server.connect() as session:
        session.execute(f"SELECT {unsampled.comment}")
        for prepare in (False, False, True, True):
            session.execute(update, prepare=prepare)
        for failing in ("SELECT 'confidential'::int", "SELECT 'it's confidential'"):
            with pytest.raises(psycopg.Error):
                session.execute(trace.comment + failing)
        session.execute(f"SELECT length('{'confidential' * 100_000}') {trace.comment}")  # in a forked worker
        with session.pipeline():
            session.execute(f"TABLE t {trace.comment}")
            session.execute(update)
    committed = ("UPDATE", {"journal commit"})
    others = [(name, set()) for name in ("SELECT", "statement", "SELECT", "TABLE")]
    assert trace.statements(9) == [*[committed] * 4, *others, committed]
    assert [each.attributes[-1].value.string_value for each in trace.spans() if each.status.code] == ["22P02", "42601"]
    assert not unsampled.spans()


def test_comments_add_no_plans(server: Server) -> None:
    counts = set()
    with server.connect() as session:
        for _ in range(3):
            session.execute(f"SELECT v FROM t WHERE k = 1 {Trace().comment}")
            session.execute(f"SELECT v FROM t WHERE k = %s {Trace().comment}", [1])
            counts.add(metric(server, "boreal_cached_plans"))
    assert len(counts) == 1


@pytest.mark.release
def test_a_gateway_waits_for_a_barrier_and_for_storage(tmp_path: Path) -> None:
    node, trace = Server(tmp_path), Trace()
    node.become_gateway()
    with collecting() as node.environment, node, node.connect() as session:
        session.execute("CREATE TABLE t AS SELECT generate_series(1, 100) AS n")
        session.execute(f"DELETE FROM t WHERE n > 50 {trace.comment}")
        assert trace.statements() == [("DELETE", {"read barrier", "storage read", "journal commit"})]


@pytest.mark.parametrize("variable", ["SDK_DISABLED=TRUE", "TRACES_EXPORTER=none", "EXPORTER_OTLP_PROTOCOL=grpc"])
def test_variables_turn_traces_off(monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    assert load_tracing() is None
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://collector")
    assert load_tracing() is not None
    monkeypatch.setenv(*f"OTEL_{variable}".split("="))
    assert load_tracing() is None


def test_a_confined_cluster_gets_no_credentials_of_the_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ENDPOINT", "HEADERS", "TRACES_HEADERS"):
        monkeypatch.setenv(f"OTEL_EXPORTER_OTLP_{name}", "x")
    assert [name for name in public_environment() if "OTEL" in name] == ["OTEL_EXPORTER_OTLP_ENDPOINT"]
