"""The pseudo-functions that implement TABLESAMPLE (`frontend.sql.binder.table_samples`)."""

from __future__ import annotations

import struct
from hashlib import blake2b
from random import SystemRandom

from frontend.builtin.registry import SAMPLE_DRAW, SAMPLE_LIMIT, SAMPLE_SEED, scalar
from frontend.errors import SqlError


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


@scalar(SAMPLE_SEED)
def sample_seed() -> float:
    """Return a seed that `setseed` does not determine, because samples with known seeds reveal row keys."""
    return SystemRandom().random()


@scalar(SAMPLE_DRAW)
def sample_draw(seed: float, row_key: bytes) -> float:
    """Return a number from 0 to below 100 that looks random, but depends only on the seed and the row's key."""
    digest = blake2b(row_key, digest_size=6, key=struct.pack(">d", seed + 0.0)).digest()
    return int.from_bytes(digest) * 100 / 2**48
