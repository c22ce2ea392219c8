"""A node of `tests.long_timeouts` that leases locks at every chance, and keeps its leases until they are recalled."""

from __future__ import annotations

from deploy.tools.cli.main import main
from tests.long_timeouts import TIMEOUTS
from tests.tiny_thresholds import replace_constants

EAGER: dict[str, dict[str, float]] = {
    "frontend.services.locks.lease_table": {"REQUESTS_MIN": 1, "PAUSE_SECONDS_MIN": 0.002, "PAUSE_SECONDS_MAX": 0.002},
    "frontend.transaction.lock_leases": {"IDLE_SECONDS_MAX": 3600},
}

if __name__ == "__main__":
    replace_constants({**TIMEOUTS, **EAGER})
    main()
