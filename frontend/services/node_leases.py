"""Node numbers for stateless gateways, which have no disk to keep a number and the high-water mark of its ids.

    free ──acquire: one commit──▶ held, and renewed every RENEWAL_SECONDS ──release, or expiry──▶ free

Each number of `LEASED_NODES` has one row, with its holder and its mark. The row also has the holder's address, so the
rows are the roster of each region's stateless gateways.

**No id is used twice.** Every change of a row conflicts with any other change since its snapshot. A holder allocates
ids only up to a mark that it has committed, and the next holder starts after the mark. Only the holder lowers the mark,
after its last id. This does not depend on clocks: a holder that was paused and has lost its number still allocates
below its own mark, and stops when it sees the row.

**Expiry** only frees numbers and what their holders have left behind. A lease has expired when the journal's timestamps
have advanced by `EXPIRY_SECONDS` since its last renewal, or when another node has watched it for that long.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from journal.callbacks import result_of
from journal.configuration import Peer
from journal.errors import BorealError
from journal.event import Outcome, Proposal, Verdict, Write, WriteKind
from journal.proposals.transaction_ids import LEASED_NODES, TransactionIds
from journal.raft.transport import RECORD_FORMAT
from storage.encoding import keys
from storage.encoding.messages import RANGES_STORAGE_ID
from storage.store import all_pairs

if TYPE_CHECKING:
    from frontend.transaction.proposer import Proposer
    from journal.environment import WallClock
    from storage.view import StorageView

RENEWAL_SECONDS = 30.0
EXPIRY_SECONDS = 90.0
GRACE_SECONDS = 10.0
"""How long a node watches an expired lease before it revokes it, so that holders can renew after an outage."""

RESERVED_US = 120_000_000
"""How far the mark is ahead of the holder's clock. It must be less than `CLOCKS_APART_US_MAX`."""

SPARE_US = 60_000_000
"""The timestamps of ids stop following the clock this far before the mark, which leaves as many ids for an outage."""

_RETRY_SECONDS = 0.2
_PREFIX = keys.prefix(RANGES_STORAGE_ID, 3)
"""A restore deletes these rows with the range map, so that a clone of a cluster does not connect to the original."""

logger = logging.getLogger(__name__)


class LeaseLost(BorealError):
    """A gateway has no node number, or no ids under its number."""

    sqlstate = "57P03"
    next_step = "Check that the gateway can reach the journal's members, and start it again."


class LeaseRow(msgspec.Struct, array_like=True, frozen=True):
    """The stored state of one node number.

    Attributes:
        mark_us: Ids up to this timestamp may have been used.
        holder: The transaction id with which the holder first asked for a number, or 0 if the number is free.
        name, region, peer: The holder's name, its region, and where it accepts channels.
        record_format: The holder's `RECORD_FORMAT`, or 0 from a release that did not store it.
    """

    mark_us: int = 0
    holder: int = 0
    name: str = ""
    region: str = ""
    peer: Peer | None = None
    record_format: int = 0


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(LeaseRow).decode


def _key(number: int) -> bytes:
    return _PREFIX + number.to_bytes(4, "big")


def is_lease_key(key: bytes) -> bool:
    """Check whether a key is that of a lease, which no restored database needs."""
    return key.startswith(_PREFIX)


def _read(view: StorageView, number: int) -> tuple[LeaseRow, int]:
    """Return the row of a number and its commit timestamp (µs), which is 0 if it is new or a restore deleted it."""
    found = view.store.get_version(_key(number), view.snapshot)
    return (_decode(found[1]), found[0]) if found is not None and found[1] else (LeaseRow(), 0)


def _held(view: StorageView) -> Iterator[tuple[int, LeaseRow, int]]:
    """Yield (number, row, commit timestamp in µs) for the numbers that have a holder."""
    scan = view.store.scan(_PREFIX, keys.successor(_PREFIX), view.snapshot)
    for key, value in all_pairs(scan):
        if _decode(value).holder:
            number = int.from_bytes(key[len(_PREFIX) :])
            yield number, *_read(view, number)


def _change(view: StorageView, txid: int, number: int, row: LeaseRow) -> Proposal:
    """Return a proposal that writes the row, and conflicts if the view does not have its newest version."""
    return Proposal(txid, view.snapshot, [(_key(number), _encode(row), int(WriteKind.UPDATE))])


def revocations(view: StorageView, has_ended: Callable[[str], bool]) -> list[Write]:
    """Return the writes that free the numbers of the gateways whose names `has_ended` accepts."""
    ended = [(number, row) for number, row, _ in _held(view) if has_ended(row.name)]
    return [(_key(number), _encode(LeaseRow(row.mark_us)), int(WriteKind.UPDATE)) for number, row in ended]


def has_left(view: StorageView, number: int) -> bool:
    """Check whether a node number was leased by a gateway that has ended, and no other has taken it."""
    return number in LEASED_NODES and not _read(view, number)[0].holder


def holder_in(view: StorageView, region: str, number: int) -> str:
    """Return the name of the stateless gateway that holds a node number, or "" unless it is of this region."""
    row = _read(view, number)[0]
    return row.name if row.region == region else ""


def has_expired_leases(view: StorageView) -> bool:
    """Check whether a lease awaits revocation, which takes a node that stays for `GRACE_SECONDS`."""
    return any(view.snapshot - commit_ts > EXPIRY_SECONDS * 1e6 for _, _, commit_ts in _held(view))


def live_gateways(view: StorageView) -> list[LeaseRow]:
    """Return the rows of the stateless gateways whose leases have not expired. Some may have died recently."""
    held = sorted(_held(view), key=lambda each: each[2])  # a gateway that was killed and restarted has two rows
    rows = [row for _, row, commit_ts in held if view.snapshot - commit_ts < EXPIRY_SECONDS * 1e6]
    return list({(row.region, row.name): row for row in rows}.values())


def gateways_in(view: StorageView, region: str) -> dict[str, Peer]:
    """Return the addresses of the `live_gateways` of a region, by name."""
    return {row.name: row.peer for row in live_gateways(view) if row.region == region and row.peer is not None}


def gateways_outside(view: StorageView, region: str) -> dict[str, Peer]:
    """Return the addresses of the `live_gateways` of all other regions, by name."""
    return {row.name: row.peer for row in live_gateways(view) if row.region != region and row.peer is not None}


def gateway_formats(view: StorageView) -> dict[str, int]:
    """Return the `LeaseRow.record_format` of all stateless gateways that hold a lease, by name."""
    return {row.name: row.record_format for _, row, _ in sorted(_held(view), key=lambda each: each[2])}


class NodeLease:
    """The node number of one stateless gateway.

    Args:
        view: A storage view of the system keys that follows the journal.
        name, peer, region: What the other gateways need to know of this one.

    Attributes:
        number, ids: The number and the allocator of its ids, after `acquire`. The allocator raises LeaseLost if it runs
            out, which also ends the lease.
        since_us: The commit timestamp at which the number was acquired.
        is_renewing: Whether `maintain` awaits the verdict on a renewal.
    """

    number: int
    ids: TransactionIds
    since_us: int

    def __init__(
        self, view: StorageView, journal: Proposer, clock: WallClock, name: str, peer: Peer, region: str
    ) -> None:
        self._view = view
        self._journal = journal
        self._clock = clock
        self._row = LeaseRow(0, 0, name, region, peer, RECORD_FORMAT)
        self._mark_us = 0  # as far as this holder knows it to be committed
        self._renewed_at = 0.0
        self.is_renewing = self._is_released = self._is_exhausted = False

    async def acquire(self, new_txid: Callable[[], Awaitable[int]]) -> None:
        """Take a free number. Keep trying while the journal is unavailable.

        Args:
            new_txid: Returns an unused transaction id, from a member. It may raise ConnectionError.

        Raises:
            LeaseLost: All numbers are in use.
        """
        while True:
            try:
                txid = await new_txid()
            except ConnectionError:
                await asyncio.sleep(_RETRY_SECONDS)
                continue
            self._row = msgspec.structs.replace(self._row, holder=self._row.holder or txid)
            number, used_us = self._choose()
            mark_us = max(used_us, self._clock.wall_us()) + RESERVED_US
            verdict = await self._commit(txid, number, msgspec.structs.replace(self._row, mark_us=mark_us))
            if verdict.committed:
                break
            await asyncio.sleep(_RETRY_SECONDS / 20 if verdict.outcome is Outcome.CONFLICT else _RETRY_SECONDS)
        self.number, self.since_us = number, verdict.commit_ts
        self._mark_us, self._renewed_at = mark_us, self._clock.monotonic()
        self.ids = TransactionIds(self, number, after_us=used_us, reserve=self._check)

    def _choose(self) -> tuple[int, int]:
        """Return the number to ask for, and its mark. Numbers are reused, so that few rows are keyed by them."""
        # A mark ahead of the journal would put the ids there too, where a search for their status would not look.
        for number in LEASED_NODES:
            row = _read(self._view, number)[0]
            if not row.holder and row.mark_us <= self._view.snapshot + SPARE_US:
                return number, row.mark_us or self._view.snapshot  # a restore has deleted the marks
        raise LeaseLost(f"all {len(LEASED_NODES)} node numbers for stateless gateways are in use")

    async def _commit(self, txid: int, number: int, row: LeaseRow) -> Verdict:
        return await result_of(partial(self._journal.propose, _change(self._view, txid, number, row)))

    def wall_us(self) -> int:
        """Return the timestamp for the next id (`TimestampSource`). Hot path: once per writing transaction."""
        # If the clock is far ahead, a search for a transaction's status would begin after its commit.
        return min(self._clock.wall_us(), self._mark_us - SPARE_US, self._view.snapshot + SPARE_US)

    def _check(self, us: int) -> None:
        if us > self._mark_us:
            self._is_exhausted = True
            raise LeaseLost(f"this gateway has no more transaction ids under the node number {self.number}")

    def maintain(self) -> None:
        """Renew the lease if that is due. Call this once a second, before anything else that uses the number.

        Raises:
            LeaseLost: The lease has been revoked, or its ids have run out. The gateway must stop.
        """
        if self._is_released:
            return
        view, now = self._view, self._clock.monotonic()
        row, commit_ts = _read(view, self.number)
        if row.holder != self._row.holder or self._is_exhausted:
            raise LeaseLost(f"this gateway has lost the node number {self.number}, which it could not renew in time")
        mark_us = max(self._clock.wall_us(), self.ids.last_us) + RESERVED_US
        ages_us = (now - self._renewed_at) * 1e6, view.snapshot - commit_ts, mark_us - self._mark_us
        if self.is_renewing or max(ages_us) < RENEWAL_SECONDS * 1e6:
            return
        row = msgspec.structs.replace(row, mark_us=max(mark_us, row.mark_us))

        def decided(verdict: Verdict) -> None:
            self.is_renewing = False
            if verdict.committed and not self._is_released:
                self._mark_us, self._renewed_at = row.mark_us, now

        self.is_renewing = True
        self._journal.propose(_change(view, self.ids.next(), self.number, row), decided)

    async def release(self) -> None:
        """Free the number. No id can be allocated afterward. If the commit fails, the lease expires instead."""
        if self._is_exhausted or _read(self._view, self.number)[0].holder != self._row.holder:
            return
        txid = self.ids.next()
        self._is_released, self._mark_us = True, self.ids.end_reservation()
        await self._commit(txid, self.number, LeaseRow(self._mark_us))


class LeaseExpiry:
    """Revokes the leases of gateways that have died. It runs on the node that is in charge of cluster-wide jobs.

    Args:
        monotonic: A monotonic clock, in seconds.
    """

    def __init__(
        self, view: StorageView, journal: Proposer, next_txid: Callable[[], int], monotonic: Callable[[], float]
    ) -> None:
        self._view = view
        self._journal = journal
        self._next_txid = next_txid
        self._monotonic = monotonic
        self._deadlines: dict[int, float] = {}  # by commit timestamp of a row: the monotonic time of its revocation
        self._polled_at = -math.inf

    def poll(self) -> None:
        """Revoke the expired leases. Call this once a second, while this node is in charge."""
        view, now = self._view, self._monotonic()
        deadlines = self._deadlines if now - self._polled_at < GRACE_SECONDS else {}  # the holders were cut off too
        self._deadlines, self._polled_at = {}, now
        for number, row, commit_ts in list(_held(view)):
            # The grace period begins at the expiry, because a jump of the leader's clock also expires healthy leases.
            left_seconds = GRACE_SECONDS if view.snapshot - commit_ts > EXPIRY_SECONDS * 1e6 else EXPIRY_SECONDS
            self._deadlines[commit_ts] = min(deadlines.get(commit_ts, math.inf), now + left_seconds)
            if now > self._deadlines[commit_ts]:
                logger.warning("a process of %s has not renewed its lease: revoking node number %d", row.name, number)
                del self._deadlines[commit_ts]  # if this fails, try again later
                self._journal.propose(_change(view, self._next_txid(), number, LeaseRow(row.mark_us)), lambda _: None)
