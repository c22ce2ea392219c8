"""The contents of a backup, derived from its object names alone.

    boreal-backup.json                              marks the target as a backup and identifies the cluster
    events/FIRST-LAST-TIME-BEFORE-AFTER-BYTES.zst   a segment: the events at positions FIRST to LAST
    events/FIRST-…-BYTES.zst.NUMBER-of-COUNT        one chunk of a segment whose only event is too large for an object
    checks/WRITTEN                                  the result of the latest scrub (`deploy.server.backup.checks`)
    files/SHA256-BEGUN                              a file of a storage view or a chunk of one, which manifests name
    bases/POSITION-TIME-BEGUN/manifest-BYTES        a base snapshot: the manifest of all tables at POSITION
    ranges/BEGUN-PART/manifest-BYTES                one part of a base snapshot by range
    ranges/BEGUN/OLDEST-POSITION-TIME-COUNT         the list of those parts, at positions from OLDEST to POSITION
    times/AFTER-THROUGH                             a period with wrong commit timestamps; it has no contents

The other names end with a checksum (`EncryptingTarget.put_checked`). Format 1 has no checksum, BYTES, COUNT or
compression, and its files are next to each manifest. One backup may have both formats. Release 0.2.0 ignores chunks
of segments, and so takes their event to be missing.

TIME is the commit timestamp of the last event. BEFORE and AFTER are the shortened hash chain values before the first
event and after the last. A name thus determines a segment's contents, two objects with the same name are identical, and
writers have no separate index to maintain. Segments may overlap, because several cluster members may write them
concurrently. A segment that is fully contained in another can be deleted at any time.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime
from itertools import accumulate
from typing import NamedTuple

from deploy.server.backup.encryption import SUFFIX, stem_of
from deploy.server.backup.target import Item
from deploy.server.backup.threads import paced

MARK = "boreal-backup.json"
EVENTS = "events"
BASES = "bases"
RANGES = "ranges"
FILES = "files"
CHECKS = "checks"
TIMES = "times"
MANIFEST = "manifest"
COMPRESSED = ".zst"
AHEAD_NS_MAX = 1_000_000_000
"""A name that is further in the future than this does not tell when its object was begun."""
_HASH_DIGITS = 16
_SEGMENT = re.compile(r"(\d+)-(\d+)-(\d+)-(\w*)-(\w*)(?:-(\d+)\.zst(?:\.(\d+)-of-(\d+))?)?")
_CHUNK = re.compile(r".*\.zst\.(\d+)-of-(\d+)")


class Segment(NamedTuple):
    """A backup object that holds the events at contiguous positions.

    Attributes:
        commit_ts: Commit timestamp of the last event, in microseconds.
        before, after: Hash chain value before the first event and after the last, shortened by `short_hash`.
        byte_count: The size before compression.
        chunks: The objects that hold it, if there are several. `name` is the first.
    """

    first: int
    last: int
    commit_ts: int
    before: str
    after: str
    name: str = ""
    byte_count: int = 0
    chunks: tuple[str, ...] = ()

    @property
    def objects(self) -> tuple[str, ...]:
        """Return the names of its objects, in order."""
        return self.chunks or (self.name,)


class Base(NamedTuple):
    """A base snapshot: a copy of the tables at one journal position, or of each range at a position of its own.

    Attributes:
        position, commit_ts: Position and commit timestamp of the last event that the snapshot includes. No earlier
            point can be restored from it.
        folder: Object name prefix of the snapshot's manifests.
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
        return MANIFEST not in self.manifest

    def file_name(self, name: str) -> str:
        """Return the name of the object that stores the snapshot's file `name` in format 1."""
        return f"{self.folder}/{name}{SUFFIX if self.manifest.endswith(SUFFIX) else ''}"


class Listing(NamedTuple):
    """The segments and base snapshots of a backup, each sorted by position.

    Attributes:
        remains: Objects of incomplete base snapshots, which are still being written or were interrupted.
        files: The files that manifests share.
        spare: An entry for each object with events that no segment uses: a damaged one, a chunk of an incomplete
            segment, or a second copy of a chunk.
        damaged_bases: The base snapshots that are left out of `bases` because they are damaged.
        wrong_times: The periods whose commit timestamps are wrong (`storage.wrong_times`).
    """

    segments: list[Segment]
    bases: list[Base]
    remains: list[Item] = []
    files: list[Item] = []
    spare: list[Segment] = []
    damaged_bases: list[Base] = []
    wrong_times: list[tuple[int, int]] = []

    @property
    def end(self) -> Segment | None:
        """Return the newest segment that was ever complete, even if it is damaged now. None if there is none."""
        return max([*self.segments, *_finished(self.spare)], key=lambda segment: segment.last, default=None)


def short_hash(value: bytes) -> str:
    """Shorten a hash chain value to the hex prefix used in object names."""
    return value.hex()[:_HASH_DIGITS]


def segment_stem(segment: Segment) -> str:
    """Return the object name for a segment, up to its checksum."""
    numbers = f"{segment.first:016d}-{segment.last:016d}-{segment.commit_ts:016d}"
    return f"{EVENTS}/{numbers}-{segment.before}-{segment.after}-{segment.byte_count}{COMPRESSED}"


def chunk_stem(segment: Segment, number: int, count: int) -> str:
    """Return the object name for a chunk of a segment, up to its checksum. The numbers start at 1."""
    return f"{segment_stem(segment)}.{number:05d}-of-{count:05d}"


def chunk_of(name: str) -> tuple[int, int]:
    """Return the (number, count) in the name of a segment's chunk, or (1, 1) for any other object."""
    found = _CHUNK.fullmatch(stem_of(name))
    return (int(found[1]), int(found[2])) if found else (1, 1)


def listed_bytes(name: str) -> int:
    """Return the size of the shared files that a manifest lists, or 0 for any other object."""
    found = re.search(rf"/{MANIFEST}-(\d+)_", name)
    return int(found[1]) if found else 0


def base_folder(position: int, commit_ts: int, now_ns: int) -> str:
    """Return the folder for a new base snapshot. `now_ns` distinguishes it from those of other writers."""
    return f"{BASES}/{position:016d}-{commit_ts:016d}-{now_ns:019d}"


def group_of(name: str) -> str:
    """Return the `Base.folder` of the base snapshot that an object belongs to."""
    folder = name.rpartition("/")[0]
    return folder.partition("-")[0] if folder.startswith(f"{RANGES}/") else folder


def begun_ns(name: str) -> int:
    """Return the start time, in Unix nanoseconds, of a file's upload, or of an object's base snapshot or part.

    If the name has no start time, return a time far in the future, so that the object is never pruned.
    """
    number = stem_of(name).partition("/")[2].partition("/")[0].rpartition("-")[2]
    return int(number) if number.isdecimal() else 1 << 63


def read_listing(items: Iterable[Item], damaged: Collection[str] = ()) -> Listing:
    """Classify objects by name into segments and base snapshots, ignoring unrelated objects.

    Args:
        damaged: Objects that must not be used. A base snapshot is damaged if one of its manifests is among them.
    """
    # Names alone tell what an object is, so nothing is downloaded. A large segment is stored in chunks, and a base
    # snapshot is a folder of objects.
    segments, chunks, spare, shared = [], [], [], []
    wrong_times = []
    files: dict[str, list[Item]] = {}
    for item in paced(items):
        kind, _, rest = item.name.partition("/")
        if kind == EVENTS and (parts := _SEGMENT.fullmatch(stem_of(rest))):
            first, last, commit_ts, size = map(int, (*parts.group(1, 2, 3), parts[6] or item.byte_count))
            segment = Segment(first, last, commit_ts, parts[4], parts[5], item.name, size)
            if item.name in damaged:
                spare.append(segment)
            elif parts[7]:
                chunks.append(segment)
            else:
                segments.append(segment)
        elif kind == TIMES and (parts := re.fullmatch(r"(\d+)-(\d+)", rest)):
            wrong_times.append((int(parts[1]), int(parts[2])))
        elif kind == FILES:
            shared.append(item)
        elif kind in (BASES, RANGES):
            files.setdefault(group_of(item.name), []).append(item)

    # A folder without a complete base snapshot is still being written, or was interrupted.
    bases = []
    remains: list[Item] = []
    for folder, found in files.items():
        base = _base_in(folder, found)
        if base is None:
            remains += found
        else:
            bases.append(base)

    # Chunks count only if they form a whole segment. The others, and damaged objects, are listed so that they can be
    # pruned or repaired.
    joined = _join_chunks(chunks)
    used = {name for segment in joined for name in segment.chunks}
    spare += [chunk for chunk in chunks if chunk.name not in used]
    lost = sorted([base for base in bases if any(item.name in damaged for item in files[base.folder])])
    return Listing(sorted(segments + joined), sorted(set(bases) - set(lost)), remains, shared, spare, lost, wrong_times)


def _join_chunks(chunks: list[Segment]) -> list[Segment]:
    """Return the segments that have all their chunks. Of two copies of a chunk, every reader chooses the same."""
    groups: dict[tuple[Segment, int], dict[int, str]] = {}
    for chunk in sorted(chunks):
        number, count = chunk_of(chunk.name)
        groups.setdefault((chunk._replace(name=""), count), {})[number] = chunk.name
    return [
        segment._replace(name=names[1], chunks=tuple(names.values()))
        for (segment, count), names in groups.items()
        if len(names) == count and list(names) == list(range(1, count + 1))
    ]


def _base_in(folder: str, items: list[Item]) -> Base | None:
    """Return the base snapshot that consists of these objects, or None if it is incomplete."""
    size = sum([listed_bytes(item.name) or item.byte_count for item in items])
    for item in items:
        name = stem_of(item.name)
        if found := re.fullmatch(rf"{BASES}/(\d+)-(\d+)-\d+/{MANIFEST}(-\d+)?", name):
            return Base(int(found[1]), int(found[2]), folder, item.name, size)
        found = re.fullmatch(rf"{RANGES}/\d+/(\d+)-(\d+)-(\d+)(?:-(\d+))?", name)
        if found and len(items) > int(found[4] or 0):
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


def covers(segments: Sequence[Segment], first: int, last: int) -> bool:
    """Check whether the segments have all events from `first` to `last`."""
    return first > last or any(each.first <= first for each in chain_to(segments, last)[:1])


def gaps(segments: Sequence[Segment]) -> list[tuple[int, int]]:
    """Return the (first, last) positions of each run of events that is missing between sorted segments."""
    pairs = zip(accumulate([segment.last for segment in segments], max), segments[1:], strict=False)
    return [(reach + 1, segment.first - 1) for reach, segment in pairs if segment.first > reach + 1]


def lost_events(listing: Listing) -> list[tuple[int, int]]:
    """Return `gaps`, and the runs of events at either end that only damaged segments have."""
    written = [*listing.segments, *_finished(listing.spare)]
    if not written:
        return []
    first, last = min([each.first for each in written]), max([each.last for each in written])
    before, after = Segment(0, first - 1, 0, "", ""), Segment(last + 1, last + 1, 0, "", "")
    return gaps([before, *sorted(listing.segments), after])


def _finished(spare: list[Segment]) -> list[Segment]:
    """Leave out the chunks that may belong to an upload in progress. The last chunk is written last."""
    return [each for each in spare if chunk_of(each.name)[0] == chunk_of(each.name)[1]]


def reaches_by_range(listing: Listing, position: int) -> bool:
    """Check whether a backup has a base snapshot by range, and all events from there to a position."""
    chain = chain_to(listing.segments, position)
    bases = [base for base in listing.bases if base.is_by_range and base.position <= position]
    return bool(chain) and any(base.oldest >= chain[0].first - 1 for base in bases)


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
