"""CREATE [OR REPLACE] VIEW.

A view stores its query as SQL text with every relation schema-qualified and every star expanded, so the text keeps its
meaning under any search path and after columns are added. The relations and columns that it reads are recorded for DROP
and ALTER to check.
"""

from __future__ import annotations

import msgspec

from frontend.builtin.lookup import may_call_routine
from frontend.errors import SqlError
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import Types
from frontend.sql.binder.updatable_views import require_checkable
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import VIEW_OPTIONS, checked_options
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts.columns import derived_collation, require_usage
from frontend.sql.parser import ast
from frontend.sql.plan.required_privileges import has_option
from frontend.sql.system_catalog import registry
from frontend.types import oids
from frontend.types.collations import C_COLLATIONS, collation_names
from storage.catalog.objects import C_LOCALE, Column, View, is_temporary


def _recursive(node: ast.CreateView) -> ast.Select:
    """Return the query for CREATE RECURSIVE VIEW v (a) AS q: `WITH RECURSIVE v (a) AS (q) SELECT a FROM v`."""
    name = node.relation.name
    table = ast.CommonTable(name=name, columns=node.columns, query=node.query)
    return ast.Select(
        targets=[ast.Target(expression=ast.ColumnReference(names=[column])) for column in node.columns],
        from_=[ast.TableItem(relation=ast.RelationName(name=name))],
        with_=ast.With(tables=[table], recursive=True),
    )


@executes(ast.CreateView)
@as_generator
def create_view(environment: DdlEnvironment, node: ast.CreateView) -> str:
    """Execute CREATE VIEW. OR REPLACE may append columns, but raises 42P16 if it changes existing ones."""
    query = expressions.bind_view(environment, _recursive(node) if node.recursive else node.query)

    # A view of a temporary relation cannot outlive it, so it becomes temporary too.
    persistence = node.persistence
    if persistence == "permanent" and any(map(is_temporary, query.relations)):
        environment.context.notice("00000", f'view "{node.relation.name}" will be a temporary view')
        persistence = "temporary"
    schema = names.creation_schema(environment, node.relation, persistence)
    if len(node.columns) > len(query.columns):
        raise SqlError("42601", "CREATE VIEW specifies more column names than columns")

    old = environment.draft.catalog.relation(schema.oid, node.relation.name)
    if not node.replace:
        names.check_free_name(environment, schema.oid, node.relation.name)
    if old is None:
        names.require_no_type(environment, schema.oid, node.relation.name)
    else:
        names.require_owner(environment, old)
        if not isinstance(old, View):
            raise names.not_a(old, "view")

    columns = _columns(environment, node, query)
    options = checked_options(node.options, VIEW_OPTIONS)
    if node.check_option and "check_option" in options:
        raise SqlError("22023", 'parameter "check_option" specified more than once')
    check_option = node.check_option or options.pop("check_option", "")
    if old is not None:
        _check_replacement(environment, old, columns)

    # A replaced view keeps its identity: its OIDs, owner, privileges, triggers and comments. Its options are replaced.
    draft = environment.draft
    owner = names.current_role_oid(environment) if old is None else old.owner
    view = View(
        oid=draft.new_oid(schema.oid) if old is None else old.oid,
        name=node.relation.name,
        schema=schema.oid,
        owner=owner,
        columns=columns if old is None else _keeping_comments(old, columns),
        query=query.text,
        type=draft.new_oid(schema.oid) if old is None else old.type,
        array_type=draft.new_oid(schema.oid) if old is None else old.array_type,
        depends_on=query.relations,
        column_uses=query.column_uses,
        grouped_keys=query.grouped_keys,
        options=options,
        triggers=() if old is None else old.triggers,
        comment=None if old is None else old.comment,
        acl=initial_acl(draft.catalog, "r", owner, schema.oid) if old is None else old.acl,
        version=0 if old is None else old.version,
    )

    if old is not None and old.oid in query.relations:
        raise SqlError("42P17", f'infinite recursion detected in rules for relation "{old.name}"')
    put_view(environment, view, check_option)
    draft.rely_on(schema.oid, *query.relations)
    if environment.report is not None:
        environment.report.defined = view.oid
    return "CREATE VIEW"


def put_view(environment: DdlEnvironment, view: View, check_option: str) -> None:
    """Store a view with this CHECK OPTION, or with none. Raise 0A000 if it cannot have one."""
    draft, context = environment.draft, environment.context
    draft.put(msgspec.structs.replace(view, check_option=check_option))
    if has_option(view, "security_barrier") and may_call_routine(draft.catalog, view.query):
        message = f'security barrier view "{view.name}" may hide the notices of its functions from other roles'
        context.notice("00000", message, detail="They could show the rows that the view hides.")
    if check_option:
        binding = StatementBinding(draft.catalog, context.search_path, registry, context)
        binding.row_security = False
        require_checkable(binding, view)


def _columns(environment: DdlEnvironment, node: ast.CreateView, query: expressions.BoundView) -> tuple[Column, ...]:
    types = Types(environment.draft.catalog)
    columns: list[Column] = []
    for place, source in enumerate(query.columns):
        name = node.columns[place] if place < len(node.columns) else source.name
        if any(column.name == name for column in columns):
            raise SqlError("42701", f'column "{name}" specified more than once')
        type_oid = oids.TEXT if source.type == oids.UNKNOWN else source.type
        if types.fact(type_oid).kind == "p":
            raise SqlError("42P16", f'column "{name}" has pseudo-type {types.name(type_oid)}')
        require_usage(environment, types, type_oid)
        columns.append(
            Column(
                number=place + 1,
                name=name,
                type=type_oid,
                typmod=source.typmod,
                collation=derived_collation(
                    environment, source, f'could not determine which collation to use for view column "{name}"'
                ),
            )
        )
    return tuple(columns)


def _check_replacement(environment: DdlEnvironment, old: View, columns: tuple[Column, ...]) -> None:
    types = Types(environment.draft.catalog)
    if len(columns) < len(old.columns):
        raise SqlError("42P16", "cannot drop columns from view")
    for before, after in zip(old.columns, columns, strict=False):
        if before.name != after.name:
            raise SqlError(
                "42P16",
                f'cannot change name of view column "{before.name}" to "{after.name}"',
                hint="Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.",
            )
        if (before.type, before.typmod) != (after.type, after.typmod):
            raise SqlError(
                "42P16",
                f'cannot change data type of view column "{before.name}" from {types.name(before.type, before.typmod)} '
                f"to {types.name(after.type, after.typmod)}",
            )
        # Earlier releases recorded the type's collation, which in their databases is the same as C.
        is_c = environment.draft.catalog.database.locale == C_LOCALE and after.collation in C_COLLATIONS
        if before.collation != after.collation and not (is_c and before.collation in C_COLLATIONS):
            was, now = [collation_names(environment.draft.catalog, each.collation)[-1] for each in (before, after)]
            raise SqlError("42P16", f'cannot change collation of view column "{before.name}" from "{was}" to "{now}"')


def _keeping_comments(old: View, columns: tuple[Column, ...]) -> tuple[Column, ...]:
    kept = {column.number: column for column in old.columns}
    return tuple(
        msgspec.structs.replace(
            column,
            comment=kept[column.number].comment,
            default=kept[column.number].default,
            acl=kept[column.number].acl,
        )
        if column.number in kept
        else column
        for column in columns
    )
