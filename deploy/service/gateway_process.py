"""The process of one forked gateway: a stateless gateway that gets its clients from the parent and reports its load."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import signal
import socket
import time
from pathlib import Path
from typing import NoReturn

import uvloop

from deploy.data_directory import wait_until_free
from deploy.monitoring.metrics import NodeMetrics
from deploy.node.process import prepare_process, tune_garbage_collection
from deploy.node.server import Node
from deploy.service.channel import Accepted, Load, Reload, Report, Start, Stopped, Stopping
from deploy.service.cluster_process import LOCK_SECONDS_MAX
from deploy.service.node_load import client_count, runnable_seconds
from frontend.offload.channel import Channel
from journal.errors import BorealError

logger = logging.getLogger(__name__)

LOAD_SECONDS = 0.25
REPORT_SECONDS = 2.0
SMOOTHING_SECONDS = 1.0
"""The time constant of the moving average in `Load.busy`."""


def run_gateway(start: Start, channel: Channel) -> NoReturn:
    """Run a gateway in this newly forked process until the parent stops it, and exit."""
    prepare_process(start.config, gateway=start.number)
    uvloop.run(_run(start, channel))


async def _run(start: Start, channel: Channel) -> NoReturn:
    try:
        data = Path(start.config.node.data_directory)
        data.mkdir(exist_ok=True)
        wait_until_free(data, LOCK_SECONDS_MAX)
        # A socket's path may have 107 bytes, which the directory's own path often exceeds.
        sockets = f"/proc/{os.getpid()}/fd/{os.open(data, os.O_PATH)}"
        node = Node(start.config.replace(pg_socket_directory=sockets), hosted_as=start.number)
        due_seconds = await _GatewayProcess(node, channel).run()
    except Exception as error:
        logger.critical("the gateway has failed: %s", error, exc_info=not isinstance(error, BorealError | OSError))
        os._exit(1)
    channel.offer(Stopped(time.time() + due_seconds if due_seconds < math.inf else None))
    os._exit(0)


class _GatewayProcess:
    """Connects a node to the parent."""

    def __init__(self, node: Node, channel: Channel) -> None:
        self._node = node
        self._channel = channel
        self._received_count = 0
        self._must_reload = False
        self._used_at = time.monotonic()
        self._uses = (0, 0)
        self._busy = 0.0
        self._measured = time.monotonic(), runnable_seconds()

    async def run(self) -> float:
        """Start the node, serve, and stop it. Return the seconds after which a gateway must run again.

        Raises:
            BorealError, OSError: The node could not start, or has failed.
        """
        node, loop = self._node, asyncio.get_running_loop()
        receiving, starting = loop.create_task(self._receive()), loop.create_task(node.start())
        loop.add_signal_handler(signal.SIGTERM, receiving.cancel)
        loop.add_signal_handler(signal.SIGHUP, self._reload)
        await asyncio.wait([receiving, starting], return_when=asyncio.FIRST_COMPLETED)
        if starting.cancel():  # it may be waiting for the members
            await asyncio.wait([starting])
            return math.inf
        starting.result()
        tune_garbage_collection()
        self._used_at, self._measured = time.monotonic(), (time.monotonic(), runnable_seconds())
        reported_at = time.monotonic() - REPORT_SECONDS + LOAD_SECONDS  # the first client does not wait for a report
        while not receiving.done() and node.fatal is None:
            if self._must_reload:
                self._must_reload = False
                node.reload()
            self._channel.offer(self._load())
            if time.monotonic() - reported_at >= REPORT_SECONDS:
                reported_at = time.monotonic()
                self._channel.offer(Report(node.status(), list(NodeMetrics(node).collect())))
            await asyncio.wait([receiving], timeout=LOAD_SECONDS)
        self._channel.offer(Stopping())
        if node.fatal is not None:
            raise node.fatal
        if not receiving.cancelled():
            receiving.result()  # raises the error that ended the task, if there was one
        load = self._load()
        await node.stop()
        return 0.0 if load.client_count else load.due_seconds  # a commit during the drain may leave work behind

    def _reload(self) -> None:
        self._must_reload = True

    def _load(self) -> Load:
        node, now = self._node, time.monotonic()
        services, listener = node.services, node.listener
        assert services is not None
        assert listener is not None
        (then, before), self._measured = self._measured, (now, runnable_seconds())
        if now > then:
            share = min((self._measured[1] - before) / (now - then), 1.0)
            self._busy += (share - self._busy) * -math.expm1((then - now) / SMOOTHING_SECONDS)
        clients = client_count(node)
        # The lock manager is in use as long as any node of the region writes.
        uses, self._uses = self._uses, (listener.admitted_count, services.region_locks.messages_count)
        if (
            listener.connections
            or services.sessions.http_streams
            or uses != self._uses
            or any(services.region_locks.owners())
        ):
            self._used_at = now
        return Load(
            busy=max(self._busy, len(listener.connections) / listener.limits.connection_count_max),
            client_count=clients,
            received_count=self._received_count,
            idle_seconds=now - self._used_at,
            due_seconds=0.0 if clients else node.work_due_seconds(self._used_at),
            is_lock_manager=services.region.coordinator is None,
            is_ready=node.is_ready,
        )

    async def _receive(self) -> None:
        while True:
            message, client = await self._channel.receive()
            match message:
                case None:
                    return
                case Accepted():
                    if client is not None:  # the kernel drops the socket if no descriptor is free
                        await self._adopt(client, is_http=message.is_http)
                    self._received_count += 1
                case Reload():
                    self._reload()

    async def _adopt(self, client: socket.socket, *, is_http: bool) -> None:
        listener = self._node.listener
        assert listener is not None
        try:
            await (self._node.adopt_http(client) if is_http else listener.adopt(client))
        except OSError as error:
            logger.info("a client left before it could be served: %s", error)
            client.close()
