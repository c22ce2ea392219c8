"""Zstandard compression of large event log records.

A flag in each record's kind marks its payload as compressed. The same code therefore reads compressed and uncompressed
files, and a build without compression support rejects the file with an unknown-kind error. Positions, LSNs and the hash
chain are based on the uncompressed data.

The library is imported when the first record needs it.
"""

from __future__ import annotations

from functools import cache
from types import ModuleType

COMPRESSED = 0x80
"""Flag in a record's kind that marks its payload as compressed."""

PAYLOAD_BYTES_MIN = 4096
"""Smaller payloads are not compressed, because that would slow down small commits and save little space."""

_LEVEL = 1


@cache
def load_zstd() -> ModuleType:
    """Return the Zstandard library."""
    from compression import zstd

    return zstd


def compress(kind: int, payload: bytes) -> tuple[int, bytes]:
    """Return the (kind, payload) to store, compressed if worthwhile. Takes about 5 ms per MiB."""
    if len(payload) < PAYLOAD_BYTES_MIN:
        return kind, payload
    smaller: bytes = load_zstd().compress(payload, _LEVEL)

    # Data that is already compressed or encrypted would grow.
    return (kind | COMPRESSED, smaller) if len(smaller) < len(payload) else (kind, payload)


def decompress(stored: bytes | memoryview) -> bytes | None:
    """Return the decompressed payload, or None if `stored` is not valid Zstandard data."""
    zstd = load_zstd()
    try:
        payload: bytes = zstd.decompress(stored)
    except zstd.ZstdError:
        return None
    return payload
