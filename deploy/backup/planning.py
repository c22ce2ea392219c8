"""Which objects of a backup lead to a chosen moment."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from deploy.backup.listing import Base, Catalogue, Piece, chain_to, exact_time
from deploy.backup.target import BackupError


class Moment(NamedTuple):
    """Up to where: an event's position, or a commit timestamp (µs); neither: everything."""

    position: int = 1 << 62
    commit_ts: int = 1 << 62

    def holds(self, position: int, commit_ts: int) -> bool:
        """Whether an event belongs."""
        return position <= self.position and commit_ts <= self.commit_ts


def parse_moment(text: str) -> Moment:
    """A position, or a time with its zone. Raises BackupError."""
    if text.isdecimal():
        return Moment(position=int(text))
    try:
        time_given = datetime.fromisoformat(text)
    except ValueError as error:
        raise BackupError(f"{text!r} is neither a position nor a time like 2026-01-31T12:00:00Z") from error
    if time_given.tzinfo is None:
        raise BackupError(f"{text!r} is a time without its zone: say 2026-01-31T12:00:00Z, or +01:00 in the place of Z")
    seconds = int(time_given.replace(microsecond=0).timestamp())
    return Moment(commit_ts=seconds * 1_000_000 + time_given.microsecond)


class Plan(NamedTuple):
    """What is to be read.

    Attributes:
        base: the tables to begin with; None: with none.
        pieces: the events.
        newest_us: commit timestamp of the last transaction that the backup knows of.
    """

    base: Base | None
    pieces: list[Piece]
    newest_us: int


def plan(catalogue: Catalogue, moment: Moment, *, is_recent: bool, is_witness: bool) -> Plan:
    """What leads to a moment.

    Args:
        is_recent: the journal may begin with the base.

    Raises:
        BackupError: nothing does; the message says what is missing.
    """
    pieces = catalogue.pieces
    if not pieces:
        raise BackupError("the backup holds no events")
    newest = max(pieces, key=lambda piece: piece.last)
    if moment.position < 1 << 62 and moment.position > newest.last:
        raise BackupError(f"the backup ends at position {newest.last}, at {exact_time(newest.commit_ts)}")
    if moment.commit_ts < 1 << 62 and moment.commit_ts > newest.commit_ts:
        raise BackupError(
            f"the backup ends at {exact_time(newest.commit_ts)}, at position {newest.last}; whether anything was committed between this and "
            f"{exact_time(moment.commit_ts)} it does not know. Without --at all of it is restored"
        )
    # The first piece that reaches the moment; without one, the newest.
    reaching = [piece for piece in pieces if piece.last >= moment.position or piece.commit_ts >= moment.commit_ts]
    last = min(reaching, key=lambda piece: piece.last, default=newest)
    chain = chain_to(pieces, last.last)
    if is_witness:
        return Plan(None, chain[-1:], newest.commit_ts)
    bases = [
        base for base in catalogue.bases if moment.holds(base.position, base.commit_ts) and base.position <= last.last
    ]
    base = max([base for base in bases if base.position >= chain[0].first - 1], default=None)
    if base is None and chain[0].first > 1:
        raise BackupError(
            f"the backup lacks the events before position {chain[0].first}, and a copy of the tables from there up to the chosen moment"
        )
    if is_recent and base is not None:
        chain = [piece for piece in chain if piece.last > base.position] or chain[-1:]
    return Plan(base, chain, newest.commit_ts)
