"""Builds a new storage view next to the old one, which is deleted only when the new one is complete.

    base snapshot, nothing, archive or peer ──▶ view.new ──files read, events replayed──▶ view.rebuilt ──▶ view

The first source that is sound is used. `view.new` is worth nothing after a crash. The name `view.rebuilt` states that
it has caught up and is durable, so any start may finish the replacement (`install_rebuilt`).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import shutil
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from deploy.server.data_directory import salvage_advice
from journal.durable_files import fsync_directory
from journal.environment import Disk
from journal.errors import BorealError, CorruptData, DamagedHistory, NodeFatal
from journal.runtime.replica import Replica
from storage.base_snapshot import CACHE_BYTES, advance, copy_durably
from storage.encoding.bounds import Bounds
from storage.encoding.versions import is_read_error
from storage.file_check import check_files
from storage.view import Frontier, StorageView

logger = logging.getLogger(__name__)

VIEW_NAME = "view"
BASE_NAME = "base"
ARCHIVED_NAME = "base.archived"
"""The file that has the address of the archive whose manifests replace the base snapshot."""
COLUMNS_NAME = "columns"
"""The directory of `frontend.columnar.files`."""
MARK_NAME = "view.damaged"
NEW_NAME = "view.new"
REBUILT_NAME = "view.rebuilt"
REPLACED_NAME = "view.replaced"
"""Where earlier releases kept a damaged storage view while the archive replaced it."""

RunSteps = Callable[[Iterator[None]], Awaitable[None]]
"""Runs a generator to its end on the event loop, and lets other work run at its yields."""


class JournalMismatch(CorruptData):
    """The journal is missing, is older than the tables, or belongs to another database. Nothing was deleted."""

    def __init__(self, directory: Path, message: str) -> None:
        super().__init__(message)
        self.next_step = (
            f"No table has been changed. Mount or put back the current {directory / 'journal'}, and start again. If it "
            f"is lost: {salvage_advice(directory)}"
        )


class CannotRebuild(CorruptData):
    """The storage view is unusable, and so is everything from which it could be rebuilt. Nothing was deleted."""

    def __init__(self, directory: Path, reasons: Iterable[str]) -> None:
        super().__init__(f"{directory / VIEW_NAME} cannot be rebuilt, and has been kept: {'; '.join(reasons)}")
        self.next_step = salvage_advice(directory)


class Source(NamedTuple):
    """Something from which a storage view can be rebuilt. `fetch` creates a closed storage view at a new path."""

    name: str
    fetch: Callable[[Path], Awaitable[object]]


def require_journal(disk: Disk, directory: Path, records: Iterable[str] = ()) -> None:
    """Raise JournalMismatch if a data directory has had a journal, and now has neither of its logs.

    Opening the journal would create an empty one. A node creates its tables only after its journal.

    Args:
        records: The names of other files that only a node with a journal writes.
    """
    traces = (VIEW_NAME, REBUILT_NAME, BASE_NAME, ARCHIVED_NAME, *records)
    found = [name for name in traces if (directory / name).exists()]
    names = [name for log in ("events", "raft") for name in disk.names(str(directory / "journal" / log))]
    if found and not any(name.endswith(".log") for name in names):
        raise JournalMismatch(
            directory, f"{directory / 'journal'} is missing or empty, but {directory / found[0]} exists"
        )


def require_match(replica: Replica, path: Path, frontier: Frontier, *, may_be_ahead: bool) -> None:
    """Raise JournalMismatch unless the journal has the last event of the storage view at `path`, or has removed it."""
    log, end = replica.events, replica.frontier
    position, commit_ts, _ = frontier
    if position > end.position and not may_be_ahead:
        raise JournalMismatch(
            path.parent,
            f"{path} has the transactions up to position {position}, but the journal ends at {end.position}",
        )

    logged_ts = commit_ts
    if position == end.position:
        logged_ts = end.commit_ts
    elif position == log.first_position - 1:
        logged_ts = log.retained_after
    elif log.first_position <= position <= log.position and not log.large_behind:
        try:
            logged_ts = log.find("position", position).commit_ts
        except DamagedHistory as error:  # the storage view has that event, so the damage must not stop the node
            logger.warning("could not compare %s with the journal: %s", path, error)
    if position and logged_ts != commit_ts:
        raise JournalMismatch(path.parent, f"{path} and the journal have different transactions at position {position}")


def remove_columns(directory: Path) -> None:
    """Delete the saved columns. They were read from the storage view, and have any wrong rows that it had."""
    shutil.rmtree(directory / COLUMNS_NAME, ignore_errors=True)


def install_rebuilt(directory: Path) -> bool:
    """Replace the closed storage view if a complete new one exists, and return whether one did. Raises OSError."""
    rebuilt, view = directory / REBUILT_NAME, directory / VIEW_NAME
    if not rebuilt.exists():
        return False
    remove_columns(directory)
    for old in (view, directory / REPLACED_NAME):
        if old.exists():
            shutil.rmtree(old)
    (directory / MARK_NAME).unlink(missing_ok=True)
    rebuilt.rename(view)
    fsync_directory(directory)
    return True


def declare_complete(new: Path) -> None:
    """Durably make a closed and durable `view.new` the replacement of the storage view. Raises OSError."""
    new.rename(new.with_name(REBUILT_NAME))
    fsync_directory(new.parent)


def is_disk_full(error: BaseException) -> bool:
    """Check whether an error of Python or of RocksDB, which has no error codes, reports a lack of disk space."""
    numbers = (errno.ENOSPC, errno.EDQUOT)
    return getattr(error, "errno", 0) in numbers or any(os.strerror(number) in str(error) for number in numbers)


class ViewRebuilder:
    """Creates `view.rebuilt` for a member whose replica is running. The base snapshot must not change meanwhile.

    Args:
        may_be_ahead: Whether other voters can provide events that this member's journal lacks.
        remote: Returns the archive and the peers, which are tried after the member's own files.
    """

    def __init__(
        self,
        directory: Path,
        replica: Replica,
        bounds: Bounds,
        remote: Callable[[], Sequence[Source]],
        *,
        may_be_ahead: bool,
    ) -> None:
        self._directory = directory
        self._replica = replica
        self._bounds = bounds
        self._remote = remote
        self._may_be_ahead = may_be_ahead

    async def build(self, run: RunSteps) -> None:
        """Create `view.rebuilt` with all events that the journal has now. After an error, no file has changed.

        Raises:
            CannotRebuild, JournalMismatch: The sources are damaged, or contradict the journal.
            BorealError, OSError: The disk is full, or a source that may be sound is unavailable.
        """
        new, reasons = self._directory / NEW_NAME, []
        unavailable: Exception | None = None
        for source in [*self._local_sources(), *self._remote()]:
            logger.warning("rebuilding the storage view from %s", source.name)
            shutil.rmtree(new, ignore_errors=True)
            try:
                await source.fetch(new)
                await self._catch_up(new, run)
                declare_complete(new)
                return
            except (BorealError, OSError) as error:
                if isinstance(error, JournalMismatch) or is_disk_full(error):
                    raise
                logger.error("could not rebuild the storage view from %s: %s", source.name, error)
                reasons.append(f"{source.name}: {error}")
                if not (isinstance(error, CorruptData) or is_read_error(error)):
                    unavailable = unavailable or error
            finally:
                shutil.rmtree(new, ignore_errors=True)

        first = self._replica.events.first_position
        failure = CannotRebuild(self._directory, reasons or [f"the journal begins at position {first}, without a base"])
        if unavailable is None:
            raise failure
        # The next attempt may succeed, so this must not look like damage.
        vars(unavailable)["next_step"] = f"{failure}. Try again when that is solved, or else: {failure.next_step}"
        raise unavailable

    def _local_sources(self) -> Iterator[Source]:
        base = self._directory / BASE_NAME
        if base.exists():
            yield Source("the base snapshot", lambda path: asyncio.to_thread(copy_durably, base, path))
        if self._replica.events.first_position == 1:
            yield Source("the journal", lambda _: asyncio.sleep(0))

    async def _catch_up(self, path: Path, run: RunSteps) -> None:
        if path.exists():
            await run(check_files(path))
        with closing(StorageView(path, bounds=self._bounds, cache_bytes=CACHE_BYTES)) as view:
            await run(view.trim(*self._bounds) if view.bounds != self._bounds else iter(()))
            after = self._require_start(view)
            await self._replica.repair.require_events(after)
            last = self._replica.frontier.position
            await run(advance(view, self._replica.events.replay(after + 1), last, horizon=0))
            if view.frontier.position < last:
                raise NodeFatal(f"the replay has ended at position {view.frontier.position} instead of {last}")

    def _require_start(self, view: StorageView) -> int:
        """Return the position of a storage view to which the journal's events can be applied. Raises CorruptData."""
        position, first = view.frontier.position, self._replica.events.first_position
        if position < first - 1:
            raise CorruptData(f"it is at position {position}, but the journal begins at {first}")
        require_match(self._replica, self._directory / BASE_NAME, view.frontier, may_be_ahead=self._may_be_ahead)
        return position

    async def has_sound_copy(self, run: RunSteps) -> bool:
        """Read the base snapshot and the later events, and return whether they have all that the storage view has."""
        base, log, after = self._directory / BASE_NAME, self._replica.events, 0
        try:
            if base.exists():
                await run(check_files(base))
                with closing(
                    StorageView(base, bounds=self._bounds, cache_bytes=CACHE_BYTES, needs_sizes=False)
                ) as view:
                    after = self._require_start(view)
            elif log.first_position > 1:
                return False
            await self._replica.repair.require_events(after)
        except CorruptData as error:
            logger.error("%s", error)
            return False
        return True
