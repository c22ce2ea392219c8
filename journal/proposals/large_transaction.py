"""Sender side of a large transaction: sends its writes in fragments before the proposal, with backpressure.

A value larger than half a Raft entry is split into chunks (`journal.value_chunks`), and each chunk is a separate
fragment.

The receiver side, which runs on every replica, is `journal.adjudication.staging`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

import msgspec

from journal.adjudication.adjudicator import LOCK_OF_STRENGTH, Adjudicator, StagedFragments, relations_of
from journal.adjudication.conflict_keys import STRENGTH
from journal.adjudication.key_hashes import HASHES_MAX, KEY_HASHES, KeyHashes
from journal.event import (
    FIRST_TABLE,
    OBSERVED,
    RELATION_BYTES,
    Fragment,
    Lock,
    Outcome,
    Proposal,
    Verdict,
    Write,
    decode_writes,
    encode_proposal,
    encode_writes,
)
from journal.value_chunks import split_write

_WRITE_OVERHEAD_BYTES = 12  # an upper estimate of what the encoding adds to a key and its value
_HEADER_GROWTH_BYTES_MAX = 16  # for the number of fragments and the renewed snapshot
_LOCKS_PER_FRAGMENT = 4096
_STAGING_STEPS_MAX = 400
_STAGING_STEP_SECONDS = 0.005
"""The sender polls the storage view at this interval, at most `_STAGING_STEPS_MAX` times. Then it goes on anyway."""

_ABANDONED = Verdict(Outcome.NOT_LEADER, reason="the transaction was abandoned while it was being sent")


class PackedWrites(NamedTuple):
    """One batch of a large transaction's writes, encoded, with a summary for the conflict check.

    Attributes:
        keys_count: Number of writes and locks that are checked for conflicts. The sender may also count writes
            that need no check, if no other transaction can have read their key range.
        relations: (key prefix of the relation, strongest LockStrength) for each relation with such keys.
        is_private: No other transaction can know these keys, so they need no hashes.
    """

    packed: bytes
    writes_count: int
    keys_count: int
    relations: list[Lock]
    is_private: bool = False


Chunk = list[Write] | PackedWrites
"""Part of a large transaction's writes. `PackedWrites` are sent unchanged if they fit into one Raft entry."""


def pack(writes: list[Write], locks: list[Lock] | None = None) -> PackedWrites:
    """Encode and summarize the writes of one fragment."""
    return PackedWrites(encode_writes(writes), len(writes), *relations_of(writes, locks or ()))


async def renew(adjudicator: Adjudicator, header: Proposal, staged: StagedFragments | None) -> int:
    """Return the result of `Adjudicator.renew_snapshot`, letting other work run between its steps."""
    steps = adjudicator.renew_snapshot(header, staged)
    while True:
        try:
            next(steps)
        except StopIteration as end:  # The generator's result is in the exception.
            return int(end.value)
        await asyncio.sleep(0)


class Orderer(Protocol):
    """The interface of a replica that `LargeTransaction` uses to order fragments and the final proposal.

    It repeats the fragments that are lost with a leader or a connection.
    """

    @property
    def entry_bytes_max(self) -> int:
        """Return the maximum size of a fragment's writes, in bytes."""
        ...

    def now_us(self) -> int:
        """Return a timestamp from the hybrid clock."""
        ...

    async def enqueue_fragment(self, fragment: Fragment, refused: Callable[[Verdict], None]) -> Verdict | None:
        """Wait for queue capacity, then queue one fragment.

        Return a verdict if the fragment is rejected now, otherwise None. A later rejection is reported through
        `refused`.
        """
        ...

    def has_staged(self, txid: int, fragments_count: int) -> bool:
        """Check whether the local storage view has stored the uncommitted rows of the first `fragments_count`
        fragments.

        A fragment is one batch of a large transaction's writes. Also True if the storage view does not accept rows
        before COMMIT.
        """
        ...

    async def renewed(self, header: Proposal) -> int:
        """Wait until all fragments are in the log, and return the newest snapshot that gives the same verdict."""
        ...

    def abandon(self, txid: int) -> None:
        """Ask all replicas to discard the transaction's fragments."""
        ...

    async def submit(self, proposal: Proposal) -> Verdict:
        """Order a proposal and wait for its verdict."""
        ...


class LargeTransaction:
    """Sends the writes of one transaction in fragments before its proposal, with backpressure.

    Args:
        bulk_keys_max: A transaction with more checked keys than this ends with the hashes of its keys, unless it
            has too many (`journal.adjudication.key_hashes`).
    """

    def __init__(self, replica: Orderer, txid: int, snapshot: int, bytes_max: int, bulk_keys_max: int) -> None:
        self._replica = replica
        self._txid = txid
        self._snapshot = snapshot
        self._bytes_max = bytes_max
        self._bulk_keys_max = bulk_keys_max

        # What the conflict check needs to know about the fragments sent so far.
        self._keys_count = 0
        self._relation_locks: list[Lock] = []  # The adjudicator looks for these only in the proposal.
        self._system: list[Lock] = []  # keys written or locked in system relations
        self._system_bytes = 0
        self._hashes: KeyHashes | None = KeyHashes()  # None once there are too many

        # The state of the transfer. The first refusal ends it.
        self._bytes = 0
        self._number = 0  # of the next fragment, and so the count of those sent
        self._refused: Verdict | None = None
        self.is_view_flushing: Callable[[], bool] = lambda: False
        """Returns whether the storage view is flushing, which delays the verdict (`_until_flushed`)."""

    async def run(self, header: Proposal, chunks: Iterable[Chunk] | AsyncIterable[Chunk]) -> Verdict:
        """Send all chunks and then the proposal, and return its verdict. An exception abandons the transaction."""
        try:
            if isinstance(chunks, AsyncIterable):
                async for chunk in chunks:
                    if not await self.add(chunk):
                        break
            else:
                for chunk in chunks:
                    if not await self.add(chunk):
                        break
            return await self.commit(header)
        except BaseException:  # Also on cancellation, or every member would keep the fragments until they expire.
            self.abandon()
            raise

    async def run_whole(self, proposal: Proposal) -> Verdict:
        """Commit a complete proposal that exceeds one Raft entry, and return its verdict."""
        observed = [write for write in proposal.writes if write[0].startswith(OBSERVED)]
        others = [write for write in proposal.writes if not write[0].startswith(OBSERVED)]
        await self.add(others, proposal.locks)  # `commit` reports a refused fragment.
        return await self.commit(msgspec.structs.replace(proposal, writes=observed, locks=[]))

    async def add(self, writes: Chunk, locks: list[Lock] | None = None) -> bool:
        """Send writes and locks as fragments, waiting while the journal is busy.

        Return False once the transaction can no longer commit.
        """
        # A lock whose key is only a relation's prefix covers that relation. It is kept for the proposal.
        pending = [lock for lock in locks or () if len(lock[0]) != RELATION_BYTES]
        self._relation_locks += [lock for lock in locks or () if len(lock[0]) == RELATION_BYTES]

        # Encoded writes are decoded only if they must be split.
        if isinstance(writes, PackedWrites):
            if len(writes.packed) <= self._replica.entry_bytes_max:
                if self._refused is None:
                    await self._send(writes, [])
                return self._refused is None
            writes = decode_writes(writes.packed)
        for some in self._divided(writes):
            if self._refused is None:
                await self._send(pack(some), [], some)

        # Locks are divided like writes without values, so that their fragments respect the same size limit.
        for start in range(0, len(pending), _LOCKS_PER_FRAGMENT):
            as_writes = [(key, b"", kind) for key, kind in pending[start : start + _LOCKS_PER_FRAGMENT]]
            for some in self._divided(as_writes):
                if self._refused is not None:
                    return False
                some_locks = [(key, kind) for key, _, kind in some]
                await self._send(pack([], some_locks), some_locks)
        return self._refused is None

    async def commit(self, header: Proposal) -> Verdict:
        """Submit the final proposal and return its verdict, which covers all fragments sent."""
        room = self._replica.entry_bytes_max - _HEADER_GROWTH_BYTES_MAX
        header = self._with_relation_locks(header)

        # The proposal must fit into one entry, so its locks may have to go ahead as fragments. They also do if one is
        # on a system key: in the proposal of a bulk transaction, it would cover its whole relation.
        is_bulk = self._keys_count + len(header.writes) + len(header.locks) > self._bulk_keys_max
        locks_system_key = is_bulk and any(key < FIRST_TABLE for key, _ in header.locks)
        if locks_system_key or len(encode_proposal(header)) > room:
            await self.add([], header.locks)
            header = self._with_relation_locks(msgspec.structs.replace(header, locks=[]))
            if len(encode_proposal(header)) > room:
                reason = "the transaction's read set and dependencies do not fit into one journal entry"
                self._refuse(Verdict(Outcome.TOO_LARGE, reason=reason))

        # A bulk transaction is checked by the hashes of its keys, and by the system keys themselves. Both come last.
        if is_bulk:
            await self._send_hashes(header)
        if self._system and is_bulk and self._refused is None:
            await self._send_summary(self._system)

        await self._until_staged()
        if self._refused is not None:
            self.abandon()
            return self._refused

        header = msgspec.structs.replace(header, fragments=self._number)
        # Sending many fragments takes time. With the old snapshot, every member would have to check everything that
        # committed in the meantime.
        header = msgspec.structs.replace(header, snapshot=await self._replica.renewed(header))
        verdict = await self._replica.submit(header)
        if verdict.committed:
            await self._until_flushed()
        return verdict

    async def _until_flushed(self) -> None:
        """Wait, for a bounded time, until the storage view has flushed, so that a restart need not replay the event."""
        for _ in range(_STAGING_STEPS_MAX):
            if not self.is_view_flushing():
                return
            await asyncio.sleep(_STAGING_STEP_SECONDS)

    def _with_relation_locks(self, header: Proposal) -> Proposal:
        """Return the header with the locks on whole relations that `add` has held back since the last call."""
        locks, self._relation_locks = header.locks + self._relation_locks, []
        return msgspec.structs.replace(header, locks=locks)

    @property
    def is_lost(self) -> bool:
        """Check whether the transaction can no longer commit, because a fragment was refused."""
        return self._refused is not None

    def abandon(self) -> None:
        """Abort the transaction, so that all replicas discard the fragments sent so far."""
        self._refuse(_ABANDONED)
        if self._number:
            self._replica.abandon(self._txid)
            self._number = 0  # A second call has nothing left to discard.

    async def _until_staged(self) -> None:
        """Wait, for a bounded time, until the local storage view has staged all fragments.

        Otherwise other COMMITs would queue behind the proposal while the storage view writes the missing rows.
        """
        for _ in range(_STAGING_STEPS_MAX if self._number else 0):
            if self.is_lost or self._replica.has_staged(self._txid, self._number):
                return
            await asyncio.sleep(_STAGING_STEP_SECONDS)

    def _divided(self, writes: list[Write]) -> Iterator[list[Write]]:
        """Split `writes` into fragments and yield the writes of each. An oversized key refuses the transaction."""
        bound = self._replica.entry_bytes_max
        if not writes:
            return

        # Usually everything fits into one fragment, and no value needs chunks. That case avoids the loop below.
        size = sum([len(key) + len(value) for key, value, _ in writes]) + _WRITE_OVERHEAD_BYTES * len(writes)
        if size <= bound // 2 or (size <= bound and max([len(value) for _, value, _ in writes]) <= bound // 2):
            yield writes
            return

        # `writes[start:place]` is the fragment that is being filled, and `size` its size.
        start = size = 0
        for place, (key, value, _) in enumerate(writes):
            cost = len(key) + len(value) + _WRITE_OVERHEAD_BYTES
            # A key cannot be split, and every chunk repeats it. Deletions and locks have no value and a higher limit,
            # so that a longer key that an earlier build has stored can still be deleted.
            if len(key) > (bound if value else 8 * bound):
                self._refuse(Verdict(Outcome.TOO_LARGE, reason=f"a key has more than {bound} bytes; index its hash"))
                return

            # A fragment holds at most one chunk, and the order of the writes must stay, so the open fragment goes
            # first.
            if len(value) > bound // 2:
                if size:
                    yield writes[start:place]
                for piece in split_write(writes[place], bound // 2):
                    yield [piece]
                start, size = place + 1, 0
                continue

            if size and size + cost > bound:
                yield writes[start:place]
                start, size = place, 0
            size += cost
        if start < len(writes):
            yield writes[start:] if start else writes

    def _note_system_keys(self, writes: PackedWrites, locks: list[Lock]) -> None:
        """Remember the keys of system relations for the last fragment, unless they are too many to fit."""
        room = self._replica.entry_bytes_max // 2
        if self._system_bytes > room or all(prefix >= FIRST_TABLE for prefix, _ in writes.relations):
            return

        # A kind without a strength is not checked for conflicts. If the keys do not all fit, none is listed, and the
        # conflict check covers their whole relations.
        touched = [*[(key, kind) for key, _, kind in decode_writes(writes.packed)], *locks]
        found = [
            (key, LOCK_OF_STRENGTH[STRENGTH[kind]]) for key, kind in touched if key < FIRST_TABLE and STRENGTH[kind]
        ]
        self._system_bytes += sum([len(key) + _WRITE_OVERHEAD_BYTES for key, _ in found])
        self._system = [] if self._system_bytes > room else self._system + found

    def _hash_keys(self, writes: list[Write], locks: list[Lock]) -> None:
        """Add the hashes of these keys, in case the transaction becomes a bulk one. Drop all beyond `HASHES_MAX`."""
        if self._hashes is not None:
            self._hashes.add(writes)
            self._hashes.add([(key, b"", kind) for key, kind in locks if len(key) > RELATION_BYTES])
            if len(self._hashes) > HASHES_MAX:
                self._hashes = None

    async def _send_hashes(self, header: Proposal) -> None:
        """Send the hashes of all keys, including those in the proposal, in as many fragments as they need."""
        self._hash_keys(header.writes, header.locks)

        # A fragment is sent when it has reached `room`, and its last block may add as much again.
        room = self._replica.entry_bytes_max // 4
        blocks: list[Lock] = []
        size = 0
        for block in self._hashes.blocks(room) if self._hashes else ():
            if self._refused is not None:
                return
            blocks.append((block, KEY_HASHES))
            size += len(block) + _WRITE_OVERHEAD_BYTES
            if size >= room:
                await self._send_summary(blocks)
                await asyncio.sleep(0)  # Sorting them has taken some milliseconds.
                blocks, size = [], 0
        if blocks:
            await self._send_summary(blocks)

    async def _send_summary(self, relations: list[Lock]) -> None:
        """Send a fragment without writes, whose `relations` carry hashes or system keys for the conflict check."""
        await self._send(PackedWrites(encode_writes([]), 0, 0, relations), [], is_last=True)

    async def _send(
        self, writes: PackedWrites, locks: list[Lock], decoded: list[Write] | None = None, *, is_last: bool = False
    ) -> None:
        """Send one fragment, or record why the transaction cannot commit.

        `decoded` is `writes` as a list, if the caller has one. `is_last` marks a summary of the earlier fragments,
        which must not be summarized itself.
        """
        if not is_last:
            self._keys_count += writes.keys_count
            self._note_system_keys(writes, locks)
            if writes.keys_count and not writes.is_private and self._hashes is not None:
                self._hash_keys(decoded or decode_writes(writes.packed), locks)

        self._bytes += len(writes.packed)
        if self._bytes > self._bytes_max:
            self._refused = Verdict(
                Outcome.TOO_LARGE, reason=f"the transaction writes more than {self._bytes_max >> 20} MiB"
            )
            return

        fragment = Fragment(
            self._txid,
            self._snapshot,
            self._replica.now_us(),
            self._number,
            writes.writes_count,
            writes.keys_count,
            writes.relations,
            writes.packed,
            locks,
        )

        # The count rises before the wait, so that `abandon` knows of this fragment if the wait is canceled.
        self._number += 1
        refused = await self._replica.enqueue_fragment(fragment, self._refuse)
        self._refused = self._refused or refused

    def _refuse(self, verdict: Verdict) -> None:
        """Record why the transaction cannot commit. The first reason stays."""
        assert verdict.outcome is not Outcome.UNKNOWN, "fragments alone commit nothing"
        self._refused = self._refused or verdict
