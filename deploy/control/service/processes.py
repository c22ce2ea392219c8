"""The real child processes of a host: nodes, which the fork server forks, and helper programs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys

from deploy.control.machine import OUTPUT_BYTES_MAX, Exit, Program
from deploy.control.service.channel import Start
from deploy.control.service.fork_server import ForkServer
from frontend.offload.channel import Channel


class SystemProcesses:
    """Implements `machine.Processes`."""

    def __init__(self, forks: ForkServer) -> None:
        self._forks = forks

    async def ready(self) -> None:
        """Wait until the fork server has loaded everything. Raise ForkServerFailed if it exits instead."""
        await self._forks.loaded()

    def start_node(self, start: Start) -> Channel:
        """Have the fork server fork a node, and return the channel to it. Raise OSError."""
        return self._forks.fork(start)

    def kill_node(self, pid: int) -> None:
        """Send SIGKILL to a node."""
        assert pid > 0, "any other ID would name a group of processes"
        with contextlib.suppress(ProcessLookupError):  # It has just exited.
            os.kill(pid, signal.SIGKILL)

    def kill_all_nodes(self) -> None:
        """Kill the fork server, and with it all nodes. The next start replaces it."""
        self._forks.close()

    async def run(self, program: Program) -> Exit:
        """Run `python -m MODULE PID ARGUMENTS`, where PID is that of the host, which the program must not outlive."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", program.module, str(os.getpid()), *program.arguments),
            stdin=asyncio.subprocess.PIPE if program.input else asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT if program.merges_errors else None,
            env=program.environment,
            start_new_session=True,  # Ctrl-C is for the host, which must not record it as the program's failure.
        )
        assert process.stdout is not None

        try:
            if process.stdin is not None:
                process.stdin.write(program.input.encode())
            output = await _read_end(process.stdout)
            return Exit(await process.wait(), output)
        finally:
            await _stop(process, program.stop_seconds)


async def _read_end(output: asyncio.StreamReader) -> bytes:
    """Read a program's output until it ends, and return the last `OUTPUT_BYTES_MAX` of it."""
    kept = b""
    while part := await output.read(OUTPUT_BYTES_MAX):
        kept = (kept + part)[-OUTPUT_BYTES_MAX:]
    return kept


async def _stop(process: asyncio.subprocess.Process, stop_seconds: float) -> None:
    """End a program unless it has exited. See `Program.stop_seconds`."""
    if not stop_seconds:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        return

    for end in (process.terminate, process.kill):
        with contextlib.suppress(ProcessLookupError, TimeoutError):
            end()
            await asyncio.wait_for(process.wait(), stop_seconds)
