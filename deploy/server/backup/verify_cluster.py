"""`boreal data verify --cluster`: compares the replicas of each range with each other or a replay, while they serve.

    for each range:   a copy of every serving replica ──┐
                      the journal or a backup ──────────┴─▶ all advanced to one position ──▶ compared version by version

The work is done on copies on a member's host, so storage nodes only lend checkpoints and the result can name the row.
An index and its table may be in different ranges. To check one against the other, the copies are merged.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from deploy.server.admin.api import borrow_checkpoint, read_control_file
from deploy.server.backup.create import read_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.parts import Part, read_parts
from deploy.server.backup.planning import RestorePoint, plan
from deploy.server.backup.prune import read_backup
from deploy.server.backup.range_copies import RETRY_SECONDS, copy_replica, locate, scratch_directory
from deploy.server.backup.replay import backup_events, download_view
from deploy.server.backup.target import OtherHistory
from deploy.server.data.verify import RangesReport, replica_problems
from frontend.sql.ddl.maintenance.integrity import check_integrity, key_text
from journal.errors import BorealError, CorruptData
from journal.event import Event
from storage.base_snapshot import CACHE_BYTES
from storage.comparison import Difference, batches, differing_versions
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS, Bounds
from storage.encoding.versions import VERSION_LENGTH
from storage.mvcc.derived_indexes import derived_until
from storage.ranges.merging import Source, merge_ranges
from storage.ranges.range_map import END_KEY, FIRST_KEY, range_name
from storage.view import StorageView

SILENT_SECONDS_MAX = 15.0
"""How long to go on trying a serving replica before it is reported as not checked."""


def verify_cluster(
    directory: Path,
    target: EncryptingTarget | None,
    *,
    checks_tables: bool,
    progress: Callable[[str], None] = lambda line: None,
) -> RangesReport:
    """Verify the ranges of the cluster whose member is running in `directory`. It removes no events in the meantime.

    Args:
        target: A backup to replay from. Without one, the journal is replayed if it is complete.
        checks_tables: Also check indexes and constraints, which needs room for all tables in `directory`.
        progress: Receives a line of text before each step.

    Raises:
        BorealError, OSError: No member is running there, there are no ranges, or the journal or the backup is unusable.
    """
    locate(directory, FIRST_KEY)
    with borrow_checkpoint(directory, oldest=True), scratch_directory(directory) as scratch:
        check = _ClusterCheck(directory, target, scratch, progress)
        with closing(check):
            if not checks_tables:
                for _ in check.ranges(0):
                    pass
                return check.report
            try:
                merge_ranges(scratch / "tables", check.system_keys_and_ranges(), check.events)
            except CorruptData:
                if check.report.ok:
                    raise
                return check.report  # it names the range that could not be copied
        progress("checking indexes and constraints")
        with closing(StorageView(scratch / "tables")) as view:
            check.report.integrity = check_integrity(view, scratch / "keys")
        return check.report


class _ClusterCheck:
    def __init__(
        self, directory: Path, target: EncryptingTarget | None, scratch: Path, progress: Callable[[str], None]
    ) -> None:
        self.report = RangesReport()
        self._progress = progress
        self._directory = directory
        self._target = target
        self._scratch = scratch
        self._reader = JournalReader(directory)
        self._replay: StorageView | None = None
        self._silent: set[str] = set()
        self._parts: list[Part] = []
        if target is not None:
            listing, mark = read_backup(target), read_mark(target)
            if mark is None or mark.database != read_control_file(directory).database:
                raise OtherHistory(f"{target} holds the backup of another database")
            base = plan(listing, RestorePoint(), is_recent=True, is_witness=False).base
            if base is not None:
                self._parts = read_parts(target, base) if base.is_by_range else [Part(*ALL_KEYS, base)]

    def close(self) -> None:
        if self._replay is not None:
            self._replay.close()
            shutil.rmtree(self._replay.path)
            self._replay = None

    def events(self, after: int, last: int) -> Iterator[Event]:
        """Yield the events with after < position <= last: from the backup as far as the journal lacks them."""
        removed = min(self._reader.first_position() - 1, last)
        if after < removed and self._target is not None:
            yield from backup_events(self._target, after, removed, self._scratch)
            after = removed
        yield from self._reader.events(after, last)

    def system_keys_and_ranges(self) -> Iterator[Source]:
        with borrow_checkpoint(self._directory) as path, closing(StorageView(path, bounds=SYSTEM_KEYS)) as view:
            position = view.frontier.position
            yield Source(view, SYSTEM_KEYS)
        yield from self.ranges(position)

    def ranges(self, position: int) -> Iterator[Source]:
        """Check each range, and yield a copy of it that is at `position` or later."""
        key = FIRST_KEY
        while key < END_KEY:
            locations, found = locate(self._directory, key)
            number = locations.ranges.index(found) + 1
            self._progress(f"checking range {range_name(key)} ({number} of {len(locations.ranges)})")
            with ExitStack() as stack:
                bounds, copies = self._copy_replicas(key, stack)
                if copies:
                    replay = self._replay_of(bounds)
                    bounds = Bounds(key, min(bounds.high, replay.bounds.high)) if replay is not None else bounds
                    self._compare(range_name(key), copies, replay, position)
                    yield Source(next(iter(copies.values())), bounds)
            key = bounds.high

    def _copy_replicas(self, key: bytes, stack: ExitStack) -> tuple[Bounds, dict[str, StorageView]]:
        """Copy the serving replicas of a key's range, by node. Return the keys that all copies have, and the copies."""
        copies: dict[str, StorageView] = {}
        damaged: set[str] = set()
        name, deadline = range_name(key), None
        while True:
            locations, found = locate(self._directory, key)
            failures = {}
            for peer in [peer for peer in found.replicas if peer.name not in {*copies, *damaged}]:
                path = self._scratch / f"replica-{len(copies)}"
                try:
                    copies[peer.name] = copy_replica(locations, peer, Bounds(key, found.high), path, 0)
                    stack.callback(copies[peer.name].close)
                except CorruptData as error:
                    damaged.add(peer.name)
                    self.report.add_wrong(f"range {name} on {peer.name}", [f"it is damaged: {error}"])
                except (BorealError, OSError) as error:
                    failures[peer.name] = error
            deadline = deadline or time.monotonic() + SILENT_SECONDS_MAX
            if failures.keys() <= self._silent or time.monotonic() > deadline:
                break
            time.sleep(RETRY_SECONDS)  # the replica may be moving
        self._silent |= failures.keys()
        self.report.problems += [f"range {name} on {node}: not checked: {why}" for node, why in failures.items()]
        if not found.replicas:
            self.report.problems.append(f"range {name}: not checked: it has no serving replica")
        # The range may have been merged since the first copy was made.
        return Bounds(key, min([found.high, *(view.bounds.high for view in copies.values())])), copies

    def _replay_of(self, bounds: Bounds) -> StorageView | None:
        """Return the storage view in which the first of these keys are replayed, or None if nothing can be replayed."""
        if self._replay is not None and bounds.low < self._replay.bounds.high:
            return self._replay  # a part of the backup has been split since
        self.close()
        path = self._scratch / "replay"
        if self._target is not None and self._parts:
            part = next(part for part in self._parts if bounds.low < part.high)
            self._replay = download_view(self._target, part.base, part.bounds, path, lambda *_: None)
        elif self._target is not None or self._reader.first_position() == 1:
            with borrow_checkpoint(self._directory) as own, closing(StorageView(own, bounds=SYSTEM_KEYS)) as system:
                if derived_until(system.store, system.snapshot):  # the other ranges of these tables share the replay
                    bounds = bounds.whole_tables()
            self._replay = StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES)
        return self._replay

    def _compare(self, name: str, copies: dict[str, StorageView], replay: StorageView | None, position: int) -> None:
        """Compare the replicas of one range with a replay, or else with each other, and report the result."""
        # The replicas were copied at different times, so all views are first brought to the same position.
        views = [*copies.values(), *([replay] if replay is not None else [])]
        positions = [view.frontier.position for view in views]
        position = max(position, *positions)
        for batch in batches(self.events(min(positions), position)):
            for view in views:
                view.apply(batch)

        # A replay shows which replica is wrong. Without one, a difference between two replicas cannot be decided.
        report, count = self.report, len(self.report.problems)
        source = "a replay of the " + ("backup" if self._target is not None else "journal")
        first = next(iter(copies))
        for node, view in copies.items():
            wrong = replica_problems(view)
            if replay is not None:
                wrong += [f"{_row(view, each)} differs from {source}" for each in differing_versions(view, replay)]
            elif node != first:
                for each in differing_versions(view, copies[first]):
                    report.problems.append(f"range {name}: {first} and {node} disagree on {_row(view, each)}")
                    report.is_undecided = True
            report.add_wrong(f"range {name} on {node}", wrong)

        if len(report.problems) == count:
            alone = "equal to each other" if len(copies) > 1 else "readable, with nothing to compare it with"
            verdict = f"equal to {source}" if replay is not None else alone
            report.passed.append(f"range {name} on {', '.join(copies)}: at position {position}, {verdict}")


def _row(view: StorageView, difference: Difference) -> str:
    return key_text(view, difference.key[:-VERSION_LENGTH], difference.in_replay or difference.in_view)
