"""The service's side of one node's process: its phase, its messages, and the deadline at which it is killed."""

from __future__ import annotations

import asyncio
import logging
import math
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from deploy.control import machine
from deploy.control.service.channel import Forked, Message, Stopped, Stopping
from deploy.control.service.isolation import DATA_NAME, release
from deploy.server.confinement import Confinement
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from frontend.offload.channel import Channel

logger = logging.getLogger(__name__)

HEALTHY_SECONDS = 10.0
"""A process that has been ready for this long ends a series of failures."""


@dataclass(eq=False)
class Child:
    """The supervising side of one forked node. Times are on the monotonic clock.

    Attributes:
        phase: It gets clients only while it is serving. Its owner decides when it retires, and when it serves again.
        pid: 0 until it has been forked.
        due_at: Once it has stopped cleanly, when a successor must run. Otherwise None.
        is_forwarding: See `Stopped`.
    """

    channel: Channel
    number: int
    following: asyncio.Task[None] = field(init=False)
    phase: Literal["starting", "serving", "retiring", "stopping"] = "starting"
    pid: int = 0
    ready_at: float = math.inf
    kill_at: float = math.inf
    due_at: float | None = None
    confinement: Confinement | None = None
    is_forwarding: bool = False

    @property
    def is_healthy(self) -> bool:
        """Check whether it has stopped cleanly, or has been ready for `HEALTHY_SECONDS`."""
        return self.due_at is not None or machine.monotonic() - self.ready_at > HEALTHY_SECONDS

    async def messages(self) -> AsyncIterator[Message]:
        """Yield its messages until it exits, after applying those about its start and its end."""
        while (message := await self._receive()) is not None:
            match message:
                case Forked() if not self.pid:  # only the first is sent before any tenant's code can run
                    self.pid = message.pid
                case Stopping():
                    self.phase = "stopping"
                case Stopped(wake_at):
                    self.due_at = (
                        math.inf if wake_at is None else machine.monotonic() + wake_at - machine.wall_seconds()
                    )
            yield message
        if self.confinement is not None:
            self.phase = "stopping"
            await release(self.confinement)
            if not self.is_forwarding:  # a successor may be using the directory
                await asyncio.to_thread(_lock, Path(self.confinement.directory, DATA_NAME))
        self.channel.close()

    async def _receive(self) -> Message | None:
        try:
            message: Message | None = (await self.channel.receive())[0]
        except (ValueError, RecursionError) as error:
            logger.error("killing process %d, which has sent an invalid message: %.200s", self.pid, error)
            self._kill()
            return None
        return message

    def stop(self, seconds_max: float) -> None:
        """Ask it to drain and exit within this time."""
        self.phase, self.kill_at = "stopping", machine.monotonic() + seconds_max
        self.channel.socket.shutdown(socket.SHUT_WR)

    def kill_if_hung(self, now: float) -> bool:
        """Kill it if `kill_at` has passed, and return whether it had."""
        # An unread message means that it was this process that stalled, for example after Ctrl-Z.
        may_be_flooding = self.confinement is not None and self.phase == "stopping"
        if now < self.kill_at or (self.channel.has_input() and not may_be_flooding):
            return False
        self._kill()
        return True

    def _kill(self) -> None:
        self.phase, self.kill_at = "stopping", math.inf
        if self.confinement is not None:
            # Another process may have the channel by now, and a neighbor the ID. `messages` kills the control group.
            self.channel.socket.shutdown(socket.SHUT_RDWR)
        if self.pid and not (self.confinement and self.confinement.group):
            machine.processes().kill_node(self.pid)


def _lock(data: Path) -> None:
    """Lock an encrypted directory, because `release` may have killed the program that does so after a revocation."""
    try:
        if read_wrapped_key(data):
            remove_key(data)
    except OSError as error:
        logger.error("could not lock %s: %s", data, error)
