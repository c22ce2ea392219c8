"""Maintenance of an existing backup: listing restorable ranges, verifying, and pruning old objects."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from deploy.server.admin.api import fetch_position
from deploy.server.backup.checks import read_check, record_damage
from deploy.server.backup.create import BackupWriter, require_mark
from deploy.server.backup.encryption import SUFFIX, EncryptingTarget
from deploy.server.backup.listing import (
    AHEAD_NS_MAX,
    EVENTS,
    RANGES,
    Base,
    Listing,
    Segment,
    begun_ns,
    chain_to,
    group_of,
    listed_bytes,
    read_listing,
)
from deploy.server.backup.manifests import is_base_intact, remove_incomplete, remove_unused, unused_files
from deploy.server.backup.parts import read_parts
from deploy.server.backup.prefetch import open_segments, read_base
from deploy.server.backup.segments import verified_bodies
from deploy.server.backup.target import BackupError, Missing, Unreadable
from journal.errors import CorruptData
from journal.process_time import expiry_time
from journal.trusted_time import EXPIRY_WAIT_US_MAX

logger = logging.getLogger(__name__)

REMAINS_SECONDS = 24 * 3600.0
"""A base snapshot that has no manifest this long after it, or its newest part, was begun is considered abandoned."""
GRACE_SECONDS = 24 * 3600.0
"""A younger file is kept although no manifest names it, because its writer may still be at work."""


class Span(NamedTuple):
    """A range in which every point can be restored, as positions and as commit timestamps (µs)."""

    first: int
    last: int
    since_us: int
    through_us: int


def read_backup(target: EncryptingTarget) -> Listing:
    """List the contents of a backup. Raise BackupError if the target holds no backup."""
    require_mark(target)
    return read_listing(target.items(""))


def encryption_state(listing: Listing) -> tuple[int, int]:
    """Count the objects that may hold rows as (encrypted, unencrypted)."""
    names = [each.name for each in listing.segments] + [each.name for each in listing.remains + listing.files]
    names = [name for name in names + [base.manifest for base in listing.bases] if not listed_bytes(name)]
    encrypted_count = sum(name.endswith(SUFFIX) for name in names)
    return encrypted_count, len(names) - encrypted_count


def spans(listing: Listing) -> list[Span]:
    """Return the restorable ranges, oldest first. There are several if the backup has gaps."""
    found: list[Span] = []
    segments, bases = listing.segments, listing.bases
    last = max([segment.last for segment in segments], default=0)
    while chain := chain_to(segments, last):
        first, end = chain[0].first, chain[-1]
        base = min([base for base in bases if first - 1 <= base.oldest and base.position <= end.last], default=None)
        if first == 1:
            found.insert(0, Span(1, end.last, 0, end.commit_ts))
        elif base is not None:
            found.insert(0, Span(base.position, end.last, base.commit_ts, end.commit_ts))
        last = max([segment.last for segment in segments if segment.last < first], default=0)
    return found


def describe_unrestorable_end(listing: Listing) -> str:
    """Return a message if the backup's newest transactions cannot be restored, or else ""."""
    # A base snapshot may be a few seconds ahead of the segments.
    ends = [listing.end.last] if listing.end else [each.position for each in listing.bases]
    last, reached = max(ends, default=0), max([span.last for span in spans(listing)], default=0)
    if reached == last:
        return ""
    return f"positions {reached + 1} to {last} cannot be restored, because events or a base snapshot are missing"


def verify(target: EncryptingTarget, progress: Callable[[str, int, int], None]) -> Listing:
    """Verify the whole backup and return its listing.

    Every event is checked by its record's CRC and the hash chain, and every base snapshot file by its SHA-256.

    Args:
        progress: Called with ("events" or "tables", amount done, total amount).

    Raises:
        CorruptData, BackupError: An object is damaged or unreadable, or events are missing. The message names the first
            such object or gap.
    """
    proven: set[str] = set()
    while True:
        # A concurrent backup may delete a segment after merging it into another one.
        listing = read_backup(target)
        segments = [segment for segment in listing.segments if segment.name not in proven]
        try:
            _verify_segments(target, segments, proven, progress)
            break
        except Missing:
            listed = {item.name for item in target.items(EVENTS)}
            if all(listed.issuperset(segment.objects) for segment in segments):
                raise
    for base in listing.bases:
        for each in [part.base for part in read_parts(target, base)] if base.is_by_range else [base]:
            read_base(target, each, None, progress, proven)
    for earlier, later in pairwise(spans(listing)):
        raise CorruptData(f"{target} lacks events between positions {earlier.last} and {later.first}")
    if problem := describe_unrestorable_end(listing):
        raise CorruptData(f"{target}: {problem}")
    return listing


def _verify_segments(
    target: EncryptingTarget,
    segments: list[Segment],
    proven: set[str],
    progress: Callable[[str, int, int], None],
) -> None:
    done, total = 0, sum([segment.byte_count for segment in segments])
    with open_segments(target, segments, None) as streams:
        for segment, stream in streams:
            for _ in verified_bodies(segment, stream, f"{target}/{segment.name}"):
                pass
            proven.add(segment.name)
            done += segment.byte_count
            progress("events", done, total)


def expire(target: EncryptingTarget, keep_us: int) -> tuple[list[Base], list[Segment]]:
    """Delete the objects that are needed only to restore to times before `keep_us`.

    Later restore points need the newest sound base snapshot at or before `keep_us`, which is read back first, and
    everything after it. Without such a snapshot, only abandoned snapshot files are deleted. Base snapshots are deleted
    first and then segments, each oldest first, so that the remainder is restorable wherever the deletion is
    interrupted. Files go last, if no remaining manifest names them. Those since the newest base snapshot stay, so that
    the next one can resume.

    Args:
        keep_us: Commit timestamp in microseconds since the Unix epoch.

    Returns:
        (deleted base snapshots, deleted segments).

    Raises:
        BackupError: The target cannot be written.
    """
    require_mark(target)
    with suppress(Unreadable):  # such a manifest must still expire, and `remove_unused` reports it until then
        remove_incomplete(target)
    listing = read_listing(target.items(""), read_check(target).damaged | target.damaged)
    _remove_remains(target, listing)
    removed = _remove_older(target, listing, keep_us)
    newest_ns = max([begun_ns(base.manifest) for base in listing.bases], default=0)
    remove_unused(target, min(newest_ns, _ago_ns(GRACE_SECONDS)))
    return removed


def _ago_ns(seconds: float) -> int:
    """Return a past Unix time to compare with `begun_ns`. That is by a host's clock, which may also be behind."""
    return min(time.time_ns(), round(expiry_time() * 1e9)) - round(seconds * 1e9)


def reached_us(listing: Listing, keep_us: int) -> int:
    """Return a time (µs) that has passed according to a backup, for a command that has only its own host's clock.

    The timestamps may be from the same clock, which a node accepts after a reboot. Like that node's expiry, the result
    therefore follows a long step only after it has lasted.

    Args:
        keep_us: The retention period. With 0, no clock matters.
    """
    timestamps = [each.commit_ts for each in listing.segments] + [each.commit_ts for each in listing.bases]
    newest_us = max(timestamps, default=0)
    if keep_us and (lasting := [each for each in timestamps if each <= newest_us - EXPIRY_WAIT_US_MAX]):
        newest_us = max(lasting) + EXPIRY_WAIT_US_MAX
    for first_us, last_us in sorted(listing.wrong_times, reverse=True):
        if first_us < newest_us <= last_us + EXPIRY_WAIT_US_MAX:
            newest_us = first_us
    return newest_us


def _remove_older(target: EncryptingTarget, listing: Listing, keep_us: int) -> tuple[list[Base], list[Segment]]:
    before = [base for base in listing.bases if base.commit_ts <= keep_us]
    while before:
        kept = before.pop()
        if not _is_complete(kept, listing.segments):
            continue
        # Keep the base snapshot's last event, so that the hash chain value before the next event is known.
        oldest = min([base.oldest for base in listing.bases[len(before) :]])
        segments = [segment for segment in (*listing.segments, *listing.spare) if segment.last < oldest]
        bases = before + [base for base in listing.damaged_bases if base.position < kept.position]
        if not bases and not segments:
            break
        target.require_deletion()
        spread = [each for each in chain_to(listing.segments, kept.position) if kept.spread and each.last > kept.oldest]
        names = [name for segment in spread for name in segment.objects]
        if not (is_base_intact(target, kept) and all(map(target.is_intact, names))):
            logger.error("%s/%s is damaged, so it does not replace older objects", target, kept.folder)
            record_damage(target)
            continue
        for base in bases:
            remove_base(target, base)
        target.remove([name for segment in sorted(segments) for name in segment.objects[::-1]])
        return bases, segments
    return [], []


def predates_erasure(target: EncryptingTarget, position: int, finished_us: int) -> bool:
    """Check whether a backup may hold erased values.

    Args:
        position: Where the journal begins after the erasure.
        finished_us: When the last node finished. Earlier base snapshots may have the values in any of their files.
    """
    listing = read_backup(target)
    names = [base.manifest for base in listing.bases] + [item.name for item in listing.remains]
    names += unused_files(target, 1 << 63)
    is_older = any(segment.first < position for segment in (*listing.segments, *listing.spare))
    is_older |= any(base.oldest < position - 1 for base in listing.bases)

    # The names have the time of their writer's clock. One in the future may be of any age.
    latest_ns = max(time.time_ns(), finished_us * 1000) + AHEAD_NS_MAX
    return is_older or not all(finished_us * 1000 <= begun_ns(name) <= latest_ns for name in names)


def expire_erased(target: EncryptingTarget, directory: Path) -> Base:
    """Take a base snapshot from a member that has finished an erasure, and delete what may hold erased values.

    The backup is restorable wherever this is interrupted. Afterward, the new base snapshot is its earliest point.

    Raises:
        BackupError, ControlError, CorruptData: As for `BackupWriter.take_base`.
    """
    writer = BackupWriter(target, directory)
    earlier = {item.name for item in target.items("")}  # the times in the names may be from wrong clocks
    writer.advance_to_now()
    new = writer.take_base(writer.advance)
    writer.advance_to(max(new.position, fetch_position(directory)))
    segments, listing = writer.supersede_older_segments(), read_backup(target)
    older = [name for segment in segments for name in segment.objects[::-1]]
    unwanted = set(older) | target.damaged
    kept = [segment for segment in listing.segments if unwanted.isdisjoint(segment.objects)]
    if not _is_complete(new, kept) or not chain_to(kept, new.position):
        raise BackupError(f"{target} lacks the events of its new base snapshot, so nothing was deleted; try again")
    folders = set(map(group_of, earlier))
    for base in listing.bases:
        if base.folder in folders:
            remove_base(target, base)
    target.remove([item.name for item in listing.remains if item.name in earlier])
    target.remove(older)
    if names := earlier.intersection(unused_files(target, 1 << 63)):
        target.remove(sorted(names))
        remove_incomplete(target)
    return new


def remove_base(target: EncryptingTarget, base: Base) -> None:
    """Delete the manifests of a base snapshot, but not the files that it shares. Raises BackupError."""
    items = target.items(RANGES if base.is_by_range else base.folder)
    files = [item.name for item in items if group_of(item.name) == base.folder and item.name != base.manifest]
    target.remove([base.manifest, *files])


def _is_complete(base: Base, segments: list[Segment]) -> bool:
    """Check whether the backup has the events that bring all parts of a base snapshot to the same position."""
    chain = chain_to(segments, base.position)
    return not base.spread or (bool(chain) and chain[0].first <= base.oldest + 1)


def _remove_remains(target: EncryptingTarget, listing: Listing) -> None:
    """Delete the files of abandoned base snapshots."""
    old_ns = _ago_ns(REMAINS_SECONDS)
    growing = {group_of(item.name) for item in listing.remains if begun_ns(item.name) >= old_ns}
    target.remove([item.name for item in listing.remains if group_of(item.name) not in growing])
