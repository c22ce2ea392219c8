"""Followers of the journal at this node: what was committed, decoded once for all who are at its end.

    event log ──append──▶ Tail: decodes what is new, every few milliseconds, if somebody follows ──▶ the latest Parts ──▶ Followers at the end
        └────────────────────────────── read again, by each follower that is behind ──────────────────────────────▶ a Follower

A follower at the end costs its share of encoding and sending. One that is behind reads the event log at its own pace, and all of these together
take at most `LOOP_SHARE` of the event loop's time. One that does not read costs nothing: nobody keeps anything for it.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator

from frontend.stream.changes import Part, TableName
from frontend.stream.decoder import Decoder
from journal.log.event_log import EventLog, Located, Place
from storage.view import View

INTERVAL_SECONDS = 0.004
"""New transactions are handed out together: each hand-out costs as much as a transaction or two."""
PARTS_MAX = 5000
BYTES_MAX = 8 << 20
"""Of the latest transactions, decoded, in bytes of their events."""
HANDED_BYTES_MAX = 256 << 10
"""What a follower gets at once, and may hold while its consumer does not read."""
STEP_SECONDS = 0.002
LOOP_SHARE = 0.2
PAUSE_SECONDS_MAX = 0.1
READ_BYTES = 128 << 10
WRITES_MAX = 500
"""Events of more writes are decoded in steps, by each follower."""


class Tail:
    """Of one node.

    Args:
        log, view: this node's.
        stay_awake: has the journal apply at once what was committed, for a while (`journal.runtime.applier`).
    """

    def __init__(self, log: EventLog, view: View, stay_awake: Callable[[], None] = lambda: None) -> None:
        self.log = log
        self.view = view
        self.stay_awake = stay_awake
        self.followers: set[Follower] = set()
        self.reading = 0
        self._waiting: set[asyncio.Future[None]] = set()
        self._new: deque[Located] = deque()
        self._parts: deque[Part] = deque()
        self._bytes = 0
        self._decoder: Decoder | None = None
        self._timer: asyncio.Handle | None = None

    # ── those who follow ───────────────────────────────────────────────────────────────────────────────────────────

    def follow(
        self, position: int, database: int, *, before_images: bool = False, tables: frozenset[TableName] | None = None
    ) -> Follower:
        """A follower that gets everything from a position on.

        Args:
            database: OID of the one whose changes it wants.
            before_images: updates come with the whole row before.
            tables: the only ones whose changes it wants; None: all. It may get others', too.

        Raises:
            IndexError: the position is not retained.
        """
        if position < self.log.first_position:
            raise IndexError(f"position {position} is not retained; the oldest is {self.log.first_position}")
        follower = Follower(self, position, database, before_images, tables)
        self.followers.add(follower)
        decoder = self._decoder
        if decoder is not None and (decoder.tables is not None or decoder.before_images < before_images):
            self._forget()  # it leaves out what this one wants
        self.log.on_append = self._appended
        return follower

    def leave(self, follower: Follower) -> None:
        """It follows no more."""
        self.followers.discard(follower)
        if not self.followers:
            self.log.on_append = None
            self._forget()
            self._new.clear()

    def has_more(self, position: int) -> bool:
        """Whether there is something at a position that will not be handed out in a moment."""
        is_coming = bool(self._new) and self._new[0].event.position <= position
        return self.log.position >= position and not is_coming

    async def more(self, position: int, seconds_max: float) -> None:
        """Wait until there may be something at a position, or for so long."""
        if self.has_more(position):
            return
        self.stay_awake()
        future = asyncio.get_running_loop().create_future()
        self._waiting.add(future)
        try:
            await asyncio.wait((future,), timeout=seconds_max)
        finally:
            self._waiting.discard(future)

    async def rest(self, worked: float) -> None:
        """Who reads what lies behind, and has worked for so many seconds, lets others have the loop."""
        self.reading += 1
        try:
            await asyncio.sleep(min(worked * (self.reading / LOOP_SHARE - 1), PAUSE_SECONDS_MAX))
        finally:
            self.reading -= 1

    # ── the latest transactions ────────────────────────────────────────────────────────────────────────────────────

    def latest(self, position: int, before_images: bool) -> list[Part]:
        """Some transactions from a position on, if it is among the latest ones and they have what is asked for; else nothing."""
        parts = self._parts
        if not parts or position < parts[0].position or position > parts[-1].position:
            return []
        if before_images and self._decoder is not None and not self._decoder.before_images:
            return []
        found, size = [], 0
        for place in range(position - parts[0].position, len(parts)):  # a deque is quick to index near its ends
            part = parts[place]
            found.append(part)
            size += part.end_lsn - part.lsn
            if size > HANDED_BYTES_MAX:
                break
        return found

    def _appended(self, located: list[Located]) -> None:
        self._new.extend(located)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(INTERVAL_SECONDS, self._hand_out)

    def _hand_out(self) -> None:
        """Decode what is new, for some milliseconds, and wake those who wait."""
        self._timer = None
        new = self._new
        oldest = self._parts[0].position if self._parts else 0
        if not any(follower.is_at_end and follower.position >= oldest for follower in self.followers):
            self._forget()
            new.clear()
        deadline = time.monotonic() + STEP_SECONDS
        while new and time.monotonic() < deadline:
            self._decode(new.popleft())
        if new:
            self._timer = asyncio.get_running_loop().call_soon(self._hand_out)
        waiting, self._waiting = self._waiting, set()
        for future in waiting:
            if not future.done():
                future.set_result(None)

    def _decode(self, located: Located) -> None:
        event = located.event
        if len(event.writes) > WRITES_MAX:
            self._forget()
            return
        if self._parts and event.position != self._parts[-1].position + 1:
            self._forget()  # what lies between did not come this way
        if self._decoder is None:
            self._decoder = self._new_decoder(event.commit_ts - 1)
        self._parts.append(self._decoder.decode(located))
        self._bytes += located.end_lsn - located.lsn
        while self._bytes > BYTES_MAX or len(self._parts) > PARTS_MAX:
            oldest = self._parts.popleft()
            self._bytes -= oldest.end_lsn - oldest.lsn

    def _new_decoder(self, commit_ts: int) -> Decoder:
        """For all who follow."""
        before_images = any(follower.before_images for follower in self.followers)
        chosen = [follower.tables for follower in self.followers if follower.tables is not None]
        tables = frozenset[TableName]().union(*chosen) if len(chosen) == len(self.followers) else None
        return Decoder(self.view, commit_ts, before_images=before_images, tables=tables)

    def _forget(self) -> None:
        """Who wants these transactions reads them from the log."""
        self._parts.clear()
        self._bytes = 0
        self._decoder = None


class Follower:
    """One consumer's place in the journal. `next` gives what follows; `close` ends it.

    Attributes:
        position: of the next transaction, or of the large one under way.
        database, before_images, tables: see `Tail.follow`.
        is_at_end: whether it lately had everything that there was.
    """

    def __init__(
        self, tail: Tail, position: int, database: int, before_images: bool, tables: frozenset[TableName] | None = None
    ) -> None:
        self._tail = tail
        self.database = database
        self.position = position
        self.before_images = before_images
        self.tables = tables
        self.is_at_end = False
        self._decoder: Decoder | None = None
        self._place: Place | None = None
        self._large: Iterator[Part | None] | None = None

    @property
    def is_inside_large(self) -> bool:
        """Whether a large transaction has begun and not ended."""
        return self._large is not None

    def skip_to(self, position: int) -> None:
        """The consumer has got what lies between in another way."""
        self.position = position
        self._decoder = self._place = None

    def close(self) -> None:
        """It follows no more."""
        self._tail.leave(self)
        self._large = self._decoder = None

    async def next(self, seconds_max: float) -> list[Part]:
        """The next transactions, each with what it did in the follower's database; see `_next`."""
        database = self.database
        return [part.of(database) for part in await self._next(seconds_max)]

    async def _next(self, seconds_max: float) -> list[Part]:
        """The next transactions or parts of one; none where there was nothing for so long, or where reading on takes its time.

        Raises:
            IndexError: the position is not retained any more.
            HistoryRemoved: the rows before the next changes are not known any more.
        """
        tail = self._tail
        if self._large is None:
            parts = tail.latest(self.position, self.before_images)
            if not parts and not tail.has_more(self.position):
                self.is_at_end = True
                await tail.more(self.position, seconds_max)
                parts = tail.latest(self.position, self.before_images)
                if not parts and not tail.has_more(self.position):
                    return parts
            if parts:
                self.is_at_end = True
                self.position = parts[-1].position + 1
                self._decoder = self._place = None
                return parts
        return await self._read()

    async def _read(self) -> list[Part]:
        """Some milliseconds' work on what the event log has; then others have the loop."""
        tail = self._tail
        began = time.monotonic()
        parts = self._read_large() if self._large is not None else self._read_some(began + STEP_SECONDS)
        await tail.rest(time.monotonic() - began)
        return parts

    def _read_some(self, deadline: float) -> list[Part]:
        parts: list[Part] = []
        before = self._place
        for events, place in self._tail.log.located(self.position, self._place, read_bytes=READ_BYTES):
            for located in events:
                event = located.event
                if event.position < self.position:
                    continue
                if self._decoder is None:
                    self._decoder = Decoder(
                        self._tail.view, event.commit_ts - 1, before_images=self.before_images, tables=self.tables
                    )
                if event.more or len(event.writes) > WRITES_MAX:
                    self._place = before
                    self._large = self._decoder.decode_large(parts_of(self._tail.log, event.position, before))
                    return parts
                parts.append(self._decoder.decode(located))
                self.position = event.position + 1
            self._place = before = place
            if time.monotonic() > deadline:
                break
        return parts

    def _read_large(self) -> list[Part]:
        assert self._large is not None
        part = next(self._large)
        if part is None:
            return []
        if not part.more:
            self._large = None
            self.position = part.position + 1
        return [part]


def parts_of(log: EventLog, position: int, before: Place | None) -> Callable[[], Iterator[Located]]:
    """How `Decoder.decode_large` reads an event that lies behind a place."""

    def read() -> Iterator[Located]:
        for events, _ in log.located(position, before):
            for located in events:
                if located.event.position == position:
                    yield located
                    if not located.event.more:
                        return

    return read
