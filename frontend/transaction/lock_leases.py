"""The lock leases that a node holds: the permission to grant some locks without asking the region's lock manager.

    scope               requests that the lease covers                holders
    a relation's OID    KEY SHARE, the lock of every writer           any number of nodes
    a table's storage   all, for its rows and unique index keys       one node
    the same, *joint*   those for which the node gets a row claim     the secondary processes of a single node

The node tells the manager of such a lock only when the manager needs it, with the `Take` that it would have sent at
once (`RemoteLocks.report`). That is before the transaction sends anything else, before another transaction of the node
asks for a lock that may conflict, and before the lease is returned. Most transactions end first, and send nothing.

The node never refuses or queues a request itself. All waits are therefore in the manager's table, with all locks of the
waiting transactions, so queues, deadlock detection and pg_locks do not know of leases.
`frontend.services.locks.lease_table` is the other end.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from typing import Protocol

import msgspec

from frontend.transaction.locks import KEY_SHARE, LockKey
from frontend.transaction.row_claims import REPORTED, Reported, RowClaims, words_of
from journal.channel import Channel, Kind

Request = tuple[LockKey, int]
"""A key, and a lock strength with the flags of `frontend.transaction.remote_locks`."""

Scope = bytes | int
"""What a lease covers: the storage ID with which keys begin, or a relation's OID."""

TRANSACTIONS_MAX = 256
"""With more open transactions than this, asking the manager for a row lock costs less than looking at each of them."""

IDLE_SECONDS_MAX = 1
"""A lease that has not been used for this long is returned, so that no request has to wait for an idle node."""

CLAIMS_MAX = 2000
"""A transaction that has claimed this many words asks the manager, so that most words stay free for others."""

_STORAGE_ID_BYTES = 4


class Leases(msgspec.Struct, array_like=True):
    """Leases that are granted or returned.

    Attributes:
        snapshot: Includes the commits of all earlier lock holders. The receiver applies it before it grants a lock.
        joint: Those of the granted scopes in which each lock needs a claim (`frontend.transaction.row_claims`).
    """

    scopes: list[Scope]
    snapshot: int
    joint: list[Scope] = []


GRANT = Kind[Leases, None]("grant lock leases")
RECALL = Kind[list[Scope], None]("recall lock leases")
RETURN = Kind[Leases, None]("return lock leases")


def scope_of(key: LockKey) -> Scope:
    """Return the scope of the leases that concern a lock on `key`."""
    return key[:_STORAGE_ID_BYTES] if isinstance(key, bytes) else key


class LeaseUser(Protocol):
    """The parts of a transaction's `RemoteLocks` that the node's other transactions depend on."""

    claimed: set[int]

    def report(self) -> None: ...

    def may_conflict(self, keys: Set[bytes], strong_keys: Set[bytes]) -> bool: ...


class HeldLeases:
    """This node's leases from one lock manager.

    Attributes:
        snapshots: For each leased scope, the snapshot from which the lease is valid.
        users: The transactions that hold or have asked for a lock at that manager, as an ordered set.
        unreported: Those of them that have locks of which the manager does not know.
    """

    def __init__(self, link: Channel, claims: RowClaims | None = None) -> None:
        self.link = link
        self.claims = claims
        self._joint: set[Scope] = set()
        self.users: dict[LeaseUser, None] = {}
        self.unreported: dict[LeaseUser, None] = {}
        self.snapshots: dict[Scope, int] = {}
        self._idle_seconds: dict[Scope, int] = {}

    def add(self, granted: Leases) -> None:
        """Record leases that the manager has granted."""
        self.snapshots.update(dict.fromkeys(granted.scopes, granted.snapshot))
        self._idle_seconds.update(dict.fromkeys(granted.scopes, 0))
        self._joint.update(granted.joint)

    def allow(self, user: LeaseUser, requests: Sequence[Request], snapshot: int) -> bool:
        """Check whether the manager would certainly grant all the requests, if this node has applied `snapshot`.

        Joint leases also need `claim`.
        """
        keys: set[bytes] = set()
        strong_keys: set[bytes] = set()
        for key, request in requests:
            scope = scope_of(key)
            if self.snapshots.get(scope, snapshot + 1) > snapshot:
                return False
            if isinstance(key, bytes):
                keys.add(key)
                if request != KEY_SHARE:
                    strong_keys.add(key)
            elif request != KEY_SHARE:
                return False
            self._idle_seconds[scope] = 0
        if not keys:
            return True
        return len(self.users) <= TRANSACTIONS_MAX and not any(
            other is not user and other.may_conflict(keys, strong_keys) for other in self.users
        )

    def claim(self, user: LeaseUser, requests: Sequence[Request], taken: Sequence[Request], snapshot: int) -> bool:
        """Check the requests under joint leases against other processes, and claim those that are `taken` as locks."""
        if self.claims is None or not self._joint:
            return True
        checked = self._words(requests)
        new = (checked if len(taken) == len(requests) else self._words(taken)) - user.claimed
        if len(user.claimed) + len(new) > CLAIMS_MAX or not self.claims.try_claim(new, checked, snapshot):
            return False
        user.claimed |= new
        return True

    def _words(self, requests: Sequence[Request]) -> set[int]:
        return {
            word
            for key, request in requests
            if isinstance(key, bytes) and key[:_STORAGE_ID_BYTES] in self._joint
            for word in words_of(key, request)
        }

    def report_claimed(self, words: list[int]) -> None:
        """Answer `REPORT`."""
        own = {word ^ 1 for word in words}
        for user in [each for each in self.unreported if not own.isdisjoint(each.claimed)]:
            user.report()
        self.link.send(REPORTED, Reported(words))

    def report_for(self, requests: Sequence[Request]) -> None:
        """Report the locks that the manager must know before it gets these requests. It recalls those on relations."""
        if self.unreported:
            keys = {key for key, _ in requests if isinstance(key, bytes) and scope_of(key) in self.snapshots}
            is_joint = self._joint.issuperset(map(scope_of, keys))
            for user in [each for each in self.unreported if keys and (not is_joint or each.may_conflict(keys, keys))]:
                user.report()

    def give_back(self, scopes: Iterable[Scope], snapshot: int) -> None:
        """Report all locks, and return those of the leases that this node still has. `snapshot` is its newest."""
        if returned := [scope for scope in scopes if self.snapshots.pop(scope, None) is not None]:
            self._joint.difference_update(returned)
            for user in list(self.unreported):
                user.report()
            self.link.send(RETURN, Leases(returned, snapshot))

    def return_unused(self, snapshot: int) -> None:
        """Return the leases that have been idle for `IDLE_SECONDS_MAX`. Call this once a second."""
        self.give_back(
            [scope for scope, seconds in self._idle_seconds.items() if seconds >= IDLE_SECONDS_MAX], snapshot
        )
        self._idle_seconds = {scope: self._idle_seconds[scope] + 1 for scope in self.snapshots}

    def return_all(self, snapshot: int) -> None:
        """Return all leases."""
        self.give_back(list(self.snapshots), snapshot)
