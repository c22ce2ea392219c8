"""The state of binding one statement, and the query levels inside it.

    StatementBinding     one a statement: catalog, parameters, the counter of column ids, what was used
      └─ Query           one a query level (a SELECT, an UPDATE …): its FROM items, WITH queries, aggregates, windows;
                         `parent` is the level around it, whose columns it may refer to

`Query.kind` says which clause is being bound, in the words that PostgreSQL's error messages use ("WHERE", "GROUP BY" …).
The switches that decide what a clause may contain are tables in `clauses.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Literal, cast

from frontend.errors import SqlError
from frontend.settings.settings import parse_boolean, split_identifiers
from frontend.sql.binder.types import Types
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredRights
from frontend.sql.plan.virtual_relations import SystemRelations, VirtualRelation
from frontend.sql.plan.walk import walk
from frontend.types import oids
from storage.catalog.objects import is_temporary

if TYPE_CHECKING:
    from collections.abc import Iterator

    from frontend.evaluation.context import Context
    from frontend.sql.binder.scopes import NamespaceItem, Source
    from frontend.sql.parser import syntax
    from storage.catalog.objects import Catalog, Table, View
    from storage.catalog.objects import Sequence as SequenceRecord

NESTED_VIEWS_MAX = 64


@dataclass(slots=True)
class CommonTableEntry:
    """A WITH query in scope.

    Attributes:
        columns: None until it is bound; while the recursive term of a WITH RECURSIVE is bound, its base term's.
        returning: whether it has rows (an INSERT without RETURNING has none).
        order: when it was finished: an entry is evaluated after those that it refers to.
        rights: what it does with relations.
    """

    id: int
    name: str
    node: syntax.CommonTable
    columns: tuple[logical.Column, ...] | None = None
    state: Literal["unbound", "binding", "bound"] = "unbound"
    references: int = 0
    recursive: bool = False
    returning: bool = True
    order: int = 0
    definition: logical.CteDefinition | None = None
    rights: tuple[RequiredRights, ...] = ()


@dataclass(slots=True)
class WindowSpecification:
    """A window as it was bound; calls over equal ones share one plan node."""

    partition_by: tuple[logical.Expression, ...]
    order_by: tuple[logical.SortKey, ...]
    frame: logical.WindowFrame
    calls: list[tuple[logical.WindowCall, logical.Column]] = field(default_factory=list)
    positions: tuple[int, ...] = ()
    name: str | None = None
    frame_written: bool = False


@dataclass(slots=True)
class Spelling:
    """What short forms of the text stood for, for those who keep it: names must not come to mean something else later.

    Attributes:
        columns: bare column names, each with the FROM item that has the column and the query level that names it.
        natural: NATURAL joins, each with the columns that it compares.
        literals: (type, value) of the strings that stand for values of another type, by their positions.
        functions: schemas of the functions that extensions bring, by the positions of their calls.
        stars: the query level and the output columns of each `*` in a select list, by the `id` of its syntax node.
    """

    columns: list[tuple[syntax.ColumnReference, str, Query]] = field(default_factory=list)
    natural: list[tuple[syntax.JoinItem, list[str]]] = field(default_factory=list)
    literals: dict[int, tuple[int, Any]] = field(default_factory=dict)
    functions: dict[int, str] = field(default_factory=dict)
    stars: dict[int, tuple[Query, list[tuple[str, logical.Expression]]]] = field(default_factory=dict)


class LiteralContext:
    """What literals ask while a statement is bound. It notes whether one stands for the present time, as 'now' and 'today' do."""

    __slots__ = ("_context", "is_momentary")

    def __init__(self, context: Context) -> None:
        self._context = context
        self.is_momentary = False

    @property
    def transaction_timestamp(self) -> int:
        """When the transaction began."""
        self.is_momentary = True
        return self._context.transaction_timestamp

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)


class StatementBinding:
    """Everything that is known and collected while one statement is bound.

    Attributes:
        acting_role: OID of the role as which the relations that are bound now are read and written (their rights, their row
            security); None: the session's current role. Only `inside_view` changes it.
        rights: what the statement does with each relation, in the order in which it names them.
        functions: pg_proc OIDs of all that it calls.
        grouped_keys: OIDs of the primary keys by which it groups, and so may name the other columns; those of views are not among them.
        row_security: whether policies are put in, and views may be restricted; not where a definition is only looked at.
        securing: tables whose policies are being bound.

    Args:
        parameter_types: declared OIDs of $1…; 0 is unspecified.
        search_path: schemas in the order of look-up; pg_catalog is searched first where it is not named.
        lifted: the statement's Parameters are lifted literals: those without a type stay text in the end.
    """

    def __init__(
        self,
        catalog: Catalog,
        search_path: Sequence[str],
        system: SystemRelations,
        context: Context,
        parameter_types: Sequence[int] = (),
        lifted: bool = False,
    ) -> None:
        self.catalog = catalog
        self.search_path = tuple(search_path) if "pg_catalog" in search_path else ("pg_catalog", *search_path)
        self.system = system
        self.context = context
        self.literal_context = LiteralContext(context)
        self.lifted = lifted
        self.types = Types(catalog)
        # Of a domain's base type, so that its constraints are checked where the value is used, NULL included.
        self.parameters = [0 if oid == oids.UNKNOWN else self.types.base(oid)[0] for oid in parameter_types]
        self.relations: dict[int, int] = {}
        self.writes = False
        self.volatile = False
        self.notices: list[str] = []
        self.owners: dict[int, Query] = {}
        self.provenance: dict[int, tuple[Source, int]] = {}
        self.shapes: dict[int, tuple[logical.Column, ...]] = {}
        self.subquery_labels: dict[int, str] = {}
        self.view_depth = 0
        self.acting_role: int | None = None
        self.rights: list[RequiredRights] = []
        self.functions: set[int] = set()
        self.grouped_keys: set[int] = set()
        self.row_security = True
        self.securing: list[int] = []
        self.spelling: Spelling | None = None
        self._last_id = 0

    def literal(self, type_oid: int, text: str, typmod: int = -1) -> Any:
        """The value of a literal; raises the type's input errors."""
        return self.types.input(type_oid, text, typmod, cast("Context", self.literal_context))

    def new_id(self) -> int:
        """A column (or WITH query) id that nothing else in the statement has."""
        self._last_id += 1
        return self._last_id

    def use_relation(self, oid: int, version: int) -> None:
        """Note that the statement depends on this version of the relation. Only this session changes what is temporary."""
        if not is_temporary(oid):
            self.relations[oid] = version

    def require(
        self,
        relation: Table | View | SequenceRecord | VirtualRelation,
        letters: str,
        level: Query,
        written_through: RequiredRights | None = None,
    ) -> RequiredRights:
        """Note that the statement does something with a relation, as the acting role; which columns is for the caller to say.

        Args:
            letters: r SELECT, a INSERT, w UPDATE, d DELETE.
            written_through: the view whose table this is, where the statement writes the view.
        """
        rights = RequiredRights(relation, self.acting_role, letters, self.view_depth + level.depth, written_through)
        self.rights.append(rights)
        return rights

    def check_unrestricted(self, view: View) -> None:
        """55000 where the session wants no views: pg_dump, which reads tables that somebody may have replaced meanwhile."""
        kinds = self.row_security and self.context.get_setting("restrict_nonsystem_relation_kind")
        if kinds and "view" in (split_identifiers(kinds) or ()):
            raise SqlError("55000", f'access to non-system view "{view.name}" is restricted')

    def forget_rights(self, rights: Iterable[RequiredRights]) -> None:
        """These occurrences are in a part that is never run."""
        forgotten = {id(one) for one in rights}
        self.rights = [one for one in self.rights if id(one) not in forgotten]

    @contextmanager
    def reading_nothing(self) -> Iterator[None]:
        """While a column is named that is only written, in part: no right to select it is needed."""
        before = [(set(rights.letters), set(rights.selected)) for rights in self.rights]
        yield
        for rights, (letters, selected) in zip(self.rights, before, strict=True):
            rights.letters, rights.selected = letters, selected

    @contextmanager
    def inside_view(self, name: str, view: View | None = None) -> Iterator[None]:
        """While a view's text, or an expression of a table, is bound: its names are qualified, so only pg_catalog is searched.

        What a view names is read as its owner, or with security_invoker as the session's current role, whatever view it
        stands in (PostgreSQL's manual, CREATE VIEW). Expressions of tables name no relations.
        """
        if self.view_depth >= NESTED_VIEWS_MAX:
            raise SqlError("54001", f'views are nested more than {NESTED_VIEWS_MAX} deep at "{name}"')
        path, parameters, lifted, acting_role = self.search_path, self.parameters, self.lifted, self.acting_role
        self.search_path, self.parameters, self.lifted = ("pg_catalog",), [], False
        self.view_depth += 1
        if view is not None:
            self.acting_role = None if has_option(view, "security_invoker") else view.owner
        try:
            yield
        except SqlError as error:
            error.position = None  # it counts in the stored text, not in the statement's
            raise
        finally:
            self.view_depth -= 1
            self.search_path, self.parameters, self.lifted, self.acting_role = path, parameters, lifted, acting_role

    def compare_as_written(self, expressions: object) -> None:
        """Where equal expressions mean something else than different ones: lifted literals look different, so the statement is bound again
        with its literals in place."""
        if any(isinstance(item, logical.ParameterRef) for item in walk(expressions)):
            self.need_literals()

    def need_literals(self) -> None:
        """Have a statement with lifted literals bound again with its literals in place."""
        if self.lifted:
            raise SqlError("42P02", "the meaning depends on literals")

    def parameter(self, node: syntax.Parameter) -> logical.ParameterRef:
        """The reference to $n, with its type where that is known already."""
        if node.lifted is not None:
            declared = _LIFTED_TYPES[node.lifted]
            self._extend_parameters(node.number)
            if declared:
                self.parameters[node.number - 1] = declared
        elif self.view_depth or self.lifted or node.number > 65535 or node.number < 1:
            raise SqlError("42P02", f"there is no parameter ${node.number}", position=node.position)
        else:
            self._extend_parameters(node.number)
        known = self.parameters[node.number - 1]
        return logical.ParameterRef(type=known or oids.UNKNOWN, number=node.number, position=node.position)

    def _extend_parameters(self, number: int) -> None:
        missing = number - len(self.parameters)
        if missing > 0:
            self.parameters.extend([0] * missing)

    def resolve_parameter(self, reference: logical.ParameterRef, target: int, typmod: int) -> logical.Expression:
        """Give an untyped parameter the type that its context wants; 42P08 where it got another one before."""
        known = self.parameters[reference.number - 1]
        if known == 0:
            self.parameters[reference.number - 1] = target
        elif known != target:
            raise SqlError(
                "42P08",
                f"inconsistent types deduced for parameter ${reference.number}",
                detail=f"{self.types.name(known)} versus {self.types.name(target)}",
                position=reference.position or None,
            )
        return replace(reference, type=target, typmod=typmod)

    def finished_parameters(self) -> tuple[int, ...]:
        """The types of all parameters. 42P18 where one could not be found; a lifted literal is text then."""
        for place, oid in enumerate(self.parameters):
            if oid == 0:
                if not self.lifted:
                    raise SqlError("42P18", f"could not determine data type of parameter ${place + 1}")
                self.parameters[place] = oids.TEXT
        return tuple(self.parameters)


def has_option(view: View, name: Literal["security_invoker", "security_barrier"]) -> bool:
    """Whether a view has security_invoker (what it names is read by who asks and not by its owner) or security_barrier (what the
    statement asks comes after the view's own conditions)."""
    return parse_boolean(view.options.get(name, "false")) is True


_LIFTED_TYPES = {"i4": oids.INT4, "i8": oids.INT8, "numeric": oids.NUMERIC, "string": 0}


class Query:
    """One query level.

    Attributes:
        namespace: FROM items that names are looked up in, innermost join last.
        kind: the clause being bound.
        lateral_active: inside a LATERAL item (or a join condition), where `lateral_only` items are visible.
        aggregates: the aggregates that belong to this level, with the column each becomes.
        sources: the things in FROM, for locking clauses and whole rows.
        locking: the level's FOR UPDATE clauses and their kin, which subqueries and views in FROM inherit.
        allow_default: DEFAULT may stand here (VALUES of INSERT, SET).
        single_row_insert: this is an INSERT with one row of VALUES, which may call set-returning functions.
    """

    def __init__(self, binding: StatementBinding, parent: Query | None = None) -> None:
        self.binding = binding
        self.parent = parent
        self.depth: int = 0 if parent is None else parent.depth + 1
        self.namespace: list[NamespaceItem] = []
        self.sources: list[Source] = []
        self.locking: Sequence[syntax.Locking] = ()
        self.common_tables: dict[str, CommonTableEntry] = {}
        self.kind = "SELECT"
        self.lateral_active = False
        self.aggregates: list[tuple[logical.AggregateCall, logical.Column]] = []
        self.aggregate_position = 0
        self.groupings: list[tuple[tuple[logical.Expression, ...], logical.Column, int]] = []
        self.window_definitions: list[WindowSpecification] = []
        self.windows: list[WindowSpecification] = []
        self.inside_set_returning: str | None = None
        self.set_returning: list[tuple[logical.SetReturningCall, logical.Column]] = []
        self.resolve_unknowns = True
        self.single_row_insert = False

    @contextmanager
    def clause(self, kind: str) -> Iterator[None]:
        """Bind in the clause of this name."""
        before = self.kind
        self.kind = kind
        try:
            yield
        finally:
            self.kind = before

    def new_column(self, name: str, expression: logical.Expression) -> logical.Column:
        """A new column of this level for the value of an expression."""
        return self.column(
            name, expression.type, expression.typmod, self.binding.types.shape_of(expression, self.binding.shapes)
        )

    def column(
        self, name: str, type_oid: int, typmod: int = -1, shape: tuple[logical.Column, ...] | None = None
    ) -> logical.Column:
        """A new column that belongs to this level; `shape` describes the fields of an anonymous record."""
        identifier = self.binding.new_id()
        self.binding.owners[identifier] = self
        if shape is not None:
            self.binding.shapes[identifier] = shape
        return logical.Column(id=identifier, name=name, type=type_oid, typmod=typmod)


def reference(column: logical.Column, position: int = 0) -> logical.ColumnRef:
    """The expression that is the value of a column."""
    return logical.ColumnRef(
        type=column.type, typmod=column.typmod, collation=column.collation, id=column.id, position=position
    )
