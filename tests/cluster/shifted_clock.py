"""A node or command whose wall clock is shifted by the seconds in the file `TEST_CLOCK_FILE`. Run it like `boreal`.

It also tends its history and its archive many times as often, and logs each expiry of the archive. With
`TEST_STEP_SECONDS`, it accepts every step of the clock that has lasted that long.
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any
from unittest.mock import patch

from deploy.server.backup import archiver, prune
from deploy.server.data import retention
from deploy.tools.cli.main import main
from storage import maintenance

EXPIRED = "the archive has been expired"


def _expire(*arguments: Any) -> object:
    removed = prune.expire(*arguments)
    print(EXPIRED, file=sys.stderr, flush=True)
    return removed


if __name__ == "__main__":
    file, true_ns = Path(os.environ["TEST_CLOCK_FILE"]), time.time_ns
    time.time_ns = lambda: true_ns() + int(file.read_text()) * 10**9
    time.time = lambda: time.time_ns() / 1e9
    retention.CHECK_SECONDS = maintenance.COLLECT_SECONDS = 0.2
    patch.multiple(archiver, UPLOAD_SECONDS=0.2, EXPIRE_SECONDS=(0, 0), RELIST_SECONDS=0.0, expire=_expire).start()
    if seconds := os.environ.get("TEST_STEP_SECONDS"):
        patch("journal.trusted_time.STEP_WAIT_US", (int(seconds) * 10**6,) * 2).start()
    main(prog_name="boreal")
