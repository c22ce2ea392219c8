"""A consumer that is far behind gets what it lacks from a copy of the node, until it is nearly at the end.

Decoding and encoding take another core, and go at that core's full speed. The node's loop only hands the bytes on. Where no copy may be made, the consumer
reads in the node, within its share of the loop's time (`frontend.stream.tail`).
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.offload.background_jobs import Errand, run_errand
from frontend.offload.tasks import TICK
from frontend.stream.decoder import Decoder
from journal.log.lookup import lsn_of
from storage.before_images import HistoryRemoved

if TYPE_CHECKING:
    from frontend.offload.worker_pool import Copies
    from frontend.stream.changes import Part
    from frontend.stream.tail import Follower, Tail

BACKLOG_BYTES_MIN = 1 << 20
"""A copy costs the node some milliseconds: as much as reading a part of this."""
ERRAND_BYTES_MAX = 4 << 20
"""Of events that one copy reads, in some tenths of a second. So much waits in memory if the consumer does not read it."""
SENT_BYTES = 64 << 10


class Passed(NamedTuple):
    """How far a copy has come.

    Attributes:
        position: of the next transaction.
        end_lsn: behind the last one; loud_lsn: behind the last one that was not `Part.is_silent`, or 0.
        transactions, byte_count: sent.
    """

    position: int
    end_lsn: int
    loud_lsn: int
    transactions: int
    byte_count: int


async def send_backlog(
    copies: Copies,
    tail: Tail,
    follower: Follower,
    lsn: int,
    encode: Callable[[Part], bytes],
    deliver: Callable[[bytes], None],
) -> Passed | None:
    """Have a copy send what the follower lacks, if that is much; None: it does not, or cannot.

    Args:
        lsn: of what the follower gets next.
        encode: the consumer's; what it remembers in the copy is lost.
        deliver: see `Errand`.

    Raises:
        SqlError: what `encode` has raised.
    """
    log = tail.log
    if follower.is_at_end or not copies.enabled or log.large_behind or follower.is_inside_large:
        return None
    if log.lsn - lsn < BACKLOG_BYTES_MIN or not copies.has_room(Errand.login_role_oid):
        return None
    errand = Errand(tail.view, deliver)
    work = _send(tail, follower, encode, errand)
    passed: Passed = await run_errand(copies, errand, work)
    if passed.position == follower.position:
        return None  # there is something in its way, which the node will say
    follower.skip_to(passed.position)
    return passed


def _send(
    tail: Tail, follower: Follower, encode: Callable[[Part], bytes], errand: Errand
) -> Generator[Any, None, Passed]:
    """In the copy, which ends soon: collecting garbage would take a third of its time."""
    gc.disable()
    position, database = follower.position, follower.database
    decoder: Decoder | None = None
    out: list[bytes] = []
    size = byte_count = transactions = loud_lsn = 0
    begin = end_lsn = lsn_of(tail.log, position)
    last = tail.log.position
    try:
        for events, _ in tail.log.located(position):
            for located in events:
                event = located.event
                if event.position < position:
                    continue
                if decoder is None:
                    decoder = Decoder(tail.view, event.commit_ts - 1, before_images=follower.before_images)
                if event.more:
                    last = 0  # the consumer may take longer for it than a copy should last
                    break
                part = decoder.decode(located).of(database)
                data = encode(part)
                position, end_lsn = event.position + 1, part.end_lsn
                if not part.is_silent:
                    loud_lsn = end_lsn
                if data:
                    transactions += 1
                    out.append(data)
                    size += len(data)
            if size > SENT_BYTES:
                errand.send(b"".join(out))
                byte_count += size
                out, size = [], 0
                yield TICK
            if position > last or end_lsn - begin > ERRAND_BYTES_MAX:
                break
    except (IndexError, HistoryRemoved):
        pass  # the node meets the same, and can tell
    if out:
        errand.send(b"".join(out))
    return Passed(position, end_lsn, loud_lsn, transactions, byte_count + size)
