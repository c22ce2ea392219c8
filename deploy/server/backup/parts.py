"""The list of parts of a base snapshot by range.

The first part has the system keys, and no part is older. Each further one has a key range, and together they cover all
keys. A part is stored like a whole base snapshot: the files of a storage view, and their manifest.
"""

from __future__ import annotations

import hashlib

import msgspec

from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import Base
from deploy.server.backup.prefetch import blaming
from journal.errors import CorruptData
from storage.encoding.bounds import Bounds
from storage.ranges.range_map import END_KEY


class Part(msgspec.Struct, frozen=True):
    """The keys from `low` up to `high`, and the objects that hold them. These may hold other keys as well."""

    low: bytes
    high: bytes
    base: Base

    @property
    def bounds(self) -> Bounds:
        """Return the part's keys."""
        return Bounds(self.low, self.high)


class PartList(msgspec.Struct):
    """The parts in key order, and the checksum of their JSON encoding."""

    parts: list[Part]
    sha256: str


def in_key_order(parts: list[Part]) -> list[Part]:
    """Sort the parts of a complete base snapshot."""
    ordered = sorted(parts, key=lambda part: part.low)
    assert [part.low for part in ordered] == [b"", *[part.high for part in ordered[:-1]]], "parts overlap or lack keys"
    assert ordered[-1].high >= END_KEY, "the parts lack the last keys"
    return ordered


def list_of(parts: list[Part]) -> PartList:
    """Build the list, including its checksum, for these parts."""
    return PartList(parts, hashlib.sha256(msgspec.json.encode(parts)).hexdigest())


def read_parts(target: EncryptingTarget, base: Base) -> list[Part]:
    """Return the parts of a base snapshot by range. Raise BackupError or CorruptData if their list is unreadable."""
    with blaming(base.manifest):
        try:
            read = msgspec.json.decode(target.read(base.manifest), type=PartList)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise CorruptData(f"{target}/{base.manifest} is damaged: {error}") from error
        if read != list_of(read.parts):
            raise CorruptData(f"{target}/{base.manifest} is damaged: checksum mismatch")
    return read.parts
