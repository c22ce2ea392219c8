"""Runs Boreal's programs as simulated processes: a host's service, its nodes and its helper programs."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import io
import math
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import click.globals

from deploy.control import machine
from deploy.control.fleet import identity
from deploy.control.fleet.host_labels import LogNames
from deploy.control.fleet.server import serve_host
from deploy.control.fleet.state import State
from deploy.control.service.channel import CLUSTER_CODEC, SERVICE_CODEC, Forked, Start, Status, Stopped
from deploy.control.service.cluster_process import run_node
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.settings import ServiceSettings
from deploy.server import logs
from deploy.server.data_directory import lock
from deploy.server.node.server import Node
from frontend.offload.channel import Channel
from journal import process_time
from tests.simulation.fleet.system import sockets
from tests.simulation.fleet.system.boreal import CORES, MEMORY_BYTES
from tests.simulation.fleet.system.kernel import Process, kernel
from tests.simulation.fleet.trace import trace

FORK_SECONDS = 0.05
"""The mean time from the request for a node until its code runs."""
PROGRAM_SECONDS = 0.5
"""The time that a new interpreter takes for its imports."""

before_joining: list[Callable[[], object]] = []
"""What each new member does before it starts."""
states: dict[Path, State] = {}
"""The copy of the fleet's state that was last opened in each directory."""


class Machine(machine.Machine):
    """What the simulated standard library does not already provide to a process of the control plane."""

    def memory_bytes(self) -> int:
        return MEMORY_BYTES

    def cores(self) -> float:
        return CORES

    def descriptor_limit(self) -> int:
        return 65_536

    def runnable_seconds(self) -> float:
        process = kernel.current.process
        return self.cpu_seconds() + (process.waited_seconds if isinstance(process, NodeProcess) else 0.0)

    def temporary_bytes(self, workers: Iterable[int]) -> int:
        return 0

    def enter_directory(self, directory: Path) -> str:
        return str(directory)  # The path of a simulated socket may have any length.

    def finish_startup(self) -> None:
        """Leave the garbage collector to the run."""


class NodeProcess(Process):
    """A node that a service has started with `start`, and that gets one end of a channel.

    Attributes:
        is_forwarder: The node has stopped, and its process only keeps the connections of sessions that have moved.
        is_paused: What its latest status has said.
        stopping_since: When its node has begun to stop, or infinity if that is not in progress.
        waited_seconds: For how long it claims to have waited for a core.
    """

    def __init__(self, start: Start, end: Any, parent: Process) -> None:
        self.start, settings = start, start.config.node
        self.identifier = Path(settings.data_directory).parent.name
        self.stopping_since, self.waited_seconds, self.is_paused = math.inf, 0.0, False
        self.is_system, self.is_forwarder = self.identifier == SYSTEM, False
        super().__init__(parent.computer, f"{self.identifier[:4]}/{settings.name}", self._run, parent)
        self._descriptor = sockets.open_descriptor(end.endpoint, self)

    def _run(self) -> int:
        kernel.sleep(FORK_SECONDS * (0.5 + kernel.chance.expovariate(2.0)))
        end = socket.socket(fileno=self._descriptor)
        end.setblocking(False)
        channel = Channel(end, CLUSTER_CODEC)
        channel.offer(Forked(self.pid))

        def send(message: object, *arguments: Any) -> None:
            self.is_forwarder |= isinstance(message, Stopped) and message.is_forwarding
            Channel.send(channel, message, *arguments)

        def offer(message: object, *arguments: Any) -> bool:
            if isinstance(message, Status):
                self.is_paused = message.is_paused
            return Channel.offer(channel, message, *arguments)

        vars(channel).update(send=send, offer=offer)
        settings = self.start.config.node
        trace.counts[f"started: {settings.kind}"] += 1
        if settings.joining and not Path(settings.data_directory, "journal").exists():
            for work in before_joining:
                work()
        return asyncio.new_event_loop().run_until_complete(run_node(self.start, channel))


class Processes:
    """Implements `machine.Processes` for the service that is running."""

    def __init__(self) -> None:
        self._service = kernel.current.process

    async def ready(self) -> None:
        await asyncio.sleep(PROGRAM_SECONDS)

    def start_node(self, start: Start) -> Channel:
        channel, theirs = Channel.pair(SERVICE_CODEC)
        with theirs:
            NodeProcess(start, theirs, self._service)
        return channel

    def kill_node(self, pid: int) -> None:
        kernel.processes[pid].kill()

    def kill_all_nodes(self) -> None:
        for each in [each for each in self._service.computer.processes if isinstance(each, NodeProcess)]:
            each.kill()

    async def run(self, program: machine.Program) -> machine.Exit:
        def main() -> int:
            kernel.sleep(PROGRAM_SECONDS)
            module: Any = importlib.import_module(program.module)
            return int(module.main(program.arguments, io.StringIO(program.input), output))

        name = " ".join([program.module.rpartition(".")[2], *program.arguments[:2]])
        loop, output, ended = asyncio.get_running_loop(), io.StringIO(), asyncio.Event()
        process = Process(self._service.computer, name[:14], main, self._service)
        process.on_exit[ended] = lambda: loop.call_soon_threadsafe(ended.set)
        trace.counts[f"started: {name.partition(' --')[0]}"] += 1
        with contextlib.ExitStack() as stack:
            stack.callback(process.kill)
            await ended.wait()
        assert process.status is not None
        return machine.Exit(process.status, output.getvalue().encode())


def serve(settings: ServiceSettings, release: str, announce: Callable[[str], None], join_token: str = "") -> int:
    """Do what `run_service` does, in the calling process."""

    async def run() -> None:
        stop, reload = asyncio.Event(), asyncio.Event()
        for number, event in ((signal.SIGTERM, stop), (signal.SIGHUP, reload)):
            asyncio.get_running_loop().add_signal_handler(number, event.set)
        await serve_host(settings, stop, reload, announce, log_names=log_names, join_token=join_token)

    vars(identity)["_release"] = lambda: release
    vars(kernel.current.process)["log_names"] = log_names = LogNames()
    machine.install(Machine(Processes()))
    with lock(settings.directory):
        asyncio.run(run())
    return 0


def install() -> None:
    """Give each simulated process its own values of the global variables that belong to a process."""
    open_state, stop_node = State.__init__, Node.stop

    def note_state(state: State, directory: Path, *arguments: Any) -> None:
        open_state(state, directory, *arguments)
        states[directory] = state

    async def note_stop(node: Node, **options: bool) -> None:
        process = kernel.current.process
        vars(process)["stopping_since"] = kernel.now
        await stop_node(node, **options)
        vars(process)["stopping_since"] = math.inf

    type.__setattr__(Node, "stop", note_stop)
    type.__setattr__(State, "__init__", note_state)
    vars(logs)["configure"] = lambda *_, **__: None
    kernel.process_variables += [
        (machine, "current", Machine),
        (process_time, "_adopted", list),
        (identity, "_release", lambda: lambda: "first"),
        (click.globals, "_local", threading.local),
        (sys, "stdout", lambda: sys.__stdout__),
        (sys, "stderr", lambda: sys.__stderr__),
    ]
