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

from collections.abc import Iterable, Set
from typing import TYPE_CHECKING, Literal

from msgspec import Struct

from frontend.access.privileges import (
    Principal,
    denied,
    earlier_principal,
    history_denied,
    object_kind,
    restricted_functions,
)
from frontend.builtin.effects import first_with_effects
from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import proc_by_oid
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.settings import read_only
from frontend.settings.settings import STATEMENT_AUTHOR, parse_boolean
from storage.catalog.catalog import Catalog
from storage.catalog.objects import READ_ALL_DATA_ROLE_OID, Sequence, Table, View

if TYPE_CHECKING:
    from frontend.sql.plan.virtual_relations import VirtualRelation

WHOLE_RELATION = 0
"""Pseudo attribute number for system columns, which need a privilege on the whole relation."""


class RequiredPrivileges(Struct, eq=False):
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

    relation: Table | View | Sequence | VirtualRelation
    acting_role: int | None
    privilege_codes: set[str]
    depth: int
    written_through: RequiredPrivileges | None = None
    selected: set[int] = set()
    inserted: set[int] = set()
    updated: set[int] = set()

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


def has_option(view: View, name: Literal["security_invoker", "security_barrier"]) -> bool:
    """Check whether a view has the security_invoker or security_barrier option.

    With security_invoker, the view's relations are read as the querying role instead of the owner. With
    security_barrier, the view's own conditions are evaluated before the statement's.
    """
    return parse_boolean(view.options.get(name, "false")) is True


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
        if function := first_with_effects(functions, is_rollback_only=context.tries_changes):
            raise read_only.refused(f"execute {function}")
    if context.reads_history and (error := old_definition_denial(context.principal, functions, context.catalog)):
        raise error
    if functions.isdisjoint(restricted_functions(context.authority)) and not any(map(is_routine, functions)):
        return
    error = _function_denial(context.principal if role is None else Principal(context.authority, role), functions)
    if error is not None:
        raise error


def old_definition_denial(asking: Principal, functions: Set[int], past: Catalog) -> SqlError | None:
    """Return the 42501 error if one of the functions prints definitions from a time when the role had no access."""
    if not asking.reads_all_history and earlier_principal(asking, past) is None:
        names = [proc_by_oid(oid).name for oid in functions if not is_routine(oid)]
        if any(
            name.startswith(("pg_get_", "enum_range", "enum_first", "enum_last")) or name.endswith("_description")
            for name in names
        ):
            return history_denied("schema", "pg_catalog")
    return None
