"""The lock table of a node in a cluster, as statements use it.

    take ── the tokens are here ──▶ the node's table, as on a single node
         └─ they are not ──▶ pending, like all later requests of the statement ── confirm ──▶ one Ask to each peer
                             all are free: take them in order, and go on
                             one is locked: raise LockConflict, so that the statement is undone, waits and is retried

A statement thus takes its locks in the same order as on a single node, but asks for all missing tokens together. NOWAIT
and SKIP LOCKED ask immediately, because the answer decides what the statement does next. A statement that runs in a
message handler cannot wait, and is retried in a task if it lacks a token.

**Inserts.** A duplicate key normally aborts its transaction, so it matters little whether the INSERT or the COMMIT
finds it, and all regions may insert together. The tokens for the new row are requested in the background, and are here
when the transaction has committed. An insert is `GUARDED` if the transaction would survive a duplicate: with ON
CONFLICT, or under a savepoint. It needs all tokens for its key first, so no other region inserts that key meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import groupby, islice
from typing import TypeVar

from frontend.locks.messages import ASK, Ask, Request
from frontend.locks.table import (
    GUARDED,
    KEY_SHARE,
    LOCKS_MAX,
    LOOK,
    NEAR,
    NEW,
    NEW_KINDS,
    NO_KEY_UPDATE,
    PROBE,
    SKIPS,
    STRENGTH_MASK,
    STRENGTH_OF_KIND,
    UPDATE,
    WRITTEN,
    LockConflict,
    LockKey,
    LockOwner,
    LockTable,
    MustRetry,
    RemoteRequests,
    Waiter,
)
from frontend.locks.token_table import REQUESTS_MAX, OpenAsk, OrderedWaiter, TokenTable, is_private, stays_behind
from frontend.locks.tokens import INSERT, lock_key, mode_of, token_key
from journal.event import FIRST_TABLE, RELATION_BYTES, WriteKind
from storage import waiting
from storage.encoding.keys import FIRST_LARGE_OBJECTS_STORAGE_ID, PREFIX_LENGTH

FEW_REQUESTS = 100
"""If more requests than this follow a refused one, they are all acquired before the statement is retried.

Otherwise a large statement would run again for every row that it has to wait for.
"""

ASKS_MAX = 3
"""A request counts as refused when it has lost its tokens again after this many answers.

Shared locks and upgrades pass older requests, so several nodes could take each other's tokens for ever. Queues decide.
"""

REQUESTS_PER_STEP = 2000
"""How many pending requests are granted before other sessions run, and are searched for missing tokens."""

_LOOKS = LOOK | PROBE | WRITTEN
_WAIT_FLAGS = STRENGTH_MASK | NEW | GUARDED | NEAR
_REMOVING_KINDS = frozenset({int(WriteKind.DELETE), int(WriteKind.UNIQUE_DELETE)})
_LARGE_OBJECTS = FIRST_LARGE_OBJECTS_STORAGE_ID.to_bytes(RELATION_BYTES)

Result = TypeVar("Result")
Steps = Generator[None, None, Result]
"""Yields whenever its caller must wait for the `wake` callback that it was given."""


class ClusterLockTable(TokenTable):
    """The locks of a node's sessions, with the same results as if all nodes had one `LockTable`."""

    _inserted: list[Request] | None = None  # The new rows whose tokens are about to be requested

    # ── requests of a running statement ────────────────────────────────────────────────────────────────────────────

    def take(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Acquire a lock, or record a request for `confirm`. Return False if a lock of this node conflicts. Hot path.

        Raises:
            MustRetry: Tokens are missing, and the statement cannot wait for them.
        """
        requests = transaction.remote_requests
        has_pending = requests is not None and bool(requests.pending)
        if is_private(key) or not (self.is_partial or has_pending):
            return self._take_here(key, transaction, strength)

        # A forked worker has old copies of the tokens, so it leaves every request to the node.
        is_in_turn = not has_pending and self.ask_node is None
        if is_in_turn and not self._lacking(token_key(key), strength):
            return self._take_with_tokens(key, transaction, strength)

        # No other node can lock a row that this transaction is inserting.
        written = transaction.writes.get(key) if isinstance(key, bytes) else None
        if written is not None and written[1] in NEW_KINDS and not strength & (NEW | GUARDED):
            return True
        if is_in_turn and self._is_wanted_here(key, transaction, strength):
            return False
        self._defer(key, transaction, strength)
        return True

    def share(self, key: LockKey, transaction: LockOwner) -> None:
        """Acquire a KEY SHARE lock, or raise `LockConflict`. For a relation, this asks before the statement runs."""
        if not self.is_partial:
            super().share(key, transaction)
            return
        requests = transaction.remote_requests
        had_pending = requests is not None and bool(requests.pending)
        self.require(key, transaction, KEY_SHARE)
        if not had_pending and transaction.remote_requests is not None:
            self._confirm_pending(transaction)

    def require_for_write(self, key: bytes, transaction: LockOwner, kind: int) -> None:
        """Acquire or request the lock for a write of this WriteKind, or raise `LockConflict`. Hot path."""
        request = STRENGTH_OF_KIND[kind]
        if kind in NEW_KINDS:
            request |= GUARDED if _is_guarded(key, transaction) else NEW
        elif kind in _REMOVING_KINDS and transaction.writes.get(key, (b"", -1))[1] in NEW_KINDS:
            request |= GUARDED  # Its commit would fail another insert of the key, although there is no duplicate.
        self.require(key, transaction, request)

    def require_new_keys(self, keys: list[bytes], transaction: LockOwner) -> None:
        """Acquire or request the locks for a batch of inserts. A large batch leaves its rows' tokens where they are."""
        if not (self.is_partial and keys):
            super().require_new_keys(keys, transaction)
            return
        requests = transaction.remote_requests
        is_in_turn = self.ask_node is None and not (requests is not None and requests.pending)
        request = UPDATE | (GUARDED if _is_guarded(min(keys), transaction) else NEW)
        if is_in_turn and len(keys) > FEW_REQUESTS and self._has_tokens_for_all(keys, request):
            super().require_new_keys(keys, transaction)
            return

        # A forked worker leaves the keys of a bulk load to COMMIT, because the node would check each of them again.
        is_locked = len(transaction.writes) < LOCKS_MAX
        for key in keys if is_locked or self.ask_node is None else ():
            if not self.take(key, transaction, request if is_locked else request | PROBE):
                raise LockConflict(key, request)

    def _has_tokens_for_all(self, keys: list[bytes], request: int) -> bool:
        for _, group in groupby(sorted(keys), key=lambda key: key[:PREFIX_LENGTH]):
            index = list(group)
            for peer in self.peers.by_name.values():
                mode = mode_of(index[0], peer.adapt(request))
                if not peer.tokens.has_between(index[0], index[-1], peer.row_bits.needed[mode]):
                    return False
        return True

    def probe(self, key: LockKey, transaction: LockOwner, strength: int, *, if_written: bool = False) -> None:
        """Make `confirm` check for a conflicting lock at the other nodes."""
        if self.is_partial:
            self.take(key, transaction, strength | PROBE | (WRITTEN if if_written else 0))

    def take_nowait(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Try to acquire a lock now. Return False if another transaction's lock conflicts, at any node.

        Raises:
            LockConflict: An earlier request of the statement was refused, or the statement cannot wait for tokens.
        """
        if self.ask_node is not None:
            if not self.is_partial:
                return super().take_nowait(key, transaction, strength & STRENGTH_MASK)
            return self.ask_node(key, strength)
        self._confirm_pending(transaction)
        if is_private(key) or not self.is_partial:
            return self._take_here(key, transaction, strength)
        if not self._lacking(token_key(key), strength):
            return self._take_with_tokens(key, transaction, strength)

        requests = _requests_of(transaction)
        if strength & SKIPS and (key, strength) in requests.locked:
            return False
        if not self.take(key, transaction, strength):
            return False
        try:
            self._confirm_pending(transaction)
        except LockConflict as conflict:
            if isinstance(conflict, MustRetry):
                raise
            return False
        return True

    def is_blocked(self, key: LockKey, transaction: LockOwner, strength: int) -> bool:
        """Check whether the lock of another transaction, at any node, conflicts with a lock of this strength."""
        return not self.take_nowait(key, transaction, strength | PROBE)

    def taken_since(self, start: int, transaction: LockOwner, batch_size: int) -> Iterator[list[tuple[LockKey, int]]]:
        """Yield batches of a forked worker's locks, and then of its pending requests, which are removed."""
        yield from super().taken_since(start, transaction, batch_size)
        if (requests := transaction.remote_requests) is not None:
            pending, requests.pending = list(requests.pending), {}
            for place in range(0, len(pending), batch_size):
                yield pending[place : place + batch_size]

    def _take_here(self, key: LockKey, transaction: LockOwner, request: int) -> bool:
        """Make a request with flags in this node's table alone."""
        if not request & PROBE:
            return LockTable.take(self, key, transaction, request & STRENGTH_MASK)
        holders = self.blockers(key, transaction, request & STRENGTH_MASK)
        return not any(not request & WRITTEN or key in holder.writes for holder in holders)

    def _take_with_tokens(self, key: LockKey, transaction: LockOwner, request: int) -> bool:
        if not self._take_here(key, transaction, request):
            return False
        tokens_at = token_key(key)
        mode = mode_of(tokens_at, request)
        if mode == INSERT and len(transaction.locked_keys) > FEW_REQUESTS:
            return True  # The rows of a bulk load belong to no region, so that each can get whole ranges of them.
        self._recent.note(tokens_at, mode)
        if mode == INSERT and not request & (NEAR | PROBE):
            self._fetch_row(tokens_at)
        return True

    def _is_wanted_here(self, key: LockKey, transaction: LockOwner, request: int) -> bool:
        """Check whether a request that lacks tokens must wait for a session of this node in any case."""
        strength = request & STRENGTH_MASK
        if request & PROBE:
            return not self._take_here(key, transaction, request)
        if self.blockers(key, transaction, strength):
            return True
        queue = self.queues.get(key, ()) if isinstance(key, bytes) else ()
        return stays_behind([each.strength for each in queue], strength) and not self.has(key, transaction)

    def _defer(self, key: LockKey, transaction: LockOwner, request: int) -> None:
        # The COMMIT of an optimistic transaction confirms its requests without a task.
        if not (request & NEAR or waiting.can_wait() or self.ask_node is not None):
            raise MustRetry
        requests = _requests_of(transaction)
        requests.has_asked = True
        if request & STRENGTH_MASK >= NO_KEY_UPDATE and not request & PROBE:
            requests.pending.pop((key, _LOOKS), None)  # An upsert then waits once for its row, not twice.
        if not request & PROBE or len(requests.pending) < LOCKS_MAX:  # COMMIT checks the rest.
            requests.pending[key, request] = None

    def _fetch_row(self, key: bytes) -> None:
        """Ask the other regions for the tokens of a new row, without waiting. In a region, asking later is cheap."""
        if any(peer.is_distant and not peer.allows(key, UPDATE) for peer in self.peers.by_name.values()):
            if self._inserted is None:
                self._inserted = []
                asyncio.get_running_loop().call_soon(self._fetch_inserted_rows)
            if len(self._inserted) < FEW_REQUESTS:
                self._inserted.append((key, UPDATE))

    def _fetch_inserted_rows(self) -> None:
        inserted, self._inserted = self._inserted or [], None
        for peer in self.peers.by_name.values():
            wanted = [(key, mode) for key, mode in inserted if peer.is_distant and not peer.allows(key, mode)]
            if wanted and peer.link is not None:
                peer.link.send(ASK, Ask(0, self._stamp, None, wanted))

    # ── confirming ─────────────────────────────────────────────────────────────────────────────────────────────────

    def confirm(self, transaction: LockOwner) -> None:
        """Suspend the session's task until the pending requests are granted.

        Raises:
            LockConflict: A request was refused. The later ones are discarded.
            Interrupted: The statement was canceled or timed out.
        """
        if transaction.remote_requests is not None:
            transaction.remote_requests.locked.clear()
            self._confirm_pending(transaction)

    def _confirm_pending(self, transaction: LockOwner) -> None:
        requests = transaction.remote_requests
        if requests is None or not requests.pending or self.ask_node is not None:
            return
        if not waiting.can_wait():
            requests.pending.clear()
            raise MustRetry
        woken = waiting.Pending()
        with closing(self.confirming(transaction, lambda: woken.finish())) as steps:
            for _ in steps:
                waiting.wait(woken)
                woken = waiting.Pending()

    def confirming(self, transaction: LockOwner, wake: Callable[[], object]) -> Steps[None]:
        """Do what `confirm` does without a task: yield whenever the caller must wait until `wake` is called."""
        if (requests := transaction.remote_requests) is None:
            return
        pending, requests.pending = list(requests.pending), {}
        for place, (key, request) in enumerate(pending):
            if place and not place % REQUESTS_PER_STEP:
                asyncio.get_running_loop().call_soon(wake)
                yield
            if not (yield from self._acquire(transaction, pending, place, wake)):
                conflict = LockConflict(key, request & _WAIT_FLAGS)
                if len(pending) - place > FEW_REQUESTS:
                    conflict.then = [each for each in pending[place + 1 :] if not each[1] & PROBE]
                raise conflict

    def _acquire(
        self, transaction: LockOwner, pending: list[tuple[LockKey, int]], place: int, wake: Callable[[], object]
    ) -> Steps[bool]:
        """Grant one pending request, and return False if it is refused. If it must ask, it asks for the next too."""
        key, request = pending[place]
        order, answers_count = None, 0  # A request that loses its tokens again keeps its age.
        while self._lacking(token_key(key), request):
            if answers_count == ASKS_MAX or self._is_wanted_here(key, transaction, request):
                return False
            order = order or self._next_order()
            ask = OpenAsk(token_key(key), request, order, wake)
            number = self._send(ask, transaction, pending[place + 1 : place + REQUESTS_PER_STEP])
            try:
                while number in self._asks:
                    yield
            finally:
                self._asks.pop(number, None)

            _requests_of(transaction).locked.update([(each, request) for each in ask.locked])
            if ask.is_refused:
                return False
            if request & PROBE and not ask.is_void:
                return self._take_here(key, transaction, request)
            answers_count += not ask.is_void
        return self._take_with_tokens(key, transaction, request)

    def _send(self, ask: OpenAsk, transaction: LockOwner, later: Iterable[tuple[LockKey, int]]) -> int:
        """Send a request, and those of the `later` ones that lack tokens too. Return its number."""
        first, target = (ask.key, ask.request), lock_key(ask.key)
        keyed = ((token_key(key), request) for key, request in later)
        missing = ((each, peers) for each in keyed if (peers := self._lacking(*each)))
        for each, peers in [(first, self._lacking(*first)), *islice(missing, REQUESTS_MAX - 1)]:
            for peer in peers:
                ask.awaited.setdefault(peer, []).append(each)

        number = next(self._numbers)
        self._asks[number] = ask
        is_upgrade = self.has(target, transaction) and (isinstance(target, bytes) or target in self.queues)
        blocks_updates = self._blocks_updates(target, transaction)
        for peer, wanted in ask.awaited.items():
            if peer.link is not None:
                adapted = [(key, peer.adapt(request)) for key, request in wanted]
                needed, others = (adapted[0], adapted[1:]) if wanted[0] is first else (None, adapted)
                peer.link.send(ASK, Ask(number, ask.order[0], needed, others, 0, is_upgrade, blocks_updates))

        if self._count_round_trip(ask.key, ask.awaited):
            ask.wake = partial(self._note_round_trip, self._monotonic(), transaction.timed_for_regions(ask.wake))
        self.peers.watch()
        return number

    def _blocks_updates(self, key: LockKey, transaction: LockOwner) -> bool:
        return self.held.get(key) is transaction or self.shares.get(key, {}).get(transaction, 0) > KEY_SHARE

    def _note_round_trip(self, began: float, wake: Callable[[], object]) -> None:
        self.round_trip_seconds = self._monotonic() - began
        wake()

    # ── waiting and releasing ──────────────────────────────────────────────────────────────────────────────────────

    def wait(self, busy: LockConflict, transaction: LockOwner, wake: Callable[[], object]) -> Waiter:
        """Acquire a lock, or queue for it here and at the peers that have tokens for it. See `LockTable.wait`."""
        key, request = busy.key, busy.strength & _WAIT_FLAGS
        _discard_requests(transaction)
        waiter = OrderedWaiter(key, request, transaction, self._next_order())
        if not is_private(key):
            waiter.peers = partial(self._lacking, token_key(key), request)
        if not waiter.lacks_tokens() and self._take_here(key, transaction, request):
            waiter.is_granted = True
            return waiter

        def time_wait() -> None:
            nonlocal wake
            wake = transaction.timed_for_regions(wake)

        def granted() -> None:
            self._withdraw(waiter)
            wake()

        waiter.is_upgrade = self.has(key, transaction) and (
            isinstance(key, bytes) or (key in self.queues and self._is_upgrade(key, transaction, waiter.strength))
        )
        waiter.blocks_updates = self._blocks_updates(key, transaction)
        self._enqueue(waiter)
        self.waits_count += 1
        self._end_deadlock(waiter)
        if not waiter.is_granted:
            waiter.wake, waiter.on_distant = granted, time_wait
            self._advance(key)
        if self.is_partial and not waiter.is_granted:
            self.on_wait()
        return waiter

    def cancel_wait(self, waiter: Waiter) -> None:
        """Leave the queues."""
        assert isinstance(waiter, OrderedWaiter)
        self._withdraw(waiter)
        super().cancel_wait(waiter)

    def release(self, transaction: LockOwner, start: int = 0) -> None:
        """Release the transaction's locks, except for the first `start`, and discard its pending requests."""
        _discard_requests(transaction)
        super().release(transaction, start)


def _requests_of(transaction: LockOwner) -> RemoteRequests:
    if transaction.remote_requests is None:
        transaction.remote_requests = RemoteRequests()
    return transaction.remote_requests


def _discard_requests(transaction: LockOwner) -> None:
    if transaction.remote_requests is not None:
        transaction.remote_requests.pending.clear()
        transaction.remote_requests.locked.clear()


def _is_guarded(key: bytes, transaction: LockOwner) -> bool:
    """Check whether COMMIT is too late to find a duplicate of a new key. Only one in a table is reported as 23505."""
    if transaction.survives_errors or not FIRST_TABLE <= key < _LARGE_OBJECTS:
        return True
    requests = transaction.remote_requests
    return requests is not None and (requests.guards_all or key in requests.guarded)
