"""Selects the backup objects needed to restore to a given point in time."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from deploy.server.backup.listing import Base, Listing, Segment, chain_to, exact_time
from deploy.server.backup.target import BackupError, NoPath, Unreachable
from journal.trusted_time import Period
from storage.wrong_times import objection_to


class RestorePoint(NamedTuple):
    """The point up to which to restore: a position or a commit timestamp (µs). The default includes everything."""

    position: int = 1 << 62
    commit_ts: int = 1 << 62

    def includes(self, position: int, commit_ts: int) -> bool:
        """Check whether an event is at or before this restore point."""
        return position <= self.position and commit_ts <= self.commit_ts


def parse_restore_point(text: str) -> RestorePoint:
    """Parse a journal position or an ISO 8601 time with a time zone. Raise BackupError for anything else."""
    if text.isdecimal():
        return RestorePoint(position=int(text))
    try:
        time_given = datetime.fromisoformat(text)
    except ValueError as error:
        raise BackupError(f"{text!r} is neither a position nor a time like 2026-01-31T12:00:00Z") from error
    if time_given.tzinfo is None:
        raise BackupError(
            f"{text!r} has no time zone: write 2026-01-31T12:00:00Z, or use an offset such as +01:00 instead of Z"
        )
    seconds = int(time_given.replace(microsecond=0).timestamp())
    return RestorePoint(commit_ts=seconds * 1_000_000 + time_given.microsecond)


def require_known_time(commit_ts: int, wrong_times: Iterable[Period]) -> None:
    """Raise Unreachable if a time (µs) is in a period with wrong timestamps. No path may then be tried."""
    if doubt := objection_to(commit_ts, wrong_times):
        raise Unreachable(
            f"cannot tell which transactions had committed at {exact_time(commit_ts)}. {doubt} Use a "
            "position instead of a time: `boreal data restore --at POSITION`"
        )


class Plan(NamedTuple):
    """The objects that a restore reads.

    Attributes:
        base: Base snapshot to start from. None means starting from an empty database.
        segments: Journal segments to read, in order. There are none if the base snapshot is all that is left.
        newest_us: Commit timestamp of the last transaction in the whole backup.
    """

    base: Base | None
    segments: list[Segment]
    newest_us: int


def plan(
    listing: Listing, restore_point: RestorePoint, *, is_recent: bool, is_witness: bool, by_range: bool = False
) -> Plan:
    """Choose the base snapshot (a copy of the tables) and journal segments needed to reach a restore point.

    Args:
        is_recent: Let the restored journal start at the base snapshot, omitting older segments.
        is_witness: The node stores no tables, so only the segment that reaches the restore point is chosen.
        by_range: No node has room for all tables, so only a base snapshot by range will do.

    Raises:
        NoPath: The backup cannot reach the restore point. The message says what is missing.
    """
    segments = listing.segments
    if not segments:
        raise NoPath("the backup holds no events")
    newest = max(segments, key=lambda segment: segment.last)
    end = listing.end or newest
    if end.last > newest.last and restore_point.includes(newest.last + 1, newest.commit_ts + 1):
        raise Unreachable(f"the backup has lost its newest events, at positions {newest.last + 1} to {end.last}")
    if restore_point.position < 1 << 62 and restore_point.position > newest.last:
        raise NoPath(f"the backup ends at position {newest.last}, at {exact_time(newest.commit_ts)}")
    if restore_point.commit_ts < 1 << 62 and restore_point.commit_ts > newest.commit_ts:
        raise NoPath(
            f"the backup ends at {exact_time(newest.commit_ts)}, at position {newest.last}; it may be missing commits "
            "between then and "
            f"{exact_time(restore_point.commit_ts)}. Omit --at to restore the entire backup"
        )
    # Find the first segment that reaches the restore point, or else the newest.
    reaching = [
        segment
        for segment in segments
        if segment.last >= restore_point.position or segment.commit_ts >= restore_point.commit_ts
    ]
    last = min(reaching, key=lambda segment: segment.last, default=newest)
    chain = chain_to(segments, last.last)
    bases = [
        base
        for base in listing.bases
        if restore_point.includes(base.position, base.commit_ts) and base.position <= last.last
    ]
    bases = [base for base in bases if base.oldest >= chain[0].first - 1]
    base = max([base for base in bases if base.is_by_range or not by_range], default=None)
    if is_witness:
        return Plan(base, chain[-1:], end.commit_ts)
    if base is None and chain[0].first > 1:
        if bases:
            raise NoPath("the backup has the tables at that point only in one piece, so one host must restore them all")
        raise Unreachable(
            f"the backup lacks the events before position {chain[0].first} and has no base snapshot between that "
            "position and the restore point"
        )
    if is_recent and base is not None:
        chain = [segment for segment in chain if segment.last > base.oldest] or chain[-1:]
    return Plan(base, chain, end.commit_ts)


def plan_or_base(
    listing: Listing, restore_point: RestorePoint, *, is_recent: bool, is_witness: bool, by_range: bool = False
) -> Plan:
    """Return `plan`, or as a last resort a whole base snapshot that is exactly at the restore point. Raises NoPath."""
    try:
        return plan(listing, restore_point, is_recent=is_recent, is_witness=is_witness, by_range=by_range)
    except NoPath:
        end_position, end_us = (listing.end.last, listing.end.commit_ts) if listing.end else (0, 0)
        for base in reversed(listing.bases):
            is_end = restore_point == RestorePoint() and base.position >= end_position
            is_exact = is_end or base.position == restore_point.position or base.commit_ts == restore_point.commit_ts
            if is_exact and not (base.is_by_range or by_range):
                return Plan(base, [], max(base.commit_ts, end_us))
        raise
