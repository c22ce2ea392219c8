"""Copies of a range: one node lends a checkpoint of a storage view, and another fetches its files over a channel.

    BORROW(bounds) ──▶ checkpoint (hard links) ──▶ NEXT_PIECE … ──▶ files, each with its hash ──▶ RETURN

The receiver asks for each piece, and has at most `PIECES_IN_FLIGHT` requests open. The lender reads pieces as paced
background work. The copy is at the position that the view had when the checkpoint was made. It has all keys of the
lender's view, except that a member sends only the requested ones if those are a range of several.

The files are handled like those of a base snapshot
(`journal.feeds.base_transfer`), but always on the host's disk, because that is where RocksDB keeps them.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import shutil
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from contextvars import ContextVar
from functools import partial
from itertools import chain
from pathlib import Path

from rocksdict import WriteBatch

from journal.channel import Channel, Endpoint, Reply
from journal.errors import BorealError, CorruptData, NodeFatal
from journal.feeds.base_transfer import BasePiece, BaseWriter, read_base
from journal.runtime.host import SystemDisk
from journal.runtime.lifecycle import Lifetime
from storage import steps
from storage.base_snapshot import CACHE_BYTES, link_files
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.encoding.versions import SENTINEL, stored_between, write_batch
from storage.ranges.range_map import END_KEY, FIRST_KEY, read_nodes
from storage.ranges.read_requests import BORROW, NEXT_PIECE, RETURN, Offer
from storage.view import WRITE_BUFFER_BYTES, StorageView
from storage.view_files import ViewFiles, new_block_cache

LENT_MAX = 4
KEYS_PER_STEP = 1000
PIECES_IN_FLIGHT = 16
IDLE_SECONDS_MAX = 60.0
"""A checkpoint from which no piece is requested for this long is deleted."""
RESERVED_SHARE = 0.03
"""The share of a disk that a copy leaves free, so that the node's other storage views can still be written."""
WAIT_SECONDS_PER_STEP = 0.01
TURN_STEPS_MAX = 32

_steps_left = ContextVar("steps_left", default=0)
_END = BasePiece("", b"")

logger = logging.getLogger(__name__)


class RangeUnavailable(BorealError):
    """The other node has no copy of the range."""

    sqlstate = "55000"


class LenderBusy(RangeUnavailable):
    """The other node has a copy of the range, but is sending too many others."""

    sqlstate = "53400"


class _Loan:
    """The requests for the pieces of one checkpoint."""

    def __init__(self) -> None:
        self.requests: deque[Reply] = deque()
        self.changed = asyncio.Event()
        self.is_returned = False


class RangeLender:
    """Lends checkpoints of a node's storage views. The constructor deletes any that a killed node has left.

    Args:
        folder: Where to keep the checkpoints. It must be on the same file system as the views.
        find: Returns a storage view that covers the bounds, or None.
    """

    def __init__(
        self, endpoint: Endpoint, lifetime: Lifetime, folder: Path, find: Callable[[Bounds], StorageView | None]
    ) -> None:
        self._lifetime = lifetime
        self._folder = folder.absolute()
        self._find = find
        self._loans: dict[tuple[Channel, int], _Loan] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._count = 0
        shutil.rmtree(folder, ignore_errors=True)
        endpoint.serve(BORROW, self._borrow)
        endpoint.serve(NEXT_PIECE, self._next_piece)
        endpoint.serve(RETURN, lambda channel, number, _: self._end(channel, number))

    async def close(self) -> None:
        """End all transfers and delete their checkpoints."""
        self._find = lambda _: None
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _borrow(self, channel: Channel, bounds: Bounds, reply: Reply) -> None:
        view = self._find(bounds)
        if view is None:
            reply(Offer(refusal="has no copy of the range"))
        elif len(self._tasks) >= LENT_MAX:
            reply(Offer(refusal=f"is already sending {LENT_MAX} ranges", is_busy=True))
        else:
            number = self._count = self._count + 1
            self._tasks[number] = asyncio.ensure_future(self._lend(channel, number, view, bounds, reply))
            self._tasks[number].add_done_callback(lambda _: self._tasks.pop(number))

    def _next_piece(self, channel: Channel, number: int, reply: Reply) -> None:
        loan = self._loans.get((channel, number))
        if loan is None or len(loan.requests) >= PIECES_IN_FLIGHT:
            reply(None)
        else:
            loan.requests.append(reply)
            loan.changed.set()

    def _end(self, channel: Channel, number: int) -> None:
        if (loan := self._loans.get((channel, number))) is not None:
            loan.is_returned = True
            loan.changed.set()

    async def _lend(self, channel: Channel, number: int, view: StorageView, bounds: Bounds, reply: Reply) -> None:
        loan = self._loans[channel, number] = _Loan()
        loan.requests.append(reply)
        path, on_closed = self._folder / str(number), partial(self._end, number=number)
        channel.on_closed.append(on_closed)
        pieces = read_base(SystemDisk(), str(path))
        try:
            self._folder.mkdir(exist_ok=True)
            # A member that does not know the storage nodes yet may have indexes to derive, which need whole tables.
            is_part = view.bounds == ALL_KEYS and not bounds.covers(Bounds(FIRST_KEY, END_KEY))
            if is_part and read_nodes(view.store, view.snapshot):
                await self._export(view, bounds, path)
            else:
                await link_files(view, path)
            loan.requests.popleft()(Offer(number, sum(file.stat().st_size for file in path.iterdir())))
            while not (loan.is_returned or channel.is_closed):
                if loan.requests:
                    await background_turn(self._lifetime)
                    piece = next(pieces, _END)
                    loan.requests.popleft()(piece)
                else:
                    loan.changed.clear()
                    async with asyncio.timeout(IDLE_SECONDS_MAX):
                        await loan.changed.wait()
        except (OSError, NodeFatal) as error:  # includes the timeout, and a view that was closed in the meantime
            logger.warning("could not send %s to %s: %r", view.path, channel.name, error)
        finally:
            del self._loans[channel, number]
            channel.on_closed.remove(on_closed)
            for unanswered in loan.requests:
                unanswered(None)
            pieces.close()
            shutil.rmtree(path, ignore_errors=True)

    async def _export(self, view: StorageView, bounds: Bounds, path: Path) -> None:
        """Make `path` a closed view whose files have only these keys. A compaction would read all the others too."""
        links = path.with_suffix(".links")
        try:
            await link_files(view, links)
            with (
                closing(StorageView(links, cache_bytes=CACHE_BYTES, defers_moves=True)) as source,
                closing(ViewFiles(path, new_block_cache(CACHE_BYTES), WRITE_BUFFER_BYTES)) as target,
            ):
                for _ in _copy_range(source, bounds, target):
                    require_room(path, target.memtable_bytes)
                    await background_turn(self._lifetime)
        finally:
            shutil.rmtree(links, ignore_errors=True)


def _copy_range(source: StorageView, bounds: Bounds, target: ViewFiles) -> Iterator[None]:
    database = source.written_database()
    database.set_options({"disable_auto_compactions": "true"})
    yield from source.trim(*bounds)
    stored = chain(stored_between(database, b"", SENTINEL), database.items(from_key=SENTINEL))
    for pairs in steps.split(stored, KEYS_PER_STEP):
        batch = WriteBatch(raw_mode=True)
        for key, value in pairs:
            batch.put(key, value)
        write_batch(target.database, batch)
        yield
    target.flush(wait=True)


async def background_turn(lifetime: Lifetime) -> None:
    """Wait until the caller may do one step of background work, which should take one or two milliseconds.

    A task that had to wait long gets several steps in a row. A bulk load makes each iteration of the event loop long,
    and would otherwise starve the copies that make room for it.
    """
    if steps_left := _steps_left.get():
        _steps_left.set(steps_left - 1)
        return
    turn, began = asyncio.Event(), lifetime.loop.time()
    lifetime.in_background(turn.set)
    await turn.wait()
    _steps_left.set(min(int((lifetime.loop.time() - began) / WAIT_SECONDS_PER_STEP), TURN_STEPS_MAX))


def room_bytes(folder: Path) -> int:
    """Return the free space on the disk of `folder` beyond its reserve. It is negative if the reserve is in use."""
    total, _, free = shutil.disk_usage(folder)
    return free - min(int(RESERVED_SHARE * total), 1 << 30)


def require_room(folder: Path, size_bytes: int = 0) -> None:
    """Raise OSError (ENOSPC) unless the disk of `folder` has room for this many bytes beyond its reserve."""
    if room_bytes(folder) < size_bytes:
        _, _, free = shutil.disk_usage(folder)
        raise OSError(errno.ENOSPC, f"{folder} has {free >> 20} MB free, too little for a copy of a range")


async def fetch_range(channel: Channel, bounds: Bounds, path: Path) -> None:
    """Fetch a copy of a storage view that covers `bounds` into the new directory `path`, and make it durable.

    Open it with `StorageView(path, bounds=bounds)`. After an error, the directory does not exist.

    Raises:
        RangeUnavailable: The other node has no such view, or is busy (`LenderBusy`).
        ConnectionError: The channel was closed, or the other node gave up.
        CorruptData: A file has an invalid name or the wrong hash.
        OSError: The files cannot be written, for example because the disk would be full.
    """
    offer = await channel.call(BORROW, bounds)
    if offer.refusal:
        raise (LenderBusy if offer.is_busy else RangeUnavailable)(f"{channel.name} {offer.refusal}")
    arrived: asyncio.Queue[BasePiece | None] = asyncio.Queue()
    try:
        with closing(BaseWriter(SystemDisk(), str(path))) as writer:
            for _ in range(PIECES_IN_FLIGHT):
                channel.request(NEXT_PIECE, offer.number, arrived.put_nowait)
            remaining_bytes = offer.size_bytes
            while (piece := await arrived.get()) != _END:
                if piece is None:
                    raise ConnectionError(f"{channel.name} stopped sending the range")
                require_room(path, remaining_bytes)
                writer.write(piece)
                remaining_bytes -= len(piece.data)
                channel.request(NEXT_PIECE, offer.number, arrived.put_nowait)
                await asyncio.sleep(0)
            writer.finish()
            if remaining_bytes:
                raise CorruptData(f"the copy from {channel.name} does not have the announced size")
    except BaseException:
        shutil.rmtree(path, ignore_errors=True)
        raise
    finally:
        channel.send(RETURN, offer.number)
