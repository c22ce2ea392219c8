"""CREATE, ALTER and DROP POLICY, and ALTER TABLE … ROW LEVEL SECURITY.

A policy is stored in its table's catalog record. Its conditions are stored as text, like a view's query: relations are
qualified with their schema and columns with their relation, so the text has the same meaning under any search path. The
relations and columns that a condition reads are recorded for DROP. The binder applies policies to statements
(`binder/row_security.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import NamedTuple

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import to_boolean
from frontend.sql.binder.definitions import casts_of, range_name, stored_expression
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.scopes import PlanSource, RowSource, Source, TableSource
from frontend.sql.binder.statement import Query, ResolvedShorthand, StatementBinding
from frontend.sql.binder.stored_expressions import STORED_PATH, row_namespace
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import ObjectKind, implements, missing_on_relation, skip_missing
from frontend.sql.ddl.stored.canonical import canonical_text, casts_suffix, spell_out
from frontend.sql.ddl.stored.view_text import qualify_expression
from frontend.sql.deparse.statements import deparse_expression
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.walk import walk as walk_bound
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Policy, Table

PUBLIC = 0


class _Condition(NamedTuple):
    """A USING or WITH CHECK condition in stored form, with its dependencies as in `storage.catalog.objects.Policy`."""

    text: str | None = None
    relations: frozenset[int] = frozenset()
    column_uses: frozenset[tuple[int, int]] = frozenset()


class _Reference(NamedTuple):
    """A column reference in a condition: its position in the text, its source, and its attribute number."""

    position: int
    source: Source
    attribute: int

    @property
    def relation(self) -> int:
        """Return the OID of the column's table or view, or 0 for any other source."""
        match self.source:
            case TableSource(table=table):
                return table.oid
            case PlanSource(relation_oid=oid) | RowSource(table_oid=oid):
                return oid
        return 0


# ── statements ──────────────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.CreatePolicy)
@as_generator
def create_policy(environment: DdlEnvironment, node: ast.CreatePolicy) -> str:
    """Execute CREATE POLICY."""
    if node.command in ("r", "d") and node.check is not None:
        raise SqlError("42601", "WITH CHECK cannot be applied to SELECT or DELETE")
    if node.command == "a" and node.using is not None:
        raise SqlError("42601", "only WITH CHECK expression allowed for INSERT")
    roles = _roles(environment, node.roles)
    table = _table(environment, node.relation)
    using, check = _bound(environment, table, node.using), _bound(environment, table, node.check)
    if any(policy.name == node.name for policy in table.policies):
        raise SqlError("42710", f'policy "{node.name}" for table "{table.name}" already exists')
    policy = Policy(
        oid=environment.draft.new_oid(table.oid),
        name=node.name,
        permissive=node.permissive,
        command=node.command,
        roles=roles,
        using=using.text,
        check=check.text,
        depends_on=tuple(sorted(using.relations | check.relations)),
        column_uses=tuple(sorted(using.column_uses | check.column_uses)),
    )
    _put(environment, table, [*table.policies, policy])
    return "CREATE POLICY"


@executes(ast.AlterPolicy)
@as_generator
def alter_policy(environment: DdlEnvironment, node: ast.AlterPolicy) -> str:
    """Execute ALTER POLICY … TO, USING, WITH CHECK. Omitted clauses keep their current values."""
    roles = None if node.roles is None else _roles(environment, node.roles)
    table = _table(environment, node.relation)
    policy = require_policy(table, node.name)
    if policy.command in ("r", "d") and node.check is not None:
        raise SqlError("42601", "only USING expression allowed for SELECT, DELETE")
    if policy.command == "a" and node.using is not None:
        raise SqlError("42601", "only WITH CHECK expression allowed for INSERT")
    conditions = []
    for written, stored in ((node.using, policy.using), (node.check, policy.check)):
        if written is not None:
            conditions.append(_bound(environment, table, written))
        else:
            conditions.append(_Condition() if stored is None else _stored(environment, table, stored))
    using, check = conditions
    changed = msgspec.structs.replace(
        policy,
        roles=policy.roles if roles is None else roles,
        using=using.text,
        check=check.text,
        depends_on=tuple(sorted(using.relations | check.relations)),
        column_uses=tuple(sorted(using.column_uses | check.column_uses)),
    )
    replace_policy(environment, table, changed)
    return "ALTER POLICY"


@implements("policy")
class _Policies(ObjectKind):
    def drop(self, environment: DdlEnvironment, node: ast.Drop) -> None:
        (parts,) = node.objects
        with skip_missing(environment, node.if_exists):
            relation = names.require_relation(environment, names.relation_name(parts[:-1]))
            if node.if_exists and not any(policy.name == parts[-1] for policy in getattr(relation, "policies", ())):
                raise missing_on_relation(node)
            _drop_policy(environment, parts)

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        assert node.relation is not None
        table = _table(environment, node.relation)
        if any(policy.name == node.new_name for policy in table.policies):
            raise SqlError("42710", f'policy "{node.new_name}" for table "{table.name}" already exists')
        policy = require_policy(table, node.object or "")
        replace_policy(environment, table, msgspec.structs.replace(policy, name=node.new_name))

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        table = names.require_table(environment, names.relation_name(node.names[:-1]))
        names.require_owner_of_part(environment, table)
        policy = require_policy(table, node.names[-1])
        replace_policy(environment, table, msgspec.structs.replace(policy, comment=node.text))


def _drop_policy(environment: DdlEnvironment, parts: list[str]) -> None:
    """Execute DROP POLICY. `parts` is the table's dotted name followed by the policy name."""
    table = names.require_table(environment, names.relation_name(parts[:-1]))
    policy = require_policy(table, parts[-1])
    names.require_owner_of_part(environment, table)
    _put(environment, table, [item for item in table.policies if item.oid != policy.oid])


_SWITCHES = {
    "enable row security": {"row_security": True},
    "disable row security": {"row_security": False},
    "force row security": {"row_security_forced": True},
    "no force row security": {"row_security_forced": False},
}


@as_generator
def switch_row_security(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> None:
    """Execute ALTER TABLE … ENABLE | DISABLE | FORCE | NO FORCE ROW LEVEL SECURITY."""
    table = environment.draft.catalog.table(oid)
    environment.draft.put(msgspec.structs.replace(table, **_SWITCHES[action.kind]))


HANDLERS = dict.fromkeys(_SWITCHES, switch_row_security)


# ── helpers ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _table(environment: DdlEnvironment, name: ast.RelationName) -> Table:
    found = names.require_relation(environment, name)
    names.require_owner(environment, found)
    if not isinstance(found, Table):
        raise names.not_a(found, "table")
    return found


def require_policy(table: Table, name: str) -> Policy:
    """Return the table's policy with this name. Raise 42704 if there is none."""
    for policy in table.policies:
        if policy.name == name:
            return policy
    raise SqlError("42704", f'policy "{name}" for table "{table.name}" does not exist')


def _put(environment: DdlEnvironment, table: Table, policies: Sequence[Policy]) -> None:
    ordered = tuple(sorted(policies, key=lambda policy: policy.name))
    environment.draft.put(msgspec.structs.replace(table, policies=ordered))


def replace_policy(environment: DdlEnvironment, table: Table, changed: Policy) -> None:
    """Replace the table's policy that has the same OID as `changed`."""
    _put(environment, table, [changed if policy.oid == changed.oid else policy for policy in table.policies])


def _roles(environment: DdlEnvironment, written: Sequence[ast.RoleName]) -> tuple[int, ...]:
    if any(role.kind == "public" for role in written):
        if len(written) > 1:
            environment.context.notice(
                "22023",
                "ignoring specified roles other than PUBLIC",
                severity="WARNING",
                hint="All roles are members of the PUBLIC role.",
            )
        return (PUBLIC,)
    return tuple(dict.fromkeys([names.resolve_role(environment, role).oid for role in written])) or (PUBLIC,)


# ── conditions ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _bind(
    environment: DdlEnvironment, table: Table, node: ast.Expression, search_path: Sequence[str], stored: str = ""
) -> tuple[logical.Expression, list[_Reference], StatementBinding]:
    """Bind a condition over a table row, and return (bound condition, column references, binding).

    The table's columns use their attribute numbers as column ids.
    """
    binding = StatementBinding(environment.draft.catalog, search_path, registry, environment.context)
    if stored:
        binding.casts = casts_of(binding.catalog, stored)
    binding.row_security = False
    binding.spelling = ResolvedShorthand()
    binding.warns_of_path = search_path is not STORED_PATH
    ids = {column.number: column.number for column in table.columns}
    for _ in ids:
        binding.new_id()
    query = Query(binding)
    schema = names.schema_of(environment, table).name
    query.namespace.append(row_namespace(query, table.name, table.columns, ids, schema, table))
    with query.clause("POLICY"):
        condition = to_boolean(binding, bind(query, node), "POLICY")
    if binding.parameters:
        raise SqlError("42P02", "there is no parameter $1", position=node.position)
    binding.check_literals()
    references = []
    for item in walk_bound(condition):
        if isinstance(item, logical.ColumnRef) and item.position and item.id in binding.provenance:
            references.append(_Reference(item.position, *binding.provenance[item.id]))
    return condition, references, binding


def _bound(environment: DdlEnvironment, table: Table, node: ast.Expression | None) -> _Condition:
    """Bind a condition from a statement, and return it in stored form."""
    if node is None:
        return _Condition()
    path = environment.context.search_path
    tree = deepcopy(node)
    condition, references, binding = _bind(environment, table, tree, path)
    relations = frozenset({table.oid})
    if not any(isinstance(item, ast.Select) for item in ast.nodes(node)):
        columns = {column.number: column.name for column in table.columns}
        text = canonical_text(condition, columns, environment.draft.catalog, node, path)
    else:
        spell_out(tree, binding)
        _omit_own_schema(tree, table, references)
        relations |= frozenset(qualify_expression(tree, environment))
        text = deparse_expression(tree) + casts_suffix(condition)
    return _Condition(text, relations, _uses(references, relations))


def _stored(environment: DdlEnvironment, table: Table, text: str) -> _Condition:
    """Bind an already stored condition to recompute its dependencies."""
    node = stored_expression(environment.draft.catalog, text)
    _, references, _ = _bind(environment, table, node, STORED_PATH, text)
    relations = frozenset({table.oid}) | frozenset(qualify_expression(deepcopy(node), environment))
    return _Condition(text, relations, _uses(references, relations))


def _uses(references: Sequence[_Reference], relations: frozenset[int]) -> frozenset[tuple[int, int]]:
    return frozenset(
        [(item.relation, item.attribute) for item in references if item.relation in relations and item.attribute > 0]
    )


def _omit_own_schema(tree: ast.Expression, table: Table, references: Sequence[_Reference]) -> None:
    """Shorten `schema.table.column` where it means the policy's row, whose stored name has no schema."""
    own = {item.position for item in references if item.source.query.parent is None}
    nodes = list(ast.nodes(tree))
    for node in nodes:
        if isinstance(node, ast.ColumnReference) and node.position in own and len(node.names) + node.star > 2:
            if table.name in map(range_name, nodes):
                raise unsupported(
                    "a schema-qualified column in a policy that has another FROM item with its table's name",
                    hint="Give that item an alias.",
                )
            del node.names[: node.star - 2]
