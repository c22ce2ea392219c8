"""The bounds of one partitioned table: which partition a key belongs to, and which ones a condition can match.

Range and list bounds are intervals of byte strings, in the order-preserving encoding of index keys. Each part of a key
is encoded as 02 and its value. MINVALUE is 01 and MAXVALUE is 03, and either ends the bound. NULL is 04. A list value
is the interval of all strings that start with it. Routing, pruning and the check for overlaps are therefore binary
searches that know nothing about types.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise, product
from math import prod
from typing import Any, NamedTuple

from frontend.sql.executor.key_types import has_ordered_keys, part_column
from frontend.sql.functions.partition_hashing import key_hasher
from frontend.types import oids
from frontend.types.collators import INDETERMINATE, Collator, collator_of, same_order
from storage.catalog.objects import MAXVALUE, MINVALUE, KeyPart, Partition, Table
from storage.catalog.type_oids import form_of
from storage.encoding.keys import column_encoder, successor
from storage.encoding.rows import decode_value

COMBINATIONS_MAX = 10_000
"""Maximum number of keys that pruning looks up. Beyond that, it ignores the remaining parts of the key."""
CACHED_MAX = 1000

_LOWEST, _VALUE, _HIGHEST, _NULL = b"\x01", b"\x02", b"\x03", b"\x04"
_INFINITE = {MINVALUE: _LOWEST, MAXVALUE: _HIGHEST}


class Restriction(NamedTuple):
    """A condition on one part of a partition key.

    `operator` is <, <=, >, >=, "in" with a list as `value`, or "null" with True for IS NULL and False for IS NOT NULL.
    `collator` is that of a comparison.
    """

    operator: str
    value: Any
    collator: Collator | None = None


class Bounds:
    """The partitions of one version of a partitioned table.

    Attributes:
        default: OID of the default partition, or 0.
    """

    def __init__(self, table: Table) -> None:
        key = table.partition_key
        assert key is not None
        self.table = table
        self.default = next((each.table for each in table.partitions if each.is_default), 0)
        self._key = key
        self._hash = key_hasher(key) if key.strategy == "h" else None
        self._encoders = [_encoder(part) for part in key.parts]
        self._collators = [
            collator_of(part.locale) if has_ordered_keys(part.type) else INDETERMINATE for part in key.parts
        ]

        # A hash partition is found by its remainder, for each modulus in use.
        self._by_remainder: dict[int, dict[int, int]] = {}
        for each in table.partitions if self._hash else ():
            self._by_remainder.setdefault(each.modulus, {})[each.remainder] = each.table

        # List and range partitions are intervals of encoded keys, sorted for a binary search.
        self._intervals = sorted([(*span, each.table) for each in table.partitions for span in self.intervals(each)])
        self._lows = [low for low, _, _ in self._intervals]

    def intervals(self, partition: Partition) -> list[tuple[bytes, bytes]]:
        """Return the half-open intervals of encoded keys that a range or list bound accepts."""
        if partition.low:
            return [(self._encoded_bound(partition.low), self._encoded_bound(partition.high))]
        starts = [self._encoded_bound((value,)) for value in partition.values]
        return [(start, successor(start)) for start in starts]

    def _encoded_bound(self, bound: Sequence[bytes | int]) -> bytes:
        found = b""
        for encode, part, value in zip(self._encoders, self._key.parts, bound, strict=True):
            if isinstance(value, int):
                return found + _INFINITE[value]
            found += encode(decode_value(value, part.type))
        return found

    def find(self, *values: Any) -> int:
        """Return the OID of the partition for a row with these key values, or 0 if there is none. Hot path."""
        if self._hash is not None:
            number = self._hash(values)
            for modulus, tables in self._by_remainder.items():
                if found := tables.get(number % modulus):
                    return found
            return 0
        if self._key.strategy == "r" and None in values:
            return self.default
        key = b"".join([encode(value) for encode, value in zip(self._encoders, values, strict=True)])
        place = bisect_right(self._lows, key) - 1
        return self._intervals[place][2] if place >= 0 and key < self._intervals[place][1] else self.default

    def overlapping(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes, int]]:
        """Return (low, high, partition OID) for each interval that has keys in the half-open interval, in order."""
        first, last = max(bisect_right(self._lows, low) - 1, 0), bisect_right(self._lows, high)
        return [each for each in self._intervals[first:last] if each[0] < high and low < each[1]]

    def matching(self, restrictions: Sequence[Sequence[Restriction]]) -> Iterable[int]:
        """Return the OIDs of the partitions that can hold rows which satisfy the restrictions on each key part."""
        equal: list[dict[bytes, Any]] = []
        low, high = _LOWEST, successor(_NULL)
        for encode, collator, some in zip(self._encoders, self._collators, restrictions, strict=True):
            usable = [each for each in some if each.operator[0] not in "<>" or same_order(each.collator, collator)]
            points, low, high = _allowed(encode, usable)
            if points is None or prod(map(len, equal)) * len(points) > COMBINATIONS_MAX:
                break
            equal.append(points)
        else:
            return {self.find(*values) for values in product(*[points.values() for points in equal])} - {0}
        if low >= high:
            return ()
        if self._hash is not None:
            return [each.table for each in self.table.partitions]
        found: set[int] = set()
        for start in map(b"".join, product(*equal)):
            spans = self.overlapping(start + low, start + high)
            found.update([table for _, _, table in spans])
            # A NULL in a later part of the key leads to the default partition.
            is_covered = len(self._encoders) == 1 and spans and spans[0][0] <= low and high <= spans[-1][1]
            if not is_covered or any(one[1] != other[0] for one, other in pairwise(spans)):
                found.add(self.default)
        return found - {0}


def _encoder(part: KeyPart) -> Callable[[Any], bytes]:
    is_integer = form_of(part.type) in (oids.INT2, oids.INT4)  # such a key may be compared with any bigint
    encode = column_encoder(part_column(oids.INT8 if is_integer else part.type, part)._replace(nullable=False))
    return lambda value: _NULL if value is None else _VALUE + encode(value)


def _allowed(
    encode: Callable[[Any], bytes], restrictions: Sequence[Restriction]
) -> tuple[dict[bytes, Any] | None, bytes, bytes]:
    """Combine restrictions into (the allowed values by their encoding or None for any, low, high)."""
    points: dict[bytes, Any] | None = None
    low, high = _LOWEST, successor(_NULL)
    for operator, value, _ in restrictions:
        # IS NULL allows only the point NULL. Any other restriction excludes NULL, which is encoded above all values.
        if operator == "null" and value:
            points = {_NULL: None} if points is None or _NULL in points else {}
            continue
        high = min(high, _HIGHEST)
        if value is None:  # A comparison with NULL is never true.
            points = {}
        elif operator == "in":
            given = {encode(item): item for item in value}
            points = given if points is None else {key: item for key, item in given.items() if key in points}
        # The range includes `low` and excludes `high`, so `>` and `<=` need the successor of their value.
        elif operator in (">", ">="):
            low = max(low, encode(value) if operator == ">=" else successor(encode(value)))
        elif operator in ("<", "<="):
            high = min(high, encode(value) if operator == "<" else successor(encode(value)))
    if points is not None:
        points = {key: item for key, item in points.items() if low <= key < high}
    return points, low, high


_cache: dict[int, Bounds] = {}


def bounds_of(table: Table) -> Bounds:
    """Return the cached `Bounds` of a partitioned table."""
    found = _cache.get(table.oid)
    if found is None or found.table is not table:
        if len(_cache) >= CACHED_MAX:
            _cache.clear()
        found = _cache[table.oid] = Bounds(table)
    return found
