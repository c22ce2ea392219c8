"""A session's prepared statements: names, plans and parameter decoding.

A plan is looked up again whenever something that it depends on has changed (`SessionContext.scope`).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.safepoints import PLANNING
from frontend.services.plans.bulk_values import find_values, parameter_rows, plan_prepared
from frontend.services.plans.parameter_lists import plan_lists
from frontend.services.plans.plan_cache import (
    NO_ARGUMENTS,
    PLANNABLE,
    Arguments,
    BoundedCache,
    PlannedStatement,
    text_bytes,
)
from frontend.services.plans.plan_service import PARSED_TEXT_MAX
from frontend.services.statement_statistics import TOOL_MARKS
from frontend.session.state import as_of
from frontend.session.state.block_state import FAILED
from frontend.session.state.clock import postgres_now
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from frontend.sql.parser.fingerprint import LIST_ITEMS_MIN, without_comments
from frontend.sql.parser.parameter_lists import find_lists
from frontend.types.encodings import binary_recoder, recoder_for
from frontend.types.registry import binary_decoder, text_decoder
from frontend.types.user_types import checked_in_domain
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.services.node_state import Services
    from frontend.session.state.context import SessionContext
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.parser.bulk_values import LongValues
    from frontend.sql.parser.parameter_lists import ParameterLists
    from frontend.sql.plan.logical import Column

PREPARED_MAX = 10_000

DECODER_LISTS_MAX = 200
DECODER_BYTES_MAX = 2 << 20
_PARAMETER_BYTES = 24
"""The memory for one parameter's type, format and decoder in a cached list."""

_REVALIDATION: Final = "RevalidateCachedQuery"
"""Routine name in an error that makes drivers (JDBC, asyncpg, postgres.js, Rails) prepare the statement again."""

_TEMPLATE: Final = ast.Select()
"""Placeholder syntax tree of a statement with a long VALUES list or long IN lists of parameters."""

LONG: Final = ast.Select()
"""Placeholder syntax tree of a query or DML statement too long to keep
(`frontend.session.commands.large_statements`).
"""


class PreparedStatement(msgspec.Struct, eq=False):
    """A statement created by Parse or PREPARE. Its plan is looked up again whenever the catalog changes.

    Attributes:
        sql: The text, as shown in pg_prepared_statements.
        node: The syntax tree; None for an empty query.
        lacks_comments: `node` was parsed from the text without its comments, so its positions are not those of `sql`.
        declared: Parameter type OIDs as declared by the client (0 for unspecified).
        parameters: Parameter type OIDs as resolved.
        planned: The plan of a query or DML statement, valid for the plan cache scope in `validity`.
        from_sql: The statement was created by PREPARE.
        values: The statement's long VALUES list, which is the input of its plan; otherwise None.
        lists: The statement's long IN lists of parameters, which its plan takes as arrays; otherwise None.
        described_columns: For an AS OF query, (type, name) of each column reported by Describe; None before Describe.
            For a statement that has come from another node, the columns of its plan there.
        alias: The text without its comments, under which the statement statistics cache its entry, or "" for `sql`.
    """

    name: str
    sql: str
    node: ast.Statement | None
    declared: tuple[int, ...]
    prepared_us: int
    from_sql: bool = False
    lacks_comments: bool = False
    parameters: tuple[int, ...] = ()
    planned: PlannedStatement | None = None
    validity: Hashable = None
    described_columns: list[tuple[int, str]] | None = None
    values: LongValues | None = None
    lists: ParameterLists | None = None
    alias: str = ""


class Statements:
    """The prepared statements of one session.

    Attributes:
        by_name: Statements by name; "" is the unnamed statement.
    """

    __slots__ = ("_block", "_context", "_decoders", "_planner", "by_name")

    def __init__(self, services: Services, block: TransactionBlock, context: SessionContext) -> None:
        self._planner = services.planner
        self._block = block
        self._context = context
        self._decoders: BoundedCache[Hashable, list[Callable[[bytes], Any]]] = BoundedCache(
            DECODER_LISTS_MAX, DECODER_BYTES_MAX
        )
        self.by_name: dict[str, PreparedStatement] = {}

    def find(self, name: str) -> PreparedStatement:
        """Return the prepared statement with this name. Raise 26000 if it does not exist."""
        statement = self.by_name.get(name)
        if statement is None:
            what = f'prepared statement "{name}"' if name else "unnamed prepared statement"
            raise SqlError("26000", f"{what} does not exist")
        return statement

    def prepare(
        self, name: str, sql: str, parameter_types: Sequence[int], *, in_worker: bool = False
    ) -> PreparedStatement:
        """Create and register a prepared statement from the text of a Parse message.

        Args:
            in_worker: The call is in a forked worker that needs only the plan's outline
                (`frontend.session.commands.large_statements`).

        Raises:
            SqlError: 42601 for several statements; 53400 at `PREPARED_MAX` statements; 25P02 in a failed transaction;
                any parsing or planning error.
        """
        if len(self.by_name) >= PREPARED_MAX:
            raise SqlError("53400", f"this session already has {PREPARED_MAX} prepared statements")
        if (len(sql) > PARSED_TEXT_MAX or sql.count("$") >= LIST_ITEMS_MIN) and not in_worker:
            statement = self._prepare_template(name, sql, parameter_types)
            if statement is not None:
                self.by_name[name] = statement
                return statement
        text = without_comments(sql)
        if text is not sql and not self._planner.is_planned(self._context, text, parameter_types):
            text = sql  # Planning may report a position.
        parsed = self._planner.parse(text)
        if len(parsed) > 1:
            raise SqlError("42601", "cannot insert multiple commands into a prepared statement")
        node = parsed[0].statement if parsed else None
        for oid in parameter_types:
            if oid and not self._planner.is_type(self._context, oid):
                raise SqlError("XX000", f"cache lookup failed for type {oid}")
        statement = PreparedStatement(name, sql, node, tuple(parameter_types), 0 if not name else postgres_now())
        if node is not None and self._block.state is FAILED and not ast.is_transaction_exit(node):
            raise in_failed_transaction()
        self.plan_first(statement)
        if text is not sql:  # Tracing libraries put a different comment on each execution.
            statement.lacks_comments, statement.alias = True, "" if sql.startswith(TOOL_MARKS) else text
        self.by_name[name] = statement
        return statement

    def _prepare_template(self, name: str, sql: str, parameter_types: Sequence[int]) -> PreparedStatement | None:
        """Prepare a statement with a long VALUES list or IN lists. Return None if the text is not of that form."""
        if self._block.state is FAILED:
            return None
        statement = PreparedStatement(name, sql, _TEMPLATE, tuple(parameter_types), 0 if not name else postgres_now())
        statement.validity = self._context.scope()  # read first, because the schema may change meanwhile
        if (cached := self._planner.cached_lists(self._context, sql, parameter_types)) is not None:
            statement.planned, (statement.lists, _, statement.parameters) = cached
            return statement
        values = find_values(sql) if len(sql) > PARSED_TEXT_MAX else None
        lists = find_lists(sql) if values is None else None
        if values is None and lists is None:
            return None
        if not all(self._planner.is_type(self._context, oid) for oid in {*parameter_types} - {0}):
            return None
        if lists is not None and self._planner.is_planned(self._context, sql, parameter_types):
            return None  # The template has failed before.
        statement.values, statement.lists = values, lists
        return statement if self._plan_template(statement) else None

    def _plan_template(self, statement: PreparedStatement) -> bool:
        validity, types = self._context.scope(), statement.parameters or statement.declared
        prepared: tuple[PlannedStatement, tuple[int, ...]] | None = None
        if statement.values is not None:
            prepared = plan_prepared(self._planner, self._context, statement.values, types)
        elif statement.lists and (found := plan_lists(self._planner, self._context, statement.lists, types)):
            prepared = found[0], found[1].parameters
            is_short = len(statement.sql) <= len(statement.lists.key) + PARSED_TEXT_MAX
            found[0].source = (statement.sql, types) if is_short else None
            if len(statement.sql) <= PARSED_TEXT_MAX:
                self._planner.prepared_lists.put((statement.sql, types, validity), found[1], text_bytes(statement.sql))
        if prepared is None:
            return False
        if statement.planned is not None:
            require_same_columns(statement.planned.columns, prepared[0].columns)
        statement.planned, statement.parameters = prepared
        statement.validity = validity
        return True

    def plan_first(self, statement: PreparedStatement) -> None:
        """Plan a statement for the first time, at Parse or PREPARE.

        If the schema to use is not known until Bind, as with a parameter in AS OF, an undefined name is not an error
        yet.
        """
        node = statement.node
        try:
            self.plan(statement)
        except SqlError as error:
            if (
                error.sqlstate[:2] not in ("42", "3F")
                or not isinstance(node, ast.AsOfQuery)
                or not as_of.is_unresolved(self._context, node.as_of)
            ):
                raise

    def syntax_tree(self, statement: PreparedStatement) -> ast.Statement | None:
        """Return a statement's syntax tree, which is parsed again if its `node` is only a placeholder."""
        if statement.node is _TEMPLATE or statement.node is LONG:
            return self._planner.parse(statement.sql)[0].statement
        return statement.node

    def arguments(self, statement: PreparedStatement, values: Sequence[Any]) -> Arguments:
        """Return the arguments with which a command such as EXPLAIN runs the `syntax_tree` of a statement."""
        if statement.node is _TEMPLATE or statement.node is LONG:  # Its plan takes other values, or is only an outline.
            return Arguments(values, statement.parameters)
        return Arguments(values, statement.parameters, prepared_plan=partial(self.plan, statement))

    def has_plan(self, statement: PreparedStatement) -> bool:
        """Check whether the statement has a valid plan, so that using it requires no slow work."""
        return statement.planned is not None and statement.validity == self._context.scope()

    def plan(self, statement: PreparedStatement) -> PlannedStatement | None:
        """Return the statement's plan, or None for a utility statement.

        The statement is replanned if the schema, search path, role or privileges have changed.

        Raises:
            SqlError: 0A000 if replanning changes the result columns; any planning error.
        """
        scope = self._context.scope()
        if statement.validity == scope:
            return statement.planned
        if statement.node is _TEMPLATE:
            if statement.planned and self._planner.is_still_valid(self._context, statement.planned, statement.validity):
                statement.validity = scope
                return statement.planned
            if self._plan_template(statement):
                return statement.planned
            self._planner.plan_node(
                self._context, self._planner.parse(statement.sql)[0].statement, statement.parameters
            )
            raise SqlError("0A000", "cached plan must not change result type", routine=_REVALIDATION)
        node = statement.node
        if node is LONG or statement.lacks_comments:
            node = self._planner.parse(statement.sql)[0].statement
        if isinstance(node, ast.AsOfQuery):
            return self._plan_as_of(statement, node)
        if isinstance(node, PLANNABLE):
            before = statement.planned
            types = statement.parameters or statement.declared
            if before is not None:
                planned = self._plan_again(statement, before, node, types)
            else:
                planned = self._plan_node(statement, node, types)
                if (known := statement.described_columns) and known != [(c.type, c.name) for c in planned.columns]:
                    raise SqlError("0A000", "cached plan must not change result type", routine=_REVALIDATION)
            statement.planned = planned
            statement.parameters = planned.parameters
        else:
            statement.parameters = self._command_parameters(statement)
        statement.validity = scope
        return statement.planned

    def _plan_again(
        self, statement: PreparedStatement, before: PlannedStatement, node: ast.Statement, types: Sequence[int]
    ) -> PlannedStatement:
        """Return the plan for a new scope. As in PostgreSQL, the literals are read again only if it is invalid."""
        if self._planner.is_still_valid(self._context, before, statement.validity):
            return before
        planned = self._plan_node(statement, node, types)
        require_same_columns(before.columns, planned.columns)
        return planned

    def _plan_node(self, statement: PreparedStatement, node: ast.Statement, types: Sequence[int]) -> PlannedStatement:
        if statement.from_sql:  # Its text is the client's whole message, which does not identify it in the plan cache.
            return self._planner.plan_node(self._context, node, types)
        return self._planner.plan(self._context, node, statement.sql, types)

    def _command_parameters(self, statement: PreparedStatement) -> tuple[int, ...]:
        """Return a utility statement's parameter types, inferring unspecified ones from its embedded query."""
        node = statement.node
        query: ast.Statement | None = None
        if isinstance(node, ast.Explain):
            query = node.statement
        elif isinstance(node, ast.DeclareCursor | ast.CreateTable):
            query = node.query
        elif isinstance(node, ast.Call):
            query = ast.query_of_call(node)
        types = statement.parameters or statement.declared  # A portal may already hold values of these types.
        if isinstance(query, ast.AsOfQuery):
            with as_of.planning_at(self._context, query.as_of):
                return self._planner.plan_node(self._context, query.query, types, runs=False).parameters
        if isinstance(query, PLANNABLE):
            if isinstance(node, ast.DeclareCursor) and not self._context.is_read_only_session:
                if "$" in node.source or types:
                    return self._planner.plan(self._context, query, node.source, types).parameters
                self._planner.plan_cursor(self._context, query, node.source, NO_ARGUMENTS)
                return ()
            return self._planner.plan_node(self._context, query, types, runs=False).parameters
        return statement.declared

    def _plan_as_of(self, statement: PreparedStatement, node: ast.AsOfQuery) -> PlannedStatement:
        """Plan an AS OF query with the transaction's schema, or via `as_of.planning_at` if none has started.

        The result columns may differ between executions, but must match any that Describe has reported.
        """
        types = list(statement.parameters or statement.declared)
        for number, oid in as_of.parameter_types(self._context, node.as_of, types).items():
            types.extend([0] * (number - len(types)))
            types[number - 1] = oid
        with as_of.planning_at(self._context, node.as_of):
            validity = self._context.scope()  # read first, because the schema may change during planning
            planned = self._plan_node(statement, node.query, types)
        if statement.described_columns is not None and statement.described_columns != [
            (c.type, c.name) for c in planned.columns
        ]:
            raise SqlError(
                "0A000",
                "cached plan must not change result type",
                detail="The result columns at the AS OF snapshot differ from those that Describe reported.",
                routine=_REVALIDATION,
            )
        statement.planned = planned
        statement.parameters = planned.parameters
        statement.validity = validity
        return planned

    # ── parameters ─────────────────────────────────────────────────────────────────────────────────────────────────

    def decode(
        self, statement: PreparedStatement, formats: Sequence[int], raw: list[bytes | None], portal: str = ""
    ) -> list[Any]:
        """Decode Bind parameters into the values that the statement's plan takes.

        An input error names the offending parameter in its CONTEXT.
        """
        decoders = self.decoders(statement, formats)
        try:
            given = [None if data is None else decode(data) for decode, data in zip(decoders, raw, strict=True)]
        except SqlError as error:
            raise _in_bind(error, decoders, raw, formats, portal) from None
        return self.for_plan(statement, given)

    def for_plan(self, statement: PreparedStatement, given: list[Any]) -> list[Any]:
        """Convert the values of a statement's parameters to the form that its plan takes."""
        if statement.values is None:
            values = given if statement.lists is None else statement.lists.gathered(given)
            if (planned := statement.planned) is not None:
                for place in planned.bound.unused_domain_parameters:
                    checked_in_domain(planned.parameters[place], values[place], self._context)
            return values
        assert statement.planned is not None
        return parameter_rows(self._context, statement.values, statement.planned, given)

    def decoders(self, statement: PreparedStatement, formats: Sequence[int]) -> list[Callable[[bytes], Any]]:
        """Return one decoder per parameter, cached until the settings or the schema (enum labels) change.

        The cache belongs to the session, because many drivers prepare an unnamed statement for each execution.
        """
        key = (tuple(formats), self._context.settings.version, statement.validity, statement.parameters)
        decoders = self._decoders.get(key)
        if decoders is None:
            expanded = expand_formats(formats, len(statement.parameters), "parameter")
            decoders = parameter_decoders(statement.parameters, expanded, self._context)
            self._decoders.put(key, decoders, _PARAMETER_BYTES * len(decoders))
        return decoders

    def bind_error(self, error: SqlError, statement: PreparedStatement, body: bytes) -> SqlError:
        """Annotate an input function's error with the parameter of the Bind message `body` that caused it."""
        bind = messages.parse_bind(body)
        formats = bind.parameter_formats
        return _in_bind(error, self.decoders(statement, formats), bind.parameters, formats, "")


PLANNING.add(Statements.decode)


def in_failed_transaction() -> SqlError:
    """Return the 25P02 error for a statement in an aborted transaction."""
    return SqlError("25P02", "current transaction is aborted, commands ignored until end of transaction block")


def require_same_columns(before: Sequence[Column], now: Sequence[Column]) -> None:
    """Raise 0A000 if replanning has changed the result columns that the client knows."""
    if [(column.type, column.name) for column in before] != [(column.type, column.name) for column in now]:
        raise SqlError("0A000", "cached plan must not change result type", routine=_REVALIDATION)


def expand_formats(formats: Sequence[int], count: int, what: str) -> tuple[int, ...]:
    """Expand format codes as received (none, one for all, or one each) to exactly `count` codes.

    Raises:
        SqlError: 22023 for an invalid code; 08P01 for a wrong number of codes.
    """
    for code in formats:
        if code not in (0, 1):
            raise SqlError("22023", f"unsupported format code: {code}")
    if not formats:
        return (0,) * count
    if len(formats) == 1:
        return (formats[0],) * count
    if len(formats) != count:
        raise SqlError("08P01", f"bind message has {len(formats)} {what} formats but query has {count} columns")
    return tuple(formats)


def parameter_decoders(types: Sequence[int], formats: Sequence[int], context: Context) -> list[Callable[[bytes], Any]]:
    """Return one function per parameter that converts its bytes in Bind to the in-memory value.

    The constraints of a domain are left to the plan.
    """
    kinds, base = list(zip(types, formats, strict=True)), Types(context.catalog).base
    made = {
        (oid, format_code): (binary_decoder if format_code else text_decoder)(*base(oid), context)
        for oid, format_code in set(kinds)
    }
    decoders = [made[kind] for kind in kinds]
    recoder = recoder_for(context.get_setting("client_encoding"))
    if recoder is None:
        return decoders
    convert = recoder.to_server
    recoding = [
        binary_recoder(oid, convert) if format_code else convert
        for oid, format_code in zip(types, formats, strict=True)
    ]
    return [_after(recode, decode) for recode, decode in zip(recoding, decoders, strict=True)]


def _after(recode: Callable[[bytes], bytes] | None, decode: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    return decode if recode is None else lambda data: decode(recode(data))


def _in_bind(
    error: SqlError, decoders: Sequence[Any], raw: Sequence[bytes | None], formats: Sequence[int], portal: str
) -> SqlError:
    """Find the parameter that fails to decode, and add it to `error` in PostgreSQL's wording."""
    number = 1
    for decode, data in zip(decoders, raw, strict=True):
        try:
            if data is not None:
                decode(data)
        except SqlError:
            break
        number += 1
    if error.sqlstate == "22P03" and error.message == "incorrect binary data format":
        error.message += f" in bind parameter {number}"
    binary = bool(formats) and formats[0 if len(formats) == 1 else number - 1] == 1
    error.context = parameter_context(error, portal, number, binary)
    return error


def parameter_context(error: SqlError, portal: str, number: int, binary: bool) -> str:
    """Return PostgreSQL's CONTEXT line for an error in the input function of a parameter."""
    where = f'portal "{portal}"' if portal else "unnamed portal"
    shown = "" if binary or error.sqlstate == "22021" else " = '...'"  # undecodable bytes have no text form
    return f"{where} parameter ${number}{shown}"


def wrong_count(prepared: PreparedStatement, supplied: int, required: int) -> SqlError:
    """Return the 08P01 error for a Bind message with the wrong number of parameters."""
    return SqlError(
        "08P01",
        f'bind message supplies {supplied} parameters, but prepared statement "{prepared.name}" requires {required}',
    )
