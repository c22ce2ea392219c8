"""Connects a host's `Metering` and `Ledger` with those of the other hosts."""

from __future__ import annotations

import asyncio

from deploy.control.fleet.links import Links, Unavailable
from deploy.control.fleet.state import State
from deploy.control.service.bills import Batch
from deploy.control.service.metering import Metering, Use
from journal.channel import Kind

GATHER_SECONDS_MAX = 10.0
_USES = Kind[tuple[str, dict[str, Use]], None]("uses")
_BATCHES = Kind[bool, list[Batch]]("batches")


def exchange_usage(state: State, links: Links, metering: Metering) -> None:
    """Start the exchange."""

    def forget_silent() -> None:
        for name in metering.others.keys() - links.present.keys():
            del metering.others[name]

    async def own_batches(_: bool) -> list[Batch]:
        return metering.ledger.batches()

    async def gather() -> tuple[list[Batch], list[str]]:
        batches, silent = list[Batch](), []

        async def ask(name: str) -> None:
            try:
                batches.extend(await asyncio.wait_for(links.call(name, _BATCHES, True), GATHER_SECONDS_MAX))
            except Unavailable, TimeoutError:
                silent.append(name)

        await asyncio.gather(*map(ask, state.hosts))
        return batches, silent

    metering.publish = lambda uses: links.broadcast(_USES, (links.name, uses))
    metering.ledger.gather = gather
    metering.ledger.has_silent_hosts = lambda: not state.hosts.keys() <= links.present.keys()
    links.endpoint.serve(_USES, lambda _, report, __: metering.receive(*report))
    links.serve(_BATCHES, own_batches)
    links.on_change.append(forget_silent)
