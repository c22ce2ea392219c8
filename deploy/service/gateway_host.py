"""The parent process of a gateway host (`fork_gateways`): it owns the ports, and passes connections to forked gateways.

    PostgreSQL port, Unix socket ───────────────────────────────▶ GatewayPool ──the socket──▶ the least busy gateway
    HTTP port ──▶ first bytes ──▶ any other request, or TLS ────▶      └── Start ──▶ fork server, which has the code
                      └─ monitoring and admin requests ────────────────▶ the parent (`deploy.service.gateway_monitor`)
    monitor_port ─────────────────────────────────────────────────────▶

The parent has no state, and connects to the members only to ask for their status (`deploy.service.gateway_probe`). A
gateway starts only for a client that has sent something, so a health check that merely connects starts none. If systemd
holds the PostgreSQL socket, the parent ends with its last gateway, and the next client waits in the socket's backlog.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import signal
import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import sdnotify

from deploy.admin.api import Control
from deploy.config import Config
from deploy.data_directory import lock, make_private
from deploy.debug.node_state import Picture, capture_node_state
from deploy.node.auth_config import load_access
from deploy.node.client_tls import RENEWAL_CHECK_SECONDS, certificate_files, load_tls
from deploy.node.context import load_module, naming
from deploy.node.file_limits import descriptor_limit
from deploy.node.process import keep_watchdog, tune_garbage_collection
from deploy.node.socket_activation import passed_socket, unix_socket_path
from deploy.service.fork_server import ForkServer
from deploy.service.gateway_pool import GatewayPool
from deploy.service.gateway_probe import FRESH_SECONDS
from frontend.http.lazy_listener import listen, wait_until_readable
from frontend.wire.listener import BACKLOG
from journal.errors import BorealError
from journal.pending_connections import PendingConnections

if TYPE_CHECKING:
    from deploy.service.gateway_monitor import GatewayMonitor

logger = logging.getLogger(__name__)

SILENT_ADDRESS_COUNT_MAX = 32
SILENT_SECONDS_MAX = 60.0
"""How long a client may take to send its first bytes."""
_ACCEPTED_MAX = 64
"""Connections that are accepted in one event loop iteration."""
_ACCEPT_PAUSE_SECONDS = 0.1
_MONITORING = re.compile(rb"(GET|HEAD) /(health|ready|load|status|metrics)[ ?]|POST /control/")


def run_gateway_host(config: Config, announce: Callable[[int, int], None]) -> None:
    """Run the parent in this process until SIGTERM or SIGINT, and then drain its gateways.

    Args:
        announce: Receives the PostgreSQL port and the HTTP port once a member with a quorum has answered.

    Raises:
        BorealError, OSError: The parent cannot start; for example, its directory or a port is in use.
    """
    directory, passed = Path(config.node.data_directory), passed_socket()
    directory.mkdir(0o700, parents=True, exist_ok=True)
    with lock(directory), contextlib.closing(ForkServer()) as forks:
        make_private(directory)
        asyncio.run(_Parent(config, forks, passed).run(announce))


class _Silent:
    """A client that has not sent anything yet."""

    def __init__(self, client: socket.socket) -> None:
        self.socket = client

    def abort(self) -> None:
        asyncio.get_running_loop().remove_reader(self.socket)
        self.socket.close()


class _Parent:
    def __init__(self, config: Config, forks: ForkServer, passed: socket.socket | None) -> None:
        self._config = config
        self._forks = forks
        self._passed = passed
        self._access, self._tls = load_access(config), load_tls(config)
        self._certificate_files = certificate_files(config)
        self._monitor: GatewayMonitor | None = None
        self._listening: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._stop = asyncio.Event()
        self._monitor_starting = asyncio.Lock()
        self._began = time.monotonic()

    async def run(self, announce: Callable[[int, int], None]) -> None:
        loop, notifier, config = asyncio.get_running_loop(), sdnotify.SystemdNotifier(), self._config
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        waiting_max = descriptor_limit() // 4
        pool = self._pool = GatewayPool(self._forks.fork, config, self._config_of, waiting_max)
        pool.tls = lambda: self._tls
        self._silent = PendingConnections(waiting_max, SILENT_ADDRESS_COUNT_MAX, SILENT_SECONDS_MAX)
        loop.add_signal_handler(signal.SIGHUP, self._reload)
        async with contextlib.AsyncExitStack() as self._closing:
            http_sockets = await self._open_ports()
            await self._forks.loaded()
            tune_garbage_collection()
            for each in self._listening:
                self._start_accepting(each, is_http=False)
            for each in http_sockets:
                self._start_accepting(each, is_http=True)
            if self._passed is None or not config.lifecycle.idle_exit_seconds:
                pool.wake()  # it shows invalid settings, and does the work that became due while the host was down
            else:
                pool.on_idle = self._end_if_idle
                loop.call_later(config.lifecycle.idle_exit_seconds, self._end_if_idle)
            for work in (keep_watchdog(notifier), self._renew_certificates(), self._announce(announce)):
                self._closing.callback(loop.create_task(work).cancel)
            notifier.notify("READY=1")
            await self._stop.wait()
            notifier.notify("STOPPING=1")
            self._stop_accepting()
            await pool.close()

    async def _announce(self, announce: Callable[[int, int], None]) -> None:
        logged = ""
        while problem := await self._pool.probe.check():
            if problem != logged:
                logger.warning("waiting for the members: %s", logged := problem)
            await asyncio.sleep(FRESH_SECONDS)
        announce(self._config.ports.pg_port, self._config.ports.http_port)

    async def _open_ports(self) -> list[socket.socket]:
        """Open all ports and write the control file. Return the sockets of the HTTP port."""
        config, closing = self._config, self._closing

        async def opened(setting: str, host: str, port: int) -> list[socket.socket]:
            with naming(setting, port):
                sockets = await listen(
                    host, port, backlog=BACKLOG, is_shared=setting == "pg_port" and config.ports.pg_port_shared
                )
            return [closing.enter_context(each) for each in sockets]

        self._listening = (
            [self._passed] if self._passed else await opened("pg_port", config.ports.pg_host, config.ports.pg_port)
        )
        http_sockets = await opened("http_port", config.ports.http_host, config.ports.http_port)
        if config.lifecycle.monitor_port:
            sockets = await opened("monitor_port", config.ports.http_host, config.lifecycle.monitor_port)
            closing.callback(asyncio.create_task(self._serve_monitor_port(sockets)).cancel)
        pg_port, http_port = self._listening[0].getsockname()[1], http_sockets[0].getsockname()[1]
        config = self._config = config.replace(pg_port=pg_port, http_port=http_port)
        if (path := unix_socket_path(config, pg_port)) is not None:
            with naming("pg_socket_directory", str(path.parent)):
                path.unlink(missing_ok=True)
                self._listening.append(
                    closing.enter_context(socket.create_server(str(path), family=socket.AF_UNIX, backlog=BACKLOG))
                )
            closing.callback(path.unlink, missing_ok=True)
            path.chmod(0o777)  # as in PostgreSQL, pg_hba.conf and the directory's permissions control access
        host = config.ports.http_host
        url = f"http://{f'[{host}]' if ':' in host else host}:{http_port}"
        self._control = Control(
            None,
            Path(config.node.data_directory),
            config.node.peer_cluster,
            None,
            None,
            self._position,
            self._diagnostic_state,
        )
        self._control.open(url, config.ports.pg_host if path is None else str(path.parent), pg_port)
        closing.callback(self._control.close)
        return http_sockets

    def _config_of(self, number: int) -> Config:
        """Return the settings of a gateway. It has a directory of its own, and the host's certificates and keys."""
        config = self._config
        certificate, key = self._certificate_files
        return config.replace(
            data_directory=str(Path(config.node.data_directory, f"gateway-{number}")),
            peer_port=config.node.peer_port and config.node.peer_port + number - 1,
            tls_certificate_file=certificate,
            tls_key_file=key,
            access_keys_file=str(config.access_keys_path),
            idle_exit_seconds=0.0,
        )

    # ── connections ────────────────────────────────────────────────────────────────────────────────────────────────

    def _start_accepting(self, listening: socket.socket, *, is_http: bool) -> None:
        if is_http or not self._stop.is_set():
            listening.setblocking(False)
            asyncio.get_running_loop().add_reader(listening, self._accept, listening, is_http)

    def _stop_accepting(self) -> None:
        """Close the PostgreSQL sockets. The HTTP port stays open, so that /ready shows the drain."""
        self._stop.set()
        while self._listening:
            asyncio.get_running_loop().remove_reader(self._listening[-1])
            self._listening.pop().close()

    def _accept(self, listening: socket.socket, is_http: bool) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(_ACCEPTED_MAX):
            try:
                client, address = listening.accept()
            except BlockingIOError:
                return
            except OSError as error:
                logger.warning("could not accept a connection: %s", error)
                loop.remove_reader(listening)
                loop.call_later(_ACCEPT_PAUSE_SECONDS, partial(self._start_accepting, listening, is_http=is_http))
                return
            client.setblocking(False)
            if client.family != socket.AF_UNIX:
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            silent = _Silent(client)
            self._silent.enter(silent, address[0] if isinstance(address, tuple) else None)
            loop.add_reader(client, self._route, silent, is_http)

    def _route(self, silent: _Silent, is_http: bool) -> None:
        """Pass on a client whose first bytes have arrived, without reading them."""
        client, loop = silent.socket, asyncio.get_running_loop()
        loop.remove_reader(client)
        self._silent.leave(silent)
        try:
            first = client.recv(32, socket.MSG_PEEK)
        except OSError:  # the client has reset the connection
            first = b""
        if not first:
            client.close()
        elif is_http and _MONITORING.match(first):
            task = loop.create_task(self._monitor_client(client))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        else:
            self._pool.serve(client, is_http=is_http)

    def _end_if_idle(self) -> None:
        if self._pool.is_idle and len(self._silent):
            asyncio.get_running_loop().call_later(1.0, self._end_if_idle)
        elif self._pool.is_idle:
            self._stop_accepting()  # immediately, so that the next client waits in systemd's backlog

    # ── monitoring and certificates ────────────────────────────────────────────────────────────────────────────────

    async def _started_monitor(self) -> GatewayMonitor:
        async with self._monitor_starting:
            if self._monitor is None:
                await load_module("deploy.service.gateway_monitor")
                from deploy.service.gateway_monitor import GatewayMonitor

                monitor = GatewayMonitor(self._config, self._pool, self._access, self._began, self._control)
                await monitor.start(self._tls)
                self._monitor = monitor
                self._closing.push_async_callback(monitor.stop)
            return self._monitor

    def _position(self) -> int:
        assert self._monitor is not None  # it has received the request
        return self._monitor.status().journal_position

    async def _diagnostic_state(self) -> Picture:
        assert self._monitor is not None
        return capture_node_state(await self._monitor.full_status(), self._config, self._monitor)

    async def _monitor_client(self, client: socket.socket) -> None:
        try:
            await (await self._started_monitor()).server.adopt(client)
        except OSError as error:
            logger.info("a client left before it could be served: %s", error)
            client.close()

    async def _serve_monitor_port(self, sockets: list[socket.socket]) -> None:
        await wait_until_readable(sockets)
        await (await self._started_monitor()).server.listen(sockets)

    def _reload(self) -> None:
        try:
            self._access, self._tls = load_access(self._config), load_tls(self._config)
        except BorealError as error:
            logger.error("could not reload certificates and access rules: %s", error)
            return
        if self._monitor is not None:
            self._monitor.reload(self._access, self._tls)
        self._pool.reload()

    async def _renew_certificates(self) -> None:
        while self._config.local_ca_directory is not None:
            await asyncio.sleep(RENEWAL_CHECK_SECONDS)
            self._reload()
