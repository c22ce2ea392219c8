"""Splits a change record that is too large for Kinesis into a main record and fragments of its rows."""

from __future__ import annotations

import asyncio
import codecs
from functools import reduce

import msgspec

from deploy.control import machine

FRAGMENT_BYTES = 450_000
"""Escaping at most doubles JSON text, so a fragment fits every Kinesis stream."""
_STEP_BYTES = 32 << 10
_CRC_TABLE = [reduce(lambda crc, _: crc >> 1 ^ 0x82F63B78 * (crc & 1), range(8), byte) for byte in range(256)]


async def split_record(record: bytes) -> list[bytes]:
    """Return the records that replace one of the type `full`. docs/reference/kinesis.md describes them."""
    members = msgspec.json.decode(record, type=dict[str, msgspec.Raw])
    chunked, fragments = {}, []
    for name in ("before", "after"):
        if (image := bytes(members[name])) == b"null":
            continue
        identifier, starts = machine.secret_hex(16), range(0, len(image), FRAGMENT_BYTES)
        chunked[name] = {"chunk_id": identifier, "total_fragments": len(starts), "crc32c": str(await crc32c(image))}
        decode = codecs.getincrementaldecoder("utf-8")().decode
        for index, start in enumerate(starts):
            data = decode(image[start : start + FRAGMENT_BYTES])
            fragments.append(
                msgspec.json.encode({"type": "fragment", "chunk_id": identifier, "index": index, "data": data})
            )
            await asyncio.sleep(0)
    main = {**members, "type": "chunked", "before": None, "after": None, "chunked": chunked}
    return [msgspec.json.encode(main), *fragments]


async def crc32c(data: bytes) -> int:
    """Return the CRC-32C of RFC 3720, and yield to the event loop every few milliseconds."""
    crc = 0xFFFFFFFF
    for start in range(0, len(data), _STEP_BYTES):
        for byte in data[start : start + _STEP_BYTES]:
            crc = _CRC_TABLE[crc & 0xFF ^ byte] ^ crc >> 8
        await asyncio.sleep(0)
    return crc ^ 0xFFFFFFFF
