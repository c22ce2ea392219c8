"""Aurora DSQL's unit of cost, the distributed processing unit (DPU), and the byte counts that it is computed from.

The *size* of a row or index entry is `len(key) + len(value)` in the storage encoding: uncompressed, and without the
version suffix. A deletion has only its key. The logical size of a table is the sum of the sizes of its live rows.

- A lookup by key reads the size of what it finds. This includes fetching the row of an index entry.
- A range scan reads the sizes of the rows or entries that it passes to the plan, whichever columns are used.
- Each lookup and each scan counts at least `ACCESS_BYTES_MIN`, even if it finds nothing. This stands for DSQL's
  minimum per partition read.
- Each row and index entry written counts its size, and at least `ACCESS_BYTES_MIN`.
- A transaction that reads counts at least `READ_BYTES_MIN`, and one that writes at least `WRITTEN_BYTES_MIN`.

Source: Amazon Aurora DSQL User Guide, "How billing works" and "Understanding DPUs in EXPLAIN ANALYZE".
"""

from __future__ import annotations

from typing import NamedTuple

DPU_PER_BYTE_READ = 0.00000183105
DPU_PER_BYTE_WRITTEN = 0.00004883
DPU_PER_BYTE_STREAMED = 0.0000023283
ACCESS_BYTES_MIN = 128
READ_BYTES_MIN = 2048
WRITTEN_BYTES_MIN = 1024

ESTIMATE_KEY = "Statement DPU Estimate"
"""The key of `estimate`'s result in an EXPLAIN document, and the heading of its text."""

_WRITE_MINIMUM = WRITTEN_BYTES_MIN * DPU_PER_BYTE_WRITTEN
_MINIMA = {"Read": READ_BYTES_MIN * DPU_PER_BYTE_READ, "Write": _WRITE_MINIMUM, "Multi-Region Write": _WRITE_MINIMUM}


class Dpus(NamedTuple):
    """An amount of work in DPUs, by kind. `sum` gives the total."""

    compute: float
    read: float
    write: float
    multi_region_write: float


def dpus(cpu_seconds: float, bytes_read: float, bytes_written: float, *, is_multi_region: bool) -> Dpus:
    """Convert CPU time and byte counts to DPUs. The counts must already include any minima."""
    write = bytes_written * DPU_PER_BYTE_WRITTEN
    return Dpus(cpu_seconds, bytes_read * DPU_PER_BYTE_READ, write, write if is_multi_region else 0.0)


def estimate(cpu_seconds: float, bytes_read: float, bytes_written: float, *, is_multi_region: bool) -> dict[str, float]:
    """Return a statement's DPUs by name, for `ESTIMATE_KEY` in EXPLAIN. As in DSQL, transaction minima are left out."""
    cost = dpus(cpu_seconds, bytes_read, bytes_written, is_multi_region=is_multi_region)
    found = {"Compute": cost.compute, "Read": cost.read, "Write": cost.write}
    if is_multi_region:
        found["Multi-Region Write"] = cost.multi_region_write
    rounded = {name: round(amount, 5) for name, amount in found.items()}
    return {**rounded, "Total": round(sum(rounded.values()), 5)}


def estimate_lines(amounts: dict[str, float]) -> list[str]:
    """Return the result of `estimate` in DSQL's text format, which notes a transaction minimum that is not reached."""
    lines = [f"{ESTIMATE_KEY}:"]
    for name, amount in amounts.items():
        minimum = round(_MINIMA.get(name, 0.0), 5)
        note = f" (Transaction minimum: {minimum:.5f})" if 0 < amount < minimum else ""
        lines.append(f"  {name}: {amount:.5f} DPU{note}")
    return lines
