"""What is done to a backup that lies in its place: it is looked through, and what is too old goes."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from itertools import pairwise
from typing import BinaryIO, NamedTuple

from deploy.backup.create import read_mark
from deploy.backup.encryption import SUFFIX, SealedTarget
from deploy.backup.listing import EVENTS, Base, Catalogue, Piece, begun_ns, chain_to, read_catalogue, short_hash
from deploy.backup.prefetch import fetched, read_base
from deploy.backup.segments import read_piece
from deploy.backup.target import BackupError, Missing
from journal.errors import CorruptData
from journal.event import chain_hash
from journal.log.event_records import KIND_EVENTS, OPEN_KINDS, bodies_of

REMAINS_SECONDS = 24 * 3600.0
"""A base whose manifest is not there after such a time will never have one."""


class Span(NamedTuple):
    """Moments that can be restored, all of them from the first to the last: positions and commit timestamps (µs)."""

    first: int
    last: int
    since_us: int
    through_us: int


def read_backup(target: SealedTarget) -> Catalogue:
    """What a backup holds. Raises BackupError where there is none."""
    if read_mark(target) is None:
        raise BackupError(f"{target} holds no backup")
    return read_catalogue(target.items(""))


def encryption_state(catalogue: Catalogue) -> tuple[int, int]:
    """Count the pieces, bases and files of unfinished bases: (encrypted, not encrypted)."""
    names = [each.name for each in catalogue.pieces] + [each.name for each in catalogue.remains]
    names += [base.manifest for base in catalogue.bases]
    encrypted_count = sum(name.endswith(SUFFIX) for name in names)
    return encrypted_count, len(names) - encrypted_count


def spans(catalogue: Catalogue) -> list[Span]:
    """What can be restored; more than one where events are missing in between."""
    found: list[Span] = []
    pieces, bases = catalogue.pieces, catalogue.bases
    last = max([piece.last for piece in pieces], default=0)
    while chain := chain_to(pieces, last):
        first, end = chain[0].first, chain[-1]
        base = min([base for base in bases if first - 1 <= base.position <= end.last], default=None)
        if first == 1:
            found.insert(0, Span(1, end.last, 0, end.commit_ts))
        elif base is not None:
            found.insert(0, Span(base.position, end.last, base.commit_ts, end.commit_ts))
        last = max([piece.last for piece in pieces if piece.last < first], default=0)
    return found


def verify(target: SealedTarget, progress: Callable[[str, int, int], None]) -> Catalogue:
    """Read everything, and prove it: each event by its record's CRC and the hash chain, each base by its files' SHA-256.

    Raises:
        CorruptData, BackupError: naming the first object that is damaged, or cannot be read.
    """
    proven: set[str] = set()
    while True:
        # The backup may go on meanwhile: a piece can go whose events are in another one.
        catalogue = read_backup(target)
        pieces = [piece for piece in catalogue.pieces if piece.name not in proven]
        try:
            _prove_all(target, pieces, proven, progress)
            break
        except Missing:
            listed = {item.name for item in target.items(EVENTS)}
            if all(piece.name in listed for piece in pieces):
                raise
    for base in catalogue.bases:
        read_base(target, base, None, progress)
    for earlier, later in pairwise(spans(catalogue)):
        raise CorruptData(f"{target} lacks events between the positions {earlier.last} and {later.first}")
    return catalogue


def _prove_all(
    target: SealedTarget,
    pieces: list[Piece],
    proven: set[str],
    progress: Callable[[str, int, int], None],
) -> None:
    done, total = 0, sum([piece.byte_count for piece in pieces])
    with closing(fetched(target, [piece.name for piece in pieces])) as files:
        for piece, file in zip(pieces, files, strict=True):
            with target.content(piece.name, file) as stream:
                prove(piece, stream, f"{target}/{piece.name}")
            proven.add(piece.name)
            done += piece.byte_count
            progress("events", done, total)


def prove(piece: Piece, stream: BinaryIO, name: str) -> None:
    """Raise CorruptData if a stream is not the piece that its name tells of."""
    header, records = read_piece(stream, name)
    position, previous = header.next_position - 1, header.previous_hash
    begins = position + 1, short_hash(previous)
    for record in records:
        for own, body in bodies_of(name, record):
            if chain_hash(previous, body) != own:
                raise CorruptData(f"{name} at offset {record.offset}: hash chain broken after position {position}")
            previous = own
            position += record.kind == KIND_EVENTS
        position += record.kind not in (KIND_EVENTS, *OPEN_KINDS)
    if (*begins, position, short_hash(previous)) != (piece.first, piece.before, piece.last, piece.after):
        raise CorruptData(f"{name} ends at position {position}: it is cut, or not what its name says")


def expire(target: SealedTarget, keep_us: int) -> tuple[list[Base], list[Piece]]:
    """Remove what only moments before a commit timestamp (µs) need.

    They need the newest base before that and what follows; so without such a base nothing goes. The oldest bases go first, and then the pieces from the oldest
    on, so that what is left can be restored, wherever this ends.

    Raises:
        BackupError: the target cannot be written.
    """
    catalogue = read_backup(target)
    before = [base for base in catalogue.bases if base.commit_ts <= keep_us]
    _remove_remains(target, catalogue)
    if not before:
        return [], []
    *bases, kept = before
    for base in bases:
        files = [item.name for item in target.items(base.folder) if item.name != base.manifest]
        target.remove([base.manifest, *files])
    # The event that the base ends with stays, so that the hash chain before the next one is known.
    pieces = [piece for piece in catalogue.pieces if piece.last < kept.position]
    target.remove([piece.name for piece in pieces])
    return bases, pieces


def _remove_remains(target: SealedTarget, catalogue: Catalogue) -> None:
    """Files of bases that were never finished."""
    old_ns = time.time_ns() - round(REMAINS_SECONDS * 1e9)
    target.remove([item.name for item in catalogue.remains if begun_ns(item.name) < old_ns])
