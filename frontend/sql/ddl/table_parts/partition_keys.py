"""The PARTITION BY and FOR VALUES clauses: their validation, and their conversion to catalog records."""

from __future__ import annotations

from bisect import insort
from typing import Literal

from msgspec.structs import replace

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts import indexes
from frontend.sql.ddl.table_parts.columns import SYSTEM_COLUMN_NAMES
from frontend.sql.deparse.stored_text import shown
from frontend.sql.executor.key_types import has_ordered_keys
from frontend.sql.functions.partition_hashing import HASHES
from frontend.sql.parser import ast
from frontend.sql.partition_bounds import bounds_of
from frontend.sql.system_catalog.partitions import STRATEGIES, values_text
from frontend.types.collators import collator_of
from frontend.types.representations import checked_value
from storage.catalog.objects import MAXVALUE, MINVALUE, Column, KeyPart, Partition, PartitionKey, Table
from storage.catalog.type_oids import form_of
from storage.encoding.rows import encode_value

KEY_PARTS_MAX = 32

_LETTERS: dict[str, Literal["r", "l", "h"]] = {"range": "r", "list": "l", "hash": "h"}
_INFINITE = {"minvalue": MINVALUE, "maxvalue": MAXVALUE}

# ── keys ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def partition_key(environment: DdlEnvironment, table: Table, node: ast.PartitionBy) -> PartitionKey:
    """Resolve PARTITION BY for a table whose columns are complete."""
    strategy = _LETTERS.get(node.strategy.lower())
    if strategy is None:
        raise SqlError("22023", f'unrecognized partitioning strategy "{node.strategy}"')
    if len(node.elements) > KEY_PARTS_MAX:
        raise SqlError("54011", f"cannot partition using more than {KEY_PARTS_MAX} columns")
    if strategy == "l" and len(node.elements) > 1:
        raise SqlError("42P17", 'cannot use "list" partition strategy with more than one column')
    parts = [_key_part(environment, table, element, strategy) for element in node.elements]
    return PartitionKey(strategy=strategy, parts=tuple(parts))


def _key_part(environment: DdlEnvironment, table: Table, node: ast.PartitionElement, strategy: str) -> KeyPart:
    """Resolve one element of PARTITION BY. `strategy` is "r", "l" or "h", for range, list or hash."""
    expression, collation, position = node.expression, node.collation, node.position
    # An element is resolved like an index key. A plain column is checked first, because its errors differ.
    while isinstance(expression, ast.Collate):
        collation, expression = collation or expression.names, expression.operand
    if isinstance(expression, ast.ColumnReference) and len(expression.names) == 1 and not expression.star:
        name = expression.names[0]
        if name in SYSTEM_COLUMN_NAMES:
            raise SqlError("42P17", f'cannot use system column "{name}" in partition key', position=position)
        if names.find_column(table, name) is None:
            raise SqlError("42703", f'column "{name}" named in partition key does not exist', position=position)
    element = ast.IndexElement(expression=expression, collation=collation, opclass=node.opclass)
    try:
        part = indexes.key_part(environment, table, element, "hash" if strategy == "h" else "btree")
    except SqlError as error:
        error.message = error.message.replace("index expression", "partition key expression")
        raise

    if part.compared_as or part.operator_class == "oid_ops":
        raise unsupported("a partition key with an operator class of another type")
    collator = collator_of(part.locale)
    if strategy != "r" and (collator is None or collator.is_exact):
        part = replace(part, locale=None)  # Equality is all that routing needs, and no version of ICU changes it.
    if strategy == "h" and part.locale is not None:
        raise unsupported("hash partitioning with a nondeterministic collation")

    # A row is routed before its generated columns are computed, so the key cannot use them.
    used = part_columns(environment, table, part)
    if not used:
        raise SqlError("42P17", "cannot use constant expression as partition key")
    for column in [table.columns[number - 1] for number in sorted(used)]:
        if column.generated:
            detail = f'Column "{column.name}" is a generated column.'
            raise SqlError("42P17", "cannot use generated column in partition key", detail=detail, position=position)

    if strategy == "r" and not has_ordered_keys(part.type):
        raise unsupported(f"range partitioning by type {Types(environment.draft.catalog).name(part.type)}")
    if strategy == "h" and form_of(part.type) not in HASHES:
        raise unsupported(f"hash partitioning by type {Types(environment.draft.catalog).name(part.type)}")
    return part


def part_columns(environment: DdlEnvironment, table: Table, part: KeyPart) -> set[int]:
    """Return the attribute numbers that one part of a key reads."""
    return (
        {part.number} if part.expression is None else expressions.columns_of_text(environment, part.expression, table)
    )


def key_columns(environment: DdlEnvironment, table: Table) -> set[int]:
    """Return the attribute numbers that the table's partition key reads, if it has one."""
    parts = () if table.partition_key is None else table.partition_key.parts
    return {number for part in parts for number in part_columns(environment, table, part)}


# ── bounds ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def new_partition(environment: DdlEnvironment, parent: Table, child: Table, node: ast.PartitionBound) -> Partition:
    """Resolve FOR VALUES or DEFAULT. Raise 42P17 if another partition of `parent` accepts some of the same keys."""
    key, position = parent.partition_key, node.position
    assert key is not None

    # The default partition takes the keys that no other accepts. Hash partitioning has no such keys.
    if node.kind == "default":
        if key.strategy == "h":
            raise SqlError("42P16", "a hash-partitioned table may not have a default partition")
        if other := bounds_of(parent).default:
            name = environment.draft.catalog.table(other).name
            message = f'partition "{child.name}" conflicts with existing default partition "{name}"'
            raise SqlError("42P17", message, position=position)
        return Partition(table=child.oid, is_default=True)

    if node.kind != {"r": "range", "l": "in", "h": "hash"}[key.strategy]:
        message = f"invalid bound specification for a {STRATEGIES[key.strategy].lower()} partition"
        raise SqlError("42P16", message, position=position)
    if node.kind == "hash":
        return _hash_partition(environment, parent, child, node)
    if node.kind == "in":
        values = [_value(environment, parent, key.parts[0], value) for value in node.values]
        partition = Partition(table=child.oid, values=tuple(dict.fromkeys(values)))
    else:
        for word, bound in (("FROM", node.values), ("TO", node.to_values)):
            if len(bound) != len(key.parts):
                raise SqlError("42P16", f"{word} must specify exactly one value per partitioning column")
        low, high = (_range_bound(environment, parent, key, bound) for bound in (node.values, node.to_values))
        partition = Partition(table=child.oid, low=low, high=high)

    # List and range bounds are both intervals of encoded keys, so one test finds an overlap of either kind.
    bounds = bounds_of(parent)
    for start, end in bounds.intervals(partition):
        if start >= end:
            lower, upper = (values_text(environment.context, key, each) for each in (partition.low, partition.high))
            raise SqlError(
                "42P17",
                f'empty range bound specified for partition "{child.name}"',
                detail=f"Specified lower bound {lower} is greater than or equal to upper bound {upper}.",
                position=node.values[0].position,
            )
        for _, _, other in bounds.overlapping(start, end):
            raise _overlap(environment, child, other, node.values[0].position)
    return partition


def with_partition(parent: Table, partition: Partition) -> tuple[Partition, ...]:
    """Return the parent's partitions and a new one, in the order of their bounds."""
    bounds = bounds_of(parent)

    def order(each: Partition) -> tuple[bool, int, int, list[tuple[bytes, bytes]]]:
        return each.is_default, each.modulus, each.remainder, sorted(bounds.intervals(each))

    found = list(parent.partitions)
    insort(found, partition, key=order)
    return tuple(found)


def _overlap(environment: DdlEnvironment, child: Table, other: int, position: int) -> SqlError:
    name = environment.draft.catalog.table(other).name
    return SqlError("42P17", f'partition "{child.name}" would overlap partition "{name}"', position=position)


def _value(environment: DdlEnvironment, parent: Table, part: KeyPart, node: ast.Expression) -> bytes:
    name = shown(environment.draft.catalog, part.expression) or parent.columns[part.number - 1].name
    column = Column(number=1, name=name, type=part.type, typmod=part.typmod)
    try:
        return checked_value(expressions.value_for(environment, node, parent, column), column)
    except SqlError as error:
        if error.routine == "cookDefault":
            type_name = Types(environment.draft.catalog).name(part.type)
            message = f'specified value cannot be cast to type {type_name} for column "{name}"'
            raise SqlError("42804", message, position=error.position) from None
        error.message = error.message.replace("DEFAULT expressions", "partition bound")
        error.message = error.message.replace("DEFAULT expression", "partition bound expression")
        raise


def _range_bound(
    environment: DdlEnvironment, parent: Table, key: PartitionKey, nodes: list[ast.Expression]
) -> tuple[bytes | int, ...]:
    bound: list[bytes | int] = []
    for part, node in zip(key.parts, nodes, strict=True):
        word = node.names[0] if isinstance(node, ast.ColumnReference) and len(node.names) == 1 else ""
        value = _INFINITE.get(word) or _value(environment, parent, part, node)
        if value == encode_value(None):
            raise SqlError("42P17", "cannot specify NULL in range bound")
        if bound and isinstance(bound[-1], int) and value != bound[-1]:
            word = "MINVALUE" if bound[-1] == MINVALUE else "MAXVALUE"
            raise SqlError("42804", f"every bound following {word} must also be {word}", position=node.position)
        bound.append(value)
    return tuple(bound)


def _hash_partition(environment: DdlEnvironment, parent: Table, child: Table, node: ast.PartitionBound) -> Partition:
    """Resolve FOR VALUES WITH (MODULUS m, REMAINDER r)."""
    numbers: dict[str, int] = {}
    for option in node.options:
        position = option.position
        if option.name not in ("modulus", "remainder"):
            message = f'unrecognized hash partition bound specification "{option.name}"'
            raise SqlError("42601", message, position=position)
        if option.name in numbers:
            raise SqlError("42710", f"{option.name} for hash partition provided more than once", position=position)
        numbers[option.name] = int(str(option.value))
    for word in ("modulus", "remainder"):
        if word not in numbers:
            raise SqlError("42601", f"{word} for hash partition must be specified")
    modulus, remainder = numbers["modulus"], numbers["remainder"]
    if modulus <= 0:
        raise SqlError("42P16", "modulus for hash partition must be an integer value greater than zero")
    if remainder >= modulus:
        raise SqlError("42P16", "remainder for hash partition must be less than modulus")

    # Each modulus must divide the next larger one. The partitions are sorted by modulus, so the two neighbors suffice.
    smaller = [other for other in parent.partitions if other.modulus <= modulus]
    for other in (*smaller[-1:], *parent.partitions[len(smaller) :][:1]):
        if max(modulus, other.modulus) % min(modulus, other.modulus):
            relation = "is not divisible by" if modulus > other.modulus else "is not a factor of"
            existing = f'the modulus of existing partition "{environment.draft.catalog.table(other.table).name}"'
            raise SqlError(
                "42P17",
                "every hash partition modulus must be a factor of the next larger modulus",
                detail=f"The new modulus {modulus} {relation} {other.modulus}, {existing}.",
            )

    # One modulus thus divides the other, and two partitions overlap if their remainders agree modulo the smaller.
    for other in parent.partitions:
        if (remainder - other.remainder) % min(modulus, other.modulus) == 0:
            raise _overlap(environment, child, other.table, node.position)
    return Partition(table=child.oid, modulus=modulus, remainder=remainder)
