"""The check constraint that DETACH PARTITION … CONCURRENTLY leaves in place of a partition's bound."""

from __future__ import annotations

from frontend.errors import unsupported
from frontend.sql.ddl.environment import DdlEnvironment, Work
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts import constraints, inherited
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical, walk
from frontend.sql.planner.access_paths import is_implied
from frontend.sql.planner.probes import Probes
from frontend.sql.planner.rewrite import TRUE, simplify_tree
from frontend.sql.system_catalog.partitions import pg_get_partition_constraintdef
from storage.catalog.objects import Table
from storage.catalog.partitions import ancestors

_EXACT_OUTPUT = ("DateStyle", "ISO"), ("extra_float_digits", "1"), ("standard_conforming_strings", "on")
"""The settings under which printed values read back unchanged."""


def add_bound_check(environment: DdlEnvironment, partition: Table) -> Work:
    """Add the check to a table that is still a partition, unless its own constraints imply the bound.

    Raises:
        SqlError: 0A000 if a key has its own collation, operator class or casts, which the check would not use.
    """
    catalog, context = environment.draft.catalog, environment.context
    keys = [each.partition_key for each in ancestors(catalog, partition) if each.partition_key is not None]
    if keys[0].strategy == "h":
        return  # as in PostgreSQL, since the check would contain the OID of the former parent
    if any(part.collation or part.operator_class for key in keys for part in key.parts):
        raise unsupported("DETACH PARTITION CONCURRENTLY with a collation or operator class in the partition key")
    for parent in ancestors(catalog, partition):
        for part in parent.partition_key.parts if parent.partition_key else ():
            if part.expression is not None:
                action = "DETACH PARTITION CONCURRENTLY with a partition key"
                expressions.require_same_casts(environment, part.expression, parent, action, "Omit CONCURRENTLY.")
    with context.overridden(_EXACT_OUTPUT):
        text = pg_get_partition_constraintdef(context, partition.oid) or "true"
    if _holds(environment, partition, text):
        return
    check = ast.Constraint(kind="check", expression=parse_expression(text))
    yield from constraints.add_constraint(environment, partition.oid, check, fresh=True)  # The rows need no test.
    for added in environment.draft.catalog.table(partition.oid).constraints:
        if added not in partition.constraints:
            yield from inherited.to_partitions(environment, partition.oid, added)


class _Folding(Probes):
    """Decides comparisons of constants immediately."""

    def is_true(self, condition: logical.Expression) -> bool:
        return simplify_tree(condition) == TRUE


def _holds(environment: DdlEnvironment, table: Table, text: str) -> bool:
    """Check whether the table's valid checks and NOT NULL constraints imply a condition."""

    def parts(stored: str) -> list[logical.Expression]:
        condition = simplify_tree(expressions.bind_stored(environment, stored, table).expression)
        assert isinstance(condition, logical.Expression)
        return walk.conjuncts(condition)

    checks = [each.expression for each in table.constraints if each.kind == "c" and each.validated]
    known = [TRUE, *[part for check in checks if check for part in parts(check)]]
    not_null = {column.number for column in table.columns if column.not_null}

    def follows(part: logical.Expression) -> bool:
        if isinstance(part, logical.NullTest) and part.negated:  # A check that compares a column admits NULL.
            return part in known or (isinstance(part.operand, logical.ColumnRef) and part.operand.id in not_null)
        return is_implied(part, known, walk.references(tuple(known)), _Folding())

    wanted = expressions.bind_row_expression(environment, parse_expression(text), table, "CHECK", None)
    return all(map(follows, parts(wanted.text)))
