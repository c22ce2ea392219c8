"""The scrubber's passes over the tables: a member's storage view and base snapshot, and a storage node's ranges.

| damaged       | replaced with                                            | meanwhile                           |
| ------------- | -------------------------------------------------------- | ----------------------------------- |
| base snapshot | a copy of the storage view                               | no event is removed                 |
| storage view  | a rebuilt one (`view_rebuild`), at a restart of the node | the node serves what it can read    |
| range         | a new replica (`storage.ranges.storage_node`)            | the old replica serves what it can  |

If the replacement cannot be made, nothing changes, and the pass reports the damage.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.retention import Retention, run_paced
from deploy.server.data.scrub import Pass, Scrubber
from deploy.server.data.view_rebuild import BASE_NAME, ViewRebuilder
from journal.errors import BorealError, RestartWanted
from storage.encoding.versions import DamagedView
from storage.file_check import check_files
from storage.view import StorageView

if TYPE_CHECKING:
    from storage.ranges.storage_node import StorageNode

logger = logging.getLogger(__name__)

REPLACED_SECONDS_MAX = 30.0
"""How long a pass waits for new replicas before it reports that the old ones are damaged."""
_POLL_SECONDS = 0.1


class ViewRebuilt(RestartWanted):
    """A damaged storage view has been rebuilt. The node must restart to use the new one."""


def _find_damage(path: Path, may_open: Callable[[], bool] = lambda: True) -> Generator[None, None, str]:
    """Read a database, and return what is wrong with it, or "". Raises ViewUnavailable."""
    try:
        yield from check_files(path, may_open)
    except DamagedView as error:
        return str(error)
    return ""


class MemberTables:
    """The pass of a member that is not a witness.

    Args:
        stop: Stops the node because of an error.
    """

    def __init__(
        self,
        scrubber: Scrubber,
        view: StorageView,
        retention: Retention,
        rebuilder: ViewRebuilder,
        disk: DiskSpace,
        stop: Callable[[BaseException], None],
    ) -> None:
        self._scrubber = scrubber
        self._view = view
        self._retention = retention
        self._rebuilder = rebuilder
        self._disk = disk
        self._stop = stop

    def read(self) -> Pass:
        """Read the storage view and the base snapshot, and replace a damaged one."""
        base, on_loop, remaining = self._view.path.with_name(BASE_NAME), self._scrubber.on_loop, []
        if damage := (yield from _find_damage(self._view.path)):
            logger.error("%s", damage)
            try:
                yield from on_loop(self._replace_view())
            except (BorealError, OSError) as error:
                remaining.append(f"{damage}. {error}. Statements that read the damaged part stop the node.")

        damage = (yield from _find_damage(base, lambda: not self._retention.is_base_in_use)) if base.exists() else ""
        try:
            yield from on_loop(self._retention.repair_base(damage, self._require_room))
        except (BorealError, OSError) as error:
            remaining.append(f"The base snapshot {base} is unusable, and could not be replaced: {error}")
        return remaining

    def _require_room(self) -> None:
        self._disk.measure()
        if not self._disk.has_room_for(self._view.files.rocksdb_property("rocksdb.live-sst-files-size")):
            raise OSError(errno.ENOSPC, "the disk has no room for a second copy of the tables")

    async def _replace_view(self) -> None:
        def while_there_is_room(steps: Iterator[None]) -> Iterator[None]:
            for _ in steps:
                if self._disk.is_full:
                    raise OSError(errno.ENOSPC, "the second copy of the tables has filled the disk")
                yield

        async with self._retention.pause():
            self._require_room()
            await self._rebuilder.build(lambda steps: run_paced(while_there_is_room(steps)))
            logger.warning("restarting the node with its rebuilt storage view")
            self._stop(ViewRebuilt("the storage view has been rebuilt"))
            await asyncio.Event().wait()  # the next start needs the events that follow the new storage view


def read_ranges(scrubber: Scrubber, storage: StorageNode) -> Pass:
    """Read the replicas of a storage node, and have it replace the damaged ones."""

    async def replace(view: StorageView) -> None:
        storage.replace_damaged(view)

    async def list_unreadable() -> list[Path]:
        return storage.unreadable

    damaged: dict[StorageView, str] = {}
    for view in storage.views:
        damage = "" if view.is_closed else (yield from _find_damage(view.path))
        if damage and not view.is_closed:  # the node deletes the files of replicas that it no longer needs
            logger.error("%s", damage)
            damaged[view] = damage
            yield from scrubber.on_loop(replace(view))

    deadline = time.monotonic() + REPLACED_SECONDS_MAX
    while True:
        remaining = [damage for view, damage in damaged.items() if not view.is_closed]
        remaining += [f"{path} is unreadable" for path in (yield from scrubber.on_loop(list_unreadable()))]
        if not remaining or time.monotonic() > deadline:
            return [f"{each}. Its range has not been copied again yet; the log has the reason." for each in remaining]
        time.sleep(_POLL_SECONDS)
        yield
