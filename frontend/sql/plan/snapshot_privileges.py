"""The checks that a statement needs, beyond current privileges, if its snapshot has an older catalog.

Grants, policies, views and routines are always the current ones, while tables and types are those of the snapshot.

- Under AS OF, the role needs HISTORY, or must have had access at that time.
- Under any old snapshot, protection and tables must not both have changed. No committed state had that combination, so
  it could reveal data that was hidden both before and after. The comparisons list what is harmless, so that a new
  property of a table counts as a change.
- Types and text search objects can themselves decide what a policy, view or SECURITY DEFINER routine hides. Those that
  it can reach must not have changed at all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Set
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from frontend.access.acl import HISTORY
from frontend.access.memberships import is_superuser
from frontend.access.privileges import (
    Principal,
    earlier_principal,
    has_lost_values,
    history_denied,
    is_secured,
    object_kind,
)
from frontend.builtin.lookup import column_shapes, is_routine, with_inner_types
from frontend.builtin.procs import proc_by_oid
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.plan.required_privileges import WHOLE_RELATION, RequiredPrivileges, has_option, old_definition_denial
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    READ_ALL_DATA_ROLE_OID,
    CatalogObject,
    CompositeType,
    Database,
    Domain,
    EnumType,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    TextSearchObject,
    UserType,
    View,
    is_temporary,
)
from storage.catalog.partitions import ancestors, with_descendants

if TYPE_CHECKING:
    from frontend.sql.plan.virtual_relations import VirtualRelation


class Snapshot(NamedTuple):
    """The snapshot that a statement reads, as needed for privilege checks.

    Attributes:
        catalog: The catalog that the statement was bound against, which has the current routines and views.
        stored: The catalog as it was at the snapshot.
        is_historical: True if the client chose the snapshot with AS OF. Otherwise it was current when the transaction
            began.
        last_known: Looks up an object by OID, and returns its current state or its state when it was dropped.
        looked_up: The OIDs of the objects and row types that binding has looked up.
        is_in_routine: The statement is part of a routine's body.
    """

    catalog: Catalog
    stored: Catalog
    is_historical: bool
    last_known: Callable[[int], CatalogObject | None]
    looked_up: Collection[int]
    is_in_routine: bool


def history_denial(
    asking: Principal, required: Collection[RequiredPrivileges], functions: frozenset[int], snapshot: Snapshot
) -> SqlError | None:
    """Return the error if a role may not use the old data at `snapshot`, or None if it may.

    That is 42501 for AS OF, and 40001 for tables that DDL has changed since an ordinary snapshot. In general the role
    needs the HISTORY privilege, or must already have had access at the snapshot. The caller must have checked the
    current privileges with `denial_message`.
    """
    if not snapshot.is_historical:
        return _superseded_denial(asking, required, functions, snapshot)
    if asking.is_superuser:
        return None
    required = sorted(required, key=lambda one: one.depth)
    # A temporary view can be newer than the membership that let the session create it in a group's name.
    has_own_view = any(isinstance(one.relation, View) and is_temporary(one.relation.oid) for one in required)
    session_role = asking.session_role if has_own_view else 0
    for one in required:
        principal = asking if one.acting_role is None else Principal(asking.catalog, one.acting_role, session_role)
        if not principal.is_superuser and not _may_read_past(principal, one, snapshot):
            return history_denied(object_kind(one.relation), one.relation.name)
    if _has_newer_filter(asking, required, functions, snapshot):
        past = snapshot.stored
        for changed in _changed([one.relation for one in required], past.objects.values(), past, asking.catalog):
            hint = f'"{changed.name}" has changed since, and so has a policy or function that may hide data.'
            return SqlError("42501", "permission denied to read this data at a past snapshot", hint=hint)
    if any(_has_policies(asking, one) for one in required):
        for changed in _redefined_for(functions, snapshot, asking.catalog):
            hint = f'"{changed.name}" has changed since, and a policy may depend on it.'
            return SqlError("42501", "permission denied to read this data at a past snapshot", hint=hint)
    return old_definition_denial(asking, functions, snapshot.catalog)


def newer_than_snapshot(context: Context, detail: str) -> SqlError:
    """Return the error for a current definition that cannot be applied to the snapshot: 40001, or 42501 under AS OF."""
    if context.reads_history:
        return SqlError("42501", "permission denied to read this data at a past snapshot", detail=detail)
    return SqlError("40001", "could not serialize access due to a concurrent schema change", detail=detail)


def require_definer(context: Context, routine: Routine) -> None:
    """Refuse to run a SECURITY DEFINER routine if the transaction's snapshot would give its caller too much.

    Raises:
        SqlError: 42501 if the routine was dropped, or would read the past for a role that may not.
    """
    then, principal = context.catalog, context.principal
    now = principal.catalog
    if (then is now and not context.reads_history) or principal.owns(routine):
        return
    if routine.oid not in now.objects or (context.reads_history and not principal.reads_all_history):
        raise SqlError("42501", f"permission denied for function {routine.name} at a past snapshot")


def spans_migration(context: Context, definer: Routine) -> bool:
    """Check whether a call of a SECURITY DEFINER routine could combine newer code or grants with superseded objects.

    The call is safe if the role could have run the same code with the same types at the snapshot, or if only code has
    changed. The check is coarse on purpose, because a body can reach objects in more ways than by their names.
    """
    then, principal = context.catalog, context.principal
    if then is principal.catalog or principal.owns(definer) or context.reads_history:
        return False
    (old_code, old_rest), (code, rest) = then.derived(_code_and_rest), principal.catalog.derived(_code_and_rest)
    if old_rest.items() <= rest.items():
        return False
    earlier = earlier_principal(principal, then)
    return any(_redefined(old_rest.values(), principal.catalog)) or not (
        earlier is not None
        and definer.oid in old_code
        and old_code.items() <= code.items()
        and principal.function_privileges(definer.oid) <= earlier.function_privileges(definer.oid)
        and principal.schema_privileges(definer.schema) <= earlier.schema_privileges(definer.schema)
    )


def _code_and_rest(catalog: Catalog) -> tuple[dict[int, CatalogObject], dict[int, CatalogObject]]:
    """Return the routines and views, of which the current definitions apply, and the objects that a snapshot keeps."""
    code: dict[int, CatalogObject] = {
        oid: item for oid, item in catalog.objects.items() if isinstance(item, Routine | View)
    }
    current = Routine | View | Role | Database
    return code, {oid: item for oid, item in catalog.objects.items() if not isinstance(item, current)}


def _may_read_past(principal: Principal, one: RequiredPrivileges, snapshot: Snapshot) -> bool:
    then = one.relation
    if not isinstance(then, Table | View):
        return principal.reads_all_history or _was_granted(principal, one, snapshot)
    now = principal.catalog.objects.get(then.oid)
    if not isinstance(now, Table | View):
        return _may_read_dropped(principal, then, snapshot)
    if _has_moved_away(principal, one):
        return False
    has_history = HISTORY in principal.relation_privileges(now)
    if isinstance(then, View) or isinstance(now, View):
        # A view reads its tables as its owner at the snapshot, and which rows it hides can depend on data that has
        # changed since.
        return has_history and (then.owner == now.owner or principal.has_privileges_of(then.owner))
    if has_history:
        return not is_secured(now, principal) or _has_history_of_policies(principal, now)
    # Privileges do not show whether a policy would still allow a row, so row-level security always needs HISTORY.
    return not (
        is_secured(now, principal)
        or is_secured(then, Principal(snapshot.catalog, principal.role))
        or _reads_dropped_column(one, now)
        or _has_lost_partition(principal, then, snapshot)
        or snapshot.is_in_routine  # A policy may have called it (see `_has_history_of_policies`).
    ) and _was_granted(principal, one, snapshot)


def _may_read_dropped(principal: Principal, then: Table | View, snapshot: Snapshot) -> bool:
    if principal.reads_all_history and principal.has_privileges_of(READ_ALL_DATA_ROLE_OID):
        return True
    return principal.owns(then) and principal.owns(snapshot.last_known(then.oid) or then)


def _has_history_of_policies(principal: Principal, table: Table) -> bool:
    """Check whether a role has HISTORY on every relation that the table's policies read.

    Subqueries in policies also read the old snapshot, in which a since-deleted membership row, for example, still
    exists.
    """
    oids, objects = [oid for policy in table.policies for oid in policy.depends_on], principal.catalog.objects
    for oid in oids:
        if isinstance(view := objects.get(oid), View) and has_option(view, "security_invoker"):
            oids += set(view.depends_on).difference(oids)
    read = map(objects.get, oids)
    return all(HISTORY in principal.relation_privileges(item) for item in read if isinstance(item, Table | View))


def _has_moved_away(principal: Principal, one: RequiredPrivileges) -> bool:
    """Check whether a relation has since moved to a schema that the role may not use."""
    then, now = one.relation, principal.catalog.objects.get(one.relation.oid)
    if not (isinstance(then, Table | View | Sequence) and isinstance(now, Table | View | Sequence)):
        return False
    return now.schema != then.schema and "U" not in principal.schema_privileges(now.schema)


def _has_newer_filter(
    asking: Principal, required: Collection[RequiredPrivileges], functions: Set[int], snapshot: Snapshot
) -> bool:
    """Check whether AS OF would hide data with policies or functions that are newer than the snapshot."""
    is_filtered = snapshot.is_in_routine
    for one in required:
        then, now = one.relation, asking.catalog.objects.get(one.relation.oid)
        if (
            isinstance(then, Table)
            and isinstance(now, Table)
            and (is_secured(now, asking) or one.acting_role not in (None, asking.role))
        ):
            if then.policies != now.policies:
                return True
            is_filtered = True
    runs_code = snapshot.is_in_routine or any(map(is_routine, functions))
    return is_filtered and runs_code and _has_other_routines(snapshot.stored, asking.catalog)


def _has_other_routines(past: Catalog, current: Catalog) -> bool:
    """Check whether a routine has been changed, dropped or overloaded. Bodies find routines by their names."""
    names = {each.name for each in past.all_members(Routine)}
    old, new = [
        {each.oid: _protection(each) for each in catalog.all_members(Routine) if each.name in names}
        for catalog in (past, current)
    ]
    return old != new


def _changed(
    reached: Iterable[object], named: Iterable[CatalogObject], past: Catalog, current: Catalog
) -> Iterator[CatalogObject]:
    """Yield the tables in `reached` whose definitions have changed, and the objects in `named` that have lost a name.

    Code can see the names of objects that it does not read, as in `to_jsonb(ROW(…)::a_type)` or `tableoid::regclass`.
    """
    for then in [each for table in reached if isinstance(table, Table) for each in with_descendants(past, table)]:
        now = current.objects.get(then.oid)
        if (
            not isinstance(now, Table)
            or _structure(then) != _structure(now)
            or _entries(past, then) - _entries(current, now)
        ):
            yield then
    for old in named:
        if (new := current.objects.get(old.oid, old)) is not old and _names(old) - _names(new):
            yield old


def _entries(catalog: Catalog, table: Table) -> set[tuple[int, int]]:
    """Identify the contents of a table's indexes. REINDEX keeps the OID, but can store other results of a function."""
    return {(index.oid, index.index_id) for index in catalog.indexes_of(table)}


def _structure(table: Table) -> Table:
    """Return a table without its `_protection` and its indexes, and without what cannot affect any result."""
    columns = tuple([replace(each, acl=None, comment=None) for each in table.columns])
    return replace(
        table, columns=columns, owner=0, acl=None, row_security=False, row_security_forced=False, policies=(),
        indexes=(), next_index_id=0, referenced_by=(), version=0, comment=None,
    )  # fmt: skip


def _names(item: CatalogObject) -> set[object]:
    if isinstance(item, Role | Routine):  # Their current names apply under every snapshot.
        return set()
    if isinstance(item, EnumType):
        return {item.name, *item.labels}
    if isinstance(item, CompositeType):
        columns = item.attributes
    else:
        columns = item.columns if isinstance(item, Table | View) else ()
    return {item.name, *[(each.number, each.name) for each in columns if not each.dropped]}


def _superseded_denial(
    asking: Principal, required: Collection[RequiredPrivileges], functions: Set[int], snapshot: Snapshot
) -> SqlError | None:
    """Return 40001 if a statement would combine newer protection with tables that have changed since the snapshot."""
    names = []
    if any(one.needed() & {"a", "w"} for one in required):  # COMMIT checks only the domains that a plan converts to.
        names += [each.name for each in _redefined_for(functions, snapshot, asking.catalog) if isinstance(each, Domain)]
    if not (asking.is_superuser and is_superuser(asking.catalog, asking.session_role)):
        doubtful = {each.oid: each.name for each in _superseded(asking, required, snapshot)}
        if doubtful and _has_other_protection(asking, doubtful, snapshot):
            names += doubtful.values()
        if _is_filtered(asking, required):
            names += [each.name for each in _redefined_for(functions, snapshot, asking.catalog)]
    if not names:
        return None
    message = f'could not serialize access due to a concurrent schema change of "{min(names)}"'
    return SqlError("40001", message, hint="Run the transaction again.")


def _has_other_protection(asking: Principal, used: Collection[int], snapshot: Snapshot) -> bool:
    """Check whether any `_protection` has changed. A dropped relation counts only if its OID is in `used`."""
    old, current = snapshot.stored.objects, asking.catalog.objects
    for oid in (*old, asking.role, asking.session_role):  # A role that has imported the snapshot can be newer.
        then = old.get(oid)
        now = current.get(oid) or (snapshot.last_known(oid) if oid in used else then)
        if now is not then and _protection(now) != _protection(then):
            return True
    return _has_other_routines(snapshot.stored, asking.catalog)


def _superseded(
    asking: Principal, required: Collection[RequiredPrivileges], snapshot: Snapshot
) -> Iterator[CatalogObject | VirtualRelation]:
    """Yield the objects whose changes since the snapshot could matter to what a statement reveals.

    A plain read depends only on removed data. With a view, policy, routine or write, any change can matter.
    """
    past, current, session = snapshot.stored, asking.catalog, Principal(asking.catalog, asking.session_role)
    for one in required:
        if _has_moved_away(asking, one) or not all(
            _is_current_or_known(each, one, snapshot) for each in (asking, session)
        ):
            yield one.relation
    reached = {
        one.relation.oid: one.relation
        for one in required
        if isinstance(one.relation, Table) and one.needed() & {"w", "d"}
    }
    waiting = [*reached.values()]
    for table in waiting:
        related = *ancestors(past, table), *with_descendants(past, table)
        for oid in {oid for each in related for oid in each.referenced_by}:
            if oid not in reached:
                waiting.append(reached.setdefault(oid, past.table(oid)))
    runs_current_code = snapshot.is_in_routine or _is_filtered(asking, required)
    for one in required:
        if isinstance(one.relation, Table) and (runs_current_code or "a" in one.needed()):
            reached[one.relation.oid] = one.relation
    if reached:
        named = past.objects.values() if runs_current_code else with_inner_types(past, reached)
        yield from _changed(reached.values(), named, past, current)


def _is_filtered(asking: Principal, required: Collection[RequiredPrivileges]) -> bool:
    return any(isinstance(one.relation, View) or _has_policies(asking, one) for one in required)


def _has_policies(asking: Principal, one: RequiredPrivileges) -> bool:
    now = asking.catalog.objects.get(one.relation.oid, one.relation)
    return isinstance(now, Table) and is_secured(now, Principal(asking.catalog, one.acting_role or asking.role))


def _redefined_for(functions: Set[int], snapshot: Snapshot, current: Catalog) -> Iterator[CatalogObject]:
    """Yield the `_redefined` objects that a statement can reach. That is all of them if it runs code that it has not
    bound, or finds objects while it runs.
    """
    past = snapshot.stored
    if any(map(_finds_names, functions)):
        for oid in past.objects.keys() | current.objects.keys():
            then, now = past.objects.get(oid), current.objects.get(oid)
            if _place(then) != _place(now):
                yield then or current.objects[oid]
    reached = list(with_inner_types(past, snapshot.looked_up))
    if any(map(_finds_objects, functions)) or any(isinstance(each, Domain) and each.constraints for each in reached):
        yield from _redefined(past.objects.values(), current)
        return
    for old in _redefined(reached, current):
        # No row of the snapshot has a newer label, and the input of one fails.
        if not isinstance(old, EnumType) or _names(old) - _names(current.objects.get(old.oid, old)):
            yield old


def _place(item: CatalogObject | None) -> tuple[int, str] | None:
    """Return the schema and name under which a snapshot finds an object. Roles and routines are the current ones."""
    return None if item is None or isinstance(item, Role | Routine) else (getattr(item, "schema", 0), item.name)


def _finds_names(function: int) -> bool:
    return not is_routine(function) and proc_by_oid(function).name.startswith(("has_", "to_reg", "regclass"))


def _finds_objects(function: int) -> bool:
    if is_routine(function):
        return True
    proc = proc_by_oid(function)
    return proc.name.startswith(("pg_input_", "enum_range", "enum_first", "enum_last", "has_")) or any(
        word in proc.source for word in ("ts_", "tsvector", "tsquery")
    )


def _redefined(objects: Iterable[CatalogObject], current: Catalog) -> Iterator[CatalogObject]:
    """Yield the types, row types and text search objects that have changed, and the schemas that have other names."""
    for old in objects:
        if (new := current.objects.get(old.oid)) is old:
            continue
        if isinstance(old, UserType | TextSearchObject):
            if new is None or new != replace(
                old, version=new.version, owner=new.owner, acl=new.acl, comment=new.comment
            ):
                yield old
        elif isinstance(old, Table | View) and isinstance(new, Table | View):
            if set(column_shapes(old)) - set(column_shapes(new)):
                yield old
        elif isinstance(new, Schema) and new.name != old.name:
            yield old


def _protection(item: CatalogObject | None) -> object:
    """Return the part of an object that can decide what a role sees."""
    if isinstance(item, Role):
        return item.name, item.superuser, item.bypass_rls, item.member_of
    if isinstance(item, Sequence):
        return item.owner, item.schema, item.acl
    if isinstance(item, View):  # It keeps the name that it had at the snapshot.
        return replace(item, version=0, comment=None, name="")
    if not isinstance(item, Table):
        return replace(item, version=0, comment=None) if isinstance(item, Routine | Schema | Database) else None
    column_acls = {column.number: column.acl for column in item.columns if column.acl}
    return item.owner, item.schema, item.acl, column_acls, item.row_security, item.row_security_forced, item.policies


def _is_current_or_known(asking: Principal, one: RequiredPrivileges, snapshot: Snapshot) -> bool:
    """Check whether DDL has removed none of the data that a statement uses, or the role may read all of it anyway."""
    then, now = one.relation, asking.catalog.objects.get(one.relation.oid)
    if now is None and isinstance(then, Table | View):
        return _may_read_dropped(asking, then, snapshot)
    if not (isinstance(then, Table) and isinstance(now, Table)):
        return True
    return (
        not (
            then.storage != now.storage
            or _reads_dropped_column(one, now)
            or _has_lost_partition(asking, then, snapshot)
        )
        or HISTORY in asking.relation_privileges(now)
        or (_was_granted(asking, one, snapshot) and not is_secured(then, Principal(snapshot.catalog, asking.role)))
    )


def _has_lost_partition(principal: Principal, then: Table, snapshot: Snapshot) -> bool:
    """Check whether a table's partition or child at the snapshot has been detached, dropped or truncated since."""
    now = {each.oid: each.storage for each in with_descendants(principal.catalog, principal.catalog.table(then.oid))}
    return any(now.get(each.oid) != each.storage for each in with_descendants(snapshot.catalog, then)[1:])


def _reads_dropped_column(one: RequiredPrivileges, now: Table) -> bool:
    then, read = one.relation, one.selected
    assert isinstance(then, Table)
    if one.needed() != {"r"} or WHOLE_RELATION in read:  # Constraints, their errors and ctid see the whole row.
        return has_lost_values(then.columns, now.columns)
    return has_lost_values(*[[each for each in table.columns if each.number in read] for table in (then, now)])


def _was_granted(principal: Principal, one: RequiredPrivileges, snapshot: Snapshot) -> bool:
    """Check whether a statement only reads a relation, and the role had the privileges for that at the snapshot."""
    earlier, relation = earlier_principal(principal, snapshot.catalog), one.relation
    if earlier is None or one.needed() != {"r"}:
        return False
    # A view's owner is not exempt, because a temporary or replaced view can be newer than the snapshot.
    if isinstance(relation, Table | View) and "U" not in earlier.schema_privileges(relation.schema):
        return False
    return earlier.is_superuser or one.granted_to(earlier)
