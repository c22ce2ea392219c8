"""Tells gateways which commits are in flight at their member (`journal.reads.in_flight`).

gateway ── BARRIER_BY_KEY ──▶ member   the reply has the keys of the entries that the gateway does not know yet
        ── FINISHED ────────▶          the reply has their snapshots, as soon as the first is known
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from journal.callbacks import result_of
from journal.channel import Channel, Endpoint, Reply
from journal.event import Verdict
from journal.reads.in_flight import ENTRIES_MAX, Entry, InFlight, ReadCallback
from journal.remote.commits import LEADER_SECONDS_MAX, RETRY_SECONDS
from journal.remote.messages import BARRIER_BY_KEY, FINISHED, Confirmed

if TYPE_CHECKING:
    from journal.adjudication.state_machine import Frontier
    from journal.runtime.lifecycle import Lifetime
    from journal.runtime.replica import Replica


class InFlightServer:
    """The member's side. `confirmed` builds the reply to a barrier that has ended with a refusal or None."""

    def __init__(self, replica: Replica, endpoint: Endpoint, confirmed: Callable[[Verdict | None], Confirmed]) -> None:
        self._replica = replica
        self._confirmed = confirmed
        self._reported: dict[int, Entry] = {}  # by number, oldest first
        endpoint.serve(BARRIER_BY_KEY, self._on_barrier)
        endpoint.serve(FINISHED, self._on_finished)

    def _on_barrier(self, channel: Channel, known: int, reply: Reply) -> None:
        """Confirm a read, and add the keys of the entries in flight after number `known`, which the gateway has."""
        accepted: list[Entry] = []

        def done(refusal: Verdict | None) -> None:
            answer = self._confirmed(refusal)

            # The entry may have been applied since it was accepted. The position in the answer then covers it.
            last = accepted[0] if accepted else None
            if last is not None and last.snapshot is None:
                new = [each for each in last.owner.entries if known < each.number <= last.number]
                answer.last, answer.keys = last.number, [key for each in new for key in each.keys]

                # The gateway will ask for its snapshot, possibly after it has left the entries in flight.
                self._reported[last.number] = last
                if len(self._reported) > 4 * ENTRIES_MAX:
                    del self._reported[next(iter(self._reported))]
            reply(answer)

        self._replica.reads.barrier(done, accept=accepted.append)

    def _on_finished(self, channel: Channel, numbers: list[int], reply: Reply) -> None:
        """Reply with the snapshots of the leading entries that have finished, as soon as the first has.

        An empty list tells the gateway that this member cannot say: the entry is forgotten, inexact or too slow.
        """
        entries = [self._reported.get(number) for number in numbers]

        def done(_: Verdict | None) -> None:
            snapshots = []

            # The gateway finishes its entries in order, so the list ends at the first without an exact snapshot.
            for entry in entries:
                if entry is None or entry.snapshot is None or not entry.is_exact:
                    break
                snapshots.append(entry.snapshot)
            reply((snapshots, self._replica.frontier.position))

        if entries and entries[0] is not None:
            entries[0].owner.wait(entries[0], done)
        else:
            done(None)


class _Client(Protocol):
    """The parts of `journal.remote.client.JournalClient` that a copy uses."""

    lifetime: Lifetime

    @property
    def frontier(self) -> Frontier: ...

    async def reaches(self, position: int, channel: Channel) -> bool: ...

    def barrier(self, callback: ReadCallback) -> None: ...


class InFlightMirror:
    """The gateway's side, for one channel.

    Attributes:
        known: The member's number of the last entry whose keys have arrived.
        is_lost: Whether the member has failed to report an entry's snapshot. The copy then takes no more replies.
    """

    def __init__(self, client: _Client, channel: Channel) -> None:
        self._client = client
        self._in_flight = InFlight(client.lifetime.loop, lambda: 2 * LEADER_SECONDS_MAX)
        self.channel = channel
        self.known = 0
        self.is_lost = False

    def take(self, reply: Confirmed) -> Entry | None:
        """Add the keys in a barrier's reply. Return the last entry in flight, or None if the readers need none."""
        entries = self._in_flight.entries

        # All new keys form one entry here. `_follow` runs for as long as there are entries, and starts after this call.
        if reply.last > self.known:
            if not entries:
                self._client.lifetime.spawn(self._follow())
            self._in_flight.add(reply.last, reply.keys)
            self.known = reply.last
        return entries[-1] if reply.last and entries else None

    async def _follow(self) -> None:
        """Finish the entries as the member reports their snapshots, or by a barrier if it stops doing so."""
        client, in_flight = self._client, self._in_flight
        with contextlib.suppress(ConnectionError):  # handled below, like any other loss
            while 0 < len(in_flight.entries) <= ENTRIES_MAX:
                snapshots, position = await self.channel.call(FINISHED, [each.source for each in in_flight.entries])

                # Readers may use a snapshot only when this node has its events.
                if not (snapshots and await client.reaches(position, self.channel)):
                    break
                for snapshot in snapshots:
                    in_flight.finish(snapshot)

        # Any entries that are left have no exact snapshot. The state after a new barrier includes those that committed.
        self.is_lost = bool(in_flight.entries)
        while in_flight.entries and client.lifetime.running:
            if await result_of(client.barrier) is None:
                in_flight.finish_all(client.frontier.commit_ts, is_exact=False)
            else:
                await asyncio.sleep(RETRY_SECONDS)
