"""A lock table that shares tokens with other nodes: how it answers their requests, and how its waiters ask them.

Each node's table has only the locks of its own sessions. A waiter needs its turn in that table, and the tokens. It asks
the peers that have some, and each puts a `RemoteOwner` into its own queue for the key. When that entry has its turn, it
takes no lock, and the tokens are sent instead. Every queue is in the order of the requests' stamps, so the oldest
request waits for no later one, at any node (Ricart and Agrawala, 1981; Carvalho and Roucairol, 1983).

A node never gives away a token that one of its locks needs. With the tokens for a key go those for the range around
it, up to the nearest keys that are locked here or were recently, like GPFS's byte-range tokens (Schmuck and Haskin,
2002). `frontend.locks.cluster_table` adds the requests of running statements.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, count, islice

from frontend.locks.frontier import ViewFrontier
from frontend.locks.messages import ANSWER, ASK, WITHDRAW, Answer, Ask, Request
from frontend.locks.modes import CONFLICTS
from frontend.locks.peers import Message, Peer, Peers
from frontend.locks.table import (
    FIRST_ADVISORY_KEY,
    KEY_SHARE,
    NEAR,
    NO_KEY_UPDATE,
    PROBE,
    QUEUES,
    SKIPS,
    STRENGTH_MASK,
    WRITTEN,
    LockConflict,
    LockedKeys,
    LockKey,
    LockOwner,
    LockTable,
    RemoteRequests,
    Waiter,
)
from frontend.locks.tokens import (
    ADVISORY_KEYS,
    ALL_TOKENS,
    END,
    INTEGER_KEYS,
    RecentKeys,
    Span,
    TokenRange,
    lock_key,
    mode_of,
    spans_between,
    token_key,
)
from journal.event import RELATION_BYTES
from storage.catalog.objects import FIRST_TEMPORARY_OID
from storage.encoding.keys import PREFIX_LENGTH, TEMPORARY_KEYS, successor

REQUESTS_MAX = 1000
"""The number of keys in one message. A statement that fills a message gets the tokens for whole indexes."""

SEARCHED_MAX = 10_000
"""With more locks than this, a node gives tokens only for single keys, because a range needs a search of all locks."""

RANGES_MAX = 32_768
"""With more ranges than this, a node gives some tokens back, which joins ranges at both nodes."""

TABLES_MAX = 10_000
"""`moves` begins again when it counts this many tables."""

Order = tuple[int, str]
"""A request's stamp, and the name of its node."""


class RemoteOwner:
    """Stands in a queue for a session of another node (`LockOwner`). It never holds a lock."""

    __slots__ = ("locked_keys", "process_id", "remote_requests", "waiter")

    survives_errors, txid = False, 0
    writes: Mapping[bytes, tuple[bytes, int]] = {}
    locks: Mapping[bytes, int] = {}

    def __init__(self, process_id: int) -> None:
        self.process_id = process_id
        self.locked_keys: LockedKeys = []
        self.waiter: Waiter | None = None
        self.remote_requests: RemoteRequests | None = None

    def timed_for_regions(self, wake: Callable[[], object]) -> Callable[[], object]:
        """Return `wake`, because the session's own node times the wait."""
        return wake


NO_OWNER = RemoteOwner(0)


class OrderedWaiter(Waiter):
    """A waiter with a place among those of all nodes.

    Attributes:
        request: Its strength with flags.
        peers: Returns the peers that have tokens which it needs. A `RemoteOwner` needs none.
        asked: The number of its open request at each peer.
        on_distant: Called when it first asks another region.
        blocks_updates: See `Ask`.
    """

    __slots__ = ("asked", "blocks_updates", "on_distant", "order", "peers", "request")

    def __init__(self, key: LockKey, request: int, owner: LockOwner, order: Order) -> None:
        super().__init__(LockConflict(key, request & STRENGTH_MASK), owner, lambda: None)
        self.request = request
        self.order = order
        self.peers: Callable[[], list[Peer]] = list
        self.asked: dict[Peer, int] = {}
        self.on_distant: Callable[[], None] | None = None
        self.blocks_updates = False

    def waits_behind(self, earlier: Waiter) -> bool:
        """Check whether this waiter must wait for one that is ahead of it in the queue."""
        is_row = isinstance(self.key, bytes)
        if is_row and earlier.is_upgrade and _yields_to(earlier.strength, self.strength, self.blocks_updates):
            return True
        return super().waits_behind(earlier)

    def lacks_tokens(self) -> bool:
        """Check whether another node has tokens that the lock needs."""
        return bool(self.peers())


class OpenAsk:
    """A request that waits for answers, but not for a lock's holder.

    Attributes:
        awaited: The peers that have yet to answer, and what each was asked for.
        is_refused: Whether a conflicting lock exists.
        is_void: Whether a peer has changed instead of answering.
        locked: See `Answer`.
    """

    __slots__ = ("awaited", "is_refused", "is_void", "key", "locked", "order", "request", "wake")

    def __init__(self, key: bytes, request: int, order: Order, wake: Callable[[], object]) -> None:
        self.key = key
        self.request = request
        self.order = order
        self.wake = wake
        self.awaited: dict[Peer, list[Request]] = {}
        self.is_refused = self.is_void = False
        self.locked: list[bytes] = []


class TokenTable(LockTable):
    """The lock table of a node that may have peers. It `is_partial` while it has any.

    Args:
        name, region: Those of this node.
        monotonic: A monotonic clock, in seconds.
        wall_us: The wall clock. A wrong one changes only the order of waiters.

    Attributes:
        process_id_of: Returns the process ID of a lock owner's session, or 0 if it has none.
        on_wait: Called when a wait begins that may close a cycle through other nodes.
    """

    def __init__(
        self,
        name: str,
        region: str,
        frontier: ViewFrontier,
        monotonic: Callable[[], float],
        wall_us: Callable[[], int],
    ) -> None:
        super().__init__()
        self.peers = Peers(name, region, self, frontier, monotonic)
        self.process_id_of: Callable[[LockOwner], int] = lambda owner: 0
        self.on_wait: Callable[[], None] = lambda: None
        self._monotonic = monotonic
        self._wall_us = wall_us
        self._stamp = 0
        self._numbers = count(1)
        self._recent = RecentKeys()
        self._asks: dict[int, OpenAsk] = {}
        self._asking_waiters: dict[int, OrderedWaiter] = {}  # by the number of each request with QUEUES
        self._remote_waiters: dict[tuple[Peer, int], OrderedWaiter] = {}

    def remote_waiters(self) -> Iterable[OrderedWaiter]:
        """Return the entries of other nodes' sessions in this node's queues."""
        return self._remote_waiters.values()

    def _lacking(self, key: bytes, request: int) -> list[Peer]:
        """Return the peers that must be asked before a request for this token key is granted. Hot path."""
        return [
            peer
            for peer in self.peers.by_name.values()
            if not peer.allows(key, request) and not (peer.is_distant and request & NEAR)
        ]

    def _next_order(self) -> Order:
        self._stamp = max(self._stamp + 1, self._wall_us())
        return self._stamp, self.peers.name

    def _count_round_trip(self, key: bytes, peers: Iterable[Peer]) -> bool:
        """Count a request for the statistics, and return whether it leaves the region."""
        self.round_trips_count += 1
        if is_distant := any(peer.is_distant for peer in peers):
            self.distant_round_trips_count += 1
            if len(self.moves) >= TABLES_MAX:
                self.moves.clear()
            if key < INTEGER_KEYS:
                self.moves[int.from_bytes(key[:RELATION_BYTES])] += 1
        return is_distant

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _enqueue(self, waiter: OrderedWaiter) -> None:
        """Put a waiter into its key's queue: upgrades first, and otherwise in the order of the stamps."""
        queue, rank = self.queues.setdefault(waiter.key, deque()), _rank(waiter)

        # A search from the end could stop at a promoted waiter, which ranks as an upgrade but has kept its place.
        is_last = not queue or (not queue[-1].is_upgrade and _rank(queue[-1]) <= rank)
        later = () if is_last else (place for place, each in enumerate(queue) if _rank(each) > rank)
        queue.insert(next(iter(later), len(queue)), waiter)
        waiter.transaction.waiter = waiter

    def _give(self, key: LockKey, transaction: LockOwner, strength: int) -> None:
        if type(transaction) is not RemoteOwner:
            super()._give(key, transaction, strength)

    def _advance(self, key: LockKey) -> None:
        """Grant what can be granted, and make the remaining waiters ask for the tokens that they lack by now."""
        super()._advance(key)
        for waiter in self.queues.get(key, ()) if self.is_partial else ():
            assert isinstance(waiter, OrderedWaiter)
            if peers := [peer for peer in waiter.peers() if peer not in waiter.asked]:
                self._ask_for_waiter(waiter, peers)

    def _ask_for_waiter(self, waiter: OrderedWaiter, peers: list[Peer]) -> None:
        key, process_id = token_key(waiter.key), self.process_id_of(waiter.transaction)
        for peer in peers:
            number = waiter.asked[peer] = next(self._numbers)
            self._asking_waiters[number] = waiter
            if peer.link is not None:
                first = key, peer.adapt(waiter.request) | QUEUES
                ask = Ask(number, waiter.order[0], first, [], process_id, waiter.is_upgrade, waiter.blocks_updates)
                peer.link.send(ASK, ask)

        if self._count_round_trip(key, peers) and waiter.on_distant is not None:
            waiter.on_distant()
            waiter.on_distant = None
        self.peers.watch()

    def _withdraw(self, waiter: OrderedWaiter) -> None:
        for peer, number in waiter.asked.items():
            del self._asking_waiters[number]
            if peer.link is not None:
                peer.link.send(WITHDRAW, number)
        waiter.asked.clear()

    # ── called by `Peers` ──────────────────────────────────────────────────────────────────────────────────────────

    def handle(self, peer: Peer, message: Message) -> None:
        """Handle a peer's message. The snapshot of an answer has been applied."""
        if isinstance(message, Answer):
            is_first, peer.earlier = peer.earlier is not None, None
            self._on_answer(peer, message)
            if is_first:
                self.grant_unblocked()  # A waiter that has relied on the earlier tokens may have to ask.
        elif isinstance(message, Ask):
            self._stamp = max(self._stamp, message.stamp)
            self._on_ask(peer, message)
        elif (waiter := self._remote_waiters.pop((peer, message), None)) is not None:
            self.cancel_wait(waiter)

    def peer_changed(self, peer: Peer) -> None:
        """Drop all requests between the two nodes. Those of this node are made again if that is still necessary."""
        self.is_partial = bool(self.peers.by_name)
        for entry in [each for each in self._remote_waiters if each[0] is peer]:
            if (waiter := self._remote_waiters.pop(entry, None)) is not None:
                self.cancel_wait(waiter)

        for number, waiter in list(self._asking_waiters.items()):
            if waiter.asked.get(peer) == number:
                del waiter.asked[peer], self._asking_waiters[number]
        self.grant_unblocked()

        for number, ask in list(self._asks.items()):
            if ask.awaited.pop(peer, None) is not None:
                ask.is_void = True
                self._finish_if_answered(number, ask)

    def awaited_peers(self) -> Iterator[Peer]:
        """Yield the peers that owe an answer."""
        for ask in self._asks.values():
            yield from ask.awaited
        for waiter in self._asking_waiters.values():
            yield from waiter.asked

    def unlocked_spans(self, low: bytes, high: bytes) -> Iterator[Span]:
        """Yield the parts of a span in which no lock is held or wanted here. Indexes with many are left out whole."""
        busy = self._busy_keys(low, high)
        prefixes = {each for locks in self.spilled.values() for each in locks.prefixes}
        prefixes = {each for each in prefixes if each < high and low < successor(each)}
        if len(busy) <= SEARCHED_MAX and not prefixes:
            yield from spans_between(low, high, sorted(busy))
            return
        for prefix in sorted(prefixes.union([key[:PREFIX_LENGTH] for key in busy])):
            if low < prefix:
                yield low, prefix
            low = max(low, successor(prefix))
        if low < high:
            yield low, high

    def shareable_keys(self) -> list[bytes]:
        """Return token keys in use here on which no lock conflicts with KEY SHARE, such as a table with only writers.

        A waiter does not count, because the peer may be granting that mode with the tokens of an earlier link.
        """
        asked = [lock_key(ask.key) for ask in self._asks.values()]
        keys = islice(chain(self.queues, asked, self.table_modes, self.shares, self.held), SEARCHED_MAX)
        return [token_key(key) for key in keys if not self.blockers(key, NO_OWNER, KEY_SHARE)]

    def _busy_keys(self, low: bytes, high: bytes) -> set[bytes]:
        """Return the token keys in a span that a session of this node has locked in memory, or is about to lock."""
        keys = chain(self.held, self.shares, self.table_modes, self.queues, [ask.key for ask in self._asks.values()])
        if high <= INTEGER_KEYS:
            return {key for key in keys if isinstance(key, bytes) and low <= key < high}
        return {key for key in map(token_key, keys) if low <= key < high}

    # ── answers from peers ─────────────────────────────────────────────────────────────────────────────────────────

    def _on_answer(self, peer: Peer, answer: Answer) -> None:
        for low, high, tokens in answer.ranges:
            peer.tokens.add(low, high, tokens)

        if (waiter := self._asking_waiters.pop(answer.number, None)) is not None:
            del waiter.asked[peer]
            self._advance(waiter.key)
        elif (ask := self._asks.get(answer.number)) is not None and ask.awaited.pop(peer, None) is not None:
            ask.is_refused |= answer.is_refused
            ask.locked += answer.locked
            self._finish_if_answered(answer.number, ask)
        elif not answer.number:
            # The tokens for a row that was inserted just now can arrive while its next transaction asks for them.
            for number, ask in list(self._asks.items()):
                wanted = ask.awaited.get(peer)
                if wanted and all(peer.allows(key, request) for key, request in wanted):
                    del ask.awaited[peer]
                    self._finish_if_answered(number, ask)

    def _finish_if_answered(self, number: int, ask: OpenAsk) -> None:
        # After a refusal, SKIP LOCKED goes on to the next row, for which it needs the other peers' answers too.
        is_final = not ask.awaited or (ask.is_refused and not ask.request & SKIPS)
        if is_final and self._asks.pop(number, None) is not None:
            ask.wake()

    def _give_back(self, peer: Peer, low: bytes, high: bytes) -> None:
        given = [each for span in self.unlocked_spans(low, high) for each in peer.tokens.remove(*span, ALL_TOKENS)]
        if given and peer.link is not None:
            peer.link.send(ANSWER, Answer(0, self.peers.frontier.snapshot, given))

    def give_back_advisory_tokens(self) -> None:
        """Make the next advisory lock ask all peers, because one of them may have given up on this node."""
        for peer in self.peers.by_name.values():
            if peer.link is not None:
                self._give_back(peer, ADVISORY_KEYS, END)

    # ── requests from peers ────────────────────────────────────────────────────────────────────────────────────────

    def _on_ask(self, peer: Peer, ask: Ask) -> None:
        wanted = [(key, request) for key, request in ask.others if self._is_unused(key, request)]
        if ask.first is None:
            self._answer(peer, ask, wanted)
            return
        key, request = ask.first
        target, strength = lock_key(key), request & STRENGTH_MASK

        # The clients of these transactions may have been told that they have ended, so they must not conflict.
        for ended in self.ended.intersection(self.blockers(target, NO_OWNER, strength)) if self.ended else ():
            self.release(ended)

        if request & QUEUES:
            waiter = OrderedWaiter(target, request, RemoteOwner(ask.process_id), (ask.stamp, peer.name))
            waiter.is_upgrade, waiter.blocks_updates = ask.is_upgrade, ask.blocks_updates
            waiter.wake = partial(self._answer_waiter, peer, ask)
            self._remote_waiters[peer, ask.number] = waiter
            self._enqueue(waiter)
            self._advance(target)
            return

        holders = self.blockers(target, NO_OWNER, strength)
        if request & PROBE:  # It needs only the answer, so it gets no tokens that others want.
            is_refused = any(not request & WRITTEN or key in holder.writes for holder in holders)
            is_given = self._is_unused(key, request)
        else:
            is_refused = bool(holders) or self._has_earlier_request(peer, ask)
            is_given = not is_refused

        # After a refusal the session waits, and its later locks are still in use here.
        self._answer(peer, ask, [] if is_refused else [ask.first] * is_given + wanted, is_refused=is_refused)
        if is_given and target in self.queues:
            self._advance(target)

    def _is_unused(self, key: bytes, request: int) -> bool:
        """Check whether the tokens for a request can go without affecting any session of this node."""
        target = lock_key(key)
        if target in self.queues or self.blockers(target, NO_OWNER, request & STRENGTH_MASK):
            return False
        return not any(ask.key == key for ask in self._asks.values())

    def _has_earlier_request(self, peer: Peer, ask: Ask) -> bool:
        """Check whether a request that does not queue must leave a free lock to a session that is about to get it."""
        assert ask.first is not None
        key, request = ask.first
        target, strength = lock_key(key), request & STRENGTH_MASK
        queued = [each.strength for each in self.queues.get(target, ()) if each.is_upgrade or not ask.is_upgrade]
        asking = [
            own.request & STRENGTH_MASK
            for own in self._asks.values()
            if own.key == key and own.order < (ask.stamp, peer.name) and not own.request & PROBE
        ]
        earlier = queued + asking
        if ask.is_upgrade:
            return isinstance(target, bytes) and any(_yields_to(each, strength, ask.blocks_updates) for each in earlier)
        if isinstance(target, int):
            return not CONFLICTS[strength].isdisjoint(earlier)

        # Two requests that have crossed must not take each other's tokens.
        return stays_behind(queued, strength) or (strength >= NO_KEY_UPDATE and max(asking, default=0) >= NO_KEY_UPDATE)

    def _answer_waiter(self, peer: Peer, ask: Ask) -> None:
        assert ask.first is not None
        if self._remote_waiters.pop((peer, ask.number), None) is not None:
            self._answer(peer, ask, [ask.first])

    def _answer(self, peer: Peer, ask: Ask, given: Sequence[Request], *, is_refused: bool = False) -> None:
        """Send the tokens for the `given` requests, with which no lock of this node conflicts."""
        is_searchable = not self.spilled and len(self.held) + len(self.shares) + len(self.table_modes) <= SEARCHED_MAX
        if is_searchable:
            spans = list(self._spans_around(given, is_bulk=len(ask.others) >= REQUESTS_MAX - 1))
        else:
            spans = [(key, key + b"\0", mode_of(key, request)) for key, request in given]

        # SKIP LOCKED goes on to rows that only the statement knows, so it gets all free rows of the table.
        locked: list[bytes] = []
        if ask.first is not None and ask.first[1] & SKIPS and is_searchable:
            key, request = ask.first
            table = key[:RELATION_BYTES], successor(key[:RELATION_BYTES])
            busy = sorted(self._busy_keys(*table))
            spans += [(*span, mode_of(key, request)) for span in spans_between(*table, busy)]
            locked = [each for each in busy if self.blockers(each, NO_OWNER, request & STRENGTH_MASK)]

        # The nodes of a region serve the same clients. One that asks speaks for all of them, and its work counts as
        # work in that region. The others must not pass this node's waiters, though.
        is_shared = peer.is_distant and not (ask.first is not None and self.queues.get(lock_key(ask.first[0])))
        snapshot, peers = self.peers.frontier.snapshot, self.peers.by_name.values()
        if peer.link is None:
            return
        for each in [each for each in peers if each.link is not None and each.link.region == peer.link.region]:
            assert each.link is not None
            if each is peer:
                ranges = _remove_tokens(peer, spans)
                if ranges or ask.number:
                    each.link.send(ANSWER, Answer(ask.number, snapshot, ranges, is_refused, locked))
            elif is_shared and (ranges := _remove_tokens(each, spans)):
                each.link.send(ANSWER, Answer(0, snapshot, ranges))

            # The receiver has as many ranges. If it reacted to them, the two could pass tokens to and fro for ever.
            if is_searchable and len(each.tokens) > RANGES_MAX:
                self._give_back(each, *each.tokens.crowded_span())
        if not peer.is_distant and any(each.is_distant for each in peers):
            for key, request in given:
                self._recent.note(key, mode_of(key, request))

    def _spans_around(self, given: Sequence[Request], *, is_bulk: bool) -> Iterator[tuple[bytes, bytes, int]]:
        """Yield (low, high, mode) of a range around each key, within its index, that this node does not need."""
        busy_by_index: dict[bytes, list[bytes]] = {}
        low = high = b""
        covered_mode = 0
        for key, request in sorted(given):
            mode = mode_of(key, request)
            if low <= key < high and mode == covered_mode:
                continue

            prefix, covered_mode = key[:PREFIX_LENGTH], mode
            low, high = prefix, successor(prefix)
            if (busy := busy_by_index.get(prefix)) is None:
                busy = busy_by_index[prefix] = sorted(self._busy_keys(low, high))
            if before := bisect_left(busy, key):
                low = busy[before - 1] + b"\0"
            if (after := bisect_right(busy, key)) < len(busy):
                high = busy[after]
            if not is_bulk:
                low, high = self._recent.unused_around(key, mode, low, high)
            yield low, high, mode


def is_private(key: LockKey) -> bool:
    """Check whether the key belongs to a temporary object, whose identifiers other nodes use too."""
    return key >= TEMPORARY_KEYS if isinstance(key, bytes) else FIRST_TEMPORARY_OID <= key < FIRST_ADVISORY_KEY


def stays_behind(queued_strengths: Iterable[int], strength: int) -> bool:
    """Check whether a request for a row must queue even if no holder conflicts with it.

    As in PostgreSQL, it passes the waiters that may be blocked by a lock which would not block this request.
    """
    return any(NO_KEY_UPDATE <= each <= strength for each in queued_strengths)


def _yields_to(earlier_strength: int, strength: int, blocks_updates: bool) -> bool:
    """Check whether a request for a row keeps its order with an earlier one, although one of them is an upgrade.

    Otherwise three sessions that update a row after foreign key checks could take each other's tokens for ever. The
    order causes no deadlock, because every lock that blocks the earlier request blocks the later one too.
    """
    return earlier_strength == NO_KEY_UPDATE <= strength and not blocks_updates


def _rank(waiter: Waiter) -> tuple[bool, Order]:
    assert isinstance(waiter, OrderedWaiter)
    return not waiter.is_upgrade, waiter.order


def _remove_tokens(peer: Peer, spans: Iterable[tuple[bytes, bytes, int]]) -> list[TokenRange]:
    """Remove and return the tokens that a peer needs for each (low, high, mode)."""
    return [each for low, high, mode in spans for each in peer.tokens.remove(low, high, peer.bits(low).given[mode])]
