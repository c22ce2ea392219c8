"""Derives the report for event triggers from a finished statement, and from the catalogs before and after it.

The executors therefore need not know about event triggers. PostgreSQL splits some statements into several commands,
such as CREATE TABLE with a serial column, and `_commands` lists the same ones.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import cache, partial

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.evaluation.ddl_report import Address, Command, DdlReport
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.routine_names import find_function
from frontend.sql.ddl.command_tags import event_tag
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.kinds import KINDS, RecordKind
from frontend.sql.ddl.types.casts import find_owned_cast
from frontend.sql.executor.large_objects import LARGE_OBJECT_CLASS_OID
from frontend.sql.parser import ast
from frontend.sql.parser.commands.restore import RestoreTable
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.identities import Identity, address_of, identities
from frontend.sql.system_catalog.object_names import find_relation_oid
from frontend.sql.system_catalog.registry import Row
from frontend.sql.system_catalog.relations import ATTRDEF_OID, CLASS_OID, PROC_OID, REWRITE_OID
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    TRAITS,
    CatalogObject,
    CompositeType,
    EnumType,
    EventTrigger,
    Index,
    Schema,
    Sequence,
    Table,
    View,
)
from storage.catalog.type_oids import element_of

_PARTS = ("column", "constraint", "domain constraint", "policy", "trigger")
_CHANGING = ("ALTER", "COMMENT", "REFRESH", "SECURITY LABEL")


def begin_statement(environment: DdlEnvironment, node: ast.Statement) -> None:
    """Look up the object that a statement is about to change. Its functions could later change what the name means."""
    assert environment.report is not None
    tag = event_tag(node)
    if isinstance(node, ast.CreateTrigger | ast.CreatePolicy) or tag.startswith(_CHANGING):
        try:
            environment.report.named = _named(environment, node, tag)
        except SqlError as error:  # The statement's own error has priority.
            environment.report.named = error


def add_statement(environment: DdlEnvironment, node: ast.Statement, before: Catalog, touched: list[int]) -> None:
    """Add a statement that has changed the objects with the OIDs `touched` to the environment's report."""
    report, after = environment.report, environment.draft.catalog
    assert report is not None
    report.in_extension = bool(environment.draft.extension)
    old, new = _entries(before, touched), _entries(after, touched)
    added = [address for address in new if address not in old]
    commands = [*_commands(environment, report, node, before, touched, added)]
    is_first = isinstance(node, ast.CreateSchema)  # Its elements have finished before it.
    report.commands = commands + report.commands if is_first else report.commands + commands
    gone = {
        address: each
        for address, each in old.items()
        if address not in new and (not address[2] or (CLASS_OID, address[1], 0) in new)
    }
    if isinstance(node, ast.AlterTable):  # What DROP IDENTITY and DETACH PARTITION remove is not reported.
        parts = {address for address, is_named in report.removed.items() if not is_named}
        gone = {
            place: each for place, each in gone.items() if each.kind not in ("sequence", "trigger") or place in parts
        }
    if gone:
        report.dropped = cache(partial(_dropped, before, gone, report.removed))


def _entries(catalog: Catalog, oids: list[int]) -> dict[Address, Identity]:
    items = [item for item in map(catalog.objects.get, oids) if item and not isinstance(item, EventTrigger)]
    return dict([entry for item in items for entry in identities(catalog, item)])


# ── commands ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _commands(
    environment: DdlEnvironment,
    report: DdlReport,
    node: ast.Statement,
    before: Catalog,
    touched: list[int],
    added: list[Address],
) -> Iterator[Command]:
    """Yield the rows of pg_event_trigger_ddl_commands() for a statement."""
    tag, catalog = event_tag(node), environment.draft.catalog
    changed = [*filter(None, map(catalog.objects.get, touched))]
    targets: list[Address | str | None]
    if isinstance(named := report.named, SqlError):
        raise named

    # A target is an object's address, or only the name of a kind where PostgreSQL reports no single object.
    match node:
        case ast.Drop():  # Dropped objects have a report of their own.
            return
        case ast.DropOwned():  # PostgreSQL runs a REVOKE for each object whose ACL names the role.
            revoked = [each for each in changed if each.acl != before.objects[each.oid].acl]
            tag, targets = (
                "REVOKE",
                [TRAITS[type(each)].acl_kind.upper() for each in revoked if each is not catalog.database],
            )
        case ast.Grant():
            targets = [node.object_kind.upper()]
        case ast.AlterDefaultPrivileges():
            targets = [f"{node.action.object_kind.upper().removesuffix('S').replace('ROUTINE', 'FUNCTION')}S"]
        case ast.CreateRoutine() | ast.CreateAggregate():
            targets = [(PROC_OID, report.defined, 0)]
        case ast.CreateTrigger() | ast.CreatePolicy() | ast.AlterPolicy():
            assert named is not None
            targets = [_part(catalog, catalog.objects[named[1]], tag.split()[1].lower(), node.name)]
        case ast.CreateView():  # PostgreSQL also alters a replaced view.
            targets = [(CLASS_OID, report.defined, 0)] * (1 + (report.defined in before.objects))
        case RestoreTable():
            targets = [address_of(each) for each in changed if isinstance(each, Table) and address_of(each) in added]
        case ast.CreateExtension() | ast.AlterExtension():
            yield from [Command("CREATE SCHEMA", address_of(each)) for each in changed if isinstance(each, Schema)]
            targets = [address_of(catalog.extensions[node.name])] if changed else []
        case ast.AlterPublication() if node.action != "options":
            targets = [*added]
        # The subject is the first new object. A table's sequences may precede it.
        case _ if tag.startswith(("CREATE", "SELECT")):
            made = [each for each in changed if each.oid not in before.objects and each is not catalog.temporary_schema]
            targets = [
                *map(address_of, [each for each in made if tag != "CREATE TABLE" or isinstance(each, Table)][:1])
            ]
        case _:
            targets = [named]

    commands = [Command(tag, target) for target in targets if target]
    if commands and isinstance(node, ast.CreateTable | ast.AlterTable):
        yield from _with_implied(node, commands[0], before, changed)
    else:
        yield from commands


def _with_implied(
    node: ast.CreateTable | ast.AlterTable, command: Command, before: Catalog, changed: list[CatalogObject]
) -> Iterator[Command]:
    """Yield a command on a table among those for the sequences, indexes and foreign keys that come with it.

    PostgreSQL expands such a statement into several internal ones, and event triggers see each of them. This function
    reproduces their order.
    """

    # Sequences come first, because the columns' defaults refer to them.
    made = [each for each in changed if each.oid not in before.objects]
    sequences = [address_of(each) for each in made if isinstance(each, Sequence)]
    yield from [Command("CREATE SEQUENCE", each) for each in sequences]
    actions = {each.kind for each in node.actions} if isinstance(node, ast.AlterTable) else set()
    if actions & {"alter column type", "set identity", "add identity"}:
        sequences = sequences if "add column" in actions else []
        altered = [each for each in changed if isinstance(each, Sequence) and address_of(each) not in sequences]
        yield from [Command("ALTER SEQUENCE", address_of(each)) for each in altered]

    yield command

    # After CREATE TABLE come the defaults and checks that LIKE copies, then the indexes, then the foreign keys.
    if isinstance(node, ast.CreateTable):
        table = next(each for each in made if isinstance(each, Table))
        own = {each.kind for each in table.constraints if not each.parent}
        copied = {part for each in node.elements if isinstance(each, ast.TableLike) for part in each.including}
        has_defaults = any(each.default and not each.identity for each in table.columns)
        if ("defaults" in copied and has_defaults) or ("constraints" in copied and "c" in own):
            yield command._replace(tag="ALTER TABLE")
        indexes = [each for each in made if isinstance(each, Index) and not each.parent]
        yield from [Command("CREATE INDEX", address_of(each)) for each in indexes]
        if "f" in own:
            yield command._replace(tag="ALTER TABLE")

    # The last step makes the new sequences OWNED BY their columns.
    yield from [Command("ALTER SEQUENCE", each) for each in sequences]


def _named(environment: DdlEnvironment, node: ast.Statement, tag: str) -> Address | None:
    """Return what an ALTER, COMMENT or similar statement names, or None if IF EXISTS skips it."""
    catalog = environment.draft.catalog
    kind: str = getattr(node, "kind", "") or tag.removeprefix("ALTER ").lower()
    parts: list[str] = getattr(node, "names", None) or [getattr(node, "name", "")]

    # Many nodes have a `relation`. The subject is that relation, unless a part of it is renamed.
    if (name := getattr(node, "relation", None)) is not None:
        if (relation := names.find_relation(environment, name)) and isinstance(node, ast.Rename) and kind in _PARTS:
            return _part(catalog, relation, kind, node.object or "")
        return None if relation is None else address_of(relation)

    # These objects are not found by a plain name: they have a number or a signature, or are parts of another object.
    match node:
        case _ if kind == "large object":
            return LARGE_OBJECT_CLASS_OID, names.find_large_object(environment, parts[0]).oid, 0
        case ast.AlterRoutine():
            return PROC_OID, find_function(environment, kind, node.signature).oid, 0
        case ast.Comment(kind="cast") if node.function is not None:
            return address_of(find_owned_cast(environment, node.function))
        case ast.Comment() if node.function is not None:
            return PROC_OID, find_function(environment, kind, node.function).oid, 0
        case ast.Comment() if kind in _PARTS and parts[1:]:
            return _part(catalog, _holder(environment, parts[:-1], kind), kind, parts[-1])
        case ast.AlterDomain(action="rename constraint"):
            kind = "domain constraint"
            return _part(catalog, _holder(environment, parts, kind), kind, node.constraint_name)
        case ast.AlterComposite(actions=[ast.AttributeAction(kind="rename") as action]):
            return _part(catalog, _holder(environment, parts, "column"), "column", action.name)
        case ast.AlterComposite():
            return CLASS_OID, find_relation_oid(parts, environment.context) or 0, 0

    # Any other kind of object has its own lookup.
    implementation = KINDS.get(kind)
    if not isinstance(implementation, RecordKind):
        return None
    try:
        return address_of(implementation.find(environment, parts))
    except SqlError as error:
        if error.sqlstate not in ("42704", "3F000", "0A000"):
            raise
        return None  # If the statement succeeds, it has skipped a missing or built-in object.


def _holder(environment: DdlEnvironment, parts: list[str], kind: str) -> CatalogObject:
    """Return the relation or type with this name, which has a part of this kind."""
    catalog = environment.draft.catalog
    found = catalog.user_type(Types(catalog).lookup(parts, environment.context.search_path) or 0)
    if found and (kind == "domain constraint" or (kind == "column" and isinstance(found, CompositeType))):
        return found
    return names.require_relation(environment, names.relation_name(parts))


def _part(catalog: Catalog, item: CatalogObject, kind: str, name: str) -> Address | None:
    for address, each in identities(catalog, item):
        if each.kind.endswith(kind) and (each.arguments or each.names)[-1] == name:
            return address
    return None


# ── dropped objects ─────────────────────────────────────────────────────────────────────────────────────────────────


def _dropped(catalog: Catalog, gone: dict[Address, Identity], removed: dict[Address, bool]) -> list[Row]:
    """Return the rows of pg_event_trigger_dropped_objects(), with each object before those that depend on it.

    PostgreSQL's order and the column `normal` result from a depth-first walk of pg_depend, so this walks it too.
    """
    dependents: dict[Address, list[Address]] = defaultdict(list)
    owners: dict[Address, Address] = {}
    normal: set[Address] = set()
    depend = registry.find("pg_catalog", "pg_depend")
    assert depend is not None
    for row in depend.rows(plain_context(catalog)):
        user, used = (row[0], row[1], row[2]), (row[3], row[4], row[5] if (row[3], row[4], row[5]) in gone else 0)
        if user in gone and used in gone:
            dependents[used].append(user)
            if row[6] in "ie":
                owners[user] = used
            elif row[6] == "n":
                normal.add(user)
    seen: set[Address] = set()
    order: list[Address] = []

    def visit(address: Address) -> None:
        if (owner := owners.get(address)) and owner not in seen:
            if address in normal:
                normal.add(owner)
            visit(owner)
        if address not in seen:
            seen.add(address)
            for each in sorted(dependents[address], key=lambda each: -_age(catalog, owners.get(each, address), each)):
                visit(each)
            order.append(address)

    original = {address for address, is_named in removed.items() if is_named}
    for address in [*removed, *gone]:
        if address in gone and address not in seen:
            if address not in original:  # DROP has reached it by a way that pg_depend lacks, or it is a named part.
                (normal if address in removed else original).add(address)
            visit(address)
    return [
        (*each, each in original, each in normal, gone[each].schema == "pg_temp", *gone[each]) for each in order[::-1]
    ]


def _age(catalog: Catalog, used: Address, address: Address) -> float:
    """Return a number that orders the dependents of `used` by age, as OIDs do in PostgreSQL. It is a guess."""
    item, relation = catalog.objects.get(address[1]), catalog.objects.get(used[1])
    if address[0] in (ATTRDEF_OID, REWRITE_OID) and isinstance(relation, Table | View):
        return relation.array_type + address[1] / 2**32
    if isinstance(relation, Table) and any(c.oid == address[1] and c.kind == "c" for c in relation.constraints):
        return relation.array_type + 1 + address[1] / 2**32
    if element_of(address[1]) == used[1] and isinstance(relation, EnumType | CompositeType):
        return _age(catalog, used, used) + 0.5
    if isinstance(item, Sequence) and item.owned_by_table:
        return item.owned_by_table - 1 + item.oid / 2**32
    if isinstance(item, EnumType) and item.labels:
        return item.labels[0].oid
    if isinstance(item, CompositeType):
        return item.relation
    return address[1]
