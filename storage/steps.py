"""Steps: the portions in which background work reads rows, so that it neither stalls the event loop nor fills memory.

A number of keys does not bound a step, because one row may have many megabytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

BYTES_MAX = 2 << 20
"""A step ends with the key at which it has read this many bytes of values."""


def split(
    pairs: Iterable[tuple[bytes, bytes]], count_max: int, size_of: Callable[[bytes], int] = len
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Group (key, value) pairs into nonempty lists that end at `count_max` pairs or at `BYTES_MAX`."""
    step, size = [], 0
    for pair in pairs:
        step.append(pair)
        size += size_of(pair[1])
        if size >= BYTES_MAX or len(step) >= count_max:
            yield step
            step, size = [], 0
    if step:
        yield step
