"""Row locks for a region: the coordinator's lock table also holds the locks of the other nodes' transactions.

    coordinator     its sessions ──────────────────────────────▶ LockTable ◀── RemoteOwner, one per transaction
    other node      its sessions ──▶ RemoteLocks ──Take, Release──▶ RegionLocks ──┘

The coordinator (`frontend.services.region`) is the region's *lock manager*. Its own sessions use the table directly, as
on a single node, and every queue and deadlock of the region is in that one table. A transaction keeps the lock manager
that it began with, so any node serves requests, whether or not it still considers itself the coordinator.

A node's messages are handled in order (`frontend.services.locks.lock_server`), except for a request that waits for a
lease (`frontend.services.locks.lease_table`). It is set aside, because the return of the lease may be behind it in the
queue. Its transaction sends nothing else until it has the answer or gives up.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from frontend.services.locks.lease_table import LeaseTable
from frontend.services.locks.lock_server import LockServer, Peer, RemoteOwner, ViewFrontier, forget_if_unused
from frontend.services.region import Region
from frontend.transaction.lock_leases import GRANT, RECALL, RETURN, HeldLeases, Leases, Scope
from frontend.transaction.locks import LOOK, LockTable
from frontend.transaction.remote_locks import (
    RELEASE,
    TAKE,
    Release,
    RemoteLocks,
    Requester,
    Take,
)
from frontend.transaction.row_claims import REPORT, REPORTED, Reported, RowClaims
from journal.channel import Channel, Reply
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from storage.view import StorageView

_Message = Take | Release | Leases | Reported


class RegionLocks(LockServer[Channel, _Message]):
    """This node's part in the region's row locks: it serves other nodes, and finds the table for a new transaction."""

    def __init__(
        self,
        region: Region,
        table: LockTable,
        view: StorageView,
        monotonic: Callable[[], float],
        hurry: Callable[[], None],
    ) -> None:
        super().__init__(region, table, ViewFrontier(view, monotonic, hurry), monotonic)
        self._numbers = count(region.wall_us())  # so that a restarted node does not reuse numbers
        self._set_aside: dict[tuple[Channel, int], Take] = {}
        self._granted = LeaseTable(table, monotonic)
        self._held: dict[Channel, HeldLeases] = {}
        region.serve(TAKE, self._on_message)
        region.serve(RELEASE, self._on_message)
        region.serve(RETURN, self._on_message)
        region.serve(GRANT, self._on_grant)
        region.serve(RECALL, self._on_recall)
        region.serve(REPORT, lambda link, words, reply: self._leases_from(link).report_claimed(words))
        region.serve(REPORTED, self._on_message)

    def use_claims(self, claims: RowClaims) -> None:
        """Allow joint leases. Call this in each process of a single node, before a secondary process takes any lock."""
        self._granted.claims = claims

    def table_for(self, requester: Requester) -> LockTable:
        """Return the lock table for a transaction that begins now."""
        link = self._region.coordinator
        if link is None:
            return self.table
        return RemoteLocks(self._leases_from(link), self.frontier, next(self._numbers), requester, self.table)

    def maintain(self) -> None:
        """End the waits for snapshots that have timed out, and return unused leases. Call this once a second."""
        self.frontier.check()
        self._granted.forget_old_demands()
        self._granted.sweep(self.frontier.snapshot)
        self._held = {link: leases for link, leases in self._held.items() if not link.is_closed}
        for leases in self._held.values():
            leases.return_unused(self.frontier.snapshot)

    def leave(self) -> None:
        """Return all leases before this node stops, so that the next lock holders see its last commits."""
        for leases in self._held.values():
            leases.return_all(self.frontier.snapshot)

    # ── this node's leases ─────────────────────────────────────────────────────────────────────────────────────────

    def _leases_from(self, link: Channel) -> HeldLeases:
        leases = self._held.get(link)
        if leases is None:
            leases = self._held[link] = HeldLeases(link, self._granted.claims)
        return leases

    def _on_grant(self, link: Channel, granted: Leases, reply: Reply) -> None:
        self._leases_from(link).add(granted)

    def _on_recall(self, link: Channel, scopes: list[Scope], reply: Reply) -> None:
        self._leases_from(link).give_back(scopes, self.frontier.snapshot)

    # ── serving other nodes ────────────────────────────────────────────────────────────────────────────────────────

    def _keys_in(self, peer: Peer[Channel], message: Take | Release | Leases) -> int:
        if isinstance(message, Leases):
            return len(message.scopes)
        if isinstance(message, Take):
            return len(message.requests)
        owner = peer.owners.get(message.owner)
        return 0 if owner is None else len(owner.locked_keys) - message.kept_count + len(message.weakened)

    def _handle(self, peer: Peer[Channel], message: _Message, reply: Reply) -> int:
        if isinstance(message, Reported):
            self._granted.note_reported(peer.link, message.words)
            reply(None)
            return len(message.words)
        key_count = self._keys_in(peer, message)
        if isinstance(message, Leases):
            self._granted.end(peer.link, message.scopes)
            return key_count
        self._set_aside.pop((peer.link, message.owner), None)
        owner = peer.owners.get(message.owner)
        if isinstance(message, Take) and self._granted.recall(peer.link, message.requests, is_report=message.is_report):
            self._set_aside[peer.link, message.owner] = message
            self._granted.returned.callbacks.append(partial(self._handle_again, peer, message, reply))
        elif isinstance(message, Take):
            owner = peer.owner(message.owner, message.process_id, message.database, message.txid)
            self._take(peer, owner, message, reply)
            self._grant_leases(peer, message)
        elif owner is not None and not message.kept_count:
            del peer.owners[message.owner]
            self._stop_waiting(owner)
            self._release_all(owner)
        elif owner is not None:
            self._release(owner, message)
        forget_if_unused(peer, message.owner)
        return key_count

    def _handle_again(self, peer: Peer[Channel], message: Take, reply: Reply) -> None:
        if self._set_aside.get((peer.link, message.owner)) is message:
            self._handle(peer, message, reply)

    def _grant_leases(self, peer: Peer[Channel], message: Take) -> None:
        """Count the message, and grant the leases that are due, once its locks are in the table."""
        if message.claimant and ENABLED.row_claims:
            self._granted.claimants[peer.link] = message.claimant
        due = self._granted.note_requests(peer.link, message.requests)
        if due and message.wants_leases and ENABLED.lock_leases:
            self._granted.grant(peer.link, due, set(peer.owners.values()), self.frontier.snapshot)

    def _release(self, owner: RemoteOwner, message: Release) -> None:
        table = self.table
        self._stop_waiting(owner)
        released = owner.locked_keys[message.kept_count :]
        table.release(owner, message.kept_count)
        for key, mode in message.weakened:
            if mode == LOOK:
                table.drop(key, owner)
                released.append(key)
            elif isinstance(key, bytes):
                owner.set_mode(key, mode)
        for key in released:
            if isinstance(key, bytes) and table.held.get(key) is not owner:
                owner.locks.pop(key, None)
                owner.writes.pop(key, None)
        table.grant_after_downgrade(owner)

    def _forget_requests(self, peer: Peer[Channel]) -> None:
        self._set_aside = {key: each for key, each in self._set_aside.items() if key[0] is not peer.link}
        super()._forget_requests(peer)

    def _release_peer(self, peer: Peer[Channel]) -> None:
        for owner in list(peer.owners.values()):
            self._release_all(owner)
        self._granted.end(peer.link)
