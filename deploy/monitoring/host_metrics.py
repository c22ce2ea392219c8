"""The gauges that the parent process of a gateway host adds to the metrics of its gateways."""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Protocol


class Pool(Protocol):
    """The gateways of a host (`deploy.service.gateway_pool`)."""

    count_max: int

    @property
    def gateways(self) -> Sized: ...

    @property
    def load(self) -> float: ...


HOST_METRICS: dict[str, tuple[str, Callable[[Pool], float]]] = {
    "boreal_gateways": ("Gateway processes on this host.", lambda pool: len(pool.gateways)),
    "boreal_gateways_max": ("Gateway processes that this host may have.", lambda pool: pool.count_max),
    "boreal_gateway_load": (
        "Share, from 0 to 1, of the capacity of `boreal_gateways_max` gateways that is in use. Add a host when the "
        "average of a region's hosts stays above 0.7.",
        lambda pool: pool.load,
    ),
}
"""The description and the value of each gauge, by name."""
