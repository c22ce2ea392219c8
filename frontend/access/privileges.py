"""Who may do what: PostgreSQL's rules over access lists, ownership and membership (its manual, chapters 5.7 and 22).

    Principal(catalog, role) ── has_rights_of                                     membership (the rest is in memberships.py)
                             ── owns, require_owner                               ownership
                             ── held                                              what an access list allows
                             ── relation_rights, column_rights, schema_rights …   the same for objects of the catalog

All who need to know ask here: the plan of a query (`refusal`), DDL, functions like has_table_privilege, and the rows of the
catalogue. Current privileges always apply, also in a transaction that reads in the past (`Context.authority`). Reading
the past takes the HISTORY privilege in addition, or else the privileges of that time (`could_read`).

Privileges are letters, as in PostgreSQL's aclitem (`acl.py`); a letter with `*` is the right to grant it on.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Literal, Protocol

from frontend.access import memberships
from frontend.access.acl import (
    ALL_LETTERS,
    GRANTABLE_LETTERS,
    HISTORY,
    PUBLIC,
    Access,
    Acl,
    AclKind,
    access_of,
    default_acl,
    letters_of,
    options,
)
from frontend.builtin import catalog_rows
from frontend.errors import SqlError
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    INFORMATION_SCHEMA_OID,
    PG_CATALOG_OID,
    READ_ALL_DATA_ROLE_OID,
    READ_ALL_HISTORY_ROLE_OID,
    SYS_SCHEMA_OID,
    WRITE_ALL_DATA_ROLE_OID,
    AclEntry,
    Catalog,
    CatalogObject,
    Index,
    Relation,
    Role,
    Schema,
    Sequence,
    Table,
    UserType,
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
    """A relation that is in no catalog."""

    @property
    def oid(self) -> int: ...


@cache
def first_acls() -> dict[tuple[BuiltinKind, int], Acl]:
    """The access lists that PostgreSQL's initdb gives to built-in objects; those without have the default of their kind."""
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
    everybody = ((BOOTSTRAP_ROLE_OID, BOOTSTRAP_ROLE_OID, "UC"), (PUBLIC, BOOTSTRAP_ROLE_OID, "U"))
    found.update({("schema", oid): everybody for oid in _SYSTEM_SCHEMA_OIDS})
    return found


OWN_RELATION_ACL: Acl = (
    (BOOTSTRAP_ROLE_OID, BOOTSTRAP_ROLE_OID, ALL_LETTERS["table"]),
    (PUBLIC, BOOTSTRAP_ROLE_OID, "r"),
)
"""Of the relations that PostgreSQL does not have: all that is in sys."""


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
    """What decides about a built-in object: its first access list, or the one that GRANT and REVOKE have made of it."""
    acl_kind_ = _BUILTIN_ACL_KINDS[kind]
    for changed in catalog.database.builtin_acls:
        if changed.oid == oid and changed.kind == kind:
            return Access(acl_kind_, BOOTSTRAP_ROLE_OID, changed.acl)
    first = first_acls().get((kind, oid))
    if kind == "relation" and oid not in _postgresql_relations():
        first = OWN_RELATION_ACL
    return Access(
        acl_kind_, BOOTSTRAP_ROLE_OID, first if first is not None else default_acl(acl_kind_, BOOTSTRAP_ROLE_OID)
    )


@cache
def _first_restricted_functions() -> frozenset[int]:
    return frozenset([oid for kind, oid in first_acls() if kind == "function"])


def restricted_functions(catalog: Catalog) -> frozenset[int]:
    """The functions with an access list: all others are everybody's."""
    changed = [changed.oid for changed in catalog.database.builtin_acls if changed.kind == "function"]
    return _first_restricted_functions().union(changed) if changed else _first_restricted_functions()


# ── who asks ────────────────────────────────────────────────────────────────────────────────────────────────────────


class Principal:
    """A role as the one who asks, over one catalog.

    Attributes:
        role: its OID. A role that is not in the catalog (any more) has what everybody has, and nothing else.
    """

    __slots__ = ("_may_grow_journal", "_sequences", "_with_rights", "catalog", "is_superuser", "role")

    def __init__(self, catalog: Catalog, role: int) -> None:
        self.catalog = catalog
        self.role = role
        item = catalog.objects.get(role)
        self.is_superuser = isinstance(item, Role) and item.superuser
        self._with_rights: frozenset[int] | None = None
        self._may_grow_journal: bool | None = None
        self._sequences: dict[tuple[int, str], bool] = {}

    # ── membership ─────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def roles_with_rights(self) -> frozenset[int]:
        """The role itself and all whose rights it has without SET ROLE; a superuser's own memberships only."""
        if self._with_rights is None:
            self._with_rights = memberships.roles_of(self.catalog, self.role, "inherit")
        return self._with_rights

    def has_rights_of(self, role: int) -> bool:
        """Whether whatever this role may do, the asking one may do, too."""
        return role == self.role or self.is_superuser or role in self.roles_with_rights

    # ── access lists ───────────────────────────────────────────────────────────────────────────────────────────────

    def held(self, access: Access) -> frozenset[str]:
        """The privileges on an object: by its access list, and all grant options for its owner."""
        letters = GRANTABLE_LETTERS[access.kind]
        if self.is_superuser:
            return options(letters).union(letters)
        roles = self.roles_with_rights
        found: set[str] = set()
        for grantee, _, text in access.acl:
            if grantee == PUBLIC or grantee in roles:
                found |= letters_of(text)
        if access.owner in roles:
            found |= options(letters)
        return frozenset(found)

    def relation_rights(self, item: Table | View | Sequence) -> frozenset[str]:
        """The privileges on a whole relation."""
        held = self._with_all_data(self.held(access_of(item)))
        return held | {HISTORY} if self.owns(item) or self.reads_all_history else held

    @property
    def reads_all_history(self) -> bool:
        """Whether the role has HISTORY on every relation."""
        return self.has_rights_of(READ_ALL_HISTORY_ROLE_OID)

    def _with_all_data(self, held: frozenset[str]) -> frozenset[str]:
        """With what pg_read_all_data and pg_write_all_data give on any relation."""
        if "r" not in held and self.has_rights_of(READ_ALL_DATA_ROLE_OID):
            held |= {"r"}
        if not held >= _WRITTEN and self.has_rights_of(WRITE_ALL_DATA_ROLE_OID):
            held |= _WRITTEN
        return held

    def builtin_relation_rights(self, oid: int) -> frozenset[str]:
        """The privileges on a relation of pg_catalog, information_schema or sys."""
        held = self.held(builtin_access(self.catalog, "relation", oid))
        if "r" not in held and self.has_rights_of(READ_ALL_DATA_ROLE_OID):
            held |= {"r"}
        return held

    def column_rights(self, item: Table | View, number: int) -> frozenset[str]:
        """The privileges on one column alone; those on the whole relation are not among them."""
        if number <= 0:
            return frozenset()
        acl = item.columns[number - 1].acl
        return self.held(Access("column", item.owner, acl or ()))

    def schema_rights(self, oid: int) -> frozenset[str]:
        """The privileges on a schema; none on one that does not exist."""
        item = self.catalog.objects.get(oid)
        if isinstance(item, Schema):
            if is_temporary(oid):  # the session's own: who may make temporary objects may do everything there
                return frozenset("UC") if "T" in self.database_rights() else frozenset("U")
            access = access_of(item)
        elif oid in _SYSTEM_SCHEMA_OIDS:
            access = builtin_access(self.catalog, "schema", oid)
        else:
            return frozenset()
        held = self.held(access)
        if "U" not in held and self.roles_with_rights & {READ_ALL_DATA_ROLE_OID, WRITE_ALL_DATA_ROLE_OID}:
            held |= {"U"}
        return held

    def database_rights(self) -> frozenset[str]:
        """The privileges on the database."""
        return self.held(access_of(self.catalog.database))

    def builtin_rights(self, kind: BuiltinKind, oid: int) -> frozenset[str]:
        """The privileges on a built-in object."""
        return self.held(builtin_access(self.catalog, kind, oid))

    def type_rights(self, oid: int) -> frozenset[str]:
        """The privileges on a type; an array type has its elements'."""
        made = self.catalog.user_type(oid)
        return self.builtin_rights("type", oid) if made is None else self.held(access_of(made))

    # ── ownership ──────────────────────────────────────────────────────────────────────────────────────────────────

    def owns(self, item: CatalogObject) -> bool:
        """Whether it may do what only the owner may. An index belongs to its table's owner."""
        if isinstance(item, Index):
            item = self.catalog.objects.get(item.table, item)
        return self.has_rights_of(item.owner)

    def require_owner(self, item: CatalogObject) -> None:
        """42501 unless it may do what only the owner may."""
        if not self.owns(item):
            raise not_owner(object_kind(item), item.name)

    @property
    def may_grow_journal(self) -> bool:
        """Whether the role has REPLICATION, or can write to or create a permanent relation in this database."""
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
            return "C" in self.schema_rights(item.oid)
        if not isinstance(item, Table | View):
            return False
        columns = [self.column_rights(item, column.number) for column in item.columns if column.acl]
        return not _WRITTEN.isdisjoint(self.relation_rights(item).union(*columns))

    def may_use_sequence(self, oid: int, letters: str) -> bool:
        """Whether it has one of these privileges on a sequence; remembered, since each nextval asks. True for what is none."""
        found = self._sequences.get((oid, letters))
        if found is None:
            item = self.catalog.objects.get(oid)
            found = not isinstance(item, Sequence) or not self.relation_rights(item).isdisjoint(letters)
            self._sequences[oid, letters] = found
        return found

    def require_relation(self, item: Relation, letter: str) -> None:
        """42501 without this privilege on the whole relation."""
        if isinstance(item, Index) or letter not in self.relation_rights(item):
            raise denied(object_kind(item), item.name)

    def require_database(self, letter: Literal["C", "T", "c"]) -> None:
        """42501 without this privilege on the database."""
        if letter not in self.database_rights():
            raise denied("database", self.catalog.database.name)

    def require_schema(self, schema: Schema, letter: Literal["U", "C"]) -> None:
        """42501 without this privilege on a schema."""
        if letter not in self.schema_rights(schema.oid):
            raise denied("schema", schema.name)


_WRITTEN = frozenset("awd")


def is_secured(table: Table, principal: Principal) -> bool:
    """Whether the role meets the table's row security policies: superusers, BYPASSRLS and, without FORCE, owners do not."""
    if not table.row_security or principal.is_superuser:
        return False
    role = principal.catalog.objects.get(principal.role)
    if isinstance(role, Role) and role.bypass_rls:
        return False
    return table.row_security_forced or not principal.owns(table)


def may_tell(principal: Principal, table: Table, columns: Iterable[int]) -> bool:
    """Whether messages may show the role values of these columns (0: of all, and of expressions over them): it may select them, and
    row security hides no rows."""
    now = principal.catalog.objects.get(table.oid, table)
    if principal.is_superuser or not isinstance(now, Table):
        return True
    if is_secured(now, principal):
        return False
    return "r" in principal.relation_rights(now) or all(
        0 < number <= len(now.columns) and "r" in principal.column_rights(now, number) for number in columns
    )


def earlier_principal(principal: Principal, catalog: Catalog) -> Principal | None:
    """Return the same role over an earlier catalog; None if it did not exist then, or has gained CONNECT since."""
    if principal.role not in catalog.objects:
        return None
    earlier = Principal(catalog, principal.role)
    return earlier if "c" in earlier.database_rights() or "c" not in principal.database_rights() else None


def could_read(principal: Principal, catalog: Catalog, table: Table, columns: Iterable[int]) -> bool:
    """Check whether the role could SELECT these columns (attribute numbers) of all rows under an earlier catalog.

    Args:
        table: the record in `catalog`. Columns that were added later are ignored.
    """
    earlier = earlier_principal(principal, catalog)
    if earlier is None or "U" not in earlier.schema_rights(table.schema):
        return False
    return may_tell(earlier, table, [number for number in columns if number <= len(table.columns)])


def history_denied(kind: str, name: str) -> SqlError:
    """Return the error (42501) for a role that lacks the HISTORY privilege."""
    hint = (
        "The owner can GRANT HISTORY on a table or view, and on the tables that its policies read. "
        "Members of pg_read_all_history have it on everything."
    )
    return SqlError("42501", f"permission denied to read the history of {kind} {name}", hint=hint)


def readable_columns(principal: Principal, table: int, numbers: Iterable[int]) -> list[int]:
    """Return those of the columns (attribute numbers) that the role may see in all rows that a table (OID) has ever had.

    This takes HISTORY and SELECT. A dropped table is for superusers only.
    """
    if principal.is_superuser:
        return list(numbers)
    now = principal.catalog.objects.get(table)
    if not isinstance(now, Table) or is_secured(now, principal) or "U" not in principal.schema_rights(now.schema):
        return []
    held = principal.relation_rights(now)
    if HISTORY not in held:
        return []
    if "r" in held:
        return list(numbers)
    return [
        number for number in numbers if 0 < number <= len(now.columns) and "r" in principal.column_rights(now, number)
    ]


def object_kind(item: CatalogObject | BuiltinRelation) -> str:
    """What messages call the object: table, view, index, sequence, schema, role, database, type."""
    if isinstance(item, UserType):
        return "type"
    if isinstance(item, CatalogObject):
        return str(type(item).__struct_config__.tag)
    return "view" if item.oid in catalog_rows.system_view_oids() else "table"


def denied(kind: str, name: str) -> SqlError:
    """42501: a privilege is missing."""
    return SqlError("42501", f"permission denied for {kind} {name}")


def not_owner(kind: str, name: str) -> SqlError:
    """42501: only the owner may."""
    return SqlError("42501", f"must be owner of {kind} {name}")
