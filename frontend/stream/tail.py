"""Tails the journal on this node, decoding each new transaction once for all consumers that are caught up.

    event log ──append──▶ JournalTailer: decodes every few ms ──▶ cache of recent Parts ──▶ caught-up ChangeReaders
        └──────────────── read and decoded separately by each lagging reader ─────────────▶ lagging ChangeReader

Each consumer has a `ChangeReader`. Nothing is
decoded while there are no readers. A caught-up reader costs only its share of encoding and sending. A lagging reader
reads the event log at its own pace, and all lagging readers together use at most `LOOP_SHARE` of the event loop's time.
A stalled reader costs nothing, because nothing is queued for it.

On a stateless gateway, the event log is a journal member's and the before-images are on storage nodes. Reading and
decoding may then wait, and therefore run on a greenlet (`storage.waiting`).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial

from frontend.errors import SqlError
from frontend.stream.changes import Part, TableName
from frontend.stream.decoder import BYTES_PER_PART, Decoder
from journal.log.event_log import LocatedEvent, LocatedRecord, RecordBoundary
from journal.log.lookup import ReadableLog, next_records
from storage import waiting
from storage.before_images import HistoryRemoved
from storage.view import StorageView

INTERVAL_SECONDS = 0.004
"""Interval for batching new transactions. Each dispatch to readers costs as much as one or two transactions."""
PARTS_MAX = 5000
BYTES_MAX = 8 << 20
"""Size limit of the cache of decoded transactions, measured by `Part.size_bytes`."""
QUEUED_MAX = 20_000
"""Limit on the events that wait for the shared decoder. Beyond it, readers read the event log."""
BATCH_BYTES_MAX = 256 << 10
"""Size limit of one batch for a reader, which may hold the batch while its consumer is not reading."""
STEP_SECONDS = 0.002
SLICE_SECONDS = 0.01
"""The time after which a step is suspended within a transaction. The watchdog cannot preempt reads from storage."""
LOOP_SHARE = 0.2
PAUSE_SECONDS_MAX = 0.1
READ_BYTES = 128 << 10
WRITES_MAX = 500
"""Events with more writes than this, or too large for one part, are decoded incrementally by each reader."""


class JournalTailer:
    """Decodes newly committed transactions once and distributes them to this node's change stream readers.

    Args:
        log, view: This node's event log and storage view.
        stay_awake: Makes the journal apply committed entries without delay for a while (`journal.runtime.applier`).
    """

    def __init__(self, log: ReadableLog, view: StorageView, stay_awake: Callable[[], None] = lambda: None) -> None:
        self.log = log
        self.view = view
        self.stay_awake = stay_awake
        self.readers: set[ChangeReader] = set()
        self.reading = 0
        self.streamed_bytes = 0  # the size of the rows that all readers have received
        self._waiting: set[asyncio.Future[None]] = set()
        self._new: deque[LocatedEvent] = deque()
        self._parts: deque[Part] = deque()
        self._bytes = 0
        self._decoder: Decoder | None = None
        self._reset_count = 0
        self.step_began = 0.0  # when the running decoder got the event loop
        self._is_dispatching = False  # `_dispatch` is scheduled, or is waiting for before-images

    # ── Readers ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def follow(
        self,
        position: int,
        database: int | None,
        *,
        before_images: bool = False,
        tables: frozenset[TableName] | None = None,
    ) -> ChangeReader:
        """Create and register a change stream reader that receives all transactions from journal `position` on.

        Args:
            database: OID of the database whose changes it receives, or None for all.
            before_images: Whether updates include the complete old row.
            tables: The tables whose changes it needs, or None for all. It may also receive changes to other tables.
        """
        reader = ChangeReader(self, position, database, before_images, tables)
        self.readers.add(reader)
        decoder = self._decoder
        if decoder is None or decoder.tables is not None or decoder.before_images < before_images:
            self._forget()  # the shared decoder may omit data that this reader needs
        self.log.on_append = self._appended
        return reader

    def leave(self, reader: ChangeReader) -> None:
        """Unregister a change stream reader. Decoding stops when none is left."""
        self.readers.discard(reader)
        if not self.readers:
            self.log.on_append = None
            self._abandon()

    def has_more(self, position: int) -> bool:
        """Check whether a reader at `position` should read the event log itself instead of waiting.

        This is true if the log has an event at `position` that is not queued for shared decoding.
        """
        is_coming = bool(self._new) and self._new[0].event.position <= position
        return self.log.position >= position and not is_coming

    async def more(self, position: int, seconds_max: float) -> None:
        """Wait until an event may be available at `position`, for at most `seconds_max`."""
        if self.has_more(position):
            return
        self.stay_awake()
        future = asyncio.get_running_loop().create_future()
        self._waiting.add(future)
        try:
            await asyncio.wait((future,), timeout=seconds_max)
        finally:
            self._waiting.discard(future)

    async def throttle(self, worked: float) -> None:
        """Sleep after a lagging reader has spent `worked` seconds reading and decoding the event log.

        The pause limits all such readers together to the fraction `LOOP_SHARE` of the event loop's time.
        """
        if self.log.is_remote:
            worked = min(worked, STEP_SECONDS)  # the rest was spent waiting for other nodes
        self.reading += 1
        try:
            await asyncio.sleep(min(worked * (self.reading / LOOP_SHARE - 1), PAUSE_SECONDS_MAX))
        finally:
            self.reading -= 1

    def pause(self) -> None:
        """Suspend the running decoder for one event loop iteration if it has exceeded its time slice."""
        if time.monotonic() - self.step_began > SLICE_SECONDS:
            pending = waiting.Pending()
            asyncio.get_running_loop().call_soon(pending.finish)
            waiting.wait(pending)
            self.step_began = time.monotonic()

    # ── Cache of recent transactions ─────────────────────────────────────────────────────────────────────────────────

    def latest(self, position: int, before_images: bool, is_net: bool = False) -> list[Part]:
        """Return a batch of cached transactions starting at `position`.

        Return [] if the position is not cached, or if `before_images` or `is_net` asks for what the cache lacks.
        """
        parts = self._parts
        if not parts or position < parts[0].position or position > parts[-1].position:
            return []
        if before_images and self._decoder is not None and not self._decoder.before_images:
            return []
        found, size = [], 0
        for place in range(position - parts[0].position, len(parts)):  # indexing a deque is fast near its ends
            part = parts[place]
            if is_net and part.is_logged:
                break
            found.append(part)
            size += part.size_bytes
            if size > BATCH_BYTES_MAX:
                break
        return found

    def _appended(self, located: list[LocatedEvent]) -> None:
        if len(self._new) > QUEUED_MAX:
            self._abandon()
        self._new.extend(located)
        if not self._is_dispatching:
            self._is_dispatching = True
            asyncio.get_running_loop().call_later(INTERVAL_SECONDS, self._dispatch)

    def _dispatch(self) -> None:
        """Decode new events for up to `STEP_SECONDS`, then wake the waiting readers."""
        oldest = self._parts[0].position if self._parts else 0
        if not any(reader.is_at_end and reader.position >= oldest for reader in self.readers):
            self._abandon()
        waiting.start(self._decode_new, self._dispatched)

    def _decode_new(self) -> None:
        self.step_began = time.monotonic()
        deadline = self.step_began + STEP_SECONDS
        while self._new and time.monotonic() < deadline:
            self._decode_next()

    def _dispatched(self, _: None, error: BaseException | None) -> None:
        if error is not None:
            self._abandon()  # Each reader decodes for itself, and so only those that need the failed read fail.
        self._is_dispatching = bool(self._new)
        if self._is_dispatching:
            asyncio.get_running_loop().call_soon(self._dispatch)
        futures, self._waiting = self._waiting, set()
        for future in futures:
            if not future.done():
                future.set_result(None)
        if error is not None and not isinstance(error, HistoryRemoved | waiting.ReadFailed | SqlError):
            raise error

    def _decode_next(self) -> None:
        """Move the first queued event to the cache. It stays queued while the decoder waits, for `has_more`."""
        new = self._new
        located = new[0]
        event = located.event
        if len(event.writes) > WRITES_MAX:
            new.popleft()
            self._forget()
            return
        if self._parts and event.position != self._parts[-1].position + 1:
            self._forget()  # the events in between bypassed the cache
        decoder, reset_count = self._decoder, self._reset_count
        if decoder is None:
            decoder = self._new_decoder(event.commit_ts - 1)
            decoder.expect(lambda: (each.event for each in new))
        part = decoder.decode(located)
        if reset_count != self._reset_count:
            return  # readers have come or gone while it waited or was preempted
        self._decoder = decoder
        new.popleft()
        if part is None:
            self._forget()
            return
        self._parts.append(part)
        self._bytes += part.size_bytes
        while self._bytes > BYTES_MAX or len(self._parts) > PARTS_MAX:
            self._bytes -= self._parts.popleft().size_bytes

    def _abandon(self) -> None:
        """Clear the cache and the queue."""
        self._forget()
        self._new.clear()

    def _new_decoder(self, commit_ts: int) -> Decoder:
        """Create a decoder that covers the tables and before-images needed by all readers."""
        before_images = any(reader.before_images for reader in self.readers)
        chosen = [reader.tables for reader in self.readers if reader.tables is not None]
        tables = frozenset[TableName]().union(*chosen) if len(chosen) == len(self.readers) else None
        return Decoder(self.view, commit_ts, before_images=before_images, tables=tables, pause=self.pause)

    def _forget(self) -> None:
        """Clear the cache and the shared decoder. Readers that need these transactions read the event log."""
        self._parts.clear()
        self._bytes = 0
        self._decoder = None
        self._reset_count += 1


class ChangeReader:
    """One change stream consumer's reader of the journal. Call `next` to read transactions and `close` when done.

    Attributes:
        position: Position of the next transaction, or of the large transaction in progress.
        database: OID of the database whose changes it receives, or None for all.
        before_images: Whether updates include the complete old row.
        tables: The tables whose changes it needs, or None for all. It may also receive changes to other tables.
        is_at_end: True if the reader has recently caught up with the journal.
        is_net: See `Decoder`. Set it before the first read.
    """

    def __init__(
        self,
        tail: JournalTailer,
        position: int,
        database: int | None,
        before_images: bool,
        tables: frozenset[TableName] | None = None,
    ) -> None:
        self._tail = tail
        self.database = database
        self.position = position
        self.before_images = before_images
        self.tables = tables
        self.is_at_end = self.is_net = False
        self._decoder: Decoder | None = None
        self._place: RecordBoundary | None = None  # after the last record that is completely decoded
        self._records: deque[LocatedRecord] = deque()  # the records that follow it, as far as they have been read
        self._large: Iterator[Part | None] | None = None
        self._batch: list[Part] = []

    @property
    def held_bytes(self) -> int:
        """Estimate the memory of the last result of `next`, which a stalled consumer still holds."""
        return sum(part.size_bytes for part in self._batch)

    @property
    def is_inside_large(self) -> bool:
        """Check whether `next` has started, but not finished, a large transaction that it returns in several chunks."""
        return self._large is not None

    def skip_to(self, position: int) -> None:
        """Continue at `position`, because the consumer received the transactions before it by other means."""
        self.position = position
        self._decoder = self._place = None
        self._records.clear()

    def close(self) -> None:
        """Unregister this change stream reader and release its decoder."""
        self._tail.leave(self)
        self._large = self._decoder = None
        self._batch = []

    async def next(self, seconds_max: float) -> list[Part]:
        """Return the next transactions, or the next chunk of a large one, filtered to this reader's database.

        An empty list does not end the stream: nothing was committed within `seconds_max`, or decoding has no output
        yet.

        Raises:
            IndexError: The position is no longer retained.
            HistoryRemoved: The before-images of the next changes have been garbage-collected.
            ReadFailed: No journal member or storage node has answered.
        """
        database = self.database
        self._batch = [part if database is None else part.of(database) for part in await self._next(seconds_max)]
        self._tail.streamed_bytes += sum([part.row_bytes or part.size_bytes for part in self._batch if part.changes])
        return self._batch

    async def _next(self, seconds_max: float) -> list[Part]:
        """Return the next transactions, or the next part of a large one.

        The list is empty if nothing was committed within `seconds_max`, or if a time slice ended without output.

        Raises:
            IndexError: The position is no longer retained.
            HistoryRemoved: The before-images of the next changes have been garbage-collected.
        """
        tail = self._tail
        if self._large is None:
            parts = tail.latest(self.position, self.before_images, self.is_net)
            if not parts and not tail.has_more(self.position):
                self.is_at_end = True
                await tail.more(self.position, seconds_max)
                parts = tail.latest(self.position, self.before_images, self.is_net)
                if not parts and not tail.has_more(self.position):
                    return parts
            if parts:
                self.is_at_end = True
                self.skip_to(parts[-1].position + 1)
                return parts
        return await self._read()

    async def _read(self) -> list[Part]:
        """Read and decode from the event log for one time slice, then yield to the event loop."""
        tail = self._tail
        began = tail.step_began = time.monotonic()
        parts = await waiting.call(self._read_large if self._large is not None else self._read_some)
        await tail.throttle(time.monotonic() - began)
        return parts

    def _read_some(self) -> list[Part]:
        log, records = self._tail.log, self._records
        if not records:
            records += next_records(log, self.position, self._place, READ_BYTES)
        deadline = time.monotonic() + STEP_SECONDS
        parts: list[Part] = []
        size_bytes = 0
        while records:
            for located in records[0].events():
                event = located.event
                if event.position < self.position:
                    continue
                if size_bytes > BYTES_PER_PART:  # One record can hold many transactions.
                    return parts
                if self._decoder is None:
                    self._decoder = Decoder(
                        self._tail.view, event.commit_ts - 1, before_images=self.before_images, tables=self.tables,
                        is_net=self.is_net, pause=self._tail.pause,
                    )  # fmt: skip
                    self._decoder.expect(lambda: (each.event for found in records for each in found.events()))
                if event.more or len(event.writes) > WRITES_MAX or (part := self._decoder.decode(located)) is None:
                    read = parts_of(log, event.position, self._place) if event.more else partial(iter, (located,))
                    self._large = self._decoder.decode_large(read)
                    return parts
                parts.append(part)
                size_bytes += part.size_bytes
                self.position = event.position + 1
            self._place = records.popleft().place
            if time.monotonic() > deadline:
                break
        return parts

    def _read_large(self) -> list[Part]:
        assert self._large is not None
        part = next(self._large)
        if part is None:
            return []
        if not part.more:
            if not self._records[0].is_complete:  # look the next event up, instead of reading all parts once more
                self._place = None
                self._records.clear()
            self._large = None
            self.position = part.position + 1
        return [part]


def parts_of(log: ReadableLog, position: int, before: RecordBoundary | None) -> Callable[[], Iterator[LocatedEvent]]:
    """Return a function that iterates over the log records of the event at `position`, from the first on each call.

    Args:
        before: A record boundary at or before the event, from which to read, or None to look the position up.
    """

    def read() -> Iterator[LocatedEvent]:
        for found in log.records(position, before):
            for located in found.events():
                if located.event.position == position:
                    yield located
                    if not located.event.more:
                        return

    return read
