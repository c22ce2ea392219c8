"""Makes all storage views derive a new index from their own rows (`storage.mvcc.derived_indexes`).

    statement ──starts──▶ task ──steps, as fragments──▶ journal ──▶ every member's storage view
        └── waits ◀────────── until this node's storage view has finished ◀──────────┘

The steps are the first fragments of the statement's transaction, and COMMIT continues after them. They are sent while
the statement runs, so that it can be canceled and uniqueness is known before COMMIT.

After any problem, such as a duplicate key, a new leader or a lack of disk space, the steps are abandoned. The statement
then builds the index in the ordinary way, which also reports any error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING

from frontend.transaction.dpu import ACCESS_BYTES_MIN
from journal.event import FIRST_ORDERED_ID, FIRST_TABLE, Write, WriteKind
from storage.encoding import keys
from storage.encoding.messages import DERIVED_KEY
from storage.mvcc.derived_indexes import DERIVE, Derivation
from storage.ranges.range_map import NODE_PREFIX, RangeMap

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction
    from journal.proposals.large_transaction import LargeTransaction
    from storage.view import StorageView

ROWS_MIN = 10_000
"""The entries of a smaller table are sent, which takes fewer round trips to the leader."""

STEPS_PER_FRAGMENT = 8
FRAGMENTS_AHEAD = 16
"""How many fragments may be on their way to this node's storage view. Their work outlasts a round trip of 200 ms."""

POLL_SECONDS = 0.005
STALLED_POLLS_MAX = 6000
"""After this many polls without progress, the steps are abandoned."""

BeginLarge = Callable[[int, int], "LargeTransaction | None"]
"""Starts a large transaction with (txid, snapshot), or returns None if some member could not read steps."""


def derive_index(
    view: StorageView, begin_large: BeginLarge, room_bytes: Callable[[], int], transaction: Transaction, first: Write
) -> Generator[float, None, bool]:
    """Have all storage views derive the entries of a new index, and return whether they have.

    The caller must make COMMIT fail if the table has been written since the snapshot.

    Args:
        room_bytes: Returns the free disk space of the fullest member, beyond its reserve.
        first: The result of `storage.mvcc.derived_indexes.first_step`.
    """
    buffer, storage = transaction.buffer.write_only, int.from_bytes(first[0][:4])
    # A storage view has only committed rows, and the transaction cannot read the entries.
    if buffer is None or buffer or any(key >= FIRST_TABLE for key in transaction.writes):
        return False
    range_map = RangeMap.read(view.store, transaction.snapshot)
    if range_map.nodes or range_map.ranges or view.sizes.row_count(storage).rows < ROWS_MIN:
        return False
    if (txid := transaction.txid) >= FIRST_ORDERED_ID:  # A failed attempt would have to change an ID that is known.
        return False
    buffer.begun = begin_large(txid, transaction.snapshot)
    if buffer.begun is None:
        return False
    task = asyncio.ensure_future(_send_steps(view, buffer.begun, room_bytes, txid, first))
    derivation = None
    try:
        while not task.done():
            yield POLL_SECONDS
        derivation = task.result()
    finally:
        task.cancel()
        if txid in view.derivations:
            transaction.meter.seconds += view.derivations[txid].cpu_seconds
        if derivation is None:
            transaction.abandon_fragments()
    if derivation is None:
        return False
    transaction.meter.read += derivation.read_bytes
    sizes = derivation.entry_sizes.items()
    transaction.meter.written += sum([max(size, ACCESS_BYTES_MIN) * count for size, count in sizes])
    transaction.reads.ranges.append((NODE_PREFIX, keys.successor(NODE_PREFIX)))  # A first storage node may register.
    transaction.put(DERIVED_KEY, b"\1", int(WriteKind.UNCHECKED))
    return True


async def _send_steps(
    view: StorageView, large: LargeTransaction, room_bytes: Callable[[], int], txid: int, first: Write
) -> Derivation | None:
    """Send steps until this node's storage view has staged all entries. Return its derivation, or None if it cannot."""
    step = first[0], b"", DERIVE
    sent = polls = 0
    while not large.is_lost and polls < STALLED_POLLS_MAX:
        derivation = view.derivations.get(txid)
        if derivation is not None and derivation.is_finished:
            return None if derivation.problem else derivation
        taken, size = (0, 0) if derivation is None else (derivation.step_count, derivation.sorted_bytes)
        if 2 * size >= room_bytes():  # The leader cannot tell from a step how much space it takes.
            return None
        if sent - taken < FRAGMENTS_AHEAD * STEPS_PER_FRAGMENT:
            await large.add([step if sent else first, *[step] * (STEPS_PER_FRAGMENT - 1)])
            sent, polls = sent + STEPS_PER_FRAGMENT, 0
        else:
            await asyncio.sleep(POLL_SECONDS)
            polls += 1
    return None
