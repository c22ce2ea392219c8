"""Replication slots: the progress of change stream consumers, replicated to every node.

A slot is a row in reserved storage. It is committed, replicated and read like any other row, so a consumer can resume
on any node. Its position is an LSN, which is the same on all nodes.

**Ownership.** The row names the session that is streaming from the slot. A second session on the same node is rejected,
as in PostgreSQL. A newer session on another node takes the slot over, and may also drop it. That is usually the same
consumer after losing its connection or node, and it should not have to wait until the failure is detected. The older
session ends as soon as its node applies the new row. For a node's own sessions, `Slots.held` is more current than the
row.

**Retention.** The events and old row versions that a slot needs are kept up to a limit (`frontend.stream.retention`).
Beyond it, the slot is invalidated and reported as lost.

Progress is written every `PROGRESS_SECONDS`, and only if the consumer has received something since the last write.
Otherwise each progress write, being a transaction itself, would trigger another one forever.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from frontend.errors import SqlError
from frontend.stream.cursors import format_lsn
from frontend.transaction.commit_errors import refusal
from frontend.transaction.proposer import Proposer
from frontend.types.characters import NAME_LENGTH_MAX
from journal.event import NO_PROVENANCE, Outcome, Proposal, Provenance, Verdict, Write, WriteKind
from journal.log.lookup import lsn_of
from journal.log.timelines import Timelines
from storage.catalog.objects import DATABASE_OID
from storage.encoding import keys
from storage.encoding.messages import SLOTS_STORAGE_ID
from storage.store import all_pairs
from storage.view import StorageView

if TYPE_CHECKING:
    from frontend.stream.tail import JournalTailer

PROGRESS_SECONDS = 1.0
SLOTS_MAX = 1000
ATTEMPTS_MAX = 100

_PREFIX = keys.prefix(SLOTS_STORAGE_ID, 0)
_GUARD_PREFIX = keys.prefix(SLOTS_STORAGE_ID, 2)
_NAME_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyz0123456789_")
_LOST = frozenset({Outcome.CONFLICT, Outcome.TOO_OLD, Outcome.GIVEN_UP})


class Slot(msgspec.Struct, array_like=True, frozen=True):
    """The stored row of a replication slot.

    Attributes:
        confirmed_lsn: The consumer has confirmed everything before this LSN.
        owner: OID of the role that created the slot.
        created_us: Creation time in microseconds since the Unix epoch.
        definition: The encoded webhook (`frontend.stream.webhooks`), or b"" if the consumer is an external client.
        node, pid: The session that is streaming from the slot, or was when its node failed. 0 if there is none.
        lost: The reason why the slot was invalidated, or "" if it is usable.
        database: OID of the database whose changes the slot streams.
        is_temporary: True if the slot is dropped when the creating session, given by `node` and `pid`, ends.
        is_paused: True for a webhook that sends nothing until `sys.resume_webhook` is called.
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
        """Check whether the row records a session as using the slot."""
        return bool(self.pid)

    @property
    def is_active_webhook(self) -> bool:
        """Check whether this is a webhook that should be sending."""
        return self.plugin == "webhook" and bool(self.definition) and not (self.is_paused or self.lost)


encode_slot = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Slot).decode


def decode_slot(value: bytes, timelines: Timelines) -> Slot:
    """Decode a slot's row and adjust it to the current timeline.

    The consumer of a slot from before a restore may have received transactions that the restore discarded. Such a slot
    is reported as lost, and such a webhook as paused. The row's LSN identifies its timeline, so a restore does not need
    to change any row.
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


class Node(Protocol):
    """The parts of the backend that slots use."""

    @property
    def view(self) -> StorageView: ...

    @property
    def journal(self) -> Proposer: ...

    @property
    def next_transaction_id(self) -> Callable[[], int]: ...

    @property
    def node_id(self) -> int: ...

    @property
    def timelines(self) -> Timelines: ...


Done = Callable[[SqlError | Verdict], None]


class ConsistentPoint(NamedTuple):
    """A consistent starting point: the snapshot and the stream from `lsn` together contain every change once.

    Attributes:
        snapshot: Commit timestamp, in microseconds, of the last event before the point.
    """

    position: int
    snapshot: int
    lsn: int


def snapshot_name(position: int) -> str:
    """Return the SET TRANSACTION SNAPSHOT identifier for the state after the event at `position`.

    The identifier is valid on every node.
    """
    return f"{position >> 32:08X}-{position & 0xFFFFFFFF:08X}-1"


def position_of_snapshot(name: str) -> int:
    """Return the position in a `snapshot_name` identifier. Raise SqlError 22023 if it is invalid."""
    parts = name.split("-")
    try:
        if len(parts) == 3 and len(parts[0]) == len(parts[1]) == 8 and parts[2] == "1":
            return int(parts[0], 16) << 32 | int(parts[1], 16)
    except ValueError:
        pass
    raise SqlError("22023", f'invalid snapshot identifier: "{name}"')


def point_now(tail: JournalTailer) -> ConsistentPoint:
    """Return the newest consistent starting point on this node."""
    frontier = tail.view.frontier
    return ConsistentPoint(frontier.position, frontier.commit_ts, lsn_of(tail.log, frontier.position + 1))


@dataclass(slots=True)
class SlotCounters:
    """The transactions and event bytes that this node has sent from a slot since the node started."""

    transaction_count: int = 0
    byte_count: int = 0


class Slots:
    """This node's interface for reading and changing replication slots.

    Attributes:
        held: By slot name, the process ID of the local session that streams from the slot or created it as a temporary
            slot.
        changing: The slot's name for each change of this node that awaits its verdict.
        counters: Statistics by slot name.
        is_sibling: Checks whether a node number is that of another of this node's `processes`.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self.held: dict[str, int] = {}
        self.changing: list[str] = []
        self.counters: defaultdict[str, SlotCounters] = defaultdict(SlotCounters)
        self.is_sibling: Callable[[int], bool] = lambda node_id: False
        self._cleaning: set[str] = set()

    def all(self) -> list[Slot]:
        """Return all slots, sorted by name."""
        return sorted([slot for slot in self._rows() if not self._is_gone(slot)], key=lambda slot: slot.name)

    def _rows(self) -> list[Slot]:
        view = self._node.view
        scan = view.store.scan(_PREFIX, keys.successor(_PREFIX), view.snapshot)
        return [decode_slot(value, self._node.timelines) for _, value in all_pairs(scan)]

    def find(self, name: str) -> Slot | None:
        """Return the slot with this name, or None."""
        slot = self._stored(name)
        return None if slot is None or self._is_gone(slot) else slot

    def _is_gone(self, slot: Slot) -> bool:
        """Check whether `slot` is temporary and its local session has ended, so that its row awaits deletion."""
        return slot.is_temporary and slot.node == self._node.node_id and self.held.get(slot.name) != slot.pid

    def _stored(self, name: str) -> Slot | None:
        view = self._node.view
        value = view.store.get(slot_key(name), view.snapshot)
        return decode_slot(value, self._node.timelines) if value else None

    def require(self, name: str) -> Slot:
        """Return the slot with this name. Raise SqlError 42704 if it does not exist."""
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
        """Update a slot's row with a read-modify-write, retrying after a conflict up to `ATTEMPTS_MAX` times.

        Args:
            make: Takes the current slot (None if absent) and returns the new one (None to delete it). It raises
                SqlError to reject the change.
            done: Receives the verdict or the error. If there was nothing to change, the verdict has no position.
            also: Additional writes to commit in the same transaction.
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
        if after is None:
            kind = WriteKind.DELETE
        elif before is None:
            kind = WriteKind.INSERT
        else:
            kind = WriteKind.KEY_UPDATE
        write = (slot_key(name), b"" if after is None else encode_slot(after), int(kind))
        proposal = Proposal(
            self._node.next_transaction_id(), snapshot, [write, *also], reads=[guard_key(name)], provenance=provenance
        )

        def decided(verdict: Verdict) -> None:
            self.changing.remove(name)
            if verdict.outcome in _LOST and attempt < ATTEMPTS_MAX:
                self.change(name, make, done, provenance, attempt + 1, also)
            else:
                done(verdict if verdict.committed else refusal(verdict))

        self.changing.append(name)
        self._node.journal.propose(proposal, decided)

    def require_new(self, name: str, uncommitted_count: int = 0) -> None:
        """Require that a slot with this name can be created.

        Args:
            uncommitted_count: Number of slots that the caller's transaction has already created.

        Raises:
            SqlError: The name is invalid (42602) or in use (42710), or there are too many slots (53400).
        """
        check_name(name)
        if self.find(name) is not None:
            raise duplicate_slot_error(name)
        if len(self.all()) + uncommitted_count >= SLOTS_MAX:
            raise SqlError("53400", "all replication slots are in use", hint=f"The limit is {SLOTS_MAX}. Drop a slot.")

    # ── Slot operations ──────────────────────────────────────────────────────────────────────────────────────────────

    def create(self, slot: Slot, done: Done, provenance: Provenance = NO_PROVENANCE) -> None:
        """Create a slot, and call `done` with the commit verdict or an error.

        The error is 42602 for an invalid name, 42710 for a name in use, or 53400 if there are too many slots.
        """
        name = slot.name
        stored = self._stored(name)
        gone = stored if stored is not None and self._is_gone(stored) else None

        def make(before: Slot | None) -> Slot:
            if before is not None and before != gone:
                raise duplicate_slot_error(name)
            return slot

        def created(result: SqlError | Verdict) -> None:
            if isinstance(result, SqlError) and is_first and slot.is_temporary:
                self.held.pop(name, None)
            self.counters.pop(name, None)  # left over from an earlier slot with this name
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
        """Drop a slot on behalf of session `pid`.

        `done` receives 42704 if the slot does not exist, or 55006 if another session on this node streams from it or
        created it as a temporary slot.
        """

        def make(before: Slot | None) -> None:
            if before is None:
                raise _missing(name)
            self._require_unheld(before, pid)

        def dropped(result: SqlError | Verdict) -> None:
            if not isinstance(result, SqlError):
                self.held.pop(name, None)
            done(result)

        def fenced(verdict: Verdict) -> None:
            if verdict.committed:
                self.change(name, make, dropped, provenance)
            else:
                done(refusal(verdict))

        if self._stored(name) is not None:
            self.change(name, make, dropped, provenance)
            return
        # DROP SUBSCRIPTION drops the slot of a worker that it has just ended, and ignores 42704. The slot's creation
        # may still be on its way through the journal, so wait for a write that follows it.
        fence = [(guard_key(""), b"", int(WriteKind.UNCHECKED))]
        proposal = Proposal(self._node.next_transaction_id(), self._node.view.snapshot, fence, provenance=provenance)
        self._node.journal.propose(proposal, fenced)

    def revert(self, before: Slot | None, after: Slot) -> None:
        """Try to undo the change of a canceled statement, without waiting, unless the slot has changed again."""
        self.change(after.name, lambda current: before if current == after else current, lambda _: None)

    def hold(self, name: str, database: int, pid: int, done: Done) -> None:
        """Acquire a slot so that local session `pid` can stream from it.

        `done` receives 55006 if another session on this node has the slot, or 55000 if it is lost or belongs to another
        database.
        """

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
        """Raise SqlError 55000 if the slot is lost, or 55006 if another session on this node is using it."""
        if slot.lost:
            raise lost(slot)
        self._require_unheld(slot, pid)

    def require_unused(self, slot: Slot, pid: int) -> None:
        """Raise SqlError 55006 if another session, on any node, is using the slot."""
        if slot.node != self._node.node_id and slot.is_active:
            raise in_use(slot)
        self._require_unheld(slot, pid)

    def _require_unheld(self, slot: Slot, pid: int) -> None:
        """Raise SqlError 55006 if the slot belongs to a webhook or to another session on this node.

        This checks `held`, which is more current than the row for local sessions.
        """
        if slot.definition and slot.plugin != "webhook":
            hint = "DeleteStream drops the stream and its slot."
            raise SqlError("55006", f'replication slot "{slot.name}" belongs to a stream', hint=hint)
        if slot.definition:
            raise SqlError(
                "55006",
                f'replication slot "{slot.name}" belongs to a webhook',
                hint="Use sys.drop_webhook to drop the webhook and its slot.",
            )
        if slot.node == self._node.node_id and self.held.get(slot.name, pid) != pid:
            raise in_use(slot)
        if slot.is_active and self.is_sibling(slot.node):
            raise in_use(slot)

    def confirm(self, name: str, lsn: int, pid: int, done: Done) -> None:
        """Record that the consumer of local session `pid` has everything before `lsn`.

        Do nothing if another session has taken over the slot.
        """

        def make(before: Slot | None) -> Slot | None:
            if before is None or (before.node, before.pid) != (self._node.node_id, pid):
                return before
            return msgspec.structs.replace(before, confirmed_lsn=max(before.confirmed_lsn, lsn))

        self.change(name, make, done)

    def release(self, name: str, lsn: int, pid: int, done: Done) -> None:
        """Confirm `lsn` and release the slot. A temporary slot stays assigned to its session."""
        slot = self.find(name)
        if slot is not None and slot.is_temporary:
            self.confirm(name, lsn, pid, done)
            return
        if self.held.get(name) == pid:
            del self.held[name]  # the next session need not wait for the write
        self.change(name, partial(_released, self._node.node_id, pid, lsn), done)

    def move(self, slot: Slot, lsn: int, pid: int, done: Done) -> None:
        """Set the confirmed LSN of a slot that is not streaming.

        `done` receives 55006 if another session is using the slot or has moved it since `slot` was read.
        """

        def make(before: Slot | None) -> Slot:
            if before is None:
                raise _missing(slot.name)
            self.require_unused(before, pid)
            if before.confirmed_lsn != slot.confirmed_lsn:
                raise SqlError("55006", f'replication slot "{slot.name}" was moved by another session')
            return msgspec.structs.replace(before, confirmed_lsn=lsn)

        self.change(slot.name, make, done)

    def invalidate(self, slot: Slot, reason: str, done: Done) -> None:
        """Invalidate the slot, unless its consumer has advanced since `slot` was read."""

        def make(before: Slot | None) -> Slot | None:
            if before is None or before.lost or before.confirmed_lsn != slot.confirmed_lsn:
                return before
            return msgspec.structs.replace(before, lost=reason)

        self.change(slot.name, make, done)

    # ── Cleanup after ended sessions ─────────────────────────────────────────────────────────────────────────────────

    def disown(self, slot: Slot) -> None:
        """Release a slot whose session has ended, or drop it if it is temporary. A later call retries a failure."""

        def make(before: Slot | None) -> Slot | None:
            if slot.is_temporary:
                return None if before == slot else before
            return _released(slot.node, slot.pid, 0, before)

        if slot.name not in self._cleaning:
            self._cleaning.add(slot.name)
            self.change(slot.name, make, lambda _: self._cleaning.discard(slot.name))

    def clean_up(self) -> None:
        """Release the slots that ended sessions of this node still own. Called once per second.

        A crash or a lost quorum can leave such slots behind. Also drop the slots of dropped databases and the counters
        of dropped slots.
        """
        rows = self._rows()
        for name in self.counters.keys() - {slot.name for slot in rows}:
            del self.counters[name]
        for slot in rows:
            name = slot.name
            if slot.database not in self._node.view.catalogs.by_database:
                self.change(name, lambda _: None, lambda _: None)  # its database was dropped
            elif slot.node == self._node.node_id and slot.is_active and self.held.get(name) != slot.pid:
                self.disown(slot)

    def disown_all(self, has_left: Callable[[int], bool]) -> None:
        """Release the slots of the nodes that will never return, and so cannot do it themselves."""
        for slot in self._rows():
            if slot.is_active and has_left(slot.node):
                self.disown(slot)


def _released(node: int, pid: int, lsn: int, before: Slot | None) -> Slot | None:
    if before is None or (before.node, before.pid) != (node, pid):
        return before
    confirmed = max(before.confirmed_lsn, lsn)
    return msgspec.structs.replace(before, confirmed_lsn=confirmed, node=0, pid=0)


def check_name(name: str) -> None:
    """Validate a slot name as PostgreSQL does. Raise SqlError 42602 if invalid, or 42622 if too long."""
    if not name:
        raise SqlError("42602", f'replication slot name "{name}" is too short')
    if len(name.encode()) > NAME_LENGTH_MAX:
        raise SqlError("42622", f'replication slot name "{name}" is too long')
    if not _NAME_CHARACTERS.issuperset(name):
        raise SqlError(
            "42602",
            f'replication slot name "{name}" contains invalid character',
            hint="Replication slot names may only contain lower case letters, numbers, and the underscore character.",
        )


def in_use(slot: Slot) -> SqlError:
    """Build the error (55006) for a slot that another session is using."""
    return SqlError("55006", f'replication slot "{slot.name}" is active for PID {slot.pid}')


def require_database(slot: Slot, database: int) -> None:
    """Raise SqlError 55000 if the slot belongs to another database."""
    if slot.database != database:
        raise SqlError("55000", f'replication slot "{slot.name}" was not created in this database')


def lost(slot: Slot) -> SqlError:
    """Build the error (55000) for a lost slot, with the text that makes consumers start from a new snapshot."""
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
    """Build the error (55000) for changes at `lsn` that are no longer retained.

    Debezium recognizes this error by its text, which includes the segment name as pg_walfile_name would return it.
    """
    segment = lsn >> 24
    name = f"00000001{segment >> 8:08X}{segment & 0xFF:08X}"
    return SqlError("55000", f"requested WAL segment {name} has already been removed", detail=detail, hint=hint)


def duplicate_slot_error(name: str) -> SqlError:
    """Return the error (42710) for a slot name that is taken."""
    return SqlError("42710", f'replication slot "{name}" already exists')


def _missing(name: str) -> SqlError:
    return SqlError("42704", f'replication slot "{name}" does not exist')
