"""Everything that Aurora DSQL refuses or limits, as data. When DSQL changes, edit this file and nothing else.

    SYNTAX_RULES    match a node of a syntax tree              checked before a statement is planned or run
    SCHEMA_RULES    match an object that DDL has changed       checked after the DDL, before it can commit
    OBJECT_COUNTS   limit the objects of a database            likewise
    RUNTIME_RULES   limit transactions, values and sessions    checked by `transaction` and `session.state.strict`

The rules describe DSQL in December 2026. Their sources are DSQL's user guide, AWS's samples, AWS's dsql-lint and its
grammar, and published probes of live clusters. Where they disagree, the latest counts. Where none says what DSQL does,
a rule only warns. tests/products/test_dsql_lint.py compares the rules with dsql-lint.

docs/reference/dsql-rules.md is generated from this file, and tests/compat/test_dsql_strict.py needs a case for each
rule.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from frontend.builtin.newer_functions import NEW_NAMES
from frontend.errors import SqlError
from frontend.sql.binder.plpgsql_bodies import parsed_body
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from frontend.sql.parser.ast import plpgsql
from frontend.sql.parser.commands.statistics import AlterStatistics
from frontend.sql.parser.plpgsql import parse_body
from frontend.types import oids
from frontend.types.pg_type import type_oids_by_name
from frontend.types.registry import format_type
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    CatalogObject,
    Column,
    Domain,
    ExtendedStatistics,
    Index,
    Routine,
    Schema,
    Sequence,
    Table,
    View,
)

MIB = 1 << 20


@dataclass(slots=True, eq=False)
class Rule:
    """One refusal or limit of DSQL.

    Attributes:
        subject: What is refused, for the documentation.
        kind: The class of the syntax tree nodes or catalog objects that the rule applies to.
        matches: Given such a node or a `Change`, returns a true value if DSQL refuses it. The value replaces `{}` in
            `message`.
        maximum: The greatest amount that a limit allows, in the unit that `subject` names.
        is_verbatim: False if DSQL's message has not been published, so that `message` only follows its style.
        is_warning: No source says whether DSQL refuses this, so the statement runs with a warning.
    """

    subject: str
    message: str
    kind: type | tuple[type, ...] = ()
    matches: Callable[[Any], object] = lambda _: True
    sqlstate: str = "0A000"
    maximum: int = 0
    is_verbatim: bool = True
    is_warning: bool = False

    def error(self, value: object = "", *, detail: str | None = None) -> SqlError:
        """Return the rule's error, with `value` in the place of `{}`."""
        error = SqlError(self.sqlstate, self.message.format(value), detail=detail)
        if self.is_warning:
            error.severity = "WARNING"
        return error


_inferred = partial(Rule, is_verbatim=False)
_unconfirmed = partial(Rule, sqlstate="01000", is_warning=True)


# ── what DSQL accepts ──────────────────────────────────────────────────────────────────────────────────────────────

STATEMENTS = frozenset({
    "Select", "Insert", "Update", "Delete", "Copy", "Explain", "Call", "Transaction", "SetTransaction",
    "SetConstraints", "Set", "Reset", "Show", "Deallocate", "CreateTable", "CreateIndex", "CreateView", "CreateSchema",
    "CreateSequence", "CreateDomain", "AlterTable", "AlterSequence", "AlterDomain", "Rename", "SetSchema", "SetOwner",
    "Drop", "Comment", "Vacuum", "CreateRole", "AlterRole", "AlterRoleSetting", "DropRole", "Grant", "GrantRole",
    "AlterDefaultPrivileges", "IamGrant", "CreateStatistics", "AlterStatistics", "CreateRoutine", "AlterRoutine",
    "Do", "CreateTrigger",
})  # fmt: skip
"""The classes of the statements that DSQL runs in some form. A statement that Boreal gains is refused until listed."""

TABLE_ACTIONS = frozenset({
    "add column", "drop column", "set default", "drop default", "drop not null", "drop expression", "add identity",
    "set identity", "drop identity", "set storage", "add constraint", "alter constraint", "validate constraint",
    "drop constraint", "owner", "enable trigger", "disable trigger",
})  # fmt: skip

OBJECT_KINDS = frozenset({
    "table", "column", "constraint", "index", "view", "sequence", "schema", "domain", "role", "function", "routine",
    "statistics", "procedure", "trigger",
})  # fmt: skip
"""The kinds of objects that can be dropped, renamed, moved, commented on or granted."""

KEY_TYPES = (
    "int2", "int4", "int8", "float4", "float8", "numeric", "bpchar", "varchar", "text", "date", "time", "timestamp",
    "timestamptz", "bool", "uuid",
)  # fmt: skip
_NETWORK_TYPES = ("inet", "cidr", "macaddr", "macaddr8")
COLUMN_TYPES = (*KEY_TYPES, *_NETWORK_TYPES, "timetz", "interval", "bytea", "json", "jsonb")

NUMERIC_DEFAULT = (18, 6)
"""The precision and scale of a column that is declared as `numeric` without them."""

PARAMETERS = (
    "application_name", "client_encoding", "datestyle", "extra_float_digits", "intervalstyle", "timezone",
    "search_path", "role", "disable_sync_create_index", "dsql.enable_batched_nestloop",
)  # fmt: skip
PARAMETER_PREFIXES = ("enable_", "boreal.")
"""With `PARAMETERS`, what a client may set. DSQL has no `boreal.` parameters, but tests need them."""

ROLE_OPTIONS = frozenset({"login", "inherit", "in role", "role", "admin"})

# ── syntax ─────────────────────────────────────────────────────────────────────────────────────────────────────────

_STATEMENT_NAMES = {
    "CreateMaterializedView": "CreateTableAs", "RefreshMaterializedView": "RefreshMatView",
    "CreateComposite": "CompositeType", "CreateDatabase": "Createdb", "DropDatabase": "Dropdb",
    "AlterDatabase": "AlterDatabaseSet", "CloseCursor": "ClosePortal", "Checkpoint": "CheckPoint",
    "ALTER SYSTEM": "AlterSystem", "CREATE TABLESPACE": "CreateTableSpace", "CREATE RULE": "Rule",
    "CREATE FOREIGN TABLE": "CreateForeignTable", "CREATE SUBSCRIPTION": "CreateSubscription",
    "CreateAggregate": "Define", "CreateTextSearch": "Define",
    "CreateCollation": "Define", "RefreshCollation": "AlterCollation",
    "CreateEventTrigger": "CreateEventTrig", "AlterEventTrigger": "AlterEventTrig",
}  # fmt: skip
"""DSQL names a statement after PostgreSQL's parse node. These are the names that differ from Boreal's."""

_ACTION_NAMES = {
    "alter column type": "ALTER COLUMN ... SET DATA TYPE",
    "set not null": "ALTER COLUMN ... SET NOT NULL",
    "set statistics": "ALTER COLUMN ... SET STATISTICS",
}
_SERIAL_TYPES = ("serial", "bigserial", "smallserial", "serial2", "serial4", "serial8")
_FUNCTIONS = (
    "pg_advisory_", "pg_try_advisory_", "pg_notify", "pg_listening_channels", "pg_notification_", "pg_logical_",
    "pg_create_logical_", "pg_drop_replication_", "pg_replication_slot_",
)  # fmt: skip
_UNCONFIRMED_FUNCTIONS = (
    "pg_cancel_backend", "pg_terminate_backend", "pg_export_snapshot", "lo_creat", "lo_from_bytea", "lo_get", "lo_open",
    "lo_put", "lo_unlink",
)  # fmt: skip
_TEXT_SEARCH = ("to_tsvector", "to_tsquery", "plainto_tsquery", "phraseto_tsquery", "websearch_to_tsquery")
_NEWER_FUNCTIONS = (NEW_NAMES | {*ast.JSON_FUNCTIONS, "merge_action"}) - {"json"}
_NEWER_ARGUMENT_COUNTS = {("random", 2), ("timezone", 1), ("json_strip_nulls", 2), ("jsonb_strip_nulls", 2)}
_NEWER_COPY_OPTIONS = ("on_error", "reject_limit", "log_verbosity")
_IDENTITY_TYPE = "datatype {} not supported, identity column type must be bigint"
_CACHE_MIN = 65536
_DEFINE_CACHE = (
    " is not supported without an explicit cache size. please define CACHE greater than or equal to 65536 or equal to 1"
)


def is_settable(name: str) -> bool:
    """Check whether a client may set the parameter."""
    return name.lower() in PARAMETERS or name.lower().startswith(PARAMETER_PREFIXES)


def is_reserved(name: str) -> bool:
    """Check whether the name has the prefix of DSQL's own parameters, but is none of them."""
    return name.lower().startswith("dsql.") and not is_settable(name)


def _statement_name(node: ast.Statement) -> str | None:
    name = type(node.query if isinstance(node, ast.AsOfQuery) else node).__name__
    if isinstance(node, ast.UnsupportedStatement):
        return _STATEMENT_NAMES.get(node.name)  # Boreal's own refusal serves for the others
    return None if name in STATEMENTS else _STATEMENT_NAMES.get(name, name)


def _language(node: ast.CreateRoutine) -> str | None:
    named = [str(option.value).lower() for option in node.clauses.options if option.name == "language"]
    return next((name for name in named if name not in ("sql", "plpgsql")), None)


def _plpgsql_features(statements: list[plpgsql.Statement]) -> Iterator[str]:
    """Yield DSQL's name for each use of a feature that its PL/pgSQL lacks."""
    for statement in statements:
        if isinstance(statement, plpgsql.Block) and statement.handlers:
            yield "EXCEPTION blocks"
        elif isinstance(statement, plpgsql.Raise) and statement.severity.upper() in ("LOG", "DEBUG"):
            yield "RAISE LOG/DEBUG"
        elif isinstance(getattr(statement, "source", statement), plpgsql.Open) or isinstance(
            statement, plpgsql.Open | plpgsql.Fetch | plpgsql.Close
        ):
            yield "explicit cursors"

        if isinstance(statement, plpgsql.Labeled):
            yield from _plpgsql_features(statement.body)
        elif isinstance(statement, plpgsql.Choice):
            for body in [*[body for _, body in statement.branches], statement.otherwise or []]:
                yield from _plpgsql_features(body)


def _plpgsql_feature(parse: Callable[[], plpgsql.Body]) -> str | None:
    try:
        return next(_plpgsql_features([parse().block]), None)
    except SqlError:
        return None  # Running the body reports its syntax error.


def _feature_of_block(node: ast.Do) -> str | None:
    return _plpgsql_feature(partial(parse_body, node.body or "", plpgsql.Signature("inline_code_block")))


def _parameter(node: ast.Set) -> str | None:
    return None if node.values is None or is_settable(node.name) else node.name  # Any parameter can be reset.


def _builtin_name(node: ast.TypeName | None) -> str:
    """Return the name in pg_type of a built-in type (of the elements, for an array), or "" for any other type."""
    if node is None or node.names[:-1] not in ([], ["pg_catalog"]) or node.names[-1] not in type_oids_by_name():
        return ""
    return node.names[-1]


def _shown(node: ast.TypeName) -> str:
    name = _builtin_name(node)
    return (format_type(type_oids_by_name()[name], None) if name else node.names[-1]) + "[]" * bool(node.dimensions)


def _column_type(node: ast.ColumnDefinition) -> str | None:
    if node.type is not None and (node.type.dimensions or _builtin_name(node.type) not in ("", *COLUMN_TYPES)):
        return _shown(node.type)
    return None


def _is_longer(type_name: str, characters_max: int) -> Callable[[ast.ColumnDefinition], bool]:
    def matches(node: ast.ColumnDefinition) -> bool:
        return _builtin_name(node.type) == type_name and any(
            isinstance(size, ast.Constant) and size.kind == "integer" and float(size.value) > characters_max
            for size in (node.type.modifiers if node.type is not None else ())
        )

    return matches


def _identity_type(node: ast.ColumnDefinition) -> str | None:
    is_identity = any(constraint.kind == "identity" for constraint in node.constraints)
    return _shown(node.type) if is_identity and node.type is not None and _builtin_name(node.type) != "int8" else None


def _lacks_cache(options: list[ast.SequenceOption]) -> bool:
    return all(option.name != "cache" for option in options)


def _cache_size(node: ast.SequenceOption) -> str | None:
    size = node.value
    return str(size) if node.name == "cache" and isinstance(size, int) and size != 1 and size < _CACHE_MIN else None


def _table_action(node: ast.AlterTable) -> str | None:
    for action in node.actions:
        constraint = action.constraint
        if action.kind == "add constraint" and constraint is not None:
            is_accepted = constraint.not_valid or (constraint.kind == "unique" and constraint.index is not None)
        elif action.kind == "validate constraint":
            is_accepted = node.asynchronous
        else:
            is_view_option = node.kind == "view" and action.kind in ("set options", "reset options")
            is_accepted = action.kind in TABLE_ACTIONS or is_view_option
        if not is_accepted:
            return _ACTION_NAMES.get(action.kind, action.kind.upper())
    return None


def _table_clause(node: ast.CreateTable) -> str | None:
    clauses = {
        "PARTITION BY": node.partition_by, "PARTITION OF": node.partition_of, "INHERITS": node.inherits,
        "OF": node.of_type, "USING": node.method, "WITH": node.options, "ON COMMIT": node.on_commit,
        "TABLESPACE": node.tablespace,
    }  # fmt: skip
    return next((name for name, written in clauses.items() if written), None)


def _index_clause(node: ast.CreateIndex) -> str | None:
    # The parser takes USING btree_index for no USING.
    clauses = {"CONCURRENTLY": node.concurrently, "USING": node.method, "WITH": node.options}
    return next((name for name, written in (clauses | {"TABLESPACE": node.tablespace}).items() if written), None)


def _builtin_function(node: ast.FunctionCall) -> str:
    return node.names[-1] if node.names[:-1] in ([], ["pg_catalog"]) else ""


def _newer_function(node: ast.FunctionCall) -> str | None:
    name = _builtin_function(node)
    has_names = name.startswith("regexp_") and any(isinstance(each, ast.NamedArgument) for each in node.arguments)
    is_newer = has_names or name in _NEWER_FUNCTIONS or (name, len(node.arguments)) in _NEWER_ARGUMENT_COUNTS
    return name if is_newer else None


def _returned_version(node: ast.Insert | ast.Update | ast.Delete) -> str | None:
    """Return "old" or "new" if it qualifies a column in RETURNING, and no relation or alias has that name."""
    if node.row_aliases or not node.returning:
        return None
    names = {each.name for each in ast.nodes(node) if isinstance(each, ast.RelationName | ast.Alias)}
    columns = [each for each in ast.nodes(node.returning) if isinstance(each, ast.ColumnReference)]
    qualifiers = {each.names[0] for each in columns if len(each.names) + each.star == 2}
    return min(qualifiers & {"old", "new"} - names, default=None)


def _newer_constraint(node: ast.Constraint) -> str | None:
    clauses = {
        "VIRTUAL": node.is_virtual, "ENFORCED": node.enforced is not None,
        "PERIOD" if node.kind == "foreign key" else "WITHOUT": node.has_period,
        "NOT": node.kind == "not null" and node.columns, "NO": node.kind == "not null" and node.no_inherit,
    }  # fmt: skip
    return next((name for name, written in clauses.items() if written), None)


def _text_search_configuration(node: ast.FunctionCall) -> str | None:
    if _builtin_function(node) not in _TEXT_SEARCH or len(node.arguments) != 2:
        return None
    first = node.arguments[0]
    if isinstance(first, ast.Parameter) and first.lifted:
        return "?"  # After this refusal, the statement is planned again with its literals.
    return first.value if isinstance(first, ast.Constant) and first.value != "simple" else None


def _selects_procedure(node: ast.Target) -> bool:
    is_written = node.position > 0  # CALL runs its procedure through a target that has no position
    call = node.expression
    return is_written and isinstance(call, ast.FunctionCall) and call.names == ["sys", "wait_for_job"]


PARAMETER = Rule(
    "Setting any other parameter than those listed below, also with `set_config`, `ALTER ROLE` or when connecting",
    'setting configuration parameter "{}" not supported', ast.Set, _parameter,
)  # fmt: skip
RESERVED_PARAMETER = Rule(
    "Any other parameter with the prefix `dsql.`", 'invalid configuration parameter name "{}"', (ast.Set, ast.Reset),
    lambda node: node.name and is_reserved(node.name) and node.name, "42602",
)  # fmt: skip
_PLPGSQL_SUBJECT = "`EXCEPTION` blocks, explicit cursors, `RAISE LOG` and `RAISE DEBUG` in "
_PLPGSQL_MESSAGE = "unsupported PL/pgSQL feature: {}"

SYNTAX_RULES = (
    # Statements
    Rule("`MERGE`", "unsupported statement type: MERGE", ast.Merge),
    Rule("`CREATE TYPE … AS ENUM`", "CREATE TYPE not supported", ast.CreateEnum),
    Rule("`ALTER TYPE` of an enum", "ALTER TYPE not supported", ast.AlterEnum),
    Rule("`DO` in a language other than PL/pgSQL", "DO with language {} not supported", ast.Do,
         lambda node: (node.language or "plpgsql").lower() != "plpgsql" and node.language),
    Rule(_PLPGSQL_SUBJECT + "`DO`", _PLPGSQL_MESSAGE, ast.Do, _feature_of_block),
    Rule("Triggers on `TRUNCATE`", "TRUNCATE triggers not supported", ast.CreateTrigger,
         lambda node: "TRUNCATE" in node.operations),
    Rule("Routines in a language other than SQL or PL/pgSQL", "CREATE FUNCTION with language {} not supported",
         ast.CreateRoutine, _language),
    _inferred("Changing the properties of a function, such as `IMMUTABLE` or `SET`",
              "unsupported statement: AlterFunction", ast.AlterRoutine, lambda node: node.clauses),
    Rule("Statistics targets above 100", "statistics target {} exceeds maximum allowed value of 100",
         AlterStatistics, lambda node: node.target > 100 and node.target, "22023"),
    Rule("Any statement that is not listed below, such as `TRUNCATE`, `LISTEN`, `DECLARE` or `CREATE EXTENSION`",
         "unsupported statement: {}", ast.Statement, _statement_name),
    _inferred("`DEALLOCATE` of a single statement", "DEALLOCATE with a name not supported", ast.Deallocate,
              lambda node: node.name is not None),
    Rule("`VACUUM`", "unsupported VACUUM statement", ast.Vacuum, lambda node: not node.analyze_only),
    _inferred("`ANALYZE` of anything but one whole table", "unsupported ANALYZE statement", ast.Vacuum,
              lambda node: node.options or len(node.targets) != 1 or node.targets[0].columns),
    _inferred("`COPY … (FREEZE)`", "FREEZE not supported for COPY", ast.Copy,
              lambda node: any(option.name == "freeze" for option in node.options)),
    _inferred("`COPY` with a file or program", "only STDIN and STDOUT are supported for COPY", ast.Copy,
              lambda node: node.filename is not None),
    Rule("`DROP` of a type, an extension or another kind of object that DSQL lacks",
         "unsupported object in DROP statement", ast.Drop, lambda node: node.kind not in OBJECT_KINDS),
    _inferred("`DROP INDEX CONCURRENTLY`", "CONCURRENTLY not supported for DROP INDEX", ast.Drop,
              lambda node: node.concurrently),
    Rule("`RENAME` of such an object", "unsupported object in RENAME statement", ast.Rename,
         lambda node: node.kind not in OBJECT_KINDS),
    _inferred("`COMMENT`, `OWNER TO` or `SET SCHEMA` for such an object", "unsupported object in statement",
              (ast.Comment, ast.SetOwner, ast.SetSchema), lambda node: node.kind not in OBJECT_KINDS),
    # Transactions and parameters
    Rule("Prepared transactions", "unsupported transaction statement: {}", ast.Transaction,
         lambda node: "prepare" in node.kind and node.kind.upper()),
    Rule("`AND CHAIN`", "using AND CHAIN not supported", ast.Transaction, lambda node: node.chain),
    Rule("`SET TRANSACTION`", 'setting configuration parameter "TRANSACTION" not supported', ast.SetTransaction,
         lambda node: not node.session),
    Rule("Any isolation level but `REPEATABLE READ`", "Unsupported isolation level: {}", ast.TransactionModes,
         lambda node: node.isolation not in (None, "repeatable read") and node.isolation.upper()),
    RESERVED_PARAMETER,
    PARAMETER,
    Rule("`SHOW lc_collate` and `SHOW lc_ctype`", 'unrecognized configuration parameter "{}"', ast.Show,
         lambda node: node.name in ("lc_collate", "lc_ctype") and node.name, "42704"),
    # Queries
    _inferred("`AS OF`", 'syntax error at or near "OF"', ast.AsOf, sqlstate="42601"),
    Rule("`FOR SHARE` and `FOR NO KEY UPDATE`", "locking clauses other than FOR UPDATE/FOR KEY SHARE are not supported",
         ast.Locking, lambda node: node.strength not in ("update", "key share")),
    Rule("`TABLESAMPLE`", "TABLESAMPLE clause not supported", ast.TableSample),
    Rule("Functions for advisory locks, notifications and logical decoding", "function {} not supported",
         ast.FunctionCall, lambda node: _builtin_function(node).startswith(_FUNCTIONS) and node.names[-1]),
    _unconfirmed("Functions for signals, exported snapshots and large objects",
                 "Aurora DSQL may not support the function {}", ast.FunctionCall,
                 lambda node: _builtin_function(node).startswith(_UNCONFIRMED_FUNCTIONS) and node.names[-1]),
    _inferred("Functions from releases after PostgreSQL 16, such as `uuidv7`", "function {} does not exist",
              ast.FunctionCall, _newer_function, "42883"),
    _inferred("The SQL/JSON functions of PostgreSQL 17 and `JSON_TABLE`", 'syntax error at or near "{}"',
              (ast.JsonFunction, ast.JsonTable), lambda node: getattr(node, "kind", "json_table").upper(), "42601"),
    _inferred("`RETURNING WITH (OLD AS …)`", 'syntax error at or near "WITH"', ast.RowAlias, sqlstate="42601"),
    _inferred("`OLD` and `NEW` in `RETURNING`", 'missing FROM-clause entry for table "{}"',
              (ast.Insert, ast.Update, ast.Delete), _returned_version, "42P01"),
    _inferred("`ON_ERROR`, `REJECT_LIMIT` and `LOG_VERBOSITY` of `COPY`", 'option "{}" not recognized', ast.Copy,
              lambda node: next((each.name for each in node.options if each.name in _NEWER_COPY_OPTIONS), None),
              "42601"),
    _inferred("Collations other than `C`, `POSIX` and `default`", 'collation "{}" for encoding "UTF8" does not exist',
              ast.Collate, lambda node: node.names[-1] not in ("C", "POSIX", "default") and node.names[-1], "42704"),
    Rule("Text search in a language", 'text search configuration "{}" does not exist', ast.FunctionCall,
         _text_search_configuration, "42704"),
    _inferred("`SELECT sys.wait_for_job(…)` instead of `CALL`", "sys.wait_for_job(text) is a procedure", ast.Target,
              _selects_procedure, "42809"),
    # Tables
    Rule("`CREATE TABLE AS` and `SELECT INTO`", "unsupported statement: CreateTableAs", ast.CreateTable,
         lambda node: node.query is not None),
    Rule("Temporary tables", "TEMPORARY or TEMP table not supported for CREATE TABLE", ast.CreateTable,
         lambda node: node.persistence == "temporary" or node.relation.schema == "pg_temp"),
    Rule("Unlogged tables", "UNLOGGED table not supported for CREATE TABLE", ast.CreateTable,
         lambda node: node.persistence == "unlogged"),
    _inferred("Temporary and unlogged views and sequences", "TEMPORARY or UNLOGGED relation not supported",
              (ast.CreateView, ast.CreateSequence),
              lambda node: node.persistence != "permanent" or node.relation.schema == "pg_temp"),
    Rule("Partitions, inheritance, typed tables, access methods, storage parameters and tablespaces",
         "{} clause not supported for CREATE TABLE", ast.CreateTable, _table_clause),
    Rule("`COLLATE` on a column or index key", "COLLATE clause not supported",
         (ast.ColumnDefinition, ast.IndexElement), lambda node: node.collation),
    Rule("`COLLATE` on a domain", "COLLATE clause not supported for CREATE DOMAIN", ast.CreateDomain,
         lambda node: node.collation),
    Rule("Deferrable constraints other than foreign keys", "DEFERRABLE constraint not supported", ast.Constraint,
         lambda node: node.kind in ("primary key", "unique") and (node.deferrable or node.initially_deferred)),
    _inferred("Virtual generated columns, `ENFORCED`, temporal keys, and PostgreSQL 18's forms of `NOT NULL`",
              'syntax error at or near "{}"', ast.Constraint, _newer_constraint, "42601"),
    _inferred("The `MAINTAIN` privilege", 'unrecognized privilege type "maintain"', ast.Privilege,
              lambda node: node.name == "maintain", "42601"),
    _inferred("Exclusion constraints", "EXCLUDE constraint not supported", ast.Constraint,
              lambda node: node.kind == "exclusion"),
    Rule("`serial` columns", 'type "{}" does not exist', ast.ColumnDefinition,
         lambda node: node.type and node.type.names[-1] in _SERIAL_TYPES and node.type.names[-1], "42704"),
    Rule("Columns of arrays, or of a built-in type that is not listed below", "datatype {} not supported",
         ast.ColumnDefinition, _column_type),
    Rule("`char(n)` above 4,096", "Datatype limit greater than 4096 bytes not supported for char",
         ast.ColumnDefinition, _is_longer("bpchar", 4096), "54000"),
    Rule("`varchar(n)` above 65,535", "Datatype limit greater than 65535 bytes not supported for varchar",
         ast.ColumnDefinition, _is_longer("varchar", 65535), "54000"),
    Rule("`ADD COLUMN` with a default or a constraint", "ALTER TABLE ADD COLUMN with constraint not supported",
         ast.AlterTableAction,
         lambda node: node.column and any(each.kind != "null" for each in node.column.constraints)),
    Rule("`SET NOT NULL`, `SET DATA TYPE`, row security and other actions that are not listed below; `ADD CONSTRAINT` "
         "without `NOT VALID` or `UNIQUE USING INDEX`; `VALIDATE CONSTRAINT` without `ASYNC`",
         "unsupported ALTER TABLE {} statement", ast.AlterTable, _table_action),
    Rule("`ALTER DOMAIN` that must check existing values", "{} clause not supported for ALTER DOMAIN", ast.AlterDomain,
         lambda node: node.action in ("set not null", "add constraint", "validate constraint") and node.action.upper()),
    # Indexes
    Rule("`CONCURRENTLY`, `WITH`, `TABLESPACE` and any `USING` but `btree_index` in `CREATE INDEX`",
         "{} not supported for CREATE INDEX", ast.CreateIndex, _index_clause),
    Rule("`CREATE INDEX` without `ASYNC`", "unsupported mode. please use CREATE INDEX ASYNC.", ast.CreateIndex,
         lambda node: not node.asynchronous),
    Rule("`ASC` and `DESC` on an index key", "specifying sort order not supported for index keys", ast.IndexElement,
         lambda node: node.descending or node.ascending),
    Rule("Operator classes", "opclass not supported for index keys", ast.IndexElement, lambda node: node.opclass),
    # Sequences
    Rule("Identity columns of any type but `bigint`", _IDENTITY_TYPE, ast.ColumnDefinition, _identity_type),
    Rule("Identity columns without `CACHE`", "identity column" + _DEFINE_CACHE, ast.Constraint,
         lambda node: node.kind == "identity" and _lacks_cache(node.sequence)),
    Rule("Sequences without `CACHE`", "CREATE SEQUENCE" + _DEFINE_CACHE, ast.CreateSequence,
         lambda node: _lacks_cache(node.options)),
    Rule("`CACHE` between 2 and 65,535", "CACHE ({}) must be greater than or equal to 65536 or equal to 1",
         ast.SequenceOption, _cache_size, "22023"),
    Rule("Sequences of any type but `bigint`", "sequence type must be bigint", ast.SequenceOption,
         lambda node: node.name == "as" and _builtin_name(node.value) != "int8", "22023"),
    # Roles and privileges
    _inferred("Passwords, `SUPERUSER` and other role options but `LOGIN`, `INHERIT` and memberships",
              "role option {} not supported", (ast.CreateRole, ast.AlterRole),
              lambda node: next((each.name.upper() for each in node.options if each.name not in ROLE_OPTIONS), None)),
    _unconfirmed("`LOGIN` and `INHERIT` in `ALTER ROLE`", "Aurora DSQL may not support changing the role option {}",
                 ast.AlterRole,
                 lambda node: next((one.name.upper() for one in node.options if one.name in ("login", "inherit")), "")),
    Rule("`GRANT` and `REVOKE` on a database or another kind of object that DSQL lacks",
         "unsupported object type in GRANT", ast.Grant, lambda node: node.object_kind not in OBJECT_KINDS),
    Rule("`GRANT` and `REVOKE` on the schemas `public` and `sys`", "feature not supported on system entity", ast.Grant,
         lambda node: node.object_kind == "schema" and any(name in (["public"], ["sys"]) for name in node.objects)),
)  # fmt: skip
"""For each node of a tree, parents first, the first rule that matches gives the error."""

# ── schema ─────────────────────────────────────────────────────────────────────────────────────────────────────────


class Change(NamedTuple):
    """An object of `catalog` that DDL has created (`before` is None) or changed."""

    after: Any
    before: CatalogObject | None
    catalog: Catalog


def _type_outside(names: tuple[str, ...], catalog: Catalog, type_oid: int) -> str | None:
    """Return the name of the type, or of a domain's base type, unless it is one of `names`."""
    types = Types(catalog)
    base = types.base(type_oid)[0]
    return None if base in [type_oids_by_name()[name] for name in names] else types.name(base)


def _new_columns(change: Change) -> list[Column]:
    known = len(change.before.columns) if isinstance(change.before, Table) else 0
    return [column for column in change.after.columns[known:] if not column.dropped]


def _new_column_type(change: Change) -> str | None:
    refused = (_type_outside(COLUMN_TYPES, change.catalog, column.type) for column in _new_columns(change))
    return next(filter(None, refused), None)


def _new_identity_type(change: Change) -> str | None:
    known = {column.sequence for column in getattr(change.before, "columns", ())}
    new = [column for column in change.after.columns if column.identity and column.sequence not in known]
    return next(filter(None, (_type_outside(("int8",), change.catalog, column.type) for column in new)), None)


def _new_key(change: Change) -> Iterator[tuple[int, int]]:
    """Yield the (type OID, typmod) of each key part of a new index."""
    columns, types = change.catalog.table(change.after.table).columns, Types(change.catalog)
    for part in change.after.key if change.before is None else ():
        typed = columns[part.number - 1] if part.number else part
        yield types.base(typed.type, typed.typmod)


def _new_key_type(names: tuple[str, ...], change: Change) -> str | None:
    return next(filter(None, (_type_outside(names, change.catalog, oid) for oid, _ in _new_key(change))), None)


def _new_domain_type(change: Change) -> str | None:
    return None if change.before else _type_outside(COLUMN_TYPES, change.catalog, change.after.type)


def _feature_of_routine(change: Change) -> str | None:
    routine = change.after
    is_new = routine.body != getattr(change.before, "body", None)
    return _plpgsql_feature(partial(parsed_body, routine)) if is_new and routine.language == "plpgsql" else None


def _declared_key_bytes(change: Change) -> int:
    return sum(typmod - 4 for oid, typmod in _new_key(change) if oid in (oids.VARCHAR, oids.BPCHAR) and typmod > 0)


def _too_many_statistics(change: Change) -> bool:
    tables = [item.table for item in change.catalog.all_members(ExtendedStatistics)]
    return change.before is None and tables.count(change.after.table) > 5


def _drops_primary_key(change: Change) -> bool:
    return isinstance(change.before, Table) and bool(change.before.primary_key) and not change.after.primary_key


SCHEMA_RULES = (
    Rule("Columns of an enum, composite, range or extension type, or of a domain over a refused type",
         "datatype {} not supported", Table, _new_column_type),
    Rule("Domains over a refused type", "datatype {} not supported", Domain, _new_domain_type),
    Rule(_PLPGSQL_SUBJECT + "a routine", _PLPGSQL_MESSAGE, Routine, _feature_of_routine),
    Rule("Adding an identity to a column of any type but `bigint`", _IDENTITY_TYPE, Table, _new_identity_type),
    Rule("More than 256 columns in a table (DSQL accepts one more than it says)", "tables can have at most 255 columns",
         Table, lambda change: _new_columns(change) and sum(not each.dropped for each in change.after.columns) > 256,
         "54011"),
    _inferred("Dropping the primary key or one of its columns", "dropping the primary key of a table is not supported",
              Table, _drops_primary_key),
    Rule("More than 24 indexes on a table, including the primary key", "more than 24 indexes per table are not allowed",
         Table, lambda change: len(change.after.indexes) > max(24, len(getattr(change.before, "indexes", ()))),
         "54000"),
    Rule("More than 5 statistics objects on a table", "more than 5 extended statistics per table are not allowed",
         ExtendedStatistics, _too_many_statistics, "54000"),
    Rule("More than 8 columns in a key", "more than 8 column keys in an index are not supported", Index,
         lambda change: len([*_new_key(change)]) > 8, "54011"),
    Rule("Keys on `bytea`, `json`, `jsonb`, `interval` or `timetz`", "datatype {} is not supported in a key", Index,
         partial(_new_key_type, (*KEY_TYPES, *_NETWORK_TYPES))),
    _unconfirmed("Keys on network addresses", "Aurora DSQL may not support the type {} in a key", Index,
                 partial(_new_key_type, KEY_TYPES)),
    Rule("Keys whose `char(n)` and `varchar(n)` columns add up to more than 2,000",
         "key size greater than 2000 bytes not supported", Index, lambda change: _declared_key_bytes(change) > 2000,
         "54000"),
)  # fmt: skip

OBJECT_COUNTS = (
    Rule("Schemas, not counting `public`", "creating more than 1000 schemas is not allowed", Schema,
         lambda schema: schema.name != "public", "54000", 1000),
    Rule("Tables", "creating more than 1000 tables not allowed", Table, sqlstate="54000", maximum=1000),
    Rule("Views", "creating more than 5000 views not allowed", View, sqlstate="54000", maximum=5000),
    _inferred("Sequences", "creating more than 5000 sequences not allowed", Sequence, sqlstate="54000", maximum=5000),
)  # fmt: skip
"""In these rules, `matches` tells whether an object counts."""

# ── transactions, values and sessions ──────────────────────────────────────────────────────────────────────────────

SECOND_DDL = Rule("A second DDL statement in a transaction", "multiple ddl statements not supported in a transaction")
DDL_WITH_DML = Rule("DDL and DML in one transaction", "ddl and dml are not supported in the same transaction")
ROWS = Rule("Rows changed by a transaction", "transaction row limit exceeded", sqlstate="54000", maximum=3000)
TRANSACTION_BYTES = Rule(
    "Bytes written by a transaction", "transaction size limit 10mb exceeded", sqlstate="54000", maximum=10 * MIB
)
WRITE_OVERHEAD_BYTES = 128
"""What each row and index entry adds to `TRANSACTION_BYTES`. Probes of DSQL found about 150 bytes for a row."""
TRANSACTION_SECONDS = Rule(
    "Age of a transaction in seconds", "transaction age limit of 300s exceeded", sqlstate="54000", maximum=300
)
KEY_BYTES = Rule(
    "Bytes in a key; an index key includes the primary key", "key size too large", sqlstate="54000", maximum=1981
)
ROW_BYTES = Rule("Bytes in a row", "maximum row size exceeded", sqlstate="54000", maximum=2 * MIB)
VALUE_BYTES = {
    name: Rule(
        f"Bytes in a `{shown}` value", f"datatype limit greater than {size} bytes not supported for {shown}",
        sqlstate="54000", maximum=size,
    )
    for name, shown, size in (
        ("bpchar", "char", 4096), ("varchar", "varchar", 65535), ("text", "text", MIB), ("bytea", "bytea", MIB),
        ("json", "json", MIB), ("jsonb", "jsonb", MIB),
    )
}  # fmt: skip
TEMPORARY_BYTES = Rule(
    "Bytes in a session's temporary files", "query requires more than allowed temp space of 131072 KB to execute",
    sqlstate="54000", maximum=128 * MIB,
)  # fmt: skip
MESSAGE_BYTES = _inferred(
    "Bytes in a protocol message; the connection ends",
    "message of {} bytes is longer than the limit of 10485760 bytes",
    sqlstate="08P01", maximum=10 * MIB,
)  # fmt: skip
CONNECTION_SECONDS = _inferred(
    "Age of a connection in seconds; it ends after its open transaction",
    "terminating connection because it is older than 60 minutes", sqlstate="57P01", maximum=3600,
)  # fmt: skip
OTHER_DATABASE = _inferred(
    "Connecting to any database but `postgres`", 'database "{}" does not exist', sqlstate="3D000"
)

RUNTIME_RULES = (
    SECOND_DDL, DDL_WITH_DML, ROWS, TRANSACTION_BYTES, TRANSACTION_SECONDS, KEY_BYTES, ROW_BYTES, *VALUE_BYTES.values(),
    TEMPORARY_BYTES, MESSAGE_BYTES, CONNECTION_SECONDS, OTHER_DATABASE,
)  # fmt: skip
