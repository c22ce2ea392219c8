"""The diagnostic state that a running node contributes to a debug bundle: information only its process has."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import msgspec

from deploy.server.backup.status_file import without_secrets
from deploy.server.config import Config
from deploy.server.monitoring.metric_history import Point
from deploy.server.monitoring.status import NodeStatus

if TYPE_CHECKING:
    from prometheus_client.registry import Collector

FRAMES_MAX = 20


class Picture(msgspec.Struct):
    """A running node's diagnostic state at one point in time.

    Attributes:
        settings: The settings in effect.
        metrics: The same text as `GET /metrics`.
        tasks: Stack traces of the tasks in the event loop.
        history: The points of the console's charts.
    """

    status: NodeStatus
    settings: dict[str, Any]
    metrics: str
    tasks: str
    history: list[Point] = []


def capture_node_state(status: NodeStatus, config: Config, metrics: Collector, history: list[Point]) -> Picture:
    """Capture the node's diagnostic state. Must be called in the node's event loop."""
    # not needed by processes that only decode a `Picture`
    from prometheus_client import CollectorRegistry, generate_latest

    registry = CollectorRegistry()
    registry.register(metrics)
    return Picture(status, shown_settings(config), generate_latest(registry).decode(), task_stacks(), history)


def shown_settings(config: Config) -> dict[str, Any]:
    """Return all settings as a dict. Except for the archive's URL, they hold only the paths of secrets."""
    found: dict[str, Any] = msgspec.to_builtins(config.by_name())
    return found | {"archive": without_secrets(config.archive.archive)}


def task_stacks() -> str:
    """Return the stack of each asyncio task, with function names and line numbers but no values."""
    lines = []
    for task in asyncio.all_tasks():
        lines.append(f"{task.get_name()}: {getattr(task.get_coro(), '__qualname__', '')}")
        for frame in task.get_stack(limit=FRAMES_MAX):
            lines.append(f'  File "{frame.f_code.co_filename}", line {frame.f_lineno} in {frame.f_code.co_name}')
    return "\n".join(lines)
