"""Sends the traces of statements to an OpenTelemetry collector. The SDK reads the `OTEL_` variables itself.

Only `deploy.server.node.process.load_tracing` imports this module, which needs the extra `traces`.
"""

from __future__ import annotations

import asyncio
import logging
import re
import threading

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanKind, StatusCode, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from deploy import VERSION
from deploy.server.config import Config
from frontend.services.statement_traces import StatementTrace
from frontend.sql.parser.redaction import without_values
from frontend.wire.session_contract import Startup

logger = logging.getLogger(__name__)

CLOSE_SECONDS_MAX = 2.0
"""How long a node that stops waits for the collector. The next client of a cluster that falls asleep waits too."""
_first_word = re.compile(r"[a-zA-Z]{1,16}").search


class TraceExporter:
    """The tracer of one process. The SDK's thread sends the spans, and drops those that exceed its queue."""

    def __init__(self, config: Config) -> None:
        attributes = {
            "service.name": "boreal",
            "service.version": VERSION,
            "cloud.region": config.node.region,
            "boreal.cluster": config.cluster_id,
            "boreal.node": config.node.name,
        }
        resource = Resource.create(attributes).merge(OTELResourceDetector().detect())
        self._provider = TracerProvider(resource=resource, shutdown_on_exit=False)
        self._provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
        self._tracer = self._provider.get_tracer("boreal", VERSION)

    def export(self, startup: Startup, trace: StatementTrace) -> None:
        """Queue a span for a statement and one for each of its waits, if the sampler selects it."""
        parent = TraceContextTextMapPropagator().extract({"traceparent": trace.parent})
        span = self._tracer.start_span("statement", parent, SpanKind.SERVER, start_time=trace.began_ns)
        if not span.is_recording():
            return
        # After a misplaced quote, values look like names.
        text = "" if trace.sqlstate == "42601" else without_values(trace.sql)
        if command := _first_word(text):
            span.update_name(command[0].upper())
        span.set_attributes(
            {
                "db.system.name": "postgresql",
                "db.namespace": startup.database,
                "db.query.text": text,
                "user.name": startup.user,
                "boreal.pid": startup.process_id,
                "boreal.cpu_seconds": trace.usage[0],
                "boreal.read_bytes": trace.usage[1],
                "boreal.written_bytes": trace.usage[2],
            }
        )
        if trace.sqlstate:
            span.set_attribute("db.response.status_code", trace.sqlstate)
            span.set_status(StatusCode.ERROR)
        for kind, waits in trace.waits.items():
            for began_ns, ended_ns in waits:
                self._tracer.start_span(kind, set_span_in_context(span), start_time=began_ns).end(ended_ns)
        span.end(trace.ended_ns)

    async def close(self) -> None:
        """Send the queued spans, for at most `CLOSE_SECONDS_MAX`."""
        sending = threading.Thread(target=self._provider.shutdown, name="last traces", daemon=True)
        sending.start()
        await asyncio.to_thread(sending.join, CLOSE_SECONDS_MAX)
        if sending.is_alive():
            logger.warning("the collector has not taken the last traces within %g s", CLOSE_SECONDS_MAX)
