"""The binder: resolves the names, operators and types of a syntax tree and produces a bound logical plan.

    parser ──syntax tree──▶ bind(…) ──▶ BoundStatement (logical.py) ──▶ planner

PostgreSQL's parse analysis is the specification. The binder resolves the same names, chooses the same overloads,
inserts the same conversions, and raises the same errors with the same SQLSTATE, message and position. The modules
follow the structure of PostgreSQL's parse analysis:

- `statement`: the state collected while a statement is bound (StatementBinding, Query).
- `scopes`: name resolution for FROM items, columns and outer query levels.
- `types`: type properties and type names, including the row types of tables.
- `coercion`: conversions and common types.
- `resolution`, `polymorphism`: function and operator overload resolution.
- `expressions`: dispatch by node type, literals, CASE, arrays and so on.
- `predicates`: IN, LIKE, BETWEEN, row comparisons, ANY.
- `calls`, `aggregates`, `windows`: function calls, GROUP BY, OVER.
- `variables`, `procedures`: the variables of a routine; the arguments of CALL.
- `operations`: construction of call nodes.
- `targets`, `frontend.sql.binder.column_names`: select lists, and the names of columns without AS.
- `sorting`: ORDER BY.
- `clauses`: the kinds of expression that each clause may contain.
- `queries`, `grouping_sets`: SELECT, VALUES, UNION; ROLLUP, CUBE.
- `from_items`, `function_items`: tables, views, joins; functions in FROM.
- `frontend.sql.binder.ctes`, `locking`: WITH; FOR UPDATE.
- `definitions`, `references`: stored definitions, and the objects that they refer to.
- `write_targets`: the information needed to write the rows of a table.
- `frontend.sql.binder.dml`, `assignments`, `frontend.sql.binder.on_conflict`, `updatable_views`: DML.

Binding runs no user code and reads only the catalog, so a plan can be cached by (text, parameter types, catalog
version, search_path, settings that literals depend on). Binding a point SELECT takes about 0.1 ms.

**Lifted literals.** A statement whose literals were replaced by parameters (`lifted=True`) binds like the original,
unless the binder needs the value of a literal or two literals must be equal (`SELECT a + 1 … GROUP BY a + 1`). Such a
statement raises SqlError. After any SqlError the caller must therefore bind the original text, which also gives errors
their correct positions.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from frontend.access.privileges import Principal
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.binder import calls, expressions, json_queries, json_syntax, predicates, procedures
from frontend.sql.binder.collations import collation_of_column
from frontend.sql.binder.definitions import casts_of
from frontend.sql.binder.dml import bind_modification
from frontend.sql.binder.merge import bind_merge
from frontend.sql.binder.operations import warn_of_geometric_fields
from frontend.sql.binder.queries import bind_query
from frontend.sql.binder.statement import Query, StatementBinding, Variables
from frontend.sql.binder.stored_expressions import BoundExpression, bind_expression, row_namespace
from frontend.sql.binder.transaction_ids import check_transaction_ids
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.virtual_relations import NoSystemRelations, SystemRelations, VirtualRelation
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject, Column, Domain, Table, View

__all__ = [
    "BoundExpression",
    "NoSystemRelations",
    "SystemRelations",
    "VirtualRelation",
    "bind",
    "bind_expression",
]

# Importing these modules registers their binding functions in the expression dispatch table.
_RULES = (calls, json_queries, json_syntax, predicates, procedures)


def _described(column: logical.Column, binding: StatementBinding) -> logical.Column:
    """Add the collation, and replace a domain type by its base type, which PostgreSQL reports to clients."""
    base, typmod = binding.types.base(column.type, column.typmod)
    collation = collation_of_column(binding, column)
    if base != column.type:
        return replace(column, type=base, typmod=typmod, collation=collation, domain=column.type)
    return replace(column, collation=collation) if collation else column


def bind(
    statement: ast.Statement,
    catalog: Catalog,
    search_path: Sequence[str],
    parameter_types: Sequence[int],
    system: SystemRelations,
    context: Context,
    lifted: bool = False,
    stored: str = "",
    variables: Variables | None = None,
    principal: Principal | None = None,
) -> logical.BoundStatement:
    """Resolve the names and types of a SELECT, VALUES, INSERT, UPDATE, DELETE or MERGE into a logical plan.

    Args:
        search_path: Existing schemas in lookup order. pg_catalog is searched first unless it is listed.
        parameter_types: Declared type OIDs of $1, $2, and so on. 0 means unspecified; the list may be incomplete.
        system: Resolves the relations of pg_catalog, information_schema and sys
            (`frontend.sql.system_catalog.registry`).
        context: Used to parse literals, whose values may depend on settings (DateStyle, TimeZone).
        lifted: Whether the statement's Parameter nodes stand for literals that were extracted for plan caching.
        stored: The definition in the catalog that the statement comes from. It was checked when it was created, so its
            names require no schema privileges and ignore the search path.
        variables: For a statement in a routine's body, its variables, which replace `parameter_types`.
        principal: Selects the policies, instead of the context's. Check the privileges with the same one, because the
            role and the catalog can change while the domain checks of literals run.

    Raises:
        SqlError: The errors of PostgreSQL's parse analysis, or 0A000 for a feature that Boreal does not support.
    """
    binding = StatementBinding(
        catalog, () if stored else search_path, system, context, parameter_types, lifted, variables
    )
    binding.follows_path = True
    if stored:
        binding.view_depth, binding.casts = 1, casts_of(catalog, stored)
    if principal is not None:
        binding.principal = principal
    try:
        bound = bind_statement(binding, statement)
    except SqlError:
        binding.check_literals()  # PostgreSQL reports the error that comes first in the text.
        raise
    binding.check_literals()
    return bound


def bind_statement(binding: StatementBinding, statement: ast.Statement) -> logical.BoundStatement:
    """Do what `bind` does, with a binding that the caller has prepared and can inspect afterward."""
    command: Literal["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE"]
    columns: tuple[logical.Column, ...]
    if isinstance(statement, ast.Select):
        command = "SELECT"
        plan = bind_query(binding, statement, None).finish()
        columns = plan.columns
    elif isinstance(statement, ast.Insert | ast.Update | ast.Delete):
        plan = bind_modification(binding, statement, None)
        columns = plan.columns
        if isinstance(statement, ast.Insert):
            command = "INSERT"
        elif isinstance(statement, ast.Update):
            command = "UPDATE"
        else:
            command = "DELETE"
    elif isinstance(statement, ast.Merge):
        plan = bind_merge(binding, statement)
        command, columns = "MERGE", plan.columns
    else:
        raise unsupported(type(statement).__name__.upper(), position=statement.position)
    if binding.needs_plan_checks:
        warn_of_geometric_fields(binding, plan)
        plan = check_transaction_ids(plan, binding.variables)
    return logical.BoundStatement(
        plan=plan,
        columns=tuple([_described(column, binding) for column in columns]),
        command=command,
        parameters=binding.finished_parameters(plan),
        relations=tuple(binding.relations.items()),
        writes=binding.writes,
        volatile=binding.volatile,
        notices=tuple(binding.notices),
        required_privileges=binding.required_privileges(),
        functions=frozenset(binding.functions),
        depends_on_bind_time=binding.literal_context.is_time_dependent
        or bool(binding.unchecked_literals or binding.warnings),
        unused_domain_parameters=binding.unused_domain_parameters(plan),
        calls_routines=binding.calls_routines,
    )


def bind_stored(
    binding: StatementBinding, holder: CatalogObject | None, tree: ast.Node, *, is_trigger: bool | None = None
) -> SqlError | None:
    """Bind any stored text, so that `binding` records how its names are resolved.

    Return the error that ended the binding early, or None.

    Args:
        holder: The relation or domain whose row or value an expression reads, if any.
        is_trigger: The expression reads OLD and NEW. With None, its names decide.
    """
    columns = holder.columns if isinstance(holder, Table | View) else ()
    columns = (Column(number=1, name="value", type=holder.type),) if isinstance(holder, Domain) else columns
    table = holder if isinstance(holder, Table) else None
    if isinstance(holder, View):
        table = logical.ViewTarget.of(holder)
    try:
        if isinstance(tree, ast.Expression):
            references = [node for node in ast.nodes(tree) if isinstance(node, ast.ColumnReference) and node.names]
            used = {node.names[0] for node in references}
            bare = {node.names[0] for node in references if len(node.names) == 1 and not node.star}
            if is_trigger is None:
                is_trigger = used <= {"old", "new"} and bare.isdisjoint([column.name for column in columns])
            query = Query(binding)
            schema = None if table is None else binding.catalog.objects[table.schema].name
            # A wide table has many expressions, and listing all columns for each of them would take quadratic time.
            is_plain = all(len(node.names) == 1 and not node.star for node in references)
            if is_plain and bare <= {column.name for column in columns if not column.dropped}:
                unused = Column(number=0, name="", type=0, dropped=True)
                columns = tuple([column if column.name in bare else unused for column in columns])
            for name in sorted(used) if is_trigger or holder is None else [holder.name]:
                ids = {column.number: binding.new_id() for column in columns if not column.dropped}
                query.namespace.append(row_namespace(query, name, columns, ids, schema, table))
            expressions.bind(query, tree)
        elif isinstance(tree, ast.Statement):
            bind_statement(binding, tree)
    except SqlError as error:
        return error
    return None
