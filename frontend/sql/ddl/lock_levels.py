"""The lock level of each DDL statement, as in PostgreSQL 16 ("Table-Level Locks", and ALTER TABLE).

    lock_named ──▶ the statement runs, and locks any other table before it scans it ──▶ lock_changed

`DdlEnvironment.lock_tables` waits where that is possible, and adds conflict checks for the rest
(`frontend.transaction.schema_checks`). A change that writers must know of blocks them, whatever the table says.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.locks.modes import (
    ACCESS_EXCLUSIVE,
    BLOCKS_WRITERS,
    DDL_SHARE,
    EXCLUSIVE,
    SHARE_ROW_EXCLUSIVE,
    SHARE_UPDATE_EXCLUSIVE,
    strongest,
)
from frontend.locks.table import LockConflict, MustRetry
from frontend.sql.ddl import names
from frontend.sql.ddl.sequence_allocator import changes_values
from frontend.sql.parser import ast
from frontend.sql.parser.ast.base import nodes
from storage.catalog.objects import CatalogObject, Index, Table, View
from storage.catalog.objects import Sequence as SequenceRecord
from storage.catalog.partitions import ancestors, subtree, with_descendants

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from storage.catalog.catalog import Catalog

_LEVELS: dict[type[ast.Statement] | str, int] = {
    # Statements
    ast.Comment: SHARE_UPDATE_EXCLUSIVE,
    ast.CreateTable: SHARE_UPDATE_EXCLUSIVE,  # on the tables that it inherits from
    "attachment": SHARE_UPDATE_EXCLUSIVE,  # on the table of a new `TableAttachment`
    "grant": SHARE_UPDATE_EXCLUSIVE,  # PostgreSQL locks only the catalog row.
    "rename index": SHARE_UPDATE_EXCLUSIVE,
    "concurrently": SHARE_UPDATE_EXCLUSIVE,
    ast.CreateIndex: DDL_SHARE,
    ast.Reindex: DDL_SHARE,
    "revoke": DDL_SHARE,  # A writer whose node has not heard of it yet must not commit.
    ast.CreateTrigger: SHARE_ROW_EXCLUSIVE,
    "refresh concurrently": EXCLUSIVE,
    # Actions of ALTER TABLE
    "attach partition": SHARE_UPDATE_EXCLUSIVE,  # on the partitioned table
    "cluster on": SHARE_UPDATE_EXCLUSIVE,
    "set without cluster": SHARE_UPDATE_EXCLUSIVE,
    "set statistics": SHARE_UPDATE_EXCLUSIVE,
    "set column options": SHARE_UPDATE_EXCLUSIVE,
    "reset column options": SHARE_UPDATE_EXCLUSIVE,
    "set options": SHARE_UPDATE_EXCLUSIVE,
    "reset options": SHARE_UPDATE_EXCLUSIVE,
    "validate constraint": SHARE_UPDATE_EXCLUSIVE,
    "add foreign key": SHARE_ROW_EXCLUSIVE,  # on both tables
    "enable trigger": SHARE_ROW_EXCLUSIVE,
    "disable trigger": SHARE_ROW_EXCLUSIVE,
}
"""Everything else takes ACCESS EXCLUSIVE."""

ATTACHMENT_LEVEL = _LEVELS["attachment"]
FOREIGN_KEY_LEVEL = _LEVELS["add foreign key"]

_RECURSIVE_ACTIONS = (
    "add column", "drop column", "alter column type", "set not null", "add constraint", "drop constraint",
    "validate constraint", "alter constraint", "set expression",
)  # fmt: skip
"""The actions that may scan partitions and children, which must all be locked before the first scan."""

_WITH_RELATION = (
    ast.AlterTable, ast.AlterPolicy, ast.Cluster, ast.CreateIndex, ast.CreatePolicy, ast.CreateTrigger,
    ast.RefreshMaterializedView, ast.Reindex, ast.Rename, ast.SetSchema,
)  # fmt: skip


def level_of(statement: ast.Statement) -> int:
    """Return the lock mode that a statement takes on the tables and views that it names or changes."""
    # The level usually follows from the statement's class. The cases below depend on its form, and have named entries.
    entries: list[type[ast.Statement] | str] = [type(statement)]
    match statement:
        # Each action has a level, and the strongest applies.
        case ast.AlterTable(kind=kind, actions=actions) if kind != "view":
            entries = [
                "add foreign key" if each.constraint and each.constraint.references else each.kind for each in actions
            ]
        case ast.CreateIndex(concurrently=True) | ast.Reindex(concurrently=True) | ast.Drop(concurrently=True):
            entries = ["concurrently"]
        case ast.RefreshMaterializedView(concurrently=True):
            entries = ["refresh concurrently"]
        case ast.CreateTable(partition_of=ast.RelationName()):
            entries = ["create partition"]
        case ast.Grant():
            entries = ["grant" if statement.grant else "revoke"]
        case ast.Rename():
            entries = [f"rename {statement.kind}"]
    return strongest(*[_LEVELS.get(each, ACCESS_EXCLUSIVE) for each in entries])


def lock_named(environment: DdlEnvironment, statement: ast.Statement) -> set[int]:
    """Lock the relations that a statement names, and return their OIDs. Raise as `DdlEnvironment.lock_tables` does.

    A relation on which the role lacks the privilege is not locked, because the request alone would hold up others.
    """
    if isinstance(statement, ast.AlterTable | ast.CreateIndex) and statement.asynchronous:
        return set()
    if isinstance(statement, ast.CreateTable) and statement.if_not_exists and _find(environment, statement.relation):
        return set()
    catalog, principal, locked = environment.draft.catalog, environment.context.principal, set[int]()
    privilege = ""  # The privilege that suffices in place of ownership, if any.
    if isinstance(statement, ast.Truncate):
        privilege = "D"
    elif isinstance(statement, ast.CreateTrigger):
        privilege = "t"
    elif isinstance(statement, ast.Cluster | ast.RefreshMaterializedView | ast.Reindex):
        privilege = "m"
    transaction, checks = environment.transaction, environment.transaction.schema_checks
    assert checks is not None
    lock_count, check_count = len(transaction.locked_keys), len(checks)
    for name in _targets(statement):
        found = _find(environment, name)
        if isinstance(found, Index) and isinstance(statement, ast.Drop | ast.Reindex):
            found = catalog.table(found.table)
        if not isinstance(found, Table | View):
            continue
        if not (principal.owns(found) or privilege in principal.relation_privileges(found)):
            return locked
        reached = _reached(catalog, statement, found)
        # ALTER INDEX can also rename a table, but not under the weak lock that suffices for an index.
        is_misnamed = isinstance(statement, ast.Rename) and statement.kind == "index"
        environment.lock_tables(reached, ACCESS_EXCLUSIVE if is_misnamed else level_of(statement))
        locked.update([each.oid for each in reached])
    for node in nodes(statement) if isinstance(statement, ast.AlterTable | ast.CreateTable) else ():
        found = _find(environment, node.relation) if isinstance(node, ast.ForeignKey) else None
        if isinstance(found, Table) and "x" in principal.relation_privileges(found):
            try:
                environment.lock_tables(subtree(catalog, found), FOREIGN_KEY_LEVEL)
            except LockConflict as conflict:
                # Unlike PostgreSQL, this waits for transactions that have only locked rows. They may need both tables.
                if not isinstance(conflict, MustRetry):
                    transaction.release_locks(lock_count)
                    checks.roll_back(transaction, check_count)
                raise
            locked.update([each.oid for each in subtree(catalog, found)])
    return locked


def _targets(statement: ast.Statement) -> Iterator[ast.RelationName]:
    """Yield the names of the existing relations that a statement must lock."""
    dotted: list[list[str]] = []
    match statement:
        case ast.Truncate():
            yield from [target.relation for target in statement.targets]
        case ast.CreateTable():  # The new table needs no lock, but its parents do.
            yield from filter(None, [statement.partition_of, *statement.inherits])
        case ast.CreateView(replace=True):
            yield statement.relation
        case ast.Drop(kind="table" | "view" | "materialized view" | "index"):
            dotted = statement.objects
        case ast.Drop(kind="trigger" | "policy"):  # The object's own name follows that of its table.
            dotted = [statement.objects[0][:-1]]
        case ast.Comment(kind="table" | "view" | "materialized view" | "column"):
            dotted = [statement.names[:-1] if statement.kind == "column" else statement.names]
        case ast.Grant(grant=True, object_kind="table", all_in_schema=False):
            dotted = statement.objects
        case _ if isinstance(statement, _WITH_RELATION) and statement.relation is not None:
            yield statement.relation
    # The statement itself reports a name with too many or too few parts.
    yield from [names.relation_name(parts) for parts in dotted if 0 < len(parts) <= 3]


def _find(environment: DdlEnvironment, name: ast.RelationName) -> CatalogObject | None:
    try:
        return names.find_relation(environment, name)
    except SqlError as error:
        if error.sqlstate not in ("42501", "0A000"):
            raise
        return None  # The statement looks the name up again, and reports its errors in PostgreSQL's order.


def _reached(catalog: Catalog, statement: ast.Statement, relation: Table | View) -> Sequence[Table | View]:
    if isinstance(relation, Table):
        match statement:
            case ast.AlterTable(only=False) if any(each.kind in _RECURSIVE_ACTIONS for each in statement.actions):
                return with_descendants(catalog, relation)
            case ast.CreateIndex(only=False) | ast.Reindex():
                return subtree(catalog, relation)
            case ast.Drop(kind="table"):  # Writers lock a partitioned table before its partitions too.
                return [*ancestors(catalog, relation)[:1], relation]
    return [relation]


def lock_changed(
    environment: DdlEnvironment, statement: ast.Statement, before: Catalog, changed: Iterable[int], named: set[int]
) -> None:
    """Lock the relations among the objects that a statement has changed, such as those that CASCADE reached.

    Args:
        before: The catalog before the statement.
        named: The result of `lock_named`.
    """
    level, objects = level_of(statement), environment.draft.catalog.objects
    relations = [each for each in map(before.objects.get, sorted(changed)) if isinstance(each, Table | View)]
    environment.lock_tables([each for each in relations if each.oid not in named], level)
    for old in map(before.objects.get, sorted(changed)):
        if isinstance(old, SequenceRecord):  # nextval takes a writer's lock, which GRANT and the like must not block.
            new = objects.get(old.oid)
            keeps_values = isinstance(new, SequenceRecord) and not changes_values(old, new)
            environment.lock_tables([old], SHARE_UPDATE_EXCLUSIVE if keeps_values else ACCESS_EXCLUSIVE)
    if level not in BLOCKS_WRITERS:
        is_on_index = isinstance(statement, ast.Reindex)  # It may change only the record of an index.
        concerning = [each for each in relations if is_on_index or concerns_writers(each, objects.get(each.oid))]
        environment.lock_tables(concerning, DDL_SHARE)


def concerns_writers(old: CatalogObject | None, new: CatalogObject | None) -> bool:
    """Check whether a plan for the old definition of an object could write wrong data under the new one."""
    if isinstance(old, Table) and isinstance(new, Table):
        partitions = {each.table for each in new.partitions}
        if not (partitions.issuperset([each.table for each in old.partitions]) and {*old.children} <= {*new.children}):
            return True
    return _as_writers_see(old) != _as_writers_see(new)


def _as_writers_see(item: CatalogObject | None) -> CatalogObject | None:
    if not isinstance(item, Table | View):
        return item
    columns = tuple([replace(each, comment=None, acl=None, statistics_target=-1, options={}) for each in item.columns])
    triggers = tuple([replace(each, comment=None) for each in item.triggers])
    item = replace(item, version=0, comment=None, acl=None, columns=columns, triggers=triggers)
    if isinstance(item, View):
        return item
    constraints = tuple([replace(each, comment=None, name="", validated=True) for each in item.constraints])
    policies = tuple([replace(each, comment=None) for each in item.policies])
    return replace(
        item, constraints=constraints, policies=policies, options={}, clustered_on=0, partitions=(), children=()
    )
