"""The hash of a partition key, satisfies_hash_partition(), and the SQL functions for the hashes of its types.

A dump loads rows directly into partitions, so each row must hash to the same partition as in PostgreSQL. Most of
PostgreSQL's hash functions work on the fields of a value's binary form, which each type's `send` function provides.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import PLAIN_CONTEXT, Context
from frontend.sql.functions.hashing import hash_bigint_extended, hash_bytes_extended, hash_inet_extended
from frontend.sql.system_catalog.registry import find_by_oid
from frontend.types import oids
from frontend.types.casts import is_binary_coercible
from frontend.types.registry import type_by_oid
from storage.catalog.objects import PartitionKey, Relation, Table
from storage.catalog.type_oids import form_of

_SEED = 0x7A5B22367996DCFD
_MASK = (1 << 64) - 1
_NUMERIC_SPECIAL = 0xC000


def _sent(type_oid: int, value: Any) -> bytes:
    return type_by_oid(type_oid).send(value, PLAIN_CONTEXT)


def _as_integer(type_oid: int) -> Callable[..., int]:
    return lambda value, seed=_SEED: hash_bigint_extended(
        int.from_bytes(_sent(type_oid, value), "big", signed=True), seed
    )


def _as_bytes(type_oid: int) -> Callable[..., int]:
    return lambda value, seed=_SEED: hash_bytes_extended(_sent(type_oid, value), seed)


def _text(value: str) -> int:
    return hash_bytes_extended(value.encode(), _SEED)


def _float(value: float, seed: int = _SEED) -> int:
    if value == 0:
        return seed
    return hash_bytes_extended(struct.pack("<d", value if value == value else float("nan")), seed)


def _numeric(value: Any, seed: int = _SEED) -> int:
    data = _sent(oids.NUMERIC, value)
    count, weight, sign = struct.unpack_from(">hhH", data)
    if sign >= _NUMERIC_SPECIAL:
        return seed
    if not count:
        return seed - 1
    digits = struct.unpack_from(f">{count}h", data, 8)
    return hash_bytes_extended(struct.pack(f"<{count}h", *digits), seed) ^ int(weight)


HASHES: dict[int, Callable[[Any], int]] = {
    **dict.fromkeys((oids.INT2, oids.INT4, oids.INT8), lambda value: hash_bigint_extended(value, _SEED)),
    **{kind: _as_integer(kind) for kind in (oids.BOOL, oids.OID, oids.DATE, oids.TIME)},
    **{kind: _as_integer(kind) for kind in (oids.TIMESTAMP, oids.TIMESTAMPTZ)},
    **{kind: _as_bytes(kind) for kind in (oids.UUID, oids.BYTEA, oids.MACADDR)},
    **dict.fromkeys((oids.TEXT, oids.VARCHAR, oids.NAME), _text),
    **dict.fromkeys((oids.FLOAT4, oids.FLOAT8), _float),
    **dict.fromkeys((oids.INET, oids.CIDR), lambda value: hash_inet_extended(value, _SEED)),
    oids.BPCHAR: lambda value: _text(value.rstrip(" ")),
    oids.NUMERIC: _numeric,
}  # fmt: skip
"""The hash function of each type that a hash partition key may have. Domains and enums go by their stored form."""


def _register(name: str, type_name: str, seeded: Callable[[Any, int], int]) -> None:
    """Register a 64-bit hash function, and the 32-bit one that is its lower half for the seed 0."""
    extended = f"{name}_extended" if "_" in name else f"{name}extended"
    scalar(f"{extended}({type_name},int8)")(lambda value, seed: (seeded(value, seed) + 2**63) % 2**64 - 2**63)
    scalar(f"{name}({type_name})")(lambda value: (seeded(value, 0) + 2**31) % 2**32 - 2**31)


_register("hashbool", "bool", _as_integer(oids.BOOL))
_register("hashbytea", "bytea", _as_bytes(oids.BYTEA))
_register("hashdate", "date", _as_integer(oids.DATE))
_register("hashfloat4", "float4", _float)
_register("hashfloat8", "float8", _float)
_register("hash_numeric", "numeric", _numeric)
_register("time_hash", "time", _as_integer(oids.TIME))
_register("timestamp_hash", "timestamp", _as_integer(oids.TIMESTAMP))
_register("timestamptz_hash", "timestamptz", _as_integer(oids.TIMESTAMPTZ))
_register("uuid_hash", "uuid", _as_bytes(oids.UUID))


def key_hasher(key: PartitionKey) -> Callable[[Sequence[Any]], int]:
    """Return a function from the values of a hash partition key to their unsigned 64-bit hash."""
    hashes = [HASHES[form_of(part.type)] for part in key.parts]

    def hash_of(values: Sequence[Any]) -> int:
        total = 0
        for one, value in zip(hashes, values, strict=True):
            if value is not None:
                total ^= (one(value) + 0x49A0F4DD15E5A8E3 + (total << 54) + (total >> 7)) & _MASK
        return total

    return hash_of


@scalar("satisfies_hash_partition(oid,int4,int4,any)", context=True, typed=True)
def satisfies_hash_partition(
    context: Context,
    oid: int | None,
    modulus: int | None,
    remainder: int | None,
    *values: Any,
    argument_types: Sequence[int],
) -> bool:
    """Check whether a key of the hash partitioned table `oid` belongs to the partition with this bound."""
    # The function is not strict, because a key may contain NULL.
    if oid is None or modulus is None or remainder is None:
        return False
    if modulus <= 0:
        raise SqlError("22023", "modulus for hash partition must be an integer value greater than zero")
    if remainder < 0:
        raise SqlError("22023", "remainder for hash partition must be an integer value greater than or equal to zero")
    if remainder >= modulus:
        raise SqlError("22023", "remainder for hash partition must be less than modulus")

    table = context.catalog.objects.get(oid)
    key = table.partition_key if isinstance(table, Table) else None
    if key is None or key.strategy != "h":
        # System relations are not in the catalog.
        if (relation := table if isinstance(table, Relation) else find_by_oid(oid)) is None:
            raise SqlError("XX000", f"could not open relation with OID {oid}")
        raise SqlError("22023", f'"{relation.name}" is not a hash partitioned table')

    # The values are declared as "any", so the binder has neither counted nor converted them.
    if len(values) != len(key.parts):
        counts = f"({len(key.parts)}) does not match number of partition keys provided ({len(values)})"
        raise SqlError("22023", f"number of partitioning columns {counts}")
    for number, (part, given) in enumerate(zip(key.parts, argument_types[3:], strict=True), 1):
        if not is_binary_coercible(given, part.type):
            wanted, found = type_by_oid(part.type).name, type_by_oid(given).name
            message = f"column {number} of the partition key has type {wanted}, but supplied value is of type {found}"
            raise SqlError("22023", message)
    return key_hasher(key)(values) % modulus == remainder
