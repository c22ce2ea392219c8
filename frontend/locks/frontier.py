"""The wait until this node sees the commits of a lock's earlier holders."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from journal.channel import SILENT_SECONDS
from journal.event import Event

_HURRY_SECONDS = 0.5


class View(Protocol):
    """The parts of `storage.view.StorageView` that locks use."""

    observers: tuple[Callable[[Sequence[Event]], None], ...]
    schema_observers: list[Callable[[Event], None]]

    @property
    def snapshot(self) -> int: ...


class ViewFrontier:
    """Waits for this node's storage view to reach a snapshot that another node has.

    Attributes:
        hurry: Makes this node receive and apply commits without delay for the next second. An idle follower does not.
    """

    def __init__(self, view: View, monotonic: Callable[[], float], hurry: Callable[[], None]) -> None:
        self.hurry = hurry
        self._view = view
        self._monotonic = monotonic
        self._waiting: list[tuple[int, float, Callable[[], None]]] = []  # (snapshot, deadline, callback)
        self._hurried_at = -_HURRY_SECONDS

    @property
    def snapshot(self) -> int:
        """Return the newest snapshot of this node."""
        return self._view.snapshot

    def when_applied(self, snapshot: int, callback: Callable[[], None], since: float | None = None) -> None:
        """Call `callback` once the storage view has reached `snapshot`, which may be within this call.

        A node that is cut off from the journal never does, so the wait ends `SILENT_SECONDS` after the monotonic time
        `since`, which defaults to now.
        """
        view = self._view
        if view.snapshot >= snapshot:
            callback()
            return
        now = self._monotonic()
        deadline = (now if since is None else since) + SILENT_SECONDS
        if now > deadline:
            callback()
            return
        if not self._waiting:
            view.observers = (*view.observers, self.check)
        self._waiting.append((snapshot, deadline, callback))
        if now - self._hurried_at > _HURRY_SECONDS:
            self._hurried_at = now
            self.hurry()

    def check(self, events: Sequence[Event] = ()) -> None:
        """End the waits that are over. Called when events have been applied, and once a second."""
        view, now = self._view, self._monotonic()
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if each[0] <= view.snapshot or each[1] < now:
                asyncio.get_running_loop().call_soon(each[2])
            else:
                self._waiting.append(each)
        if not self._waiting:
            view.observers = tuple([each for each in view.observers if each != self.check])
