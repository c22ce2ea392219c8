"""A node whose main process and workers all have the timeouts of `tests.long_timeouts`."""

from __future__ import annotations

from deploy.server.node import secondary_process, secondary_supervisor
from deploy.tools.cli import main as cli
from tests.long_timeouts import TIMEOUTS
from tests.tiny_thresholds import replace_constants


def main(parent: int) -> None:
    """Run a worker of the process `parent`."""
    replace_constants(TIMEOUTS)
    secondary_process.main(parent)


if __name__ == "__main__":
    replace_constants(TIMEOUTS)
    secondary_supervisor.PROCESS_MODULE = "tests.long_timeouts_secondary_process"
    cli.main()
