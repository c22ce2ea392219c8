"""Gives the test's own process the machine of a host."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from unittest.mock import patch

from deploy.control import machine
from deploy.control.service.fork_server import ForkServer
from deploy.control.service.processes import SystemProcesses


@contextmanager
def using_processes(processes: machine.Processes) -> Iterator[None]:
    with patch.object(machine, "current", machine.Machine(processes)):
        yield


@contextmanager
def real_processes() -> Iterator[None]:
    with closing(ForkServer()) as forks, using_processes(SystemProcesses(forks)):
        yield
