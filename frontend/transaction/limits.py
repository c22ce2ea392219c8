"""Errors for transactions whose writes exceed the size limit or the available disk space."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from frontend.errors import SqlError


class TransactionTooLarge(SqlError):
    """An error that smaller transactions might avoid."""

    sqlstate = "54000"


@contextmanager
def disk_errors() -> Iterator[None]:
    """Convert an OSError raised while spilling a transaction's writes to disk into SQLSTATE 53100."""
    try:
        yield
    except OSError as error:
        raise disk_error(error) from error


def disk_error(error: OSError) -> SqlError:
    """Return the error of `disk_errors`, for a caller that runs for each row."""
    return TransactionTooLarge("53100", f"could not write the transaction's changes to disk: {error}")


def transaction_too_large(size: int, limit: int) -> SqlError:
    """Return the 54000 error for a transaction whose writes take `size` bytes, which exceeds `limit`."""
    return TransactionTooLarge(
        "54000",
        f"transaction size limit {limit >> 20}mb exceeded",
        detail=f"The transaction's writes take {size} bytes.",
        hint="Commit in smaller batches, or raise transaction_bytes_max.",
    )
