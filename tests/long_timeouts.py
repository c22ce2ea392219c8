"""A node that waits for the other nodes of its region for longer than any test runs.

`python -m tests.long_timeouts start …` is `boreal start …`. Such a node never takes a slow peer for a failed one, so
tests do not depend on the speed of the machine. It still notices a closed connection immediately.
"""

from __future__ import annotations

from deploy.tools.cli.main import main
from tests.tiny_thresholds import replace_constants

TIMEOUTS = {
    "frontend.services.region": {"ANSWER_SECONDS_MAX": 3600.0, "MISSED_SECONDS": 3600.0},
    "frontend.locks.peers": {"PROBES_MAX": 10**6, "JOIN_SECONDS_MAX": 3600.0},
    "journal.channel": {"SILENT_SECONDS": 3600.0},
    "journal.raft.disks": {"SLOW_SECONDS": 3600.0},  # A leadership transfer can fail a large transaction.
    "journal.raft.links": {"MARGIN_SECONDS": 3600.0, "LIMIT_SECONDS_MAX": 3600.0},
}

if __name__ == "__main__":
    replace_constants(TIMEOUTS)
    main()
