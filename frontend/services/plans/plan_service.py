"""Parsing and planning for all sessions of a node, with caches keyed by text, role and name resolution."""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Protocol

from frontend.access.privileges import Principal
from frontend.builtin.effects import first_with_effects
from frontend.builtin.lookup import searched_schemas
from frontend.columnar.execution import ColumnarPlan, may_use_columns
from frontend.columnar.store import ColumnStore
from frontend.errors import SqlError, unsupported
from frontend.evaluation.safepoints import PLANNING, STATEMENT_PLANNERS
from frontend.services.plans.plan_cache import (
    NO_ARGUMENTS,
    PLANNABLE,
    PLANS_MAX,
    Arguments,
    BoundedCache,
    LiftedPlan,
    PlannedStatement,
    PreparedLists,
    plan_bytes,
    text_bytes,
)
from frontend.services.plans.plan_variants import plan_statement
from frontend.settings import read_only
from frontend.settings.profiles import Profile
from frontend.settings.settings import READ_ONLY_SESSION, STATEMENT_AUTHOR
from frontend.sql import functions
from frontend.sql.binder import bind
from frontend.sql.binder.recording import RecordingContext, ScopedContext
from frontend.sql.binder.statement import Variables
from frontend.sql.binder.types import Types
from frontend.sql.compiler.plan import refuse
from frontend.sql.dsql.checks import check_syntax
from frontend.sql.parser import ast
from frontend.sql.parser.bulk_values import LongValues, parse_template
from frontend.sql.parser.fingerprint import LIFTED_CHARACTERS_MAX, fingerprint, without_comments
from frontend.sql.parser.parameter_lists import ParameterLists, parse_lists
from frontend.sql.parser.statements import Parsed, parse, parse_type
from frontend.sql.plan.logical import ApplyTypmod, BoundStatement
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.required_privileges import check_author, denial_message
from frontend.sql.plan.snapshot_privileges import Snapshot, history_denial
from frontend.sql.plan.walk import walk
from frontend.sql.planner.optimizer import plan
from frontend.sql.planner.statistics import Statistics
from frontend.sql.routines.results import Nesting
from frontend.sql.system_catalog import registry as system_registry
from frontend.types import oids
from frontend.types.registry import is_known_type, type_by_oid
from storage.catalog.dependencies import RecordingCatalog
from storage.catalog.objects import MaterializedView
from storage.catalog.type_oids import form_of
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import Relation
    from storage.view import StorageView

PARSED_TEXT_MAX = 2000
"""Maximum length, in characters, of a SQL text in the parse cache."""

_starts_query = re.compile(r"[\s(]*(?:select|insert|update|delete|with|values)\b", re.IGNORECASE).match


PLAN_SETTINGS = (
    "timezone", "datestyle", "intervalstyle", "row_security", "session_replication_role", READ_ONLY_SESSION,
    STATEMENT_AUTHOR, "restrict_nonsystem_relation_kind", "plpgsql.variable_conflict", "standard_conforming_strings",
)  # fmt: skip
"""The settings that plans and compiled routines depend on."""
_DATE_SETTINGS_COUNT = 3
"""This many of the first `PLAN_SETTINGS` only decide how literals are read."""


class Environment(NamedTuple):
    """The inputs of a plan that come from the session. `settings` has the values of `PLAN_SETTINGS`."""

    database: int
    role: int
    search_path: tuple[str, ...]
    settings: tuple[str | None, ...]


class PlanningContext(ScopedContext, Protocol):
    """The session state that planning depends on."""

    @property
    def has_snapshot(self) -> bool:
        """Check whether the snapshot, and thus the schema, is fixed, so that planning can be preempted."""

    def refuse_snapshot(self, detail: str) -> NoReturn:
        """Make the running statement start again under READ COMMITTED, and otherwise fail."""


class PlanService:
    """Turns SQL text into plans, and shares them among the node's sessions.

    Args:
        plan_bytes_max: Limit on the estimated memory of cached syntax trees and plans, and again of compiled routines.
    """

    def __init__(
        self, view: StorageView, statistics: Statistics, columns: ColumnStore, profile: Profile, plan_bytes_max: int
    ) -> None:
        functions.load()
        self.view = view
        self.statistics = statistics
        self.columns = columns
        self.profile = profile
        self.plans: BoundedCache[Any, LiftedPlan] = BoundedCache(PLANS_MAX, plan_bytes_max * 2 // 5)
        self.prepared_plans: BoundedCache[Any, PlannedStatement] = BoundedCache(PLANS_MAX, plan_bytes_max * 2 // 5)
        self.parsed: BoundedCache[str, list[Parsed]] = BoundedCache(PLANS_MAX, plan_bytes_max // 5)
        self.prepared_lists: BoundedCache[Any, PreparedLists] = BoundedCache(PLANS_MAX, plan_bytes_max // 10)
        # Compiled routines, and their call sites
        self.bodies: BoundedCache[Any, Any] = BoundedCache(PLANS_MAX, plan_bytes_max)
        self._scopes: BoundedCache[Any, int] = BoundedCache(10_000)
        self._environments_by_scope: BoundedCache[Hashable, Environment] = BoundedCache(10_000)
        # The scopes that outlast DDL, by `Statistics.erasure_count` and environment
        self.environments: BoundedCache[tuple[int, Environment], int] = BoundedCache(10_000)
        self._scope_numbers = count(1)

    def parse(self, sql: str) -> list[Parsed]:
        """Parse all statements in `sql`. Results for short texts are cached."""
        found = self.parsed.get(sql)
        return self._kept(sql, parse(sql)) if found is None else found

    def parse_query(self, sql: str) -> list[Parsed]:
        """Parse the text of a Query message. A single query or DML statement gets parameters for `plan_text`."""
        if ENABLED.literal_lifting and _starts_query(sql) and self.parsed.get(sql) is None:
            with suppress(SqlError):  # The error is reported for the text as it was written.
                found = parse(sql, lift=True)
                if len(found) != 1 or found[0].lifted is None:
                    return self._kept(sql, found)
                if isinstance(found[0].statement, PLANNABLE):
                    return found
        return self.parse(sql)

    def parse_lists(self, found: ParameterLists) -> ast.Statement | None:
        """Return the syntax tree of a template with IN lists, or None unless it is one valid query or DML statement."""
        key = found.key
        try:
            parsed = self.parsed.get(key) or self._kept(key, parse_lists(found))
        except SqlError:
            return None
        return parsed[0].statement if len(parsed) == 1 and isinstance(parsed[0].statement, PLANNABLE) else None

    def _kept(self, sql: str, parsed: list[Parsed]) -> list[Parsed]:
        if len(sql) <= PARSED_TEXT_MAX:
            self.parsed.put(sql, parsed, text_bytes(sql))
        return parsed

    def cached_control(self, sql: str) -> ast.Transaction | None:
        """Return the syntax tree of a text that `parse` has cached, if it is one transaction control statement."""
        found = self.parsed.get(sql)
        node = found[0].statement if found is not None and len(found) == 1 else None
        return node if isinstance(node, ast.Transaction) else None

    def scopes(
        self,
        catalog: Catalog,
        authority_version: int,
        role: int,
        session_role: int,
        search_path: tuple[str, ...],
        settings: Any,
        is_historical: bool,
    ) -> tuple[int, int]:
        """Return two numbers that identify the inputs of a plan other than the SQL text, for use in cache keys.

        The first identifies all inputs. The second omits the versions of the catalog and the statistics if the same
        catalog determines both names and privileges, and so outlasts DDL. A plan that is found by it must pass
        `PlannedStatement.is_valid`.

        Args:
            authority_version: Version of the catalog that determines the role's privileges.
            role, session_role: OIDs of the current role and of the session's. The latter matters only for the past.
            is_historical: Whether the transaction reads at a client-chosen timestamp, which needs extra privileges.
        """
        environment = Environment(catalog.database_oid, role, search_path, tuple(map(settings.get, PLAN_SETTINGS)))
        is_past = is_historical or catalog.version != authority_version
        past = is_past and (is_historical, session_role, settings.get("search_path"))  # It may name a newer schema.
        scope = self._scope_number((catalog.version, authority_version, self.statistics.version, past, environment))
        if not is_past and self._environments_by_scope.get(scope) is None:
            self._environments_by_scope.put(scope, environment)
        if is_past or not ENABLED.plan_dependencies:
            return scope, scope
        key = self.statistics.erasure_count, environment
        if (lasting := self.environments.get(key)) is None:
            self.environments.put(key, lasting := next(self._scope_numbers))
        return scope, lasting

    def is_still_valid(self, context: PlanningContext, planned: PlannedStatement, earlier_scope: Hashable) -> bool:
        """Check whether a prepared statement can keep its plan, which does not depend on TimeZone or a date style."""
        scope, environments = context.scope(), self._environments_by_scope
        before, now = environments.get(earlier_scope), environments.get(scope)
        if before is None or now is None or (before == now and not ENABLED.plan_dependencies):
            return False
        dates, others = before.settings[:_DATE_SETTINGS_COUNT], now.settings[_DATE_SETTINGS_COUNT:]
        return now._replace(settings=dates + others) == before and planned.is_valid(context, scope, self.statistics)

    def _scope_number(self, key: object) -> int:
        found = self._scopes.get(key)
        if found is None:
            found = next(self._scope_numbers)  # atomic, because planning can be preempted between any two steps
            self._scopes.put(key, found)
        return found

    def is_planned(self, context: PlanningContext, sql: str, parameter_types: Sequence[int]) -> bool:
        """Check whether `plan` can serve a prepared statement from the cache, and its text is quickly parsed."""
        if len(sql) > PARSED_TEXT_MAX:
            return False
        return self._cached(context, (without_comments(sql), tuple(parameter_types))) is not None

    def cached_lists(
        self, context: PlanningContext, sql: str, parameter_types: Sequence[int]
    ) -> tuple[PlannedStatement, PreparedLists] | None:
        """Return the earlier result of `plan_lists` for a short text, or None. Many drivers send Parse each time."""
        if len(sql) > PARSED_TEXT_MAX or not self.prepared_lists.entries:
            return None
        found = self.prepared_lists.get((sql, tuple(parameter_types), context.scope()))
        planned = found and self._cached(context, found.plan_key)
        return (planned, found) if planned and found else None

    def _cached(self, context: PlanningContext, key: object) -> PlannedStatement | None:
        scope = context.scope()
        found = self.prepared_plans.get((key, context.plan_scope))
        return found if found is not None and found.is_valid(context, scope, self.statistics) else None

    def cached_lifted(self, context: PlanningContext, key: Hashable, literals: Sequence[Any]) -> LiftedPlan | None:
        """Return the cached plan for the result of `fingerprint`, or None. Hot path of unprepared statements."""
        scope = context.scope()
        found = self.plans.get((key, context.plan_scope))
        if found is not None and found.fixed:
            found = self.plans.get((key, context.plan_scope, found.fixed_values(literals)))
        if found is not None and (
            found.planned.scope == scope or found.planned.is_valid(context, scope, self.statistics)
        ):
            return found
        return None

    def plan(
        self, context: PlanningContext, node: ast.Statement, sql: str, parameter_types: Sequence[int]
    ) -> PlannedStatement:
        """Return the plan of a prepared statement from the node's plan cache, planning it if necessary.

        Sessions share the plan if they resolve names identically and have the same privileges.
        """
        key = without_comments(sql), tuple(parameter_types)
        found = self._cached(context, key)
        if found is None:
            scope = context.plan_scope
            found = self._plan(context, node, parameter_types, lifted=False)
            found.source = key
            if not found.bound.depends_on_bind_time and ENABLED.plan_cache:
                self.prepared_plans.put((key, scope), found, plan_bytes(found, sql))
        return found

    def plan_text(
        self, context: PlanningContext, parsed: Parsed, whole: str | None
    ) -> tuple[PlannedStatement, Sequence[Any]]:
        """Return the plan of an unprepared statement, and its literals converted to parameter values.

        Args:
            whole: The complete query text if it contains only this statement, otherwise None.
        """
        text = parsed.source if whole is None else whole
        if whole is not None and len(whole) > LIFTED_CHARACTERS_MAX:  # parse once, keep the literals, do not cache
            return self._plan_literally(context, parsed.statement), ()
        if not ENABLED.literal_lifting:
            return self._plan_literally(context, parsed.statement), ()
        key, values = fingerprint(text)
        if values is None and whole is not None:
            return self._plan_literally(context, parsed.statement), ()
        literals: Sequence[Any] = values or ()
        found = self.cached_lifted(context, key, literals)
        try:
            if found is None:
                again = parse(text, lift=True)[0] if parsed.lifted is None else parsed
                found = self._plan_lifted(context, again, text, key, context.plan_scope, literals)
            return found.planned, self.literal_values(context, found, text, literals)
        except SqlError as error:
            if error.position and whole is None:
                error.position += parsed.position - 1
            raise

    def plan_shape(self, context: PlanningContext, text: str) -> PlannedStatement | None:
        """Cache and return the plan that `plan_text` would use, if any. The lifted literals need not be valid input."""
        key, literals = fingerprint(text)
        if literals is None or not ENABLED.literal_lifting:
            return None
        found = self.cached_lifted(context, key, literals)
        return (
            found or self._plan_lifted(context, parse(text, lift=True)[0], text, key, context.plan_scope, literals)
        ).planned

    def plan_dynamic(
        self, context: PlanningContext, text: str, key: str, literals: Sequence[Any], nesting: Nesting
    ) -> tuple[PlannedStatement, Sequence[Any]]:
        """Do what `plan_text` does for one statement in a routine, given the result of `fingerprint`.

        Clients do not share these plans, because a routine's statement has other rules under an old snapshot.
        """
        found = self.cached_lifted(context, (key, nesting), literals)
        if found is None:
            parsed = parse(text, lift=True)[0]
            found = self._plan_lifted(context, parsed, text, (key, nesting), context.plan_scope, literals, nesting)
        return found.planned, self.literal_values(context, found, text, literals, nesting)

    def plan_nested(
        self, context: PlanningContext, node: ast.Statement, arguments: Arguments, text: str
    ) -> PlannedStatement:
        """Do what `plan_inner` does, through the cache. The key is the syntax tree, of which `text` shows the size."""
        if len(text) > LIFTED_CHARACTERS_MAX or not ENABLED.plan_cache:
            return self.plan_inner(context, node, arguments)
        try:
            key = (repr((node, arguments.variables, arguments.types, len(arguments.values))),)
        except RecursionError:
            return self.plan_inner(context, node, arguments)
        found = self._cached(context, key)
        if found is None:
            scope = context.plan_scope
            found = self.plan_inner(context, node, arguments)
            if not found.bound.depends_on_bind_time:
                self.prepared_plans.put((key, scope), found, plan_bytes(found, "") + 3 * len(key[0]))
        return found

    def plan_cursor(
        self, context: PlanningContext, node: ast.Statement, text: str, arguments: Arguments
    ) -> tuple[PlannedStatement, Sequence[Any]]:
        """Return the plan of a cursor's query, which is the whole of `text`, and its parameter values."""
        variables = arguments.variables
        key, literals = fingerprint(text)
        if literals is not None and not arguments.values and ENABLED.literal_lifting:
            with suppress(SqlError):  # Planning `node` reports the error with its position in the whole statement.
                if variables is None:
                    return self.plan_text(context, Parsed(node, text, 1), None)
                nesting = Nesting(variables.relation, variables.transition_tables)
                return self.plan_dynamic(context, text, key, literals, nesting)
        if variables is not None:
            return self.plan_nested(context, node, arguments, text), arguments.values
        planned = self.plan(context, node, text, arguments.types)
        _check_given(planned, node, len(arguments.values))
        return planned, arguments.values

    def literal_values(
        self,
        context: PlanningContext,
        lifted: LiftedPlan,
        text: str,
        literals: Sequence[Any],
        nesting: Nesting | None = None,
    ) -> Sequence[Any]:
        """Convert the literals of `text` to the plan's parameter types.

        An input error is reported with the position of its literal.
        """
        try:
            return lifted.parameters(literals, context)
        except SqlError:
            self._plan_as_written(context, text, nesting)  # raises the same error, with a position
            raise

    def _plan_as_written(self, context: PlanningContext, text: str, nesting: Nesting | None) -> PlannedStatement:
        """Plan an unprepared statement with its literals in place; raise 42P02 if it has parameters."""
        return self._plan_literally(context, parse(text)[0].statement, nesting)

    def _plan_literally(
        self, context: PlanningContext, statement: ast.Statement, nesting: Nesting | None = None
    ) -> PlannedStatement:
        planned = self._plan(context, statement, (), lifted=False, nesting=nesting)
        _check_given(planned, statement, 0)
        return planned

    def _plan_lifted(
        self,
        context: PlanningContext,
        parsed: Parsed,
        text: str,
        key: Hashable,
        scope: int,
        literals: Sequence[Any],
        nesting: Nesting | None = None,
    ) -> LiftedPlan:
        fixed = parsed.fixed
        if parsed.lifted is None:
            return LiftedPlan(self._plan_as_written(context, text, nesting), (), ())
        try:
            planned = self._plan(context, parsed.statement, (), lifted=True, nesting=nesting)
        except SqlError:
            # Plan the original text: either binding needs a literal's value, or the error needs its position.
            planned = self._plan_as_written(context, text, nesting)
            fixed = list(range(len(literals)))
        lifted = LiftedPlan(planned, parsed.lifted, fixed)
        if planned.bound.depends_on_bind_time or not ENABLED.plan_cache:
            return lifted
        if nesting is None:
            planned.source = text, None
        if lifted.fixed:
            self.plans.put((key, scope, lifted.fixed_values(literals)), lifted, plan_bytes(planned, text))
        self.plans.put((key, scope), lifted, plan_bytes(planned, text))
        return lifted

    def _plan(
        self,
        context: PlanningContext,
        node: ast.Statement,
        parameter_types: Sequence[int],
        *,
        lifted: bool,
        stored: str = "",
        runs: bool = True,
        variables: Variables | None = None,
        nesting: Nesting | None = None,
    ) -> PlannedStatement:
        if nesting is not None:
            variables = Variables((), {}, {}, relation=nesting.relation, transition_tables=nesting.transition_tables)
        has_warned = self.profile.is_strict and check_syntax(context, node)
        catalog, statistics_version = context.definitions, self.statistics.version
        with RecordingCatalog(catalog) as recording:
            recorded: Any = RecordingContext(context, recording)
            principal = recorded.principal
            bound = bind(
                node,
                recording,
                recorded.search_path,
                parameter_types,
                system_registry,
                recorded,
                lifted=lifted,
                stored=stored,
                variables=variables,
                principal=principal,
            )
            if has_warned:  # A cached plan would warn only the first session that runs it.
                bound = replace(bound, depends_on_bind_time=True)
            snapshot = None
            if principal.catalog is not recording and (
                (reads_history := context.reads_history) or catalog.version != principal.catalog.version
            ):
                if reads_history and context.tries_changes and not context.is_rollback_only:
                    # Unlike a rollback-only session, it may have committed a privilege for itself.
                    raise read_only.refused("read the past of a disposable node")
                used = [*recording.dependencies.by_oid, *recording.dependencies.lookups.get("_row_types", ())]
                is_in_routine = variables is not None
                snapshot = Snapshot(
                    catalog, context.catalog, reads_history, self.view.history.last_known, used, is_in_routine
                )
            planned = self._plan_bound(recorded, principal, bound, snapshot, recording, runs=runs)
        planned.dependencies, planned.statistics_version = recording.dependencies, statistics_version
        return planned

    def _plan_bound(
        self,
        context: PlanningContext,
        principal: Principal,
        bound: BoundStatement,
        snapshot: Snapshot | None,
        catalog: RecordingCatalog,
        *,
        runs: bool,
    ) -> PlannedStatement:
        """Plan a statement, or its refusal. `snapshot` is None if the statement has the current catalog."""
        if context.is_read_only_session:
            check_author(context, bound.required_privileges, bound.functions)
            if runs:
                _require_no_effects(bound, is_rollback_only=context.tries_changes)
        for notice in bound.notices:
            context.notice("00000", notice)

        # As in PostgreSQL, a statement without privileges can be prepared, and fails only when it runs. It therefore
        # gets a plan that raises the error.
        refused = denial_message(principal, bound.required_privileges, bound.functions)
        if refused is not None:
            return PlannedStatement(bound, refuse(plan(bound, catalog, self.statistics), refused), refused)

        # An older catalog needs a further check. A conflict with later DDL (40001) is raised directly, because it
        # belongs to this transaction's snapshot and a retry can succeed.
        if snapshot and (error := history_denial(principal, bound.required_privileges, bound.functions, snapshot)):
            if error.sqlstate == "40001":
                if snapshot.is_in_routine:
                    context.refuse_snapshot("A function uses a table that DDL has changed since the snapshot.")
                raise error
            refusing = refuse(plan(bound, catalog, self.statistics), error.message, error.sqlstate, error.hint)
            return PlannedStatement(bound, refusing, error.message)

        # PostgreSQL reports an unpopulated materialized view at execution too.
        for one in bound.required_privileges:
            if isinstance(one.relation, MaterializedView) and not one.relation.populated:
                reason = f'materialized view "{one.relation.name}" has not been populated'
                hint = "Use the REFRESH MATERIALIZED VIEW command."
                return PlannedStatement(bound, refuse(plan(bound, catalog, self.statistics), reason, "55000", hint))

        # The column files are an alternative that each execution decides on. An inline plan is too short to gain from
        # them.
        planned = plan_statement(bound, catalog, self.statistics, is_remote=self.view.store.is_remote)
        if self.columns.files is not None and not planned.compiled.inline and may_use_columns(bound):
            planned.columnar = ColumnarPlan(bound, catalog.dependencies, self.columns, self.statistics)
        return planned

    def plan_node(
        self,
        context: PlanningContext,
        node: ast.Statement,
        parameter_types: Sequence[int] = (),
        *,
        runs: bool = True,
        variables: Variables | None = None,
    ) -> PlannedStatement:
        """Plan a statement that is nested in another one, without caching the plan.

        Args:
            runs: False if the plan is only described. A read-only session may then plan a statement with effects.
        """
        return self._plan(context, node, parameter_types, lifted=False, runs=runs, variables=variables)

    def plan_inner(
        self, context: PlanningContext, node: ast.Statement, arguments: Arguments, *, runs: bool = True
    ) -> PlannedStatement:
        """Plan a nested statement that runs immediately (DECLARE, EXPLAIN, CREATE TABLE AS, COPY).

        Raises:
            SqlError: 42P02 if the statement uses a parameter for which `arguments` has no value.
        """
        if arguments.prepared_plan is not None and (prepared := arguments.prepared_plan()) is not None:
            return prepared
        planned = self.plan_node(context, node, arguments.types, runs=runs, variables=arguments.variables)
        _check_given(planned, node, len(arguments.values))
        return planned

    def plan_long_values(
        self, context: PlanningContext, values: LongValues, types: Sequence[int]
    ) -> PlannedStatement | None:
        """Plan a statement with a long VALUES list so that it runs over rows of parameters.

        Return None if the statement must be planned the regular way.

        Args:
            types: The type OID of each column of the list; 0 means unspecified.
        """
        key = values.template, values.values_at, tuple(types)
        found = self._cached(context, key)
        if found is None:
            scope = context.plan_scope
            try:
                node = parse_template(values)
                if node is None:
                    return None
                found = self._plan(context, node, types, lifted=False)
            except SqlError:
                return None  # regular planning reports the same error, with a position
            if oids.INTERVAL in map(form_of, found.parameters) and any(
                isinstance(item, ApplyTypmod) and item.type == oids.INTERVAL for item in walk(found.bound.plan)
            ):
                return None  # '5' as INTERVAL DAY is five days, but parameter input ignores the typmod
            if not found.bound.depends_on_bind_time:
                self.prepared_plans.put((key, scope), found, plan_bytes(found, values.template))
        return found

    def plan_stored(self, context: PlanningContext, node: ast.Statement, stored: str) -> PlannedStatement:
        """Plan the tree of the definition `stored`, whose names are schema-qualified."""
        return self._plan(context, node, (), lifted=False, stored=stored)

    def resolve_relation(self, context: PlanningContext, name: ast.RelationName) -> Relation:
        """Resolve the relation name in a utility command to a user relation, using the search path.

        Raises:
            SqlError: 42P01 if there is none, without a position, as in PostgreSQL's utility commands; 0A000 for a
                system catalog; 42501 without USAGE on the schema.
        """
        catalog = context.catalog
        names = (name.name,) if name.schema is None else (name.schema, name.name)
        for schema, record in searched_schemas(catalog, context.search_path, names):
            if system_registry.find(schema, name.name) is not None:
                raise unsupported(f'this command on the system catalog "{name.name}"')
            relation = catalog.relation(record.oid, name.name) if record is not None else None
            if relation is not None:
                return relation
        shown = f"{name.schema}.{name.name}" if name.schema else name.name
        raise SqlError("42P01", f'relation "{shown}" does not exist')

    def resolve_type(self, context: PlanningContext, name: ast.TypeName) -> tuple[int, int]:
        """Return (OID, typmod) for a type name; raise 42704 if the type does not exist."""
        return Types(context.catalog).resolve(name, context.search_path)

    def is_type(self, context: PlanningContext, oid: int) -> bool:
        """Check whether `oid` is a built-in type, a user-defined type, or the row type of a relation."""
        if is_known_type(oid) or context.catalog.user_type(oid) is not None:
            return True
        return Types(context.catalog).row_relation(oid) is not None

    def plan_cast(
        self, context: PlanningContext, expression: ast.Expression, type_oid: int, number: int
    ) -> PlannedStatement:
        """Plan the argument of EXECUTE for parameter `number`, with an assignment cast to its type."""
        if is_known_type(type_oid):
            name = ast.TypeName(["pg_catalog", type_by_oid(type_oid).name])
        else:
            name = parse_type(Types(context.catalog).written(type_oid))
        cast = ast.Cast(operand=expression, type=name, parameter=number)
        return self.plan_inner(context, ast.Select(targets=[ast.Target(expression=cast)]), NO_ARGUMENTS)


def _require_no_effects(bound: BoundStatement, *, is_rollback_only: bool) -> None:
    """Raise 25006 if the statement writes, locks rows or calls a function with effects."""
    if bound.writes and not is_rollback_only:
        what = "a SELECT that changes or locks rows" if bound.command == "SELECT" else bound.command
        raise read_only.refused(f"execute {what}")
    if (function := first_with_effects(bound.functions, is_rollback_only=is_rollback_only)) is not None:
        raise read_only.refused(f"execute {function}")


def _check_given(planned: PlannedStatement, statement: ast.Statement, given: int) -> None:
    """Raise 42P02 for the first parameter that has no value."""
    if len(planned.parameters) > given:
        parameters = (node for node in ast.nodes(statement) if isinstance(node, ast.Parameter))
        first = next(node for node in parameters if node.number > given)
        raise SqlError("42P02", f"there is no parameter ${first.number}", position=first.position or None)


PLANNING.add(PlanService.parse, PlanService.parse_query, PlanService.parse_lists)
PLANNING.add(PlanService.plan, PlanService.plan_text, PlanService.plan_node, PlanService.plan_long_values)
PLANNING.add(PlanService.plan_cursor)
STATEMENT_PLANNERS.add(PlanService._plan, bind)
