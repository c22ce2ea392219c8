"""What a running node says of itself for a bundle: all that only the process knows."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import msgspec

from deploy.config import Config
from deploy.monitoring.status import NodeStatus

if TYPE_CHECKING:
    from prometheus_client.registry import Collector

FRAMES_MAX = 20


class Picture(msgspec.Struct):
    """Of one moment.

    Attributes:
        settings: those that it runs with.
        metrics: as `GET /metrics` has them.
        tasks: what waits in its event loop, and where.
    """

    status: NodeStatus
    settings: dict[str, Any]
    metrics: str
    tasks: str


def take_picture(status: NodeStatus, config: Config, metrics: Collector) -> Picture:
    """Of a node, in its event loop."""
    from prometheus_client import CollectorRegistry, generate_latest  # who reads a picture needs none of this

    registry = CollectorRegistry()
    registry.register(metrics)
    return Picture(status, shown_settings(config), generate_latest(registry).decode(), "\n".join(_tasks()))


def shown_settings(config: Config) -> dict[str, Any]:
    """All settings. They name the files in which secrets are, and hold none."""
    found: dict[str, Any] = msgspec.to_builtins(config)
    return found


def _tasks() -> Iterator[str]:
    """Functions and lines, no values."""
    for task in asyncio.all_tasks():
        yield f"{task.get_name()}: {getattr(task.get_coro(), '__qualname__', '')}"
        for frame in task.get_stack(limit=FRAMES_MAX):
            yield f'  File "{frame.f_code.co_filename}", line {frame.f_lineno} in {frame.f_code.co_name}'
