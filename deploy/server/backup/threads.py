"""Threads that work for the archive inside a node, where they share the interpreter lock with the event loop."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator

from deploy.server.backup.target import BackupError

STEP_SECONDS = 0.0005
PAUSE_SECONDS = 0.001


class PacedThread(threading.Thread):
    """A thread whose `paced` loops pause often, and raise BackupError once `stopped` is set.

    Attributes:
        stepped_at: The monotonic time of its latest pause, which shows that it makes progress.
    """

    def __init__(self, work: Callable[[], None], stopped: threading.Event) -> None:
        super().__init__(target=work, name="archive", daemon=True)  # a silent bucket must not keep the process alive
        self.stopped = stopped
        self.stepped_at = time.monotonic()


def finish[Result](steps: Generator[None, None, Result]) -> Result:
    """Run work that yields between its steps, like `paced`, and return its result."""
    results: list[Result] = []

    def run() -> Iterator[None]:
        results.append((yield from steps))

    for _ in paced(run()):
        pass
    return results[0]


def paced[Element](elements: Iterable[Element]) -> Iterator[Element]:
    """Iterate with pauses in a `PacedThread`, and at full speed in any other."""
    thread = threading.current_thread()
    if not isinstance(thread, PacedThread):
        yield from elements
        return
    pause_at = 0.0
    for element in elements:
        if time.monotonic() > pause_at:
            if thread.stopped.wait(PAUSE_SECONDS):
                raise BackupError("the node is stopping")
            thread.stepped_at = time.monotonic()
            pause_at = thread.stepped_at + STEP_SECONDS
        yield element
