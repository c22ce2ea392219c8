"""Starting, signaling and reaping a child process. Its owner decides when, and sees its exit as the end of file."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import subprocess
import sys
from collections.abc import Callable

from frontend.offload.channel import PICKLE, Channel, Codec
from journal import system

REAP_SECONDS = 0.02

logger = logging.getLogger(__name__)


class ChildProcess:
    """A child process and the channel to it.

    Attributes:
        status: Once it has been reaped, its exit status, or the negated number of the signal that ended it.
        cpu_seconds: Once it has been reaped, the CPU time that it has used.
    """

    def __init__(self, pid: int, channel: Channel, spawned: subprocess.Popen[bytes] | None = None) -> None:
        self.pid = pid
        self.channel = channel
        self.status: int | None = None
        self.cpu_seconds = 0.0
        self._spawned = spawned

    @classmethod
    def spawn(
        cls, codec: Codec, module: str, *arguments: int | str, environment: dict[str, str] | None = None
    ) -> ChildProcess:
        """Run `main(*arguments)` of a module in a new interpreter; see `Channel.to_parent`. May raise OSError."""
        program = f"import sys; sys.path[:] = sys.argv[1:]; import {module} as it; it.main(*{arguments!a})"
        channel, theirs = Channel.pair(codec)
        with theirs:
            spawned = subprocess.Popen(
                [sys.executable, "-c", program, *sys.path],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                env=environment,
                start_new_session=True,  # Ctrl-C is for the parent, which ends its children in order.
            )
        return cls(spawned.pid, channel, spawned)

    @classmethod
    def fork(cls, prepare: Callable[[Channel], None]) -> ChildProcess:
        """Fork a child that is killed when this process exits. The child calls `prepare`, and exits if that fails.

        This returns in both processes. In the child, `pid` is 0 and `channel` is the blocking channel to the parent.
        """
        exit_with_parent = system.prepare_child()
        channel, theirs = Channel.pair(PICKLE)
        if pid := os.fork():
            theirs.close()
            return cls(pid, channel)
        try:
            exit_with_parent()
            channel.close()
            prepare(channel := Channel(theirs, PICKLE))
        except BaseException:
            logger.exception("a forked process failed to start")
            os._exit(1)
        return cls(0, channel)

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited and its ID may therefore be another's."""
        if not self.has_exited():
            os.kill(self.pid, number)

    def has_exited(self, *, blocks: bool = False) -> bool:
        """Reap the process if it has exited, and return whether it has."""
        if self.status is None:
            try:
                pid, status, resources = os.wait4(self.pid, 0 if blocks else os.WNOHANG)
            except ChildProcessError:  # This process was started with SIGCHLD ignored, so the kernel has reaped it.
                self.status = 0
                return True
            if pid:
                self.status = os.waitstatus_to_exitcode(status)
                self.cpu_seconds = resources.ru_utime + resources.ru_stime
                if self._spawned is not None:
                    self._spawned.returncode = self.status  # Otherwise `subprocess` would wait for the ID again.
        return self.status is not None

    def kill(self, reaped: Callable[[], object] | None = None) -> None:
        """Kill the process and close the channel. Call `reaped` when it has exited, or block until then if None."""
        self.send_signal(signal.SIGKILL)
        self.channel.close()
        if reaped is None:
            self.has_exited(blocks=True)
        else:
            self._reap(reaped)

    def _reap(self, reaped: Callable[[], object]) -> None:
        if self.has_exited():
            reaped()
        else:
            asyncio.get_running_loop().call_later(REAP_SECONDS, self._reap, reaped)
