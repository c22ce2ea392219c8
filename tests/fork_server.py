"""Starts the tests' nodes by forking a process that has imported the server. Imports are most of a node's start.

    test ──arguments, environment, files──▶ fork server ──fork──▶ monitor ──fork──▶ python -m MODULE …
         ◀──────────────process ID, exit status───────────────────┘

Of Boreal, a fork server imports only what nodes import at their start, so imports on demand stay under test. A node
has the hash seed of its fork server. Two take turns, so that replicas that depend on the order of a set still differ.
"""

from __future__ import annotations

import gc
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from itertools import cycle
from pathlib import Path
from typing import IO

from tests.portable import PORTABLE

_MESSAGE_BYTES_MAX = 1 << 17
_TURNS = cycle(range(2))


@cache
def _fork_server(
    turn: int, has_sql: bool, is_portable: bool, mount_namespace: str
) -> tuple[socket.socket, subprocess.Popen[bytes]]:
    """Start a fork server, which exits when this process does, and return the socket for its requests.

    A test that mounts a disk enters a new mount namespace, which the children of an earlier server would not see.
    """
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        command = [sys.executable, "-m", __name__, "deploy.tools.cli.main", "deploy.server.node.server"]
        command += ["deploy.server.node.member_sql", "aiohttp.web"] if has_sql else []
        checkout, environment = Path(__file__).parents[1], os.environ | (PORTABLE if is_portable else {})
        return ours, subprocess.Popen(command, stdin=theirs, stdout=subprocess.DEVNULL, cwd=checkout, env=environment)


class ForkedProcess:
    """Runs `python -m` with these arguments in this checkout. The attributes and methods are those of `Popen`.

    Args:
        has_sql: The process serves SQL or verifies tables, and so would import the SQL engine at its start.
        is_piped: Its standard output goes to `stdout`, and not to `stderr`.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        stderr: IO[bytes],
        *,
        has_sql: bool,
        is_piped: bool = True,
    ) -> None:
        is_portable = PORTABLE.items() <= environment.items()  # This takes effect when Python starts.
        requests, _ = _fork_server(next(_TURNS), has_sql, is_portable, os.readlink("/proc/thread-self/ns/mnt"))
        self._monitor, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        read, write = os.pipe()
        self.stdout = os.fdopen(read, "rb")
        self.returncode: int | None = None
        with theirs, os.fdopen(write, "wb"):
            request = json.dumps([arguments, environment]).encode()
            socket.send_fds(
                requests, [request], [theirs.fileno(), write if is_piped else stderr.fileno(), stderr.fileno()]
            )
        if not is_piped:
            self.stdout.close()
        if not (answer := self._monitor.recv(32)):
            raise RuntimeError("the fork server has failed; the standard error of the tests has the reason")
        self.pid = int(answer)

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            waiting = select.poll()
            waiting.register(self._monitor, select.POLLIN)
            if not waiting.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
            with self._monitor:
                self.returncode = int(self._monitor.recv(32))
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # it has just exited
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _reap_monitors(*_: object) -> None:
    """Wait for the monitors that have ended. If SIGCHLD were ignored instead, no process would count their CPU time."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _fork_requested() -> None:
    """Serve requests until the tests end. Return only in a forked process, once it is set up as requested."""
    with socket.socket(fileno=0) as requests:
        signal.signal(signal.SIGCHLD, _reap_monitors)
        while True:
            request, descriptors, _, _ = socket.recv_fds(requests, _MESSAGE_BYTES_MAX, 3)
            if not request:
                os._exit(0)
            if not os.fork():
                break
            for descriptor in descriptors:
                os.close(descriptor)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.set_inheritable(os.open(os.devnull, os.O_RDONLY), True)  # takes the place of the standard input
    monitor, stdout, stderr = descriptors
    if pid := os.fork():
        os.close(stdout)
        with suppress(BrokenPipeError):  # the test has ended
            os.write(monitor, b"%d" % pid)
            os.write(monitor, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        os._exit(0)
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    for descriptor in descriptors:
        os.close(descriptor)
    sys.argv, environment = json.loads(request)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()


if __name__ == "__main__":
    gc.disable()
    for name in sys.argv[1:]:
        import_module(name)
    gc.freeze()  # a collection would otherwise copy the shared pages
    gc.enable()
    _fork_requested()
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
