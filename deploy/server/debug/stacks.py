"""Captures stack traces of all threads of a running node, even one that no longer responds.

    node:   `install_handler`   creates a memfd and a signal handler that dumps all stacks to it
    bundle: `take(process)`     finds the memfd among the process's descriptors, sends the signal, and reads it

The handler (faulthandler) runs no Python code. Traces contain function names and line numbers but no values. The signal
is sent only to a process that has the memfd, because it would terminate any other process.
"""

from __future__ import annotations

import faulthandler
import fcntl
import os
import signal
import time
from pathlib import Path

from journal import system

SIGNAL = signal.SIGUSR2
NAME = "boreal-stacks"
SAMPLE_COUNT = 3
"""Number of samples. One shows where a thread is; several show whether it is stuck there."""
_PAUSE_SECONDS = 0.1
_SECONDS_MAX = 2.0
"""How long a process may take to handle the signal on a busy host."""


class NoStacks(Exception):
    """The process's stack traces cannot be captured. The message gives the reason."""


def install_handler() -> None:
    """Make this process dump its stacks on `SIGNAL`. Do nothing if memfd is unavailable or forbidden."""
    if not system.IS_LINUX:
        return
    try:
        file = system.open_memory(NAME)
    except OSError:
        return
    fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)  # always write at the end, even after a reader truncates the file
    faulthandler.register(SIGNAL, file=file, all_threads=True)


def take(process: int) -> str:
    """Return several samples of a process's stack traces.

    Raises:
        NoStacks: The process has no stack dump handler or does not respond to the signal.
        OSError: The process has exited or belongs to another user.
    """
    files = Path(f"/proc/{process}/fd")
    found = next((file for file in files.iterdir() if _target(file).startswith(f"/memfd:{NAME}")), None)
    if found is None:
        raise NoStacks(f"process {process} has no stack dump handler")
    with found.open("r+b", buffering=0) as file:
        texts = []
        for number in range(1, SAMPLE_COUNT + 1):
            file.truncate(0)
            os.kill(process, SIGNAL)
            deadline = time.monotonic() + _SECONDS_MAX
            while not os.fstat(file.fileno()).st_size:
                if time.monotonic() > deadline:
                    raise NoStacks(
                        f"process {process} does not respond to signals: it is stopped or blocked in the kernel"
                    )
                time.sleep(_PAUSE_SECONDS)
            time.sleep(_PAUSE_SECONDS)  # let the process finish writing
            file.seek(0)
            texts.append(f"──── {number} ────\n{file.read().decode(errors='replace')}")
    return "\n".join(texts)


def _target(link: Path) -> str:
    try:
        return os.readlink(link)
    except FileNotFoundError:
        return ""  # closed in the meantime
