"""Takes backups by repeatedly writing a node's new journal events to the target.

    journal ──new events──▶ a segment ──▶ eight small segments are merged into a larger one ──▶ …
    tables  ──checkpoint, once the segments after the last base snapshot outgrow it──▶ a base snapshot

A member without tables lends a checkpoint of the system keys. The ranges are then copied from the storage nodes, one at
a time and each at a position of its own (`deploy.server.backup.parts`).

Progress is recorded in the target, so the next backup process, on any member, continues where the target ends. A
segment is deleted only when another one contains all its events, and a base snapshot counts only once its manifest,
which is written last, exists. The backup is therefore always usable, and a crash leaves nothing to repair.

Every object is read back. A writer may be killed before that, so the next one reads the newest objects again.
"""

from __future__ import annotations

import fcntl
import hashlib
import itertools
import logging
import os
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import BinaryIO

import msgspec

from deploy.server.admin.api import (
    ControlError,
    borrow_checkpoint,
    commit_nothing,
    fetch_position,
    keep_awake,
    read_control_file,
)
from deploy.server.backup.encryption import KEYS, SUFFIX, EncryptingTarget
from deploy.server.backup.journal_reader import BEHIND_SECONDS_MAX, JournalReader, RecordBoundary
from deploy.server.backup.listing import (
    BASES,
    EVENTS,
    MARK,
    RANGES,
    TIMES,
    Base,
    Segment,
    base_folder,
    begun_ns,
    chain_to,
    exact_time,
    gaps,
    group_of,
    read_listing,
    segment_stem,
    short_hash,
    superfluous,
)
from deploy.server.backup.manifests import FileUploader, list_manifests, remove_incomplete
from deploy.server.backup.parts import Part, list_of
from deploy.server.backup.planning import RestorePoint, plan
from deploy.server.backup.range_copies import copy_range, locate, scratch_directory
from deploy.server.backup.segments import BYTES_MAX, next_segment, segment_bytes
from deploy.server.backup.target import BackupError, Item, Missing, OtherHistory, OtherRecipients, Removed, Unreachable
from deploy.server.backup.threads import paced
from deploy.server.data.wrong_times import load_wrong_times
from deploy.server.keys.directory import kms_key_of
from journal.errors import CorruptData
from journal.log.event_records import bodies_of
from journal.log.timelines import Timelines
from storage.base_snapshot import CACHE_BYTES
from storage.comparison import contents
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS, Bounds
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.view import Frontier, StorageView

logger = logging.getLogger(__name__)

FORMAT = 2
MERGED_MIN = 8
LISTINGS_MAX = 3
BEHIND_POLL_SECONDS = 0.1
RELIST_SECONDS = 60.0
"""Interval between listings of the target, which pick up objects written by other members."""
BASE_BYTES_MIN = 64 << 20
"""Below this many bytes of new events, replaying them is as fast as copying a new base snapshot."""


class Mark(msgspec.Struct, forbid_unknown_fields=True):
    """The marker object that identifies a target as a Boreal backup.

    Attributes:
        recipients: Public keys that every new object must be encrypted to. Empty means no encryption.
        timelines: History of restores that led to the database.
        sha256: Checksum of the other fields. Empty in older markers that have no recipients or timelines.
    """

    format: int
    database: str
    recipients: tuple[str, ...] = ()
    timelines: Timelines = Timelines()
    sha256: str = ""

    def with_checksum(self) -> Mark:
        """Return a copy of the marker with `sha256` computed from the other fields."""
        content = msgspec.json.encode(msgspec.structs.replace(self, sha256=""))
        return msgspec.structs.replace(self, sha256=hashlib.sha256(content).hexdigest())


class BackupWriter:
    """Writes the backup of one data directory.

    Attributes:
        kms_keys: For an encrypted directory, the KMS keys that protected the target when it was last listed.
        is_passive: It only observes a target that another member writes to.
        is_readable: The target is not encrypted, or has its key wrapped by a KMS.
        base_after_ns: A base snapshot is due unless one was begun after this Unix time.
        copied_range_count: The progress of a base snapshot by range.
        has_written: It has written a segment since it last listed the target.

    Raises:
        BackupError: The target contains other data, or the directory has no journal.
    """

    def __init__(self, target: EncryptingTarget, directory: Path, *, is_passive: bool = False) -> None:
        self.is_passive = is_passive
        self.base_after_ns = self.copied_range_count = 0
        self._given_recipients = target.recipients
        self._intact: set[str] = set()
        self._confirmed: Segment | None = None
        self._is_partial = False
        self._gaps: list[tuple[int, int]] = []
        self._wrong_times: list[tuple[int, int]] = []
        self.target = target
        self.directory = directory
        self._reader = JournalReader(directory)
        self._places: dict[int, RecordBoundary] = {}  # start of each segment written by this process
        self._place: RecordBoundary | None = None  # at or just before the end of the target
        self._is_known = True  # whether a running node confirmed that the target belongs to this database
        self._agree_on_database()
        mark = _decode_mark(target)
        self._database, self._timelines = mark.database, mark.timelines
        self._require_timeline()
        if mark.format != FORMAT and not is_passive:  # older releases would overlook the new objects
            _put_mark(target, msgspec.structs.replace(mark, format=FORMAT))
        self.refresh()

    def _agree_on_database(self) -> None:
        """Check that the target belongs to this database, and write the marker if the target is empty.

        A restored database diverges from its source, so it must not continue the source's backup (OtherHistory).
        """
        mark = read_mark(self.target)
        try:
            control = read_control_file(self.directory)
        except ControlError as error:
            if mark is None:
                raise
            logger.warning("%s; backing up the events already in its journal", error)
            self._is_known = False
            return
        database, self._is_partial = control.database, control.is_partial
        if mark is None:
            _put_mark(self.target, Mark(FORMAT, database, self.target.recipients, self._reader.timelines()))
        elif mark.database != database:
            raise OtherHistory(
                f"{self.target} holds the backup of {mark.database!r}, but this database is {database!r}: it needs a "
                "target of its own, even if it was restored from that backup"
            )

    def _require_timeline(self) -> None:
        """Raise OtherHistory if the data directory is on a different timeline than the target.

        This detects a restored directory even if no node is running there or it was restored during `--follow`. A
        restore takes its timelines from the marker. If the target held events of another timeline, the restored
        database would adopt that timeline's replication slots and webhooks.
        """
        own = self._reader.timelines()
        if own != self._timelines:
            raise OtherHistory(
                f"{self.target} holds the backup of another timeline ({self._timelines.number}) than "
                f"{self.directory} ({own.number}): a restored database needs a target of its own"
            )

    def _agree_on_recipients(self, items: Sequence[Item]) -> None:
        """Adopt the encryption keys recorded in the target, or record ours if it has none.

        An encrypted data directory gets no plain backup: without other keys, its KMS key wraps a new one.

        Raises:
            OtherRecipients: The given keys differ from the recorded ones, or the target is encrypted and no keys are
                known.
            OtherHistory: The target has been replaced.
        """
        target, mark = self.target, _decode_mark(self.target)
        if (mark.database, mark.timelines) != (self._database, self._timelines):
            raise OtherHistory(f"{target} has been replaced with the backup of another database")
        if mark.recipients and self._given_recipients not in ((), mark.recipients):
            raise OtherRecipients(
                f"{target} is encrypted to {', '.join(mark.recipients)}: give exactly these keys with --encrypt-to, "
                "or use a new target for other keys"
            )
        if mark.recipients or self.is_passive:
            target.recipients = mark.recipients
        elif target.recipients:
            _put_mark(target, msgspec.structs.replace(mark, recipients=target.recipients))
        elif any(item.name.endswith(SUFFIX) for item in items) and not (
            kms_key_of(self.directory) and target.items(KEYS)
        ):
            raise OtherRecipients(
                f"{target} is encrypted, but does not record its keys yet: give them once with --encrypt-to"
            )
        elif uri := kms_key_of(self.directory):
            recipients = (target.add_kms_key(uri),)
            _put_mark(target, msgspec.structs.replace(mark, recipients=recipients))
            target.recipients = recipients

    @property
    def newest(self) -> Segment | None:
        """Return the backup's segment (an object of consecutive events) with the newest event, or None if it has
        none.
        """
        return max(self.listing.segments, key=lambda segment: segment.last, default=None)

    def advance(self) -> int:
        """Write the journal's new events to the target and return how many were written.

        Raises:
            BackupError: The target cannot be written or belongs to a different history.
            CorruptData: The journal is damaged.
        """
        if time.monotonic() - self.listed_at > RELIST_SECONDS:
            self.refresh()
        count = 0
        place = self._begin()
        self._put_wrong_times()
        while place is not None and (found := next_segment(self._reader, place)) is not None:
            segment, end = found
            self._put(segment, place, end)
            self._places[segment.first] = place
            self._place = place = end
            count += segment.last - segment.first + 1
            self._merge()
            if segment.byte_count < BYTES_MAX:
                break
        if place is not None:
            self.fill_gaps()
        return count

    def _put_wrong_times(self) -> None:
        """Add the periods with wrong timestamps that the target lacks, so that a restore refuses a time in them."""
        if (periods := load_wrong_times(self.directory)) != self._wrong_times:
            listed = read_listing(self.target.items(TIMES)).wrong_times
            for first_us, last_us in set(periods) - set(listed):
                self.target.put(f"{TIMES}/{first_us:016d}-{last_us:016d}", [])
            self._wrong_times = periods

    def fill_gaps(self) -> None:
        """Write again the events that the target has lost between two segments, if the journal still has them.

        The caller must have confirmed that both have the same history. Raises BackupError.
        """
        found, self._gaps = self._gaps, []
        for first, last in found:
            try:
                if first >= self._reader.first_position():
                    self._put_through(self._reader.boundary_before(first), last)
                    self._tidy()
                    logger.warning("%s lacked the events %d to %d, which were written again", self.target, first, last)
            except (Removed, CorruptData) as error:  # a base snapshot makes the later events restorable
                logger.warning("%s lacks the events %d to %d: %s", self.target, first, last, error)

    def advance_to_now(self) -> int:
        """Back up everything that is committed now and return the number of events written.

        Unlike `advance`, this waits for large transactions, which a node writes to its event log after acknowledging
        them. Raise BackupError if that takes longer than `BEHIND_SECONDS_MAX`, and ControlError if the tables have no
        event yet and no node can commit one.
        """
        try:
            position = fetch_position(self.directory)
        except ControlError:
            position = 0  # no node is running, so nothing is being committed
        count = self.advance_to(position)
        if self.newest is None and (first := self._reader.first_position()) > 1:
            # A new branch has tables but no event, and a backup cannot be restored without one.
            commit_nothing(self.directory)
            return self.advance_to(first)
        return count

    def advance_to(self, position: int) -> int:
        """Back up the journal at least up to a position that is committed, like `advance_to_now`."""
        count = self.advance()
        deadline = time.monotonic() + BEHIND_SECONDS_MAX
        while position > (self.newest.last if self.newest is not None else self._reader.first_position() - 1):
            if time.monotonic() > deadline:
                raise BackupError(
                    f"the journal's files have not reached position {position} in {BEHIND_SECONDS_MAX:g} s"
                )
            time.sleep(BEHIND_POLL_SECONDS)
            count += self.advance()
        return count

    # ---- where to resume ---------------------------------------------------------------------------------------------

    def refresh(self) -> None:
        """List the target again, and read back what its last writer may not have. Raises BackupError."""
        target, damaged = self.target, set[str]()
        for attempt in itertools.count():  # each one excludes an object
            if attempt < LISTINGS_MAX:  # it may only have been merged into another
                items = [item for folder in (EVENTS, BASES, RANGES) for item in target.items(folder)]
            self.listing = read_listing([item for item in items if item.name not in damaged])
            if not (found := self._find_damaged()):
                break
            damaged |= found
        self._intact &= {item.name for item in items}
        self._agree_on_recipients(items)
        self._require_one_history()
        self.kms_keys = target.kms_keys() if kms_key_of(self.directory) else ()
        self.is_readable = bool(self.kms_keys) or not target.recipients
        self.listed_at, self.has_written = time.monotonic(), False
        self._gaps = gaps(self.listing.segments)
        if not self.is_passive:
            self._tidy()

    def _require_one_history(self) -> None:
        """Raise OtherHistory if overlapping segments show that a copy of the data directory writes here too."""
        segments, first, place = self.listing.segments, self._reader.first_position(), None
        ends = [each.last for each in superfluous(segments)]
        for each in sorted(segments, key=lambda each: each.last) if ends else ():
            if each.last >= first and any(each.first <= end <= each.last for end in ends):
                self._has_end_of(each, place := self._reader.boundary_before(each.last + 1, place))

    def _find_damaged(self) -> set[str]:
        """Check the newest objects, and the segments that replace others. Delete those that can be written again."""
        segments, first = self.listing.segments, self._reader.first_position()
        ends = [each.last for each in (self.newest, *superfluous(segments)) if each is not None]
        names = {
            each.name: each.first >= first for each in segments if any(each.first <= end <= each.last for end in ends)
        }
        names |= {base.manifest: True for base in self.listing.bases[-1:]}
        damaged = {name for name in names.keys() - self._intact if not self.target.is_intact(name)}
        self._intact |= names.keys() - damaged
        if not self.is_passive:
            self.target.remove([name for name in damaged if names[name]])
        return damaged

    def confirm_history(self) -> bool:
        """Return False while the target is ahead of the journal. Raise OtherHistory if they have different events."""
        if (newest := self.newest) is not None and newest != self._confirmed:
            if newest.last + 1 >= self._reader.first_position() and self._begin() is None:
                return False
            self._confirmed = newest
        return True

    def _begin(self) -> RecordBoundary | None:
        """Return the point in the journal at which the backup resumes.

        Return None if the target is ahead of this node's journal because another member wrote to it first.
        """
        newest, first = self.newest, self._reader.first_position()
        if newest is None:
            return self._reader.boundary_before(first)
        if newest.last + 1 < first:
            logger.warning(
                (
                    "events %d to %d were removed from the journal before they were backed up: no point between %s and "
                    "the next base snapshot can be restored"
                ),
                newest.last + 1,
                first - 1,
                exact_time(newest.commit_ts),
            )
            return self._reader.boundary_before(first)
        place = self._place
        if place is None or place.position != newest.last:
            place = self._place = self._reader.boundary_before(newest.last + 1, place)
        if not self._has_end_of(newest, place):
            if not self._is_known:
                raise BackupError(
                    f"{self.directory} ends at position {place.position}, and the backup at {newest.last}: start the "
                    "node, so that it can confirm that this is the same database"
                )
            return None
        return place

    def _has_end_of(self, segment: Segment, place: RecordBoundary) -> bool:
        """Check whether the journal has reached a segment's last event. Raise OtherHistory if it has another one."""
        own = self._hash_at(place, segment.last)
        if own is not None and short_hash(own) != segment.after:
            raise OtherHistory(
                f"{self.target} and the journal have different events at position {segment.last}: the target holds "
                "the backup of another database"
            )
        return own is not None

    def _hash_at(self, place: RecordBoundary, position: int) -> bytes | None:
        """Return the hash of an event at or after `place`. Each member groups events into records differently."""
        if place.position == position:
            return place.hash
        for found in self._reader.read(place):
            if found.place.position >= position:
                hashes = [own for own, _ in bodies_of(str(self.directory), found.record)]
                return hashes[position - found.place.position - 1]
        return None

    def _put(self, segment: Segment, begin: RecordBoundary, end: RecordBoundary) -> None:
        self._require_timeline()
        self._agree_on_recipients(())  # another member may have enabled encryption, or the target may be gone
        target = self.target
        try:
            name = target.put_checked(segment_stem(segment), target.suffix, segment_bytes(self._reader, begin, end))
        except Missing:  # another writer may have replaced it already
            self.refresh()
            if not any(each.first <= segment.first and segment.last <= each.last for each in self.listing.segments):
                raise
            return
        self._intact.add(name)
        self.has_written = True
        segment = segment._replace(name=name)
        self.listing.segments[:] = [each for each in self.listing.segments if each.name != segment.name] + [segment]

    # ---- merging segments --------------------------------------------------------------------------------------------

    def _merge(self) -> None:
        """Replace runs of small segments with one larger segment, reread from the journal if it still has them."""
        while run := mergeable(self.listing.segments):
            first, last = run[0].first, run[-1].last
            try:
                place = self._places.get(first) or self._reader.boundary_before(first)
                if place.position != first - 1 or short_hash(place.hash) != run[0].before:
                    return  # another member started this segment at a different record boundary
                found = next_segment(self._reader, place, through=last)
            except Removed:
                return
            if found is None or found[0].last != last:
                return
            self._put(found[0], place, found[1])
            self._tidy()

    def supersede_older_segments(self) -> list[Segment]:
        """Return the segments that begin before the journal does, after writing their other events to new segments."""
        self.refresh()
        place = self._reader.boundary_before(self._reader.first_position())
        older = [segment for segment in self.listing.segments if segment.first <= place.position]
        self._put_through(place, max([segment.last for segment in older], default=0))
        return older

    def _put_through(self, place: RecordBoundary, last: int) -> None:
        while place.position < last:
            found = next_segment(self._reader, place)
            if found is None:
                raise BackupError(f"the journal of {self.directory} has not reached position {last}")
            self._put(found[0], place, found[1])
            place = found[1]

    def _tidy(self) -> None:
        """Delete segments that are contained in others, including those left by an interrupted backup."""
        segments = self.listing.segments
        gone = set(superfluous(segments))
        self.target.remove([segment.name for segment in gone])
        segments[:] = [segment for segment in segments if segment not in gone]
        known = {segment.first for segment in segments}
        self._places = {first: place for first, place in self._places.items() if first in known}

    # ---- base snapshots ----------------------------------------------------------------------------------------------

    @property
    def is_restorable(self) -> bool:
        """Check whether the backup's newest event can be restored, or it has no events."""
        try:
            if self.newest is not None:
                plan(self.listing, RestorePoint(), is_recent=True, is_witness=False)
        except Unreachable:
            return False
        return True

    @property
    def base_is_due(self) -> bool:
        """Check whether the backup needs a new base snapshot (a copy of the tables).

        It does if the newest event cannot be reached by replay from the latest snapshot or from position 1, or if the
        events since that snapshot take more bytes than both the snapshot and `BASE_BYTES_MIN`. A member without tables
        needs one by range, because no node may have room for a whole one.
        """
        newest = self.newest
        if newest is None:
            return False
        base = max(self.listing.bases, default=None)
        chain = chain_to(self.listing.segments, newest.last)
        if chain[0].first > 1 and (base is None or base.oldest < chain[0].first - 1):
            return True
        begun = max([begun_ns(each.manifest) for each in self.listing.bases], default=0)
        if begun < self.base_after_ns <= time.time_ns() or (self._is_partial and not (base and base.is_by_range)):
            return True
        position, base_bytes = (base.position, base.byte_count) if base is not None else (0, 0)
        behind = sum([segment.byte_count for segment in chain if segment.last > position])
        return behind > max(BASE_BYTES_MIN, base_bytes)

    def take_due_base(self, between: Callable[[], object] = lambda: None) -> None:
        """Take a base snapshot like `take_base` if one is due, or finish the one that was interrupted.

        The finished parts are noted in the data directory, because a writer may be unable to decrypt their bounds.
        That file's lock makes a command wait while the node takes the same snapshot.
        """
        if not self.base_is_due:
            return
        path = self.directory / f"backup-{short_hash(hashlib.sha256(os.fsencode(str(self.target))).digest())}.parts"
        with open(
            path, "a+b", buffering=0, opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW, 0o600)
        ) as notes:
            fcntl.flock(notes, fcntl.LOCK_EX)
            try:
                self.refresh()
                if self.base_is_due:
                    self.take_base(between, notes)
                path.unlink(missing_ok=True)
            finally:
                fcntl.flock(notes, fcntl.LOCK_UN)  # a forked worker may keep the file open

    def take_base(self, between: Callable[[], object] = lambda: None, notes: BinaryIO | None = None) -> Base:
        """Copy a checkpoint of the tables to the target as a new base snapshot.

        Args:
            between: Called after each range. Unless another thread does so, it should back up the new events, which a
                restore needs and the journal may soon remove.
            notes: The file in which the finished parts are noted, one on each line.

        Raises:
            ControlError: No node is running in the directory, or the node is a witness.
            CorruptData: The tables are damaged.
            BackupError: The target cannot be written, or a range cannot be copied.
        """
        with keep_awake(self.directory):
            with borrow_checkpoint(self.directory) as path:
                if not read_control_file(self.directory).is_partial:
                    return self.put_base(path)
                locate(self.directory, FIRST_KEY)  # without ranges, write nothing
                files = FileUploader(self.target)
                if not (parts := self._finished_parts(notes) if notes else []):
                    folder = f"{RANGES}/{time.time_ns():019d}"
                    parts = [Part(*SYSTEM_KEYS, self._put_files(files, path, read_through(path, SYSTEM_KEYS), folder))]
            return self._put_ranges(files, parts, between, notes)

    def put_base(self, path: Path) -> Base:
        """Copy the closed storage view at `path` to the target as a base snapshot. Raise CorruptData or BackupError."""
        base = self._put_files(FileUploader(self.target), path, read_through(path, ALL_KEYS))
        if not remove_incomplete(self.target, base.folder):
            raise BackupError(f"files of {self.target}/{base.folder} were deleted while it was written")
        return self._add_base(base)

    def _add_base(self, base: Base) -> Base:
        logger.info("took a base snapshot at position %d, %d bytes", base.position, base.byte_count)
        self.listing.bases.append(base)
        return base

    def _finished_parts(self, notes: BinaryIO) -> list[Part]:
        """Return the noted parts that the target still has, unless they are too old to be of use."""
        notes.seek(0)
        parts, stored = [], set(list_manifests(self.target, RANGES))
        after_ns = max([self.base_after_ns, *[begun_ns(base.manifest) for base in self.listing.bases]])
        first = chain_to(self.listing.segments, self.newest.last)[0].first if self.newest else 1
        with suppress(msgspec.DecodeError):  # a crash has cut the last line
            for line in notes.read().splitlines():
                base = (part := msgspec.json.decode(line, type=Part)).base
                if (
                    base.manifest not in stored
                    or begun_ns(group_of(base.manifest)) <= after_ns
                    or base.position < first - 1
                ):
                    break
                parts.append(part)
        return parts

    def _put_ranges(
        self, files: FileUploader, parts: list[Part], between: Callable[[], object], notes: BinaryIO | None
    ) -> Base:
        """Add the remaining ranges to `parts`, which has the system keys, and complete the base snapshot."""
        oldest, folder = parts[0].base.position, group_of(parts[0].base.manifest)
        encode_lines = msgspec.json.Encoder().encode_lines
        if notes:
            notes.truncate(0)
            notes.write(encode_lines(parts))
        with scratch_directory(self.directory) as scratch:
            path = scratch / "range"
            while (low := parts[-1].high) < END_KEY:
                with closing(copy_range(self.directory, low, path, oldest)) as view:
                    high, frontier = view.bounds.high, view.frontier
                parts.append(Part(low, high, self._put_files(files, path, frontier, folder)))
                if notes:
                    notes.write(encode_lines(parts[-1:]))
                self.copied_range_count = len(parts) - 1
                between()
        stored = set(remove_incomplete(self.target, folder))
        if not all(part.base.manifest in stored for part in parts):
            raise BackupError(f"parts of {self.target}/{folder} were deleted while it was written")
        position, commit_ts = max([part.base for part in parts])[:2]
        stem = f"{folder}/{oldest:016d}-{position:016d}-{commit_ts:016d}-{len(stored)}"
        manifest = self.target.put_checked(stem, self.target.suffix, [msgspec.json.encode(list_of(parts))])
        byte_count = sum([part.base.byte_count for part in parts])
        return self._add_base(Base(position, commit_ts, folder, manifest, byte_count, position - oldest))

    def _put_files(self, files: FileUploader, path: Path, frontier: Frontier, part_of: str = "") -> Base:
        """Write the files of a closed storage view and their manifest: a whole base snapshot, or a part of one."""
        position, commit_ts, _ = frontier
        folder = f"{part_of}-{time.time_ns():019d}" if part_of else base_folder(position, commit_ts, time.time_ns())
        self._require_timeline()
        self._agree_on_recipients(())
        return Base(position, commit_ts, folder, *files.put_view(path, folder))


def read_through(path: Path, bounds: Bounds) -> Frontier:
    """Read a closed storage view of these keys once, so that corruption is not backed up. Return its frontier."""
    with closing(StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES)) as view:
        for _ in paced(contents(view)):
            pass
        return view.frontier


def mergeable(segments: Sequence[Segment]) -> list[Segment]:
    """Return the newest backup segments if they should be merged into one, otherwise [].

    They should if there are at least `MERGED_MIN` contiguous ones that total at most `BYTES_MAX`, and the oldest is no
    larger than the others together. They are returned oldest first. With this policy each event is rewritten only a few
    times, and the number of segments grows logarithmically with their total size.
    """
    run: list[Segment] = []
    byte_count = 0
    for segment in sorted(segments, key=lambda segment: (segment.last, -segment.first), reverse=True):
        if run and segment.last >= run[0].first:
            continue  # overlaps a segment written by another member
        if run and segment.last != run[0].first - 1:
            return []
        if byte_count + segment.byte_count > BYTES_MAX:
            return []
        run.insert(0, segment)
        if len(run) >= MERGED_MIN and segment.byte_count <= byte_count:
            return run
        byte_count += segment.byte_count
    return []


def read_mark(target: EncryptingTarget) -> Mark | None:
    """Return the target's backup marker, or None if the target is empty.

    Raises:
        BackupError: The target contains something other than a backup, or the marker is damaged.
    """
    items = target.items("")
    if not items:
        return None
    if MARK not in [item.name for item in items]:
        raise BackupError(f"{target} holds {items[0].name} but is not a Boreal backup ({MARK} is missing)")
    return _decode_mark(target)


def require_mark(target: EncryptingTarget) -> Mark:
    """Return the mark of a target that must hold a backup, or raise BackupError."""
    if (mark := read_mark(target)) is not None:
        return mark
    raise BackupError(
        f"{target} holds no backup; check the path and your access to it, or run `boreal data backup TARGET`"
    )


def _put_mark(target: EncryptingTarget, mark: Mark) -> None:
    target.put(MARK, [msgspec.json.format(msgspec.json.encode(mark.with_checksum()))])


def _decode_mark(target: EncryptingTarget) -> Mark:
    try:
        mark = msgspec.json.decode(target.read(MARK), type=Mark)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise BackupError(
            f"{target}/{MARK} is damaged: {error}; use another copy of the backup, or start a new target"
        ) from error
    if mark.sha256 and mark != mark.with_checksum():
        raise BackupError(f"{target}/{MARK} is damaged: checksum mismatch")
    if not 1 <= mark.format <= FORMAT:
        raise BackupError(f"{target}/{MARK}: unsupported format {mark.format}, expected {FORMAT}")
    return mark
