"""The pseudo-functions that implement TABLESAMPLE (`frontend.sql.binder.table_samples`)."""

from __future__ import annotations

import struct
from hashlib import blake2b

from frontend.builtin.registry import SAMPLE_DRAW, SAMPLE_LIMIT, scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context


@scalar(SAMPLE_LIMIT)
def sample_limit(size: int | float | None, seed: float | None = 0.0) -> int | None:
    """Check the clause's arguments. Return `size` if it is a number of rows, or None if it is a percentage."""
    if size is None:
        raise SqlError("2202H", "TABLESAMPLE parameter cannot be null")
    if seed is None:
        raise SqlError("2202G", "TABLESAMPLE REPEATABLE parameter cannot be null")
    if isinstance(size, int):
        if size < 0:
            raise SqlError("2202H", "sample size must not be negative")
        return size
    if not 0 <= size <= 100:
        raise SqlError("2202H", "sample percentage must be between 0 and 100")
    return None


@scalar(SAMPLE_DRAW, context=True)
def is_drawn(context: Context, percent: float, seed: float | None = None, row_key: bytes = b"") -> bool:
    """Decide whether a row is in the sample. With a seed, that depends only on the seed and the row's key."""
    if seed is None:
        return context.random.random() * 100 < percent
    digest = blake2b(row_key, digest_size=6, key=struct.pack(">d", seed + 0.0)).digest()
    return int.from_bytes(digest) * 100 < percent * 2**48
