"""A node that announces record format 1, or TEST_RECORD_FORMAT.

`python -m tests.older_member start …` is `boreal start …`.
"""

from __future__ import annotations

import os

from deploy.tools.cli.main import main
from tests.tiny_thresholds import replace_constants

if __name__ == "__main__":
    replace_constants({"journal.raft.transport": {"RECORD_FORMAT": int(os.environ.get("TEST_RECORD_FORMAT", "1"))}})
    main()
