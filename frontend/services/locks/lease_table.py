"""The lock leases that a lock manager has granted (`frontend.transaction.lock_leases`), and when it grants them.

    node ──Take … Take──▶ manager ──grant──▶ node           after `REQUESTS_MIN` messages that name the scope
    a request that a lease may contradict ──recall──▶ node ──its locks, return──▶ the request is handled

No request enters the lock table while a lease may hide a conflicting lock. It waits until the lease is returned or the
holder's link ends, which is at most `SILENT_SECONDS` for a node that has stopped.

Rows are leased only if no other node has asked for them for `PAUSE_SECONDS_MIN`. The manager's own sessions do not ask,
and are noticed only by their recalls. Each recall therefore doubles the pause before the next lease.

**Joint leases.** On a single node, a table that several processes write is leased to all secondary processes that ask.
The manager then claims each of its rows (`frontend.transaction.row_claims`) before it enters the lock table, and until
the first `sweep` after it has left. A request waits only for the reports of the holders that have a conflicting claim.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from frontend.transaction.lock_leases import GRANT, RECALL, Leases, Request, Scope, scope_of
from frontend.transaction.lock_modes import BLOCKS_WRITERS
from frontend.transaction.locks import KEY_SHARE, LOOK, UPDATE, LockKey, LockOwner, LockTable, MustRetry
from frontend.transaction.remote_locks import STRENGTH_MASK
from frontend.transaction.row_claims import REPORT, RowClaims, words_of
from frontend.transaction.transaction import Transaction
from journal.channel import Channel
from storage import waiting

REQUESTS_MIN = 8
PAUSE_SECONDS_MIN = 1.0
PAUSE_SECONDS_MAX = 32.0

SEARCHED_MAX = 10_000
"""No rows are leased while the lock table has more keys than this, because all must be searched for other holders."""


@dataclass(slots=True)
class _Demand:
    """The recent requests for one scope.

    Attributes:
        link: The node that has asked last.
        paused_until: The monotonic time, in seconds, before which no lease is granted.
        count: The number of messages since the last lease ended. For rows, only those of `link` in a row.
        pause_seconds: The pause after the next recall.
        is_contested: Whether several processes have wanted its rows since the last lease was returned unused.
    """

    link: Channel
    paused_until: float
    pause_seconds: float
    count: int = 0
    is_contested: bool = False


class LeaseTable:
    """The leases on one lock table.

    Attributes:
        returned: Finishes when the next lease has ended, or the next claimed locks have been reported.
        claims: Set in the processes of a single node that has several.
        claimants: The `RowClaims.number` of the nodes that have one.
    """

    def __init__(self, table: LockTable, monotonic: Callable[[], float]) -> None:
        self.returned = waiting.Pending()
        self.claims: RowClaims | None = None
        self.claimants: dict[Channel, int] = {}
        self._joint: set[Scope] = set()
        self._claimed: dict[int, dict[Channel, bool]] = {}  # by word and node: whether all its locks are known
        self._table = table
        self._monotonic = monotonic
        self._holders: dict[Scope, list[Channel]] = {}
        self._recalled: set[Scope] = set()
        self._demands: dict[Scope, _Demand] = {}

    # ── granting ───────────────────────────────────────────────────────────────────────────────────────────────────

    def note_requests(self, link: Channel, requests: Iterable[Request]) -> list[Scope]:
        """Count a node's message, and return the scopes that it has asked for often enough to `grant` them."""
        now, due = self._monotonic(), []
        for scope in {scope_of(key): None for key, request in requests if _is_covered(key, request)}:
            demand = self._demands.get(scope)
            if demand is None:
                demand = self._demands[scope] = _Demand(link, now, PAUSE_SECONDS_MIN)
            elif demand.link is not link and link in self.claimants:
                demand.link, demand.is_contested = link, True
            elif demand.link is not link and isinstance(scope, bytes):
                demand.link, demand.count = link, 0
                demand.paused_until = max(demand.paused_until, now + PAUSE_SECONDS_MIN)
            demand.count += 1
            if demand.count >= REQUESTS_MIN and now >= demand.paused_until and link not in self._holders.get(scope, ()):
                due.append(scope)
        return due

    def grant(self, link: Channel, scopes: Iterable[Scope], owners: Collection[LockOwner], snapshot: int) -> None:
        """Lease those scopes to a node in which no lock contradicts that. `owners` are the node's transactions."""
        granted = []
        for scope in scopes:
            if scope not in self._recalled and (self._join(link, scope) or self._is_free(scope, owners)):
                self._holders.setdefault(scope, []).append(link)
                granted.append(scope)
            else:
                self._demands[scope].paused_until = self._monotonic() + PAUSE_SECONDS_MIN
        if granted:
            self._update_table()
            link.send(GRANT, Leases(granted, snapshot, [scope for scope in granted if scope in self._joint]))

    def _join(self, link: Channel, scope: Scope) -> bool:
        """Check whether the node gets a joint lease, and claim the locked rows before the first one."""
        if link not in self.claimants or isinstance(scope, int) or self._is_large:
            return False
        if scope not in self._holders and self._demands[scope].is_contested:
            self._joint.add(scope)
            self._claim(self._words_in_table())
        return scope in self._joint

    @property
    def _is_large(self) -> bool:
        return len(self._table.held) + len(self._table.shares) > SEARCHED_MAX

    def _is_free(self, scope: Scope, owners: Collection[LockOwner]) -> bool:
        table = self._table
        if isinstance(scope, int):
            modes = [mode for _, mode in table.table_modes.get(scope, ())]
            return scope not in table.held and scope not in table.queues and BLOCKS_WRITERS.isdisjoint(modes)
        if scope in self._holders or self._is_large:
            return False
        users = [owner for key, owner in table.held.items() if scope_of(key) == scope]
        users += [owner for key, sharers in table.shares.items() if scope_of(key) == scope for owner in sharers]
        users += [each.transaction for key, queue in table.queues.items() if scope_of(key) == scope for each in queue]
        return all(user in owners for user in users)

    def forget_old_demands(self) -> None:
        """Forget the counts and pauses of the scopes that have had no pause for `PAUSE_SECONDS_MAX`."""
        oldest = self._monotonic() - PAUSE_SECONDS_MAX
        self._demands = {scope: each for scope, each in self._demands.items() if each.paused_until > oldest}

    # ── claims ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _words(self, requests: Iterable[Request]) -> set[int]:
        return {
            word
            for key, request in requests
            if isinstance(key, bytes) and scope_of(key) in self._joint
            for word in words_of(key, request)
        }

    def _words_in_table(self) -> set[int]:
        table = self._table
        shared = [(key, max(sharers.values(), default=KEY_SHARE)) for key, sharers in table.shares.items()]
        return self._words(shared + [(key, UPDATE) for key in (*table.held, *table.queues)])

    def _claim(self, words: set[int]) -> None:
        if self.claims is not None and (new := words.difference(self._claimed)):
            self._claimed.update({word: {} for word in new})
            self.claims.claim(new)

    def _lacks_reports(self, link: Channel | None, words: set[int]) -> bool:
        """Ask for the locks that may conflict with claimed words, and return whether any have yet to be reported.

        A node that had none, or has reported them, sees the claim and grants no others. Its later attempts must not
        count, because a session that was just refused joins the queue where it cannot wait for a report.
        """
        assert self.claims is not None
        is_lacking = False
        for other, number in self.claimants.items():
            asked = []
            for word in words if other is not link else ():
                is_known = self._claimed[word].get(other)
                if is_known is None:
                    is_known = self._claimed[word][other] = not self.claims.conflicts(number, word)
                    asked += [] if is_known else [word]
                is_lacking |= not is_known
            if asked:
                other.send(REPORT, asked)
        return is_lacking

    def note_reported(self, link: Channel, words: list[int]) -> None:
        """Record that a node has answered `REPORT`. Its locks must be in the table."""
        for word in words:
            self._claimed[word][link] = True
        if words:
            self._wake()

    def sweep(self, snapshot: int) -> None:
        """Release the claims on rows that have left the table, or end the joint leases if it is too large to search."""
        if self._joint and self._is_large:
            self.recall(None, [(scope, UPDATE) for scope in self._joint])
        elif self.claims is not None and self._claimed:
            used = self._words_in_table() if self._joint else set()
            free = [word for word, asked in self._claimed.items() if word not in used and all(asked.values())]
            for word in free:
                del self._claimed[word]
            self.claims.release(free, snapshot)

    # ── recalling ──────────────────────────────────────────────────────────────────────────────────────────────────

    def recall(self, link: Channel | None, requests: Collection[Request], *, is_report: bool = False) -> bool:
        """Recall the leases that may hide a lock that conflicts with a request. Return whether there are any.

        Args:
            link: The node that asks, or None for this one. A node reports its own row locks before it asks.
            is_report: See `Take`.
        """
        scopes = self._hiding(link, requests)
        for scope in scopes:
            if scope not in self._recalled:
                self._recalled.add(scope)
                for holder in self._holders[scope]:
                    holder.send(RECALL, [scope])
        if self._joint and not scopes and (words := self._words(requests)):
            self._claim(words)
            return not is_report and self._lacks_reports(link, words)
        return bool(scopes)

    def _hiding(self, link: Channel | None, requests: Iterable[Request]) -> list[Scope]:
        return [
            scope
            for key, request in requests
            if (holders := self._holders.get(scope := scope_of(key)))
            and (scope not in self._joint or key == scope)
            and (holders[0] is not link if isinstance(key, bytes) else request & STRENGTH_MASK != KEY_SHARE)
        ]

    def _recall_for_session(self, key: LockKey, strength: int, transaction: LockOwner) -> None:
        """Implement `LockTable.recall`. Another node's requests have been through `recall` already."""
        if not isinstance(transaction, Transaction):
            return
        requests, ask_node = [(key, strength)], self._table.ask_node
        if ask_node is None:
            while self.recall(None, requests):
                if not waiting.can_wait():
                    raise MustRetry
                waiting.wait(self.returned)
        elif self._hiding(None, [(scope := scope_of(key), strength)]):
            ask_node(scope, LOOK)  # The node recalls the lease, but only its own table gets the reported locks.
            del self._holders[scope]
            self._update_table()
            if not transaction.results_sent:
                raise MustRetry

    def end(self, link: Channel, scopes: Iterable[Scope] | None = None) -> None:
        """End a node's leases on these scopes, or on all. Its locks must be in the table, and its commits applied."""
        now = self._monotonic()
        if scopes is None and self.claimants.pop(link, 0):
            for asked in self._claimed.values():
                asked.pop(link, None)
        for scope in list(self._holders) if scopes is None else scopes:
            holders = self._holders.get(scope, [])
            if link not in holders:
                continue
            holders.remove(link)
            if holders:
                continue
            del self._holders[scope]
            demand = self._demands.setdefault(scope, _Demand(link, now, PAUSE_SECONDS_MIN))
            demand.count, demand.is_contested = 0, scope in self._recalled
            self._joint.discard(scope)
            if scope in self._recalled:
                self._recalled.remove(scope)
                demand.paused_until = now + demand.pause_seconds
                demand.pause_seconds = min(2 * demand.pause_seconds, PAUSE_SECONDS_MAX)
        self._update_table()
        self._wake()

    def _wake(self) -> None:
        returned, self.returned = self.returned, waiting.Pending()
        asyncio.get_running_loop().call_soon(returned.finish)

    def _update_table(self) -> None:
        self._table.recall = self._recall_for_session if self._holders else None
        self._table.leased_rows = tuple([scope for scope in self._holders if isinstance(scope, bytes)])
        self._table.is_partial = bool(self._table.leased_rows)


def _is_covered(key: LockKey, request: int) -> bool:
    return isinstance(key, bytes) or request == KEY_SHARE
