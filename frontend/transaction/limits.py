"""Errors of transactions that write more than there is room for."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from frontend.errors import SqlError


@contextmanager
def disk_errors() -> Iterator[None]:
    """53100 for what the disk says while it takes a transaction's writes."""
    try:
        yield
    except OSError as error:
        raise SqlError("53100", f"could not write what the transaction has changed: {error}") from error


def transaction_too_large(size: int, limit: int) -> SqlError:
    """54000: more post-images than one transaction may have."""
    return SqlError(
        "54000",
        f"transaction size limit {limit >> 20}mb exceeded",
        detail=f"The transaction's writes take {size} bytes.",
        hint="Commit in smaller batches, or raise transaction_bytes_max.",
    )
