"""Size checks for function results. A function that concatenates, repeats or pads calls them before it allocates.

    check_result_size(size_bytes)
      └─ above PostgreSQL's limit of 1 GB   54000
      └─ above the event loop's limit       the statement continues in a forked worker
                                            (frontend/evaluation/large_values.py)

A function whose result is about as large as one of its arguments needs no check, because that argument has already been
checked or came from a protocol message or a table. `||` does need one, since a recursive query can double a value with
every row. `tests/frontend/offload/test_large_values.py` exercises the other functions, and calls any that it does not
know with arguments that would make their results grow.
"""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.evaluation.large_values import check_value_size

TEXT_BYTES_MAX = 0x3FFFFFFF
"""PostgreSQL's MaxAllocSize."""
_ELEMENT_BYTES = 8


def check_result_size(size_bytes: int) -> None:
    """Check the size of a value that is about to be built.

    Raises 54000 above PostgreSQL's limit of 1 GB. A value too large for the event loop moves the statement to a forked
    worker.
    """
    if size_bytes > TEXT_BYTES_MAX:
        raise SqlError("54000", "out of memory", detail=f"A value of {size_bytes} bytes is larger than 1 GB.")
    check_value_size(size_bytes)


def check_element_count(count: int) -> None:
    """Check the size of a list that is about to be built. A large one moves the statement to a forked worker."""
    check_value_size(_ELEMENT_BYTES * count)
