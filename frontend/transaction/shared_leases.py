"""The lock leases that all regions share, and one node's side of the protocol with the cluster's lock manager.

    scope                     locks that the lease covers
    a relation's OID          ROW EXCLUSIVE, the lock of every writer
    a table's storage ID      those on its rows and unique index keys, except KEY SHARE
    the same and b"k"         KEY SHARE on those, which foreign key checks take

Every lease is shared until it is recalled, so a node lists only the recalled ones. Under a shared lease, a transaction
takes a lock in its region alone. Otherwise it first takes it at the cluster's lock manager.

    manager ──recall──▶ every node ──Holds of its open transactions, Returned──▶ manager ──share──▶ every node

A node that wants a recall returns its own lease first, so the manager need not ask it. When the manager changes, each
node sends the new one its transactions' locks and its recalled scopes, joins it, and repeats its open requests.
`frontend.services.locks.cluster_manager` is the other end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from typing import Any, Protocol

import msgspec

from frontend.transaction.lock_leases import Leases, Scope, scope_of
from frontend.transaction.locks import KEY_SHARE, UPDATE, LockKey
from frontend.transaction.remote_locks import STRENGTH_MASK, Answer, Frontier, Release, Take
from journal.channel import Body, Kind, Result


class Holds(msgspec.Struct, array_like=True):
    """Replaces a transaction's locks on some keys. The manager ignores a lock that conflicts with another's.

    Attributes:
        owner, process_id, database, txid: As in `Take`.
        locks: For each key, the transaction's strengths or modes, with the WRITTEN flag. An empty tuple releases it.
        recalls: Scopes whose leases must not be shared until the transaction has ended.
        withdraws: Whether the transaction gives up its open request.
    """

    owner: int
    process_id: int
    database: int
    txid: int
    locks: list[tuple[LockKey, tuple[int, ...]]]
    recalls: list[Scope]
    withdraws: bool


class TakeAny(Take):
    """Asks for the first of the locks that is free. `Answer.granted_count` is the number of those before it."""

    snapshot: int = 0  # Rows that have been written since come last.


class Membership(msgspec.Struct, array_like=True):
    """Says that a node has reported all its locks to this manager, or that it uses another manager from now on.

    Attributes:
        owners: Its open transactions, or None if it leaves.
    """

    name: str
    owners: list[int] | None


TAKE = Kind[Take, Answer]("take cluster locks")
TAKE_ANY = Kind[TakeAny, Answer]("take any cluster lock")
HOLDS = Kind[Holds, None]("hold cluster locks")
RELEASE = Kind[Release, None]("release cluster locks")
RETURN = Kind[Leases, None]("return shared leases")
MEMBERSHIP = Kind[Membership, None]("use lock manager")
RECALL = Kind[list[Scope], None]("recall shared leases")
SHARE = Kind[Leases, None]("share leases")


def shared_scope(key: LockKey, request: int) -> Scope:
    """Return the scope of the shared lease that concerns a request."""
    scope = scope_of(key)
    return scope + b"k" if isinstance(scope, bytes) and request & STRENGTH_MASK == KEY_SHARE else scope


def row_scopes(key: bytes, strength: int) -> set[Scope]:
    """Return the scopes of a row lock and of all that can conflict with it."""
    return {scope_of(key), shared_scope(key, KEY_SHARE if strength == UPDATE else strength)}


class Link(Protocol):
    """A `journal.channel.Channel`, or its equivalent between a lock manager and the sessions of the same node."""

    region: str
    on_closed: list[Callable[[Any], None]]

    def send(self, kind: Kind[Body, Any], body: Body) -> None: ...

    def request(self, kind: Kind[Body, Result], body: Body, done: Callable[[Result | None], None]) -> int: ...

    def forget(self, number: int) -> None: ...


class SharingTransaction(Protocol):
    """The parts of `frontend.transaction.cross_region_locks.CrossRegionLocks` that the node calls."""

    def report(self, scopes: Set[Scope]) -> None: ...

    def report_again(self) -> None: ...

    def request_again(self) -> None: ...


class SharedLeases:
    """This node's shared leases.

    Attributes:
        link: Leads to the cluster's lock manager.
        recalled: The scopes in which locks must be taken there.
        contended: Those of them in which SKIP LOCKED has last found its first row locked.
        transactions: The node's open READ COMMITTED transactions, by owner number.
        round_trips_count: How often they have awaited an answer from another region.
    """

    def __init__(self, name: str, own_link: Link, frontier: Frontier) -> None:
        self.link = own_link
        self.frontier = frontier
        self.recalled: set[Scope] = set()
        self.contended: set[Scope] = set()
        self.transactions: dict[int, SharingTransaction] = {}
        self.round_trips_count = 0
        self._name = name
        self._region = own_link.region
        self._has_joined = False
        self._returned: set[Scope] = set()  # `recalled`, without the leases that wait only for their snapshot

    @property
    def is_manager_distant(self) -> bool:
        """Check whether the cluster's lock manager is in another region."""
        return self.link.region != self._region

    def give_back(self, scopes: Iterable[Scope]) -> None:
        """Stop sharing these leases, which makes the manager recall them from all other nodes."""
        if returned := set(scopes) - self._returned:
            self._returned |= returned
            self.recalled |= returned
            for transaction in self.transactions.values():
                transaction.report(returned)
            self.link.send(RETURN, Leases(sorted(returned, key=repr), self.frontier.snapshot))

    def share(self, leases: Leases) -> None:
        """Use leases again, once this node has applied the commits of the last lock holders."""
        scopes = set(leases.scopes)
        self._returned -= scopes
        self.contended -= scopes
        self.frontier.when_applied(leases.snapshot, lambda: self.recalled.difference_update(scopes - self._returned))

    def use_manager(self, link: Link) -> None:
        """Move all locks and open requests to the manager at `link`, unless they are there."""
        if link is self.link and self._has_joined:
            return
        if self._has_joined:
            self.link.send(MEMBERSHIP, Membership(self._name, None))
        self.link, self._has_joined = link, True
        for transaction in self.transactions.values():
            transaction.report_again()
        link.send(RETURN, Leases(sorted(self._returned, key=repr), self.frontier.snapshot))
        link.send(MEMBERSHIP, Membership(self._name, list(self.transactions)))
        for transaction in self.transactions.values():
            transaction.request_again()
