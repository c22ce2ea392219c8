"""The state of binding one statement and its query levels.

    StatementBinding     one per statement: catalog, parameters, column id counter, dependencies
      └─ Query           one per query level (SELECT, UPDATE, …): FROM items, WITH queries, aggregates, windows;
                         `parent` is the enclosing level, whose columns it may reference

`Query.kind` names the clause being bound, as PostgreSQL's error messages do ("WHERE", "GROUP BY", …). The tables in
`clauses.py` define what each clause may contain.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NoReturn, cast

from frontend.access.privileges import Principal
from frontend.builtin.lookup import CHECK_DOMAINS, is_routine, may_call_routine
from frontend.builtin.procs import Proc
from frontend.errors import SqlError
from frontend.evaluation.context import PLAIN_CONTEXT
from frontend.settings.settings import split_identifiers
from frontend.sql.binder.collations import Derived, RowOrder, derive, inherit
from frontend.sql.binder.definitions import Casts, StoredLiteral, Tree, casts_of, stored_tree
from frontend.sql.binder.recording import RecordingContext
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.required_privileges import RequiredPrivileges, has_option
from frontend.sql.plan.snapshot_privileges import newer_than_snapshot
from frontend.sql.plan.virtual_relations import SystemRelations, VirtualRelation
from frontend.sql.plan.walk import walk
from frontend.types import oids
from storage.catalog.objects import Domain, is_temporary

if TYPE_CHECKING:
    from collections.abc import Iterator

    from frontend.builtin.procs import Operator
    from frontend.evaluation.context import Context
    from frontend.sql.binder.scopes import NamespaceItem, ScopeColumn, Source
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import Sequence as SequenceRecord
    from storage.catalog.objects import Table, View

NESTED_VIEWS_MAX = 64


@dataclass(slots=True)
class CommonTableEntry:
    """A WITH query in scope.

    Attributes:
        columns: None until the query is bound. While the recursive term of a WITH RECURSIVE is being bound, the columns
            of the non-recursive term.
        self_reference: The query level whose FROM clause contains the recursive reference, if there is one.
        extended: The columns of the recursive reference that the SEARCH and CYCLE clauses add.
        returning: Whether the query returns rows. An INSERT without RETURNING does not.
        order: Increases as entries finish binding, so that an entry is evaluated after those it refers to.
        enclosing: The innermost WITH query whose text contains this one, directly or through a view or policy.
    """

    id: int
    name: str
    node: ast.CommonTable
    columns: tuple[logical.Column, ...] | None = None
    state: Literal["unbound", "binding", "bound"] = "unbound"
    self_reference: Query | None = None
    extended: tuple[logical.Column, ...] = ()
    returning: bool = True
    order: int = 0
    definition: logical.CteDefinition | None = None
    enclosing: CommonTableEntry | None = None


def outward(entry: CommonTableEntry | None) -> Iterator[CommonTableEntry]:
    """Yield a WITH query and those that contain it, innermost first."""
    while entry is not None:
        yield entry
        entry = entry.enclosing


@dataclass(slots=True)
class WindowSpecification:
    """A bound window definition. Calls over equal windows share one plan node."""

    partition_by: tuple[logical.Expression, ...]
    order_by: tuple[logical.SortKey, ...]
    frame: logical.WindowFrame
    calls: list[tuple[logical.WindowCall, logical.Column]] = field(default_factory=list)
    positions: tuple[int, ...] = ()
    name: str | None = None
    frame_written: bool = False


@dataclass(slots=True)
class ResolvedShorthand:
    """Records how a statement's unqualified names, `*`, NATURAL joins and untyped literals were resolved.

    They are spelled out in the text that is stored in the catalog, so that the text keeps its meaning.

    Attributes:
        columns: (node, name of the FROM item, referencing query level) for each unqualified column name.
        natural: (join, compared columns) for each NATURAL join.
        literals: (type, value) of each string literal converted to another type, by text position.
        constants: The results of all those conversions. The operand of BETWEEN or IN can have several.
        functions: The schema of each function outside pg_catalog, by the text position of its call.
        routines: The OID of each user-defined routine, and the type that each argument is converted to (0 for none),
            by the text position of its call.
        stars: (query level, output columns) for each `*` in a select list, by the `id` of its syntax node.
        values: (node, query level, bound form) for each expression, by the `id` of its syntax node.
        parameters: (node, its names without the routine's) for each reference to a routine's parameter by name, unless
            the name is unqualified and no relation is in scope.
        inserts: (statement, the columns that it fills if it has no column list) for each INSERT.
        calls: The OID of each function, by the text position of its call.
        items: (source, columns) of each FROM item that is a relation or function, by its text position.
        scoped: (FROM item, column or None for the whole row) for each column name, by its text position.
        variadic_counts: For those of `routines` that collect arguments into an array, their number.
        cast_calls: The type of each call that is a cast, or 0 if it selects a field, by its text position.
        rows: The composite type to which each anonymous row is converted, by its text position.
        casts: The (source, target) types of the user-defined casts that are applied.
    """

    columns: list[tuple[ast.ColumnReference, str, Query]] = field(default_factory=list)
    natural: list[tuple[ast.JoinItem, list[str]]] = field(default_factory=list)
    parameters: list[tuple[ast.ColumnReference, list[str]]] = field(default_factory=list)
    inserts: list[tuple[ast.Insert, list[str]]] = field(default_factory=list)
    literals: dict[int, tuple[int, Any]] = field(default_factory=dict)
    constants: list[logical.Constant] = field(default_factory=list)
    functions: dict[int, str] = field(default_factory=dict)
    routines: dict[int, tuple[int, list[int]]] = field(default_factory=dict)
    stars: dict[int, tuple[Query, list[tuple[str, logical.Expression]]]] = field(default_factory=dict)
    values: dict[int, tuple[ast.Expression, Query, logical.Expression]] = field(default_factory=dict)
    calls: dict[int, int] = field(default_factory=dict)
    items: dict[int, tuple[Source, list[ScopeColumn]]] = field(default_factory=dict)
    scoped: dict[int, tuple[NamespaceItem, ScopeColumn | None]] = field(default_factory=dict)
    variadic_counts: dict[int, int] = field(default_factory=dict)
    cast_calls: dict[int, int] = field(default_factory=dict)
    rows: dict[int, int] = field(default_factory=dict)
    casts: set[tuple[int, int]] = field(default_factory=set)


_RUN_QUERIES = frozenset(
    {"ts_stat1", "ts_stat2", "tsquery_rewrite_query", "connectby", "crosstab", "crosstab2", "crosstab3", "crosstab4"}
)
"""The built-in functions that run a query, by `Proc.source`."""


class Variables(NamedTuple):
    """The variables that a statement in a routine's body can use. They are its parameters.

    Attributes:
        columns: The name and type of each parameter.
        references: For each dotted name in the statement that begins with a variable, and each "$n", the number of its
            parameter and the field names that follow.
        shapes: The current fields of record variables, by parameter number.
        conflict: What a name means that is also a column: "error", "use_variable" or "use_column".
        relation, transition_tables: In a trigger function, the OID of the relation and the names of those tables.
        stored: The stored SQL-standard body that has the statement, or "". Its names were resolved when it was created,
            so they depend neither on the search path nor on privileges for schemas.
        versions: The parameters that hold a row's `xmin`, as (number, index of the record's field or None).
    """

    columns: Sequence[logical.Column]
    references: Mapping[tuple[str, ...], tuple[int, tuple[str, ...]]]
    shapes: Mapping[int, tuple[logical.Column, ...]]
    conflict: str = "use_column"
    relation: int = 0
    transition_tables: tuple[str, ...] = ()
    stored: str = ""
    versions: tuple[tuple[int, int | None], ...] = ()


class LiteralContext:
    """The context for parsing literals, which is the only evaluation that binding does.

    It runs no code that a user has written: it skips the checks of domains, and has no access to routines.

    Attributes:
        is_stored: The literal is part of a stored definition, so the session's date and time settings do not apply.
        is_time_dependent: A literal depends on the current time, as 'now' and 'today' do.
        has_skipped_check: A value in the literal has a domain type (`frontend.sql.compiler.domains`).
    """

    __slots__ = ("_context", "catalog", "has_skipped_check", "is_stored", "is_time_dependent")

    def __init__(self, context: Context, catalog: Catalog) -> None:
        self._context = context
        self.catalog = catalog  # A plan depends on the relation that a regclass literal names.
        self.is_time_dependent = self.has_skipped_check = self.is_stored = False

    @property
    def search_path(self) -> Sequence[str]:
        """Return the path for names in literals. In stored text, the session's schemas cannot hide pg_catalog."""
        return ("pg_catalog", *self._context.search_path) if self.is_stored else self._context.search_path

    @property
    def routines(self) -> NoReturn:
        raise SqlError("XX000", "a routine cannot run while a statement is bound")

    @property
    def transaction_timestamp(self) -> int:
        """Return the transaction's start time, and record that a literal depends on it."""
        self.is_time_dependent = True
        return self._context.transaction_timestamp

    def __getattr__(self, name: str) -> Any:
        is_fixed = self.is_stored and name in ("time_zone", "date_style", "interval_style")
        return getattr(PLAIN_CONTEXT if is_fixed else self._context, name)


class StatementBinding:
    """The inputs and the collected results of binding one statement.

    Attributes:
        acting_role: OID of the role whose privileges and row-level security policies apply to the relations being
            bound. None means the session's current role. It changes inside views (`inside_view`).
        casts: The user-defined casts that apply: the database's, or those of the stored definition being bound.
        collations: The collation of each column, by id. A column that is not listed has that of its type.
        common_table: The innermost WITH query whose text is being bound, or None.
        follows_path: The operators of extensions outside the search path are hidden, except in stored text. False for
            text that will be stored, because that does not record the schemas of operators.
        warns_of_path: The text is a new definition, and has had no warning yet that it does not follow the path.
        needs_plan_checks: The statement sorts or groups by anonymous records, or reads xmin or pg_stat_activity.
        functions: The pg_proc OIDs of all functions that the statement calls.
        constraints: OIDs of the primary keys that the statement groups by in order to reference ungrouped columns, and
            of the constraints that it names in ON CONFLICT. Keys used inside views are excluded.
        row_fields: (relation OID, attribute number) of the columns that the statement reads from values of a relation's
            row type, such as function results. Those read inside views are excluded.
        row_security: Whether policies and view restrictions apply. False when a definition is only being inspected.
        securing: OIDs of the tables whose policies are being bound.
        shapes: The fields of anonymous records, by column id or negated parameter number.
        unchecked_literals: (type, text, typmod, position) of the literals that `check_literals` has yet to check.

    Args:
        parameter_types: Declared type OIDs of $1, $2, and so on. 0 means unspecified.
        search_path: Schemas in lookup order. pg_catalog is searched first unless it is listed.
        lifted: Whether the statement's Parameter nodes stand for literals that were extracted for plan caching. Those
            left untyped become text.
    """

    expands_views = True
    follows_path = warns_of_path = needs_plan_checks = False
    warnings: tuple[str, ...] = ()

    def __init__(
        self,
        catalog: Catalog,
        search_path: Sequence[str],
        system: SystemRelations,
        context: Context,
        parameter_types: Sequence[int] = (),
        lifted: bool = False,
        variables: Variables | None = None,
    ) -> None:
        self.catalog = catalog
        self.search_path = search_path if "pg_catalog" in search_path else ("pg_catalog", *search_path)
        self.casts: Casts = catalog.casts
        self.system = system
        self.context = context
        self.literal_context = LiteralContext(context, catalog)
        self.lifted = lifted
        self._untyped_uses: list[int] = []
        self.types = Types(catalog)
        self.parameters = [0 if oid == oids.UNKNOWN else oid for oid in parameter_types]
        self.relations: dict[int, int] = {}
        self.writes = False
        self.volatile = False
        self.calls_routines = False
        self.notices: list[str] = []
        self.owners: dict[int, Query] = {}
        self.provenance: dict[int, tuple[Source, int]] = {}
        self.shapes: dict[int, tuple[logical.Column, ...]] = {}
        self.collations: dict[int, Derived] = {}
        self.subquery_labels: dict[int, str] = {}
        self.view_depth = 0
        self.acting_role: int | None = None
        self.common_table: CommonTableEntry | None = None
        self._privileges: list[RequiredPrivileges] = []
        self.functions: set[int] = set()
        self.constraints: set[int] = set()
        self.row_fields: set[tuple[int, int]] = set()
        self.row_security = True
        self.securing: list[int] = []
        self.spelling: ResolvedShorthand | None = None
        self.unchecked_literals: list[tuple[int, str, int, int]] = []
        self._last_id = 0
        self.variables = variables
        if variables is not None:
            self.parameters = [column.type for column in variables.columns]
            self.needs_plan_checks = bool(variables.versions)
            self.shapes.update({-number: fields for number, fields in variables.shapes.items()})
            if variables.stored:
                self.search_path, self.casts = ("pg_catalog",), casts_of(catalog, variables.stored)

    @cached_property
    def principal(self) -> Principal:
        """Return the role and catalog that select the policies. They stay the same for the whole binding."""
        return self.context.principal

    @cached_property
    def row_orders(self) -> dict[int, RowOrder]:
        """Return how the anonymous records in a column, or in its arrays, are compared, by column id."""
        return {}

    def use_operator(self, operator: Operator, position: int) -> None:
        """Report the operator that was resolved at a text position. Only a subclass records it."""

    def use_column(self, position: int, item: NamespaceItem, name: str | None) -> None:
        """Record the column, or with None the whole row, that the name at a text position means."""
        if self.spelling is not None and not self.view_depth:
            column = next((each for each in item.columns if each.name == name), None)
            if column is not None or name is None:
                self.spelling.scoped[position] = item, column

    def use_item(self, position: int, item: NamespaceItem) -> None:
        """Record the relation or function in FROM at a text position."""
        if self.spelling is not None and not self.view_depth and item.source is not None:
            self.spelling.items[position] = item.source, item.columns

    def use_field(self, row_type: int, place: int) -> None:
        """Record that the statement reads a field, given by its 0-based index, of a value of this type."""
        relation = None if self.view_depth else self.types.row_relation(self.types.base(row_type)[0])
        if relation is not None:
            numbers = [column.number for column in relation.columns if not column.dropped]
            self.row_fields.add((relation.oid, numbers[place]))

    def use_function(self, proc: Proc) -> None:
        """Record that the statement calls a function."""
        self.functions.add(proc.oid)
        if proc.volatility == "v":
            self.volatile = True
            self.calls_routines |= proc.source.startswith(("be_lo", "has_largeobject"))  # for large objects
        if is_routine(proc.oid) or proc.source in _RUN_QUERIES:
            self.calls_routines = True
        elif proc.name in CHECK_DOMAINS:
            self.may_check_any_domain()

    def may_check_any_domain(self) -> None:
        """Record that the statement converts text or JSON to a type that may be, or contain, any domain."""
        checks = [check for item in self.catalog.types if isinstance(item, Domain) for check in item.constraints]
        self.calls_routines |= any(may_call_routine(self.catalog, check.expression) for check in checks)

    def literal(self, type_oid: int, text: str, typmod: int = -1, position: int = 0) -> Any:
        """Parse a literal as the given type. Raise the type's input errors, but leave domains to `check_literals`."""
        context = self.literal_context
        context.is_stored, context.has_skipped_check = type(text) is StoredLiteral, False
        try:
            return self.types.input(type_oid, str(text), typmod, cast("Context", context))
        finally:
            if context.has_skipped_check:
                if not isinstance(text, StoredLiteral):
                    self.unchecked_literals.append((type_oid, text, typmod, position))
                elif not text.has_cast:  # Checking it now would run the domain's code as the role that is binding.
                    message = f"a stored literal was not checked against type {self.types.name(type_oid)}"
                    raise SqlError("42804", message, hint="Recreate the definition, with a cast on the literal.")

    def check_literals(self) -> None:
        """Run the checks of the domains in the literals that the client has written. Call this after binding.

        The checks can call routines, which run as the current role. Raises their errors, 23502 or 23514.
        """
        while self.unchecked_literals:
            type_oid, text, typmod, position = self.unchecked_literals.pop(0)
            context = self.context.unrecorded() if isinstance(self.context, RecordingContext) else self.context
            try:
                self.types.input(type_oid, text, typmod, context)
            except SqlError as error:
                error.position = error.position or position or None
                raise

    def stored(self, text: str, parser: Callable[[str], Tree]) -> Tree:
        """Return the shared syntax tree of a stored definition.

        Raises:
            SqlError: 40001, or 42501 under AS OF, if a current definition needs an object that the snapshot lacks.
        """
        try:
            return stored_tree(self.catalog, text, parser)
        except SqlError:
            if self.context.catalog is self.context.authority:
                raise
            raise self.newer_than_snapshot() from None

    def stored_expression(self, text: str) -> ast.Expression:
        """Return `stored` of an expression, and use its casts from now on. Call this within `inside_view`."""
        self.casts = casts_of(self.catalog, text)
        return self.stored(text, parse_expression)

    def newer_than_snapshot(self) -> SqlError:
        """Return the error for a current policy or view that cannot be applied to the transaction's snapshot."""
        detail = "A policy or view depends on a definition that is newer than the snapshot."
        return newer_than_snapshot(self.context, detail)

    def new_id(self) -> int:
        """Return a column or WITH query id that is unique within the statement."""
        self._last_id += 1
        return self._last_id

    def use_relation(self, oid: int, version: int) -> None:
        """Record that the statement depends on this version of a relation.

        Temporary relations are skipped, because only this session can change them.
        """
        if not is_temporary(oid):
            self.relations[oid] = version

    def require(
        self,
        relation: Table | View | SequenceRecord | VirtualRelation,
        privilege_codes: str,
        level: Query,
        written_through: RequiredPrivileges | None = None,
    ) -> RequiredPrivileges:
        """Record that the acting role needs privileges on a relation, and return the record.

        The caller adds the affected columns to the returned record.

        Args:
            privilege_codes: Any of "r" (SELECT), "a" (INSERT), "w" (UPDATE) and "d" (DELETE).
            written_through: The record of the view through which the statement writes this relation, if any.
        """
        if isinstance(relation, logical.ViewTarget):
            relation = relation.view
        privileges = RequiredPrivileges(
            relation, self.acting_role, set(privilege_codes), self.view_depth + level.depth, written_through
        )
        self._privileges.append(privileges)
        return privileges

    def check_unrestricted(self, view: View) -> None:
        """Raise 55000 if the `restrict_nonsystem_relation_kind` setting forbids access to views.

        pg_dump sets it because a table that it reads may have been replaced by a view in the meantime.
        """
        kinds = self.row_security and self.context.get_setting("restrict_nonsystem_relation_kind")
        if kinds and "view" in (split_identifiers(kinds) or ()):
            raise SqlError("55000", f'access to non-system view "{view.name}" is restricted')

    def required_privileges(self) -> tuple[RequiredPrivileges, ...]:
        """Return the privileges required for each relation reference, in order, once the whole statement is bound.

        No reference is exempt, not even in an unreferenced WITH query. That stays in the plan, where an outer
        aggregate, DuckDB or the estimates of EXPLAIN can reveal its data.
        """
        return tuple(self._privileges)

    @contextmanager
    def inside_view(self, name: str, view: View | None = None) -> Iterator[None]:
        """Set up the scope for binding the stored text of a view or of a table's expression.

        Names in stored text are qualified, so only pg_catalog is searched. A view's relations are accessed as its
        owner. With security_invoker they are accessed as the session's current role, even inside another view (see
        CREATE VIEW in the PostgreSQL manual). Table expressions reference no relations.
        """
        if self.view_depth >= NESTED_VIEWS_MAX:
            raise SqlError("54001", f'views are nested more than {NESTED_VIEWS_MAX} deep at "{name}"')
        path, parameters, lifted, acting_role = self.search_path, self.parameters, self.lifted, self.acting_role
        self.search_path, self.parameters, self.lifted = ("pg_catalog",), [], False
        self.view_depth += 1
        casts, self.casts = self.casts, {} if view is None else casts_of(self.catalog, view.query)
        if view is not None:
            self.acting_role = None if has_option(view, "security_invoker") else view.owner
        try:
            yield
        except SqlError as error:
            error.position = None  # the position refers to the stored text, not to the statement
            raise
        finally:
            self.view_depth -= 1
            self.casts = casts
            self.search_path, self.parameters, self.lifted, self.acting_role = path, parameters, lifted, acting_role

    def compare_as_written(self, expressions: object) -> None:
        """Raise 42P02 if `expressions` contains a literal that was replaced by a parameter for plan caching.

        The statement is then bound again with its original literals. Call this where the meaning depends on whether
        expressions are equal, because equal literals become different parameters.
        """
        if any(isinstance(item, logical.ParameterRef) for item in walk(expressions)):
            self.need_literals()

    def need_literals(self) -> None:
        """Raise 42P02 if the statement's literals were replaced by parameters for plan caching.

        The error makes the caller bind the statement again with its original literals.
        """
        if self.lifted:
            raise SqlError("42P02", "the meaning of the statement depends on its literals")

    def warn(self, message: str) -> None:
        """Send a warning once. The plan is then not shared, so that other sessions get the warning too."""
        if message not in self.warnings:
            self.warnings += (message,)
            self.context.notice("01000", message, severity="WARNING")

    def unused_domain_parameters(self, plan: logical.Plan) -> tuple[int, ...]:
        """Return the places, from 0, of the parameters that have a domain which `plan` does not check."""
        if self.variables or self.lifted or max(self.parameters, default=0) < oids.FIRST_USER_OID:
            return ()
        places = {place for place, oid in enumerate(self.parameters) if self.types.base(oid)[0] != oid}
        used = {item.number - 1 for item in walk(plan) if isinstance(item, logical.ParameterRef)}
        return tuple(sorted(places - used))

    def parameter(self, node: ast.Parameter) -> logical.ParameterRef:
        """Bind a reference to $n, with its type if that is already known."""
        if node.lifted is not None:
            declared = _LIFTED_TYPES[node.lifted]
            self._extend_parameters(node.number)
            if declared:
                self.parameters[node.number - 1] = declared
        elif self.view_depth or self.lifted or self.variables or node.number > 65535 or node.number < 1:
            raise SqlError("42P02", f"there is no parameter ${node.number}", position=node.position)
        else:
            self._extend_parameters(node.number)
        known = self.parameters[node.number - 1]
        if not known and node.lifted is None:
            self._untyped_uses.append(node.number)
        return logical.ParameterRef(type=known or oids.UNKNOWN, number=node.number, position=node.position)

    def _extend_parameters(self, number: int) -> None:
        missing = number - len(self.parameters)
        if missing > 0:
            self.parameters.extend([0] * missing)

    def resolve_parameter(self, reference: logical.ParameterRef, target: int, typmod: int) -> logical.Expression:
        """Assign a type to an untyped parameter. Raise 42P08 if it was already assigned a different one."""
        known = self.parameters[reference.number - 1]
        if known == 0:
            self.parameters[reference.number - 1] = target
        elif known != target:
            raise SqlError(
                "42P08",
                f"inconsistent types deduced for parameter ${reference.number}",
                detail=f"{self.types.name(known)} versus {self.types.name(target)}",
                position=reference.position,
            )
        return replace(reference, type=target, typmod=typmod)

    def finished_parameters(self, plan: logical.Plan) -> tuple[int, ...]:
        """Return the final type OIDs of all parameters.

        An untyped parameter becomes text if it stands for a literal that was extracted for plan caching. Any other
        untyped parameter raises 42P18. A reference that `plan` leaves untyped is read as text, so it raises 42P08 if
        a later one gave the parameter another type.
        """
        for place, oid in enumerate(self.parameters):
            if oid == 0:
                if not self.lifted:
                    raise SqlError("42P18", f"could not determine data type of parameter ${place + 1}")
                self.parameters[place] = oids.TEXT
        if len(set(self._untyped_uses)) < len(self._untyped_uses):
            for item in walk(plan):
                if (
                    isinstance(item, logical.ParameterRef)
                    and item.type == oids.UNKNOWN
                    and self.parameters[item.number - 1] != oids.TEXT
                ):
                    message = f"could not determine data type of parameter ${item.number}"
                    raise SqlError("42P08", message, position=item.position)
        return tuple(self.parameters)


_LIFTED_TYPES = {
    "i4[]": oids.INT4ARRAY,
    "i8[]": oids.INT8ARRAY,
    "string[]": 0,
    "i4": oids.INT4,
    "i8": oids.INT8,
    "numeric": oids.NUMERIC,
    "string": 0,
}


class Query:
    """The binding state of one query level.

    Attributes:
        namespace: The FROM items in which names are looked up, innermost join last.
        kind: The clause being bound.
        lateral_active: True inside a LATERAL item or join condition, where `lateral_only` items are visible.
        aggregates: The aggregates that belong to this level, each with its result column.
        sources: The FROM items, for locking clauses and whole-row references.
        locking: The level's FOR UPDATE and similar clauses, which subqueries and views in FROM inherit.
        single_row_insert: True for an INSERT with one VALUES row, which may call set-returning functions.
    """

    locking: Sequence[ast.Locking] = ()
    lateral_active = False
    aggregate_position = 0
    inside_set_returning: str | None = None
    single_row_insert = False
    merge_action: logical.Column | None = None  # set while the RETURNING list of a MERGE is bound

    def __init__(self, binding: StatementBinding, parent: Query | None = None) -> None:
        self.binding = binding
        self.parent = parent
        self.depth: int = 0 if parent is None else parent.depth + 1
        self.namespace: list[NamespaceItem] = []
        self.sources: list[Source] = []
        self.common_tables: dict[str, CommonTableEntry] = {}
        self.kind = "SELECT"
        self.aggregates: list[tuple[logical.AggregateCall, logical.Column]] = []
        self.first_alike: dict[int, int] = {}  # for a volatile call's result column, the first that is written alike
        self.groupings: list[tuple[tuple[logical.Expression, ...], logical.Column, int]] = []
        self.window_definitions: list[WindowSpecification] = []
        self.windows: list[WindowSpecification] = []
        self.set_returning: list[tuple[logical.SetReturningCall, logical.Column]] = []

    @contextmanager
    def clause(self, kind: str) -> Iterator[None]:
        """Make `kind` the current clause for the duration of the block."""
        before = self.kind
        self.kind = kind
        try:
            yield
        finally:
            self.kind = before

    @contextmanager
    def seeing_only(self, item: NamespaceItem) -> Iterator[None]:
        """Hide all names but those of `item`, so that the statement cannot capture a name of a stored definition."""
        before = self.namespace, self.common_tables, self.parent
        self.namespace, self.common_tables, self.parent = [item], {}, None
        try:
            yield
        finally:
            self.namespace, self.common_tables, self.parent = before

    def new_column(self, name: str, expression: logical.Expression) -> logical.Column:
        """Create a column at this level for the value of an expression."""
        shape = self.binding.types.shape_of(expression, self.binding.shapes)
        if shape is None:
            if expression.type == oids.RECORDARRAY and isinstance(expression, logical.ColumnRef):
                shape = self.binding.shapes.get(expression.id)
        elif isinstance(expression, logical.RowConstructor):
            oids_of_fields = [derive(self.binding, field).oid for field in expression.fields]
            shape = tuple([replace(item, collation=oid) for item, oid in zip(shape, oids_of_fields, strict=True)])
        return inherit(self.binding, self.column(name, expression.type, expression.typmod, shape), [expression])

    def column(
        self, name: str, type_oid: int, typmod: int = -1, shape: tuple[logical.Column, ...] | None = None
    ) -> logical.Column:
        """Create a column at this level. `shape` describes the fields of an anonymous record, or of an array's."""
        identifier = self.binding.new_id()
        self.binding.owners[identifier] = self
        if shape is not None:
            self.binding.shapes[identifier] = shape
        return logical.Column(id=identifier, name=name, type=type_oid, typmod=typmod)


def reference(column: logical.Column, position: int = 0) -> logical.ColumnRef:
    """Return an expression that refers to `column`."""
    return logical.ColumnRef(
        type=column.type, typmod=column.typmod, collation=column.collation, id=column.id, position=position
    )
