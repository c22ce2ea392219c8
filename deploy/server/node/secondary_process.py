"""A secondary process: a stateless gateway that opens no port for clients, and gets them from the main process."""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
import sys

import uvloop

from deploy.server.monitoring.metrics import secondary_samples
from deploy.server.node.exit_status import EXIT_FAILURE, EXIT_VIEW
from deploy.server.node.process import prepare_process, tune_garbage_collection
from deploy.server.node.secondary_messages import REPORT_SECONDS, Report, Setup, SharedMemory
from deploy.server.node.server import Node
from frontend.offload.channel import PICKLE, Channel
from journal.errors import BorealError
from storage.encoding.versions import DamagedView

logger = logging.getLogger(__name__)


def main(parent: int) -> None:
    """Run a secondary process of the process `parent` until SIGTERM or a fatal error, and exit."""
    from journal.system.linux import exit_with_parent

    exit_with_parent(parent)
    channel = Channel.to_parent(PICKLE)
    setup: Setup = channel.read()[0]
    channel.socket.setblocking(False)
    prepare_process(setup.config, secondary=setup.number)
    status = uvloop.run(_run(setup, channel))
    channel.socket.detach()  # the main process kills one whose channel is closed, and would not learn its status
    sys.exit(status)


async def _run(setup: Setup, channel: Channel) -> int:
    node, loop = Node(setup.config, secondary=setup), asyncio.get_running_loop()
    try:
        await node.start()
    except (BorealError, OSError) as error:
        logger.critical("could not start: %s", error)
        return EXIT_FAILURE
    tune_garbage_collection()
    loop.add_signal_handler(signal.SIGTERM, node.stopped.set)
    loop.add_signal_handler(signal.SIGHUP, node.reload)
    secondary = _SecondaryProcess(node, setup, channel)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(secondary.follow_orders()), group.create_task(secondary.keep_reporting())]
        await node.stopped.wait()
        if node.fatal is None:
            secondary.report()  # so that no more clients come
            await node.stop()
        for task in tasks:
            task.cancel()
    is_in_main_files = setup.tables is not None and f"view {setup.tables.view_path}:" in str(node.fatal)
    if isinstance(node.fatal, DamagedView) and node.fatal.is_proven and is_in_main_files:
        return EXIT_VIEW  # only the main process can have its storage view rebuilt
    return 0 if node.fatal is None else EXIT_FAILURE


class _SecondaryProcess:
    """A started secondary process's end of the channel to the main process."""

    def __init__(self, node: Node, setup: Setup, channel: Channel) -> None:
        assert node.listener is not None
        self._node = node
        self._listener = node.listener
        self._number = setup.number
        self._channel = channel
        self._shared = SharedMemory(setup.shared_file)
        self._received_count = 0
        self._listener.share_count = self._share_count

    async def follow_orders(self) -> None:
        """Serve the clients that the main process sends, and reload when it does."""
        while True:
            order, accepted = await self._channel.receive()
            if order is None:
                self._node.stopped.set()
                return
            if order == "reload":
                self._node.reload()
            elif order == "reload certificate":
                self._node.renew_certificate()
            else:
                await self._adopt(accepted)

    async def _adopt(self, accepted: socket.socket | None) -> None:
        if accepted is None:
            logger.warning("a client's connection was closed, because this process has no free file descriptor")
        else:
            try:
                await self._listener.adopt(accepted, None)
            except OSError as error:
                logger.info("could not take over a client's connection: %s", error)
                accepted.close()
        self._received_count += 1
        self._share_count(len(self._listener.connections))

    def _share_count(self, sessions: int) -> int:
        self._shared.balances[self._number] = sessions + len(self._listener.pending_connections) - self._received_count
        return self._shared.share(self._number, sessions)

    async def keep_reporting(self) -> None:
        """Report until canceled, or until the node has closed its storage view."""
        while self._node.view is not None and not self._node.view.is_closed:
            self.report()
            await asyncio.sleep(REPORT_SECONDS)

    def report(self) -> None:
        """Send the state and the metrics, unless the main process has not read the earlier ones."""
        node = self._node
        self._share_count(len(self._listener.connections))  # failed logins have not updated it
        self._channel.offer(Report(node.is_ready and not node.stopped.is_set(), *secondary_samples(node)))
