"""The invariants of lock tokens (`frontend.locks`), checked from outside the nodes.

    after each message    no token is at both ends of a link, and no waiter is in a queue twice
    at each grant         no linked node has granted a conflicting lock
    at the end            each token is at one end of its link, and nothing is locked, queued or asked for

The conflicts are written down here again, from PostgreSQL's manual, so that a wrong table of tokens is noticed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import combinations
from typing import Any
from unittest.mock import patch

from frontend.locks.cluster_table import ClusterLockTable
from frontend.locks.messages import Ask, Request
from frontend.locks.modes import CONFLICTS
from frontend.locks.peers import Message, Peer
from frontend.locks.table import (
    GUARDED,
    KEY_SHARE,
    LOOK,
    NEAR,
    NEW,
    NO_KEY_UPDATE,
    SHARE,
    STRENGTH_MASK,
    UPDATE,
    LockKey,
    LockOwner,
    strength_of,
)
from frontend.locks.token_table import OrderedWaiter, RemoteOwner, is_private
from frontend.locks.tokens import END, INTEGER_KEYS, token_key
from tests.simulation.loop import Process, current_process

_ROW_CONFLICTS = {
    KEY_SHARE: {UPDATE},
    SHARE: {UPDATE, NO_KEY_UPDATE},
    NO_KEY_UPDATE: {UPDATE, NO_KEY_UPDATE, SHARE},
    UPDATE: {UPDATE, NO_KEY_UPDATE, SHARE, KEY_SHARE},
}


def is_same_connection(one: Any, other: Any) -> bool:
    """Check whether two channels of the simulated network are the ends of one connection."""
    return one.writer.transport.other is other.writer.transport


class LockChecks:
    """Watches all lock tables that are created while it is `installed`.

    Args:
        violation: Receives the description of each problem.
        counts: Receives how often the checks have had something to look at.
        are_ends: Checks whether two links are the ends of one.
    """

    def __init__(
        self,
        violation: Callable[[str], None],
        counts: Counter[str],
        are_ends: Callable[[Any, Any], bool] = is_same_connection,
    ) -> None:
        self._violation = violation
        self._counts = counts
        self._are_ends = are_ends
        self._tables: dict[str, tuple[ClusterLockTable, Process | None]] = {}
        self._grants: dict[tuple[LockOwner, LockKey], list[int]] = {}  # the requests, with their flags
        self._request: int | None = None  # that of the running `_take_here`

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Wrap the methods of `ClusterLockTable` through which tokens and locks change hands."""
        cls = ClusterLockTable
        create, handle, take_here, give = cls.__init__, cls.handle, cls._take_here, cls._give
        answer = cls._answer

        def checked_create(table: ClusterLockTable, *arguments: Any) -> None:
            create(table, *arguments)
            self._tables[table.peers.name] = table, current_process()

        def checked_handle(table: ClusterLockTable, peer: Peer, message: Message) -> None:
            handle(table, peer, message)
            self._counts["lock messages"] += 1
            places = [(waiter.key, waiter.order) for waiter in table.remote_waiters()]
            if len(set(places)) < len(places):
                self._violation(f"a waiter of {peer.name} is in a queue twice, and so seems to wait for itself")
            if (end := self._other_end(table, peer)) is not None:
                self._check_tokens(peer, end[1], is_at_rest=False)

        def checked_answer(table: ClusterLockTable, peer: Peer, ask: Ask, given: list[Request], **options: Any) -> None:
            for key, _ in given:
                self._note_downgrade(table, key)
            answer(table, peer, ask, given, **options)

        def checked_take(table: ClusterLockTable, key: LockKey, owner: LockOwner, request: int) -> bool:
            self._request = request
            try:
                return take_here(table, key, owner, request)
            finally:
                self._request = None

        def checked_give(table: ClusterLockTable, key: LockKey, owner: LockOwner, strength: int) -> None:
            if isinstance(owner, RemoteOwner):
                self._counts["lock waits for another node"] += 1
            elif strength != LOOK and not is_private(key):
                self._check_grant(table, key, owner, strength)
            give(table, key, owner, strength)

        wrappers = {"handle": checked_handle, "_answer": checked_answer, "_take_here": checked_take}
        with patch.multiple(cls, __init__=checked_create, _give=checked_give, **wrappers):  # type: ignore[call-overload]
            yield

    def _live_tables(self) -> dict[str, ClusterLockTable]:
        return {name: table for name, (table, process) in self._tables.items() if process is None or process.alive}

    def _other_end(self, table: ClusterLockTable, peer: Peer) -> tuple[ClusterLockTable, Peer] | None:
        """Return a peer's own table and its record of this node, or None unless both use the same link."""
        other = self._live_tables().get(peer.name)
        back = None if other is None else other.peers.by_name.get(table.peers.name)
        if other is None or back is None or back.link is None or peer.link is None:
            return None
        return (other, back) if self._are_ends(peer.link, back.link) else None

    def _check_tokens(self, one: Peer, other: Peer, *, is_at_rest: bool) -> None:
        for key in sorted({*one.tokens._starts, *other.tokens._starts, INTEGER_KEYS} - {END}):
            here, there = one.tokens.at(key), other.tokens.at(key)
            if here & there:
                self._violation(f"{one.name} and {other.name} both have the tokens {here & there:#x} for {key!r}")
                return
            if is_at_rest and (missing := sum(one.bits(key).needed.values()) & ~(here | there)):
                self._violation(f"neither {one.name} nor {other.name} has the tokens {missing:#x} for {key!r}")
                return

    def _note_downgrade(self, table: ClusterLockTable, key: bytes) -> None:
        """Weaken the grants of a row lock that is not used at their strength. Its holder must ask again for that."""
        if (holder := table.held.get(key)) is not None and strength_of(holder, key) < UPDATE:
            grants = self._grants.get((holder, key), [])
            for place, request in enumerate(grants):
                grants[place] = request & ~STRENGTH_MASK | min(request & STRENGTH_MASK, NO_KEY_UPDATE)

    def _check_grant(self, table: ClusterLockTable, key: LockKey, owner: LockOwner, strength: int) -> None:
        request = self._request
        if request is None:
            request = owner.waiter.request if isinstance(owner.waiter, OrderedWaiter) else strength
        if not table.has(key, owner):
            self._grants.pop((owner, key), None)

        # Old tokens may be void, because the peer has given up on this node. The two have then locked separately.
        peers, tokens_at = table.peers.by_name.values(), token_key(key)
        if any(peer.earlier is not None and peer.allows(tokens_at, request) for peer in peers):
            return
        self._grants.setdefault((owner, key), []).append(request)

        for peer in table.peers.by_name.values():
            if (end := self._other_end(table, peer)) is None:
                continue
            other, _ = end
            for holder, theirs in self._grants_at(other, key):
                if peer.is_distant and (request | theirs) & NEAR:
                    continue
                present = _present_strength(other, key, holder)
                if _conflict(key, peer.adapt(request), peer.adapt(theirs), present):
                    name = table.peers.name
                    self._violation(f"{name} grants {request:#x} on {key!r} while {peer.name} has granted {theirs:#x}")

    def _grants_at(self, table: ClusterLockTable, key: LockKey) -> Iterator[tuple[LockOwner, int]]:
        """Yield the grants behind the locks that are still held on a key."""
        holders = [*table.shares.get(key, ()), *(each for each, _ in table.table_modes.get(key, ()))]
        for holder in dict.fromkeys([*holders, *([table.held[key]] if key in table.held else ())]):
            for grant in self._grants.get((holder, key), ()) if holder not in table.ended else ():
                if isinstance(key, bytes) or grant & STRENGTH_MASK in table.modes_of(key, holder):
                    yield holder, grant

    def leftovers(self) -> list[str]:
        """Return what should be gone when no session is in a transaction and no message is on its way."""
        found = []
        for name, table in self._live_tables().items():
            remains = {
                "locks": [*table.held, *table.shares, *table.table_modes],
                "queues": table.queues,
                "waiters of other nodes": table._remote_waiters,
                "open requests": [*table._asks, *table._asking_waiters],
                "messages": [each for peer in table.peers.by_name.values() for each in peer.inbox],
            }
            found += [f"{name} keeps {what}: {list(items)[:3]}" for what, items in remains.items() if items]
        return found

    def check_end(self) -> None:
        """Report the `leftovers`, and the tokens that have been lost."""
        for problem in (leftovers := self.leftovers()):
            self._violation(problem)
        for (_, table), (name, _) in () if leftovers else combinations(self._live_tables().items(), 2):
            if (peer := table.peers.by_name.get(name)) is not None and (end := self._other_end(table, peer)):
                self._check_tokens(peer, end[1], is_at_rest=True)


def _present_strength(table: ClusterLockTable, key: LockKey, holder: LockOwner) -> int:
    """Return the strength of a row lock, which its use or a rollback may have made less than was granted."""
    return strength_of(holder, key) if table.held.get(key) is holder else table.shares.get(key, {}).get(holder, 0)


def _conflict(key: LockKey, request: int, theirs: int, their_strength_max: int) -> bool:
    if isinstance(key, int):
        return theirs & STRENGTH_MASK in CONFLICTS[request & STRENGTH_MASK]
    if request & NEW or theirs & NEW:  # COMMIT finds the duplicates of plain inserts.
        return bool((request | theirs) & GUARDED) and their_strength_max == UPDATE
    return min(theirs & STRENGTH_MASK, their_strength_max) in _ROW_CONFLICTS[request & STRENGTH_MASK]
