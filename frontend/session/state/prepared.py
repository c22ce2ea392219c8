"""Prepared statements of a session: their names, their plans, and how their parameters are read.

A plan is looked up again whenever something has changed that it depends on (`SessionContext.scope`).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final

from frontend.errors import SqlError
from frontend.evaluation.safepoints import PLANNING
from frontend.gateway.bulk_values import find_values, parameter_rows, plan_prepared
from frontend.gateway.node_state import PARSED_TEXT_MAX
from frontend.gateway.plan_cache import PLANNABLE, PlannedStatement
from frontend.session.state import as_of
from frontend.session.state.clock import postgres_now
from frontend.sql.parser import syntax, syntax_commands
from frontend.types.encodings import binary_recoder, recoder_for
from frontend.types.registry import binary_decoder, text_decoder
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.gateway.node_state import Gateway
    from frontend.session.state.context import SessionContext
    from frontend.session.state.transaction_block import TransactionBlock
    from frontend.sql.parser.bulk_values import LongValues
    from frontend.sql.plan.logical import Column

PREPARED_MAX = 10_000

_REVALIDATION: Final = "RevalidateCachedQuery"
"""Drivers prepare a statement again when they see an error from there: JDBC, asyncpg, postgres.js, Rails."""

_ROWS: Final = syntax.Select()
"""The same for one with a long list of rows (`frontend.gateway.bulk_values`)."""

LONG: Final = syntax.Select()
"""Stands for the syntax tree of a query or modification that is too long to keep it (`frontend.session.commands.large_statements`)."""


class PreparedStatement:
    """What Parse or PREPARE made: a name for a statement. The plan is looked up again whenever the catalog has moved.

    Attributes:
        sql: the text, as pg_prepared_statements shows it.
        node: syntax tree; None for an empty query.
        declared: parameter types as the client declared them (0: unspecified).
        parameters: parameter types as resolved.
        planned: the plan, for queries and data modification; valid for `validity`.
        from_sql: made by PREPARE.
        values: its long list of rows: its plan runs over these.
        told: of a query AS OF: types and names of the columns that Describe has told, None where it was not asked.
    """

    __slots__ = (
        "declared", "encoders", "from_sql", "name", "node", "parameters", "planned", "prepared_us", "sql", "told",
        "validity", "values",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        sql: str,
        node: syntax.Statement | None,
        declared: Sequence[int],
        prepared_us: int,
        from_sql: bool,
    ) -> None:
        self.name = name
        self.sql = sql
        self.node = node
        self.declared = tuple(declared)
        self.parameters: tuple[int, ...] = ()
        self.planned: PlannedStatement | None = None
        self.validity: Hashable = None
        self.prepared_us = prepared_us
        self.from_sql = from_sql
        self.encoders: dict[Hashable, Any] = {}
        self.told: list[tuple[int, str]] | None = None
        self.values: LongValues | None = None


class Statements:
    """The prepared statements of one session.

    Attributes:
        by_name: "" is the unnamed one.
    """

    __slots__ = ("_block", "_context", "_gateway", "by_name")

    def __init__(self, gateway: Gateway, block: TransactionBlock, context: SessionContext) -> None:
        self._gateway = gateway
        self._block = block
        self._context = context
        self.by_name: dict[str, PreparedStatement] = {}

    def find(self, name: str) -> PreparedStatement:
        """26000 where there is none."""
        statement = self.by_name.get(name)
        if statement is None:
            what = f'prepared statement "{name}"' if name else "unnamed prepared statement"
            raise SqlError("26000", f"{what} does not exist")
        return statement

    def prepare(
        self, name: str, sql: str, parameter_types: Sequence[int], *, in_copy: bool = False
    ) -> PreparedStatement:
        """Parse: make a prepared statement of one statement's text.

        Args:
            in_copy: only its plan's outline is wanted (`long_texts`).
        """
        if len(self.by_name) >= PREPARED_MAX:
            raise SqlError("53400", f"this session already has {PREPARED_MAX} prepared statements")
        if len(sql) > PARSED_TEXT_MAX and not in_copy and self._block.status != "E":
            statement = self._prepare_rows(name, sql, parameter_types)
            if statement is not None:
                self.by_name[name] = statement
                return statement
        parsed = self._gateway.parse(sql)
        if len(parsed) > 1:
            raise SqlError("42601", "cannot insert multiple commands into a prepared statement")
        node = parsed[0].statement if parsed else None
        for oid in parameter_types:
            if oid and not self._gateway.is_type(self._context, oid):
                raise SqlError("XX000", f"cache lookup failed for type {oid}")
        statement = PreparedStatement(name, sql, node, parameter_types, 0 if not name else postgres_now(), False)
        if node is not None and self._block.status == "E" and not syntax_commands.ends_failure(node):
            raise in_failed_transaction()
        self.plan_first(statement)
        self.by_name[name] = statement
        return statement

    def _prepare_rows(self, name: str, sql: str, parameter_types: Sequence[int]) -> PreparedStatement | None:
        """The same for one with a long list of rows; None where it is no such statement."""
        values = find_values(sql)
        if values is None or not all(self._gateway.is_type(self._context, oid) for oid in {*parameter_types} - {0}):
            return None
        statement = PreparedStatement(name, sql, _ROWS, parameter_types, 0 if not name else postgres_now(), False)
        statement.values = values
        return statement if self._plan_rows(statement, values) else None

    def _plan_rows(self, statement: PreparedStatement, values: LongValues) -> bool:
        validity = self._context.scope()
        prepared = plan_prepared(self._gateway, self._context, values, statement.parameters or statement.declared)
        if prepared is None:
            return False
        if statement.planned is not None:
            require_same_columns(statement.planned.columns, prepared.planned.columns)
        statement.planned, statement.parameters = prepared
        statement.validity = validity
        return True

    def plan_first(self, statement: PreparedStatement) -> None:
        """Parse and PREPARE: the first plan. With a parameter in AS OF, for example, only Bind tells which schema counts, so that a name that
        is unknown today is no error yet."""
        node = statement.node
        try:
            self.plan(statement)
        except SqlError as error:
            undefined = error.sqlstate[:2] in ("42", "3F")
            if not undefined or not isinstance(node, syntax.AsOfQuery) or not as_of.is_open(self._context, node.as_of):
                raise

    def has_plan(self, statement: PreparedStatement) -> bool:
        """Whether there is a plan, and it still holds: nothing about the statement takes long to find out."""
        return statement.planned is not None and statement.validity == self._context.scope()

    def plan(self, statement: PreparedStatement) -> PlannedStatement | None:
        """The statement's plan, made anew if the catalog or the search path has changed; None for commands."""
        scope = self._context.scope()
        if statement.validity == scope:
            return statement.planned
        if statement.values is not None:
            if self._plan_rows(statement, statement.values):
                return statement.planned
            self._gateway.plan_node(
                self._context, self._gateway.parse(statement.sql)[0].statement, statement.parameters
            )
            raise SqlError("0A000", "cached plan must not change result type", routine=_REVALIDATION)
        node = statement.node
        if node is LONG:
            node = self._gateway.parse(statement.sql)[0].statement
        if isinstance(node, syntax.AsOfQuery):
            return self._plan_past(statement, node)
        if isinstance(node, PLANNABLE):
            before = statement.planned
            types = statement.parameters or statement.declared
            planned = self._gateway.plan(self._context, node, statement.sql, types)
            if before is not None:
                require_same_columns(before.columns, planned.columns)
            statement.planned = planned
            statement.parameters = planned.parameters
        else:
            statement.parameters = self._command_parameters(statement)
        statement.validity = scope
        return statement.planned

    def _command_parameters(self, statement: PreparedStatement) -> tuple[int, ...]:
        """Types of a command's parameters: its query decides what the client has left open."""
        node = statement.node
        query: syntax.Statement | None = None
        if isinstance(node, syntax_commands.Explain):
            query = node.statement
        elif isinstance(node, syntax_commands.DeclareCursor | syntax_commands.CreateTable):
            query = node.query
        if isinstance(query, syntax.AsOfQuery):
            with as_of.trying(self._context, query.as_of):
                return self._gateway.plan_node(self._context, query.query, statement.declared).parameters
        if isinstance(query, PLANNABLE):
            return self._gateway.plan_node(self._context, query, statement.declared).parameters
        return statement.declared

    def _plan_past(self, statement: PreparedStatement, node: syntax.AsOfQuery) -> PlannedStatement:
        """The plan of a query AS OF: by the schema that the transaction reads, or before it has begun by what `trying` finds.

        Its columns may be others each time, but not other than Describe has told.
        """
        types = list(statement.parameters or statement.declared)
        for number, oid in as_of.parameter_types(self._context, node.as_of, types).items():
            types.extend([0] * (number - len(types)))
            types[number - 1] = oid
        with as_of.trying(self._context, node.as_of):
            validity = self._context.scope()  # before the plan, during which the schema may change
            planned = self._gateway.plan(self._context, node.query, statement.sql, types)
        if statement.told is not None and statement.told != [(c.type, c.name) for c in planned.columns]:
            raise SqlError(
                "0A000",
                "cached plan must not change result type",
                detail="At the moment that AS OF names, the columns are others than Describe has told.",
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
        """The values of Bind's parameters, or the rows that they are. Input errors say which one it was."""
        decoders = self.decoders(statement, formats)
        try:
            given = [None if data is None else decode(data) for decode, data in zip(decoders, raw, strict=True)]
        except SqlError as error:
            raise _in_bind(error, decoders, raw, formats, portal) from None
        if statement.values is None:
            return given
        assert statement.planned is not None
        return parameter_rows(self._context, statement.values, statement.planned, given)

    def decoders(self, statement: PreparedStatement, formats: Sequence[int]) -> list[Callable[[bytes], Any]]:
        """One function a parameter, remembered until the settings or the schema change: enums have their labels there."""
        key = (tuple(formats), self._context.settings.version, statement.validity, statement.parameters)
        decoders: list[Callable[[bytes], Any]] | None = statement.encoders.get(key)
        if decoders is None:
            expanded = expand_formats(formats, len(statement.parameters), "parameter")
            decoders = parameter_decoders(statement.parameters, expanded, self._context)
            statement.encoders.clear()
            statement.encoders[key] = decoders
        return decoders

    def bind_error(self, error: SqlError, statement: PreparedStatement, body: bytes) -> SqlError:
        """An input function's error, with the parameter of a Bind message that it is about."""
        bind = messages.parse_bind(body)
        formats = bind.parameter_formats
        return _in_bind(error, self.decoders(statement, formats), bind.parameters, formats, "")


PLANNING.add(Statements.decode)


def in_failed_transaction() -> SqlError:
    """25P02."""
    return SqlError("25P02", "current transaction is aborted, commands ignored until end of transaction block")


def require_same_columns(before: Sequence[Column], now: Sequence[Column]) -> None:
    """0A000 where a client has been told of other columns."""
    if [(column.type, column.name) for column in before] != [(column.type, column.name) for column in now]:
        raise SqlError("0A000", "cached plan must not change result type", routine=_REVALIDATION)


def expand_formats(formats: Sequence[int], count: int, what: str) -> tuple[int, ...]:
    """Format codes as received (none, one for all, one each) to one each; 08P01 / 22023 where they do not fit."""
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
    """One function a parameter, from the bytes of Bind to the value in memory."""
    kinds = list(zip(types, formats, strict=True))
    made = {
        (oid, format_code): binary_decoder(oid, -1, context) if format_code else text_decoder(oid, -1, context)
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
    """Which parameter it was, as PostgreSQL says it."""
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
    """Where an input function has failed, as PostgreSQL says it."""
    where = f'portal "{portal}"' if portal else "unnamed portal"
    shown = "" if binary or error.sqlstate == "22021" else " = '...'"  # what cannot be decoded has no text
    return f"{where} parameter ${number}{shown}"


def wrong_count(prepared: PreparedStatement, supplied: int, required: int) -> SqlError:
    """08P01: Bind has more or fewer parameters than the statement."""
    return SqlError(
        "08P01",
        f'bind message supplies {supplied} parameters, but prepared statement "{prepared.name}" requires {required}',
    )
