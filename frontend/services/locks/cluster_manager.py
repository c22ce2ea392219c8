"""The cluster's lock manager, whose table has the locks that no shared lease covers.

`frontend.transaction.shared_leases` describes the protocol, and `frontend.services.region` which node has the role. All
nodes, including this one, reach the table through messages, so it has only `RemoteOwner`s.

**A request is set aside** until the table has all locks that may conflict with it: every live node has joined, and has
returned the leases concerned. The first wait is limited to `REPORT_SECONDS_MAX`, and the second ends with the link to
a silent node. A node that changes to another manager keeps its locks here until the others have changed too, but
for no longer than that limit.

**A lease is shared again** when no open transaction needs its recall. That of a relation is shared then, and that of
rows after `CALM_SECONDS` without a locking clause or a wait between regions.

**The role moves** to another region if nearly all requests come from there.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice, takewhile
from typing import TYPE_CHECKING, Any

from frontend.services.locks.lock_server import LockServer, Peer, RemoteOwner, forget_if_unused
from frontend.transaction.cross_region_locks import CrossRegionLocks
from frontend.transaction.lock_leases import Leases, Scope
from frontend.transaction.locks import KEY_SHARE, LockKey, LockOwner, LockTable
from frontend.transaction.remote_locks import QUEUES, STRENGTH_MASK, Answer, Release, Requester, Take
from frontend.transaction.shared_leases import (
    HOLDS,
    MEMBERSHIP,
    RECALL,
    RELEASE,
    RETURN,
    SHARE,
    TAKE,
    TAKE_ANY,
    Holds,
    Link,
    Membership,
    SharedLeases,
    TakeAny,
    row_scopes,
    shared_scope,
)
from journal.channel import Body, Kind, Reply, Result

if TYPE_CHECKING:
    from frontend.services.locks.region_locks import RegionLocks
    from frontend.services.region import Region
    from frontend.transaction.transaction import Transaction

CALM_SECONDS = 120.0
REPORT_SECONDS_MAX = 3.0
WRITTEN_KEYS_MAX = 4096

MOVE_REQUESTS = 100
MOVE_SHARE = 0.9
"""The role moves to a region that has sent this share of the last `MOVE_REQUESTS` requests."""


@dataclass(slots=True)
class _Recall:
    """A lease that is not shared.

    Attributes:
        needed_at: The monotonic time, in seconds, at which the recall was last of use.
        returned: The nodes that have returned the lease, as an ordered set.
        users_count: The number of open transactions that need the recall.
    """

    needed_at: float
    returned: dict[Link, None] = field(default_factory=dict)
    users_count: int = 0


class _OwnLink:
    """Delivers messages between this node's sessions and its manager, in order and from the event loop."""

    def __init__(self, region: str) -> None:
        self.region = region
        self.on_closed: list[Callable[[Any], None]] = []
        self.handlers: dict[str, Callable[[Link, Any, Reply], None]] = {}

    def send(self, kind: Kind[Body, Any], body: Body) -> None:
        self.request(kind, body, lambda _: None)

    def request(self, kind: Kind[Body, Result], body: Body, done: Callable[[Result | None], None]) -> int:
        soon = asyncio.get_running_loop().call_soon

        def reply(result: Result) -> None:
            soon(done, result)

        soon(self.handlers[kind.name], self, body, reply)
        return 0

    def forget(self, number: int) -> None:
        """Do nothing, because the link keeps no record of requests."""


class _ClusterTable(LockTable):
    """A table that keeps conflicting reports, because two regions can lock one row under a shared lease.

    The second transaction to report the row gets it ahead of all waiters, when the first has released it.
    """

    def __init__(self) -> None:
        super().__init__()
        self._successors: dict[LockKey, dict[LockOwner, int]] = {}

    def replace(self, key: LockKey, transaction: LockOwner, strengths: list[int]) -> None:
        self._successors.get(key, {}).pop(transaction, None)
        if isinstance(key, bytes) and strengths and self.blockers(key, transaction, strengths[0]):
            self._successors.setdefault(key, {})[transaction] = strengths[0]
            transaction.locked_keys.append(key)
        super().replace(key, transaction, strengths)
        self._grant_to_successors(key)

    def release(self, transaction: LockOwner, start: int = 0) -> None:
        keys = [key for key in transaction.locked_keys[start:] if key in self._successors]
        for key in keys:
            self._successors[key].pop(transaction, None)
        super().release(transaction, start)
        for key in keys:
            self._grant_to_successors(key)

    def _is_upgrade(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        return transaction in self._successors.get(key, ()) or super()._is_upgrade(key, transaction, strength)

    def _advance(self, key: LockKey) -> None:
        self._grant_to_successors(key)
        super()._advance(key)

    def _grant_to_successors(self, key: LockKey) -> None:
        for owner, strength in self._successors.pop(key, {}).items():
            if not self.take(key, owner, strength):
                self._successors.setdefault(key, {})[owner] = strength


class ClusterManager(LockServer[Link, Take | Holds | Release | Leases | Membership]):
    """This node's part in the locks between regions: its shared leases, and its table for when it is the manager."""

    def __init__(self, region: Region, regional: RegionLocks, monotonic: Callable[[], float]) -> None:
        super().__init__(region, _ClusterTable(), regional.frontier, monotonic)
        self._regional = regional
        self._own_link = _OwnLink(region.label)
        self.leases = SharedLeases(region.name, self._own_link, self.frontier)
        self._numbers = count(region.wall_us())  # so that a restarted node does not reuse numbers
        self._members: dict[Link, str] = {}
        self._left_at: dict[Link, float] = {}
        self._missing_since: dict[str, float] = {}
        self._recalls: dict[Scope, _Recall] = {}
        self._needs: dict[tuple[Link, int], list[Scope]] = {}  # `Holds.recalls`, by transaction
        self._set_aside: dict[tuple[Link, int], tuple[Take, Reply]] = {}
        self._written: deque[tuple[int, bytes]] = deque(maxlen=WRITTEN_KEYS_MAX)  # (snapshot at release, key)
        self._request_counts: Counter[Link] = Counter()
        handlers: dict[Kind[Any, Any], Callable[[Link, Any, Reply], None]] = {
            RECALL: self._on_recall,
            SHARE: self._on_share,
        }
        for kind in (TAKE, TAKE_ANY, HOLDS, RELEASE, RETURN, MEMBERSHIP):
            handlers[kind] = self._on_message
        for served, handler in handlers.items():
            region.serve(served, handler)
            self._own_link.handlers[served.name] = handler
        region.on_change = self._on_change

    def table_for(
        self, requester: Requester, current: Callable[[], Transaction | None], *, never_shares: bool
    ) -> CrossRegionLocks:
        """Return the lock table for a READ COMMITTED transaction that begins now. See `CrossRegionLocks`."""
        regional, owner = self._regional.table_for(requester), next(self._numbers)
        return CrossRegionLocks(
            regional, self.leases, owner, requester, current, self._regional.table, never_shares=never_shares
        )

    def maintain(self) -> None:
        """Share the leases of calm tables, and end the waits that have timed out. Call this once a second."""
        self._release_former_members()
        self._handle_set_aside()
        self._share_unneeded(list(self._recalls))

    # ── this node's leases ─────────────────────────────────────────────────────────────────────────────────────────

    def _on_change(self) -> None:
        link = self._region.cluster_manager or self._own_link
        if link is not self.leases.link:
            self._missing_since.clear()
        self.leases.use_manager(link)
        self._handle_set_aside()

    def _on_recall(self, link: Link, scopes: list[Scope], reply: Reply) -> None:
        if link is self.leases.link:
            self.leases.give_back(scopes)

    def _on_share(self, link: Link, leases: Leases, reply: Reply) -> None:
        if link is self.leases.link:
            self.leases.share(leases)

    # ── locks ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _handle(self, peer: Peer[Link], message: Take | Holds | Release | Leases | Membership, reply: Reply) -> int:
        if isinstance(message, Membership):
            self._change_membership(peer, message)
            return 0
        if isinstance(message, Leases):
            for scope in message.scopes:
                self._recall(scope).returned[peer.link] = None
            self._handle_set_aside()
            return len(message.scopes)
        if isinstance(message, Release):
            return self._end_transaction(peer, message.owner)
        if isinstance(message, Holds):
            self._replace_locks(peer, message)
            return len(message.locks)
        if self._has_all_members() and self._has_leases_for(peer.link, message):
            self._answer(peer, message, reply)
        else:
            self._set_aside[peer.link, message.owner] = message, reply
        self._count_request(peer.link)
        return len(message.requests)

    def _answer(self, peer: Peer[Link], message: Take, reply: Reply) -> None:
        owner, requests = _owner_of(peer, message), message.requests
        if isinstance(message, TakeAny):
            # A job that has been finished during the request's trip is free, but of no use to the requester.
            written = {key for _, key in takewhile(lambda each: each[0] > message.snapshot, reversed(self._written))}
            places = sorted(range(len(requests)), key=lambda place: requests[place][0] in written)
            taken = (place for place in places if self._try(owner, *requests[place]))
            reply(Answer(self.frontier.snapshot, next(taken, len(requests))))
        else:
            self._take(peer, owner, message, partial(self._note_answer, owner, message, reply))
        forget_if_unused(peer, message.owner)

    def _note_answer(self, owner: RemoteOwner, message: Take, reply: Reply, answer: Answer) -> None:
        """Send an answer. A refusal that another region has caused shows that the recall is still of use."""
        for key, request in message.requests[answer.granted_count : answer.granted_count + 1]:
            holders = self.table.blockers(key, owner, request & STRENGTH_MASK)
            others = [each for each in holders if isinstance(each, RemoteOwner) and each.region != owner.region]
            if others and isinstance(key, bytes) and not request & QUEUES:
                is_reference = KEY_SHARE in (request & STRENGTH_MASK, *self.table.shares.get(key, {}).values())
                for scope in self._recalls.keys() & row_scopes(key, KEY_SHARE if is_reference else 0):
                    self._recalls[scope].needed_at = self._monotonic()
        reply(answer)

    def _replace_locks(self, peer: Peer[Link], message: Holds) -> None:
        owner, transaction = _owner_of(peer, message), (peer.link, message.owner)
        if message.withdraws:
            self._set_aside.pop(transaction, None)
            self._stop_waiting(owner)
        for scope in message.recalls:
            if scope not in (needs := self._needs.setdefault(transaction, [])):
                needs.append(scope)
                self._recall(scope).users_count += 1
        for key, modes in message.locks:
            if isinstance(key, bytes):
                owner.set_mode(key, modes[0] if modes else 0)
            self.table.replace(key, owner, [mode & STRENGTH_MASK for mode in modes])
        forget_if_unused(peer, message.owner)

    def _end_transaction(self, peer: Peer[Link], number: int) -> int:
        """Release a transaction's locks and recalls, and return the number of locks."""
        self._set_aside.pop((peer.link, number), None)
        lock_count = 0
        if (owner := peer.owners.pop(number, None)) is not None:
            lock_count = len(owner.locked_keys)
            self._written.extend([(self.frontier.snapshot, key) for key in islice(owner.writes, WRITTEN_KEYS_MAX)])
            self._stop_waiting(owner)
            self._release_all(owner)
        scopes = self._needs.pop((peer.link, number), [])
        for scope in scopes:
            self._recalls[scope].users_count -= 1
            self._recalls[scope].needed_at = self._monotonic()
        self._share_unneeded(scopes)
        return lock_count

    def _end_transactions(self, peer: Peer[Link], kept: Iterable[int] = ()) -> None:
        numbers = {*peer.owners, *[number for link, number in self._needs if link is peer.link]}
        for number in sorted(numbers.difference(kept)):
            self._end_transaction(peer, number)

    # ── recalls ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _recall(self, scope: Scope) -> _Recall:
        if scope not in self._recalls:
            self._recalls[scope] = _Recall(self._monotonic())
            for link in self._members:
                link.send(RECALL, [scope])
        return self._recalls[scope]

    def _is_awaited(self, scope: Scope) -> bool:
        return scope in self._recalls and not self._members.keys() <= self._recalls[scope].returned.keys()

    def _has_leases_for(self, link: Link, message: Take) -> bool:
        scopes = {*self._needs.get((link, message.owner), ()), *[shared_scope(*each) for each in message.requests]}
        return not any(map(self._is_awaited, scopes))

    def _handle_set_aside(self) -> None:
        if self._set_aside and self._has_all_members():
            for (link, number), (message, reply) in list(self._set_aside.items()):
                if self._has_leases_for(link, message):
                    del self._set_aside[link, number]
                    self._answer(self._peers[link], message, reply)

    def _share_unneeded(self, scopes: list[Scope]) -> None:
        for scope in scopes:
            recall = self._recalls[scope]
            is_calm = isinstance(scope, int) or self._monotonic() - recall.needed_at > CALM_SECONDS
            if is_calm and not recall.users_count and not self._is_awaited(scope) and self._has_all_members():
                for link in self._recalls.pop(scope).returned:
                    link.send(SHARE, Leases([scope], self.frontier.snapshot))

    # ── nodes ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _has_all_members(self) -> bool:
        """Check whether every live node has joined, or has failed to for `REPORT_SECONDS_MAX`."""
        region, now = self._region, self._monotonic()
        missing = {region.name, *region.links, *region.distant_links, *region.sought}.difference(self._members.values())
        self._missing_since = {name: self._missing_since.get(name, now) for name in missing}
        return all(now - since > REPORT_SECONDS_MAX for since in self._missing_since.values())

    def _change_membership(self, peer: Peer[Link], message: Membership) -> None:
        self._missing_since.pop(message.name, None)
        if message.owners is None:
            self._left_at[peer.link] = self._monotonic()
            self._forget_requests(peer)
            self._remove_member(peer.link)
            self._release_former_members()
            return
        if not self._members:
            self._missing_since.clear()
        self._members[peer.link] = message.name
        self._left_at.pop(peer.link, None)
        self._end_transactions(peer, message.owners)
        peer.link.send(RECALL, list(self._recalls))
        self._handle_set_aside()

    def _release_former_members(self) -> None:
        for link, left_at in list(self._left_at.items()):
            if not self._members or self._monotonic() - left_at > REPORT_SECONDS_MAX:
                del self._left_at[link]
                self._end_transactions(self._peers[link])

    def _remove_member(self, link: Link) -> None:
        self._members.pop(link, None)
        self._request_counts.pop(link, None)
        for recall in self._recalls.values():
            recall.returned.pop(link, None)

    def _forget_requests(self, peer: Peer[Link]) -> None:
        self._set_aside = {key: each for key, each in self._set_aside.items() if key[0] is not peer.link}
        super()._forget_requests(peer)

    def _release_peer(self, peer: Peer[Link]) -> None:
        self._left_at.pop(peer.link, None)
        self._remove_member(peer.link)
        self._end_transactions(peer)
        self._handle_set_aside()

    def _count_request(self, link: Link) -> None:
        counts = self._request_counts
        counts[link] += 1
        if counts.total() >= MOVE_REQUESTS:
            busiest = max(counts, key=counts.__getitem__)
            from_there = sum(number for each, number in counts.items() if each.region == busiest.region)
            if from_there >= MOVE_SHARE * MOVE_REQUESTS and busiest in self._members:
                self._region.appoint_manager(self._members[busiest])
            counts.clear()


def _owner_of(peer: Peer[Link], message: Take | Holds) -> RemoteOwner:
    return peer.owner(message.owner, message.process_id, message.database, message.txid)
