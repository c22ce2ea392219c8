"""How large a value a function may make: a function that joins, repeats or pads says so here before the value is there.

    limited(size_bytes)
      └─ above PostgreSQL's limit of 1 GB   54000
      └─ above the serving loop's           the statement goes on in a copy of the node (frontend/evaluation/large_values.py)

Functions whose result is about as large as one of their arguments need not: that has passed here, or comes from a message or a
table. `||` does, since a recursive query doubles a value with every row. `tests/frontend/offload/test_large_values.py` calls all others, and those that it does not know with arguments that would make them grow.
"""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.evaluation.large_values import heavy

TEXT_BYTES_MAX = 0x3FFFFFFF
"""PostgreSQL's MaxAllocSize."""
_ELEMENT_BYTES = 8


def limited(size_bytes: int) -> None:
    """Say that a value of this size is about to be made. 54000 where PostgreSQL has no room for it."""
    if size_bytes > TEXT_BYTES_MAX:
        raise SqlError("54000", "out of memory", detail=f"A value of {size_bytes} bytes is larger than 1 GB.")
    heavy(size_bytes)


def many_elements(count: int) -> None:
    """Say that a list of so many elements is about to be made."""
    heavy(_ELEMENT_BYTES * count)
