"""Starts and stops one `boreal start` process, for the benchmarks and for `tests.server`."""

from __future__ import annotations

import select
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import IO

from loadtest.target import foreign_environment, free_port

START = (sys.executable, "-m", "deploy.cli", "start")


class NodeProcess:
    """A node on free ports, which it keeps when it is started again.

    Attributes:
        environment: Additional environment variables for the process.
        log: The file to which its standard error is appended, or None for that of this process.
        ready_seconds: The time from the last start until the node reported that it was ready.
    """

    ready_seconds_max = 600.0
    stop_seconds_max = 60.0

    def __init__(
        self,
        directory: Path,
        environment: Mapping[str, str] | None = None,
        log: Path | None = None,
        command: Sequence[str] = START,
    ) -> None:
        self.directory = directory
        self.environment = dict(environment or {})
        self.log = log
        self.port, self.http_port = free_port(), free_port()
        self.process: subprocess.Popen[bytes] | None = None
        self.ready_seconds = self._launched_at = 0.0
        self._command = command

    @property
    def data(self) -> Path:
        """Return the data directory."""
        return self.directory

    @property
    def pid(self) -> int:
        """Return the process ID of the running node."""
        assert self.process is not None
        return self.process.pid

    def start(self) -> None:
        """Start or restart the node and wait until it is ready. Raise RuntimeError if it does not start."""
        self.launch()
        self.wait_until_ready()

    def launch(self) -> None:
        """Start the process without waiting for it."""
        self._launched_at = time.perf_counter()
        self.directory.mkdir(0o700, parents=True, exist_ok=True)
        options = ["--data", str(self.data), "--pg-port", str(self.port), "--http-port", str(self.http_port)]
        with self.log.open("ab") if self.log else nullcontext() as log:
            self.process = self._spawn(options, log)

    def _spawn(self, options: list[str], log: IO[bytes] | None) -> subprocess.Popen[bytes]:
        environment = foreign_environment() | self.environment
        return subprocess.Popen([*self._command, *options], stdout=subprocess.PIPE, stderr=log, env=environment)

    def wait_until_ready(self) -> None:
        """Wait for the launched node's first line. Kill it and raise RuntimeError unless that says it is ready."""
        assert self.process is not None
        assert self.process.stdout is not None
        ready, _, _ = select.select([self.process.stdout], [], [], self.ready_seconds_max)
        if not ready or b"ready" not in self.process.stdout.readline():
            self.kill()
            raise RuntimeError(f"boreal did not start: {self.log.read_text() if self.log else 'see its output'}")
        self.ready_seconds = time.perf_counter() - self._launched_at

    def kill(self) -> None:
        """Kill the process with SIGKILL and wait for it to exit."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def stop(self) -> int:
        """Send SIGTERM and return the exit status (0 if it is not running). If it hangs, kill it and raise."""
        if self.process is None:
            return 0
        self.process.send_signal(signal.SIGTERM)
        try:
            status = self.process.wait(self.stop_seconds_max)
        except subprocess.TimeoutExpired as error:
            self.process.send_signal(signal.SIGABRT)  # The node then logs the stacks of its threads.
            time.sleep(1)
            self.kill()
            error.add_note(self.log.read_text(errors="replace")[-8000:] if self.log else "See the node's output.")
            raise
        self.process = None
        return status
