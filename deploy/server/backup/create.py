"""Takes backups by repeatedly writing a node's new journal events to the target.

    journal ──new events──▶ a segment ──▶ eight small segments are merged into a larger one ──▶ …
    tables  ──checkpoint, once the segments after the last base snapshot outgrow it──▶ a base snapshot

A member without tables lends a checkpoint of the system keys. The storage nodes then upload the ranges, each at a
position of its own (`deploy.server.backup.range_uploads`).

Progress is recorded in the target, so the next backup process, on any member, continues where the target ends. A
segment is deleted only when another one contains all its events, and a base snapshot counts only once its manifest,
which is written last, exists. The backup is therefore always usable, and a crash leaves nothing to repair.

Every object is read back. A writer may be killed before that, so the next one reads the newest objects again. An object
that is known to be damaged counts as missing, so the writer replaces it like any other loss.

Merging and deleting (`BackupWriter.tidy`) are optional. They may fail for good, and may run in another thread.
"""

from __future__ import annotations

import fcntl
import hashlib
import itertools
import logging
import os
import threading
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
    fetch_journal_state,
    fetch_position,
    keep_awake,
    read_control_file,
)
from deploy.server.backup.account_key import account_key_of, current_recipients
from deploy.server.backup.checks import Check, read_check
from deploy.server.backup.encryption import KEYS, SUFFIX, EncryptingTarget
from deploy.server.backup.journal_reader import BEHIND_SECONDS_MAX, JournalReader, RecordBoundary
from deploy.server.backup.listing import (
    AHEAD_NS_MAX,
    BASES,
    EVENTS,
    MARK,
    RANGES,
    TIMES,
    Base,
    Listing,
    Segment,
    base_folder,
    begun_ns,
    chain_to,
    covers,
    exact_time,
    group_of,
    lost_events,
    read_listing,
    short_hash,
    superfluous,
)
from deploy.server.backup.manifests import FileUploader, put_manifest, remove_incomplete
from deploy.server.backup.parts import Part, in_key_order, list_of
from deploy.server.backup.planning import RestorePoint, plan
from deploy.server.backup.range_copies import locate, open_checked
from deploy.server.backup.range_uploads import RangeUploads
from deploy.server.backup.segments import BYTES_MAX, next_segment, put_segment, segment_bytes
from deploy.server.backup.target import (
    BackupError,
    Item,
    Missing,
    NoPath,
    OtherHistory,
    OtherRecipients,
    Removed,
    Unreadable,
)
from deploy.server.data.wrong_times import load_wrong_times
from deploy.server.keys.directory import kms_key_of
from frontend.services.node_leases import is_lease_key
from journal.errors import BorealError, CorruptData
from journal.event import decode_event
from journal.log.event_records import bodies_of
from journal.log.timelines import Timelines
from journal.process_time import trusted_time
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS, Bounds
from storage.ranges.range_map import FIRST_KEY
from storage.view import Frontier

logger = logging.getLogger(__name__)

FORMAT = 2
MERGED_MIN = 8
LISTINGS_MAX = 3
BEHIND_POLL_SECONDS = 0.1
RELIST_SECONDS = 60.0
"""Interval between listings of the target, which pick up objects written by other members."""
BASE_BYTES_MIN = 64 << 20
"""Below this many bytes of new events, replaying them is as fast as copying a new base snapshot."""
KEEP_SHARE = 0.25
"""Events expire only up to a base snapshot, so one is due after this share of the retention period."""
TIDY_RETRY_SECONDS = (10.0, 600.0)
"""The (first, longest) pause after merging or deleting has failed."""
OVERLAPS_MAX = 32
"""How many of the newest replaced segments are compared with the journal. A target may be unable to delete any."""
SECONDS_PER_1000_OBJECTS = 6
"""A target with many segments is listed less often, by this much."""
LEASES_US_MAX = 1_800_000_000
"""How long the upload of events that only renew the gateways' leases is deferred."""


class Mark(msgspec.Struct, forbid_unknown_fields=True):
    """The marker object that identifies a target as a Boreal backup.

    Attributes:
        recipients: Public keys that every new object must be encrypted to (see `current_recipients`). Empty means
            no encryption.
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
        is_readable: The target is not encrypted, has its key wrapped by a KMS, or is encrypted to the account's key.
        base_after_ns: A base snapshot is due unless one was begun after this Unix time.
        range_progress: The progress of a base snapshot by range.
        has_written: It has written a segment since it last listed the target.
        listing: The target's sound objects, without the segments that others replace.
        check: The result of the target's latest scrub.
        keep_seconds: The retention period, or 0 if nothing expires.
        tidies_itself: Whether `advance` calls `tidy`. Otherwise another thread should.
        warning: Why the latest `tidy` has failed, or "".

    Raises:
        BackupError: The target contains other data, or the directory has no journal.
    """

    def __init__(self, target: EncryptingTarget, directory: Path, *, is_passive: bool = False) -> None:
        self.is_passive = is_passive
        self.base_after_ns, self.range_progress = 0, ""
        self._given_recipients = target.recipients
        self.listing, self.check = Listing([], []), Check()
        self.keep_seconds, self.tidies_itself, self.warning = 0.0, True, ""
        self._lock = threading.Lock()  # for changes of `listing`, `_replaced` and `_places`
        self._replaced: list[Segment] = []  # the segments that others contain, and `Listing.spare`
        self._tidy_at, self._tidy_seconds = 0.0, TIDY_RETRY_SECONDS[0]
        self._delete_at = 0.0
        self._confirmed: Segment | None = None
        self._is_partial = False
        self._gaps: list[tuple[int, int]] = []
        self._wrong_times: list[tuple[int, int]] = []
        self.target = target
        target.folder = directory
        self.directory = directory
        self._reader = JournalReader(directory)
        self._places: dict[int, RecordBoundary] = {}  # start of each segment written by this process
        self._place: RecordBoundary | None = None  # at or just before the end of the target
        self._is_known = True  # whether a running node confirmed that the target belongs to this database
        self._lost_through = 0
        self._agree_on_database()
        self.skip_lost_events()
        mark = decode_mark(target)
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
            # The marker is complete from the start, because the target may forbid overwriting it.
            recipients = self.target.recipients
            if not recipients and (uri := kms_key_of(self.directory)):
                recipients = (self.target.add_kms_key(uri),)
            recipients = recipients or self._default_recipients()
            _put_mark(self.target, Mark(FORMAT, database, recipients, self._reader.timelines()))
        elif mark.database != database:
            raise OtherHistory(
                f"{self.target} holds the backup of {mark.database!r}, but this database is {database!r}: it needs a "
                "target of its own, even if it was restored from that backup"
            )

    def skip_lost_events(self) -> None:
        """Ask the node which events it has failed to repair. They then count as removed, so a base snapshot follows."""
        with suppress(ControlError):  # without the node's word, damage remains an error
            state = fetch_journal_state(self.directory)
            if state.lost_through >= state.position > 0 and not self.is_passive:
                commit_nothing(self.directory)  # a backup cannot continue without a later event
            self._reader.skip_through(state.lost_through)
            self._lost_through = state.lost_through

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

        An encrypted data directory gets no plain backup: without other keys, its KMS key wraps a new one. A fleet's
        default keys come last, and give place to either kind later, because those keep the fleet's own key out.

        Raises:
            OtherRecipients: The given keys differ from the recorded ones, or the target is encrypted and no keys are
                known.
            OtherHistory: The target has been replaced.
        """
        target, mark = self.target, decode_mark(self.target)
        if (mark.database, mark.timelines) != (self._database, self._timelines):
            raise OtherHistory(f"{target} has been replaced with the backup of another database")

        has_own_keys = bool(self._given_recipients or kms_key_of(self.directory))
        if has_own_keys and self._has_account_key(mark.recipients):
            if not self.is_passive:
                recipients = self._given_recipients or (target.add_kms_key(kms_key_of(self.directory)),)
                _put_mark(target, mark := msgspec.structs.replace(mark, recipients=recipients))
            target.recipients = mark.recipients
            return

        if mark.recipients and self._given_recipients not in ((), mark.recipients):
            raise OtherRecipients(
                f"{target} is encrypted to {', '.join(mark.recipients)}: give exactly these keys with --encrypt-to, "
                "or use a new target for other keys"
            )
        if mark.recipients or self.is_passive:
            target.recipients = current_recipients(self.directory, mark.recipients)
        elif target.recipients:
            _put_mark(target, msgspec.structs.replace(mark, recipients=target.recipients))
        elif not has_own_keys and (recipients := self._default_recipients()):
            _put_mark(target, msgspec.structs.replace(mark, recipients=recipients))
            target.recipients = recipients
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

    def _default_recipients(self) -> tuple[str, ...]:
        """Return the keys to which a fleet encrypts this backup if it has no others."""
        key = account_key_of(self.directory)
        return () if key is None else key.recipients_for(str(self.target))

    def _has_account_key(self, recipients: Sequence[str]) -> bool:
        key = account_key_of(self.directory) if recipients else None
        return key is not None and not key.secret_keys.keys().isdisjoint(recipients)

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
        if self.is_listing_older(RELIST_SECONDS):
            self.refresh()
        self.put_wrong_times()
        before = self.newest.last if self.newest is not None else 0
        count = self._put_until_damage() if before < self._lost_through else 0
        count += self._put_new_events()
        if self.tidies_itself:
            self.tidy()
        return count

    def _put_until_damage(self) -> int:
        """Write the sound events that precede the lost ones, and return their number."""
        self._reader.skip_through(0)
        try:
            return self._put_new_events()
        except (CorruptData, Removed) as error:
            logger.warning("the backup skips to position %d: %s", self._lost_through + 1, error)
            return 0
        finally:
            self._reader.skip_through(self._lost_through)

    def _put_new_events(self) -> int:
        count, place = 0, self._begin()
        while place is not None and (found := next_segment(self._reader, place)) is not None:
            segment, end = found
            self._put(segment, place, end)
            with self._lock:
                self._places[segment.first] = place
            self._place = place = end
            count += segment.last - segment.first + 1
            if segment.byte_count < BYTES_MAX // 2 and not self._is_large_event_at(place):
                break
        if place is not None:
            self.fill_gaps()
        return count

    def _is_large_event_at(self, place: RecordBoundary) -> bool:
        """Check whether an event with several parts follows, which may have ended the previous segment early."""
        found = next(self._reader.read(place), None)
        return found is not None and not found.is_whole

    def has_only_leases(self, position: int) -> bool:
        """Check whether the target lacks events, and may wait for them because they only renew the gateways' leases.

        Args:
            position: The journal's files must have been written at least this far.
        """
        newest, place, since_us = self.newest, self._place, 0
        if newest is None or place is None or place.position > newest.last:
            return False
        is_needed = any(base.position > newest.last for base in self.listing.bases)
        if is_needed or place.position + 1 < self._reader.first_position():
            return False
        for found in self._reader.read(place):
            for _, body in bodies_of(str(self.directory), found.record):
                if (event := decode_event(body, b"", b"")).position > newest.last:
                    since_us = since_us or event.commit_ts
                    is_lease = bool(event.writes) and all(is_lease_key(key) for key, _, _ in event.writes)
                    if not is_lease or event.commit_ts - since_us > LEASES_US_MAX:
                        return False
            place = found.place
        return bool(since_us) and place.position >= position

    def put_wrong_times(self) -> None:
        """Add the periods with wrong timestamps that the target lacks, so that a restore refuses a time in them."""
        if (periods := load_wrong_times(self.directory)) and periods != self._wrong_times:
            self._check_target()
            listed = read_listing(self.target.items(TIMES)).wrong_times
            for first_us, last_us in set(periods) - set(listed):
                self.target.put(f"{TIMES}/{first_us:016d}-{last_us:016d}", [])
            self._wrong_times = periods

    def fill_gaps(self) -> None:
        """Write again the events that the target has lost or damaged, as far as the journal still has them.

        The caller must have confirmed that both have the same history. Raises BackupError.
        """
        found, self._gaps = self._gaps, []
        for first, last in found:
            try:
                first = max(first, self._reader.first_position())
                if not covers(self.listing.segments, first, last):
                    self._put_through(self._reader.boundary_before(first), last)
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

    def is_listing_older(self, seconds: float) -> bool:
        """Check whether the target was last listed this long ago, and long enough for the number of its segments."""
        count = len(self.listing.segments) + len(self._replaced)
        return time.monotonic() - self.listed_at > max(seconds, count // 1000 * SECONDS_PER_1000_OBJECTS)

    def refresh(self) -> None:
        """List the target again, and read back what its last writer may not have. Raises BackupError."""
        target, earlier, excluded = self.target, set(self.listing.segments), set[str]()
        if self._lost_through:  # a copy may have been found since
            self.skip_lost_events()
        self.check = read_check(target)
        target.damaged |= self.check.damaged
        for attempt in itertools.count():  # each one excludes an object
            if attempt < LISTINGS_MAX:  # it may only have been merged into another
                items = [item for folder in (EVENTS, BASES, RANGES) for item in target.items(folder)]
            listing = read_listing([item for item in items if item.name not in excluded], target.damaged)
            if not (found := self._find_damaged(listing)):
                break
            excluded |= found - target.damaged
        target.intact &= {item.name for item in items}
        with self._lock:
            added = set(self.listing.segments) - earlier - set(listing.segments)  # by `tidy`, during the listing
            self._replaced = list(listing.spare)
            self._set_segments(listing, [*listing.segments, *added])
        self._agree_on_recipients(items)
        self._require_one_history()
        self.kms_keys = target.kms_keys() if kms_key_of(self.directory) else ()
        self.is_readable = bool(self.kms_keys) or not target.recipients or self._has_account_key(target.recipients)
        self.listed_at, self.has_written = time.monotonic(), False
        self._gaps, self._wrong_times = lost_events(self.listing), []  # the target may have lost those too

    def _set_segments(self, listing: Listing, segments: list[Segment]) -> None:
        """Replace `listing`, with those of the segments that no other contains. The caller holds the lock."""
        replaced = superfluous(segments)
        self._replaced += replaced
        self.listing = listing._replace(segments=sorted(set(segments) - set(replaced)))

    def _require_one_history(self) -> None:
        """Raise OtherHistory if overlapping segments show that a copy of the data directory writes here too."""
        first, place = self._reader.first_position(), None
        overlaps = sorted(set(self._replaced) - set(self.listing.spare), key=lambda each: each.last)[-OVERLAPS_MAX:]
        ends = [each.last for each in overlaps]
        for each in sorted([*self.listing.segments, *overlaps], key=lambda each: each.last):
            if each.last >= first and any(each.first <= end <= each.last for end in ends):
                self._has_end_of(each, place := self._reader.boundary_before(each.last + 1, place))

    def _find_damaged(self, listing: Listing) -> set[str]:
        """Return those of the newest objects that are damaged or missing. Only a segment's last chunk is unchecked."""
        last = max([each.last for each in listing.segments], default=0)
        names = {each.objects[-1] for each in listing.segments if each.last == last}
        names |= {base.manifest for base in listing.bases[-1:]}
        return {name for name in names - self.target.intact if not self.target.is_intact(name)}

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
        stored = [each.name for each in self.listing.spare if each.name not in self.target.damaged]
        try:
            segment = put_segment(self.target, segment, segment_bytes(self._reader, begin, end), stored)
        except Missing:  # another writer may have replaced it already
            self.refresh()
            if not covers(self.listing.segments, segment.first, segment.last):
                raise
            return
        self.has_written = True
        with self._lock:
            # The segment may have the name of an earlier one, or use its chunks.
            self._replaced = [each for each in self._replaced if each.name not in segment.objects]
            self._set_segments(self.listing, list({*self.listing.segments, segment}))

    # ---- merging and deleting segments -------------------------------------------------------------------------------

    @property
    def needs_tidying(self) -> bool:
        """Check whether `tidy` may have work to do now."""
        now = time.monotonic()
        return now >= self._tidy_at and bool(self._mergeable() or (self._replaced and now >= self._delete_at))

    def tidy(self) -> None:
        """Merge small segments, and delete those that others replace. A failure only sets `warning`."""
        if not self.needs_tidying:
            return
        try:
            self._merge()
        except (BorealError, OSError) as error:
            self._tidy_at = self._fail_tidying(f"could not merge small segments: {error}")
            return
        # Merging goes on without deletion, because a restore then still reads few objects.
        if time.monotonic() >= self._delete_at:
            try:
                self._delete_replaced()
                self.warning, self._tidy_seconds = "", TIDY_RETRY_SECONDS[0]
            except (BorealError, OSError) as error:
                self._delete_at = self._fail_tidying(f"could not delete old objects: {error}")

    def _fail_tidying(self, message: str) -> float:
        """Note a failure, and return the monotonic time of the next attempt."""
        if not self.warning:
            logger.warning("%s; new commits are still backed up", message)
        seconds = self._tidy_seconds
        self.warning, self._tidy_seconds = message, min(2 * seconds, TIDY_RETRY_SECONDS[1])
        return time.monotonic() + seconds

    def _mergeable(self) -> list[Segment]:
        """Return `mergeable` after the newest base snapshot, so that the segments before it can expire."""
        after = max([base.oldest for base in self.listing.bases], default=0)
        return mergeable([segment for segment in self.listing.segments if segment.first > after])

    def _merge(self) -> None:
        """Replace runs of small segments with one larger segment, reread from the journal if it still has them."""
        while run := self._mergeable():
            first, last = run[0].first, run[-1].last
            try:
                place = self._places.get(first) or self._reader.boundary_before(first)
                if place.position != first - 1 or short_hash(place.hash) != run[0].before:
                    return  # another member started this segment at a different record boundary
                found = next_segment(self._reader, place, through=last)
                if found is None or found[0].last != last:
                    return
                self._put(found[0], place, found[1])
            except Removed:
                return

    def _delete_replaced(self) -> None:
        """Delete the objects whose events are in segments that this process has read back."""
        with self._lock:
            segments, replaced = self.listing.segments, list(self._replaced)
            known = {segment.first for segment in segments}
            self._places = {first: place for first, place in self._places.items() if first in known}
        target, used = self.target, {name for segment in segments for name in segment.objects}
        for old in replaced:
            others = [each for each in segments if each.first <= old.last and old.first <= each.last]
            if not covers(others, old.first, old.last):
                continue
            if unread := {name for each in others for name in each.objects} - target.intact:
                target.require_deletion()
                if not all(map(target.is_intact, sorted(unread))):
                    self.listed_at = -RELIST_SECONDS  # the next listing brings the older segments back into use
                    return
            target.remove([name for name in old.objects[::-1] if name not in used])
        with self._lock:
            done = set(replaced)
            self._replaced = [each for each in self._replaced if each not in done]

    def supersede_older_segments(self) -> list[Segment]:
        """Return the segments that begin before the journal does, after writing their other events to new segments."""
        self.refresh()
        place = self._reader.boundary_before(self._reader.first_position())
        older = [segment for segment in (*self.listing.segments, *self._replaced) if segment.first <= place.position]
        self._put_through(place, max([segment.last for segment in older], default=0))
        return older

    def _put_through(self, place: RecordBoundary, last: int) -> None:
        while place.position < last:
            found = next_segment(self._reader, place, last)
            if found is None:
                raise BackupError(f"the journal of {self.directory} has not reached position {last}")
            self._put(found[0], place, found[1])
            place = found[1]

    # ---- base snapshots ----------------------------------------------------------------------------------------------

    @property
    def is_restorable(self) -> bool:
        """Check whether the backup's newest event can be restored, or it has no events."""
        try:
            if self.listing.end is not None:
                plan(self.listing, RestorePoint(), is_recent=True, is_witness=False)
        except NoPath:
            return False
        return True

    @property
    def base_is_due(self) -> bool:
        """Check whether the backup needs a new base snapshot (a copy of the tables).

        It does if the newest event cannot be reached by replay from the latest snapshot or from position 1, or if the
        events since that snapshot take more bytes than both the snapshot and `BASE_BYTES_MIN`. A member without tables
        needs one by range, because no node may have room for a whole one. The latest snapshot is also replaced if it is
        damaged, or so old that it keeps events from expiring.
        """
        newest = self.newest
        if newest is None:
            return False
        base = max(self.listing.bases, default=None)
        chain = chain_to(self.listing.segments, newest.last)
        if chain[0].first > 1 and (base is None or base.oldest < chain[0].first - 1):
            return True
        if self._needs_event or any(
            base is None or each.position > base.position for each in self.listing.damaged_bases
        ):
            return True
        is_requested = self._last_begun_ns < self.base_after_ns <= time.time_ns()
        if is_requested or (self._is_partial and not (base and base.is_by_range)):
            return True
        position, base_bytes = (base.position, base.byte_count) if base is not None else (0, 0)
        behind = sum([segment.byte_count for segment in chain if segment.last > position])
        return behind > max(BASE_BYTES_MIN, base_bytes)

    @property
    def _last_begun_ns(self) -> int:
        """Return when the latest base snapshot was begun, or 0. A name in the future is from a wrong clock."""
        times_ns, now_ns = [begun_ns(base.manifest) for base in self.listing.bases], time.time_ns()
        return max([each for each in times_ns if each <= now_ns + AHEAD_NS_MAX], default=0)

    @property
    def _needs_event(self) -> bool:
        """Check whether a base snapshot is due that needs an event of its own, in a new segment.

        The segment with that event stays as long as the snapshot does, so it should have no older history.
        """
        newest, end, base = self.newest, self.listing.end, max(self.listing.bases, default=None)
        if newest is None or end is None:
            return False
        if newest.last < end.last:  # the newest segment is damaged
            return end.last < self._reader.first_position()
        if not self.keep_seconds:
            return False
        # A commit that raced with the last snapshot may share its segment, and would stay for good on an idle node.
        if base is not None and (newest.last < base.position or newest.first == newest.last == base.position):
            return False
        since_us = (base or self.listing.segments[0]).commit_ts
        return trusted_time() - since_us / 1e6 > KEEP_SHARE * self.keep_seconds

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
                if self._needs_event:
                    commit_nothing(self.directory)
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
            notes: The file in which the finished parts are noted. Each line is a list, which release 0.2.0 cannot
                read: it would take the parts to be in key order.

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
        parts = []
        after_ns = max(self.base_after_ns, self._last_begun_ns)
        first = chain_to(self.listing.segments, self.newest.last)[0].first if self.newest else 1
        with suppress(msgspec.DecodeError):  # a crash has cut the last line
            for line in notes.read().splitlines():
                parts += msgspec.json.decode(line, type=list[Part])
        if not parts or begun_ns(group_of(parts[0].base.manifest)) <= after_ns or parts[0].base.position < first - 1:
            return []
        try:
            stored = set(remove_incomplete(self.target, group_of(parts[0].base.manifest)))
        except BackupError as error:  # a part that can be neither used nor deleted would fail every attempt
            logger.warning("beginning a new base snapshot instead of the interrupted one: %s", error)
            return []
        return [part for part in parts if part.base.manifest in stored] if parts[0].base.manifest in stored else []

    def _put_ranges(
        self, files: FileUploader, parts: list[Part], between: Callable[[], object], notes: BinaryIO | None
    ) -> Base:
        """Add the remaining ranges to `parts`, which has the system keys, and complete the base snapshot."""
        oldest, folder = parts[0].base.position, group_of(parts[0].base.manifest)
        if notes:
            notes.truncate(0)
            notes.write(msgspec.json.encode(parts) + b"\n")
        uploads = RangeUploads(self.target, self.directory, files, parts, self._check_target)
        with closing(uploads.run()) as uploaded:
            for part in uploaded:
                parts.append(part)
                if notes:
                    notes.write(msgspec.json.encode([part]) + b"\n")
                self.range_progress = uploads.progress
                between()
        parts, stored = in_key_order(parts), set(remove_incomplete(self.target, folder))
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
        self._check_target()
        return Base(position, commit_ts, folder, *put_manifest(self.target, folder, files.put_files(path)))

    def _check_target(self) -> None:
        self._require_timeline()
        self._agree_on_recipients(())


def read_through(path: Path, bounds: Bounds) -> Frontier:
    """Read a closed storage view of these keys once, so that corruption is not backed up. Return its frontier."""
    with closing(open_checked(path, bounds)) as view:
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
    try:
        return decode_mark(target)
    except Unreadable:
        items = [item for item in target.items("") if not item.name.startswith(f"{KEYS}/age1")]  # keys come first
    if not items:
        return None
    if MARK not in [item.name for item in items]:
        raise BackupError(f"{target} holds {items[0].name} but is not a Boreal backup ({MARK} is missing)")
    return decode_mark(target)


def require_mark(target: EncryptingTarget) -> Mark:
    """Return the mark of a target that must hold a backup, or raise BackupError."""
    if (mark := read_mark(target)) is not None:
        return mark
    raise BackupError(
        f"{target} holds no backup; check the path and your access to it, or run `boreal data backup TARGET`"
    )


def _put_mark(target: EncryptingTarget, mark: Mark) -> None:
    target.put(MARK, [msgspec.json.format(msgspec.json.encode(mark.with_checksum()))])


def decode_mark(target: EncryptingTarget) -> Mark:
    """Read the marker without listing the target. Raise BackupError if it and its copy are missing or damaged."""
    try:
        mark = _parse_mark(target, target.read(MARK))
    except Unreadable:
        if not (copy := read_check(target).mark):
            raise
        mark = _parse_mark(target, copy)
    if not 1 <= mark.format <= FORMAT:
        raise BackupError(f"{target}/{MARK}: unsupported format {mark.format}, expected {FORMAT}")
    return mark


def repair_mark(target: EncryptingTarget, mark: Mark) -> None:
    """Write the marker again if it is missing or damaged. A failure is only logged, because its copy will do."""
    try:
        _parse_mark(target, target.read(MARK))
    except Unreadable as damage:
        logger.warning("%s; writing it again", damage)
        try:
            _put_mark(target, mark)
        except BackupError as error:
            logger.warning("%s", error)


def _parse_mark(target: EncryptingTarget, content: bytes) -> Mark:
    try:
        mark = msgspec.json.decode(content, type=Mark)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Unreadable(
            f"{target}/{MARK} is damaged: {error}; use another copy of the backup, or start a new target"
        ) from error
    if mark.sha256 and mark != mark.with_checksum():
        raise Unreadable(f"{target}/{MARK} is damaged: checksum mismatch")
    return mark
