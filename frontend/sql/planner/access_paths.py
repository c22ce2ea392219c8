"""Access path selection: which index to scan, over which key range, and which conditions the scan satisfies.

A condition can be used for a key column if it compares that column, or a structurally equal index expression, with a
value that does not depend on the scanned row. The usable forms are `=`, `<` and the other comparisons within the
column's operator family, IN lists, = ANY (array), IS NULL, IS NOT NULL, a pattern with a fixed prefix, and a bare
boolean column. For each index, the conditions are matched to its key columns in order: equalities first, then one value
list, then one range. Conditions that the path satisfies exactly are not rechecked.

    cost     rows read × (0.5 from the table itself, 3 through an index, where each entry costs a point read)
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from msgspec import Struct, structs

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.sql.binder.collations import as_key, is_key
from frontend.sql.binder.definitions import stored_expression
from frontend.sql.binder.stored_expressions import STORED_PATH, bind_expression
from frontend.sql.executor.gin import operator_class, with_operand
from frontend.sql.executor.key_types import has_ordered_keys, is_key_compatible, part_column, row_key_columns
from frontend.sql.executor.row_tids import has_short_tids, whole_key_bytes
from frontend.sql.functions.key_conversions import BETWEEN_TYPES, OF_PATTERNS
from frontend.sql.plan import logical, walk
from frontend.sql.plan.hashing import hashable
from frontend.sql.plan.logical import COMMUTED
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.physical import (
    AccessPath,
    Bound,
    ColumnCondition,
    Conversion,
    InvertedCondition,
    TidPath,
    VirtualPath,
)
from frontend.sql.plan.walk import conjunction, conjuncts
from frontend.sql.planner.negations import push_down_not
from frontend.sql.planner.probes import Probes
from frontend.types import oids
from frontend.types.character_types import is_c
from frontend.types.collators import Collator, same_order
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import element_type
from storage.catalog.catalog import Catalog
from storage.catalog.objects import SPATIAL_CLASSES, Index, Table
from storage.encoding.keys import KeyColumn, is_indexable
from storage.optimizations import ENABLED

RANGE_SHARE = 1 / 3
BOTH_SHARE = 0.02
PREFIX_SHARE = 0.02
SEARCH_SHARE = 0.01
ARMS_MAX = 16
"""Maximum number of OR arms with their own access paths, since each adds code to the plan.

A large table is allowed one more arm per `ROWS_PER_ARM` rows.
"""
LARGE_ARMS_MAX = 200
ROWS_PER_ARM = 100
DISTINCT_DEFAULT = 200.0
ROW_COST = 0.5
WHOLE_ROW_COST = 1.5  # in a full scan under a LIMIT, which does not use the column cache
ENTRY_COST = 3.0
SEEK_COST = 4.0
STORED_SHAPES_MAX = 2000

_INTEGER_WIDTHS = {oids.INT2: 2, oids.INT4: 4, oids.INT8: 8}
_STRINGS = frozenset([oids.TEXT, oids.VARCHAR])


class SelectivityEstimator(Protocol):
    """The selectivity estimates and index metadata that access path selection needs."""

    probes: Probes
    hides_rows: bool = False
    """Whether the statement has a security barrier."""

    def shapes(self, scan: logical.Scan, *, inverted: bool = False) -> Sequence[KeyShape]:
        """Return the keys of the table's primary key and valid ordered indexes, or with `inverted` its GIN indexes."""

    def equal(self, key: logical.Expression, value: logical.Expression | None) -> float:
        """Estimate the fraction of rows in which `key` equals `value`, or is NULL if `value` is None."""

    def among(self, key: logical.Expression, values: tuple[logical.Expression, ...]) -> float:
        """Estimate the fraction of rows in which `key` equals one of `values`."""

    def in_array(self, key: logical.Expression, array: logical.Expression) -> float:
        """Estimate the fraction of rows in which `key` equals an element of `array`."""

    def length(self, array: logical.Expression) -> float:
        """Estimate the number of elements of an array whose values are looked up."""

    def between(
        self,
        key: logical.Expression,
        low: logical.Expression | None,
        high: logical.Expression | None,
        *,
        is_indexed: bool = False,
    ) -> float:
        """Estimate the fraction of rows in which `key` is in a range. None means an unbounded side."""

    def tightest(
        self, key: logical.Expression, bounds: Sequence[logical.Expression], *, is_upper: bool
    ) -> logical.Expression:
        """Return the bound that leaves the fewest rows."""

    def with_prefix(
        self, key: logical.Expression, pattern: logical.Expression, convert: Conversion, default: float
    ) -> float:
        """Estimate the fraction of rows in which `key` starts with the fixed prefix of `pattern`."""

    def selectivity(self, condition: logical.Expression | None) -> float:
        """Estimate the fraction of rows for which `condition` is TRUE."""


class Candidate(NamedTuple):
    """An access path with its cost. `answered` holds the conditions that it satisfies without a recheck."""

    path: AccessPath
    cost: float
    answered: tuple[logical.Expression, ...]


class KeyShape(Struct, frozen=True):
    """An index's key, expressed over the column ids of one scan. `index` is None for the primary key."""

    index: Index | None
    expressions: tuple[logical.Expression | None, ...]
    columns: tuple[KeyColumn, ...]
    unique: bool
    nulls_distinct: bool
    predicate: tuple[logical.Expression, ...]


def filtered(plan: logical.Plan, conditions: Sequence[logical.Expression]) -> logical.Plan:
    """Wrap the plan in a Filter for `conditions`, if there are any."""
    condition = conjunction(conditions)
    if condition is None:
        return plan
    return logical.Filter(columns=plan.columns, input=plan, condition=condition)


def has_subquery(node: object) -> bool:
    """Check whether an expression contains a subquery."""
    return walk.contains(node, walk.SUBQUERIES)


def stripped(expression: logical.Expression) -> logical.Expression:
    """Strip casts that affect neither equality nor order: varchar to text, and integer widening."""
    while isinstance(expression, logical.Cast):
        operand = expression.operand
        strings = expression.path.method == "binary" and {expression.type, operand.type} <= _STRINGS
        wider = _INTEGER_WIDTHS.get(operand.type, 9) < _INTEGER_WIDTHS.get(expression.type, 0)
        if not (strings or wider) or expression.path.is_defined:
            break
        expression = operand
    return expression


def relabeled(expression: logical.Expression) -> logical.Expression:
    """Strip casts that do not change the value, such as that from a domain to its base type."""
    while isinstance(expression, logical.Cast) and expression.path.method == "binary":
        expression = expression.operand
    return expression


def shapes(scan: logical.Scan, catalog: Catalog | None, *, inverted: bool = False) -> list[KeyShape]:
    """Return a table's primary key and valid ordered indexes, or its GIN indexes if `inverted` is set."""
    table = scan.table
    found = [_stored_shape(table, None, catalog)] if table.row_key and not inverted else []
    for index in () if catalog is None else map(catalog.objects.get, table.indexes):
        if isinstance(index, Index) and (index.is_inverted if inverted else index.is_searchable):
            found.append(_stored_shape(table, index, catalog) if index.valid and not index.holds_rows else None)
    return [*filter(None, [_over_scan(shape, scan) for shape in found if shape is not None])]


class _StoredShape(NamedTuple):
    """A key whose column ids are attribute numbers. It holds the records whose `id` identifies it in the cache."""

    shape: KeyShape
    has_collators: bool
    table: Table


_stored_shapes: dict[tuple[int, int], _StoredShape] = {}


def _stored_shape(table: Table, index: Index | None, catalog: Catalog | None) -> _StoredShape | None:
    """Describe an index, or the primary key for None. Return None for an index that scans cannot use.

    Results are cached unless DDL can change them while the table and the index stay the same.
    """
    known = _stored_shapes.get((id(table), id(index)))
    if known is not None:
        return known
    if index is None:
        keys = tuple([_attribute(table, number) for number in table.row_key])
        shape = KeyShape(None, keys, tuple(row_key_columns(table)), True, False, ())
    else:
        assert catalog is not None
        if index.has_own_equality or (bound := bound_parts(table, index, catalog)) is None:
            return None
        columns = tuple([part_column(part.type, key) for part, key in zip(bound[0], index.key, strict=True)])
        if not index.is_inverted and not all(is_indexable(column.type) for column in columns):
            return None
        shape = KeyShape(index, bound[0], columns, index.exclusive, not index.nulls_not_distinct, bound[1])
    known = _StoredShape(shape, any(map(_collator, shape.columns)), table)
    if not any(walk.catalog_facts((shape.expressions, shape.predicate))):
        if len(_stored_shapes) > STORED_SHAPES_MAX:
            _stored_shapes.clear()
        _stored_shapes[id(table), id(index)] = known
    return known


def _over_scan(stored: _StoredShape, scan: logical.Scan) -> KeyShape | None:
    """Express a key over the column ids of a scan. Return None if the scan lacks a column of the predicate."""
    shape, predicate = stored.shape, stored.shape.predicate
    if predicate:
        parts = [_renumbered(part, scan) for part in predicate]
        if not all(parts):
            return None
        predicate = tuple(filter(None, parts))
    expressions = tuple([part and _renumbered(part, scan) for part in shape.expressions])
    shape = structs.replace(shape, expressions=expressions, predicate=predicate)
    return _over_keys(shape) if stored.has_collators else shape


def _collator(column: KeyColumn) -> Collator | None:
    """Return the collator by which a key column orders the values of its `KeyShape` expression."""
    return column.collator if isinstance(column.collator, Collator) and column.type != oids.BYTEA else None


def _over_keys(shape: KeyShape) -> KeyShape:
    """Describe the key columns whose collators are not exact as the binder compares them: by their collation keys."""
    expressions, columns = list(shape.expressions), list(shape.columns)
    for place, (expression, column) in enumerate(zip(shape.expressions, shape.columns, strict=True)):
        if expression is not None and (collator := _collator(column)) is not None and not collator.is_exact:
            expressions[place], columns[place] = as_key(expression, collator), column._replace(type=oids.BYTEA)
    return structs.replace(shape, expressions=tuple(expressions), columns=tuple(columns))


def _renumbered(expression: logical.Expression, scan: logical.Scan) -> logical.Expression | None:
    """Rewrite an expression from attribute numbers to scan column ids. Return None if a column is missing."""
    attributes = scan.attributes
    if isinstance(expression, logical.ColumnRef):
        return reference_to(scan.columns[attributes.index(expression.id)]) if expression.id in attributes else None
    used = walk.references(expression)
    columns = zip(attributes, scan.columns, strict=True)
    replacements: dict[int, logical.Expression] = {
        number: reference_to(column) for number, column in columns if number > 0 and number in used
    }
    return walk.substitute(expression, replacements) if len(replacements) == len(used) else None


def reference_to(column: logical.Column) -> logical.ColumnRef:
    """Return an expression that refers to `column`."""
    return logical.ColumnRef(type=column.type, typmod=column.typmod, id=column.id)


def _attribute(table: Table, number: int) -> logical.ColumnRef:
    column = table.columns[number - 1]
    return logical.ColumnRef(type=column.type, typmod=column.typmod, id=number)


def bound_parts(
    table: Table, index: Index, catalog: Catalog
) -> tuple[tuple[logical.Expression, ...], tuple[logical.Expression, ...]] | None:
    """Bind an index and return (key expressions, conjuncts of the predicate), or None if that fails.

    The column ids in the expressions are attribute numbers.
    """
    keys: list[logical.Expression] = []
    try:
        for part in index.key:
            if part.number:
                keys.append(_attribute(table, part.number))
            else:
                keys.append(_bound(table, catalog, str(part.expression), "index expression"))
        predicate = (
            [] if index.predicate is None else conjuncts(_bound(table, catalog, index.predicate, "index predicate"))
        )
    except SqlError:
        return None  # the planner skips an index that it cannot bind; writers are responsible for maintaining it
    return tuple(keys), tuple(predicate)


def _bound(table: Table, catalog: Catalog, text: str, kind: Any) -> logical.Expression:
    node = stored_expression(catalog, text)
    bound = bind_expression(node, catalog, STORED_PATH, plain_context(catalog), kind, table=table, stored=text)
    # Normalize COLLATE and NOT as `rewrite` does for statement conditions.
    return walk.rewrite(walk.without_collate(bound.expression), push_down_not)


# ── matching ────────────────────────────────────────────────────────────────────────────────────────────────────────


@dataclasses.dataclass(slots=True)
class _Match:
    """The restriction that one condition places on one key column."""

    kind: str  # = < <= > >= in any null notnull like pattern
    value: logical.Expression | None
    condition: logical.Expression
    items: tuple[logical.Expression, ...] = ()
    prefix: str = ""
    exact: bool = True
    convert: Conversion | None = None
    following: tuple[tuple[logical.Expression, logical.Expression], ...] = ()  # (column, value) of a row comparison


def _has_order(match: _Match, collator: Collator | None, part: int = 0) -> bool:
    """Check whether a match holds for keys in the order of `collator`. `part` is a field of a row comparison."""
    if match.kind[0] not in "<>":
        return True
    condition = match.condition
    comparison = condition.parts[part][0] if isinstance(condition, logical.RowComparison) else condition
    assert isinstance(comparison, logical.Call)
    return same_order(comparison.collator, collator) and (
        comparison is condition or not is_key(comparison.arguments[0])
    )


def _typed(match: _Match, key: logical.Expression, value_type: int) -> _Match | None:
    """Attach the conversion needed to compare the key with `value_type`, or return None if none exists."""
    if value_type == oids.TID and match.kind[0] in "<>":  # Keys do not order rows among page positions.
        return None
    if is_key_compatible(key.type, value_type):
        return match
    convert = BETWEEN_TYPES.get((key.type, value_type))
    if convert is None or not ENABLED.converted_keys:
        return None
    if match.kind == "=" and match.value is not None:
        match = _Match("in", None, match.condition, items=(match.value,))
    return dataclasses.replace(
        match, kind={"<": "<=", ">": ">="}.get(match.kind, match.kind), exact=False, convert=convert
    )


def is_independent(expression: object, own: frozenset[int]) -> bool:
    """Check whether a value can be computed before the scan.

    It must not be volatile or refer to the scan's columns (`own`), even in a subquery.
    """
    if isinstance(expression, logical.ColumnRef):
        return expression.id not in own
    if isinstance(expression, (logical.Constant, logical.ParameterRef)):
        return True
    if own & walk.references(expression) or walk.contains(expression, logical.CaseValue):
        return False
    return not any(call.volatile == "v" for call in walk.find(expression, logical.Call))


def _match(condition: logical.Expression, key: logical.Expression, own: frozenset[int]) -> _Match | None:
    """Return how `condition` restricts the key expression, or None if it does not."""
    if isinstance(condition, logical.Call):
        return _match_call(condition, key, own)

    # `key IN (…)` and `key = ANY (array)` need values that do not depend on the scanned row (`own`).
    if isinstance(condition, logical.InList) and not condition.negated:
        if stripped(condition.operand) != key or not _plain_comparison(condition.comparison):
            return None
        kind = condition.items[0].type
        if not all(is_independent(item, own) and is_key_compatible(kind, item.type) for item in condition.items):
            return None
        return _typed(_Match("in", None, condition, items=condition.items), key, kind)
    if isinstance(condition, logical.Quantified) and not condition.all:
        if stripped(condition.operand) != key or not _plain_comparison(condition.comparison):
            return None
        assert isinstance(condition.comparison, logical.Call)
        if not is_independent(condition.array, own):
            return None
        return _typed(_Match("any", condition.array, condition), key, condition.comparison.arguments[1].type)

    if isinstance(condition, logical.RowComparison):
        return _match_row(condition, key, own)
    if isinstance(condition, logical.NullTest) and not condition.row and stripped(condition.operand) == key:
        return _Match("notnull" if condition.negated else "null", None, condition)

    # A Boolean key can be a condition by itself: `key`, `key IS TRUE` and `NOT key` are equalities.
    if condition == key and key.type == oids.BOOL:
        return _Match("=", logical.Constant(type=oids.BOOL, value=True), condition)
    if isinstance(condition, logical.BooleanTest) and condition.operand == key and not condition.negated:
        if condition.test == "unknown":
            return _Match("null", None, condition)
        return _Match("=", logical.Constant(type=oids.BOOL, value=condition.test == "true"), condition)
    if isinstance(condition, logical.Not) and condition.operand == key:
        return _Match("=", logical.Constant(type=oids.BOOL, value=False), condition)
    return None


def _match_row(condition: logical.RowComparison, key: logical.Expression, own: frozenset[int]) -> _Match | None:
    """Match a row comparison such as (a, b) > (x, y), as used in keyset pagination.

    The scan starts at a = x, or at (x, y) if b is the next key column.
    """
    operator, columns, values = condition.operator[0] + "=", condition.left, condition.right
    if stripped(values[0]) == key:
        operator, columns, values = COMMUTED[operator], values, columns
    if stripped(columns[0]) != key or not is_independent(values[0], own) or not hashable(key.type):
        return None
    following: tuple[tuple[logical.Expression, logical.Expression], ...] = ()
    if ENABLED.compound_bounds and is_key_compatible(key.type, values[0].type) and is_independent(values, own):
        following = tuple(zip(columns[1:], values[1:], strict=True))
    return _typed(_Match(operator, values[0], condition, exact=False, following=following), key, values[0].type)


def _plain_comparison(comparison: logical.Expression) -> bool:
    return (
        isinstance(comparison, logical.Call)
        and comparison.operator == "="
        and comparison.arguments[0].type not in oids.GEOMETRIC_TYPES
        and all(isinstance(stripped(argument), logical.CaseValue) for argument in comparison.arguments)
    )


def _match_call(condition: logical.Call, key: logical.Expression, own: frozenset[int]) -> _Match | None:
    """Match a binary operator or function that compares the key with a value from outside the scanned row."""
    if len(condition.arguments) != 2:
        return None
    left, right = condition.arguments
    operator = condition.operator

    # A pattern restricts the key to its fixed prefix. For a constant LIKE pattern, that is known now. Any other is
    # analyzed at run time, and the condition is checked again on the rows.
    if condition.signature.startswith("starts_with("):
        operator = "^@"
    if (
        operator in OF_PATTERNS
        and stripped(left) == key
        and (condition.collator is None or condition.collator.is_exact)
    ):
        if operator == "~~" and isinstance(right, logical.Constant) and right.value and "\\" not in right.value:
            return _match_like(condition, key, right.value)
        if key.type in _STRINGS and right.type == oids.TEXT and is_independent(right, own) and ENABLED.converted_keys:
            return _Match("pattern", right, condition, exact=False, convert=OF_PATTERNS[operator])

    # A Boolean has only one other value, so `key <> x` is `key = NOT x`.
    if operator == "<>" and key.type == oids.BOOL and left == key and is_independent(right, own):
        return _Match("=", logical.Not(type=oids.BOOL, operand=right), condition)

    # An ordinary comparison may have the key on either side.
    if operator not in COMMUTED:
        return None
    if stripped(left) == key and is_independent(right, own):
        value = right
    elif stripped(right) == key and is_independent(left, own):
        value, operator = left, COMMUTED[operator]
    else:
        return None
    return _typed(_Match(operator, value, condition), key, value.type) if hashable(key.type) else None


def _match_like(condition: logical.Call, key: logical.Expression, pattern: str) -> _Match | None:
    if key.type not in _STRINGS:
        return None
    place = next((at for at, character in enumerate(pattern) if character in "%_\\"), len(pattern))
    if place == len(pattern):
        return _Match("=", logical.Constant(type=oids.TEXT, value=pattern), condition)
    if place == 0:
        return None
    return _Match("like", None, condition, prefix=pattern[:place], exact=pattern[place:] == "%")


# ── building paths ──────────────────────────────────────────────────────────────────────────────────────────────────


def candidates(
    scan: logical.Scan,
    conditions: Sequence[logical.Expression],
    table_rows: float,
    shares: SelectivityEstimator,
) -> list[Candidate]:
    """Return all useful access paths for these conditions, excluding the full table scan."""
    own = walk.produced_columns(scan)
    found: list[Candidate | None] = []
    mentioned = frozenset().union(*map(walk.references, conditions))
    for shape in shares.shapes(scan):
        first = shape.expressions[0]
        may_match = shape.predicate or (first is not None and walk.references(first) <= mentioned)
        if may_match and implies_index_predicate(shape, conditions, own, shares):
            candidate = _match_index(shape, conditions, own, table_rows, shares)
            if candidate is not None and (ENABLED.primary_key_scans if shape.index is None else ENABLED.index_scans):
                found.append(candidate)
    for shape in shares.shapes(scan, inverted=True):
        if implies_index_predicate(shape, conditions, own, shares) and ENABLED.inverted_index_scans:
            found.append(inverted_search(shape, conditions, own, table_rows))
    for condition in conditions:
        if isinstance(condition, logical.BooleanOperation) and condition.operator == "or" and ENABLED.or_scans:
            found.append(_either(scan, condition, conditions, table_rows, shares))
    # Whether a lookup passes a hidden row to its policy would confirm a guess of the checksum of all its columns.
    if logical.CTID in scan.attributes and ENABLED.converted_keys and not shares.hides_rows:
        found += [_by_tid(scan, condition, table_rows, shares) for condition in conditions]
    return [*filter(None, found)]


def _by_tid(
    scan: logical.Scan, condition: logical.Expression, table_rows: float, shares: SelectivityEstimator
) -> Candidate | None:
    """Build the path for `ctid = value`, `ctid IN (…)` or `ctid = ANY (array)`, or return None."""
    table, ctid = scan.table, reference_to(scan.columns[scan.attributes.index(logical.CTID)])
    match = _match(condition, ctid, walk.produced_columns(scan))
    if match is None or match.kind not in ("=", "in", "any"):
        return None
    values = match.items if match.value is None else (match.value,)
    is_exact = bool(whole_key_bytes(table))
    if not is_exact and walk.free_columns(values):
        return None  # All keys may begin alike, so that each outer row would read the whole table.
    count = shares.length(values[0]) if match.kind == "any" else float(len(values))
    path = TidPath(index=None, key=(), conditions=(condition,), rows=count, lookups=count)
    path = replace(path, many_array=values[0]) if match.kind == "any" else replace(path, many=values)
    if has_short_tids(table):
        for shape in shares.shapes(scan):
            if shape.unique and (shape.index.primary if shape.index else table.row_key == table.key_columns):
                path = replace(path, primary_index=shape.index, primary_key=shape.columns)
        if not path.primary_key:
            return None
    return Candidate(path, SEEK_COST * count + (count if is_exact else table_rows) * ROW_COST, (condition,))


def implies_index_predicate(
    shape: KeyShape, conditions: Sequence[logical.Expression], own: frozenset[int], shares: SelectivityEstimator
) -> bool:
    """Check whether the conditions imply the predicate of a partial index."""
    return not shape.predicate or all(is_implied(part, conditions, own, shares.probes) for part in shape.predicate)


def is_implied(
    part: logical.Expression, conditions: Sequence[logical.Expression], own: frozenset[int], probes: Probes
) -> bool:
    """Check whether `part` is TRUE whenever the conditions on the columns `own` are."""
    if part in conditions:
        return True
    if not ENABLED.implied_predicates:
        return False
    if isinstance(part, logical.BooleanOperation):
        implied = [is_implied(item, conditions, own, probes) for item in part.arguments]
        return any(implied) if part.operator == "or" else all(implied)
    if isinstance(part, logical.NullTest) and part.negated and not part.row:
        matches = [_match(condition, stripped(part.operand), own) for condition in conditions]
        return any(match is not None and match.kind != "null" for match in matches)
    if isinstance(part, logical.InList | logical.Quantified):
        if getattr(part.comparison, "operator", "") not in ("=", "<>"):
            return False  # other operators may distinguish equal values
        operand, direction = part.operand, "="
    elif isinstance(part, logical.Call) and part.operator in (*COMMUTED, "<>") and len(part.arguments) == 2:
        operand, direction = part.arguments[0], "=" if part.operator == "<>" else part.operator[0]
    else:
        return False
    # `x = v` implies `x op c` if `v op c`, and `x >= v` implies `x > c` if `v > c`.
    key = stripped(operand)
    for condition in conditions:
        match = _match(condition, key, own)
        if match is None or not match.exact or not (match.kind in ("=", "in", "any") or match.kind[0] == direction):
            continue
        if isinstance(part, logical.Call) and not _has_order(match, part.collator):
            continue
        values = match.items if match.value is None else (match.value,)
        quantified = condition if isinstance(condition, logical.Quantified) and match.kind == "any" else None
        if quantified is not None:
            assert isinstance(quantified.comparison, logical.Call)
            values = (quantified.comparison.arguments[1],)  # the placeholder for each element of the array
        if len(values) <= ARMS_MAX and all(is_key_compatible(operand.type, value.type) for value in values):
            tests = [
                replace(part, operand=value)
                if isinstance(part, logical.InList | logical.Quantified)
                else replace(part, arguments=(value, part.arguments[1]))
                for value in values
            ]
            test = conjunction(tests) or part
            if quantified is not None:  # The test must hold for ALL elements.
                unused = logical.Constant(type=oids.BOOL, value=True)
                test = replace(quantified, operand=unused, comparison=test, all=True)
            if probes.is_true(test):
                return True
    return False


def _is_or(condition: logical.Expression) -> bool:
    return isinstance(condition, logical.BooleanOperation) and condition.operator == "or"


def _arms(condition: logical.Expression) -> list[logical.Expression]:
    if isinstance(condition, logical.BooleanOperation) and condition.operator == "or":
        return [arm for argument in condition.arguments for arm in _arms(argument)]
    return [condition]


def _either(
    scan: logical.Scan,
    condition: logical.Expression,
    conditions: Sequence[logical.Expression],
    table_rows: float,
    shares: SelectivityEstimator,
) -> Candidate | None:
    """Build a path that combines one path per arm of an OR, or return None if any arm has none."""
    arms = _arms(condition)
    if len(arms) > min(ARMS_MAX + table_rows / ROWS_PER_ARM, LARGE_ARMS_MAX):
        return None
    others = [other for other in conditions if not _is_or(other)]
    paths = []
    cost = 0.0
    for arm in arms:
        best = min(
            candidates(scan, [*conjuncts(arm), *others], table_rows, shares), key=lambda item: item.cost, default=None
        )
        if best is None:
            return None
        paths.append(best.path)
        cost += best.cost
    rows = sum([path.rows for path in paths])
    path = AccessPath(index=None, key=(), conditions=(condition,), rows=rows, lookups=len(paths), arms=tuple(paths))
    return Candidate(path, cost + rows * ROW_COST, ())


_GIN_COMMUTED = {"@>": "<@", "<@": "@>", "&&": "&&", "=": "=", "%": "%", "@@": "@@", "@@@": "@@@", "~=": "~="}


def inverted_search(
    shape: KeyShape, conditions: Sequence[logical.Expression], own: frozenset[int], table_rows: float
) -> Candidate | None:
    """Build a GIN index path from all conditions that the index supports, or return None.

    The conditions are rechecked on the fetched rows.
    """
    index = shape.index
    assert index is not None
    found: list[InvertedCondition] = []
    used: list[logical.Expression] = []
    for part, (key, expression) in enumerate(zip(index.key, shape.expressions, strict=True)):
        if expression is None:
            continue
        known = operator_class(key.operator_class, key.type).wants
        for condition in conditions:
            if not isinstance(condition, logical.Call) or len(condition.arguments) != 2:
                continue
            collator = None if condition.operator == "%" else condition.collator
            if collator is not None and (not collator.is_exact or collator.has_tailored_case):
                continue  # The entries are computed without regard to the collation.
            left, right = condition.arguments
            operator = condition.operator
            if key.operator_class in SPATIAL_CLASSES:
                left, right = [relabeled(each) if relabeled(each) == expression else each for each in (left, right)]
            if stripped(left) != expression:
                left, right, operator = right, left, _GIN_COMMUTED.get(operator, "")
            if operator == "=" and not is_key_compatible(expression.type, right.type):
                continue
            if element_type(expression.type) and not element_type(right.type):
                continue  # ltree[] @> ltree is not the containment of arrays.
            if operator == "%" and condition.collator is not None and is_c(condition.collator.locale.ctype):
                operator = "% in C"
            if operator not in known:
                operator = with_operand(operator, right.type)
            if operator in known and stripped(left) == expression and is_independent(right, own):
                found.append(InvertedCondition(part=part, operator=operator, operand=right))
                used.append(condition)
    if not found:
        return None
    rows = table_rows * SEARCH_SHARE ** len(found)
    path = AccessPath(index=index, key=(), conditions=tuple(used), rows=rows, search=tuple(found))
    return Candidate(path, SEEK_COST * len(found) * 2 + rows * ENTRY_COST, shape.predicate)


_NO_RESTRICTION = AccessPath(index=None, key=())


def _match_index(
    shape: KeyShape,
    conditions: Sequence[logical.Expression],
    own: frozenset[int],
    table_rows: float,
    shares: SelectivityEstimator,
) -> Candidate | None:
    """Return the best use of one B-tree for the conditions, or None if it does not restrict the scan.

    A path takes equalities for the leading key columns, then at most one list of values, then a prefix or range. `used`
    collects the conditions that shape the path, and `answered` those that the rows need not be tested for.
    """
    equals: list[logical.Expression | None] = []
    answered = [condition for condition in conditions if condition in shape.predicate] if shape.predicate else []
    used: list[logical.Expression] = []
    share = 1.0
    path = _NO_RESTRICTION
    listed = 1.0
    only_values = True
    for position, key in enumerate(shape.expressions):
        if key is None:
            break
        matches = [match for condition in conditions if (match := _match(condition, key, own)) is not None]
        if not matches:
            break

        # IS NULL selects one key value too, but that value may repeat in a unique index.
        equal = next((match for match in matches if match.kind == "="), None)
        if equal is None and shape.columns[position].nullable:
            equal = next((match for match in matches if match.kind == "null"), None)
            only_values = only_values and equal is None
        if equal is not None:
            equals.append(equal.value)
            answered.append(equal.condition)
            used.append(equal.condition)
            share *= shares.equal(key, equal.value)
            continue

        # This column ends the equalities. After a list, the range may be on the next column.
        many = next((match for match in matches if match.kind in ("in", "any")), None)
        if many is not None and ENABLED.list_scans:
            answered += [many.condition] * many.exact
            used.append(many.condition)
            path = replace(path, many=many.items or None, many_array=many.value, convert=many.convert)
            listed = float(len(many.items)) if many.value is None else shares.length(many.value)
            share *= shares.among(key, many.items) if many.value is None else shares.in_array(key, many.value)
            position += 1
            key = shape.expressions[position] if position < len(shape.expressions) else None
            if key is None or not ENABLED.compound_bounds:
                break
            matches = [match for condition in conditions if (match := _match(condition, key, own)) is not None]
        path, end = _end(path, shape, position, matches, answered, used, shares)
        share *= end
        break

    # A partial index restricts the rows even if no condition matches its key.
    if not (used or shape.predicate):
        return None
    if shape.predicate:
        share *= shares.selectivity(conjunction([part for part in shape.predicate if part not in used]))

    # With a value for every column of a unique key, each lookup finds at most one row.
    count = len(equals) + (path.many is not None or path.many_array is not None)
    complete = shape.unique and count == len(shape.columns) and (only_values or not shape.nulls_distinct)
    rows = listed if complete else table_rows * share
    path = replace(
        path, index=shape.index, key=shape.columns, equals=tuple(equals), conditions=tuple(used), unique=complete,
        rows=rows, lookups=listed,
    )  # fmt: skip
    per_row = ROW_COST if shape.index is None else ENTRY_COST
    return Candidate(path, SEEK_COST * listed + rows * per_row, tuple(answered))


def _end(
    path: AccessPath,
    shape: KeyShape,
    position: int,
    matches: list[_Match],
    answered: list[logical.Expression],
    used: list[logical.Expression],
    shares: SelectivityEstimator,
) -> tuple[AccessPath, float]:
    """Add a prefix or range after the equalities and the value list. Return (path, selectivity)."""
    key = shape.expressions[position]
    assert key is not None
    collator = _collator(shape.columns[position])
    matches = [match for match in matches if _has_order(match, collator) and has_ordered_keys(key.type)]

    def take(match: _Match) -> None:
        answered.extend([match.condition] * (match.exact and (match.kind != "like" or collator is None)))
        used.append(match.condition)

    for match in matches:
        if match.kind == "=" and match.value is not None:  # an equality that follows a value list
            take(match)
            both = Bound(value=match.value, inclusive=True)
            return replace(path, low=both, high=both), shares.equal(key, match.value)
        if match.kind == "like" and ENABLED.prefix_scans:
            take(match)
            prefix = logical.Constant(type=oids.TEXT, value=match.prefix)
            return replace(path, prefix=match.prefix), shares.with_prefix(key, prefix, OF_PATTERNS["^@"], PREFIX_SHARE)
    ends: list[Bound | None] = []
    for kinds in ((">", ">="), ("<", "<=")):
        found = [(match.value, match) for match in matches if match.kind in kinds and match.value is not None]
        if not found:
            ends.append(None)
            continue
        value = shares.tightest(key, [value for value, _ in found], is_upper=bool(ends))
        match = next(match for _, match in found if match.value is value)
        take(match)
        following = _following(match, shape, position)
        ends.append(Bound(value=value, inclusive=match.kind == kinds[1], convert=match.convert, following=following))
    low, high = ends
    if low is not None or high is not None:
        values = [None if end is None else end.value for end in ends]
        share = shares.between(key, *values, is_indexed=True)
        seconds = [end.following[0] if end is not None and end.following else None for end in ends]
        if any(seconds) and share <= 2 * shares.equal(
            key, values[0] or values[1]
        ):  # within one value of the first column
            second = shape.expressions[position + 1]
            assert second is not None
            share *= shares.between(second, *seconds, is_indexed=True)
        return replace(path, low=low, high=high), share
    for match in matches:
        if match.kind == "pattern" and match.value is not None and match.convert is not None:
            # Without a prefix the range is the whole index.
            share = shares.with_prefix(key, match.value, match.convert, 1.0)
            if share < 1.0:
                take(match)
                both = Bound(value=match.value, inclusive=True, convert=match.convert)
                return replace(path, low=both, high=both), share
    present = next((match for match in matches if match.kind == "notnull"), None)
    if present is not None and shape.columns[position].nullable:
        take(present)
        return replace(path, not_null=True), 1.0 - shares.equal(key, None)
    return path, 1.0


def _following(match: _Match, shape: KeyShape, position: int) -> tuple[logical.Expression, ...]:
    """Return the remaining values of a row comparison that match the next key columns and direction."""
    values = []
    rest = zip(match.following, shape.expressions[position + 1 :], shape.columns[position + 1 :], strict=False)
    for part, ((column, value), key, form) in enumerate(rest, 1):
        if not (_has_order(match, _collator(form), part) and has_ordered_keys(form.type)):
            break
        is_next = stripped(column) == key and form.descending == shape.columns[position].descending
        if not is_next or not is_key_compatible(form.type, value.type) or not hashable(form.type):
            break
        values.append(value)
    return tuple(values)


# ── virtual relations ───────────────────────────────────────────────────────────────────────────────────────────────


def is_category(scan: logical.VirtualScan, position: int) -> bool:
    """Check whether many rows of a system relation share each value of a column, such as a kind or a schema."""
    name, type_oid, _ = scan.relation.columns[position]
    return bool(type_oid == oids.CHAR or name.endswith(("classid", "classoid", "namespace", "schema", "schemaname")))


def virtual_key(scan: logical.VirtualScan, conditions: Sequence[logical.Expression]) -> VirtualPath | None:
    """Return a path that looks up a virtual relation by one column, or None. The condition is rechecked.

    Columns that identify an object are preferred, because the relation then computes only that object's rows.
    Categories come last.
    """
    if not ENABLED.catalog_lookups:
        return None
    if not scan.relation.is_indexed:
        return _process_key(scan, conditions)
    own, keys = walk.produced_columns(scan), scan.relation.lookup_keys
    columns = zip(scan.columns, scan.positions, strict=True)
    for column, position in sorted(columns, key=lambda at: (at[1] not in keys, is_category(scan, at[1]))):
        key = logical.ColumnRef(type=column.type, typmod=column.typmod, id=column.id)
        matches = [match for each in conditions if (match := _match(each, key, own) or _match_name(each, key, own))]
        for match in matches:
            if match.kind == "=" and match.value is not None and column.type != oids.BOOL:
                return VirtualPath(key=(position, match.value))
        for match in matches if position in keys else ():
            if match.kind in ("in", "any"):
                listed = logical.ArrayConstructor(type=pg_type_rows()[column.type].array, elements=tuple(match.items))
                return VirtualPath(key=(position, match.value or listed), key_is_array=True)
    return None


def _process_key(scan: logical.VirtualScan, conditions: Sequence[logical.Expression]) -> VirtualPath | None:
    """Return a path that looks up one session, or None. Each lookup lists a node's sessions, so joins do not use it."""
    for column, position in zip(scan.columns, scan.positions, strict=True):
        key = logical.ColumnRef(type=column.type, typmod=column.typmod, id=column.id)
        for condition in conditions if position == scan.relation.process_key else ():
            match = _match(condition, key, walk.produced_columns(scan))
            if match and match.kind == "=" and match.value is not None and not walk.references(match.value):
                return VirtualPath(key=(position, match.value))
    return None


_NAME_EQUALITIES = ("nameeqtext(name,text)", "texteqname(text,name)", "texteq(text,text)")
_EXACT_NAME = re.compile(r"\^\((\w+)\)\$")
"""The form of regular expression that psql uses to match one exact object name."""


def _match_name(condition: logical.Expression, key: logical.Expression, own: frozenset[int]) -> _Match | None:
    """Match a `name` column that is compared with text, as drivers do, or with psql's exact pattern."""

    def is_key(operand: logical.Expression) -> bool:
        return (operand.operand if isinstance(operand, logical.Cast) and operand.type == oids.TEXT else operand) == key

    if key.type != oids.NAME:
        return None
    if isinstance(condition, logical.Quantified) and not condition.all and is_key(condition.operand):
        if getattr(condition.comparison, "signature", "") in _NAME_EQUALITIES and is_independent(condition.array, own):
            return _Match("any", condition.array, condition)
    elif isinstance(condition, logical.Call) and condition.signature in _NAME_EQUALITIES:
        for operand, value in (condition.arguments, condition.arguments[::-1]):
            if is_key(operand) and is_independent(value, own):
                return _Match("=", value, condition)
    elif isinstance(condition, logical.Call) and condition.signature.startswith("nameregexeq("):
        operand, pattern = condition.arguments
        exact = isinstance(pattern, logical.Constant) and _EXACT_NAME.fullmatch(pattern.value or "")
        if exact and is_key(operand):
            return _Match("=", logical.Constant(type=key.type, value=exact[1]), condition)
    return None


def virtual_path(scan: logical.VirtualScan, conditions: Sequence[logical.Expression]) -> VirtualPath:
    """Build the path that pushes conditions down to a virtual relation that accepts them."""
    own = walk.produced_columns(scan)
    found = []
    for column, position in zip(scan.columns, scan.positions, strict=True):
        if position not in scan.relation.conditioned:
            continue
        key = logical.ColumnRef(type=column.type, typmod=column.typmod, id=column.id)
        for condition in conditions:
            match = _match(condition, key, own)
            if match is None or match.convert is not None or match.kind not in (*COMMUTED, "in", "any"):
                continue
            if not _has_order(match, None):
                continue
            items = match.items if match.value is None else (match.value,)
            is_array = match.kind == "any"
            found.append(
                ColumnCondition(
                    position=position,
                    operator="in" if match.kind in ("=", "any") else match.kind,
                    values=() if is_array else items,
                    array=match.value if is_array else None,
                    condition=condition,
                )
            )
    return VirtualPath(conditions=tuple(found))


# ── order ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def varying_keys(
    scan: logical.Scan, conditions: Sequence[logical.Expression], keys: Sequence[logical.SortKey]
) -> Sequence[logical.SortKey]:
    """Drop the sort keys that a condition fixes to one value. If that would drop all, keep all."""
    own = walk.produced_columns(scan)

    def is_fixed(key: logical.SortKey) -> bool:
        matches = [_match(condition, stripped(key.expression), own) for condition in conditions]
        return any(match is not None and match.kind == "=" for match in matches)

    return (len(keys) > 1 and [key for key in keys if not is_fixed(key)]) or keys


def ordered_path(
    shape: KeyShape,
    keys: Sequence[logical.SortKey],
    candidate: Candidate | None,
) -> AccessPath | None:
    """Return a forward or reverse path over `shape` that yields rows ordered by `keys`, or None.

    Leading key columns that are fixed by equalities need not be among the sort keys.
    """
    path = _NO_RESTRICTION if candidate is None else candidate.path
    if path.search or path.arms or not (path.ordered or ENABLED.compound_bounds):
        return None
    fixed = len(path.equals)
    if not fixed and stripped(keys[0].expression) != shape.expressions[0]:
        return None
    for reverse in (False, True):
        place = 0
        matched = True
        for key in keys:
            while place < fixed and stripped(key.expression) != shape.expressions[place]:
                place += 1
            if place >= len(shape.expressions) or stripped(key.expression) != shape.expressions[place]:
                # A complete primary key is unique, so further sort keys have no effect.
                matched = place == len(shape.expressions) and (shape.index is None or shape.index.primary)
                break
            column = shape.columns[place]
            descending = column.descending != reverse
            nulls_first = column.nulls_first != reverse
            differs = key.descending != descending or (column.nullable and key.nulls_first != nulls_first)
            differs = differs or not (
                key.any_order or (same_order(key.collator, _collator(column)) and has_ordered_keys(column.type))
            )
            if differs and place >= fixed:
                matched = False
                break
            place += 1
        if matched:
            return replace(path, index=shape.index, key=shape.columns, sorts_list=not path.ordered, reverse=reverse)
    return None
