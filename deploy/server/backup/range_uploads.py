"""Has the storage nodes upload the ranges of a base snapshot, each node one at a time.

    pending ──UPLOAD──▶ running ──the node's list of files──▶ unconfirmed ──the writer finds them──▶ manifest
       │  ▲                │ refused, or silent                   │ files are missing
       │  └────────────────┴──────────────────────────────────────┘
       └──no replica can upload──▶ the writer copies the range and uploads it (`deploy.server.backup.range_copies`)

A range's *owner* is the replica that has failed least. A hash decides among equals, so the work is spread, and the next
base snapshot finds the same replica's files in the target. No upload is ended for being slow. Instead, a node that has
long been idle *helps*: it takes ranges that wait for their owner or have run for long, and the first result counts.

The parts follow the replicas, not the range map: each reaches from the requested key to the end of the view that had
it. The map is read again for the keys that remain, so splits, merges and moves do not matter.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import time
from bisect import bisect_right, insort
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from deploy.server.admin.api import RangeLocation, RangeLocations
from deploy.server.backup import range_copies
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Base, group_of
from deploy.server.backup.manifests import FileUploader, has_files, put_manifest, stored_sizes
from deploy.server.backup.parts import Part
from deploy.server.backup.target import BackupError
from deploy.server.backup.threads import paced
from deploy.server.backup.upload_requests import Refused, UploadChannels, Uploaded, UploadRequest
from journal.configuration import Peer
from storage.encoding.bounds import Bounds, range_name
from storage.ranges.range_map import END_KEY, FIRST_KEY

logger = logging.getLogger(__name__)

UPLOADS_MAX = 64
"""How many storage nodes upload at a time."""
PATIENCE_SECONDS = 60.0
"""How long a node is idle, and an upload runs, before that node helps. It grows to twice the longest upload."""
LISTING_SHARE = 0.1
"""The share of its time for which the writer lists the target's files while uploads are running."""


class _Range(NamedTuple):
    """Keys that no part has yet, and their replicas, the preferred one first."""

    bounds: Bounds
    replicas: list[Peer]


class _Attempt(NamedTuple):
    range: _Range
    future: Future[Uploaded | Refused]
    begun_at: float
    is_help: bool


class _Upload(NamedTuple):
    node: Peer
    bounds: Bounds
    reply: Uploaded


class RangeUploads:
    """The ranges of one base snapshot.

    Args:
        directory: The data directory of a running member.
        files: Stores the files of the ranges that the writer copies.
        parts: The finished parts, beginning with that of the system keys.
        check_target: Called before manifests are written. It raises an error if the target must not be written.
    """

    def __init__(
        self,
        target: EncryptingTarget,
        directory: Path,
        files: FileUploader,
        parts: list[Part],
        check_target: Callable[[], None],
    ) -> None:
        self._target = target
        self._directory = directory
        self._files = files
        self._system = parts[0].base
        self._check_target = check_target
        self._covered = sorted([part.bounds for part in parts])  # including the unconfirmed uploads
        self._pending: dict[bytes, _Range] = {}
        self._nodes: set[Peer] = set()
        self._running: dict[Peer, _Attempt] = {}
        self._unconfirmed: list[_Upload] = []
        self._is_map_stale = True
        self._failures: defaultdict[bytes, Counter[Peer]] = defaultdict(Counter)
        self._deadlines: dict[bytes, float] = {}
        self._problems: dict[Peer, Refused] = {}  # of whole nodes, until their next success
        self._failed_at: dict[Peer, float] = {}
        self._idle_since: dict[Peer, float] = {}
        self._patience_seconds = PATIENCE_SECONDS
        self._list_at = 0.0
        self._copied_count = 0
        self._copy_reason = ""

    @property
    def progress(self) -> str:
        """Return how many ranges are done, and how many of them the writer has had to copy, and why."""
        done = f"{len(self._covered) - 1} ranges are done"
        if not self._copy_reason:
            return done
        return f"{done}, {self._copied_count} of them through this member ({self._copy_reason})"

    def run(self) -> Generator[Part]:
        """Yield the missing parts in any order, each when it has its manifest.

        Raises:
            BackupError: The target cannot be written, or no replica of a range has worked for `COPY_SECONDS_MAX`.
            ControlError: The member has stopped.
        """
        with closing(UploadChannels(self._read_map())) as channels:
            for _ in paced(itertools.count()):
                self._collect()
                if self._is_map_stale:
                    self._read_map()
                if not (self._pending or self._unconfirmed):
                    return
                copied = self._assign(channels)

                if self._unconfirmed and (time.monotonic() >= self._list_at or not self._pending):
                    yield from self._confirm()
                elif copied is not None:
                    yield self._copy(copied)
                elif futures := [each.future for each in self._running.values()]:
                    wait(futures, range_copies.RETRY_SECONDS, FIRST_COMPLETED)
                else:
                    self._await_replicas()

    # ---- the keys that remain ----------------------------------------------------------------------------------------

    def _read_map(self) -> RangeLocations:
        locations, _ = range_copies.locate(self._directory, FIRST_KEY)
        self._pending, self._is_map_stale = {}, False
        for location in paced(locations.ranges):
            for bounds in self._uncovered(Bounds(location.low, location.high)):
                self._pending[bounds.low] = _Range(bounds, _by_preference(location))
        self._nodes = {node for each in self._pending.values() for node in each.replicas}
        return locations

    def _await_replicas(self) -> None:
        """Pause while nothing can be done. Raise BackupError if the remaining ranges have long had no replica."""
        if self._pending and not self._nodes:
            self._check_deadline(min(self._pending), "it has no serving replica")
        time.sleep(range_copies.RETRY_SECONDS)
        self._is_map_stale = True

    def _uncovered(self, bounds: Bounds) -> Iterator[Bounds]:
        """Yield the runs of these keys that no part has."""
        low, covered = bounds.low, self._covered
        place = bisect_right(covered, low, key=lambda each: each.high)
        while low < bounds.high:
            following = covered[place] if place < len(covered) else Bounds(END_KEY, END_KEY)
            if low < following.low:
                yield Bounds(low, min(following.low, bounds.high))
            low, place = following.high, place + 1

    def _cover(self, low: bytes, high: bytes) -> Bounds:
        """Record that a view has the keys from `low`, which no part has, up to `high`. Return its part's keys."""
        bounds = next(self._uncovered(Bounds(low, high)))
        assert bounds.low == low
        insort(self._covered, bounds)
        planned = self._pending.pop(low, None)
        self._is_map_stale |= planned is None or planned.bounds != bounds

        for node, attempt in [*self._running.items()]:
            if bounds.low <= attempt.range.bounds.low < bounds.high:
                self._running.pop(node).future.cancel()
                self._idle_since[node] = time.monotonic()
        return bounds

    # ---- who uploads what --------------------------------------------------------------------------------------------

    def _assign(self, channels: UploadChannels) -> _Range | None:
        """Give work to the idle nodes. Return a range that the writer must copy, if there is one."""
        now = time.monotonic()
        rested_at = now - range_copies.RETRY_SECONDS
        idle = {node for node in self._nodes - self._running.keys() if self._failed_at.get(node, 0.0) <= rested_at}
        unable = {node for node, problem in self._problems.items() if problem.cannot_upload}
        owners = idle - unable
        for each in self._while_idle(owners, self._pending.values()):
            owner = self._owner(each)
            if owner is not None and owner in owners and not self._attempts_at(each):
                self._start(channels, owner, each, is_help=False)
                owners.remove(owner)

        # Helping is also how a node with a problem gets another chance.
        late_at = now - self._patience_seconds
        helpers = {node for node in idle - self._running.keys() if self._idle_since.setdefault(node, now) <= late_at}
        for each in self._while_idle(helpers, reversed(self._pending.values())):
            failures = self._failures.get(each.bounds.low, ())
            helper = next((node for node in each.replicas if node in helpers and node not in failures), None)
            if helper is not None and all(attempt.begun_at <= late_at for attempt in self._attempts_at(each)):
                self._start(channels, helper, each, is_help=True)
                helpers.remove(helper)

        waiting = paced(self._pending.values() if unable else ())
        return next((each for each in waiting if self._owner(each) in unable and not self._attempts_at(each)), None)

    def _while_idle(self, nodes: set[Peer], ranges: Iterable[_Range]) -> Iterator[_Range]:
        return itertools.takewhile(lambda _: nodes and len(self._running) < UPLOADS_MAX, paced(ranges))

    def _owner(self, of: _Range) -> Peer | None:
        """Return the replica that has failed least at a range. Among equals, an unreachable node comes last."""

        def rank(node: Peer) -> tuple[int, bool, bool]:
            problem = self._problems.get(node)
            return failures.get(node, 0), problem is not None, problem is not None and not problem.cannot_upload

        failures: dict[Peer, int] = self._failures.get(of.bounds.low, {})
        return min(of.replicas, key=rank, default=None)

    def _attempts_at(self, of: _Range) -> list[_Attempt]:
        return [each for each in self._running.values() if each.range.bounds.overlaps(of.bounds)]

    def _start(self, channels: UploadChannels, node: Peer, of: _Range, *, is_help: bool) -> None:
        system, recipients = self._system, self._target.recipients
        request = UploadRequest(of.bounds.low, system.position, system.manifest, recipients, time.time_ns())
        self._running[node] = _Attempt(of, channels.request(node, request), time.monotonic(), is_help)

    # ---- results -----------------------------------------------------------------------------------------------------

    def _collect(self) -> None:
        """Take the replies that have arrived."""
        while node := next((node for node, each in self._running.items() if each.future.done()), None):
            attempt, now = self._running.pop(node), time.monotonic()
            low = attempt.range.bounds.low
            try:
                reply = attempt.future.result()
            except OSError as error:
                self._problems[node] = Refused(str(error) or "it does not answer", cannot_upload=False)
                self._fail(node, attempt.range, self._problems[node])
                continue
            if isinstance(reply, Refused):
                self._fail(node, attempt.range, reply)
                continue

            self._patience_seconds = max(self._patience_seconds, 2 * (now - attempt.begun_at))
            if not attempt.is_help:
                self._idle_since[node] = now
            self._unconfirmed.append(_Upload(node, self._cover(low, reply.high), reply))

    def _fail(self, node: Peer, of: _Range, refused: Refused) -> None:
        """Prefer the range's other replicas. Raise BackupError if all of them have kept failing."""
        low, now = of.bounds.low, time.monotonic()
        logger.info("%s has not uploaded the range %s: %s", node.name, range_name(low), refused.reason)
        self._failures[low][node] += 1
        self._failed_at[node] = self._idle_since[node] = now
        self._is_map_stale = True
        if refused.cannot_upload:
            self._problems[node] = refused
        elif not self._attempts_at(of) and all(each in self._failures[low] for each in of.replicas):
            self._check_deadline(low, f"{node.name}: {refused.reason}")

    def _check_deadline(self, low: bytes, reason: str) -> None:
        now = time.monotonic()
        if now > self._deadlines.setdefault(low, now + range_copies.COPY_SECONDS_MAX):
            raise BackupError(f"no replica could upload the range {range_name(low)}; {reason}")

    def _confirm(self) -> Iterator[Part]:
        """Write the manifests of the uploads whose files the writer finds. The other ranges are pending again."""
        began_at, sizes = time.monotonic(), stored_sizes(self._target)
        self._list_at = began_at + (time.monotonic() - began_at) / LISTING_SHARE
        self._check_target()
        uploads, self._unconfirmed = self._unconfirmed, []
        for node, bounds, reply in uploads:
            if has_files(sizes, reply.files):
                self._problems.pop(node, None)
                yield self._put_part(bounds, reply)
            else:
                self._covered.remove(bounds)
                reason = f"files that it has uploaded are not in {self._target}"
                self._fail(node, _Range(bounds, [node]), Refused(reason, cannot_upload=True))

    def _copy(self, of: _Range) -> Part:
        """Copy a range from any replica, and upload it."""
        problems = [f"{node.name}: {self._problems[node].reason}" for node in of.replicas if node in self._problems]
        if not self._copy_reason:
            logger.warning("ranges pass through this member, because no replica uploads them: %s", "; ".join(problems))
        self._copy_reason = "; ".join(problems)

        with range_copies.scratch_directory(self._directory) as scratch:
            path = scratch / "range"
            high, frontier = range_copies.copy_range(self._directory, of.bounds.low, path, self._system.position)
            self._check_target()
            reply = Uploaded(high, frontier.position, frontier.commit_ts, self._files.put_files(path))
        self._copied_count += 1
        return self._put_part(self._cover(of.bounds.low, high), reply)

    def _put_part(self, bounds: Bounds, reply: Uploaded) -> Part:
        assert reply.position >= self._system.position
        folder = f"{group_of(self._system.manifest)}-{time.time_ns():019d}"
        manifest, byte_count = put_manifest(self._target, folder, reply.files)
        return Part(*bounds, Base(reply.position, reply.commit_ts, folder, manifest, byte_count))


def _by_preference(location: RangeLocation) -> list[Peer]:
    """Order a range's replicas by rendezvous hashing, those in the member's region first."""

    def weight(node: Peer) -> tuple[bool, bytes]:
        return node not in near, hashlib.sha256(node.name.encode() + location.low).digest()

    near = location.replicas[: location.near_count]
    return sorted(location.replicas, key=weight)
