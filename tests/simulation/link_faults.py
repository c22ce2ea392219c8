"""Faults that degrade links without cutting them for good: delay, loss, low bandwidth and flapping.

Each function returns a `LinkFault`, which begins on the given directions and returns the function that ends it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence

from tests.simulation.cluster import Cluster

Ways = Sequence[tuple[str, str]]
"""Directions of links, as (source, target)."""
Undo = Callable[[], None]
LinkFault = Callable[[Cluster, Ways], Undo]


def _setting(attribute: str, value: float, normal: float) -> LinkFault:
    def assign(cluster: Cluster, ways: Ways, value: float) -> None:
        for way in ways:
            setattr(cluster.network.link(*way), attribute, value)

    def begin(cluster: Cluster, ways: Ways) -> Undo:
        assign(cluster, ways, value)
        return lambda: assign(cluster, ways, normal)

    return begin


def delay(seconds: float) -> LinkFault:
    """Add a one-way delay."""
    return _setting("added_seconds", seconds, 0.0)


def loss(share: float) -> LinkFault:
    """Lose a share of the packets."""
    return _setting("loss", share, 0.0)


def bandwidth(bytes_per_second: float) -> LinkFault:
    """Limit the bandwidth. Data that is in flight at the end stays late, but no longer delays other connections."""

    def begin(cluster: Cluster, ways: Ways) -> Undo:
        restore = _setting("bytes_per_second", bytes_per_second, math.inf)(cluster, ways)

        def undo() -> None:
            restore()
            for way in ways:
                cluster.network.link(*way).busy_until = 0.0

        return undo

    return begin


def silence(*, resets: bool = False) -> LinkFault:
    """Drop all packets. The connections stay open unless the fault `resets` them."""

    def begin(cluster: Cluster, ways: Ways) -> Undo:
        for way in ways:
            cluster.network.block(*way)
            if resets:
                cluster.network.cut_between(*way, "the link is down")

        def end() -> None:
            for way in ways:
                cluster.network.unblock(*way)

        return end

    return begin


def stages(*steps: tuple[LinkFault, float], repeats: bool = False) -> LinkFault:
    """Apply each (fault, seconds) in turn. The last one stays, unless the sequence `repeats`."""

    def begin(cluster: Cluster, ways: Ways) -> Undo:
        timer: asyncio.TimerHandle | None = None
        undo: Undo = lambda: None  # noqa: E731 - each step replaces it

        def advance(number: int) -> None:
            nonlocal timer, undo
            undo()
            fault, seconds = steps[number % len(steps)]
            undo = fault(cluster, ways)
            if repeats or number + 1 < len(steps):
                timer = cluster.loop.call_later(seconds, advance, number + 1, context=cluster.context)

        def end() -> None:
            if timer is not None:
                timer.cancel()
            undo()

        advance(0)
        return end

    return begin


def flapping(down_seconds: float, up_seconds: float, *, resets: bool = False) -> LinkFault:
    """Alternate between silence and a healthy link."""
    return stages((silence(resets=resets), down_seconds), (delay(0.0), up_seconds), repeats=True)
