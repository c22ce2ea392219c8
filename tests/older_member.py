"""A node that announces record format 1. `python -m tests.older_member start …` is `boreal start …`."""

from __future__ import annotations

from deploy.cli.main import main
from tests.tiny_thresholds import replace_constants

if __name__ == "__main__":
    replace_constants({"journal.raft.transport": {"RECORD_FORMAT": 1}})
    main()
