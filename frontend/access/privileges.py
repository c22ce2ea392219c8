"""Privilege checks based on ACLs, ownership, and role membership (PostgreSQL manual, section 5.7 and chapter 22).

    Principal(catalog, role) ── has_privileges_of                           membership (see memberships.py)
                             ── owns, require_owner                         ownership
                             ── held                                        privileges that an ACL grants
                             ── relation_privileges, column_privileges, …   the same for catalog objects

All privilege checks go through this module: those of query plans (`refusal`), DDL, functions such as
has_table_privilege, and system catalog rows. Current privileges always apply, even in a transaction that reads
historical data (`Context.authority`). Reading historical data also requires either the HISTORY privilege or the
privileges that were needed at that time (`could_read`).

Privileges are one-letter codes, as in PostgreSQL's aclitem (`frontend.access.acl`). A code followed by `*` is the
grant option for that privilege.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Literal, Protocol

from frontend.access import memberships
from frontend.access.acl import (
    ALL_PRIVILEGES,
    GRANTABLE_PRIVILEGES,
    HISTORY,
    MAINTAIN,
    PUBLIC,
    Access,
    Acl,
    AclKind,
    access_of,
    default_acl,
    options,
    parse_privileges,
)
from frontend.access.memberships import roles_of
from frontend.builtin import catalog_rows
from frontend.builtin.lookup import is_routine
from frontend.errors import SqlError
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    INFORMATION_SCHEMA_OID,
    MAINTAIN_ROLE_OID,
    PG_CATALOG_OID,
    READ_ALL_DATA_ROLE_OID,
    READ_ALL_HISTORY_ROLE_OID,
    SYS_SCHEMA_OID,
    WRITE_ALL_DATA_ROLE_OID,
    AclEntry,
    CatalogObject,
    Column,
    Field,
    Index,
    Relation,
    Role,
    Routine,
    Schema,
    Sequence,
    Table,
    View,
    is_temporary,
)

# ── built-in objects ────────────────────────────────────────────────────────────────────────────────────────────────

BuiltinKind = Literal["relation", "function", "schema", "type"]
_BUILTIN_ACL_KINDS: dict[BuiltinKind, AclKind] = {
    "relation": "table",
    "function": "function",
    "schema": "schema",
    "type": "type",
}
_SYSTEM_SCHEMA_OIDS = (PG_CATALOG_OID, INFORMATION_SCHEMA_OID, SYS_SCHEMA_OID)


class BuiltinRelation(Protocol):
    """A built-in relation, which has no record in the stored catalog."""

    @property
    def oid(self) -> int: ...


@cache
def initial_acls() -> dict[tuple[BuiltinKind, int], Acl]:
    """Return the ACLs that PostgreSQL's initdb sets on built-in objects, by (kind, OID).

    Objects that are not listed have the default ACL of their kind.
    """
    from storage.catalog.bootstrap import bootstrap_catalog

    catalog = bootstrap_catalog()
    found: dict[tuple[BuiltinKind, int], Acl] = {}
    sources: tuple[tuple[BuiltinKind, str, list[tuple[object, ...]]], ...] = (
        ("relation", "pg_class", catalog_rows.system_class_rows()),
        ("function", "pg_proc", catalog_rows.builtin_rows("pg_proc")),
    )
    for kind, name, rows in sources:
        columns = [column.name for column in catalog_rows.catalog_relations()[name].columns]
        place = columns.index("relacl" if kind == "relation" else "proacl")
        for row in rows:
            texts, oid = row[place], row[0]
            if isinstance(texts, list) and isinstance(oid, int):
                found[kind, oid] = tuple([_entry(catalog, text) for text in texts])
    public_usage = ((BOOTSTRAP_ROLE_OID, BOOTSTRAP_ROLE_OID, "UC"), (PUBLIC, BOOTSTRAP_ROLE_OID, "U"))
    found.update({("schema", oid): public_usage for oid in _SYSTEM_SCHEMA_OIDS})
    return found


OWN_RELATION_ACL: Acl = (
    (BOOTSTRAP_ROLE_OID, BOOTSTRAP_ROLE_OID, ALL_PRIVILEGES["table"]),
    (PUBLIC, BOOTSTRAP_ROLE_OID, "r"),
)
"""The initial ACL of built-in relations that PostgreSQL does not have, that is, those in the sys schema."""


@cache
def _postgresql_relations() -> frozenset[int]:
    return frozenset([row[0] for row in catalog_rows.system_class_rows()])


def _entry(catalog: Catalog, text: str) -> AclEntry:
    grantee, _, rest = text.partition("=")
    letters, _, grantor = rest.partition("/")
    to = catalog.role(grantee)
    by = catalog.role(grantor)
    assert by is not None
    assert to is not None or not grantee
    return (PUBLIC if to is None else to.oid, by.oid, letters)


def builtin_access(catalog: Catalog, kind: BuiltinKind, oid: int) -> Access:
    """Return the kind, owner, and ACL of a built-in object: its initial ACL unless GRANT or REVOKE has changed it."""
    acl_kind_ = _BUILTIN_ACL_KINDS[kind]
    for changed in catalog.database.builtin_acls:
        if changed.oid == oid and changed.kind == kind:
            return Access(acl_kind_, BOOTSTRAP_ROLE_OID, changed.acl)
    first = initial_acls().get((kind, oid))
    if kind == "relation" and oid not in _postgresql_relations():
        first = OWN_RELATION_ACL
    return Access(
        acl_kind_, BOOTSTRAP_ROLE_OID, first if first is not None else default_acl(acl_kind_, BOOTSTRAP_ROLE_OID)
    )


@cache
def _first_restricted_functions() -> frozenset[int]:
    return frozenset([oid for kind, oid in initial_acls() if kind == "function"])


def restricted_functions(catalog: Catalog) -> frozenset[int]:
    """Return the OIDs of the built-in functions that have an ACL. PUBLIC may execute all others."""
    changed = [changed.oid for changed in catalog.database.builtin_acls if changed.kind == "function"]
    return _first_restricted_functions().union(changed) if changed else _first_restricted_functions()


# ── principals ──────────────────────────────────────────────────────────────────────────────────────────────────────


class Principal:
    """A role whose privileges are checked against one version of the catalog.

    Attributes:
        role: The role's OID. A role that is not in the catalog has only the privileges of PUBLIC.
        session_role: The OID of the role that acts as `role`, through SET ROLE or a definer; otherwise `role` itself.
    """

    def __init__(self, catalog: Catalog, role: int, session_role: int = 0) -> None:
        self.catalog = catalog
        self.role = role
        self.session_role = session_role or role
        item = catalog.objects.get(role)
        self.is_superuser = isinstance(item, Role) and item.superuser
        self._inherited_roles: frozenset[int] | None = None
        self._may_grow_journal: bool | None = None
        self._sequences: dict[tuple[int, str], bool] = {}

    # ── membership ─────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def inherited_roles(self) -> frozenset[int]:
        """Return this role and all roles whose privileges it inherits. Superuser status adds no roles."""
        if self._inherited_roles is None:
            self._inherited_roles = memberships.roles_of(self.catalog, self.role, "inherit")
        return self._inherited_roles

    def has_privileges_of(self, role: int) -> bool:
        """Check whether this principal has all privileges of `role`."""
        return role == self.role or self.is_superuser or role in self.inherited_roles

    # ── ACLs ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def held(self, access: Access) -> frozenset[str]:
        """Return the privilege codes and grant options that the role holds on an object.

        These are the ones that the ACL grants, plus all grant options for the owner. A superuser holds all of them.
        """
        letters = GRANTABLE_PRIVILEGES[access.kind]
        if self.is_superuser:
            return options(letters).union(letters)
        roles = self.inherited_roles
        found: set[str] = set()
        for grantee, _, text in access.acl:
            if grantee == PUBLIC or grantee in roles:
                found |= parse_privileges(text)
        if access.owner in roles:
            found |= options(letters)
        return frozenset(found)

    def _own_record[Item: CatalogObject](self, item: Item) -> Item:
        """Return the object as `catalog` has it, so that a caller with an old snapshot cannot apply an old ACL."""
        found = self.catalog.objects.get(item.oid)
        return found if isinstance(found, type(item)) else item

    def relation_privileges(self, item: Table | View | Sequence) -> frozenset[str]:
        """Return the role's privileges on a relation as a whole."""
        held = self._with_all_data(self.held(access_of(self._own_record(item))))
        if self.owns(item):
            return held | _OF_OWNERS
        if MAINTAIN_ROLE_OID in self.inherited_roles and not isinstance(item, Sequence):
            held |= {MAINTAIN}
        return held | {HISTORY} if self.reads_all_history else held

    @property
    def reads_all_history(self) -> bool:
        """Check whether the role has the HISTORY privilege (reading earlier states of the data) on every relation."""
        return self.has_privileges_of(READ_ALL_HISTORY_ROLE_OID)

    def _with_all_data(self, held: frozenset[str]) -> frozenset[str]:
        """Return `held` plus the privileges that pg_read_all_data and pg_write_all_data give the role."""
        if "r" not in held and self.has_privileges_of(READ_ALL_DATA_ROLE_OID):
            held |= {"r"}
        if not held >= _WRITTEN and self.has_privileges_of(WRITE_ALL_DATA_ROLE_OID):
            held |= _WRITTEN
        return held

    def builtin_relation_privileges(self, oid: int) -> frozenset[str]:
        """Return the role's privileges on a relation in pg_catalog, information_schema, or sys."""
        held = self.held(builtin_access(self.catalog, "relation", oid))
        if "r" not in held and self.has_privileges_of(READ_ALL_DATA_ROLE_OID):
            held |= {"r"}
        return held

    def column_privileges(self, item: Table | View, number: int) -> frozenset[str]:
        """Return the role's column-level privileges on a column, excluding those on the whole relation."""
        item = self._own_record(item)
        if not 0 < number <= len(item.columns):
            return frozenset()
        acl = item.columns[number - 1].acl
        return self.held(Access("column", item.owner, acl or ()))

    def schema_privileges(self, oid: int) -> frozenset[str]:
        """Return the role's privileges on a schema, or an empty set if the schema does not exist."""
        item = self.catalog.objects.get(oid)
        if isinstance(item, Schema):
            if is_temporary(oid):  # The session's own schema: TEMPORARY on the database grants full access.
                return frozenset("UC") if "T" in self.database_privileges() else frozenset("U")
            access = access_of(item)
        elif oid in _SYSTEM_SCHEMA_OIDS:
            access = builtin_access(self.catalog, "schema", oid)
        else:
            return frozenset()
        held = self.held(access)
        if "U" not in held and self.inherited_roles & {READ_ALL_DATA_ROLE_OID, WRITE_ALL_DATA_ROLE_OID}:
            held |= {"U"}
        return held

    def database_privileges(self) -> frozenset[str]:
        """Return the role's privileges on the current database."""
        return self.held(access_of(self.catalog.database))

    def builtin_privileges(self, kind: BuiltinKind, oid: int) -> frozenset[str]:
        """Return the role's privileges on a built-in object."""
        return self.held(builtin_access(self.catalog, kind, oid))

    def function_privileges(self, oid: int) -> frozenset[str]:
        """Return the role's privileges on a function, built in or user-defined. It has none on one that is dropped."""
        routine = self.catalog.objects.get(oid)
        if isinstance(routine, Routine):
            return self.held(access_of(routine))
        return frozenset() if is_routine(oid) and not self.is_superuser else self.builtin_privileges("function", oid)

    def may_execute(self, oid: int) -> bool:
        """Check whether the role may call the function with this pg_proc OID."""
        return "X" in self.function_privileges(oid)

    def type_privileges(self, oid: int) -> frozenset[str]:
        """Return the role's privileges on a type. An array type has the privileges of its element type."""
        made = self.catalog.user_type(oid)
        return self.builtin_privileges("type", oid) if made is None else self.held(access_of(made))

    # ── ownership ──────────────────────────────────────────────────────────────────────────────────────────────────

    def owns(self, item: CatalogObject) -> bool:
        """Check whether the role has the privileges of the object's owner. An index belongs to its table's owner."""
        if isinstance(item, Index):
            item = self.catalog.objects.get(item.table, item)
        return self.has_privileges_of(self._own_record(item).owner)

    def may_maintain(self, item: CatalogObject) -> bool:
        """Check whether the role owns the object, or has MAINTAIN on it. For an index, its table counts."""
        if isinstance(item, Index):
            item = self.catalog.objects.get(item.table, item)
        return MAINTAIN in self.relation_privileges(item) if isinstance(item, Table | View) else self.owns(item)

    def require_maintain(self, item: CatalogObject) -> None:
        """Raise 42501 unless `may_maintain` holds, with the message of PostgreSQL 16."""
        if not self.may_maintain(item):
            raise not_owner(object_kind(item), item.name)

    def require_owner(self, item: CatalogObject) -> None:
        """Raise 42501 unless the role has the privileges of the object's owner."""
        if not self.owns(item):
            raise not_owner(object_kind(item), item.name)

    @property
    def may_grow_journal(self) -> bool:
        """Check whether the role can already cause journal writes by some means.

        This is true for a superuser, a role with REPLICATION, and a role that can write to or create a permanent
        relation in this database.
        """
        if self._may_grow_journal is None:
            role = self.catalog.objects.get(self.role)
            self._may_grow_journal = (
                self.is_superuser
                or (isinstance(role, Role) and role.replication)
                or any(self._may_write(item) for oid, item in self.catalog.objects.items() if not is_temporary(oid))
            )
        return self._may_grow_journal

    def _may_write(self, item: CatalogObject) -> bool:
        if isinstance(item, Schema):
            return "C" in self.schema_privileges(item.oid)
        if not isinstance(item, Table | View):
            return False
        columns = [self.column_privileges(item, column.number) for column in item.columns if column.acl]
        return not _WRITTEN.isdisjoint(self.relation_privileges(item).union(*columns))

    def may_use_sequence(self, oid: int, letters: str) -> bool:
        """Check whether the role has any of these privileges on a sequence. Return True if `oid` is not a sequence.

        The result is cached, because every nextval call checks it.
        """
        found = self._sequences.get((oid, letters))
        if found is None:
            item = self.catalog.objects.get(oid)
            found = not isinstance(item, Sequence) or not self.relation_privileges(item).isdisjoint(letters)
            self._sequences[oid, letters] = found
        return found

    def require_relation(self, item: Relation, letter: str) -> None:
        """Raise 42501 unless the role has this privilege on the whole relation."""
        if isinstance(item, Index) or letter not in self.relation_privileges(item):
            raise denied(object_kind(item), item.name)

    def require_database(self, letter: Literal["C", "T", "c"]) -> None:
        """Raise 42501 unless the role has this privilege on the current database."""
        if letter not in self.database_privileges():
            raise denied("database", self.catalog.database.name)

    def require_schema(self, schema: Schema, letter: Literal["U", "C"]) -> None:
        """Raise 42501 unless the role has this privilege on the schema."""
        if letter not in self.schema_privileges(schema.oid):
            raise denied("schema", schema.name)


_OF_OWNERS = frozenset((MAINTAIN, HISTORY))
_WRITTEN = frozenset("awd")


def is_secured(table: Table, principal: Principal) -> bool:
    """Check whether the table's row security policies apply to the role.

    Superusers and BYPASSRLS roles are exempt, as are owners unless the table has FORCE ROW LEVEL SECURITY.
    """
    if not table.row_security or principal.is_superuser:
        return False
    role = principal.catalog.objects.get(principal.role)
    if isinstance(role, Role) and role.bypass_rls:
        return False
    return table.row_security_forced or not principal.owns(table)


def has_lost_values(then: Iterable[Column | Field], now: Iterable[Column | Field]) -> bool:
    """Check whether a later version of some columns has dropped one of them, or an attribute at any depth."""
    return any(
        not old.dropped and (new.dropped or has_lost_values(old.fields, new.fields))
        for old, new in zip(then, now, strict=False)
    )


def may_reveal_values(principal: Principal, table: Table, columns: Iterable[int]) -> bool:
    """Check whether messages may show the role values from these columns.

    This requires that the role may select the columns and that row security does not apply to it.

    Args:
        columns: Attribute numbers. 0 stands for all columns, or for an expression over them. If there are none, the
            privilege on any column suffices, as for count(*).
    """
    now = principal.catalog.objects.get(table.oid, table)
    if principal.is_superuser or not isinstance(now, Table | View):
        return True
    if isinstance(now, Table) and is_secured(now, principal):
        return False
    if "r" in principal.relation_privileges(now):
        return True
    granted = {column.number for column in now.columns if "r" in principal.column_privileges(now, column.number)}
    return bool(granted) and granted.issuperset(columns)


def has_lost_privileges(now: Principal, earlier: Catalog) -> bool:
    """Check whether a role had an attribute, membership, ownership or privilege in `earlier` that it has lost.

    Objects other than roles do not count if they have been dropped.
    """
    if now.is_superuser or earlier is now.catalog:
        return False
    own, current = roles_of(earlier, now.role) | {PUBLIC}, now.catalog.objects

    def privileges_on(item: CatalogObject | None) -> set[object]:
        if item is None:
            return set()
        if isinstance(item, Role):
            attributes = ("superuser", "create_role", "create_database", "replication", "bypass_rls")
            return {*[name for name in attributes if getattr(item, name)], *item.member_of}
        acls = [(0, access_of(item).acl)]
        if isinstance(item, Table | View):
            acls += [(column.number, column.acl or ()) for column in item.columns]
        entries = [(number, to, text) for number, acl in acls for to, _, text in acl if to in own]
        return {*own & {item.owner}, *[(*key, code) for *key, text in entries for code in parse_privileges(text)]}

    return any(
        privileges_on(item) - privileges_on(current.get(oid))
        for oid, item in earlier.objects.items()
        if (oid in own if isinstance(item, Role) else current.get(oid, item) is not item)
    )


def earlier_principal(principal: Principal, catalog: Catalog) -> Principal | None:
    """Return a principal that checks the same role's privileges against an earlier version of the catalog.

    Return None if the role had no access then: it did not exist, or it lacked the CONNECT privilege. A group that is
    used only through SET ROLE does not need that privilege, but the session's role must have been able to set it.
    """
    if principal.session_role != principal.role:
        session = Principal(principal.catalog, principal.session_role)
        if not session.reads_all_history and not (
            earlier_principal(session, catalog) and memberships.can_set_role(catalog, session.role, principal.role)
        ):
            return None
    then, now = catalog.objects.get(principal.role), principal.catalog.objects.get(principal.role)
    if not (isinstance(then, Role) and isinstance(now, Role)):
        return None
    earlier = Principal(catalog, principal.role)
    needs_connect = then.login or now.login or "c" in principal.database_privileges()
    return None if needs_connect and "c" not in earlier.database_privileges() else earlier


def could_read(principal: Principal, catalog: Catalog, table: Table, columns: Iterable[int]) -> bool:
    """Check whether the role could SELECT these columns (attribute numbers) of all rows under an earlier catalog.

    Args:
        table: The table's record in `catalog`. Columns that were added later are ignored.
    """
    earlier = earlier_principal(principal, catalog)
    if earlier is None or "U" not in earlier.schema_privileges(table.schema):
        return False
    return may_reveal_values(earlier, table, [number for number in columns if number <= len(table.columns)])


def history_denied(kind: str, name: str) -> SqlError:
    """Return the 42501 error for a role that lacks HISTORY, the privilege to read an object's earlier states."""
    hint = (
        "The owner can GRANT HISTORY on a table or view, and on the tables that its policies read. "
        "Members of pg_read_all_history have it on everything."
    )
    return SqlError("42501", f"permission denied to read the history of {kind} {name}", hint=hint)


def readable_columns(principal: Principal, table: int, numbers: Iterable[int]) -> list[int]:
    """Return the columns among `numbers` that the role may read in every row version of a table (OID).

    This requires SELECT and HISTORY (the privilege to read earlier states), and that row security does not apply to the
    role. Only superusers may read a dropped table.
    """
    if principal.is_superuser:
        return list(numbers)
    now = principal.catalog.objects.get(table)
    if not isinstance(now, Table) or is_secured(now, principal) or "U" not in principal.schema_privileges(now.schema):
        return []
    held = principal.relation_privileges(now)
    if HISTORY not in held:
        return []
    if "r" in held:
        return list(numbers)
    return [
        number
        for number in numbers
        if 0 < number <= len(now.columns) and "r" in principal.column_privileges(now, number)
    ]


def object_kind(item: CatalogObject | BuiltinRelation) -> str:
    """Return the object's kind as named in messages: table, view, index, sequence, schema, role, database, or type."""
    if isinstance(item, CatalogObject):
        return item.kind_name
    return "view" if item.oid in catalog_rows.system_view_oids() else "table"


def denied(kind: str, name: str) -> SqlError:
    """Return the 42501 error for a missing privilege on an object."""
    return SqlError("42501", f"permission denied for {kind} {name}")


def restricted(action: str) -> SqlError:
    """Return the 42501 error for an action, such as "execute PREPARE", that `Context.is_restricted` forbids."""
    return SqlError("42501", f"cannot {action} within security-restricted operation")


def not_owner(kind: str, name: str) -> SqlError:
    """Return the 42501 error for an operation that only the object's owner may perform."""
    return SqlError("42501", f"must be owner of {kind} {name}")
