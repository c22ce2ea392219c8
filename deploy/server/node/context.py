"""What the parts of a node share: its configuration, its environment, and the list of things to undo when it stops."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import importlib
import logging
import ssl
import time
from collections.abc import Callable, Coroutine, Iterator
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from deploy.server.config import Config, ConfigError
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.scrub import Scrubber
from deploy.server.node.memory import MemoryGuard
from deploy.server.node.secondary_messages import LocalTables, Setup
from journal.channel import Endpoint
from journal.environment import Environment
from journal.errors import BorealError
from journal.settings import AppliedBy

if TYPE_CHECKING:
    from deploy.server.backup.archiver import Archiver

RESTART_SECONDS = 60.0

HOUR_US = 3_600_000_000


class NodeContext:
    """The state that `deploy.server.node.server.Node` passes to each of its parts.

    Args:
        fail: Stops the node because of an error.
        hosted_as, secondary, tables: See `Node`.

    Attributes:
        closing: Runs its callbacks in reverse order when the node stops, or when its start fails.
        peer_tls: The contexts for accepting and for opening connections to other nodes, or None for plain TCP.
        stopped_at, applied_by: See `ReplicaSettings`.
        needs_leader: Set by `Node.hasten_election`, possibly before the replica exists.
        archiver: None unless the node is a member with an archive, and no witness.
        scrubber: Each part adds the passes over its files when it starts.
        uploads_until: For a node of `boreal serve`, the monotonic time until which it may write to its archive.
    """

    def __init__(
        self,
        config: Config,
        environment: Environment,
        fail: Callable[[BaseException], None],
        hosted_as: int,
        secondary: Setup | None = None,
        tables: LocalTables | None = None,
    ) -> None:
        self.config = config
        self.environment = environment
        self.fail = fail
        self.hosted_as = hosted_as
        self.secondary = secondary
        self.tables = tables if secondary is None else secondary.tables
        self.directory = Path(config.node.data_directory)
        self.retention_us = round(config.retention.retention_hours * HOUR_US)
        self.memory = MemoryGuard(config.limits.memory_bytes)
        self.stopped_at = float("inf")
        self.applied_by: AppliedBy = ()
        self.needs_leader = asyncio.Event()
        self.archiver: Archiver | None = None
        self.scrubber = Scrubber(self.directory)
        self.uploads_until = 0.0
        self.closing = contextlib.AsyncExitStack()
        self.peer_tls: tuple[ssl.SSLContext, ssl.SSLContext] | tuple[None, None] = (None, None)

    @property
    def may_upload(self) -> bool:
        """Check whether the node's host, if it has one, allows it to write to its archive now."""
        return not self.hosted_as or time.monotonic() < self.uploads_until

    @cached_property
    def disk(self) -> DiskSpace:
        """Return the space on the file system of the data directory, which must exist. Only members have a reserve."""
        reserve_bytes = self.config.retention.disk_reserve_bytes if self.config.node.is_member else 0
        return DiskSpace(self.directory, None if reserve_bytes < 0 else reserve_bytes, is_shared=bool(self.hosted_as))

    def open_endpoint(self) -> Endpoint:
        """Create this node's end of its channels, and have it closed with the node."""
        node = self.config.node
        endpoint = Endpoint(self.environment, node.peer_cluster, node.name, node.region, *self.peer_tls)
        self.closing.push_async_callback(endpoint.close)
        return endpoint

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a task for the lifetime of the node. An exception in the task stops the node."""
        task = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(self._on_task_done)
        self.closing.callback(task.cancel)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)


async def keep_running(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run a periodic task without which the node can serve, and start it again after an internal error.

    Such a task reads every role's objects, and one that it cannot handle must not stop all nodes at every start.
    Damage and I/O errors are raised.
    """
    while True:
        try:
            return await work()
        except BorealError, OSError:
            raise
        except Exception:
            logging.getLogger(__name__).exception("a background task failed with an internal error")
            await asyncio.sleep(RESTART_SECONDS)


async def load_module(module: str) -> None:
    """Import a large module in a thread, so that clients are still served in the meantime."""
    await asyncio.to_thread(importlib.import_module, module)
    gc.freeze()  # the module lives as long as the process


@contextlib.contextmanager
def naming(setting: str, value: int | str) -> Iterator[None]:
    """Convert an OSError from opening a listener into a ConfigError that names the setting to change."""
    try:
        yield
    except OSError as error:
        raise ConfigError(f"{setting} {value}: {error}") from error
