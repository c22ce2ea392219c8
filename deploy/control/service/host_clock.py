"""The trusted time of a service (`journal.trusted_time`), by which it dates bills and keys, and deletes backups."""

from __future__ import annotations

import asyncio
from pathlib import Path

from deploy.server.monitoring.diagnostics import time_problems
from journal import system
from journal.environment import WallClock
from journal.runtime.host import SystemDisk
from journal.trusted_time import TrustedClock

JUDGE_SECONDS = 1.0


class HostClock(TrustedClock):
    """The clock of a host that is not in a fleet. Its state is kept in the service's directory."""

    def __init__(self, directory: Path, host: WallClock) -> None:
        super().__init__(host)
        self.resume(SystemDisk(), str(directory), system.boot_id())

    async def run(self) -> None:
        """Adjust the time until the task is canceled."""
        while True:
            self.adjust()
            await asyncio.sleep(JUDGE_SECONDS)

    def adjust(self) -> None:
        """Compare the time with the host's clock."""
        self.judge()

    def warnings(self) -> list[str]:
        """Return a sentence for each wait that a step or a jump of the time has caused."""
        return list(time_problems(self.report()))
