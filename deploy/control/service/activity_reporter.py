"""Sends the logins and metrics of a cluster's process to the service (`activity.py`), whose files it cannot write."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter

from deploy.control.service.channel import (
    COUNTERS,
    GAUGES,
    HOST_COUNTERS,
    LOGINS_MAX,
    OPERATOR_GAUGES,
    Activity,
    Login,
    Series,
)
from deploy.server.monitoring.metrics import METRICS, Node, NodeMetrics
from frontend.access import audit
from frontend.offload.channel import Channel

logger = logging.getLogger(__name__)

INTERVAL_SECONDS = (0.25, 5.0)
"""The (minimum, maximum) time between two reports. Only a login causes a report before the maximum."""
CLOSE_SECONDS_MAX = 5.0
TEXT_LENGTH_MAX = 700


class ActivityReporter(logging.Handler):
    """Reports on a started node from `start` until `finish`. It takes the logins from the node's audit logger."""

    _task: asyncio.Task[None]

    def __init__(self, node: Node, channel: Channel) -> None:
        super().__init__()
        self._channel = channel
        self._counters = NodeMetrics(node, [each for each in METRICS if each.name in COUNTERS + HOST_COUNTERS])
        self._gauges = NodeMetrics(node, [each for each in METRICS if each.name in GAUGES + OPERATOR_GAUGES])
        self._reported = _read(self._counters)
        self._logins: Counter[Login] = Counter()
        self._has_logins = asyncio.Event()

    def start(self) -> None:
        """Start collecting logins and sending reports."""
        audit.logger.propagate, audit.logger.disabled = not audit.logger.disabled, False
        audit.logger.addHandler(self)
        self._task = asyncio.create_task(self._run())

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record if it describes a login. One that does not fit goes to the process's own log."""
        facts = record.__dict__["facts"]
        if facts["event"] in ("login", "login refused"):
            texts = (facts.get(name, "")[:TEXT_LENGTH_MAX] for name in Login.__struct_fields__)
            login = Login(*(text.encode(errors="replace").decode() for text in texts))
            if login in self._logins or len(self._logins) < LOGINS_MAX:
                self._logins[login] += 1
                self._has_logins.set()
            else:
                logger.warning("too many logins for the audit log: %s", record.getMessage())

    async def finish(self) -> None:
        """Send the last report, after the node has stopped."""
        self._task.cancel()
        self._send({})
        try:
            await asyncio.wait_for(self._channel.drain(), CLOSE_SECONDS_MAX)
        except TimeoutError:
            logger.error("the service has not read the last logins, which may be missing from the audit log")

    async def _run(self) -> None:
        shortest, longest = INTERVAL_SECONDS
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(longest - shortest):
                    await self._has_logins.wait()
            self._send(_read(self._gauges))
            await self._channel.drain()
            await asyncio.sleep(shortest)

    def _send(self, gauges: dict[Series, float]) -> None:
        before, self._reported = self._reported, _read(self._counters)
        increases = [(series, value - before.get(series, 0)) for series, value in self._reported.items()]
        self._channel.send(Activity(list(self._logins.items()), increases, list(gauges.items())))
        self._logins.clear()
        self._has_logins.clear()


def _read(metrics: NodeMetrics) -> dict[Series, float]:
    samples = (sample for family in metrics.collect() for sample in family.samples)
    return {(sample.name, tuple(sample.labels.items())): float(sample.value) for sample in samples}
