"""The open transactions whose IDs SQL has revealed, as rows that every node can read at any snapshot.

    pg_current_xact_id() ──▶ a commit of its own writes a row ──▶ the ID is the `ordered_id` of that event
    COMMIT ──▶ the transaction's event deletes the row            ROLLBACK ──▶ a commit of its own deletes it

IDs therefore follow journal order, and `pg_current_snapshot()` is a function of the statement's snapshot: the rows are
the open transactions, and every later registration gets a higher ID. No clock and no leader's memory is involved.

**Slots.** A row's key is the node's number and a slot number. Slots are reused, so that a scan meets few deleted keys.
The value is the *ticket*, which is the ordinary transaction ID of the registration. Registrations and removals are
checked for conflicts, so a delayed one cannot change the row of a later transaction.

The key of a *late* transaction, which had written before it was registered, ends with the OID of its database. See
`frontend.session.state.tracked_writers`, which also decides whether ordinary writers are registered.

**Failures.** A node removes its own rows that no session has. While a transaction is open for more than a second, its
node writes heartbeats. Other nodes remove the row if those stop. The transaction's COMMIT depends on the ticket, which
such a removal lists among its catalog changes, so it cannot commit afterward.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import lru_cache, partial
from itertools import count
from struct import Struct
from typing import TYPE_CHECKING

from msgspec import msgpack

from frontend.services.node_leases import has_left
from journal.event import FIRST_ORDERED_ID, Lock, LockStrength, Outcome, Proposal, Verdict, WriteKind
from journal.log.lookup import position_after
from journal.proposals.transaction_ids import node_of_transaction, ordered_id
from storage.encoding import keys
from storage.encoding.messages import OPEN_TRANSACTIONS_PREFIX, TRACKED_DATABASES_PREFIX, TRANSACTION_HEARTBEATS_PREFIX
from storage.store import all_pairs
from storage.waiting import Pending

if TYPE_CHECKING:
    from frontend.services.backend import Backend
    from frontend.transaction.transaction import Transaction
    from journal.log.lookup import ReadableLog

HEARTBEAT_POLLS = 2
GONE_POLLS = 10
"""A node whose heartbeat has not changed during this many polls counts as failed."""

LOWEST_ID = FIRST_ORDERED_ID + 3
"""Precedes every `ordered_id`. Its low 32 bits are those of PostgreSQL's first normal ID."""

ATTEMPTS_MAX = 3
_REPEATED = (Outcome.CONFLICT, Outcome.TOO_OLD, Outcome.UNKNOWN)
_POSITIONS_KEPT = 4096
_SLOT = Struct(">HI")
_decode_ids = msgpack.Decoder(dict[int, int]).decode

logger = logging.getLogger(__name__)


class Registration:
    """One transaction's row.

    Args:
        late_in: The OID of the transaction's database if it is late, otherwise 0.

    Attributes:
        txid: The transaction's ID, or 0 until the row is committed.
        decided: Finishes when `txid` or `refusal` has been set.
        may_commit: The transaction has been proposed, and has not been rejected.
    """

    def __init__(self, late_in: int = 0) -> None:
        self.late_in = late_in
        self.key = b""
        self.ticket = self.txid = self.polls = 0
        self.decided = Pending()
        self.refusal: Verdict | None = None
        self.may_commit = self.has_ended = False


class TransactionRegistry:
    """Registers this node's transactions, and reads those of all nodes.

    Attributes:
        tracking_polls: By OID, the databases whose writers this process registers, and for how many more polls.
        complete_at: By database OID, a snapshot that lists all writers although it precedes `tracked_since`.
    """

    def __init__(self, backend: Backend, *, is_alone: bool) -> None:
        self._backend = backend
        self._view = backend.view
        self._is_alone = is_alone
        self._own: dict[bytes, Registration] = {}  # by key, until the row's deletion is decided
        self._silent: dict[tuple[int, int], int] = {}  # polls, by another node's ticket and the time of its heartbeat
        self._polls = 0
        self.tracking_polls: dict[int, int] = {}
        self.complete_at: dict[int, int] = {}
        self._position_after: Callable[..., int] = lru_cache(_POSITIONS_KEPT)(position_after)

    # ── this node's transactions ───────────────────────────────────────────────────────────────────────────────────

    def register(self, entry: Registration, attempts: int = ATTEMPTS_MAX) -> None:
        """Start to commit a transaction's row. The caller must end with `remove`."""
        suffix = entry.late_in.to_bytes(4) if entry.late_in else b""
        slots = (OPEN_TRANSACTIONS_PREFIX + _SLOT.pack(self._backend.node_id, slot) + suffix for slot in count())
        entry.key = next(key for key in slots if key not in self._own and not self._ticket_in(key))
        entry.ticket = self._backend.next_transaction_id()
        self._own[entry.key] = entry

        def decided(verdict: Verdict) -> None:
            if verdict.committed:
                entry.txid = ordered_id(verdict.position, verdict.commit_ts)
            else:
                self._forget(entry)
                if attempts > 1 and verdict.outcome in _REPEATED:
                    self.register(entry, attempts - 1)
                    return
                entry.refusal = verdict
            entry.decided.finish(None)

        write = entry.key, entry.ticket.to_bytes(8), int(WriteKind.UPDATE)
        self._backend.journal.propose(Proposal(entry.ticket, self._view.snapshot, [write]), decided)

    def add_to_commit(self, entry: Registration, transaction: Transaction) -> bool:
        """Make the transaction delete its row when it commits. Return False if another node has removed the row."""
        if self._ticket_in(entry.key) != entry.ticket:
            return False
        # A checked write would conflict with the registration, which may follow the transaction's snapshot.
        transaction.buffer.put(entry.key, b"", int(WriteKind.UNCHECKED), len(entry.key))
        transaction.dependencies[entry.ticket] = 0
        entry.may_commit = True
        return True

    def remove(self, entry: Registration, done: Callable[[], object] | None = None, *, commits: bool = False) -> None:
        """Delete the row of a transaction that has ended, if it still exists. `poll` repeats a failed attempt.

        Args:
            done: Called afterward, and never within this call.
            commits: The deletion has the transaction's ID, so that its status is "committed".
        """

        def decided(verdict: Verdict | None = None) -> None:
            self._forget(entry)
            if done is not None:
                asyncio.get_running_loop().call_soon(done)

        entry.has_ended = True
        if not entry.decided.is_done:
            entry.decided.callbacks.append(partial(self.remove, entry, done, commits=commits))
        elif self._ticket_in(entry.key) != entry.ticket:
            decided()
        else:
            proposal = self._removal(entry.key, [entry.ticket] if entry.may_commit else [], [])
            if commits and entry.txid:
                proposal.txid = entry.txid
            self._backend.journal.propose(proposal, decided)

    def is_open(self, ticket: int) -> bool:
        """Check whether a session of this process still runs the transaction with this ticket."""
        return any(entry.ticket == ticket and not entry.has_ended for entry in self._own.values())

    def _forget(self, entry: Registration) -> None:
        """Give up a slot. `poll` deletes its row if there still is one."""
        if self._own.get(entry.key) is entry:
            del self._own[entry.key]

    def _ticket_in(self, key: bytes) -> int:
        return int.from_bytes(self._view.store.get(key, self._view.snapshot) or b"")

    def _removal(self, key: bytes, fenced: list[int], locks: list[Lock]) -> Proposal:
        writes = [(key, b"", int(WriteKind.DELETE))]
        return Proposal(self._backend.next_transaction_id(), self._view.snapshot, writes, locks, catalog_changes=fenced)

    # ── all transactions ───────────────────────────────────────────────────────────────────────────────────────────

    def next_id(self, snapshot: int, log: Callable[[], ReadableLog]) -> int:
        """Return the lowest ID that an event after `snapshot` (µs) can have. This may wait for a journal member.

        Raises:
            IndexError: The journal no longer has the events after the snapshot.
        """
        if snapshot == self._view.snapshot:
            return ordered_id(self._view.frontier.position + 1, snapshot)
        return ordered_id(position_after(log(), snapshot), snapshot)

    def open_at(self, snapshot: int, log: Callable[[], ReadableLog]) -> dict[int, int]:
        """Return the tickets of the transactions that were open at `snapshot`, by ID. This may wait like `next_id`."""
        rows = self._rows(snapshot)
        known = {entry.ticket: entry.txid for entry in self._own.values()}
        for key in {_heartbeat_key(ticket) for ticket in rows.values() if ticket not in known}:
            if heartbeat := self._view.store.get(key, snapshot):
                known |= _decode_ids(heartbeat)
        return {known.get(ticket) or self._id_of(key, snapshot, log): ticket for key, ticket in rows.items()}

    def late_at(self, database: int, snapshot: int) -> set[int]:
        """Return the tickets of a database's late transactions that were open at `snapshot`."""
        start, suffix = len(OPEN_TRANSACTIONS_PREFIX) + _SLOT.size, database.to_bytes(4)
        return {ticket for key, ticket in self._rows(snapshot).items() if key[start:] == suffix}

    def tracked_since(self, database: int, snapshot: int) -> int:
        """Return when the database's row was last renewed (µs), or 0 if `snapshot` may not list all its writers."""
        version = self._view.store.get_version(tracking_key(database), snapshot)
        return version[0] if version is not None and version[1] else 0

    def tracked_databases(self) -> list[int]:
        """Return the OIDs of the databases that have such a row now."""
        low, view = TRACKED_DATABASES_PREFIX, self._view
        rows = all_pairs(view.store.scan(low, keys.successor(low), view.snapshot))
        return [int.from_bytes(key[len(low) :]) for key, _ in rows]

    def _id_of(self, key: bytes, snapshot: int, log: Callable[[], ReadableLog]) -> int:
        version = self._view.store.get_version(key, snapshot)
        assert version is not None
        try:
            return ordered_id(self._position_after(log(), version[0] - 1), version[0])
        except IndexError:
            # The journal has removed the event, and no heartbeat names it, as after a restore. A lower ID is safe.
            return ordered_id(0, version[0])

    def _rows(self, snapshot: int) -> dict[bytes, int]:
        scan = self._view.store.scan(OPEN_TRANSACTIONS_PREFIX, keys.successor(OPEN_TRANSACTIONS_PREFIX), snapshot)
        return {key: int.from_bytes(value) for key, value in all_pairs(scan)}

    # ── failures ───────────────────────────────────────────────────────────────────────────────────────────────────

    def poll(self) -> None:
        """Write this node's heartbeat, and remove the rows that no live session has. Called once a second."""
        backend, view = self._backend, self._view
        self._write_heartbeat()
        silent, self._silent = self._silent, {}
        for key, ticket in self._rows(view.snapshot).items():
            node, locks = node_of_transaction(ticket), list[Lock]()
            if key in self._own:
                continue
            if node != backend.node_id and not self._is_alone and not has_left(view, node):
                if backend.region.fixed_coordinator and backend.region.is_sibling(node):
                    continue  # The main process ends the lease of a secondary process that has died.
                heartbeat = view.store.get_version(_heartbeat_key(ticket), view.snapshot)
                seen = ticket, 0 if heartbeat is None else heartbeat[0]
                if (polls := silent.get(seen, 0)) < GONE_POLLS:
                    self._silent[seen] = polls + 1
                    continue
                logger.warning("node %d has stopped sending heartbeats: aborting one of its transactions", node)
                # A newer heartbeat wins, but the removals of one node's rows must not conflict with each other.
                locks.append((_heartbeat_key(ticket), int(LockStrength.SHARE)))
            backend.journal.propose(self._removal(key, [ticket], locks), lambda _: None)

    def _write_heartbeat(self) -> None:
        """Publish the IDs of the older transactions, which may outlast their registrations' events."""
        ids = {entry.ticket: entry.txid for entry in self._own.values() if entry.polls and entry.txid}
        for entry in self._own.values():
            entry.polls += 1
        self._polls += 1
        if not ids or self._polls % HEARTBEAT_POLLS:
            return
        key, value, snapshot = _heartbeat_key(min(ids)), msgpack.encode(ids), self._view.snapshot
        if not self._is_alone or self._view.store.get(key, snapshot) != value:
            proposal = Proposal(self._backend.next_transaction_id(), snapshot, [(key, value, int(WriteKind.UPDATE))])
            self._backend.journal.propose(proposal, lambda _: None)


def tracking_key(database: int) -> bytes:
    """Return the key of the row that says that all writers of the database with this OID are registered."""
    return TRACKED_DATABASES_PREFIX + database.to_bytes(4)


def _heartbeat_key(ticket: int) -> bytes:
    return TRANSACTION_HEARTBEATS_PREFIX + node_of_transaction(ticket).to_bytes(2)
