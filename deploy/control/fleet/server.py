"""The composition root of `boreal serve`.

    API port ────────▶ API ──▶ control state ──▶ the records of this host's nodes
    fleet port ──────▶ other hosts, and commands with --data (`host`)
    PostgreSQL port ─▶ router ─┬─▶ supervisor ──▶ fork server ──fork──▶ one process for each cluster that is awake
    service.sock ─▶ commands ──┘

One host is a fleet of one (`first_host`). The service holds the lock on its directory. It keeps no state that is not
on disk, so it can be killed at any time.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import logging
import os
import signal
from collections.abc import Callable, Collection, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import sdnotify

from deploy.control import machine
from deploy.control.fleet.admission import join_unattended
from deploy.control.fleet.first_host import ensure_fleet
from deploy.control.fleet.host import FleetHost
from deploy.control.fleet.host_labels import LogNames
from deploy.control.fleet.moves import confirm_address
from deploy.control.service.api import AwsService, Calls, serve_api
from deploy.control.service.audit import AuditLog
from deploy.control.service.backup_api import backup_service
from deploy.control.service.backups import BackupScope
from deploy.control.service.cloudformation.api import CloudFormation
from deploy.control.service.cloudformation.runner import Runner
from deploy.control.service.cloudtrail import cloudtrail
from deploy.control.service.clusters import ClusterStore
from deploy.control.service.fork_server import ForkServer
from deploy.control.service.isolation import public_environment
from deploy.control.service.lifecycle import Lifecycle
from deploy.control.service.maintenance import Maintenance
from deploy.control.service.metering import Metering
from deploy.control.service.metrics import ServiceMetrics
from deploy.control.service.model import BILL_OPERATIONS
from deploy.control.service.processes import SystemProcesses
from deploy.control.service.router import Router
from deploy.control.service.server_certificates import ServerCertificates
from deploy.control.service.settings import ADDRESSES_NAME, Addresses, ServiceSettings
from deploy.control.service.stream_host import StreamHost
from deploy.control.service.sts import Sts
from deploy.control.service.supervisor import Supervisor
from deploy.server import logs
from deploy.server.admin.api import SERVICE_SOCKET_NAME
from deploy.server.certificates import LocalTls, derive_secret, ensure_local_tls
from deploy.server.client_environment import ENDPOINT_VARIABLES, admin_key, client_variables, publish
from deploy.server.config import ConfigError
from deploy.server.data_directory import lock
from deploy.server.debug import log_copy
from deploy.server.node.process import keep_watchdog
from frontend.errors import SqlError
from frontend.http.connections import HttpConnections
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKeys
from journal import process_time, system
from journal.durable_files import replace_file
from journal.errors import BorealError

logger = logging.getLogger(__name__)

RENEWAL_CHECK_SECONDS = 86_400.0


class _Sockets(NamedTuple):
    pg: list[machine.Socket]
    api: list[machine.Socket]
    fleet: list[machine.Socket]


def prepare_directory(settings: ServiceSettings) -> None:
    """Check the settings and create the service's directory. Raise ConfigError or OSError."""
    settings.cluster_config()  # reports invalid settings before anything is changed
    os.umask(0o077)
    if not settings.directory.is_dir():
        settings.directory.mkdir(0o700, parents=True, exist_ok=True)
        (settings.directory / ".gitignore").write_text("*\n")  # It has secret keys, and is often in a project.
    if (settings.directory / "journal").exists():
        raise ConfigError(f"data_directory {settings.directory} belongs to a single node; the service needs its own")


def run_service(
    settings: ServiceSettings,
    announce: Callable[[str], None],
    *,
    shows_secret: bool,
    host_count: int = 0,
    is_preloaded: bool = False,
    join_token: str = "",
) -> bool:
    """Run the service in this process until SIGTERM, SIGINT or `boreal fleet restart`, and then drain it.

    Return whether the caller must start it again.

    Args:
        announce: Receives the start-up message once clients can connect.
        shows_secret: Include the secret of the access key in that message.
        host_count: See `FleetHost`.
        is_preloaded: See `ForkServer`.
        join_token: If given, a directory without a fleet joins the token's, and does not start one.

    Raises:
        BorealError, OSError: The service cannot start; for example, its directory or a port is in use.
    """
    prepare_directory(settings)
    system.raise_file_limit()
    logs.configure(settings.log_level, settings.log_format, is_shared=True)
    environment = public_environment() if settings.isolate_accounts else None

    log_names = LogNames()
    for handler in logging.getLogger().handlers:
        log_names.install(handler)

    async def run() -> bool:
        stop, reload = asyncio.Event(), asyncio.Event()
        for number, event in ((signal.SIGTERM, stop), (signal.SIGINT, stop), (signal.SIGHUP, reload)):
            asyncio.get_running_loop().add_signal_handler(number, event.set)

        notifier = sdnotify.SystemdNotifier()
        watchdog = asyncio.create_task(keep_watchdog(notifier))
        try:
            return await serve_host(
                settings, stop, reload, announce, notifier.notify,
                shows_secret=shows_secret, host_count=host_count, log_names=log_names, join_token=join_token,
            )  # fmt: skip
        finally:
            watchdog.cancel()

    # The fork server may be a fork of this process, so it starts before the log's thread.
    with (
        lock(settings.directory),
        contextlib.closing(ForkServer(environment, is_preloaded=is_preloaded)) as forks,
        log_copy.keep(settings.directory),
    ):
        machine.install(machine.Machine(SystemProcesses(forks)))
        return asyncio.run(run())


async def serve_host(
    settings: ServiceSettings,
    stop: asyncio.Event,
    reload: asyncio.Event,
    announce: Callable[[str], None],
    notify: Callable[[str], None] = lambda _: None,
    *,
    shows_secret: bool = False,
    host_count: int = 0,
    log_names: LogNames | None = None,
    join_token: str = "",
) -> bool:
    """Start the parts of a host, wait for `stop`, a restart or a failure, and stop them in the reverse order.

    The host's directory must exist (`prepare_directory`), and the machine must have `processes`. `run_service`
    describes the result, the errors and the other arguments.

    Args:
        reload: The caller sets it to have the host read its certificates again.
        notify: Receives the host's state in the notation of sd_notify(3).
    """
    async with contextlib.AsyncExitStack() as closing:
        spawn = functools.partial(_spawn, closing)

        # A host may have to wait for the others before it has a place in the fleet.
        stopped, placed = spawn(stop.wait()), spawn(_take_place(settings, join_token))
        await asyncio.wait([stopped, placed], return_when=asyncio.FIRST_COMPLETED)
        if stop.is_set():
            return False

        # The fork server is still importing, so the work on the disk comes before the wait for it.
        settings, sockets = await _open_ports(placed.result(), closing)
        await ensure_fleet(settings)
        files = _certificates(settings)
        store = ClusterStore(settings)
        _isolate(settings, store, closing)
        await machine.processes().ready()

        supervisor = Supervisor(settings, store)
        lifecycle = Lifecycle(settings, store, supervisor, StreamHost(settings, store, supervisor))
        maintenance = Maintenance(settings, store, supervisor)
        fleet = FleetHost(settings, store, supervisor, lifecycle, maintenance, host_count)
        closing.push_async_callback(fleet.close)
        if log_names is not None:
            log_names.in_text = fleet.names.in_text
        fleet.start(sockets.fleet)
        calls, metering = fleet.calls, fleet.metering

        # The process needs its trusted time before anything is dated or deleted.
        closing.enter_context(process_time.adopt(fleet.clock))
        closing.push_async_callback(metering.ledger.close)

        # The router outlives the clusters, so that clients are told why they are refused during the drain.
        router = Router(settings, fleet.destinations, ServerCertificates(settings, files))
        joined = spawn(fleet.join())

        async def route() -> None:
            await joined
            await router.run(sockets.pg)

        superseded, fenced = spawn(fleet.run_until_superseded()), spawn(fleet.fence.run())
        tasks = [stopped, superseded, fenced, spawn(route()), spawn(metering.run()), spawn(metering.ledger.run())]
        closing.push_async_callback(supervisor.close)
        closing.push_async_callback(lifecycle.stop)
        for cluster in store.all():  # resumes interrupted clones and deletions
            lifecycle.follow(None, cluster)

        # No request is served until the host knows the revocations that it has missed.
        closing.push_async_callback(fleet.leave)
        ended, _ = await asyncio.wait([joined, *tasks], return_when=asyncio.FIRST_COMPLETED)
        if stop.is_set():
            return False
        for task in ended:
            task.result()
        fleet.on_certificates = reload.set
        reload.set()

        await _serve_commands(settings, supervisor, closing)
        api, stacks = await _open_api(settings, store, supervisor, fleet, router, sockets.api, closing)
        tasks.append(spawn(_renew(settings, calls, reload, router, supervisor, api)))
        tasks += [spawn(maintenance.run(fleet.backup_scope, metering.backups)), spawn(stacks.run())]

        message = _publish(settings, files, shows_secret=shows_secret, is_multi_region=len(calls.regions) > 2)
        closing.callback((settings.directory / ADDRESSES_NAME).unlink, missing_ok=True)
        notify("READY=1")
        announce(message)
        ended, _ = await asyncio.wait([*tasks, spawn(fleet.restart_wanted.wait())], return_when=asyncio.FIRST_COMPLETED)
        notify("STOPPING=1")
        ended.pop().result()  # raises the error of a task that has failed
    return fleet.restart_wanted.is_set() and not stop.is_set()


def _spawn[Result](closing: contextlib.AsyncExitStack, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
    """Start a task that is cancelled when `closing` unwinds."""
    task = asyncio.create_task(work)
    closing.callback(task.cancel)
    return task


async def _take_place(settings: ServiceSettings, join_token: str) -> ServiceSettings:
    """Join the token's fleet if there is a token, and return the result of `confirm_address`."""
    if join_token:
        await join_unattended(settings, join_token)
    return await confirm_address(settings)


async def _open_ports(
    settings: ServiceSettings, closing: contextlib.AsyncExitStack
) -> tuple[ServiceSettings, _Sockets]:
    """Listen on all ports, and return the settings with those that the kernel has chosen. Raise ConfigError."""
    # No other host needs to know the port of one without an address, so several such services fit on one machine.
    fleet_port = settings.fleet_port if settings.fleet_host else 0
    sockets = _Sockets(
        await _listen("pg_port", settings.pg_host, settings.pg_port, closing),
        await _listen("api_port", settings.api_host, settings.api_port, closing),
        await _listen("fleet_port", settings.fleet_address, fleet_port, closing),
    )
    pg_port, api_port, fleet_port = (each[0].getsockname()[1] for each in sockets)
    return msgspec.structs.replace(settings, pg_port=pg_port, api_port=api_port, fleet_port=fleet_port), sockets


async def _open_api(
    settings: ServiceSettings,
    store: ClusterStore,
    supervisor: Supervisor,
    fleet: FleetHost,
    router: Router,
    sockets: list[machine.Socket],
    closing: contextlib.AsyncExitStack,
) -> tuple[HttpConnections, Runner]:
    """Serve the API port. Return its connections, and CloudFormation's runner, which the caller starts."""
    audit = AuditLog(settings.directory, settings.audit_bytes_max, fleet.audit_replication)
    stacks = Runner(settings, fleet.calls, fleet.records, fleet.tables, audit)
    metrics = ServiceMetrics(
        settings, store, supervisor, fleet.monitor, fleet.metering, lambda: router.certificates.expiry_times
    )

    unguarded = [*_aws_services(stacks, fleet.backup_scope, fleet.metering), fleet.operator.service]
    services, routes = list(map(fleet.guard, unguarded)), [*metrics.routes, *fleet.operator.routes]
    tls = router.certificates.local
    serving = serve_api(settings, fleet.calls, fleet.destinations, sockets, tls, routes, services, audit)
    return await closing.enter_async_context(serving), stacks


async def _serve_commands(
    settings: ServiceSettings, supervisor: Supervisor, closing: contextlib.AsyncExitStack
) -> None:
    """Listen on the Unix socket for the commands on this host."""
    command = partial(_serve_command, supervisor)
    path = closing.enter_context(system.short_path(settings.directory / SERVICE_SOCKET_NAME))
    closing.callback((await asyncio.start_unix_server(command, path)).close)
    closing.callback(Path(path).unlink, missing_ok=True)


def _isolate(settings: ServiceSettings, store: ClusterStore, closing: contextlib.AsyncExitStack) -> None:
    if store.isolation is not None:
        from deploy.control.service.broker import serve_broker

        closing.enter_context(serve_broker(settings, store, store.isolation))
    else:
        logger.info("accounts are not isolated: all clusters run as this user (see the setting isolate_accounts)")


def _aws_services(stacks: Runner, scope: BackupScope, metering: Metering) -> list[AwsService]:
    """Return the services on the API port besides DSQL."""
    return [
        CloudFormation(stacks).service,
        Sts(stacks.keys).service,
        cloudtrail(stacks.audit, stacks.records.accounts),
        backup_service(stacks.settings, stacks.calls, scope, metering.backups, stacks.records.accounts),
        AwsService("dsql", BILL_OPERATIONS, metering.ledger.get_bill),
    ]


async def _listen(setting: str, host: str, port: int, closing: contextlib.AsyncExitStack) -> list[machine.Socket]:
    try:
        return [closing.enter_context(each) for each in await machine.listen(host, port)]
    except (OSError, UnicodeError) as error:
        refusal = ConfigError(f"{setting} {port} on {host}: {error}")
        if isinstance(error, OSError) and error.errno == errno.EADDRINUSE:
            refusal.next_step = "Stop the program that uses the port, or choose others with --pg-port and --api-port."
        raise refusal from error


def _certificates(settings: ServiceSettings, regions: Collection[str] = ()) -> LocalTls:
    """Create or renew the server certificate. The CA follows from the fleet's key, so all hosts have the same one."""
    keys = settings.read_fleet_key()
    secrets = [derive_secret(key, "clients") for key in (keys.signing, *keys.trusted)]
    names = [f"*.dsql.{region}.{settings.domain}" for region in {settings.region, *regions}]
    if settings.fleet_host:
        return ensure_local_tls(settings.tls_directory, names, (secrets, settings.domain))

    # Without other regions to come, the CA vouches only for this host's names, which may lie outside the domain.
    if settings.api_uses_tls and settings.api_name.partition(".")[2] != settings.zone:
        names.append(settings.api_name)
    # The clients of a service of 0.2.0 trust a random CA, which lasts until a rotation ends the first key.
    return ensure_local_tls(settings.tls_directory, names, (secrets, ""), keeps_authority=keys.signing == keys.all[0])


async def _renew(
    settings: ServiceSettings,
    calls: Calls,
    reload: asyncio.Event,
    router: Router,
    supervisor: Supervisor,
    api: HttpConnections,
) -> None:
    """Renew the certificate if it expires soon, and put it to use: daily, and whenever `reload` is set."""
    while True:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(reload.wait(), RENEWAL_CHECK_SECONDS)
        reload.clear()
        try:
            files = _certificates(settings, calls.regions)
            router.certificates = ServerCertificates(settings, files)
            api.tls = router.certificates.local
            _publish(settings, files, shows_secret=False, is_multi_region=False)  # its access key may have been revoked
        except (BorealError, OSError) as error:
            logger.error("could not renew the certificates: %s", error)
        supervisor.reload()


async def _serve_command(supervisor: Supervisor, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Keep a cluster awake until the command disconnects (`deploy.server.admin.api.keep_awake`)."""
    try:
        line = await reader.readline()
        async with supervisor.awake(line.decode(errors="replace").strip()):
            writer.write(b"\n")
            await reader.read(1)
    except SqlError as error:
        writer.write(f"{error}\n".encode())
    except (ConnectionError, ValueError) as error:
        logger.debug("dropped a local command: %r", error)
    finally:
        writer.close()


def _publish(settings: ServiceSettings, files: LocalTls, *, shows_secret: bool, is_multi_region: bool) -> str:
    """Create the first access key, write the files through which clients find the service, and return the message."""
    key = admin_key(AccessKeys(settings.access_keys_file), settings.cluster_arn(DEFAULT_ACCOUNT, "*"))
    variables = client_variables(
        key=key, region=settings.region, host=settings.pg_host, port=settings.pg_port, tls=files
    )
    url = settings.api_url
    variables |= dict.fromkeys(ENDPOINT_VARIABLES, url) | {"CLUSTER_ZONE": settings.zone}
    if settings.api_uses_tls:
        variables["AWS_CA_BUNDLE"] = str(files.bundle_file)
    addresses = Addresses(
        api_url=url.replace(f"api.{settings.zone}", "localhost"),  # that name may have no DNS entry yet
        region=settings.region,
        pg_address=variables["PGHOSTADDR"],
        pg_port=settings.pg_port,
        ca_file=str(files.ca_file),
        zone=settings.zone,
    )
    replace_file(settings.directory / ADDRESSES_NAME, msgspec.json.encode(addresses))
    return (
        f"Boreal is ready: API at {url}, clusters {settings.endpoint('ID')} on {settings.pg_host}:{settings.pg_port}"
        f"   (data in {settings.data_directory})\n\n{publish(variables, settings.directory, shows_secret=shows_secret)}"
        f"\n`boreal cluster create NAME{' --multi-region' * is_multi_region}` creates a cluster, and prints a URL that "
        f"needs none of these.\nSo does the web console at {addresses.api_url}."
    )
