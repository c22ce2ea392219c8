"""The schema: what relations, columns, constraints, sequences, views and roles exist at one moment.

A `Catalog` is an immutable snapshot. DDL makes a new one with `replace`-style methods and records which relation OIDs
changed; the records travel in the proposal like any other row (one msgpack record an object, in the reserved catalog
relation, storage id 1), so that `AS OF` sees the schema of its time and a restart loads the catalog with one scan.

    Catalog
      ├─ schemas       oid → Schema
      ├─ relations     oid → Relation: Table | View | Sequence | Index share one OID space and one namespace, like pg_class
      ├─ types         oid → UserType: EnumType | Domain | CompositeType | UserRange | UserMultirange | ExtensionType
      ├─ roles         oid → Role
      ├─ publications  oid → Publication
      ├─ extensions    name → Extension
      └─ databases     oid → Database: its owner, and the rights on all in it that has no record of its own

One `Catalog` is what the sessions of one database see: the roles and databases, which all share, and all that is in theirs. `storage.catalog.databases` has
those of all databases.

Every object carries `version`: the commit timestamp (microseconds) at which it was last changed. A proposal names the
versions of the relations that it used, and adjudication compares them (OC001).

Attribute numbers are never reused, so that a stored row (an array by attribute number) stays readable after DROP COLUMN.
Expressions (defaults, checks, generated columns, index expressions, view queries) are kept as SQL text in PostgreSQL's
canonical form and bound when used.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

import msgspec

from storage.catalog import type_oids

FIRST_USER_OID = 16384
PG_CATALOG_OID = 11
PUBLIC_OID = 2200
INFORMATION_SCHEMA_OID = 13000
SYS_SCHEMA_OID = 13001
BOOTSTRAP_ROLE_OID = 10
DATABASE_OID = 5
"""Of the database `postgres`. It is always there, and has whatever names no other one."""
TEMPLATE1_OID = 1
TEMPLATE0_OID = 4

READ_ALL_SETTINGS_ROLE_OID = 3374
READ_ALL_STATS_ROLE_OID = 3375
SIGNAL_BACKEND_ROLE_OID = 4200
CHECKPOINT_ROLE_OID = 4544
DATABASE_OWNER_ROLE_OID = 6171
READ_ALL_DATA_ROLE_OID = 6181
WRITE_ALL_DATA_ROLE_OID = 6182
READ_ALL_HISTORY_ROLE_OID = 11_001
"""Of pg_read_all_history, which PostgreSQL does not have."""

CATALOG_STORAGE_ID = 1
SEQUENCE_STORAGE_ID = 2
STATISTICS_STORAGE_ID = 3
FIRST_USER_STORAGE_ID = 1000

FIRST_TEMPORARY_OID = 0x70000000
"""OIDs from here on are given to temporary objects, which only their session knows."""


def is_temporary(oid: int) -> bool:
    """Whether the object of this OID is temporary."""
    return oid >= FIRST_TEMPORARY_OID


AclEntry = tuple[int, int, str]
"""(grantee or 0 for PUBLIC, grantor, privilege letters); a letter followed by `*` carries the grant option, as in PostgreSQL's
aclitem text."""


class Record(msgspec.Struct, frozen=True, kw_only=True, tag_field="object"):
    """What every catalog object has. `acl` None: what its kind allows by default."""

    oid: int
    name: str
    version: int = 0
    owner: int = BOOTSTRAP_ROLE_OID
    comment: str | None = None
    acl: tuple[AclEntry, ...] | None = None


class Schema(Record, frozen=True, kw_only=True, tag="schema"):
    """A namespace.

    Attributes:
        database: OID of the one that it is in, and with it all that names the schema.
        is_initial: the database has begun with it.
    """

    database: int = DATABASE_OID
    is_initial: bool = False


class Field(msgspec.Struct, frozen=True, array_like=True):
    """What rows need to know of an attribute of a composite type to read its values; `fields` where it is composite itself."""

    name: str
    type: int
    fields: tuple[Field, ...] = ()
    dropped: bool = False


class Column(msgspec.Struct, frozen=True, kw_only=True):
    """A column of a table or view, or an attribute of a composite type.

    Attributes:
        number: attribute number, from 1; never reused. A stored row holds the value at index number - 1.
        type: OID; typmod as PostgreSQL encodes it, -1 for none.
        default: canonical SQL text of DEFAULT, or of the generation expression where `generated`.
        missing: encoded value (rows.encode of one value) that rows written before ADD COLUMN … DEFAULT read as.
        identity: "a" ALWAYS, "d" BY DEFAULT, "" none; the sequence is owned by the column.
        stored, compressed, options: what STORAGE, COMPRESSION and SET (…) said, only to be shown; "" is the type's own.
        fields: of a composite type, of an array of it or a domain over it; ALTER TYPE keeps them up.
    """

    number: int
    name: str
    type: int
    typmod: int = -1
    not_null: bool = False
    default: str | None = None
    generated: bool = False
    identity: Literal["", "a", "d"] = ""
    sequence: int = 0  # OID of the sequence that an identity column owns
    missing: bytes | None = None
    dropped: bool = False
    comment: str | None = None
    collation: int = 0
    statistics_target: int = -1
    acl: tuple[AclEntry, ...] | None = None  # what is granted on this column alone
    stored: str = ""
    compressed: str = ""
    options: dict[str, str] = {}
    fields: tuple[Field, ...] = ()


IndexMethod = Literal["btree", "hash", "gin"]


class KeyPart(msgspec.Struct, frozen=True, kw_only=True):
    """One part of an index key: a column (number > 0) or an expression (number 0, canonical SQL text).

    Attributes:
        collation: OID of the collation that COLLATE named, where it is not the column's or the type's own; 0: it is.
    """

    number: int
    expression: str | None = None
    type: int = 0
    typmod: int = -1
    descending: bool = False
    nulls_first: bool = False
    operator_class: str | None = None
    collation: int = 0


class Index(Record, frozen=True, kw_only=True, tag="index"):
    """An index of a table.

    Attributes:
        holds_rows: it is the primary key, and the table's rows are stored under it (index id 0).
        primary_beside: it is the primary key, and has entries beside the rows, which were there before it. Earlier releases take it for a unique index.
        table: OID of the table; `schema` as the table's.
        index_id: second part of a view key (u16), unique within the table's storage; 0 is the table's own rows.
        key: parts in order; `include`: attribute numbers stored beside.
        predicate: canonical SQL text of WHERE for a partial index.
        immediate: False for a deferrable unique constraint's: two rows may have the same key until it is checked, so its entries are
            those of an index that is not unique.
        valid: it has the entries of all rows. False while it is built beside writers, and if that has failed.
        method: as USING said. A hash index is a btree that is shown as one.
    """

    schema: int
    table: int
    index_id: int
    key: tuple[KeyPart, ...]
    include: tuple[int, ...] = ()
    unique: bool = False
    nulls_not_distinct: bool = False
    holds_rows: bool = msgspec.field(default=False, name="primary")
    primary_beside: bool = False
    predicate: str | None = None
    valid: bool = True
    constraint: int = 0  # OID of the constraint that owns the index
    options: dict[str, str] = {}
    immediate: bool = True
    method: IndexMethod = "btree"

    @property
    def primary(self) -> bool:
        """Whether it is the primary key's."""
        return self.holds_rows or self.primary_beside

    @property
    def is_kept(self) -> bool:
        """Whether writers keep its entries. They do not, once building it has failed: then it is neither valid nor `immediate`."""
        return self.valid or self.immediate

    @property
    def exclusive(self) -> bool:
        """Whether a key (without NULLs that are distinct) has one entry at most, at any time."""
        return self.unique and self.immediate


class Constraint(msgspec.Struct, frozen=True, kw_only=True):
    """A table constraint. kind: p primary key, u unique, c check, f foreign key, n not null is on the column."""

    oid: int
    name: str
    kind: Literal["p", "u", "c", "f"]
    columns: tuple[int, ...] = ()
    expression: str | None = None
    index: int = 0  # OID of the index behind p and u; of the referenced index for f
    foreign_table: int = 0
    foreign_columns: tuple[int, ...] = ()
    on_update: Literal["a", "r", "c", "n", "d"] = "a"
    on_delete: Literal["a", "r", "c", "n", "d"] = "a"
    on_delete_columns: tuple[int, ...] = ()
    match_full: bool = False
    deferrable: bool = False
    initially_deferred: bool = False
    validated: bool = True
    no_inherit: bool = False
    comment: str | None = None


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """A row level security policy of a table.

    Attributes:
        command: the privilege letter of the statement that it is for (r SELECT, a INSERT, w UPDATE, d DELETE); "*": all.
        roles: OIDs of those that it is for; 0 is PUBLIC.
        using, check: canonical SQL text; None where the policy has none.
        depends_on, column_uses: relations and columns that the two read, as a view's; the table itself included.
    """

    oid: int
    name: str
    permissive: bool = True
    command: Literal["*", "r", "a", "w", "d"] = "*"
    roles: tuple[int, ...] = (0,)
    using: str | None = None
    check: str | None = None
    depends_on: tuple[int, ...] = ()
    column_uses: tuple[tuple[int, int], ...] = ()
    comment: str | None = None


class Table(Record, frozen=True, kw_only=True, tag="table"):
    """A table.

    Attributes:
        storage: storage id (u32), first part of every view key of the table and its indexes; a TRUNCATE or rewrite takes
            a new one, so that old snapshots keep reading the old rows.
        generation: differs where the rows in a new storage are others than before: after TRUNCATE, or where a transaction has changed rows and
            rewritten the table. Where only `storage` differs, they are the same rows in another form.
        row_key: attribute numbers of the primary key in key order, if rows are stored under it; empty: rows are keyed by a hidden 64-bit row id that
            is unique and time-ordered (taken from the transaction id and a counter).
        type: OID of the row type; array_type: of its array.
        indexes: OIDs of all indexes, the primary key's included; constraints ordered by name.
        referenced_by: OIDs of tables whose foreign keys point here.
        policies: by name; asked where `row_security` is on, of the owner too where it is forced.
        clustered_on: as ALTER TABLE said, only to be shown.
        replica_identity: what tells followers of changes which row was changed, as pg_class.relreplident: d the primary key, n nothing,
            f the whole row, i the key of `replica_index`, which may have been dropped since.
        unlogged: as CREATE and ALTER TABLE said, only to be shown.
        on_commit: what the end of a transaction does to a temporary table.
    """

    schema: int
    storage: int
    columns: tuple[Column, ...]
    row_key: tuple[int, ...] = ()
    type: int = 0
    array_type: int = 0
    indexes: tuple[int, ...] = ()
    constraints: tuple[Constraint, ...] = ()
    referenced_by: tuple[int, ...] = ()
    options: dict[str, str] = {}
    next_index_id: int = 1
    row_security: bool = False
    row_security_forced: bool = False
    policies: tuple[Policy, ...] = ()
    clustered_on: int = 0
    replica_identity: str = "d"
    replica_index: int = 0
    generation: int = 0
    unlogged: bool = False
    on_commit: Literal["", "delete rows", "drop"] = ""

    @property
    def primary_key(self) -> Constraint | None:
        """The constraint, if there is one."""
        return next((constraint for constraint in self.constraints if constraint.kind == "p"), None)

    @property
    def key_columns(self) -> tuple[int, ...]:
        """Attribute numbers of the primary key in key order, wherever the rows are; empty where there is none."""
        key = self.primary_key
        return self.row_key if key is None else key.columns


class View(Record, frozen=True, kw_only=True, tag="view"):
    """A view: `query` is canonical SQL text with every name schema-qualified as needed."""

    schema: int
    columns: tuple[Column, ...]
    query: str
    type: int = 0
    array_type: int = 0
    check_option: Literal["", "local", "cascaded"] = ""
    depends_on: tuple[int, ...] = ()
    column_uses: tuple[tuple[int, int], ...] = ()  # (relation OID, attribute number) of the columns its query reads
    grouped_keys: tuple[int, ...] = ()  # OIDs of the primary keys that let it select what it does not group by
    options: dict[str, str] = {}


class MaterializedView(Table, frozen=True, kw_only=True, tag="materialized view"):
    """A table that holds the rows of a query, as they were at the last REFRESH.

    Attributes:
        query, depends_on, column_uses, grouped_keys: as a view's.
        populated: it has been filled; as long as it has not, nobody can read it.
    """

    query: str
    depends_on: tuple[int, ...] = ()
    column_uses: tuple[tuple[int, int], ...] = ()
    grouped_keys: tuple[int, ...] = ()
    populated: bool = True


AnyView = View | MaterializedView
"""What has a stored query."""


class Sequence(Record, frozen=True, kw_only=True, tag="sequence"):
    """A sequence's definition; its state is a row of SEQUENCE_STORAGE_ID keyed by OID and generation.

    Attributes:
        unlogged: as CREATE and ALTER SEQUENCE said, only to be shown.
        generation: a number that each ALTER SEQUENCE and RESTART takes anew, and with it a new, empty state row.
        first: what the first nextval of this generation gives; None: `start`. With `first_is_called` it was given
            already, and the one after it comes.
    """

    schema: int
    type: int
    start: int = 1
    increment: int = 1
    minimum: int = 1
    maximum: int = 2**63 - 1
    cache: int = 1
    cycle: bool = False
    owned_by_table: int = 0
    owned_by_column: int = 0
    generation: int = 0
    first: int | None = None
    first_is_called: bool = False
    unlogged: bool = False


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """One GRANT of a role to another one; the member's record has it. The same role may be granted by several grantors.

    Attributes:
        role: OID of the role that was granted.
        admin: the member may grant it on.
        inherit: the member has its rights without SET ROLE.
        settable: the member may SET ROLE to it.
        grantor: OID of the role that granted it.
    """

    role: int
    admin: bool = False
    inherit: bool = True
    settable: bool = True
    grantor: int = BOOTSTRAP_ROLE_OID


class Role(Record, frozen=True, kw_only=True, tag="role"):
    """A role; `password` is a SCRAM-SHA-256 verifier in PostgreSQL's form."""

    superuser: bool = False
    inherit: bool = True
    create_role: bool = False
    create_database: bool = False
    login: bool = False
    replication: bool = False
    bypass_rls: bool = False
    connection_limit: int = -1
    password: str | None = None
    valid_until: str | None = None
    member_of: tuple[Membership, ...] = ()
    settings: dict[str, str] = {}  # what its sessions begin with
    database_settings: dict[str, str] = {}  # ALTER ROLE … IN DATABASE postgres: these go first
    other_settings: dict[int, dict[str, str]] = {}  # the same for other databases, by OID

    def settings_in(self, database: int) -> dict[str, str]:
        """What its sessions in a database begin with, before `settings`."""
        return self.database_settings if database == DATABASE_OID else self.other_settings.get(database, {})

    def with_settings_in(self, database: int, settings: dict[str, str]) -> Role:
        """The role with others there."""
        if database == DATABASE_OID:
            return msgspec.structs.replace(self, database_settings=settings)
        others = {oid: kept for oid, kept in self.other_settings.items() if oid != database}
        return msgspec.structs.replace(self, other_settings={**others, database: settings} if settings else others)


class BuiltinAcl(msgspec.Struct, frozen=True, array_like=True):
    """The access list of a built-in object, which has no record of its own, once GRANT or REVOKE has changed it.

    Attributes:
        kind: relation, function, schema or type; with `oid` it names the object.
    """

    kind: Literal["relation", "function", "schema", "type"]
    oid: int
    acl: tuple[AclEntry, ...]


class DefaultAcl(msgspec.Struct, frozen=True, array_like=True):
    """ALTER DEFAULT PRIVILEGES: what objects that a role makes from now on allow.

    Attributes:
        role: who makes them.
        schema: where; 0: in any schema. A list for any schema replaces the kind's default, one for a schema adds to it.
        kind: as pg_default_acl.defaclobjtype: r tables and views, S sequences, f functions, T types, n schemas.
    """

    role: int
    schema: int
    kind: Literal["r", "S", "f", "T", "n"]
    acl: tuple[AclEntry, ...]


class Database(Record, frozen=True, kw_only=True, tag="database"):
    """A database, and the rights on what is in it without a record of its own.

    Attributes:
        connection_limit: sessions on each node, -1 for any number; superusers come in all the same.
        allows_connections, is_template: as CREATE and ALTER DATABASE said.
        settings: what all sessions begin with.
        default_settings: the same in all databases (ALTER ROLE ALL), behind everybody's own; `postgres` has it.
    """

    connection_limit: int = -1
    allows_connections: bool = True
    is_template: bool = False
    settings: dict[str, str] = {}
    default_settings: dict[str, str] = {}

    builtin_acls: tuple[BuiltinAcl, ...] = ()
    default_acls: tuple[DefaultAcl, ...] = ()


class PublishedRelation(msgspec.Struct, frozen=True, kw_only=True):
    """A table that a publication names.

    Attributes:
        oid: of this entry (pg_publication_rel).
        columns: attribute numbers of its column list, ascending; None: all columns, those that are added later included.
        filter: canonical SQL text of WHERE over a row of the table; None: every row.
    """

    oid: int
    table: int
    columns: tuple[int, ...] | None = None
    filter: str | None = None


class PublishedSchema(msgspec.Struct, frozen=True, kw_only=True):
    """A schema all of whose tables are published; `oid` is of this entry (pg_publication_namespace)."""

    oid: int
    schema: int


class Publication(Record, frozen=True, kw_only=True, tag="publication"):
    """What followers of the journal may ask for by one name: tables, and which of their changes.

    Attributes:
        all_tables: every table, those that are made later included; `tables` and `schemas` are empty then.
        via_root: as the statement said, only to be shown: no table is a partition.
        tables, schemas: in the order in which they were added.
        database: OID of the one that it is in.
    """

    database: int = DATABASE_OID
    all_tables: bool = False
    inserts: bool = True
    updates: bool = True
    deletes: bool = True
    truncates: bool = True
    via_root: bool = False
    tables: tuple[PublishedRelation, ...] = ()
    schemas: tuple[PublishedSchema, ...] = ()


class EnumLabel(msgspec.Struct, frozen=True, array_like=True):
    """A value of an enum.

    Attributes:
        oid: of its row in pg_enum.
        key: what rows hold for it; the order of keys is the order of values. It stays when the label gets another name.
        order: pg_enum.enumsortorder, only to be shown.
    """

    oid: int
    name: str
    key: str
    order: float


class EnumType(Record, frozen=True, kw_only=True, tag="enum"):
    """An enum; its `oid` is the type's (`storage/catalog/type_oids.py`). `labels` are in order."""

    schema: int
    labels: tuple[EnumLabel, ...] = ()


class Domain(Record, frozen=True, kw_only=True, tag="domain"):
    """A domain: the values of another type that satisfy conditions.

    Attributes:
        type: OID of what it is over, which may be a domain itself; it never changes. typmod, collation: with it.
        default: canonical SQL text, for columns that have no default of their own.
        constraints: checks over VALUE, ordered by name.
    """

    schema: int
    type: int
    typmod: int = -1
    collation: int = 0
    not_null: bool = False
    default: str | None = None
    constraints: tuple[Constraint, ...] = ()


class CompositeType(Record, frozen=True, kw_only=True, tag="composite"):
    """A composite type.

    Attributes:
        relation: OID of its row of pg_class.
        attributes: as a table's columns, which is what a stored value's fields are numbered by.
    """

    schema: int
    relation: int
    attributes: tuple[Column, ...] = ()


class UserRange(Record, frozen=True, kw_only=True, tag="range"):
    """A range type.

    Attributes:
        subtype: OID of what its bounds are. collation: with it.
        multirange: OID of the type of multiranges over it, which has a record of its own.
        operator_class: OID of the one that orders its bounds. difference: of the function of SUBTYPE_DIFF, only to be shown; 0 without one.
    """

    schema: int
    subtype: int
    multirange: int
    operator_class: int
    collation: int = 0
    difference: int = 0


class UserMultirange(Record, frozen=True, kw_only=True, tag="multirange"):
    """The type of multiranges over a range type; the two go together."""

    schema: int
    range: int


class ExtensionType(Record, frozen=True, kw_only=True, tag="extension type"):
    """A type that an extension brings, and that goes with it. What it is tells its OID, which is the same in every database.

    Attributes:
        extension: its name.
    """

    schema: int
    extension: str


UserType = EnumType | Domain | CompositeType | UserRange | UserMultirange | ExtensionType
"""The types that users make, or get with an extension. The array type over one has no record: `type_forms.array_of` tells its OID."""


class Extension(Record, frozen=True, kw_only=True, tag="extension"):
    """An extension that CREATE EXTENSION has installed. What it brings is the same in every database (`frontend.builtin.extensions`), and is found
    in `schema`.

    Attributes:
        release: as CREATE EXTENSION … VERSION and ALTER EXTENSION … UPDATE said.
        database: OID of the one that has it.
        relations: OIDs of the views that came with it.
        types: those that came with it. Their OIDs are the same in every database, so that they cannot have records of their own: a catalog has them all the same
            among its objects (`Catalog.replace`). Extensions of before have them beside, in one database only.
    """

    database: int = DATABASE_OID

    schema: int
    release: str
    relations: tuple[int, ...] = ()
    types: tuple[ExtensionType, ...] = ()


CatalogObject = (
    Schema | Table | MaterializedView | View | Index | Sequence | Role | Database | Publication | UserType | Extension
)
Relation = Table | View | Index | Sequence
_OFTEN_CHANGED = Relation | Schema | Database | None


class Catalog:
    """An immutable set of the catalog objects of one database with the look-ups that name resolution needs.

    `version` is the newest version of any object in it; plan caches key on it. Names are exact (already case-folded).

    Attributes:
        database_oid: of the database.
        temporary_schema: of the session whose catalog this is, once it has one; `pg_temp` finds it, too.
    """

    __slots__ = (
        "_by_name", "_publication_by_name", "_role_by_name", "_row_types", "_schema_by_name", "_type_by_name", "database_oid", "extensions", "objects",
        "temporary_schema", "version",
    )  # fmt: skip

    def __init__(self, objects: dict[int, CatalogObject], version: int, database_oid: int = DATABASE_OID) -> None:
        self.objects = objects
        self.version = version
        self.database_oid = database_oid
        self.temporary_schema: Schema | None = None
        self._schema_by_name: dict[str, Schema] = {}
        self._role_by_name: dict[str, Role] = {}
        self._publication_by_name: dict[str, Publication] = {}
        self._by_name: dict[tuple[int, str], Relation] = {}
        self._type_by_name: dict[tuple[int, str], UserType] = {}
        self._row_types: dict[int, Table | View] | None = None
        self.extensions: dict[str, Extension] = {}
        for item in objects.values():
            if isinstance(item, Schema):
                self._schema_by_name[item.name] = item
                if item.oid >= FIRST_TEMPORARY_OID:
                    self.temporary_schema = self._schema_by_name["pg_temp"] = item
            elif isinstance(item, Role):
                self._role_by_name[item.name] = item
            elif isinstance(item, Publication):
                self._publication_by_name[item.name] = item
            elif isinstance(item, UserType):
                self._type_by_name[item.schema, item.name] = item
            elif isinstance(item, Extension):
                self.extensions[item.name] = item
            elif not isinstance(item, Database):
                self._by_name[item.schema, item.name] = item

    def replace(self, changed: dict[int, CatalogObject | None], version: int) -> Catalog:
        """A new catalog with `changed` objects put in (None: removed), and with the types that extensions among them bring."""
        before = self.objects
        if any(isinstance(item, Extension) for oid, new in changed.items() for item in (before.get(oid), new)):
            changed = self._with_extension_types(changed)
        objects = dict(before)
        for oid, item in changed.items():
            if item is None:
                objects.pop(oid, None)
            else:
                objects[oid] = item
        former = {oid: before.get(oid) for oid in changed}
        if not all(isinstance(item, _OFTEN_CHANGED) for item in (*changed.values(), *former.values())):
            return Catalog(objects, version, self.database_oid)
        # Only these differ: the other look-ups are the same, and copying takes a hundredth of making them.
        new = Catalog.__new__(Catalog)
        for name in Catalog.__slots__:
            setattr(new, name, getattr(self, name))
        new.objects, new.version, new._row_types = objects, version, None
        new._by_name = by_name = dict(self._by_name)
        for old in former.values():
            if isinstance(old, Relation):
                by_name.pop((old.schema, old.name), None)
            elif isinstance(old, Schema):
                new._set_schema(old, None)
        for item in changed.values():
            if isinstance(item, Relation):
                by_name[item.schema, item.name] = item
            elif isinstance(item, Schema):
                new._set_schema(item, item)
        return new

    def _with_extension_types(self, changed: dict[int, CatalogObject | None]) -> dict[int, CatalogObject | None]:
        complete = dict(changed)
        for oid in changed:
            former = self.objects.get(oid)
            if isinstance(former, Extension):
                complete.update(dict.fromkeys([made.oid for made in former.types]))
        for item in changed.values():
            if isinstance(item, Extension):
                complete.update({made.oid: made for made in item.types})
        return complete

    def holder_of(self, oid: int) -> Extension | None:
        """The extension whose record has this type in it; None for all that has a record of its own."""
        if not isinstance(self.objects.get(oid), ExtensionType):
            return None
        return next((item for item in self.extensions.values() if any(made.oid == oid for made in item.types)), None)

    def _set_schema(self, names: Schema, item: Schema | None) -> None:
        """Have the names of a schema find this one, or (None) nothing."""
        by_name = self._schema_by_name = dict(self._schema_by_name)
        for name in (names.name, "pg_temp") if is_temporary(names.oid) else (names.name,):
            if item is None:
                by_name.pop(name, None)
            else:
                by_name[name] = item
        if is_temporary(names.oid):
            self.temporary_schema = item

    def schema(self, name: str) -> Schema | None:
        """The user-visible schema of this name (pg_catalog, information_schema and sys are in `frontend/sql/system_catalog`)."""
        return self._schema_by_name.get(name)

    def relation(self, schema_oid: int, name: str) -> Relation | None:
        """The table, view, index or sequence of this name in this schema."""
        return self._by_name.get((schema_oid, name))

    def named(self, name: str) -> list[Relation | UserType]:
        """Return the relations and types of this name in all schemas, by OID."""
        keys = {(schema.oid, name) for schema in self._schema_by_name.values()}
        found = [item for key in keys for item in (self._by_name.get(key), self._type_by_name.get(key)) if item]
        return sorted(found, key=lambda item: item.oid)

    def type(self, schema_oid: int, name: str) -> UserType | None:
        """The type of this name in this schema, if users made one; row types have the names of their relations."""
        return self._type_by_name.get((schema_oid, name))

    def user_type(self, oid: int) -> UserType | None:
        """The record of a type, or of the elements of an array type; None where users made none of this OID."""
        item = self.objects.get(type_oids.element_of(oid) or oid) if type_oids.is_user_type(oid) else None
        return item if isinstance(item, UserType) else None

    @property
    def types(self) -> Iterable[UserType]:
        """All types that users made."""
        return self._type_by_name.values()

    def relation_of_type(self, oid: int) -> Table | View | None:
        """The relation whose row type this is, or the array type over that."""
        if self._row_types is None:
            found: dict[int, Table | View] = {}
            for item in self._by_name.values():
                if isinstance(item, Table | View) and item.type:
                    found[item.type] = found[item.array_type or item.type] = item
            self._row_types = found
        return self._row_types.get(oid)

    def table(self, oid: int) -> Table:
        """The table with this OID; KeyError where there is none."""
        item = self.objects[oid]
        if not isinstance(item, Table):
            raise KeyError(oid)
        return item

    def index(self, oid: int) -> Index:
        """The index with this OID; KeyError where there is none."""
        item = self.objects[oid]
        if not isinstance(item, Index):
            raise KeyError(oid)
        return item

    def indexes_of(self, table: Table) -> list[Index]:
        """The table's indexes in OID order, the primary key's included."""
        return [self.index(oid) for oid in table.indexes]

    def role(self, name: str) -> Role | None:
        """The role of this name."""
        return self._role_by_name.get(name)

    def publication(self, name: str) -> Publication | None:
        """The publication of this name."""
        return self._publication_by_name.get(name)

    @property
    def publications(self) -> Iterable[Publication]:
        """All publications."""
        return self._publication_by_name.values()

    @property
    def database(self) -> Database:
        """The database that all of this is in."""
        item = self.objects.get(self.database_oid)
        return item if isinstance(item, Database) else _NAMELESS

    @property
    def databases(self) -> Iterable[Database]:
        """All that there are, by OID."""
        found = [item for item in self.objects.values() if isinstance(item, Database)]
        return sorted(found, key=lambda database: database.oid)

    def database_named(self, name: str) -> Database | None:
        """The database of this name."""
        return next((database for database in self.databases if database.name == name), None)


_NAMELESS = Database(oid=DATABASE_OID, name="postgres")
"""Of a catalogue that has no databases, which tests make."""

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[CatalogObject] = msgspec.msgpack.Decoder(CatalogObject)


def encode_object(item: CatalogObject) -> bytes:
    """The record as it is stored in the catalog relation."""
    return _encoder.encode(item)


def decode_object(data: bytes) -> CatalogObject:
    """Inverse of `encode_object`; raises msgspec.ValidationError on a record of another format."""
    return _decoder.decode(data)
