"""Taking a backup: what is new in a node's journal goes to the target, again and again.

    journal ──new events──▶ a piece ──▶ eight small ones become a larger one ──▶ …
    tables  ──a checkpoint, when the pieces behind the last one have become larger than it──▶ a base

Nothing but the target remembers how far it has come: whoever comes next, on whatever member, goes on where it ends. A piece is only removed when another one
has all its events, and a base counts when its manifest is there, which is written last. So the backup can be used at every moment, and no crash leaves
anything to repair.
"""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import msgspec

from deploy.admin.api import ControlError, ask_position, borrow_checkpoint, read_control_file
from deploy.backup.encryption import SUFFIX, SealedTarget
from deploy.backup.journal_reader import JournalReader, Place
from deploy.backup.listing import (
    BASES,
    EVENTS,
    MANIFEST,
    MARK,
    Base,
    Piece,
    base_folder,
    chain_to,
    exact_time,
    piece_name,
    read_catalogue,
    short_hash,
    superfluous,
)
from deploy.backup.segments import BYTES_MAX, next_piece, piece_bytes
from deploy.backup.target import BackupError, Item, OtherHistory, OtherRecipients, Removed
from journal.log.timelines import Timelines
from storage.base_snapshot import CACHE_BYTES
from storage.view import View

logger = logging.getLogger(__name__)

FORMAT = 1
CHUNK_BYTES = 1 << 20
MERGED_MIN = 8
BEHIND_SECONDS_MAX = 600.0
BEHIND_POLL_SECONDS = 0.1
LOOK_SECONDS = 60.0
"""How often to look what others have written."""
BASE_BYTES_MIN = 64 << 20
"""What so many bytes of events have changed is replayed as fast as a base is copied."""


class Mark(msgspec.Struct, forbid_unknown_fields=True):
    """What says that a target holds a backup.

    Attributes:
        recipients: the public keys that every new object must be encrypted to; empty: it is not encrypted.
        timelines: the restores that led to the database.
        sha256: of the other fields; empty in marks from before there were recipients and timelines.
    """

    format: int
    database: str
    recipients: tuple[str, ...] = ()
    timelines: Timelines = Timelines()
    sha256: str = ""

    def with_checksum(self) -> Mark:
        """Return the mark with the checksum that it should have."""
        content = msgspec.json.encode(msgspec.structs.replace(self, sha256=""))
        return msgspec.structs.replace(self, sha256=hashlib.sha256(content).hexdigest())


class BaseFile(msgspec.Struct):
    """One of a base's files, under its name in the view's directory."""

    name: str
    byte_count: int
    sha256: str


class Manifest(msgspec.Struct):
    """All of them. `sha256` is of their list, encoded."""

    files: list[BaseFile]
    sha256: str


def manifest_of(files: list[BaseFile]) -> Manifest:
    """Of these files."""
    return Manifest(files, hashlib.sha256(msgspec.json.encode(files)).hexdigest())


class Taker:
    """Takes the backup of one data directory.

    Raises:
        BackupError: the target holds something else, or the directory no journal.
    """

    def __init__(self, target: SealedTarget, directory: Path) -> None:
        self._target = target
        self._directory = directory
        self._reader = JournalReader(directory)
        self._places: dict[int, Place] = {}  # where pieces begin that were written here
        self._place: Place | None = None  # behind the last event that was written here
        self._is_known = True  # to be the database that the target has; only a node that runs can say
        self._agree_on_database()
        self._timelines = _decode_mark(target).timelines
        self._require_timeline()
        self._look()

    def _agree_on_database(self) -> None:
        """A database that was restored goes its own way: it must not go on with the backup of what it was."""
        mark = read_mark(self._target)
        try:
            database = read_control_file(self._directory).database
        except ControlError as error:
            if mark is None:
                raise
            logger.warning("%s: what its journal has is backed up", error)
            self._is_known = False
            return
        if mark is None:
            put_json(
                self._target,
                MARK,
                Mark(FORMAT, database, self._target.recipients, self._reader.timelines()).with_checksum(),
            )
        elif mark.database != database:
            raise OtherHistory(
                f"{self._target} holds the backup of {mark.database!r}, and this is {database!r}: it needs a target of its own, also if it was restored from that one"
            )

    def _require_timeline(self) -> None:
        """Raise OtherHistory for a restored directory, also if no node runs there or it was restored under `--follow`.

        A restore takes its timelines from the mark. With events of another timeline in the target, it would take that
        timeline's slots and webhooks for its own.
        """
        own = self._reader.timelines()
        if own != self._timelines:
            raise OtherHistory(
                f"{self._target} holds the backup of another timeline ({self._timelines.number}) than "
                f"{self._directory} ({own.number}): a restored database needs a target of its own"
            )

    def _agree_on_recipients(self, items: Sequence[Item]) -> None:
        """Encrypt to the recipients that the target remembers, or make it remember ours. Raises OtherRecipients."""
        target, mark = self._target, _decode_mark(self._target)
        if mark.recipients and target.recipients not in ((), mark.recipients):
            raise OtherRecipients(
                f"{target} is encrypted to {', '.join(mark.recipients)}: give exactly these keys with --encrypt-to, "
                "or use a new target for other keys"
            )
        if mark.recipients:
            target.recipients = mark.recipients
        elif target.recipients:
            put_json(target, MARK, msgspec.structs.replace(mark, recipients=target.recipients).with_checksum())
        elif any(item.name.endswith(SUFFIX) for item in items):
            raise OtherRecipients(
                f"{target} is encrypted, but does not record its keys yet: give them once with --encrypt-to"
            )

    @property
    def newest(self) -> Piece | None:
        """The piece with the last event."""
        return max(self._catalogue.pieces, key=lambda piece: piece.last, default=None)

    def advance(self) -> int:
        """Bring the target up to the journal's end; how many events that took.

        Raises:
            BackupError: the target cannot be written, or has another history.
            CorruptData: the journal is damaged.
        """
        if time.monotonic() - self._looked > LOOK_SECONDS:
            self._look()
        count = 0
        place = self._begin()
        while place is not None and (found := next_piece(self._reader, place)) is not None:
            piece, end = found
            self._put(piece, place, end)
            self._places[piece.first] = place
            self._place = place = end
            count += piece.last - piece.first + 1
            self._merge()
            if piece.byte_count < BYTES_MAX:
                break
        return count

    def advance_to_now(self) -> int:
        """The same, up to whatever is committed at this moment. A node writes large transactions into its files behind the answer."""
        count = self.advance()
        try:
            position = ask_position(self._directory)
        except ControlError:
            return count  # nobody commits anything
        deadline = time.monotonic() + BEHIND_SECONDS_MAX
        while position > (self.newest.last if self.newest is not None else 0):
            if time.monotonic() > deadline:
                raise BackupError(
                    f"the journal's files have not reached position {position} in {BEHIND_SECONDS_MAX:g} s"
                )
            time.sleep(BEHIND_POLL_SECONDS)
            count += self.advance()
        return count

    # ---- where to go on ---------------------------------------------------------------------------------------------

    def _look(self) -> None:
        items = self._target.items(EVENTS) + self._target.items(BASES)
        self._agree_on_recipients(items)
        self._catalogue = read_catalogue(items)
        self._looked = time.monotonic()
        self._tidy()

    def _begin(self) -> Place | None:
        """Behind what the target has; None if that is more than this node's journal, since another member has been faster."""
        newest, first = self.newest, self._reader.first_position()
        if newest is None:
            return self._reader.place_before(first)
        if newest.last + 1 < first:
            logger.warning(
                "the journal has removed the events %d to %d before they were backed up: no moment between %s and the next base can be restored",
                newest.last + 1,
                first - 1,
                exact_time(newest.commit_ts),
            )
            return self._reader.place_before(first)
        if self._place is not None and self._place.position == newest.last:
            return self._place
        place = self._reader.place_before(newest.last + 1)
        if place.position == newest.last and short_hash(place.hash) != newest.after:
            raise OtherHistory(
                f"{self._target} and the journal have different events at position {newest.last}: the target holds the backup of another database"
            )
        if place.position < newest.last and not any(found.is_whole for found in self._reader.read(place)):
            if not self._is_known:
                raise BackupError(
                    f"{self._directory} ends at position {place.position}, and the backup at {newest.last}: start the node, so that it can say whether it is the same database"
                )
            return None
        return place

    def _put(self, piece: Piece, begin: Place, end: Place) -> None:
        self._require_timeline()
        if not self._target.recipients:
            self._agree_on_recipients(())  # another member may have turned encryption on
        piece = piece._replace(name=piece_name(piece, self._target.suffix))
        self._target.put(piece.name, piece_bytes(self._reader, begin, end))
        self._catalogue.pieces[:] = [each for each in self._catalogue.pieces if each.name != piece.name] + [piece]

    # ---- fewer and larger pieces ------------------------------------------------------------------------------------

    def _merge(self) -> None:
        """Put one piece in the place of many small ones, made of the journal, while that has their events."""
        while run := mergeable(self._catalogue.pieces):
            first, last = run[0].first, run[-1].last
            try:
                place = self._places.get(first) or self._reader.place_before(first)
            except Removed:
                return
            if place.position != first - 1 or short_hash(place.hash) != run[0].before:
                return  # another member has begun it elsewhere
            found = next_piece(self._reader, place, through=last)
            if found is None or found[0].last != last:
                return
            self._put(found[0], place, found[1])
            self._tidy()

    def _tidy(self) -> None:
        """Remove pieces that others make superfluous, also what a backup has left that ended too early."""
        pieces = self._catalogue.pieces
        gone = set(superfluous(pieces))
        self._target.remove([piece.name for piece in gone])
        pieces[:] = [piece for piece in pieces if piece not in gone]
        known = {piece.first for piece in pieces}
        self._places = {first: place for first, place in self._places.items() if first in known}

    # ---- bases ------------------------------------------------------------------------------------------------------

    @property
    def base_is_due(self) -> bool:
        """Whether a restoration would take much longer than with a new base, or cannot do without."""
        newest = self.newest
        if newest is None:
            return False
        base = max(self._catalogue.bases, default=None)
        chain = chain_to(self._catalogue.pieces, newest.last)
        if chain[0].first > 1 and (base is None or base.position < chain[0].first - 1):
            return True
        position, base_bytes = (base.position, base.byte_count) if base is not None else (0, 0)
        behind = sum([piece.byte_count for piece in chain if piece.last > position])
        return behind > max(BASE_BYTES_MIN, base_bytes)

    def take_base(self) -> Base:
        """Copy the tables to the target.

        Raises:
            ControlError: no node uses the directory, or it is a witness.
            CorruptData: the tables are damaged.
            BackupError: the target cannot be written.
        """
        with borrow_checkpoint(self._directory) as path:
            view = View(path, cache_bytes=CACHE_BYTES)
            try:
                for _ in view.contents():  # reads everything once: damage must not go into the backup
                    pass
                position, commit_ts, _ = view.frontier
            finally:
                view.close()
            folder = base_folder(position, commit_ts, time.time_ns())
            self._require_timeline()
            self._agree_on_recipients(())
            files, suffix = [], self._target.suffix
            for file in sorted(path.iterdir()):
                with file.open("rb") as opened:
                    self._target.put(f"{folder}/{file.name}{suffix}", iter(partial(opened.read, CHUNK_BYTES), b""))
                    opened.seek(0)
                    digest = hashlib.file_digest(opened, "sha256").hexdigest()
                files.append(BaseFile(file.name, file.stat().st_size, digest))
            manifest = f"{folder}/{MANIFEST}{suffix}"
            put_json(self._target, manifest, manifest_of(files))
        base = Base(position, commit_ts, folder, manifest, sum([file.byte_count for file in files]))
        self._catalogue.bases.append(base)
        return base


def mergeable(pieces: Sequence[Piece]) -> list[Piece]:
    """The newest pieces, if they are so many and so small that one should take their place: so each event is written some times only, and
    the number of pieces grows with the logarithm of what is in them.

    Without a gap and in order; [] if there are none."""
    run: list[Piece] = []
    byte_count = 0
    for piece in sorted(pieces, key=lambda piece: (piece.last, -piece.first), reverse=True):
        if run and piece.last >= run[0].first:
            continue  # one that another member has written, too
        if run and piece.last != run[0].first - 1:
            return []
        if byte_count + piece.byte_count > BYTES_MAX:
            return []
        run.insert(0, piece)
        if len(run) >= MERGED_MIN and piece.byte_count <= byte_count:
            return run
        byte_count += piece.byte_count
    return []


def put_json(target: SealedTarget, name: str, content: object) -> None:
    """Write an object that people can read. Raises BackupError."""
    target.put(name, [msgspec.json.format(msgspec.json.encode(content))])


def read_mark(target: SealedTarget) -> Mark | None:
    """Whose backup it is; None where there is nothing. Raises BackupError where there is something else."""
    items = target.items("")
    if not items:
        return None
    if MARK not in [item.name for item in items]:
        raise BackupError(f"{target} holds {items[0].name}, and no backup of Boreal's ({MARK})")
    return _decode_mark(target)


def _decode_mark(target: SealedTarget) -> Mark:
    try:
        mark = msgspec.json.decode(target.read(MARK), type=Mark)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise BackupError(f"{target}/{MARK} is damaged: {error}") from error
    if mark.sha256 and mark != mark.with_checksum():
        raise BackupError(f"{target}/{MARK} is damaged: checksum mismatch")
    if mark.format != FORMAT:
        raise BackupError(f"{target}/{MARK}: format {mark.format}, known is {FORMAT}")
    return mark
