"""Catalog records: one immutable class for each kind of object, such as a table, view, sequence, type or role.

Each object is stored as one msgpack record. `storage.catalog.catalog.Catalog` holds the objects of one database.

Every object has a `version`: the commit timestamp (microseconds) of its last change. A proposal lists the versions of
the relations that it used, and adjudication compares them (OC001).

Attribute numbers are never reused, so a stored row (an array indexed by attribute number) stays readable after DROP
COLUMN. Expressions (defaults, checks, generated columns, index expressions, view queries) are stored as SQL text in
PostgreSQL's canonical form and bound when used.
"""

from __future__ import annotations

from typing import Literal, NamedTuple, get_args

import msgspec

from storage.catalog.type_oids import CUBE_OID

FIRST_USER_OID = 16384
PG_CATALOG_OID = 11
PUBLIC_OID = 2200
INFORMATION_SCHEMA_OID = 13000
SYS_SCHEMA_OID = 13001
BOOTSTRAP_ROLE_OID = 10
DATABASE_OID = 5
"""OID of the database `postgres`, which always exists. Records that name no other database belong to it."""
TEMPLATE1_OID = 1
TEMPLATE0_OID = 4

READ_ALL_SETTINGS_ROLE_OID = 3374
READ_ALL_STATS_ROLE_OID = 3375
SIGNAL_BACKEND_ROLE_OID = 4200
CHECKPOINT_ROLE_OID = 4544
DATABASE_OWNER_ROLE_OID = 6171
READ_ALL_DATA_ROLE_OID = 6181
WRITE_ALL_DATA_ROLE_OID = 6182
MAINTAIN_ROLE_OID = 6337
READ_ALL_HISTORY_ROLE_OID = 11_001
"""OID of pg_read_all_history, a role that PostgreSQL does not have."""

CATALOG_STORAGE_ID = 1
SEQUENCE_STORAGE_ID = 2
STATISTICS_STORAGE_ID = 3
FIRST_USER_STORAGE_ID = 1000
INDEX_ID_MAX = 0xFFFD
"""Keys have 16 bits for it. An index may also use the next id, and the last one holds temporary statistics."""

FIRST_TEMPORARY_OID = 0x70000000
"""First OID of temporary objects, which are visible only to the session that created them."""


def is_temporary(oid: int) -> bool:
    """Check whether `oid` identifies a temporary object."""
    return oid >= FIRST_TEMPORARY_OID


AclEntry = tuple[int, int, str]
"""One ACL entry: (grantee OID or 0 for PUBLIC, grantor OID, privilege codes).

A code followed by `*` includes the grant option, as in the text form of PostgreSQL's aclitem.
"""


class Record(msgspec.Struct, frozen=True, kw_only=True, tag_field="object"):
    """Fields common to all catalog objects. An `acl` of None means the default privileges for the object type."""

    oid: int
    name: str
    version: int = 0
    owner: int = BOOTSTRAP_ROLE_OID
    comment: str | None = None
    acl: tuple[AclEntry, ...] | None = None

    @property
    def kind_name(self) -> str:
        """Return what messages call this kind of object."""
        return "type" if isinstance(self, UserType) else str(self.__struct_config__.tag)


class Schema(Record, frozen=True, kw_only=True, tag="schema"):
    """A namespace.

    Attributes:
        database: OID of the database that contains the schema, and therefore all objects in the schema.
        is_initial: The schema was created together with the database.
    """

    database: int = DATABASE_OID
    is_initial: bool = False


class Field(msgspec.Struct, frozen=True, array_like=True):
    """The description of a composite type's attribute that is needed to decode stored values.

    `fields` is set if the attribute is itself of a composite type.
    """

    name: str
    type: int
    fields: tuple[Field, ...] = ()
    dropped: bool = False


class Locale(msgspec.Struct, frozen=True, array_like=True):
    """The rules for comparing text and for mapping its case. `frontend.types.collators` implements them.

    Attributes:
        collate, ctype: LC_COLLATE and LC_CTYPE, as an operating system names them.
        icu: An ICU locale. If set, it applies instead of those two.
        rules: Additional ICU collation rules.
        is_deterministic: Only identical texts are equal.
        folding: For citext, the name of the locale that converts values to lowercase before they are compared.
        version: The ICU version that computed the index keys, or "" if the order is that of the bytes.
    """

    collate: str = "C"
    ctype: str = "C"
    icu: str = ""
    rules: str = ""
    is_deterministic: bool = True
    folding: str = ""
    version: str = ""


C_LOCALE = Locale()


class Column(msgspec.Struct, frozen=True, kw_only=True):
    """A column of a table or view, or an attribute of a composite type.

    Attributes:
        number: Attribute number, starting at 1 and never reused. A stored row holds the value at index number - 1.
        type: Type OID.
        typmod: Type modifier as PostgreSQL encodes it, or -1 for none.
        default: Canonical SQL text of DEFAULT, or of the generation expression if `generated`.
        missing: Value of the column in rows written before ADD COLUMN … DEFAULT, encoded by `rows.encode_value`.
        identity: "a" for ALWAYS, "d" for BY DEFAULT, "" for none. The column owns the sequence.
        stored, compressed, options: The STORAGE, COMPRESSION and SET (…) clauses, kept for display only. "" means the
            type's default.
        fields: The attributes of the column's composite type, also for an array of or a domain over such a type. ALTER
            TYPE keeps them current.
        locale: What `collation` means for a table's row keys. None if they hold the value's own bytes.
        is_local: False if an inheritance child has the column only because a parent has it.
        not_null_name, not_null_comment: What the NOT NULL constraint was given, if anything. They have no effect.
        is_virtual: The generated column was declared VIRTUAL. It is computed and stored like any other.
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
    acl: tuple[AclEntry, ...] | None = None  # column-level privileges
    stored: str = ""
    compressed: str = ""
    options: dict[str, str] = {}
    fields: tuple[Field, ...] = ()
    locale: Locale | None = None
    is_local: bool = True
    not_null_name: str | None = None
    not_null_comment: str | None = None
    is_virtual: bool = False


IndexMethod = Literal["btree", "hash", "gin", "gist", "spgist", "hnsw", "ivfflat", "brin", "bloom"]
IndexStructure = Literal["", "inverted", "none"]

SPATIAL_CLASSES = {
    **dict.fromkeys(("point_ops", "quad_point_ops", "kd_point_ops"), 600),
    **dict.fromkeys(("box_ops", "box_inclusion_ops"), 603),
    "poly_ops": 604, "circle_ops": 718, "gist_cube_ops": CUBE_OID,
}  # fmt: skip
"""The operator classes whose keys are bounding boxes (`frontend.sql.executor.spatial`), and the type of each."""


class KeyPart(msgspec.Struct, frozen=True, kw_only=True):
    """One part of an index key: a column (number > 0) or an expression (number 0, canonical SQL text).

    Attributes:
        operator_class: None for the type's default class, unless that is in `SPATIAL_CLASSES`.
        collation: OID of the collation given with COLLATE, or 0 if it is the column's or the type's own.
        locale: The locale by which the keys are ordered. None if they hold the value's own bytes.
        class_options: The (name, value) parameters of the operator class. They have no effect.
        compared_as: In a unique index, the OID of the operator class's type if other values are equal in it than in
            `type`, and otherwise 0. The keys are then those of that type, and queries cannot use them.
    """

    number: int
    expression: str | None = None
    type: int = 0
    typmod: int = -1
    descending: bool = False
    nulls_first: bool = False
    operator_class: str | None = None
    collation: int = 0
    locale: Locale | None = None
    class_options: tuple[tuple[str, str], ...] = ()
    compared_as: int = 0

    @property
    def written_class(self) -> str | None:
        """Return the name of the operator class, or None if it is the default of the type."""
        is_default = self.operator_class in SPATIAL_CLASSES and self.operator_class != "kd_point_ops"
        return None if is_default else self.operator_class


class Index(Record, frozen=True, kw_only=True, tag="index"):
    """An index of a table.

    Attributes:
        holds_rows: The index is a clustered primary key: the table's rows are stored under its keys (index id 0).
        primary_added_later: The index is a primary key that was added to existing rows and has its own entries. Earlier
            releases treat it as a unique index.
        table: OID of the table. `schema` is the table's schema.
        index_id: Second part of a storage key (u16), unique within the table's storage id. 0 denotes the table's rows.
        key: The key parts, in order.
        include: Attribute numbers of the INCLUDE columns.
        predicate: Canonical SQL text of the WHERE clause of a partial index.
        immediate: False for the index of a deferrable unique constraint. Two rows may have the same key until the
            constraint is checked, so the entries have the format of a non-unique index.
        valid: The index has entries for all rows. False during a concurrent build and after a failed one.
        method: The access method given with USING. All but gin are B-trees, unless `structure` says otherwise.
        structure: "inverted" for an index that is stored like a GIN index although its method is another. "none" for
            an index without entries, which only exists in the catalog because no structure would speed its queries up.
        operators: For the index of an exclusion constraint, the operator of each key part.
        parent: OID of the partitioned table's index that this index of a partition is attached to, or 0.
        has_entry_lists: Each row's entries are listed under the next index id (`frontend.sql.executor.entry_lists`).
        temporal_key: "p" or "u" if the exclusion constraint is a PRIMARY KEY or UNIQUE with WITHOUT OVERLAPS. Its last
            key part is then a range or multirange that is never empty, and all others are compared with =.
    """

    schema: int
    table: int
    index_id: int
    key: tuple[KeyPart, ...]
    include: tuple[int, ...] = ()
    unique: bool = False
    nulls_not_distinct: bool = False
    holds_rows: bool = msgspec.field(default=False, name="primary")
    primary_added_later: bool = msgspec.field(default=False, name="primary_beside")  # vocabulary: allow (stored name)
    predicate: str | None = None
    valid: bool = True
    constraint: int = 0  # OID of the constraint that owns the index
    options: dict[str, str] = {}
    immediate: bool = True
    method: IndexMethod = "btree"
    structure: IndexStructure = ""
    operators: tuple[str, ...] = ()
    parent: int = 0
    has_entry_lists: bool = False
    temporal_key: Literal["", "p", "u"] = ""

    @property
    def index_ids(self) -> range:
        """Return the index ids under which the index stores anything."""
        # Earlier builds could commit an empty index whose id does not fit into a key.
        return range(self.index_id, min(self.index_id + 1 + self.has_entry_lists, 1 << 16))

    @property
    def entry_order(self) -> list[int]:
        """Return the places of the key parts in the order in which entries hold them.

        In the index of an exclusion constraint, the parts that are compared with = come first.
        """
        return sorted(range(len(self.key)), key=lambda place: self.operators[place : place + 1] != ("=",))

    @property
    def has_expressions(self) -> bool:
        """Check whether the index has a predicate, or an expression in its key."""
        return self.predicate is not None or any(part.expression is not None for part in self.key)

    @property
    def has_own_equality(self) -> bool:
        """Check whether an operator class makes other keys equal than the = operators of their types do."""
        return any(part.compared_as for part in self.key)

    @property
    def is_searchable(self) -> bool:
        """Check whether the index is a B-tree whose entries are sorted by `key`."""
        return self.is_ordered and (
            not self.operators
            or (
                self.entry_order == [*range(len(self.key))]
                and not any(part.operator_class in SPATIAL_CLASSES for part in self.key)
            )
        )

    @property
    def is_inverted(self) -> bool:
        """Check whether the index has one entry per item of a value, such as an array element."""
        return self.method == "gin" or self.structure == "inverted"

    @property
    def is_ordered(self) -> bool:
        """Check whether the index is a B-tree, with one entry per row."""
        return self.method != "gin" and not self.structure

    @property
    def primary(self) -> bool:
        """Check whether this is the index of the primary key."""
        return self.holds_rows or self.primary_added_later

    @property
    def is_declared_primary(self) -> bool:
        """Check whether the index belongs to a PRIMARY KEY. Unlike `primary`, this includes a temporal one."""
        return self.primary or self.temporal_key == "p"

    @property
    def is_maintained(self) -> bool:
        """Check whether writers maintain the index.

        They stop after a failed build, which leaves the index neither `valid` nor `immediate`.
        """
        return self.valid or self.immediate

    @property
    def exclusive(self) -> bool:
        """Check whether the index is unique at all times, that is, unique and not deferrable.

        Keys that contain NULL may still repeat if the index treats NULLs as distinct.
        """
        return self.unique and self.immediate


class Constraint(msgspec.Struct, frozen=True, kw_only=True):
    """A table constraint.

    `kind` is p (primary key), u (unique), c (check), f (foreign key), x (exclusion) or t (constraint trigger, stored in
    its `Trigger`). The `columns` of a check or exclusion constraint are all those that it reads.

    NOT NULL is stored on the column, unless it is NOT VALID or NO INHERIT. Then it is a check with `is_not_null` set.
    """

    oid: int
    name: str
    kind: Literal["p", "u", "c", "f", "x", "t"]
    columns: tuple[int, ...] = ()
    expression: str | None = None
    index: int = 0  # OID of the backing index for p, u and x, or of the referenced index for f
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
    parent: int = 0  # in a partition, OID of the partitioned table's constraint that this one is a copy of
    comment: str | None = None
    is_local: bool = True  # False if an inheritance child has the check only because a parent has it
    is_detached_copy: bool = False  # True if a former partition got the constraint from its parent
    is_not_null: bool = False
    enforced: bool = True  # False for a check or foreign key that is NOT ENFORCED, which is never `validated`
    has_period: bool = False  # True for a foreign key with PERIOD, whose last column is the period


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """A row-level security policy of a table.

    Attributes:
        command: Privilege code of the command that the policy applies to (r SELECT, a INSERT, w UPDATE, d DELETE), or
            "*" for all.
        roles: OIDs of the roles that the policy applies to. 0 is PUBLIC.
        using, check: Canonical SQL text of the clause, or None if the policy has none.
        depends_on, column_uses: The relations and columns that the two clauses read, including the table itself, as
            OIDs and as (relation OID, attribute number) pairs.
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


class Trigger(msgspec.Struct, frozen=True, kw_only=True):
    """A trigger of a table or view.

    Attributes:
        function: pg_proc OID of a routine or of a built-in trigger function.
        operations: Some of "INSERT", "DELETE", "UPDATE" and "TRUNCATE", in this order.
        columns: Attribute numbers of UPDATE OF.
        condition, condition_columns: Canonical SQL text of WHEN, and the attribute numbers that it names.
        old_table, new_table: The names of the transition tables, or "".
        enabled: As in pg_trigger.tgenabled: O unless session_replication_role is replica, R only then, A always,
            D never.
        constraint, foreign_table: A constraint trigger's constraint, and the OID of the table named by its FROM.
        parent: For a partition's copy of a row trigger, the OID of the trigger of the partitioned table.
    """

    oid: int
    name: str
    function: int
    timing: Literal["BEFORE", "AFTER", "INSTEAD OF"]
    operations: tuple[str, ...]
    per_row: bool = False
    columns: tuple[int, ...] = ()
    condition: str | None = None
    condition_columns: tuple[int, ...] = ()
    arguments: tuple[str, ...] = ()
    old_table: str = ""
    new_table: str = ""
    enabled: str = "O"
    constraint: Constraint | None = None
    foreign_table: int = 0
    comment: str | None = None
    parent: int = 0

    @property
    def columns_used(self) -> set[int]:
        """Return the attribute numbers of the columns that the trigger depends on."""
        return {*self.columns, *self.condition_columns}


class PartitionKey(msgspec.Struct, frozen=True, kw_only=True):
    """The PARTITION BY clause of a table. `strategy` is r (range), l (list) or h (hash)."""

    strategy: Literal["r", "l", "h"]
    parts: tuple[KeyPart, ...]


MINVALUE, MAXVALUE = -1, 1


class Partition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One partition of a table, with its bound. Values are encoded by `rows.encode_value`.

    Attributes:
        table: OID of the partition.
        values: The values of a list partition.
        low, high: The bounds of a range partition, with a value, `MINVALUE` or `MAXVALUE` for each part of the key.
        modulus, remainder: The bound of a hash partition.
    """

    table: int
    is_default: bool = False
    values: tuple[bytes, ...] = ()
    low: tuple[bytes | int, ...] = ()
    high: tuple[bytes | int, ...] = ()
    modulus: int = 0
    remainder: int = 0


REWRITE_STEP = 1 << 32


class Table(Record, frozen=True, kw_only=True, tag="table"):
    """A table.

    Attributes:
        storage: Storage id (u32), the first part of every storage key of the table and its indexes. TRUNCATE and table
            rewrites assign a new one, so that old snapshots keep reading the old rows.
        generation: Changes when a new storage id holds different rows than the previous one: after TRUNCATE, or when a
            transaction both modified rows and rewrote the table. If only `storage` changes, the rows are the same in a
            different format. TRUNCATE adds 1, and such a rewrite adds `REWRITE_STEP`.
        row_key: Attribute numbers of the primary key in key order, if rows are stored under it. If empty, rows are
            keyed by a hidden 64-bit row id that is unique and time-ordered (derived from the transaction id and a
            counter).
        type, array_type: OIDs of the row type and of its array type.
        indexes: OIDs of all indexes, including that of the primary key.
        constraints: Ordered by name.
        referenced_by: OIDs of the tables with foreign keys that reference this table.
        policies: Ordered by name. They apply if `row_security` is on, and to the owner too if it is forced.
        triggers: Ordered by name.
        disabled_constraints: OIDs of the foreign keys, from or to this table, that its writers ignore because of
            DISABLE TRIGGER ALL.
        clustered_on: As set by ALTER TABLE, kept for display only.
        replica_identity: How CDC consumers identify a changed row, as in pg_class.relreplident: d the primary key, n
            nothing, f the whole row, i the key of `replica_index` (which may have been dropped since).
        unlogged: As set by CREATE TABLE or ALTER TABLE, kept for display only.
        on_commit: The ON COMMIT action of a temporary table.
        partition_key: Set for a partitioned table. Its own storage and indexes stay empty.
        partitions: In the order of their bounds, with the default partition last.
        parent: OID of the table that this one is a partition of, or 0. Columns correspond by name.
        inherits, children: OIDs of the inheritance parents in the order of INHERITS, and of the direct children in
            ascending order. Columns and checks correspond by name. Partitioned tables and partitions have neither.
        inherit_gaps: The values of `inhseqno` that NO INHERIT has left unused before the last parent.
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
    triggers: tuple[Trigger, ...] = ()
    disabled_constraints: tuple[int, ...] = ()
    clustered_on: int = 0
    replica_identity: str = "d"
    replica_index: int = 0
    generation: int = 0
    unlogged: bool = False
    on_commit: Literal["", "delete rows", "drop"] = ""
    partition_key: PartitionKey | None = None
    partitions: tuple[Partition, ...] = ()
    parent: int = 0
    inherits: tuple[int, ...] = ()
    children: tuple[int, ...] = ()
    inherit_gaps: tuple[int, ...] = ()

    @property
    def inherit_numbers(self) -> dict[int, int]:
        """Return the `inhseqno` of each inheritance parent, by OID."""
        numbers = range(1, len(self.inherits) + len(self.inherit_gaps) + 1)
        return dict(zip(self.inherits, [each for each in numbers if each not in self.inherit_gaps], strict=False))

    @property
    def all_constraints(self) -> list[Constraint]:
        """Return `constraints`, followed by those of constraint triggers."""
        return [*self.constraints, *[each.constraint for each in self.triggers if each.constraint is not None]]

    @property
    def primary_key(self) -> Constraint | None:
        """Return the primary key constraint, or None if the table has none."""
        return next((constraint for constraint in self.constraints if constraint.kind == "p"), None)

    @property
    def key_columns(self) -> tuple[int, ...]:
        """Return the primary key's attribute numbers in key order, or () if there is no primary key.

        The result does not depend on whether the rows are stored under the key.
        """
        key = self.primary_key
        return self.row_key if key is None else key.columns

    def declared_key_columns(self, indexes: list[Index]) -> tuple[int, ...]:
        """Return `key_columns`, or those of a temporal primary key, which is an exclusion constraint in `indexes`."""
        temporal = [part.number for index in indexes if index.temporal_key == "p" for part in index.key]
        return tuple(temporal) or self.key_columns


class View(Record, frozen=True, kw_only=True, tag="view"):
    """A SQL view. `query` is canonical SQL text with every name schema-qualified as needed."""

    schema: int
    columns: tuple[Column, ...]
    query: str
    type: int = 0
    array_type: int = 0
    check_option: Literal["", "local", "cascaded"] = ""
    depends_on: tuple[int, ...] = ()
    column_uses: tuple[tuple[int, int], ...] = ()  # (relation OID, attribute number) of the columns its query reads
    grouped_keys: tuple[int, ...] = ()  # OIDs of the primary keys that allow the query to select ungrouped columns
    options: dict[str, str] = {}
    triggers: tuple[Trigger, ...] = ()  # ordered by name

    def has_instead_trigger(self, operation: str) -> bool:
        """Check whether an INSTEAD OF trigger performs `operation`: "INSERT", "UPDATE" or "DELETE"."""
        return any(each.timing == "INSTEAD OF" and operation in each.operations for each in self.triggers)


class MaterializedView(Table, frozen=True, kw_only=True, tag="materialized view"):
    """A table that holds the result of a query as of the last REFRESH.

    Attributes:
        query: Canonical SQL text, with names schema-qualified as needed.
        depends_on: OIDs of the objects that the query depends on.
        column_uses: (relation OID, attribute number) of the columns that the query reads.
        grouped_keys: OIDs of the primary keys that allow the query to select ungrouped columns.
        populated: The materialized view has been filled. Until then it cannot be read.
    """

    query: str
    depends_on: tuple[int, ...] = ()
    column_uses: tuple[tuple[int, int], ...] = ()
    grouped_keys: tuple[int, ...] = ()
    populated: bool = True


AnyView = View | MaterializedView
"""A relation that has a stored query."""


class Sequence(Record, frozen=True, kw_only=True, tag="sequence"):
    """The definition of a sequence. Its state is a row in SEQUENCE_STORAGE_ID, keyed by OID and generation.

    Attributes:
        unlogged: As set by CREATE SEQUENCE or ALTER SEQUENCE, kept for display only.
        generation: A number that was never used before. DDL changes it to start with a new, empty state row.
        first: The value that the first nextval of this generation returns, or None for `start`. If `first_is_called` is
            set, this value is already used and nextval returns the following one.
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
    """One GRANT of a role to another role, stored in the member's record.

    The same role may be granted by several grantors.

    Attributes:
        role: OID of the granted role.
        admin: The member may grant the role to others.
        inherit: The member has the role's privileges without SET ROLE.
        settable: The member may SET ROLE to the role.
        grantor: OID of the role that made the grant.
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
    settings: dict[str, str] = {}  # session defaults
    database_settings: dict[str, str] = {}  # ALTER ROLE … IN DATABASE postgres; overrides `settings`
    other_settings: dict[int, dict[str, str]] = {}  # the same for other databases, by OID
    iam_principals: dict[str, int] = {}  # AWS IAM GRANT: the OID of the grantor, by the principal's ARN

    def settings_in(self, database: int) -> dict[str, str]:
        """Return the role's session defaults for `database`, which override `settings`."""
        return self.database_settings if database == DATABASE_OID else self.other_settings.get(database, {})

    def with_settings_in(self, database: int, settings: dict[str, str]) -> Role:
        """Return a copy of the role with its session defaults for `database` replaced."""
        if database == DATABASE_OID:
            return msgspec.structs.replace(self, database_settings=settings)
        others = {oid: kept for oid, kept in self.other_settings.items() if oid != database}
        return msgspec.structs.replace(self, other_settings={**others, database: settings} if settings else others)


class BuiltinAcl(msgspec.Struct, frozen=True, array_like=True):
    """The ACL of a built-in object after GRANT or REVOKE has changed it. Built-in objects have no catalog record.

    Attributes:
        kind: The object type. Together with `oid` it identifies the object.
    """

    kind: Literal["relation", "function", "schema", "type"]
    oid: int
    acl: tuple[AclEntry, ...]


class DefaultAcl(msgspec.Struct, frozen=True, array_like=True):
    """An ALTER DEFAULT PRIVILEGES entry: the ACL for objects that a role creates from now on.

    Attributes:
        role: OID of the creating role.
        schema: OID of the schema, or 0 for all schemas. An entry for all schemas replaces the default for the object
            type; an entry for one schema adds to it.
        kind: As pg_default_acl.defaclobjtype: r tables and views, S sequences, f functions, T types, n schemas.
    """

    role: int
    schema: int
    kind: Literal["r", "S", "f", "T", "n"]
    acl: tuple[AclEntry, ...]


class Database(Record, frozen=True, kw_only=True, tag="database"):
    """A database, with the ACLs of those objects in it that have no record of their own.

    Attributes:
        connection_limit: Maximum number of sessions per region, or -1 for no limit. Superusers are exempt.
        allows_connections, is_template: As set by CREATE DATABASE or ALTER DATABASE.
        settings: Defaults for all sessions in the database.
        default_settings: Defaults for all databases (ALTER ROLE ALL), with the lowest precedence. They are stored in
            the record of `postgres`.
        locale: The locale of the collation "default".
        reserved_storage: The storage ids that rewrite jobs of any database are filling, in the record of `postgres`.
    """

    connection_limit: int = -1
    allows_connections: bool = True
    is_template: bool = False
    settings: dict[str, str] = {}
    default_settings: dict[str, str] = {}

    builtin_acls: tuple[BuiltinAcl, ...] = ()
    default_acls: tuple[DefaultAcl, ...] = ()
    locale: Locale = C_LOCALE
    reserved_storage: tuple[int, ...] = ()


class PublishedRelation(msgspec.Struct, frozen=True, kw_only=True):
    """A table listed in a publication.

    Attributes:
        oid: OID of this entry (pg_publication_rel).
        columns: Attribute numbers of the column list, ascending. None means all columns, including future ones.
        filter: Canonical SQL text of the row filter (WHERE), or None for all rows.
    """

    oid: int
    table: int
    columns: tuple[int, ...] | None = None
    filter: str | None = None


class PublishedSchema(msgspec.Struct, frozen=True, kw_only=True):
    """A schema whose tables are all published. `oid` is the OID of this entry (pg_publication_namespace)."""

    oid: int
    schema: int


class Publication(Record, frozen=True, kw_only=True, tag="publication"):
    """A publication: a named set of tables and change types that CDC consumers can subscribe to.

    Attributes:
        all_tables: Publish every table, including future ones. `tables` and `schemas` are then empty.
        via_root: Publish the changes of a partition as changes of its topmost published ancestor.
        tables, schemas: In the order in which they were added.
        database: OID of the database that contains the publication.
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
    """A value of an enum type.

    Attributes:
        oid: OID of its row in pg_enum.
        key: The string stored in rows. Keys sort in the order of the values, and renaming a label keeps its key.
        order: pg_enum.enumsortorder, kept for display only.
    """

    oid: int
    name: str
    key: str
    order: float


class EnumType(Record, frozen=True, kw_only=True, tag="enum"):
    """An enum type. `oid` is the type OID (see `storage/catalog/type_oids.py`), and `labels` are in sort order."""

    schema: int
    labels: tuple[EnumLabel, ...] = ()


class Domain(Record, frozen=True, kw_only=True, tag="domain"):
    """A domain: a base type with constraints on its values.

    Attributes:
        type: OID of the base type, which may itself be a domain. It never changes.
        typmod, collation: Type modifier and collation of the base type.
        default: Canonical SQL text of the default for columns that have none of their own.
        constraints: CHECK constraints on VALUE, ordered by name.
        not_null_name, not_null_comment: As in `Column`.
    """

    schema: int
    type: int
    typmod: int = -1
    collation: int = 0
    not_null: bool = False
    default: str | None = None
    constraints: tuple[Constraint, ...] = ()
    not_null_name: str | None = None
    not_null_comment: str | None = None


class CompositeType(Record, frozen=True, kw_only=True, tag="composite"):
    """A composite type.

    Attributes:
        relation: OID of its row in pg_class.
        attributes: Numbered like a table's columns. The fields of a stored value are indexed by these numbers.
    """

    schema: int
    relation: int
    attributes: tuple[Column, ...] = ()


class UserRange(Record, frozen=True, kw_only=True, tag="range"):
    """A user-defined range type.

    Attributes:
        subtype, collation: Type OID and collation of the bounds.
        multirange: OID of the corresponding multirange type, which has its own record.
        operator_class: OID of the operator class that orders the bounds.
        difference: OID of the SUBTYPE_DIFF function, or 0 for none. It is never called.
        has_keyed_bounds: The bounds carry their sort keys (`frontend.types.keyed_bounds`).
        locale: The locale of those keys, or None if they are the subtype's own.
    """

    schema: int
    subtype: int
    multirange: int
    operator_class: int
    collation: int = 0
    difference: int = 0
    has_keyed_bounds: bool = False
    locale: Locale | None = None


class UserMultirange(Record, frozen=True, kw_only=True, tag="multirange"):
    """The multirange type of a user-defined range type. The two are created and dropped together."""

    schema: int
    range: int


class UserCast(Record, frozen=True, kw_only=True, tag="cast"):
    """A cast from CREATE CAST. Its `name` is empty, and the owners of its types take the place of its owner.

    Attributes:
        function, context, method: As in pg_cast.
    """

    database: int
    source_type: int
    target_type: int
    function: int
    context: str
    method: str


class ExtensionType(Record, frozen=True, kw_only=True, tag="extension type"):
    """A type that is installed and dropped with an extension.

    Its OID identifies which type it is, and is the same in every database.

    Attributes:
        extension: Name of the extension.
    """

    schema: int
    extension: str


class ExtensionDomain(Domain, frozen=True, kw_only=True, tag="extension domain"):
    """A domain that belongs to an extension in the same way as an `ExtensionType`."""

    extension: str


InstalledType = ExtensionType | ExtensionDomain
UserType = EnumType | Domain | CompositeType | UserRange | UserMultirange | InstalledType
"""A type created by a user or installed by an extension.

Its array type has no record: `type_forms.array_of` computes that OID.
"""


class ExtensionMember(msgspec.Struct, frozen=True, array_like=True):
    """An object that belongs to an extension. `acls` has its rows of pg_init_privs: (attribute number or 0, ACL)."""

    oid: int
    acls: tuple[tuple[int, tuple[AclEntry, ...]], ...] = ()


class ConfigurationTable(msgspec.Struct, frozen=True, array_like=True):
    """A table or sequence of an extension whose rows pg_dump includes. `condition` is a WHERE clause, or ""."""

    oid: int
    condition: str


class Extension(Record, frozen=True, kw_only=True, tag="extension"):
    """An extension installed by CREATE EXTENSION.

    The objects of a built-in one are the same in every database (`frontend.builtin.extensions`) and are resolved in
    `schema`. Those that scripts create have records of their own.

    Attributes:
        release: The version set by CREATE EXTENSION … VERSION or ALTER EXTENSION … UPDATE.
        database: OID of the database in which it is installed.
        relations: OIDs of the views that it installed.
        types: The types that it installed. Their OIDs are the same in every database, so they cannot have records of
            their own; `Catalog.replace` adds them to the catalog's objects. Extensions installed by earlier releases
            have separate type records, in one database only.
        members: The objects with records of their own, and perhaps dropped ones (`frontend.sql.ddl.extension_members`).
        relocatable, requires: From its control file, unless it is built in.
    """

    database: int = DATABASE_OID

    schema: int
    release: str
    relations: tuple[int, ...] = ()
    types: tuple[InstalledType, ...] = ()
    members: tuple[ExtensionMember, ...] = ()
    configuration: tuple[ConfigurationTable, ...] = ()
    relocatable: bool = False
    requires: tuple[str, ...] = ()


class EventTrigger(Record, frozen=True, kw_only=True, tag="event trigger"):
    """A trigger on the DDL of a database.

    Attributes:
        tags: The command tags of WHEN TAG IN, or none for all commands.
        enabled: As in `Trigger`.
    """

    database: int
    event: str
    function: int
    tags: tuple[str, ...] = ()
    enabled: str = "O"


class SchemaMember(Record, frozen=True, kw_only=True):
    """An object in a schema that is neither a relation nor a type. Each subclass has a namespace of its own.

    Lookup (`Catalog.members`), unique names, DROP SCHEMA, DROP OWNED and database copies work for every subclass.
    """

    schema: int

    @property
    def signature(self) -> tuple[int, ...] | None:
        """Return the type OIDs that distinguish objects of the same name, or None if the name alone is unique."""
        return None


class TableAttachment(SchemaMember, frozen=True, kw_only=True):
    """A schema member that is defined on a table, and is dropped silently with it or with a column that it reads.

    Attributes:
        numbers, expressions: The attribute numbers of the columns in ascending order, and canonical SQL texts.
    """

    table: int
    numbers: tuple[int, ...]
    expressions: tuple[str, ...]


class ExtendedStatistics(TableAttachment, frozen=True, kw_only=True, tag="statistics object"):
    """The definition given in CREATE STATISTICS. It is kept for display and dumps; the planner does not use it.

    Attributes:
        kinds: Letters as in pg_statistic_ext.stxkind: d (ndistinct), f (dependencies) and m (mcv).
    """

    kinds: str
    target: int = -1


class Collation(SchemaMember, frozen=True, kw_only=True, tag="collation"):
    """A collation: a name for a locale."""

    locale: Locale


class Parameter(msgspec.Struct, frozen=True, kw_only=True):
    """A parameter of a routine.

    Attributes:
        name: "" if it has none.
        mode: As in pg_proc.proargmodes: i IN, o OUT, b INOUT, v VARIADIC, t a column of RETURNS TABLE.
        default: Canonical SQL text.
    """

    name: str
    type: int
    mode: Literal["i", "o", "b", "v", "t"] = "i"
    default: str | None = None


class Routine(SchemaMember, frozen=True, kw_only=True, tag="routine"):
    """A user-defined function, procedure or aggregate.

    Attributes:
        kind: As in pg_proc.prokind: f function, p procedure, a aggregate.
        type: OID of the result type.
        body: The source text. An aggregate has none.
        is_standard_body: The body is RETURN or BEGIN ATOMIC, in which all names are schema-qualified.
        depends_on, column_uses: The objects and the (relation OID, attribute number) pairs that such a body uses.
        constraint_uses: The OIDs of the constraints that it needs for GROUP BY or names in ON CONFLICT.
        volatility, parallel: As in pg_proc. `parallel`, `cost`, `rows` and `is_leakproof` are kept for display only.
        settings: The SET clauses, as (name, value).
        support: An aggregate's functions, as (option, pg_proc OID), such as ("sfunc", 177).
        state_types: An aggregate's state types, as (option, type OID): "stype", and perhaps "mstype".
        options: An aggregate's other options, as (option, value), such as ("initcond", "0").
    """

    kind: Literal["f", "p", "a"] = "f"
    parameters: tuple[Parameter, ...] = ()
    type: int
    returns_set: bool = False
    language: Literal["sql", "plpgsql", "internal"]
    body: str = ""
    is_standard_body: bool = False
    depends_on: tuple[int, ...] = ()
    column_uses: tuple[tuple[int, int], ...] = ()
    constraint_uses: tuple[int, ...] = ()
    volatility: Literal["i", "s", "v"] = "v"
    is_strict: bool = False
    is_security_definer: bool = False
    is_leakproof: bool = False
    parallel: Literal["s", "r", "u"] = "u"
    cost: float = 100.0
    rows: float = 0.0
    settings: tuple[tuple[str, str], ...] = ()
    support: tuple[tuple[str, int], ...] = ()
    state_types: tuple[tuple[str, int], ...] = ()
    options: tuple[tuple[str, str], ...] = ()

    @property
    def kind_name(self) -> str:
        return {"f": "function", "p": "procedure", "a": "aggregate"}[self.kind]

    @property
    def inputs(self) -> list[Parameter]:
        """Return the IN, INOUT and VARIADIC parameters."""
        return [parameter for parameter in self.parameters if parameter.mode in "ibv"]

    @property
    def outputs(self) -> list[Parameter]:
        """Return the OUT, INOUT and TABLE parameters."""
        return [parameter for parameter in self.parameters if parameter.mode in "obt"]

    @property
    def signature(self) -> tuple[int, ...]:
        return tuple([parameter.type for parameter in self.inputs])


class TextSearchDictionary(SchemaMember, frozen=True, kw_only=True, tag="text search dictionary"):
    """A text search dictionary: the name of a template, and its options by their names in lower case."""

    template: str
    options: dict[str, str] = {}


class TextSearchConfiguration(SchemaMember, frozen=True, kw_only=True, tag="text search configuration"):
    """A text search configuration. `mappings` has (token type, OIDs of the dictionaries to try), by token type."""

    mappings: tuple[tuple[int, tuple[int, ...]], ...] = ()

    @property
    def dictionaries(self) -> set[int]:
        """Return the OIDs of all dictionaries that the configuration uses."""
        return {oid for _, dictionaries in self.mappings for oid in dictionaries}


TextSearchObject = TextSearchDictionary | TextSearchConfiguration

Member = Routine | Collation | TextSearchObject | ExtendedStatistics
Relation = Table | View | Index | Sequence
DatabaseMember = Schema | Publication | Extension | EventTrigger | UserCast
"""The records that store the OID of their database."""
CatalogObject = DatabaseMember | Relation | MaterializedView | Role | Database | UserType | Member


class Traits(NamedTuple):
    """The facts about a kind of record that privileges, dependencies and the system catalog need.

    Attributes:
        system_catalog: The relation of pg_catalog that lists the objects. Its OID is their class, as in pg_depend.
        family: Kinds of one family follow the same rules when DROP looks for their dependents.
        acl_kind: The set of privileges that applies. It has no effect for a kind that GRANT does not accept.
        record_format: The first `journal.raft.transport.RECORD_FORMAT` that has this kind, or 0 if 0.2.0 has it.
    """

    system_catalog: str
    family: Literal[
        "relation", "type", "member", "schema", "extension", "publication", "cast", "event trigger", "shared"
    ]
    acl_kind: Literal["table", "sequence", "schema", "database", "function", "type"] = "table"
    record_format: int = 0


TRAITS: dict[type[Record], Traits] = {
    **dict.fromkeys((Table, MaterializedView, View, Index), Traits("pg_class", "relation")),
    **dict.fromkeys(get_args(UserType), Traits("pg_type", "type", "type")),
    Sequence: Traits("pg_class", "relation", "sequence"),
    UserCast: Traits("pg_cast", "cast"),
    Routine: Traits("pg_proc", "member", "function"),
    Collation: Traits("pg_collation", "member"),
    TextSearchDictionary: Traits("pg_ts_dict", "member"),
    TextSearchConfiguration: Traits("pg_ts_config", "member"),
    ExtendedStatistics: Traits("pg_statistic_ext", "member"),
    EventTrigger: Traits("pg_event_trigger", "event trigger"),
    Schema: Traits("pg_namespace", "schema", "schema"),
    Extension: Traits("pg_extension", "extension"),
    Publication: Traits("pg_publication", "publication"),
    Database: Traits("pg_database", "shared", "database"),
    Role: Traits("pg_authid", "shared"),
}

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[CatalogObject] = msgspec.msgpack.Decoder(CatalogObject)


def encode_object(item: CatalogObject) -> bytes:
    """Serialize a catalog object for storage in the catalog relation."""
    return _encoder.encode(item)


def decode_object(data: bytes) -> CatalogObject:
    """Deserialize a catalog record. Raises msgspec.ValidationError if it has an unknown format."""
    return _decoder.decode(data)
