"""Catch-up of a lagging CDC consumer in a forked worker, until the consumer is near the end of the journal.

Decoding and encoding run at full speed on another core, and the node's event loop only forwards the bytes. If no worker
is available, the consumer reads in the node, within its share of event loop time (`frontend.stream.tail`).
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Generator, Iterable
from itertools import takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.offload.background_jobs import BackgroundJob, run_background_job
from frontend.offload.tasks import TICK
from frontend.stream.decoder import Decoder
from journal.errors import DamagedHistory
from storage import waiting
from storage.before_images import HistoryRemoved

if TYPE_CHECKING:
    from frontend.offload.worker_pool import WorkerPool
    from frontend.stream.changes import Part
    from frontend.stream.tail import ChangeReader, JournalTailer
    from journal.event import Event
    from journal.log.event_log import LocatedRecord

BACKLOG_BYTES_MIN = 1 << 20
"""The smallest backlog that is worth a fork, which costs the node a few milliseconds, as much as reading part of it."""
JOB_BYTES_MAX = 4 << 20
"""The bytes that one worker decodes, in a few tenths of a second."""
OUTPUT_BYTES_MAX = 16 << 20
"""The bytes that one worker sends. This much is buffered if the consumer stalls."""
SENT_BYTES = 64 << 10


class CatchUpProgress(NamedTuple):
    """The progress of a forked worker that sends old changes to a lagging change stream consumer.

    Attributes:
        position: The position of the next transaction to send.
        end_lsn: The LSN after the last transaction processed.
        non_silent_lsn: The same, ignoring transactions that only record consumer progress or advisory locks; 0 if there
            were no others.
        transactions, byte_count: The number of transactions and bytes sent.
    """

    position: int
    end_lsn: int
    non_silent_lsn: int
    transactions: int
    byte_count: int


async def send_backlog(
    workers: WorkerPool,
    tail: JournalTailer,
    change_reader: ChangeReader,
    lsn: int,
    encode: Callable[[Part], bytes | None],
    deliver: Callable[[bytes], None],
) -> CatchUpProgress | None:
    """Send a lagging change stream consumer more of its backlog from a forked worker; return the progress made.

    Return None if the backlog is less than `BACKLOG_BYTES_MIN`, or if a worker is not available or cannot make
    progress.

    Args:
        change_reader: The consumer's read position in the journal, which is advanced past what was sent.
        lsn: The LSN of the next change for the consumer.
        encode: The consumer's encoder. It runs in the worker, so any state that it changes is lost. It returns None
            to leave this transaction and the following ones to the node.
        deliver: Receives the encoded bytes in the node, and must accept them without backpressure.

    Raises:
        SqlError: An error raised by `encode`.
    """
    log = tail.log
    if change_reader.is_at_end or not workers.enabled or log.large_behind or change_reader.is_inside_large:
        return None
    if change_reader.position < log.first_position:  # only the node can read the archive
        return None
    end_lsn = log.written_lsn if log.is_remote else log.lsn  # `lsn` writes queued events, which a worker must not do
    if end_lsn - lsn < BACKLOG_BYTES_MIN or not workers.has_room(BackgroundJob.login_role_oid):
        return None
    records: Iterable[LocatedRecord] = log.records(change_reader.position, read_bytes=BACKLOG_BYTES_MIN)
    if log.is_remote:  # The worker has no connection to the journal member.
        records = await waiting.call(_small_events, records)
        if not workers.has_room(BackgroundJob.login_role_oid):
            return None
    job = BackgroundJob(tail.view, deliver)
    work = _send(tail, change_reader, records, encode, job)
    passed: CatchUpProgress = await run_background_job(workers, job, work)
    if passed.position == change_reader.position:
        return None  # The worker could not proceed. The node reads the same event and reports any error.
    change_reader.skip_to(passed.position)
    tail.streamed_bytes += passed.byte_count
    return passed


def _small_events(records: Iterable[LocatedRecord]) -> list[LocatedRecord]:
    """Return the records for one worker, up to the first large event."""
    found, size = [], 0
    for each in takewhile(lambda each: each.is_complete, records):
        found.append(each)
        size += len(each.record.payload)
        if size > JOB_BYTES_MAX:
            break
    return found


def _send(
    tail: JournalTailer,
    change_reader: ChangeReader,
    records: Iterable[LocatedRecord],
    encode: Callable[[Part], bytes | None],
    job: BackgroundJob,
) -> Generator[Any, None, CatchUpProgress]:
    """Encode and send events in the worker.

    Garbage collection is disabled, because it would take a third of the time and the worker exits soon.
    """
    gc.disable()
    position, database = change_reader.position, change_reader.database
    assert database is not None  # logical replication reads one database
    decoder: Decoder | None = None
    out: list[bytes] = []
    size = byte_count = transactions = non_silent_lsn = decoded_bytes = end_lsn = 0
    last = tail.log.position

    def upcoming() -> Iterable[Event]:  # called only with a remote log, whose records are a list
        return (each.event for later in records if later.last >= position for each in later.events())

    try:
        for found in records:
            for located in found.events():
                event = located.event
                if event.position < position:
                    continue
                if decoder is None:
                    decoder = Decoder(tail.view, event.commit_ts - 1, before_images=change_reader.before_images)
                    decoder.expect(upcoming)
                if event.more or decoded_bytes > JOB_BYTES_MAX or (part := decoder.decode(located)) is None:
                    last = 0  # Stop: consuming a large transaction may take longer than a worker should live.
                    break
                part = part.of(database)
                decoded_bytes += part.size_bytes
                if (data := encode(part)) is None or byte_count + size + len(data) > OUTPUT_BYTES_MAX:
                    last = 0
                    break
                position, end_lsn = event.position + 1, part.end_lsn
                if not part.is_silent:
                    non_silent_lsn = end_lsn
                if data:
                    transactions += 1
                    out.append(data)
                    size += len(data)
            if size > SENT_BYTES:
                job.send(b"".join(out))
                byte_count += size
                out, size = [], 0
                yield TICK
            if position > last:
                break
    except IndexError, HistoryRemoved, DamagedHistory, waiting.ReadFailed:
        pass  # The node will hit the same error and can report it.
    if out:
        job.send(b"".join(out))
    return CatchUpProgress(position, end_lsn, non_silent_lsn, transactions, byte_count + size)
