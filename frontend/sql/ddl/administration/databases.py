"""CREATE, ALTER and DROP DATABASE.

A database is a catalog record plus the records that refer to it (`storage.catalog.databases`). These statements are
therefore ordinary transactions, and their effect becomes visible to all sessions atomically. As in PostgreSQL, they
cannot run inside a transaction block.

No other session may be connected to a database that is dropped, renamed or copied. A node asks the nodes of its region
for their sessions, and learns with a delay of a second or two which databases are in use on all other nodes
(`frontend.services.database_usage`). A session that this check misses is terminated when its node learns that the
database is gone (`frontend.session.protocol.dropped_databases`).
"""

from __future__ import annotations

from collections.abc import Generator, Sequence

import msgspec

from frontend.access.acl import owned_by
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.administration.templates import copy_database
from frontend.sql.ddl.arguments import locales
from frontend.sql.ddl.arguments.setting_values import changed_settings
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, as_generator, executes
from frontend.sql.ddl.kinds import ObjectKind, implements
from frontend.sql.executor.large_objects import LargeObjectWriter
from frontend.sql.functions.system.signals import pg_terminate_backend
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.types.encodings import find_encoding
from storage.catalog.objects import CATALOG_STORAGE_ID, DATABASE_OID, TEMPLATE0_OID, Database, Role, Table
from storage.encoding import keys

PAUSES_SECONDS = (0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.037) + (0.1,) * 49
"""The pauses, 5 s in total, between checks for other sessions, so that a client need not wait after closing its
connections. The first are short because a closed or terminated session usually ends immediately.
"""

_LOCALE_OPTIONS = (
    "locale",
    "lc_collate",
    "lc_ctype",
    "locale_provider",
    "builtin_locale",
    "icu_locale",
    "icu_rules",
    "collation_version",
)
_STRATEGIES = ("wal_log", "file_copy")
_REFUSED = ("oid", "location")


# ── CREATE ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.CreateDatabase)
def create_database(environment: DdlEnvironment, node: ast.CreateDatabase) -> Steps:
    """Execute CREATE DATABASE by copying the template database."""
    draft = environment.draft
    options = {option.name: option for option in node.options}
    for option in node.options:
        _check_option(option)
    owner = names.current_role_oid(environment)
    if _text(options, "owner") is not None:
        owner = names.require_role(environment, _text(options, "owner") or "").oid
    if not _may_create(environment):
        raise SqlError("42501", "permission denied to create database")
    names.require_settable(environment, owner)
    template = _template(environment, _text(options, "template") or "template1")
    given = {name: text for name in _LOCALE_OPTIONS if (text := _text(options, name)) is not None}
    locale = locales.database_locale(environment, template.locale, given)
    if template.oid != TEMPLATE0_OID:
        locales.require_template_locale(locale, template.locale)
    if draft.catalog.database_named(node.name) is not None:
        raise _exists(node.name)
    message = f'source database "{template.name}" is being accessed by other users'
    source = environment.catalogs.by_database[template.oid]
    if (yield from _wait_until_unused(environment, template, message)):  # Retry if those sessions have committed since.
        starts = [keys.prefix(each, 0) for each in (CATALOG_STORAGE_ID, *[one.storage for one in source.all_of(Table)])]
        starts.append(keys.large_objects_prefix(template.oid))
        environment.transaction.reads.ranges.extend([(low, keys.successor(low)) for low in starts])
    made = Database(
        oid=draft.new_oid(),
        name=node.name,
        owner=owner,
        locale=locale,
        connection_limit=_connection_limit(options.get("connection_limit")),
        allows_connections=_flag(options.get("allow_connections"), default=True),
        is_template=_flag(options.get("is_template"), default=False),
    )
    yield from copy_database(environment, source, made)
    return "CREATE DATABASE"


def change_database_owner(environment: DdlEnvironment, database: Database, owner: int) -> None:
    """Give a database to a role. Raise 42501 unless the current role owns it, has CREATEDB and can set that role."""
    if database.owner == owner:
        return
    names.require_owner(environment, database)
    names.require_settable(environment, owner)
    if not _may_create(environment):
        raise SqlError("42501", "permission denied to change owner of database")
    environment.draft.put(owned_by(database, owner))


def _may_create(environment: DdlEnvironment) -> bool:
    role = environment.draft.catalog.objects.get(environment.context.role_oid)
    return isinstance(role, Role) and (role.superuser or role.create_database)


def _template(environment: DdlEnvironment, name: str) -> Database:
    template = environment.draft.catalog.database_named(name)
    if template is None:
        raise SqlError("3D000", f'template database "{name}" does not exist')
    if not (template.is_template or environment.context.principal.owns(template)):
        raise SqlError("42501", f'permission denied to copy database "{name}"')
    return template


def _text(options: dict[str, Option], name: str) -> str | None:
    option = options.get(name)
    return None if option is None or option.value is None else str(option.value)


def _flag(option: Option | None, *, default: bool) -> bool:
    return default if option is None or option.value is None else boolean_option(option.name, option.value)


def _connection_limit(option: Option | None) -> int:
    if option is None or option.value is None:
        return -1
    try:
        limit = int(str(option.value))
    except ValueError:
        limit = None
    if limit is None or abs(limit) >= 1 << 31:
        raise SqlError("42601", f"{option.name} requires an integer value")
    if limit < -1:
        raise SqlError("22023", f"invalid connection limit: {limit}", position=option.position)
    return limit


def _check_option(option: Option) -> None:
    """Validate a CREATE DATABASE option.

    Encoding and tablespace are the same for all databases, so a request for any other value raises an error.
    """
    name, value, position = option.name, option.value, option.position
    text = "" if value is None else str(value)
    match name:
        case "owner" | "template" | "connection_limit" | "allow_connections" | "is_template":
            return
        case _ if name in _LOCALE_OPTIONS or (value is None and name in ("encoding", "tablespace", "strategy")):
            return
        case "encoding":
            encoding = find_encoding(text)
            if encoding is None:
                raise SqlError("42704", f"{text} is not a valid encoding name", position=position)
            if encoding.name != "UTF8":
                raise unsupported(f"a database with the encoding {encoding.name}", position=position)
        case "strategy":
            if text.lower() not in _STRATEGIES:
                hint = 'Valid strategies are "wal_log", and "file_copy".'
                raise SqlError("22023", f'invalid create database strategy "{text}"', hint=hint)
        case "tablespace":
            _require_tablespace(text)
        case _ if name in _REFUSED:
            raise unsupported(f"CREATE DATABASE … {name.upper()}", position=position)
        case _:
            raise SqlError("42601", f'option "{name}" not recognized', position=position)


def _require_tablespace(name: str) -> None:
    if name == "pg_global":
        raise SqlError("22023", "pg_global cannot be used as default tablespace")
    if name != "pg_default":
        raise SqlError("42704", f'tablespace "{name}" does not exist')


# ── connected sessions ──────────────────────────────────────────────────────────────────────────────────────────────


def _users(environment: DdlEnvironment, database: Database) -> tuple[list[int], int]:
    """Return the process ids of the other sessions in the database, and how many nodes use it but are silent."""
    context = environment.context
    nodes = context.system.activity()
    sessions = [session.process_id for node in nodes for session in node.sessions if session.database == database.oid]
    further = context.system.nodes_in(database.oid) - {node.node_id for node in nodes}
    return [process_id for process_id in sessions if process_id != context.backend_pid], len(further)


def _wait_until_unused(
    environment: DdlEnvironment, database: Database, message: str, *, force: bool = False
) -> Generator[float, None, bool]:
    """Wait briefly for other sessions to leave the database, and return whether any did. Raise 55006 if any remain.

    Args:
        force: Ignore the nodes that cannot be asked for their sessions.
    """
    for waits_count, pause_seconds in enumerate(PAUSES_SECONDS):
        sessions, nodes = _users(environment, database)
        if not sessions and (force or not nodes):
            return waits_count > 0
        yield pause_seconds
    count = len(sessions)
    if count:
        detail = (
            f"There {'is' if count == 1 else 'are'} {count} other session{'' if count == 1 else 's'} using the "
            "database."
        )
        raise SqlError("55006", message, detail=detail)
    detail = f"There are sessions at {nodes} other node{'' if nodes == 1 else 's'} using the database."
    raise SqlError("55006", message, detail=detail, hint="DROP DATABASE … WITH (FORCE) terminates these sessions.")


def _exists(name: str) -> SqlError:
    return SqlError("42P04", f'database "{name}" already exists')


# ── DROP ────────────────────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.DropDatabase)
def drop_database(environment: DdlEnvironment, node: ast.DropDatabase) -> Steps:
    """Execute DROP DATABASE, which drops all objects in the database."""
    context, draft = environment.context, environment.draft
    if node.if_exists and draft.catalog.database_named(node.name) is None:
        context.notice("00000", f'database "{node.name}" does not exist, skipping')
        return "DROP DATABASE"
    database = names.find_database(environment, node.name)
    names.require_owner(environment, database)
    if database.is_template:
        raise SqlError("42809", "cannot drop a template database")
    if database.oid == draft.catalog.database_oid:
        raise SqlError("55006", "cannot drop the currently open database")
    if database.oid == DATABASE_OID:
        raise unsupported(
            f"DROP DATABASE of {database.name}",
            hint="This database holds the objects that are shared by all databases.",
        )
    _require_no_consumers(environment, database)
    if node.force:
        for process_id in _users(environment, database)[0]:
            yield from pg_terminate_backend(context, process_id, 0)
    message = f'database "{database.name}" is being accessed by other users'
    yield from _wait_until_unused(environment, database, message, force=node.force)
    _require_no_consumers(environment, database)
    inside = environment.catalogs.by_database[database.oid]
    objects = [oid for oid, item in inside.objects.items() if not isinstance(item, Role | Database)]
    draft.for_database(inside).drop(*objects)
    LargeObjectWriter(environment.transaction, database.oid).drop_comments()
    for role in draft.catalog.all_of(Role):
        if database.oid in role.other_settings:
            draft.put(role.with_settings_in(database.oid, {}))
    draft.drop(database.oid)
    return "DROP DATABASE"


def _require_no_consumers(environment: DdlEnvironment, database: Database) -> None:
    slots = [slot for slot in environment.context.system.replication_slots() if slot.database == database.oid]
    for webhook in [slot.name for slot in slots if slot.plugin == "webhook"]:
        message, hint = (
            f'database "{database.name}" is used by a webhook',
            f"Run SELECT sys.drop_webhook('{webhook}') in that database.",
        )
        raise SqlError("55006", message, hint=hint)
    count = sum(slot.active_pid is not None for slot in slots)
    if count:
        message = f'database "{database.name}" is used by an active logical replication slot'
        detail = f"There {'is' if count == 1 else 'are'} {count} active slot{'' if count == 1 else 's'}."
        raise SqlError("55006", message, detail=detail)


# ── ALTER ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.AlterDatabase)
@as_generator
def alter_database(environment: DdlEnvironment, node: ast.AlterDatabase) -> str:
    """Execute ALTER DATABASE … SET | RESET, or ALTER DATABASE with a list of options."""
    draft = environment.draft
    if node.setting is not None:
        database = names.find_database(environment, node.name)
        names.require_owner(environment, database)
        settings = changed_settings(environment, database.settings, node.setting)
        draft.put(msgspec.structs.replace(database, settings=settings))
        return "ALTER DATABASE"
    _check_changes(node.options)
    database = names.find_database(environment, node.name)
    names.require_owner(environment, database)
    if node.refreshes_collation:
        database = msgspec.structs.replace(database, locale=locales.refreshed(environment, database.locale))
    for option in node.options:
        match option.name:
            case "connection_limit":
                database = msgspec.structs.replace(database, connection_limit=_connection_limit(option))
            case "is_template":
                database = msgspec.structs.replace(database, is_template=_flag(option, default=False))
            case "allow_connections":
                allows = _flag(option, default=True)
                if not allows and database.oid == draft.catalog.database_oid:
                    raise SqlError("22023", "cannot disallow connections for current database")
                database = msgspec.structs.replace(database, allows_connections=allows)
            case "tablespace":
                _require_tablespace(str(option.value))
    draft.put(database)
    return "ALTER DATABASE"


def _check_changes(options: Sequence[Option]) -> None:
    for option in options:
        if option.name not in ("connection_limit", "is_template", "allow_connections", "tablespace"):
            raise SqlError("42601", f'option "{option.name}" not recognized', position=option.position)
        if option.name == "tablespace" and len(options) > 1:
            message = 'option "tablespace" cannot be specified with other options'
            raise SqlError("0A000", message, position=option.position)


@implements("database")
class _Databases(ObjectKind):
    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> Work:
        draft = environment.draft
        database = names.find_database(environment, node.names[-1])
        names.require_owner(environment, database)
        if not _may_create(environment):
            raise SqlError("42501", "permission denied to rename database")
        if draft.catalog.database_named(node.new_name) is not None:
            raise _exists(node.new_name)
        if database.oid == draft.catalog.database_oid:
            raise SqlError("0A000", "current database cannot be renamed")
        yield from _wait_until_unused(
            environment, database, f'database "{database.name}" is being accessed by other users'
        )
        draft.put(msgspec.structs.replace(database, name=node.new_name))

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        database = names.find_database(environment, node.names[-1])
        change_database_owner(environment, database, names.resolve_role(environment, node.role).oid)

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        name = node.names[-1]
        database = environment.draft.catalog.database_named(name)
        if database is None:  # Only a warning, so that a dump can be restored under another database name.
            environment.context.notice("3D000", f'database "{name}" does not exist', severity="WARNING")
            return
        names.require_owner(environment, database)
        environment.draft.put(msgspec.structs.replace(database, comment=node.text))
