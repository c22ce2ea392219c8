"""The contents of a backup, derived from its object names alone.

    boreal-backup.json                    marks the target as a backup and identifies the cluster
    events/FIRST-LAST-TIME-BEFORE-AFTER   a segment: the events at positions FIRST to LAST
    bases/POSITION-TIME-BEGUN/…           a base snapshot: the storage view's files at POSITION, and `manifest`
    ranges/BEGUN-PART/…                   one part of a base snapshot by range: a storage view's files, and `manifest`
    ranges/BEGUN/OLDEST-POSITION-TIME     the list of those parts, whose positions are from OLDEST to POSITION

TIME is the commit timestamp of the last event. BEFORE and AFTER are the shortened hash chain values before the first
event and after the last. A name thus determines a segment's contents, two objects with the same name are identical, and
writers have no separate index to maintain. Segments may overlap, because several cluster members may write them
concurrently. A segment that is fully contained in another can be deleted at any time.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from itertools import accumulate
from typing import NamedTuple

from deploy.server.backup.encryption import SUFFIX
from deploy.server.backup.target import Item

MARK = "boreal-backup.json"
EVENTS = "events"
BASES = "bases"
RANGES = "ranges"
MANIFEST = "manifest"
_HASH_DIGITS = 16


class Segment(NamedTuple):
    """A backup object that holds the events at contiguous positions.

    Attributes:
        commit_ts: Commit timestamp of the last event, in microseconds.
        before, after: Hash chain value before the first event and after the last, shortened by `short_hash`.
    """

    first: int
    last: int
    commit_ts: int
    before: str
    after: str
    name: str = ""
    byte_count: int = 0


class Base(NamedTuple):
    """A base snapshot: a copy of the tables at one journal position, or of each range at a position of its own.

    Attributes:
        position, commit_ts: Position and commit timestamp of the last event that the snapshot includes. No earlier
            point can be restored from it.
        folder: Object name prefix of the snapshot's files.
        manifest: Name of the object that lists the files. It is written last; a snapshot without it is incomplete.
        spread: The number of events between its oldest part and `position`.
    """

    position: int
    commit_ts: int
    folder: str
    manifest: str
    byte_count: int
    spread: int = 0

    @property
    def oldest(self) -> int:
        """Return the position after which a restore from this snapshot needs all events."""
        return self.position - self.spread

    @property
    def is_by_range(self) -> bool:
        """Check whether `manifest` lists parts (`deploy.server.backup.parts`) instead of files."""
        return not self.manifest.removesuffix(SUFFIX).endswith(MANIFEST)

    def file_name(self, name: str) -> str:
        """Return the name of the object that stores the snapshot's file `name`."""
        return f"{self.folder}/{name}{SUFFIX if self.manifest.endswith(SUFFIX) else ''}"


class Listing(NamedTuple):
    """The segments and base snapshots of a backup, each sorted by position.

    Attributes:
        remains: Objects of incomplete base snapshots, which are still being written or were interrupted.
    """

    segments: list[Segment]
    bases: list[Base]
    remains: list[Item] = []


def short_hash(value: bytes) -> str:
    """Shorten a hash chain value to the hex prefix used in object names."""
    return value.hex()[:_HASH_DIGITS]


def segment_name(segment: Segment, suffix: str) -> str:
    """Return the object name for a segment."""
    positions = f"{segment.first:016d}-{segment.last:016d}"
    return f"{EVENTS}/{positions}-{segment.commit_ts:016d}-{segment.before}-{segment.after}{suffix}"


def base_folder(position: int, commit_ts: int, now_ns: int) -> str:
    """Return the folder for a new base snapshot. `now_ns` distinguishes it from those of other writers."""
    return f"{BASES}/{position:016d}-{commit_ts:016d}-{now_ns:019d}"


def group_of(name: str) -> str:
    """Return the `Base.folder` of the base snapshot that an object belongs to."""
    folder = name.rpartition("/")[0]
    return folder.partition("-")[0] if folder.startswith(f"{RANGES}/") else folder


def begun_ns(name: str) -> int:
    """Return the start time, in Unix nanoseconds, of the base snapshot or the part that an object belongs to.

    If the name has no start time, return a time far in the future, so that the object is never pruned.
    """
    number = name.partition("/")[2].partition("/")[0].rpartition("-")[2]
    return int(number) if number.isdecimal() else 1 << 63


def read_listing(items: Iterable[Item]) -> Listing:
    """Classify objects by name into segments and base snapshots, ignoring unrelated objects."""
    segments = []
    files: dict[str, list[Item]] = {}
    for item in items:
        kind, _, rest = item.name.partition("/")
        parts = rest.removesuffix(SUFFIX).split("-")
        if kind == EVENTS and len(parts) == 5 and all(part.isdecimal() for part in parts[:3]):
            numbers = [int(part) for part in parts[:3]]
            segments.append(Segment(numbers[0], numbers[1], numbers[2], parts[3], parts[4], item.name, item.byte_count))
        elif kind in (BASES, RANGES):
            files.setdefault(group_of(item.name), []).append(item)
    bases = []
    remains: list[Item] = []
    for folder, found in files.items():
        base = _base_in(folder, found)
        if base is None:
            remains += found
        else:
            bases.append(base)
    return Listing(sorted(segments), sorted(bases), remains)


def _base_in(folder: str, items: list[Item]) -> Base | None:
    """Return the base snapshot that consists of these objects, or None if it is incomplete."""
    size = sum([item.byte_count for item in items])
    for item in items:
        name = item.name.removesuffix(SUFFIX)
        if found := re.fullmatch(rf"{BASES}/(\d+)-(\d+)-\d+/{MANIFEST}", name):
            return Base(int(found[1]), int(found[2]), folder, item.name, size)
        if found := re.fullmatch(rf"{RANGES}/\d+/(\d+)-(\d+)-(\d+)", name):
            return Base(int(found[2]), int(found[3]), folder, item.name, size, int(found[2]) - int(found[1]))
    return None


def chain_to(segments: Sequence[Segment], position: int) -> list[Segment]:
    """Return the longest gapless run of segments that reaches `position`, oldest first.

    Redundant segments are left out. The result is empty if no segment contains `position`.
    """
    segments = sorted(segments)
    reach = list(accumulate([segment.last for segment in segments], max))
    chain: list[Segment] = []
    while True:
        place = bisect_right(segments, position, key=lambda segment: segment.first) - 1
        best = None
        while place >= 0 and reach[place] >= position:
            if segments[place].last >= position:
                best = segments[place]
            place -= 1
        if best is None:
            return chain[::-1]
        chain.append(best)
        position = best.first - 1


def superfluous(segments: Iterable[Segment]) -> list[Segment]:
    """Return the segments that are fully contained in another segment."""
    found = []
    last = 0
    for segment in sorted(segments, key=lambda segment: (segment.first, -segment.last, segment.name)):
        if segment.last <= last:
            found.append(segment)
        last = max(last, segment.last)
    return found


def exact_time(commit_ts: int) -> str:
    """Format a commit timestamp as ISO 8601 in UTC with microseconds, as accepted by `--at`."""
    return datetime.fromtimestamp(commit_ts / 1e6, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
