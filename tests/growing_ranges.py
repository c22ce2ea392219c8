"""A member whose placer doubles `range_bytes_max` with each range beyond the fourth.

`python -m tests.growing_ranges start …` is `boreal start …`. With a tiny `range_bytes_max`, a few rows then lie in
several ranges, and a gigabyte still makes only about twenty. Each replica is a RocksDB instance, so a fixed tiny size
would exhaust the machine.
"""

from __future__ import annotations

from typing import Any

from deploy.tools.cli.main import main
from storage.ranges import placement, placer
from storage.ranges.range_map import RangeMap


def _next_map(current: RangeMap, reports: Any, lost: Any, limits: Any, history: Any) -> Any:
    limits = limits._replace(range_bytes_max=limits.range_bytes_max << max(len(current.ranges) - 4, 0))
    return placement.next_map(current, reports, lost, limits, history)


if __name__ == "__main__":
    vars(placer)["next_map"] = _next_map
    main()
