"""A node that announces record format 1. `python -m tests.older_member start …` is `boreal start …`."""

from __future__ import annotations

from deploy.cli.main import main
from journal.raft import transport

if __name__ == "__main__":
    transport.RECORD_FORMAT = 1
    main()
