"""What a host contributes to `boreal fleet logs` and to the support bundle.

Nothing here needs a quorum or wakes a cluster. Each part has a time limit, so a disk or a node that hangs costs only
its own files. The bundle's parts have no rows, literals, passwords or keys.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.commands import BUNDLE, LIST_HOSTS, LOG, BundlePart, LogQuery
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.service.clusters import DATA_NAME, SYSTEM
from deploy.control.service.settings import ServiceSettings
from deploy.server.admin.api import fetch_workload
from deploy.server.backup.status_file import without_secrets
from deploy.server.debug import collectors, log_copy
from deploy.server.debug.bundle import split_picture
from deploy.server.debug.node_state import task_stacks
from journal.errors import BorealError

SECONDS_MAX = 15.0
"""The time for all parts together. It is below that of a call between hosts."""
THREADS_MAX = 4
NODES_MAX = 20
LOG_RECORDS = 5000
LOG_BYTES_MAX = 4 << 20
NODE_BYTES_MAX = 256 << 10
"""The limit on each file of a node, which a tenant may have taken over."""

_HOST_COLLECTORS = ("versions.txt", "files.txt", "disk.txt", "host.txt", "clock.txt")
_SECRET_SETTING = re.compile("token|secret|password")


class Diagnostics:
    """Serves the operator's requests for logs and for the parts of a bundle."""

    def __init__(self, context: HostContext) -> None:
        self._context = context
        self._threads = machine.thread_pool(THREADS_MAX)
        self._log_thread = machine.thread_pool(1)  # Nodes that hang can occupy all the others.
        context.links.serve(LIST_HOSTS, lambda _: asyncio.sleep(0, context.names.by_id()))
        context.links.serve(LOG, self._log)
        context.links.serve(BUNDLE, self._bundle)

    async def _log(self, query: LogQuery) -> list[log_copy.Entry]:
        since = machine.wall_seconds() - query.age_seconds_max
        read = partial(log_copy.read, self._context.settings.directory, since, query.level_min, query.count_max)
        try:
            entries = await machine.in_thread(self._log_thread, read, LOG_BYTES_MAX)
        except OSError as error:
            raise Unavailable(f"could not read the log: {error}") from error
        return [replace(each, text=self._context.names.in_text(each.text)) for each in entries]

    async def _bundle(self, placements: list[str]) -> list[BundlePart]:
        settings, supervisor = self._context.settings, self._context.supervisor
        config = settings.cluster_config()
        parts = [BundlePart("settings.json", _shown_settings(settings)), BundlePart("tasks.txt", task_stacks())]

        # The log comes first, because the threads take the work in this order.
        host = collectors.Subject(config.replace(data_directory=str(settings.directory)), "", None, 0)
        work: dict[str, Callable[[], list[BundlePart]]] = {}
        work["log.txt"] = partial(_part, "log.txt", _redacted_log, settings.directory)
        for name in _HOST_COLLECTORS:
            work[name] = partial(_part, name, collectors.PARTS[name], host)

        nodes = [
            each.identifier
            for each in self._context.store.all()
            if supervisor.is_running(each.identifier) or supervisor.is_kept(each.identifier)
            if not placements or each.placement in (*placements, SYSTEM)
        ]
        await supervisor.resume(nodes[:NODES_MAX])
        for identifier in nodes[:NODES_MAX]:
            data = self._context.store.directory(identifier) / DATA_NAME
            node = collectors.Subject(config.replace(data_directory=str(data)), "", None, 0)
            work[f"nodes/{identifier}"] = partial(_node_parts, f"nodes/{identifier}", node)
        if omitted := nodes[NODES_MAX:]:
            parts.append(BundlePart("nodes", "", f"{len(omitted)} more nodes are awake; name a cluster to get its own"))

        futures = {name: machine.in_thread(self._threads, each) for name, each in work.items()}
        await asyncio.wait(futures.values(), timeout=SECONDS_MAX)
        for name, future in futures.items():
            is_late = future.cancel()
            parts += [BundlePart(name, "", f"timed out after {SECONDS_MAX:g} s")] if is_late else future.result()
        in_text = self._context.names.in_text
        return [replace(each, content=in_text(each.content)) if each.name == "log.txt" else each for each in parts]


def _part[Subject](name: str, collect: Callable[[Subject], str], subject: Subject) -> list[BundlePart]:
    try:
        return [BundlePart(name, collect(subject))]
    except (BorealError, OSError) as error:
        return [BundlePart(name, "", str(error))]


def _node_parts(folder: str, node: collectors.Subject) -> list[BundlePart]:
    try:
        files = split_picture(collectors.picture(node).encode()) | {"workload.txt": fetch_workload(node.directory)}
    except (BorealError, OSError, ValueError, RecursionError) as error:
        return [BundlePart(folder, "", str(error)[:NODE_BYTES_MAX])]

    return [
        BundlePart(f"{folder}/{name}", content[:NODE_BYTES_MAX].decode(errors="replace"))
        for name, content in files.items()
    ]


def _redacted_log(directory: Path) -> str:
    entries = log_copy.read(directory, 0, logging.NOTSET, LOG_RECORDS, LOG_BYTES_MAX)
    return "\n".join(each.redacted().line() for each in entries) or "no records"


def _shown_settings(settings: ServiceSettings) -> str:
    values = msgspec.to_builtins(settings) | {"backup_target": without_secrets(settings.backup_target)}
    values |= {name: "(hidden)" for name, value in values.items() if value and _SECRET_SETTING.search(name)}
    return msgspec.json.format(msgspec.json.encode(values)).decode()
