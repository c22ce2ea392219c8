"""A node that checks its disk and removes history ten times as often. `python -m` runs this like `boreal`."""

from __future__ import annotations

from deploy.server.data import retention, version_limit
from deploy.server.node import member
from deploy.tools.cli.main import main
from storage import maintenance

if __name__ == "__main__":
    retention.CHECK_SECONDS /= 10
    member.SPACE_CHECK_SECONDS /= 10
    maintenance.COLLECT_SECONDS /= 10
    retention.WINDOW_US_MIN //= 10
    version_limit.KEPT_US_MIN //= 10
    main(prog_name="boreal")
