"""A node of `tests.eager_leases` with secondary processes, whose row leases are all joint."""

from __future__ import annotations

from unittest.mock import patch

from deploy.server.node import secondary_process, secondary_supervisor
from deploy.tools.cli import main as cli
from tests.eager_leases import EAGER
from tests.long_timeouts import TIMEOUTS
from tests.tiny_thresholds import replace_constants

ALWAYS_JOINT = patch("frontend.services.locks.lease_table._Demand.is_contested", property(bool, lambda *_: None))


def main(parent: int) -> None:
    """Run a secondary process of the process `parent`, which changes to new files after about a hundred writes."""
    replace_constants({**TIMEOUTS, **EAGER})
    with patch("storage.direct.store.UNFLUSHED_BYTES", (100_000, 100_000)):
        secondary_process.main(parent)


if __name__ == "__main__":
    replace_constants({**TIMEOUTS, **EAGER})
    secondary_supervisor.PROCESS_MODULE = "tests.joint_leases"
    with ALWAYS_JOINT:
        cli.main()
