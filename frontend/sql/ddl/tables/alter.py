"""ALTER TABLE, INDEX, VIEW and SEQUENCE: a statement is a list of actions, executed in PostgreSQL's order.

PostgreSQL sorts the actions into passes (drops first, then type changes, then additions, then constraints), so that
`ADD COLUMN a …, DROP COLUMN b` has the same effect in either order. `_PASS` maps each action to its pass.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from frontend.access.acl import owned_by
from frontend.access.privileges import Principal
from frontend.builtin.lookup import may_call_routine
from frontend.errors import SqlError, unsupported
from frontend.locks.modes import ROW_SHARE
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import INDEX_OPTIONS, TABLE_OPTIONS, VIEW_OPTIONS, checked_options
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import as_generator, executes
from frontend.sql.ddl.lock_levels import concerns_writers
from frontend.sql.ddl.routines import triggers
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts import constraints, index_jobs, not_null, table_rewrite
from frontend.sql.ddl.table_parts.sequences import linked_error
from frontend.sql.ddl.tables import alter_columns, alter_partitioned, inheritance, partitions, policies, storage_options
from frontend.sql.ddl.tables.views import put_view
from frontend.sql.parser import ast
from frontend.types import oids
from storage.catalog.objects import (
    CatalogObject,
    Constraint,
    Index,
    MaterializedView,
    Relation,
    Routine,
    Sequence,
    Table,
    UserType,
    View,
    is_temporary,
)
from storage.catalog.partitions import sole_copies, subtree

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work

    Action = ast.AlterTableAction
    Handler = Callable[[DdlEnvironment, int, Action], Work]

# The relation kinds that each action applies to.
_TABLE = (Table,)
_APPLIES: dict[str, tuple[type[Relation], ...]] = {
    "set default": (Table, View),
    "drop default": (Table, View),
    "owner": (Table, View, Sequence),
    "set options": (Table, View, Index),
    "reset options": (Table, View, Index),
    "set statistics": (Table, Index),
    "set logged": (Table, Sequence),
    "set unlogged": (Table, Sequence),
    "set tablespace": (Table, Index),
    "attach partition": (Table, Index),
}

_OF_MATERIALIZED_VIEWS = frozenset(
    (
        "set statistics", "set column options", "reset column options", "set storage", "set compression", "cluster on",
        "set without cluster", "set tablespace", "set options", "reset options", "owner",
        "set access method",
    )
)  # fmt: skip

# The names of actions in error messages, where they differ from the action's kind in upper case.
_ACTION_NAMES = {
    "alter column type": "ALTER COLUMN ... SET DATA TYPE",
    "set default": "ALTER COLUMN ... SET DEFAULT",
    "drop default": "ALTER COLUMN ... DROP DEFAULT",
    "set not null": "ALTER COLUMN ... SET NOT NULL",
    "drop not null": "ALTER COLUMN ... DROP NOT NULL",
    "set expression": "ALTER COLUMN ... SET EXPRESSION",
    "drop expression": "ALTER COLUMN ... DROP EXPRESSION",
    "add identity": "ALTER COLUMN ... ADD IDENTITY",
    "set identity": "ALTER COLUMN ... SET",
    "drop identity": "ALTER COLUMN ... DROP IDENTITY",
    "set statistics": "ALTER COLUMN ... SET STATISTICS",
    "owner": "OWNER TO",
    "set options": "SET",
    "reset options": "RESET",
}

_PRESENT_STATES = (("set without oids", ""), ("set tablespace", "pg_default"), ("set access method", "heap"))
"""The (kind, value) of the actions that request a state that every table is already in."""

_PASS = {
    "drop column": 0,
    "drop constraint": 0,
    "drop not null": 0,
    "drop expression": 0,
    "drop identity": 0,
    "alter column type": 1,
    "add column": 2,
    "set expression": 3,
    "set not null": 4,
    "drop default": 0,
    "set default": 5,
    "add identity": 5,
    "add constraint": 5,
}


@executes(ast.AlterTable)
def alter_relation(environment: DdlEnvironment, node: ast.AlterTable) -> Steps:
    """Execute ALTER TABLE, INDEX, VIEW, MATERIALIZED VIEW or SEQUENCE with a list of actions."""
    tag = f"ALTER {node.kind.upper()}"
    if node.kind == "foreign table":
        raise SqlError("42P01", f'relation "{names.written(node.relation)}" does not exist')
    found = names.relation_to_alter(environment, node.relation, if_exists=node.if_exists)
    if found is None:
        return tag
    names.require_owner(environment, found)
    if node.kind not in ("table", found.kind_name):  # ALTER TABLE accepts all kinds of relations.
        raise names.not_a(found, node.kind)
    if isinstance(found, Table):
        names.require_no_pending(environment, found, "ALTER TABLE")
    for action in node.actions:
        _check_applies(found, action)
    of_types = [action for action in node.actions if action.kind == "alter column type"]
    before = environment.draft.catalog

    def apply(oid: int, action: Action) -> Work:
        if node.asynchronous:
            yield from _validate_constraint(environment, oid, action, asynchronous=True)
        elif action.kind != "alter column type":
            yield from _run(environment, oid, action, node)
        elif action is of_types[-1]:  # One pass changes all types, so that each USING sees the original row.
            yield from alter_columns.alter_types(environment, before.table(oid), of_types)

    for written in sorted([*_implied(node.actions), *node.actions], key=lambda action: _PASS.get(action.kind, 6)):
        action = not_null.as_stored(environment, found.oid, written)
        if isinstance(found, Table) and (found.parent or found.partition_key or found.inherits or found.children):
            if node.asynchronous and (found.partition_key or found.children):
                raise unsupported("ALTER TABLE ASYNC on a partitioned table or an inheritance parent")
            yield from alter_partitioned.run(environment, found.oid, action, apply, only=node.only)
        else:
            yield from apply(found.oid, action)
    if isinstance(found, Table):
        not_null.move_to_columns(environment, found.oid)
        given = not_null.given_names([action.column or action.constraint for action in node.actions])
        not_null.require_distinct_names(environment.draft.catalog.table(found.oid), given)
    if isinstance(found, Table) and environment.has_several and any(action.if_exists for action in node.actions):
        # Later statements rely on the object being absent, even if IF EXISTS dropped nothing.
        environment.draft.hold(found)
    return tag


def _implied(actions: list[Action]) -> list[Action]:
    """Return the SET NOT NULL actions that the addition of a temporal primary key implies."""
    keys = [each.constraint for each in actions if each.constraint and each.constraint.kind == "primary key"]
    return [ast.AlterTableAction("set not null", name) for key in keys if key.has_period for name in key.columns]


def _check_applies(found: Relation, action: Action) -> None:
    if isinstance(found, _APPLIES.get(action.kind, _TABLE)) and (
        not isinstance(found, MaterializedView) or action.kind in _OF_MATERIALIZED_VIEWS
    ):
        return
    label = _ACTION_NAMES.get(action.kind, action.kind.upper())
    raise SqlError(
        "42809",
        f'ALTER action {label} cannot be performed on relation "{found.name}"',
        detail=names.unsupported_detail(found),
    )


def _run(environment: DdlEnvironment, oid: int, action: Action, node: ast.AlterTable) -> Work:
    handler = _HANDLERS.get(action.kind)
    if handler is not None:
        yield from handler(environment, oid, action)
    elif (action.kind, action.value) not in _PRESENT_STATES:
        raise unsupported(f"ALTER {node.kind.upper()} … {action.kind.upper()}")


# ── constraints ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _add_constraint(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    assert action.constraint is not None
    yield from constraints.add_constraint(environment, oid, action.constraint, fresh=False)


def _drop_constraint(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    table = environment.draft.catalog.table(oid)
    found = next((item for item in table.constraints if item.name == action.name), None)
    if (trigger := triggers.constraint_trigger(table, action.name or "")) is not None:
        owner = f"trigger {trigger.name} on table {table.name}"
        raise names.required_by(f"constraint {action.name} on table {table.name}", owner)
    if found is None:
        names.report_missing(
            environment,
            "42704",
            f'constraint "{action.name}" of relation "{table.name}" does not exist',
            skips=action.if_exists,
        )
        return
    tables = subtree(environment.draft.catalog, table)
    for each in [*tables, environment.draft.catalog.table(found.foreign_table or oid)]:
        names.require_no_pending(environment, each, "ALTER TABLE")
    inherited = sole_copies(environment.draft.catalog, table, found)
    copies = [DropTarget("constraint", child.oid, copy.oid) for child, copy in inherited]
    Removal(environment, cascade=action.cascade).run(DropTarget("constraint", oid, found.oid), *copies)
    for before in tables:
        yield from table_rewrite.release_row_key(environment, before)


def _validate_constraint(environment: DdlEnvironment, oid: int, action: Action, *, asynchronous: bool = False) -> Work:
    table = environment.draft.catalog.table(oid)
    constraint = names.require_constraint(table, action.name or "")
    if constraint.kind not in "cf":
        raise SqlError(
            "42809",
            f'constraint "{constraint.name}" of relation "{table.name}" is not a foreign key or check constraint',
        )
    if not constraint.enforced:
        raise SqlError("55000", "cannot validate NOT ENFORCED constraint")
    is_job = asynchronous and not (is_temporary(oid) or environment.context.is_rollback_only)
    if not constraint.validated and (not is_job or _needs_session(environment, table, constraint)):
        draft, changed = environment.draft, constraints.with_validated(table, constraint)
        parents = (
            subtree(draft.catalog, draft.catalog.table(constraint.foreign_table)) if constraint.kind == "f" else []
        )
        environment.lock_tables(parents, ROW_SHARE)
        is_enforced = _is_enforced(environment, [table, *parents])
        draft.put(changed)
        yield from table_rewrite.validate_constraint(environment, changed, constraint, is_enforced=is_enforced)
    if is_job:  # If the constraint is valid by now, the job only reports that.
        index_jobs.submit_validation(environment, table, constraint)


def _is_enforced(environment: DdlEnvironment, tables: list[Table]) -> bool:
    """Check whether other transactions write to these tables under the same rules as this one."""
    draft = environment.draft
    return not any(concerns_writers(draft.committed(each.oid), each) for each in tables) and not any(
        isinstance(draft.committed(oid), Routine | UserType) for oid in environment.transaction.catalog_changes
    )


def _needs_session(environment: DdlEnvironment, table: Table, constraint: Constraint) -> bool:
    """Check whether a constraint depends on more than the rows, such as the time zone, which a job does not have.

    Raises:
        SqlError: 42501 if the role may not execute a function that the constraint calls.
    """
    if constraint.expression is not None:
        expressions.row_function(environment, [constraint.expression], table)  # fail before there is a job
        calls_routine = may_call_routine(environment.draft.catalog, constraint.expression)
        return calls_routine or not expressions.is_stored_immutable(environment, constraint.expression, table)
    catalog = environment.draft.catalog
    parent, types = catalog.table(constraint.foreign_table), Types(catalog)
    pairs = [
        {types.plain(table.columns[mine - 1].type), types.plain(parent.columns[theirs - 1].type)}
        for mine, theirs in zip(constraint.columns, constraint.foreign_columns, strict=True)
    ]
    return any(len(pair) == 2 and not pair.isdisjoint((oids.TIMESTAMPTZ, oids.TIMETZ)) for pair in pairs)


def _alter_constraint(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    wanted = action.constraint
    assert wanted is not None
    table = environment.draft.catalog.table(oid)
    constraint = names.require_constraint(table, wanted.name or "")
    if constraint.kind != "f" and wanted.keeps_timing:
        message = f'cannot alter enforceability of constraint "{constraint.name}" of relation "{table.name}"'
        raise SqlError("42809", message)
    if constraint.kind != "f":
        raise SqlError(
            "42809", f'constraint "{constraint.name}" of relation "{table.name}" is not a foreign key constraint'
        )
    timing = constraint if wanted.keeps_timing else wanted
    changed = msgspec.structs.replace(
        constraint, deferrable=timing.deferrable, initially_deferred=timing.initially_deferred
    )
    if wanted.enforced is not None and wanted.enforced != constraint.enforced:
        changed = msgspec.structs.replace(changed, enforced=wanted.enforced, validated=wanted.enforced)
        for each in subtree(environment.draft.catalog, environment.draft.catalog.table(constraint.foreign_table)):
            names.require_no_pending(environment, each, "ALTER TABLE")
    table = constraints.with_replaced(table, changed)
    environment.draft.put(table)
    if changed.enforced != constraint.enforced:  # The writers of the referenced table must learn of either change.
        yield from constraints.begin_enforcing(environment, table, changed, validates=changed.enforced)


# ── the relation itself ─────────────────────────────────────────────────────────────────────────────────────────────


@as_generator
def _set_owner(environment: DdlEnvironment, oid: int, action: Action) -> None:
    assert action.role is not None
    owner = names.resolve_role(environment, action.role).oid
    draft = environment.draft
    relation = draft.catalog.objects[oid]
    assert isinstance(relation, Table | View | Sequence)
    if relation.owner == owner:
        return
    names.require_settable(environment, owner)
    if not environment.context.principal.is_superuser:
        Principal(environment.context.authority, owner).require_schema(names.schema_of(environment, relation), "C")
    owned = draft.catalog.owned_sequences(oid)
    changed: list[CatalogObject] = [owned_by(item, owner) for item in (relation, *owned)]
    if isinstance(relation, Table):
        changed.extend(owned_by(index, owner) for index in draft.catalog.indexes_of(relation))
    elif isinstance(relation, Sequence) and relation.owned_by_table:
        table = draft.catalog.objects[relation.owned_by_table]
        if table.owner != owner:
            raise linked_error(environment, relation, f'cannot change owner of sequence "{relation.name}"')
    draft.put(*changed)


@as_generator
def _set_options(environment: DdlEnvironment, oid: int, action: Action) -> None:
    relation = environment.draft.catalog.objects[oid]
    known = VIEW_OPTIONS if isinstance(relation, View) else TABLE_OPTIONS
    if isinstance(relation, Index):
        known = INDEX_OPTIONS[relation.method]
    assert isinstance(relation, Table | View | Index)
    options = dict(relation.options)
    if isinstance(relation, View) and relation.check_option:
        options["check_option"] = relation.check_option
    if action.kind == "set options":
        said = checked_options(action.options, known)
        options = {name: value for name, value in options.items() if name not in said} | said
    else:
        for option in action.options:
            options.pop(option.name if option.namespace is None else f"{option.namespace}.{option.name}", None)
    if isinstance(relation, View):
        check_option = options.pop("check_option", "")
        put_view(environment, msgspec.structs.replace(relation, options=options), check_option)
    else:
        environment.draft.put(msgspec.structs.replace(relation, options=options))


_HANDLERS: dict[str, Handler] = {
    **alter_columns.HANDLERS,
    **inheritance.HANDLERS,
    **partitions.HANDLERS,
    **policies.HANDLERS,
    **storage_options.HANDLERS,
    **triggers.HANDLERS,
    "add constraint": _add_constraint,
    "drop constraint": _drop_constraint,
    "validate constraint": _validate_constraint,
    "alter constraint": _alter_constraint,
    "owner": _set_owner,
    "set options": _set_options,
    "reset options": _set_options,
}
