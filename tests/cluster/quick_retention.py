"""A node that checks its retention limits ten times as often. `python -m` runs this like `boreal`."""

from __future__ import annotations

from deploy.cli.main import main
from deploy.data import retention

if __name__ == "__main__":
    retention.CHECK_SECONDS /= 10
    main(prog_name="boreal")
