"""ANALYZE and VACUUM.

ANALYZE samples a table's rows and stores the result as a row of the planner's statistics relation
(`frontend.sql.planner.statistics`). VACUUM does nothing, because the storage view's garbage queue removes old row
versions. VACUUM FULL rebuilds indexes. It rewrites only the tables that have dropped columns, whose values
would otherwise stay in the rows.
"""

from __future__ import annotations

from frontend.errors import SqlError, unsupported
from frontend.settings.settings import kilobytes
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.environment import DdlEnvironment, Steps, Work, executes
from frontend.sql.ddl.maintenance.reindex_cluster import rebuild_indexes
from frontend.sql.ddl.maintenance.sampler import REMOTE_SAMPLE_ROWS, Sampler
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.parser import ast
from frontend.sql.planner.statistics import record
from frontend.sql.system_catalog import registry
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.read_set import ReadSet
from storage.catalog.objects import Index, Sequence, Table, View
from storage.catalog.partitions import leaves, with_descendants
from storage.encoding import keys

CHUNK_ROWS = 512


@executes(ast.Vacuum)
def vacuum(environment: DdlEnvironment, node: ast.Vacuum) -> Steps:
    """Execute VACUUM [ANALYZE] or ANALYZE."""
    tag = "ANALYZE" if node.analyze_only else "VACUUM"
    flags = _checked_options(node)
    named = _targets(environment, node, tag)
    catalog = environment.draft.catalog
    own = {leaf.oid: leaf for each in named for leaf in leaves(catalog, each)}
    # The planner has no statistics of a whole inheritance tree. It uses those of each child.
    children = {child.oid: child for each in named if each.children for child in with_descendants(catalog, each)}
    for table in (own | children).values():
        if flags.get("full") and table.oid in own and any(column.dropped for column in table.columns):
            yield from _clear_dropped_columns(environment, environment.draft.catalog.table(table.oid))
        elif flags.get("full") and table.oid in own:
            yield from rebuild_indexes(environment, table.oid)
        if node.analyze_only or flags["analyze"]:
            yield from _analyze(environment, environment.draft.catalog.table(table.oid))
    return tag


def _clear_dropped_columns(environment: DdlEnvironment, table: Table) -> Work:
    if not environment.context.principal.may_maintain(table):  # the rewrite evaluates the owner's expressions
        _skip(environment, table.name, "VACUUM")
        return
    if environment.transaction.read_only:
        raise SqlError("25006", "cannot execute VACUUM FULL in a read-only transaction")
    after = table_rewrite.in_new_storage(environment, table)
    environment.draft.put(after)
    is_kept = [not column.dropped for column in table.columns]

    def clear(row: table_rewrite.Row) -> table_rewrite.Row:
        return [value if keeps else None for value, keeps in zip(row, is_kept, strict=False)]

    yield from table_rewrite.rewrite_rows(environment, table, after, clear)


_FLAGS = {"verbose": False, "skip_locked": False}
_VACUUM_FLAGS = {
    "analyze": False, "freeze": False, "full": False, "disable_page_skipping": False, "process_main": True,
    "process_toast": True, "truncate": True, "skip_database_stats": False, "only_database_stats": False,
}  # fmt: skip
_WORKERS_MAX = 1024
_BUFFERS_KB_MIN, _BUFFERS_KB_MAX = 128, 16 << 20


def _checked_options(node: ast.Vacuum) -> dict[str, bool]:
    """Validate the options as PostgreSQL does, and return the flags. Only ANALYZE and FULL have an effect."""
    known = _FLAGS if node.analyze_only else _FLAGS | _VACUUM_FLAGS
    flags = dict(known)
    workers, buffers = 0, None

    # The last three options are not flags: a size, a Boolean that may also be `auto`, and a number of workers.
    for option in node.options:
        name, value = option.name, option.value
        if name in known:
            flags[name] = boolean_option(name, value)
        elif name == "buffer_usage_limit":
            buffers = kilobytes(str(value))
            if buffers is None or (buffers and not _BUFFERS_KB_MIN <= buffers <= _BUFFERS_KB_MAX):
                limits = f"{_BUFFERS_KB_MIN} kB and {_BUFFERS_KB_MAX} kB"
                raise SqlError("22023", f"BUFFER_USAGE_LIMIT option must be 0 or between {limits}")
        elif name == "index_cleanup" and not node.analyze_only:
            if value is not None and str(value).lower() != "auto":
                boolean_option(name, value)
        elif name == "parallel" and not node.analyze_only:
            workers = _workers(value)
        else:
            raise SqlError("42601", f'unrecognized {"ANALYZE" if node.analyze_only else "VACUUM"} option "{name}"')

    # Options may come in any order, so conflicts among them are checked at the end.
    if not node.analyze_only:
        _refuse_combinations(node, flags, workers, buffers)
    return flags


def _workers(value: object) -> int:
    if value is None:
        raise SqlError("42601", f"parallel option requires a value between 0 and {_WORKERS_MAX}")
    try:
        workers = int(str(value))
    except ValueError:
        raise SqlError("42601", "parallel requires an integer value") from None
    if not 0 <= workers <= _WORKERS_MAX:
        raise SqlError("42601", f"parallel workers for vacuum must be between 0 and {_WORKERS_MAX}")
    return workers


def _refuse_combinations(node: ast.Vacuum, flags: dict[str, bool], workers: int, buffers: int | None) -> None:
    full, analyze = flags["full"], flags["analyze"]
    others = [name for name, value in flags.items() if value != _VACUUM_FLAGS.get(name, value)]
    for is_so, message in (
        (full and workers, "VACUUM FULL cannot be performed in parallel"),
        (full and not analyze and buffers is not None, "BUFFER_USAGE_LIMIT cannot be specified for VACUUM FULL"),
        (
            not analyze and any(target.columns for target in node.targets),
            "ANALYZE option must be specified when a column list is provided",
        ),
        (full and flags["disable_page_skipping"], "VACUUM option DISABLE_PAGE_SKIPPING cannot be used with FULL"),
        (full and not flags["process_toast"], "PROCESS_TOAST required with VACUUM FULL"),
        (
            flags["only_database_stats"] and node.targets,
            "ONLY_DATABASE_STATS cannot be specified with a list of tables",
        ),
        (
            flags["only_database_stats"] and others != ["only_database_stats"],
            "ONLY_DATABASE_STATS cannot be specified with other VACUUM options",
        ),
    ):
        if is_so:
            raise SqlError("0A000", message)


def _targets(environment: DdlEnvironment, node: ast.Vacuum, tag: str) -> list[Table]:
    if not node.targets:
        every = environment.draft.catalog.all_of(Table)
        return [table for table in every if _may_maintain(environment, table, tag)]
    tables: list[Table] = []
    for target in node.targets:
        system = names.look_up(environment, target.relation)
        # System relations are computed from the catalog and store no rows.
        if isinstance(system, registry.VirtualRelation):
            if not environment.context.principal.is_superuser:
                _skip(environment, system.name, tag)
            continue
        found = names.require_relation(environment, target.relation)
        if isinstance(found, View | Index | Sequence):
            verb = "analyze" if node.analyze_only else "vacuum"
            environment.context.notice(
                "01000",
                f'skipping "{found.name}" --- cannot {verb} non-tables or special system tables',
                severity="WARNING",
            )
            continue
        for place, name in enumerate(target.columns):
            names.require_column(found, name)
            if name in target.columns[:place]:
                raise SqlError("42701", f'column "{name}" of relation "{found.name}" appears more than once')
        if target.only and (found.partitions or found.children):
            raise unsupported(f"{tag} ONLY of a table with partitions or children", position=target.position)
        if _may_maintain(environment, found, tag):
            tables.append(found)
    return tables


def _may_maintain(environment: DdlEnvironment, table: Table, tag: str) -> bool:
    """Check whether the current role has MAINTAIN on the table or owns the database. If not, send a warning."""
    context = environment.context
    if context.principal.may_maintain(table) or context.principal.has_privileges_of(context.authority.database.owner):
        return True
    _skip(environment, table.name, tag)
    return False


def _skip(environment: DdlEnvironment, name: str, tag: str) -> None:
    message = f'permission denied to {tag.lower()} "{name}", skipping it'
    environment.context.notice("01000", message, severity="WARNING")


def _analyze(environment: DdlEnvironment, table: Table) -> Work:
    transaction = environment.transaction
    low = keys.prefix(table.storage, 0)
    sample = None
    if not transaction.may_have_written(low, keys.successor(low)):
        sample = transaction.store.sample(table.storage, transaction.snapshot, REMOTE_SAMPLE_ROWS)
    reads, transaction.reads = transaction.reads, ReadSet()  # Statistics are approximate, so they need no check.
    try:
        scan = sample or transaction.scan(low, keys.successor(low))
    finally:
        transaction.reads = reads
    sampler = Sampler(table, environment.draft.catalog)
    while not scan.done:
        sampler.take(scan.fetch(CHUNK_ROWS))
        yield []
    if sample is not None:
        sampler.rows = sample.rows_read
        transaction.meter.read += max(sample.bytes_read, ACCESS_BYTES_MIN)
    analysis = sampler.analyze()
    while True:
        try:
            next(analysis)
        except StopIteration as end:
            record(transaction, table, end.value)
            return
        yield []
