"""Tests of concurrent read index requests to the leader: which reads a reply releases, and how many may be in flight.

Method: the follower side of `ReadBarriers` alone, with the test supplying the leader's replies.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any

from journal.event import Verdict
from journal.raft.messages import ReadAnswer, ReadRequest, SideMessage
from journal.raft.replication import Timing
from journal.reads.barriers import OUTSTANDING_MAX, SPACING_SECONDS, ReadBarriers
from journal.runtime.host import SystemClock
from tests.simulation.loop import SimulatedLoop

LATER = 4 * SPACING_SECONDS


class FakeConsensus:
    """A fake consensus of a follower that knows its leader."""

    is_leader = False
    leader_name = "leader"
    timing = Timing(0.1, 0.6, 1.2)
    holders = announced = None
    silence_seconds = 0.0


class Reader:
    """A follower that has applied the Raft log up to index `applied`."""

    def __init__(self) -> None:
        self.questions: list[int] = []
        self.passed: dict[str, Verdict | None] = {}
        self.applied = 100
        self.barriers = ReadBarriers(
            asyncio.get_running_loop(),
            SystemClock(),
            FakeConsensus(),  # type: ignore[arg-type]
            self._post,
            leased_index=lambda: 0,
            in_flight=lambda term, index: None,
            nearby_holder=lambda: None,
            has_applied=lambda term, index: index <= self.applied,
            is_catching_up=bool,
            wake=lambda: None,
            timeout_seconds=1.0,
        )

    def _post(self, name: str, message: SideMessage) -> bool:
        assert isinstance(message, ReadRequest)
        self.questions.append(message.number)
        return True

    def read(self, who: str) -> None:
        self.barriers.request(lambda verdict: self.passed.update({who: verdict}))

    async def answer(self, question: int, index: int = 100, refused: str = "") -> set[str]:
        """Deliver the leader's reply to request number `question`, and return the reads that it releases."""
        before = set(self.passed)
        self.barriers.on_response(ReadAnswer(self.questions[question], index, refused))
        await asyncio.sleep(0)
        return set(self.passed) - before


def in_a_loop(test: Callable[[Reader], Coroutine[Any, Any, None]]) -> None:
    """Run `test` in virtual time, so that its timing does not depend on the machine."""

    async def main() -> None:
        await test(Reader())

    SimulatedLoop().run_until_complete(main())


def test_a_read_does_not_wait_for_the_answer_to_another() -> None:
    async def test(reader: Reader) -> None:
        reader.read("a")
        assert len(reader.questions) == 1
        reader.read("b")
        reader.read("c")
        assert len(reader.questions) == 1  # the later reads share one request
        await asyncio.sleep(LATER)
        assert len(reader.questions) == 2
        assert await reader.answer(0) == {"a"}
        assert await reader.answer(1) == {"b", "c"}

    in_a_loop(test)


def test_reply_releases_reads_of_the_same_and_earlier_requests() -> None:
    async def test(reader: Reader) -> None:
        for who in "abc":
            reader.read(who)
            await asyncio.sleep(LATER)
        assert len(reader.questions) == 3
        assert await reader.answer(1) == {"a", "b"}
        assert await reader.answer(0) == set()  # a late reply, older than c's request
        assert await reader.answer(2, refused="not the leader") == set()
        assert await reader.answer(2, index=101) == set()
        reader.applied = 101
        reader.barriers.progressed()
        await asyncio.sleep(0)
        assert set(reader.passed) == {"a", "b", "c"}
        assert not reader.barriers.busy

    in_a_loop(test)


def test_requests_in_flight_are_bounded() -> None:
    async def test(reader: Reader) -> None:
        count = OUTSTANDING_MAX + 5
        for number in range(count):
            reader.read(f"{number}")
            await asyncio.sleep(2 * SPACING_SECONDS)
        assert len(reader.questions) == OUTSTANDING_MAX
        await reader.answer(0)
        await asyncio.sleep(LATER)
        assert len(reader.questions) == OUTSTANDING_MAX + 1
        await reader.answer(OUTSTANDING_MAX)
        assert len(reader.passed) == count

    in_a_loop(test)


def test_request_numbers_are_not_reused_after_a_restart() -> None:
    async def test(reader: Reader) -> None:
        reader.read("a")
        time.sleep(0.002)  # noqa: ASYNC251 - numbers are of the host's clock
        later = Reader()
        later.read("b")
        assert later.questions[0] > reader.questions[0] + 1000

    in_a_loop(test)
