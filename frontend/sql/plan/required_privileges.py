"""The privileges that a statement needs on each relation, and the checks for them.

This corresponds to PostgreSQL's RTEPermissionInfo. The binder creates one `RequiredPrivileges` per occurrence of a
relation and stores them in `BoundStatement.required_privileges`. Before the plan runs, `denial_message` checks them,
and a missing privilege results in 42501.

Privileges are not checked during binding, because name and type errors take precedence over permission errors, and
because a role can prepare a statement that it is not allowed to execute.

**Effective role.** `RequiredPrivileges.acting_role` is the role whose privileges and row-level security policies apply
to an occurrence. It is None for the session's current role, or the OID of the owner of the view that contains the
occurrence. Only `StatementBinding.inside_view` decides it. A security_invoker view reads as the session's current role,
even when nested in a view without that option.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Set
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from frontend.access.acl import HISTORY
from frontend.access.memberships import is_superuser
from frontend.access.privileges import (
    Principal,
    denied,
    earlier_principal,
    has_lost_values,
    history_denied,
    is_secured,
    object_kind,
    restricted_functions,
)
from frontend.builtin.effects import first_with_effects
from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import proc_by_oid
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.settings import read_only
from frontend.settings.settings import STATEMENT_AUTHOR
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    READ_ALL_DATA_ROLE_OID,
    CatalogObject,
    Database,
    EnumType,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    View,
    is_temporary,
)
from storage.catalog.partitions import ancestors, subtree
from storage.catalog.type_oids import is_user_type

if TYPE_CHECKING:
    from frontend.sql.plan.virtual_relations import VirtualRelation

WHOLE_RELATION = 0
"""Pseudo attribute number for system columns, which need a privilege on the whole relation."""


class RequiredPrivileges:
    """The privileges needed for one occurrence of a relation in a statement.

    Attributes:
        relation: The relation as it was when the statement was bound.
        acting_role: OID of the role that must have the privileges, or None for the session's current role.
        privilege_codes: The required privileges: r (SELECT), a (INSERT), w (UPDATE), d (DELETE).
        selected, inserted, updated: Attribute numbers of the columns used. Column privileges on these are sufficient
            for a role that lacks the privilege on the whole relation.
        depth: Number of views and subqueries around the occurrence. Errors report the outermost occurrence first.
        written_through: For the base relation of an updatable view, the entry of that view. The view's owner needs the
            same privileges on the base relation as the statement needs on the view.
    """

    __slots__ = (
        "acting_role", "depth", "inserted", "privilege_codes", "relation", "selected", "updated", "written_through",
    )  # fmt: skip

    def __init__(
        self,
        relation: Table | View | Sequence | VirtualRelation,
        acting_role: int | None,
        privilege_codes: str,
        depth: int,
        written_through: RequiredPrivileges | None = None,
    ) -> None:
        self.relation = relation
        self.acting_role = acting_role
        self.privilege_codes = set(privilege_codes)
        self.depth = depth
        self.written_through = written_through
        self.selected: set[int] = set()
        self.inserted: set[int] = set()
        self.updated: set[int] = set()

    def select(self, attribute: int) -> None:
        """Record that the statement reads a column. An `attribute` of 0 or less is a system column."""
        self.privilege_codes.add("r")
        self.selected.add(max(attribute, WHOLE_RELATION))

    def needed(self) -> set[str]:
        """Return the required privilege codes. Under nested updatable views, they are the outermost view's."""
        return self.privilege_codes if self.written_through is None else self.written_through.needed()

    def granted_to(self, principal: Principal) -> bool:
        """Check whether a role has all required privileges, on the whole relation or on the columns used.

        This corresponds to PostgreSQL's ExecCheckOneRelPerms.
        """
        needed = self.needed()
        relation = self.relation
        now = principal.catalog.objects.get(relation.oid)
        if now is None and isinstance(relation, Table | View | Sequence):
            # The relation was dropped after the snapshot. Current privileges apply, and it has no current ACL, so
            # grants to other roles can no longer be verified.
            return principal.owns(relation) or (needed == {"r"} and principal.has_privileges_of(READ_ALL_DATA_ROLE_OID))
        if isinstance(now, Table | View | Sequence):
            missing = needed - principal.relation_privileges(now)
        else:
            return needed <= principal.builtin_relation_privileges(relation.oid)
        if not missing:
            return True
        if isinstance(now, Sequence) or not missing <= {"r", "a", "w"}:
            return False
        columns = {"r": self.selected, "a": self.inserted, "w": self.updated}
        return all(_on_columns(principal, now, letter, columns[letter]) for letter in missing)


def _on_columns(principal: Principal, relation: Table | View, privilege_code: str, numbers: set[int]) -> bool:
    """Check whether a role has a privilege on all columns in `numbers`, or on any column if it is empty."""
    if not numbers:
        return any(
            privilege_code in principal.column_privileges(relation, column.number)
            for column in relation.columns
            if not column.dropped
        )
    return all(
        number <= len(relation.columns) and privilege_code in principal.column_privileges(relation, number)
        for number in numbers
    )


def denial_message(asking: Principal, required: Iterable[RequiredPrivileges], functions: frozenset[int]) -> str | None:
    """Return the "permission denied" message if a role may not run a statement, or None if it may.

    Args:
        asking: The session's current role.
        required: The privileges needed on each relation. Relations inside a view are checked as the view's owner.
        functions: pg_proc OIDs of the functions that the statement calls.
    """
    catalog = asking.catalog
    for one in sorted(required, key=lambda one: one.depth):
        principal = asking if one.acting_role is None else Principal(catalog, one.acting_role)
        if not principal.is_superuser and not one.granted_to(principal):
            return denied(object_kind(one.relation), one.relation.name).message
    error = _function_denial(asking, functions)
    return None if error is None else error.message


def _function_denial(asking: Principal, functions: Set[int]) -> SqlError | None:
    if not asking.is_superuser and functions:
        restricted = restricted_functions(asking.catalog)
        for oid in sorted(functions):
            if (oid in restricted or is_routine(oid)) and not asking.may_execute(oid):
                routine = asking.catalog.objects.get(oid)
                if routine is not None:
                    return denied(object_kind(routine), routine.name)
                return denied("function", f"with OID {oid}" if is_routine(oid) else proc_by_oid(oid).name)
    return None


def check_author(context: Context, required: Iterable[RequiredPrivileges], functions: Set[int]) -> None:
    """Raise 42501 if boreal.statement_author is set, and a statement could do more here than it could for that role.

    It may only read stored relations of which the author may read every row, and call built-in functions that
    neither change the session nor show more to a role with more privileges.
    """
    if not (name := context.get_setting(STATEMENT_AUTHOR)):
        return
    catalog = context.authority
    if (role := catalog.role(name)) is None:
        raise SqlError("42704", f'role "{name}" does not exist')
    author, refused = Principal(catalog, role.oid), []
    for one in required:
        now = catalog.objects.get(one.relation.oid)
        if (
            not isinstance(now, Table | View)
            or one.needed() - {"r"}  # a write could fire a trigger
            or (isinstance(now, Table) and now.row_security)
            or "r" not in author.relation_privileges(now)
            or "U" not in author.schema_privileges(now.schema)
        ):
            refused.append(f"use {object_kind(one.relation)} {one.relation.name}")
    for oid in sorted(functions):
        if is_routine(oid):
            refused.append("call a user-defined function")
        elif (proc := proc_by_oid(oid)).volatility == "v" or proc.name.startswith(("pg_", "sys.", "current_setting")):
            refused.append(f"call {proc.name}()")
    if refused:
        raise SqlError("42501", f'a statement by role "{name}" may not {refused[0]} here')


def check_functions(context: Context, functions: Set[int], role: int | None = None) -> None:
    """Raise 42501 unless a role may call the functions of a stored expression that is not part of a statement's plan.

    In a read-only session, also raise 25006 if one of them has effects.

    Args:
        functions: pg_proc OIDs.
        role: OID of the role, or None for the session's current role.
    """
    if context.is_read_only_session:
        check_author(context, (), functions)
        if function := first_with_effects(functions, is_rollback_only=context.is_rollback_only):
            raise read_only.refused(f"execute {function}")
    if context.reads_history and (error := _old_definition_denial(context.principal, functions, context.catalog)):
        raise error
    if functions.isdisjoint(restricted_functions(context.authority)) and not any(map(is_routine, functions)):
        return
    error = _function_denial(context.principal if role is None else Principal(context.authority, role), functions)
    if error is not None:
        raise error


# ── reading an earlier snapshot ─────────────────────────────────────────────────────────────────────────────────────


class Snapshot(NamedTuple):
    """The snapshot that a statement reads, as needed for privilege checks.

    Attributes:
        catalog: The catalog that the statement was bound against, which has the current routines and views.
        stored: The catalog as it was at the snapshot.
        is_historical: True if the client chose the snapshot with AS OF. Otherwise it was current when the transaction
            began.
        last_known: Looks up an object by OID, and returns its current state or its state when it was dropped.
        is_in_routine: The statement is part of a routine's body.
    """

    catalog: Catalog
    stored: Catalog
    is_historical: bool
    last_known: Callable[[int], CatalogObject | None]
    is_in_routine: bool = False


def history_denial(
    asking: Principal, required: Collection[RequiredPrivileges], functions: frozenset[int], snapshot: Snapshot
) -> SqlError | None:
    """Return the error if a role may not use the old data at `snapshot`, or None if it may.

    That is 42501 for AS OF, and 40001 for data that DDL has removed since an ordinary snapshot. In general the role
    needs the HISTORY privilege, or must already have had access at the snapshot. The caller must have checked the
    current privileges with `denial_message`.
    """
    if not snapshot.is_historical:
        is_current = snapshot.catalog.version == asking.catalog.version
        return None if is_current else _superseded_denial(asking, required, snapshot)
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
        if _has_newer_filter(asking, one, functions, snapshot):
            hint = "Its columns have changed since, and so has a policy or function that may hide its data."
            return SqlError("42501", f"permission denied to read {one.relation.name} at a past snapshot", hint=hint)
    return _old_definition_denial(asking, functions, snapshot.catalog)


def _old_definition_denial(asking: Principal, functions: Set[int], past: Catalog) -> SqlError | None:
    """Return the 42501 error if one of the functions prints definitions from a time when the role had no access."""
    if not asking.reads_all_history and earlier_principal(asking, past) is None:
        names = [proc_by_oid(oid).name for oid in functions if not is_routine(oid)]
        if any(name.startswith("pg_get_") or name.endswith("_description") for name in names):
            return history_denied("schema", "pg_catalog")
    return None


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

    The call is safe if the role could have run the same code at the snapshot, or if nothing but code has changed.
    The check is coarse on purpose, because a body can reach objects in more ways than by their names.
    """
    then, principal = context.catalog, context.principal
    if then is principal.catalog or principal.owns(definer) or context.reads_history:
        return False
    (old_code, old_rest), (code, rest) = then.derived(_code_and_rest), principal.catalog.derived(_code_and_rest)
    if old_rest.items() <= rest.items():
        return False
    earlier = earlier_principal(principal, then)
    return not (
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
    read = [principal.catalog.objects.get(oid) for policy in table.policies for oid in policy.depends_on]
    return all(HISTORY in principal.relation_privileges(item) for item in read if isinstance(item, Table | View))


def _has_moved_away(principal: Principal, one: RequiredPrivileges) -> bool:
    """Check whether a relation has since moved to a schema that the role may not use."""
    then, now = one.relation, principal.catalog.objects.get(one.relation.oid)
    if not (isinstance(then, Table | View | Sequence) and isinstance(now, Table | View | Sequence)):
        return False
    return now.schema != then.schema and "U" not in principal.schema_privileges(now.schema)


def _has_newer_filter(asking: Principal, one: RequiredPrivileges, functions: Set[int], snapshot: Snapshot) -> bool:
    """Check whether AS OF would hide a table's data with a policy or function that was written for other columns."""
    then, now, current = one.relation, asking.catalog.objects.get(one.relation.oid), asking.catalog
    if not (isinstance(then, Table) and isinstance(now, Table)):
        return False
    if not (is_secured(now, asking) or one.acting_role not in (None, asking.role)):
        return False
    routines = snapshot.stored.all_members(Routine) if any(map(is_routine, functions)) else ()
    is_newer = then.policies != now.policies or any(current.objects.get(each.oid, each) != each for each in routines)
    return is_newer and _has_other_names(then, snapshot.stored, current)


def _has_other_names(then: Table, past: Catalog, current: Catalog) -> bool:
    """Check whether a table's columns, attributes or enum labels have changed. Code can see those, as in to_jsonb."""
    old, new = [
        [(c.name, c.type, c.dropped, c.fields) for c in each.columns] for each in (then, current.table(then.oid))
    ]
    types = past.types if any(is_user_type(column.type) for column in then.columns) else ()
    return old != new or any(
        isinstance(each, EnumType)
        and isinstance(now := current.objects.get(each.oid), EnumType)
        and {*each.labels} - {*now.labels}
        for each in types
    )


def _superseded_denial(
    asking: Principal, required: Collection[RequiredPrivileges], snapshot: Snapshot
) -> SqlError | None:
    """Return 40001 if a statement would combine newer protection with tables that DDL has changed since the snapshot.

    No committed state had that combination, so it could reveal data that was hidden both before and after.
    """
    if asking.is_superuser and is_superuser(asking.catalog, asking.session_role):
        return None
    doubtful = {each.oid: each.name for each in _superseded(asking, required, snapshot)}
    old, current = snapshot.stored.objects, asking.catalog.objects
    for oid in (*old, asking.role, asking.session_role) if doubtful else ():  # An importing role can be newer.
        then = old.get(oid)
        now = current.get(oid) or (snapshot.last_known(oid) if oid in doubtful else then)
        if now is not then and _protection(now) != _protection(then):
            message = f'could not serialize access due to a concurrent schema change of "{min(doubtful.values())}"'
            return SqlError("40001", message, hint="Run the transaction again.")
    return None


def _superseded(
    asking: Principal, required: Collection[RequiredPrivileges], snapshot: Snapshot
) -> Iterator[Table | View | Sequence | VirtualRelation]:
    """Yield the relations whose changes since the snapshot could matter to what a statement reveals.

    Once a view, policy, routine or referential action is involved, any change of columns, storage or partitions can.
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
        for oid in {oid for each in (*ancestors(past, table), *subtree(past, table)) for oid in each.referenced_by}:
            if oid not in reached:
                waiting.append(reached.setdefault(oid, past.table(oid)))
    named = [current.objects.get(one.relation.oid) for one in required]
    if snapshot.is_in_routine or any(
        isinstance(each, View) or (isinstance(each, Table) and is_secured(each, asking)) for each in named
    ):
        reached |= {one.relation.oid: one.relation for one in required if isinstance(one.relation, Table)}
    for oid, then in reached.items():
        now = current.objects.get(oid)
        if (
            not isinstance(now, Table)
            or [each.storage for each in subtree(past, then)] != [each.storage for each in subtree(current, now)]
            or _has_other_names(then, past, current)
        ):
            yield then


def _protection(item: CatalogObject | None) -> object:
    """Return the part of an object that can decide what a role sees."""
    if isinstance(item, Role):
        return item.name, item.superuser, item.bypass_rls, item.member_of
    if isinstance(item, Sequence):
        return item.owner, item.schema, item.acl
    if not isinstance(item, Table):
        return replace(item, version=0, comment=None) if isinstance(item, Routine | View | Schema | Database) else None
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
    """Check whether a partition that a table had at the snapshot has been detached, dropped or truncated since."""
    now = {each.oid: each.storage for each in subtree(principal.catalog, principal.catalog.table(then.oid))}
    return any(now.get(each.oid) != each.storage for each in subtree(snapshot.catalog, then)[1:])


def _reads_dropped_column(one: RequiredPrivileges, now: Table) -> bool:
    then, read = one.relation, one.selected
    assert isinstance(then, Table)
    if one.needed() != {"r"}:  # Constraints and their errors see the whole row.
        return has_lost_values(then.columns, now.columns)
    if WHOLE_RELATION in read:  # ctid is derived from the row key
        read = read.union(then.row_key)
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
