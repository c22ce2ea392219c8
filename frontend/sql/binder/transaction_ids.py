"""Checks what a statement does with a table's `xmin` and with `pg_stat_activity.backend_xid`.

A committed row's `xmin` comes from its commit timestamp, and wraps around every 72 minutes. It tells versions apart,
but has no order and is no transaction's ID, so the statements that rely on either are refused. That includes the uses
of a PL/pgSQL variable that holds one (`frontend.sql.routines.version_variables`). A value can also reach a snapshot
through a function or a table, so the session refuses a statement that reads both (`SystemInformation.note_id_source`).

`backend_xid` is an ID, but a late one can be out of order (`frontend.session.state.tracked_writers`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence, Set
from typing import TYPE_CHECKING, Any

from frontend.builtin.registry import TRANSACTION_FUNCTIONS
from frontend.errors import SqlError
from frontend.evaluation.system_information import xmin_refusal
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import expressions_of, find, references, rewrite, rewrite_plans, walk
from frontend.types import oids

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.binder.statement import Variables

ACTIVITY = "pg_stat_activity"

_ORDERINGS = ("<", "<=", ">", ">=")
_NUMBERS = (oids.INT4, oids.INT8, oids.NUMERIC, oids.FLOAT8, oids.OID, oids.XID8)
_ID_FUNCTIONS = (
    "age(xid)", "pg_xact_status(", "txid_status(", "pg_visible_in_snapshot(", "txid_visible_in_snapshot(",
)  # fmt: skip


def check_transaction_ids(plan: logical.Plan, variables: Variables | None) -> logical.Plan:
    """Return the plan, whose scans of pg_stat_activity give writers an ID if it asks for `backend_xid`.

    Raises:
        SqlError: 0A000 if the statement takes `xmin` for a transaction ID, or relies on the order of `backend_xid`.
    """
    check_versions(plan, variables)

    scans = [scan for scan in find(plan, logical.VirtualScan) if scan.relation.name == ACTIVITY]
    scans = [scan for scan in scans if any(column.name == "backend_xid" for column in scan.columns)]
    found = {column.id for scan in scans for column in scan.columns if column.name == "backend_xid"}
    if not found:
        return plan
    origin = _Origin(plan, found)
    for one, other in _compared(plan, _ORDERINGS):
        if not _has_ids(other, (oids.XID, oids.XID8)) and _has_age(one):
            continue  # An age is compared with a plain number.
        if origin.reaches(one) and find(other, (logical.ColumnRef, logical.Call)) and _has_ids(other):
            hint = "Compare the ID with pg_snapshot_xmin(pg_current_snapshot())."
            raise SqlError("0A000", "comparing the order of backend_xid and another ID is not supported", hint=hint)

    # A glance at the view with `SELECT *` must not make the database's writers slower.
    used = [rewrite(each, _without_exists) for node in find(plan, logical.Plan) for each in expressions_of(node)]
    is_tested = any(not isinstance(each, logical.ColumnRef) and references(each) & origin.columns for each in used)
    if not is_tested and all(len(scan.columns) == len(scan.relation.columns) for scan in scans):
        return plan
    return rewrite_plans(plan, _with_all_writers, subqueries=True)


def _without_exists(item: logical.Expression) -> logical.Expression | None:
    """Hide the subquery of EXISTS, whose output nothing reads. Its nodes are checked by themselves."""
    return logical.Constant(type=oids.BOOL, value=True) if isinstance(item, logical.Exists) else None


def _with_all_writers(node: logical.Plan) -> logical.Plan:
    if not isinstance(node, logical.VirtualScan) or node.relation.name != ACTIVITY:
        return node
    names = [name for name, _, _ in node.relation.columns]

    def distant_rows(context: Context) -> Iterator[tuple[Any, ...]]:
        catalog = context.catalog
        known = {"datid": catalog.database_oid, "datname": catalog.database.name, "backend_type": "remote transaction"}
        for xid in context.system.track_writers():
            yield tuple(map((known | {"backend_xid": xid}).get, names))

    return replace(node, relation=node.relation.with_first_rows(distant_rows))


def check_versions(plan: logical.Plan | logical.Expression, variables: Variables | None) -> None:
    """Raise 0A000 if a plan or expression takes `xmin` for a transaction ID, or relies on its order."""
    columns = {
        column.id
        for scan in find(plan, (logical.Scan, logical.PartitionedScan))
        for column, attribute in zip(scan.columns, scan.attributes, strict=False)
        if attribute == logical.XMIN
    }
    held = frozenset(variables.versions if variables is not None else ())
    if not (columns or held):
        return

    # Collect the expressions whose order matters, and those that are used as an ID or compared with a stored one.
    ordered = [one for one, _ in _compared(plan, _ORDERINGS)] + [key.expression for key in find(plan, logical.SortKey)]
    mixed = [one for one, other in _compared(plan, ("=", "<>")) if _has_stored_id(other)]
    for call in find(plan, (logical.Call, logical.AggregateCall, logical.WindowCall)):
        if call.signature.startswith(("min(", "max(")):
            ordered += call.arguments
        elif call.signature.startswith(_ID_FUNCTIONS):
            mixed += call.arguments

    origin = _Origin(plan, columns, held)
    if any(map(origin.reaches, mixed)):
        raise xmin_refusal("using xmin as a transaction ID")
    # Only a numeric order could be mistaken for the order of commits, so sorting the value's text is allowed.
    if any(each.type in _NUMBERS and origin.reaches(each) for each in ordered):
        raise xmin_refusal("ordering rows by xmin")


def _compared(plan: object, operators: Sequence[str]) -> Iterator[tuple[logical.Expression, logical.Expression]]:
    """Yield the operands of the comparisons with these operators, in both orders."""
    for node in find(plan, (logical.Call, logical.RowComparison)):
        if node.operator in operators:
            pairs = [node.arguments] if isinstance(node, logical.Call) else zip(node.left, node.right, strict=True)
            for pair in pairs:
                yield pair[0], pair[-1]
                yield pair[-1], pair[0]


def _has_ids(expression: logical.Expression, types: Sequence[int] = (oids.XID, oids.XID8, oids.INT8)) -> bool:
    return any(each.type in types for each in find(expression, logical.Expression))


def _has_age(expression: logical.Expression) -> bool:
    return any(call.signature.startswith("age(xid)") for call in find(expression, logical.Call))


def _has_stored_id(expression: logical.Expression) -> bool:
    """Check for an xid8 other than the transaction's own, which does equal the xmin of the rows that it has written."""
    values = find(expression, (logical.ColumnRef, logical.ParameterRef, logical.FieldSelect, logical.Call))
    ids = [each for each in values if each.type == oids.XID8]
    return any(getattr(each, "signature", "") not in TRANSACTION_FUNCTIONS for each in ids)


class _Origin:
    """Tells which expressions compute their value, other than by a test, from certain columns or variables.

    Args:
        tree: The plan or expression that contains the expressions.
        columns: The IDs of the columns.
        variables: The parameter number of each variable, and the index of its field or None for the whole.
    """

    def __init__(self, tree: object, columns: Set[int], variables: Set[tuple[int, int | None]] = frozenset()) -> None:
        self._variables = variables
        self.columns = set(columns)

        ctes = {cte.id: cte.plan for cte in find(tree, logical.CteDefinition)}
        definitions = [(column.id, value) for node in walk(tree) for column, value in _definitions(node, ctes)]
        counts = Counter([column for column, _ in definitions])
        self._values = {column: value for column, value in definitions if counts[column] == 1}
        while new := {column for column, value in definitions if column not in self.columns and self.reaches(value)}:
            self.columns |= new

    def reaches(self, value: object) -> bool:
        """Check an expression or an aggregate."""
        if isinstance(value, logical.ColumnRef):
            return value.id in self.columns
        if isinstance(value, logical.ParameterRef):
            return (value.number, None) in self._variables
        if isinstance(value, logical.FieldSelect):
            row = self._resolved(value.operand)
            if isinstance(row, logical.RowConstructor):
                return self.reaches(row.fields[value.index])
            if isinstance(row, logical.ParameterRef):
                return (row.number, value.index) in self._variables
        if isinstance(value, logical.ScalarSubquery):
            return value.plan.columns[0].id in self.columns
        if getattr(value, "type", 0) == oids.BOOL or getattr(value, "signature", "").startswith(("count(", "length(")):
            return False
        return any(map(self.reaches, expressions_of(value)))

    def _resolved(self, value: object) -> object:
        """Follow references to columns back to the expression that computes the value, if there is only one."""
        for _ in self._values:  # A column can be defined as itself.
            if not (isinstance(value, logical.ColumnRef) and value.id in self._values):
                break
            value = self._values[value.id]
        return value


def _definitions(node: object, ctes: dict[int, logical.Plan]) -> Iterator[tuple[logical.Column, object]]:
    """Yield each column that a plan node computes, with its expression or call."""
    if isinstance(node, logical.Project | logical.ProjectSet):
        yield from zip(node.columns, node.expressions, strict=True)
    elif isinstance(node, logical.Aggregate):
        yield from zip(node.columns, (*node.keys, *node.aggregates), strict=False)
    elif isinstance(node, logical.Window):
        yield from zip(reversed(node.columns), reversed(node.calls), strict=False)
    elif isinstance(node, logical.SetOperation):
        for arm in (node.left, node.right):
            yield from zip(node.columns, map(_reference, arm.columns), strict=False)
    elif isinstance(node, logical.CteScan) and node.cte in ctes:
        read = [ctes[node.cte].columns[position] for position in node.positions]
        yield from zip(node.columns, map(_reference, read), strict=False)


def _reference(column: logical.Column) -> logical.ColumnRef:
    return logical.ColumnRef(type=column.type, id=column.id)
