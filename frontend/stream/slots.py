"""Replication slots: how far consumers are, known to every node.

A slot is a row of a reserved storage, so that it is committed, replicated and read like any other, and a consumer goes on at any node. Its position
is an LSN, which means the same everywhere.

**Who uses it.** The row names the session that streams from the slot. At the same node a second one is refused, as in PostgreSQL. At another node the
newest one gets it, and may drop it: mostly it is the same consumer, whose old connection or node is gone, and it need not wait until somebody has
noticed. The older session ends as soon as its node has seen the row. Who of its own sessions still streams a node knows better than the row (`Slots.held`).

**What it holds back.** Events and old versions of rows that a slot needs are kept, up to a limit (`frontend.stream.retention`). Then the slot is lost,
and says so.

Progress is written now and then (`PROGRESS_SECONDS`), and only if the consumer has got something since: a write that only says how far a consumer is
would itself be something to get past, for ever.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from frontend.errors import SqlError
from frontend.stream.cursors import format_lsn
from frontend.stream.replication_commands import NAME_BYTES_MAX
from frontend.stream.tail import Tail
from frontend.transaction.commit_errors import refusal
from journal.event import NO_PROVENANCE, Outcome, Proposal, Provenance, Verdict, Write, WriteKind
from journal.log.lookup import lsn_of
from journal.log.timelines import Timelines
from storage.catalog.objects import DATABASE_OID
from storage.encoding import keys
from storage.encoding.messages import SLOTS_STORAGE_ID
from storage.view import View

PROGRESS_SECONDS = 1.0
SLOTS_MAX = 1000
ATTEMPTS_MAX = 100

_PREFIX = keys.prefix(SLOTS_STORAGE_ID, 0)
_GUARD_PREFIX = keys.prefix(SLOTS_STORAGE_ID, 2)
_NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyz0123456789_")
_LOST = frozenset({Outcome.CONFLICT, Outcome.TOO_OLD, Outcome.GIVEN_UP})


class Slot(msgspec.Struct, array_like=True, frozen=True):
    """One slot.

    Attributes:
        confirmed_lsn: the consumer has everything before it.
        owner: OID of the role that made it.
        created_us: when, µs since the Unix epoch.
        definition: of what the node itself does for the consumer; b"" where that is somebody's client (`frontend.stream.webhooks`).
        node, pid: the session that streams from it, or did when its node went down; 0: none.
        lost: why it cannot be used any more; "": it can.
        database: OID of the one whose changes it is for.
        is_temporary: dropped with the session that made it, which `node` and `pid` name.
        is_paused: a webhook that sends nothing until `sys.resume_webhook` is called.
    """

    name: str
    plugin: str
    confirmed_lsn: int
    owner: int = 0
    created_us: int = 0
    node: int = 0
    pid: int = 0
    lost: str = ""
    is_temporary: bool = False
    definition: bytes = b""
    database: int = DATABASE_OID
    is_paused: bool = False

    @property
    def is_active(self) -> bool:
        """Whether somebody streams from it, as far as is known."""
        return bool(self.pid)


encode_slot = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Slot).decode


def decode_slot(value: bytes, timelines: Timelines) -> Slot:
    """Decode a slot's row as the current timeline sees it.

    The consumer of a slot from before a restore may have received transactions that the restore discarded. Such a slot
    is lost, and such a webhook is paused. The row's LSN tells its timeline, so a restore need not change any row.
    """
    slot = _decode(value)
    if slot.confirmed_lsn >= timelines.offset:
        return slot
    lsn = timelines.translate(slot.confirmed_lsn)
    if slot.definition and lsn is not None:
        return msgspec.structs.replace(slot, confirmed_lsn=lsn, is_paused=True)
    return msgspec.structs.replace(slot, lost=slot.lost or "The database was restored from a backup")


def slot_key(name: str) -> bytes:
    """Return the key of a slot's row."""
    return _PREFIX + name.encode()


def guard_key(name: str) -> bytes:
    """Return the key that a transaction writes when it changes a webhook. The key never holds a value.

    `Slots.change` reads it, so an update of the slot that races with the transaction is retried, and the transaction
    itself never conflicts with such updates.
    """
    return _GUARD_PREFIX + name.encode()


class Journal(Protocol):
    """The way to the journal."""

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        """Order the proposal; the callback comes when this node's view has applied its event."""


class Node(Protocol):
    """What slots need of the gateway."""

    @property
    def view(self) -> View: ...

    @property
    def journal(self) -> Journal: ...

    @property
    def next_transaction_id(self) -> Callable[[], int]: ...

    @property
    def node_id(self) -> int: ...

    @property
    def timelines(self) -> Timelines: ...


Done = Callable[[SqlError | Verdict], None]


class Point(NamedTuple):
    """A moment at which a consumer can begin: what a snapshot there has, and what comes from the LSN on, is everything, once.

    Attributes:
        snapshot: commit timestamp of the last event before (µs).
    """

    position: int
    snapshot: int
    lsn: int


def snapshot_name(position: int) -> str:
    """What the event at a position has left, as SET TRANSACTION SNAPSHOT takes it, at any node."""
    return f"{position >> 32:08X}-{position & 0xFFFFFFFF:08X}-1"


def position_of_snapshot(name: str) -> int:
    """The inverse of `snapshot_name`; 22023 where it is none."""
    parts = name.split("-")
    try:
        if len(parts) == 3 and len(parts[0]) == len(parts[1]) == 8 and parts[2] == "1":
            return int(parts[0], 16) << 32 | int(parts[1], 16)
    except ValueError:
        pass
    raise SqlError("22023", f'invalid snapshot identifier: "{name}"')


def point_now(tail: Tail) -> Point:
    """The newest one of this node."""
    frontier = tail.view.frontier
    return Point(frontier.position, frontier.commit_ts, lsn_of(tail.log, frontier.position + 1))


class SlotCounters:
    """What this node has sent of a slot since it was started: transactions, and bytes of their events."""

    __slots__ = ("byte_count", "transaction_count")

    def __init__(self) -> None:
        self.transaction_count = 0
        self.byte_count = 0


class Slots:
    """The slots of the database, as this node knows them.

    Attributes:
        held: process id of this node's session that streams from a slot, or has made a temporary one, by the slot's name.
        counters: by the slot's name.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.held: dict[str, int] = {}
        self.counters: defaultdict[str, SlotCounters] = defaultdict(SlotCounters)
        self._settling: set[str] = set()

    def all(self) -> list[Slot]:
        """By name."""
        return sorted([slot for slot in self._rows() if not self._is_gone(slot)], key=lambda slot: slot.name)

    def _rows(self) -> list[Slot]:
        view = self._node.view
        scan = view.store.scan(_PREFIX, keys.successor(_PREFIX), view.snapshot)
        found = []
        while not scan.done:
            found += [decode_slot(value, self._node.timelines) for _, value in scan.fetch(SLOTS_MAX)]
        return found

    def find(self, name: str) -> Slot | None:
        """The slot of this name."""
        slot = self._stored(name)
        return None if slot is None or self._is_gone(slot) else slot

    def _is_gone(self, slot: Slot) -> bool:
        """A temporary slot whose session of this node has ended; its row will follow."""
        return slot.is_temporary and slot.node == self._node.node_id and self.held.get(slot.name) != slot.pid

    def _stored(self, name: str) -> Slot | None:
        view = self._node.view
        value = view.store.get(slot_key(name), view.snapshot)
        return decode_slot(value, self._node.timelines) if value else None

    def require(self, name: str) -> Slot:
        """The slot of this name; 42704 where there is none."""
        slot = self.find(name)
        if slot is None:
            raise _missing(name)
        return slot

    def change(
        self,
        name: str,
        make: Callable[[Slot | None], Slot | None],
        done: Done,
        provenance: Provenance = NO_PROVENANCE,
        attempt: int = 0,
        also: tuple[Write, ...] = (),
    ) -> None:
        """Write what `make` derives from the slot as it is (None: there is none, or there is to be none); again, if somebody else was faster.

        Args:
            make: raises SqlError to refuse.
            done: gets the verdict, or the error; where nothing is to be changed a verdict without a position.
            also: is written with it.
        """
        view = self._node.view
        snapshot = view.snapshot
        before = self._stored(name)
        try:
            after = make(before)
        except SqlError as error:
            done(error)
            return
        if after == before:
            done(Verdict(Outcome.COMMITTED))
            return
        kind = WriteKind.DELETE if after is None else WriteKind.INSERT if before is None else WriteKind.KEY_UPDATE
        write = (slot_key(name), b"" if after is None else encode_slot(after), int(kind))
        proposal = Proposal(
            self._node.next_transaction_id(), snapshot, [write, *also], reads=[guard_key(name)], provenance=provenance
        )

        def decided(verdict: Verdict) -> None:
            if verdict.outcome in _LOST and attempt < ATTEMPTS_MAX:
                self.change(name, make, done, provenance, attempt + 1, also)
            else:
                done(verdict if verdict.committed else refusal(verdict))

        self._node.journal.propose(proposal, decided)

    def require_new(self, name: str, uncommitted_count: int = 0) -> None:
        """42602 for a name that cannot be one, 42710 where there is one of this name, 53400 where there are too many.

        Args:
            uncommitted_count: slots that the caller's transaction has created.
        """
        check_name(name)
        if self.find(name) is not None:
            raise existing(name)
        if len(self.all()) + uncommitted_count >= SLOTS_MAX:
            raise SqlError("53400", "all replication slots are in use", hint=f"There can be {SLOTS_MAX}. Drop one.")

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def create(self, slot: Slot, done: Done, provenance: Provenance = NO_PROVENANCE) -> None:
        """See `require_new` for what is refused."""
        name = slot.name
        stored = self._stored(name)
        gone = stored if stored is not None and self._is_gone(stored) else None

        def make(before: Slot | None) -> Slot:
            if before is not None and before != gone:
                raise existing(name)
            return slot

        def created(result: SqlError | Verdict) -> None:
            if isinstance(result, SqlError) and is_first and slot.is_temporary:
                self.held.pop(name, None)
            self.counters.pop(name, None)  # of a former one
            done(result)

        is_first = name not in self.held
        try:
            self.require_new(name)
        except SqlError as error:
            done(error)
            return
        if slot.is_temporary:
            self.held.setdefault(name, slot.pid)
        self.change(name, make, created, provenance)

    def drop(self, name: str, pid: int, done: Done, provenance: Provenance = NO_PROVENANCE) -> None:
        """42704 where there is none; 55006 while another session of this node streams from it, or has made it for itself."""

        def make(before: Slot | None) -> None:
            if before is None:
                raise _missing(name)
            self._require_unheld(before, pid)

        def dropped(result: SqlError | Verdict) -> None:
            if not isinstance(result, SqlError):
                self.held.pop(name, None)
            done(result)

        self.change(name, make, dropped, provenance)

    def hold(self, name: str, database: int, pid: int, done: Done) -> None:
        """A session of this node begins to stream; 55006 where another one of it does, 55000 where the slot is for another database."""

        def make(before: Slot | None) -> Slot:
            if before is None:
                raise _missing(name)
            self.require_free(before, pid)
            require_database(before, database)
            return msgspec.structs.replace(before, node=self._node.node_id, pid=pid)

        def held(result: SqlError | Verdict) -> None:
            if isinstance(result, SqlError) and is_first:
                self.held.pop(name, None)
            done(result)

        is_first = name not in self.held
        self.held.setdefault(name, pid)
        self.change(name, make, held)

    def require_free(self, slot: Slot, pid: int) -> None:
        """55000 for a lost one, 55006 for one that another session of this node streams from."""
        if slot.lost:
            raise lost(slot)
        self._require_unheld(slot, pid)

    def require_unused(self, slot: Slot, pid: int) -> None:
        """55006 for one that any other session has."""
        if slot.node != self._node.node_id and slot.is_active:
            raise in_use(slot)
        self._require_unheld(slot, pid)

    def _require_unheld(self, slot: Slot, pid: int) -> None:
        """Of its own sessions the node knows better than the row who is still there. What a node does for a consumer is nobody's session."""
        if slot.definition:
            raise SqlError(
                "55006", f'replication slot "{slot.name}" belongs to a webhook', hint="sys.drop_webhook drops both."
            )
        if slot.node == self._node.node_id and self.held.get(slot.name, pid) != pid:
            raise in_use(slot)

    def confirm(self, name: str, lsn: int, pid: int, done: Done) -> None:
        """The consumer of this node's session has everything before an LSN. Nothing where another one has the slot."""

        def make(before: Slot | None) -> Slot | None:
            if before is None or (before.node, before.pid) != (self._node.node_id, pid):
                return before
            return msgspec.structs.replace(before, confirmed_lsn=max(before.confirmed_lsn, lsn))

        self.change(name, make, done)

    def release(self, name: str, lsn: int, pid: int, done: Done) -> None:
        """The same, and the session streams no more. A temporary slot stays its own."""
        slot = self.find(name)
        if slot is not None and slot.is_temporary:
            self.confirm(name, lsn, pid, done)
            return
        if self.held.get(name) == pid:
            del self.held[name]  # whoever is next need not wait
        self.change(name, partial(_released, self._node.node_id, pid, lsn), done)

    def move(self, slot: Slot, lsn: int, pid: int, done: Done) -> None:
        """Set how far the consumers of a slot are, from which nobody streams; 55006 if somebody else has done that since it was read."""

        def make(before: Slot | None) -> Slot:
            if before is None:
                raise _missing(slot.name)
            self.require_unused(before, pid)
            if before.confirmed_lsn != slot.confirmed_lsn:
                raise SqlError("55006", f'replication slot "{slot.name}" was moved by another session')
            return msgspec.structs.replace(before, confirmed_lsn=lsn)

        self.change(slot.name, make, done)

    def lose(self, slot: Slot, reason: str, done: Done) -> None:
        """Give it up, unless its consumer has got on since it was read."""

        def make(before: Slot | None) -> Slot | None:
            if before is None or before.lost or before.confirmed_lsn != slot.confirmed_lsn:
                return before
            return msgspec.structs.replace(before, lost=reason)

        self.change(slot.name, make, done)

    # ── sessions that are gone ─────────────────────────────────────────────────────────────────────────────────────

    def disown(self, slot: Slot, done: Done) -> None:
        """The session that has the slot is gone."""
        if slot.is_temporary:
            self.change(slot.name, lambda before: None if before == slot else before, done)
        else:
            self.change(slot.name, partial(_released, slot.node, slot.pid, 0), done)

    def settle(self) -> None:
        """Once a second: free what sessions of this node have left behind, by a crash or without a majority, and forget slots that are gone."""
        rows = self._rows()
        for name in self.counters.keys() - {slot.name for slot in rows}:
            del self.counters[name]
        for slot in rows:
            name = slot.name
            if slot.database not in self._node.view.catalogs.by_database:
                self.change(name, lambda _: None, lambda _: None)  # it has gone with its database
                continue
            if slot.node != self._node.node_id or not slot.is_active or name in self._settling:
                continue
            if self.held.get(name) != slot.pid:
                self._settling.add(name)
                self.disown(slot, partial(self._settled, name))

    def _settled(self, name: str, result: SqlError | Verdict) -> None:
        """Without a majority it is tried again."""
        self._settling.discard(name)


def _released(node: int, pid: int, lsn: int, before: Slot | None) -> Slot | None:
    if before is None or (before.node, before.pid) != (node, pid):
        return before
    confirmed = max(before.confirmed_lsn, lsn)
    return msgspec.structs.replace(before, confirmed_lsn=confirmed, node=0, pid=0)


def check_name(name: str) -> None:
    """42602 as PostgreSQL for a name that no slot can have."""
    if not name:
        raise SqlError("42602", f'replication slot name "{name}" is too short')
    if len(name.encode()) > NAME_BYTES_MAX:
        raise SqlError("42622", f'replication slot name "{name}" is too long')
    if not _NAME_CHARACTERS.issuperset(name):
        raise SqlError(
            "42602",
            f'replication slot name "{name}" contains invalid character',
            hint="Replication slot names may only contain lower case letters, numbers, and the underscore character.",
        )


def in_use(slot: Slot) -> SqlError:
    """55006."""
    return SqlError("55006", f'replication slot "{slot.name}" is active for PID {slot.pid}')


def require_database(slot: Slot, database: int) -> None:
    """55000 for one of another database."""
    if slot.database != database:
        raise SqlError("55000", f'replication slot "{slot.name}" was not created in this database')


def lost(slot: Slot) -> SqlError:
    """55000, in the words by which consumers know that they have to begin anew."""
    return removed(slot.confirmed_lsn, f"{slot.lost}.", "Drop the slot, and begin with a new one and a new snapshot.")


def other_timeline(lsn: int, timelines: Timelines) -> SqlError:
    """Build the error 55000 for an LSN that is not in the history of a restored database."""
    return SqlError(
        "55000",
        f"requested starting point {format_lsn(lsn)} is not in this server's history",
        detail=f"The database was restored from a backup and is on timeline {timelines.number}. "
        "The consumer may have transactions that this timeline does not have.",
        hint="Discard the consumer's data and position, and start again with a new snapshot.",
    )


def removed(lsn: int, detail: str, hint: str | None = None) -> SqlError:
    """55000: what a consumer wants next is not there any more. Debezium knows this by its text, with the segment that pg_walfile_name names."""
    segment = lsn >> 24
    name = f"00000001{segment >> 8:08X}{segment & 0xFF:08X}"
    return SqlError("55000", f"requested WAL segment {name} has already been removed", detail=detail, hint=hint)


def existing(name: str) -> SqlError:
    """Return the error (42710) for a slot name that is taken."""
    return SqlError("42710", f'replication slot "{name}" already exists')


def _missing(name: str) -> SqlError:
    return SqlError("42704", f'replication slot "{name}" does not exist')
