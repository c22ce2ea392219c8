"""What a statement does with each relation that it names, and as which role: PostgreSQL's RTEPermissionInfo.

    binder ──one RequiredRights an occurrence of a relation──▶ BoundStatement.rights ──frontend.access.privileges.refusal──▶ the plan runs, or says 42501

Nothing is judged while a statement is bound: names and types are wrong before rights are missing, and a statement may be
prepared by who may not run it.

**As which role.** `RequiredRights.acting_role` says whose rights count for an occurrence, and whose row security policies: None is the
session's current role, an OID is the owner of the view that the occurrence stands in. `StatementBinding.inside_view` is the one place
that decides it. A view with security_invoker reads as the session's current role, also inside of a view that does not.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, NamedTuple

from frontend.access.acl import HISTORY
from frontend.access.privileges import (
    Principal,
    denied,
    earlier_principal,
    history_denied,
    is_secured,
    object_kind,
    restricted_functions,
)
from frontend.builtin.procs import proc_by_oid
from frontend.errors import SqlError
from storage.catalog.objects import READ_ALL_DATA_ROLE_OID, Catalog, CatalogObject, Sequence, Table, View

if TYPE_CHECKING:
    from frontend.sql.plan.virtual_relations import VirtualRelation

WHOLE_RELATION = 0
"""In place of an attribute number: a system column, which nobody can grant alone."""


class RequiredRights:
    """One occurrence of a relation.

    Attributes:
        relation: as it was when the statement was bound.
        acting_role: OID of the role as which the relation is read and written; None: the session's current role.
        letters: the privileges that are needed: r SELECT, a INSERT, w UPDATE, d DELETE.
        selected, inserted, updated: attribute numbers. Who may not select the whole relation may still select these.
        depth: how many views and subqueries it stands in; refusals name the outermost first.
        written_through: the view that a statement writes, for the relation below it: its owner needs there what the
            statement needs on the view.
    """

    __slots__ = (
        "acting_role", "depth", "inserted", "letters", "relation", "selected", "updated", "written_through",
    )  # fmt: skip

    def __init__(
        self,
        relation: Table | View | Sequence | VirtualRelation,
        acting_role: int | None,
        letters: str,
        depth: int,
        written_through: RequiredRights | None = None,
    ) -> None:
        self.relation = relation
        self.acting_role = acting_role
        self.letters = set(letters)
        self.depth = depth
        self.written_through = written_through
        self.selected: set[int] = set()
        self.inserted: set[int] = set()
        self.updated: set[int] = set()

    def select(self, attribute: int) -> None:
        """The statement reads a column (0 or less: a system column)."""
        self.letters.add("r")
        self.selected.add(max(attribute, WHOLE_RELATION))

    def _needed(self) -> set[str]:
        """Below views that are written, one over the other, it is what the statement needs on the uppermost."""
        return self.letters if self.written_through is None else self.written_through._needed()

    def granted_to(self, principal: Principal) -> bool:
        """Whether a role has all that is needed, on the whole relation or on the columns (PostgreSQL's ExecCheckOneRelPerms)."""
        needed = self._needed()
        relation = self.relation
        now = principal.catalog.objects.get(relation.oid)
        if now is None and isinstance(relation, Table | View | Sequence):
            # Read in the past. Rights are those of now, and whom the others would be taken from, nobody can say any more.
            return principal.owns(relation) or (needed == {"r"} and principal.has_rights_of(READ_ALL_DATA_ROLE_OID))
        if isinstance(now, Table | View | Sequence):
            missing = needed - principal.relation_rights(now)
        else:
            return needed <= principal.builtin_relation_rights(relation.oid)
        if not missing:
            return True
        if isinstance(now, Sequence) or not missing <= {"r", "a", "w"}:
            return False
        columns = {"r": self.selected, "a": self.inserted, "w": self.updated}
        return all(_on_columns(principal, now, letter, columns[letter]) for letter in missing)


def _on_columns(principal: Principal, relation: Table | View, letter: str, numbers: set[int]) -> bool:
    """Whether a privilege is held on each of the columns; where none is named, on any."""
    if not numbers:
        return any(
            letter in principal.column_rights(relation, column.number)
            for column in relation.columns
            if not column.dropped
        )
    return all(
        number <= len(relation.columns) and letter in principal.column_rights(relation, number) for number in numbers
    )


def refusal(asking: Principal, required: Iterable[RequiredRights], functions: frozenset[int]) -> str | None:
    """Why a role may not run a statement; None where it may.

    Args:
        asking: the session's current role.
        required: what the statement does with each relation that it names; views' relations are asked for as their owner.
        functions: pg_proc OIDs of what it calls.
    """
    catalog = asking.catalog
    for one in sorted(required, key=lambda one: one.depth):
        principal = asking if one.acting_role is None else Principal(catalog, one.acting_role)
        if not principal.is_superuser and not one.granted_to(principal):
            return denied(object_kind(one.relation), one.relation.name).message
    if not asking.is_superuser and functions:
        for oid in sorted(functions & restricted_functions(catalog)):
            if "X" not in asking.builtin_rights("function", oid):
                return denied("function", proc_by_oid(oid).name).message
    return None


# ── reading an earlier snapshot ─────────────────────────────────────────────────────────────────────────────────────


class Snapshot(NamedTuple):
    """What a statement reads.

    Attributes:
        catalog: the one that it was bound against.
        is_past: the client chose the moment (AS OF). Otherwise it was the present when the transaction began.
        last_known: finds an object by OID, as it is now or as it was when it was dropped.
    """

    catalog: Catalog
    is_past: bool
    last_known: Callable[[int], CatalogObject | None]


def history_refusal(
    asking: Principal, required: Iterable[RequiredRights], functions: frozenset[int], snapshot: Snapshot
) -> SqlError | None:
    """Return why a role may not run a statement at its snapshot (42501), or None. `refusal` has been checked before."""
    if asking.is_superuser or (not snapshot.is_past and snapshot.catalog.version == asking.catalog.version):
        return None
    may_read = _may_read_past if snapshot.is_past else _may_read_superseded
    for one in sorted(required, key=lambda one: one.depth):
        principal = asking if one.acting_role is None else Principal(asking.catalog, one.acting_role)
        if not principal.is_superuser and not may_read(principal, one, snapshot):
            return history_denied(object_kind(one.relation), one.relation.name)
    if snapshot.is_past and not asking.reads_all_history and earlier_principal(asking, snapshot.catalog) is None:
        names = [proc_by_oid(oid).name for oid in functions]
        if any(name.startswith("pg_get_") or name.endswith("_description") for name in names):
            return history_denied("schema", "pg_catalog")
    return None


def _may_read_past(principal: Principal, one: RequiredRights, snapshot: Snapshot) -> bool:
    then = one.relation
    if not isinstance(then, Table | View):
        return principal.reads_all_history or _was_granted(principal, one, snapshot)
    now = principal.catalog.objects.get(then.oid)
    if not isinstance(now, Table | View):
        return _may_read_dropped(principal, then, snapshot)
    if one.acting_role is None and now.schema != then.schema and "U" not in principal.schema_rights(now.schema):
        return False
    has_history = HISTORY in principal.relation_rights(now)
    if isinstance(then, View) or isinstance(now, View):
        # A view reads its tables as the owner of that time, and what it hides may depend on data that has changed.
        return has_history and (then.owner == now.owner or principal.has_rights_of(then.owner))
    if has_history:
        return not is_secured(now, principal) or _has_history_of_policies(principal, now)
    # Privileges cannot tell whether a policy would still show a row, so row security always takes HISTORY.
    return not (
        is_secured(now, principal)
        or is_secured(then, Principal(snapshot.catalog, principal.role))
        or _reads_dropped_column(one, now)
    ) and _was_granted(principal, one, snapshot)


def _may_read_dropped(principal: Principal, then: Table | View, snapshot: Snapshot) -> bool:
    if principal.reads_all_history and principal.has_rights_of(READ_ALL_DATA_ROLE_OID):
        return True
    return principal.owns(then) and principal.owns(snapshot.last_known(then.oid) or then)


def _has_history_of_policies(principal: Principal, table: Table) -> bool:
    """Subqueries in policies read the past too, where a membership that has since been deleted still exists."""
    read = [principal.catalog.objects.get(oid) for policy in table.policies for oid in policy.depends_on]
    return all(HISTORY in principal.relation_rights(item) for item in read if isinstance(item, Table | View))


def _may_read_superseded(principal: Principal, one: RequiredRights, snapshot: Snapshot) -> bool:
    """A privilege granted after the snapshot must not open a definition that was replaced before the grant."""
    then, now = one.relation, principal.catalog.objects.get(one.relation.oid)
    if isinstance(then, View) and isinstance(now, View):
        is_superseded = then.query != now.query
    elif isinstance(then, Table) and isinstance(now, Table):
        is_superseded = then.storage != now.storage or _reads_dropped_column(one, now)
    else:
        return True
    return not is_superseded or HISTORY in principal.relation_rights(now) or _was_granted(principal, one, snapshot)


def _reads_dropped_column(one: RequiredRights, now: Table) -> bool:
    read = one.selected
    if WHOLE_RELATION in read and isinstance(one.relation, Table):  # ctid is made of the row's key
        read = read.union(one.relation.row_key)
    return any(column.dropped and column.number in read for column in now.columns)


def _was_granted(principal: Principal, one: RequiredRights, snapshot: Snapshot) -> bool:
    earlier, relation = earlier_principal(principal, snapshot.catalog), one.relation
    if earlier is None:
        return False
    if one.acting_role is None and isinstance(relation, Table) and "U" not in earlier.schema_rights(relation.schema):
        return False
    return earlier.is_superuser or one.granted_to(earlier)
