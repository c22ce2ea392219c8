"""The scrubber: reads everything that a node stores about once a day, so that damage is found while a copy is sound.

    a place is due, or an operator asks ──▶ its passes, in a thread ──▶ DIR/scrub.json ──▶ status, metrics

A *place* is the tables, the journal or the archive. The part of the node that owns it provides a *pass*: a blocking
generator that yields after each bounded piece of work, repairs what it can, and returns one message for each damage
that remains. The scrubber pauses at each yield for a multiple of the CPU time that the piece took. It reads one place
at a time, so all of them together use `CPU_SHARE` of a core.

A pass that raises an exception has not read its place. The status shows the error, and the pass is tried again.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Coroutine, Generator, Iterable
from concurrent.futures import CancelledError, Future, wait
from contextlib import closing
from pathlib import Path
from typing import Any, Literal, get_args

import msgspec
from msgspec.structs import replace

from journal.durable_files import replace_file
from journal.errors import BorealError

logger = logging.getLogger(__name__)

Place = Literal["tables", "journal", "archive"]
Pass = Generator[None, None, list[str]]

PLACES: tuple[Place, ...] = get_args(Place)
FILE = "scrub.json"
CPU_SHARE = 0.015
REQUESTED_CPU_SHARE = 0.5
"""The share of a core for a pass that an operator is waiting for."""
PERIOD_SECONDS = 86_400.0
RETRY_SECONDS = 600.0
"""The time after which a place is read again if damage has remained, or if its pass has failed.

It doubles each time, because a loss in the archive remains for weeks, and each pass downloads everything.
"""
START_SECONDS = 10.0
"""The time after a start in which the node warms its caches, and only a request begins a pass."""
CHECK_SECONDS = 60.0
PAUSE_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 2.0
"""How long a node that stops waits for a pass to yield. One that waits for a bucket must not delay it further."""
MESSAGES_MAX = 20
_POLL_SECONDS = 0.05


class PlaceStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the scrubber knows about one place.

    Attributes:
        read_at: When the last complete pass ended, in seconds since the Unix epoch. 0 if there has been none.
        damage: What that pass could not repair.
        error: Why the latest pass could not finish, or "".
        is_reading: Whether a pass is running or has been requested.
    """

    place: Place
    read_at: float = 0.0
    damage: tuple[str, ...] = ()
    error: str = ""
    is_reading: bool = False


def load_places(directory: Path) -> dict[Place, PlaceStatus]:
    """Return what the scrubber has recorded in a data directory."""
    try:
        return {
            each.place: each for each in msgspec.json.decode((directory / FILE).read_bytes(), type=list[PlaceStatus])
        }
    except OSError, ValueError:  # every place is then due
        return {}


def save_places(directory: Path, places: Iterable[PlaceStatus]) -> None:
    """Store the result of `load_places`. Raises OSError."""
    replace_file(directory / FILE, msgspec.json.encode(list(places)))


def scrub_problems(places: Iterable[PlaceStatus]) -> list[str]:
    """Return a sentence for each damage that remains, and for each place that could not be read."""
    problems = []
    for each in places:
        problems += [f"Damage in the {each.place} has not been repaired: {message}" for message in each.damage]
        if each.error:
            problems.append(f"The scrub could not read the {each.place}: {each.error}")
    return problems


class Scrubber:
    """Schedules and paces the passes of one node. Its methods are for the event loop, except for `on_loop`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._passes: dict[Place, list[Callable[[], Pass]]] = {}
        self._places: dict[Place, PlaceStatus] = {}
        self._watched: dict[Place, Callable[[], list[str]]] = {}
        self._watched_counts: dict[Place, int] = {}  # at the end of the latest pass
        self._tried_at: dict[Place, float] = {}  # on the monotonic clock, in this process
        self._retry_seconds: dict[Place, float] = {}
        self._requested: set[Place] = set()
        self._reading: Place | None = None
        self._share = CPU_SHARE
        self._thread: threading.Thread | None = None
        self._is_closed = False
        self._changed = asyncio.Event()
        self._interrupt = threading.Event()

    def add(self, place: Place, read: Callable[[], Pass]) -> None:
        """Register a pass. A place may have several, and has been read in full when all of them have ended."""
        self._passes.setdefault(place, []).append(read)
        self._places.setdefault(place, load_places(self._directory).get(place, PlaceStatus(place)))

    def watch(self, place: Place, damage: Callable[[], list[str]]) -> None:
        """Add the damage that the owner of a place finds between two passes to the status."""
        self._watched[place] = damage

    @property
    def places(self) -> list[PlaceStatus]:
        """Return the state of each place that this node has."""
        busy = {self._reading, *self._requested}
        places = []
        for status in [self._places[each] for each in PLACES if each in self._places]:
            damage = dict.fromkeys([*status.damage, *self._watched.get(status.place, list)()])
            places.append(replace(status, damage=tuple(damage)[: MESSAGES_MAX + 1], is_reading=status.place in busy))
        return places

    def request(self, places: Iterable[Place] = PLACES) -> None:
        """Read those of these places that the node has, from their beginning, soon, and at `REQUESTED_CPU_SHARE`."""
        self._requested.update(each for each in places if each in self._passes)
        if self._requested:
            self._share = REQUESTED_CPU_SHARE  # a running pass is in the way
            self._interrupt.set()
            self._changed.set()

    def on_loop[Result](self, work: Coroutine[Any, Any, Result]) -> Generator[None, None, Result]:
        """Run a coroutine on the node's event loop, for a pass: `result = yield from scrubber.on_loop(work())`.

        The coroutine must pace itself. Its exception is raised in the pass, and it is canceled if the node stops.
        """
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            while not wait([future], _POLL_SECONDS).done:
                yield
            return future.result()
        finally:
            future.cancel()

    async def run(self) -> None:
        """Read the places that are due or requested, until the task is canceled."""
        self._loop = asyncio.get_running_loop()
        await self._sleep(START_SECONDS)
        while not self._is_closed:
            due = [each for each in PLACES if each in self._requested]
            due = due or sorted(filter(self._is_due, self._places), key=lambda each: self._places[each].read_at)
            if due:
                await self._scrub(due[0])
            else:
                await self._sleep(CHECK_SECONDS)

    async def close(self) -> None:
        """Make the running pass end at its next yield, and wait for that."""
        self._is_closed = True
        self._interrupt.set()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        while self._thread is not None and self._thread.is_alive() and time.monotonic() < deadline:  # noqa: ASYNC110 - the pass may need the event loop
            await asyncio.sleep(0.005)

    async def _sleep(self, seconds: float) -> None:
        timer = self._loop.call_later(seconds, self._changed.set)
        try:
            await self._changed.wait()
        finally:
            timer.cancel()
        self._changed.clear()

    def _is_due(self, place: Place) -> bool:
        known = self._places[place]
        is_troubled = bool(known.damage or known.error)
        if len(self._watched.get(place, list)()) < self._watched_counts.get(place, 0):
            return True  # damage that the pass has recorded has been repaired or removed since
        if place in self._tried_at:
            return time.monotonic() - self._tried_at[place] >= self._retry_seconds.get(place, PERIOD_SECONDS)
        # A time in the future comes from a wrong clock, and says nothing about the last pass.
        return is_troubled or not 0 <= time.time() - known.read_at < PERIOD_SECONDS

    async def _scrub(self, place: Place) -> None:
        self._share = REQUESTED_CPU_SHARE if self._requested else CPU_SHARE
        if place == "archive":
            self._share /= 2  # a bucket's client spends up to as much again in its own threads
        taken_requests = self._requested & {place}
        self._requested -= taken_requests
        self._reading = place

        # The interpreter would wait for a thread of the default executor when it exits.
        ended: Future[PlaceStatus | None] = Future()
        ended.set_running_or_notify_cancel()
        self._thread = threading.Thread(target=lambda: ended.set_result(self._read(place)), name="scrub", daemon=True)
        self._thread.start()
        status = await asyncio.wrap_future(ended)
        if self._is_closed:
            return
        if status is None:  # The journal stops before the scrubber does, for example on a removed member.
            self._requested |= taken_requests  # or the caller would take the place for read
            self._reading = None
            await self._sleep(CHECK_SECONDS)
            return

        for problem in scrub_problems([status]):
            logger.error("%s", problem)
        try:
            await asyncio.to_thread(save_places, self._directory, (self._places | {place: status}).values())
        except OSError as error:  # the disk may be full, and the only harm is an early pass after a restart
            logger.warning("could not record the scrub of the %s: %s", place, error)
        earlier_seconds = self._retry_seconds.pop(place, RETRY_SECONDS / 2)
        if status.damage or status.error:
            self._retry_seconds[place] = min(2 * earlier_seconds, PERIOD_SECONDS)
        self._watched_counts[place] = len(self._watched.get(place, list)())
        self._places[place], self._tried_at[place], self._reading = status, time.monotonic(), None

    def _read(self, place: Place) -> PlaceStatus | None:
        """Run the passes of a place in this thread, and return its new status, or None if one was canceled."""
        damage: list[str] = []
        try:
            for read in self._passes[place]:
                with closing(read()) as steps:
                    damage += self._run_paced(steps)
        except CancelledError:
            return None
        except Exception as error:
            if not isinstance(error, BorealError | OSError) and not self._is_closed:
                logger.exception("the scrub of the %s failed with an internal error", place)
            return replace(self._places[place], error=str(error) or type(error).__name__)
        if len(damage) > MESSAGES_MAX:
            damage[MESSAGES_MAX:] = [f"{len(damage) - MESSAGES_MAX} more"]
        return PlaceStatus(place, time.time(), tuple(damage))

    def _run_paced(self, steps: Pass) -> list[str]:
        paid_seconds = time.thread_time()
        while not self._is_closed:
            try:
                next(steps)
            except StopIteration as end:
                damage: list[str] = end.value
                return damage
            used_seconds = time.thread_time()
            pause_seconds = (used_seconds - paid_seconds) * (1 / self._share - 1)
            paid_seconds = used_seconds
            if self._interrupt.wait(min(pause_seconds, PAUSE_SECONDS_MAX)):
                self._interrupt.clear()
        raise BorealError("the node is stopping")
