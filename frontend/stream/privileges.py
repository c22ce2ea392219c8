"""Privilege checks for change streams.

A consumer must currently have SELECT on a table. For a dropped table, the privileges at the time of the drop apply.
Without the HISTORY privilege, the consumer must also have had SELECT when the change was committed. A consumer can
therefore always resume where it stopped, but a new grant does not expose earlier changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from frontend.access.acl import HISTORY
from frontend.access.privileges import (
    Principal,
    could_read,
    denied,
    earlier_principal,
    history_denied,
    may_reveal_values,
)
from frontend.evaluation.context import plain_context
from frontend.sql.plan.required_privileges import check_functions
from frontend.types.arrays import map_elements
from storage.catalog.objects import READ_ALL_DATA_ROLE_OID, CompositeType, Domain, Field, Role, Schema, Table
from storage.catalog.partitions import ancestors
from storage.catalog.type_oids import element_of

if TYPE_CHECKING:
    from frontend.stream.changes import Part
    from frontend.stream.relations import Mask, StreamedRelation
    from storage.catalog.databases import Catalogs
    from storage.view import StorageView


def has_history(view: StorageView, principal: Principal, relation: StreamedRelation) -> bool:
    """Check whether the role has HISTORY (the privilege to read earlier states) on a table.

    For a dropped table, the privileges at the time of the drop apply.
    """
    table = view.history.last_known(relation.oid)
    return HISTORY in principal.relation_privileges(table) if isinstance(table, Table) else principal.reads_all_history


def could_read_in_versions(
    principal: Principal, relation: StreamedRelation, columns: Sequence[int], versions: Sequence[Catalogs | None]
) -> bool:
    """Check whether the role could read `columns` in every catalog version in which the table existed.

    `columns` are attribute numbers. A transaction is checked against the catalogs both before and after it, because a
    single transaction may overwrite a secret and grant SELECT.
    """
    catalogs = [each.of(relation.database) for each in (*versions, *relation.checked_in) if each is not None]
    found = [(catalog, catalog.objects.get(relation.oid)) for catalog in catalogs if catalog is not None]
    answers = [could_read(principal, catalog, table, columns) for catalog, table in found if isinstance(table, Table)]
    return bool(answers) and all(answers)


def without_unchecked_rows(principal: Principal, part: Part) -> Part:
    """Remove the rows that a transaction has written to tables that it then dropped, unless the role could read them.

    Only the change log records the privileges, owner and row security that such a table had at the time.
    """
    if principal.is_superuser:
        return part
    objects = part.catalog.objects

    @cache
    def was_readable(relation: StreamedRelation) -> bool:
        return could_read_in_versions(principal, relation, [column.number for column in relation.columns], ())

    kept = [
        change
        for change in part.changes
        if change.relation.oid in objects
        or (change.after is None if change.relation.written_in is None else was_readable(change.relation))
    ]
    return part if len(kept) == len(part.changes) else replace(part, changes=kept, encoded={})


class AttributeMasks:
    """Hides the attributes that have been dropped until now. Each type is examined once, however often it is nested."""

    def __init__(self, view: StorageView) -> None:
        self._history = view.history
        self._composites: dict[int, CompositeType | None] = {}
        self.of = cache(self._mask)

    def _composite(self, oid: int) -> CompositeType | None:
        """Return the last version of the composite type below any arrays and domains."""
        known, domains = self._composites, []
        while oid not in known:
            if isinstance(now := self._history.last_known(element_of(oid) or oid), Domain):
                domains.append(oid)
                oid = now.type
            else:
                known[oid] = now if isinstance(now, CompositeType) else None
        known.update(dict.fromkeys(domains, known[oid]))
        return known[oid]

    def _mask(self, oid: int, fields: tuple[Field, ...]) -> Mask | None:
        """Return a function that sets the dropped attributes of a value to NULL, or None if there are none.

        The attributes keep their places, because the text of a composite value has no names.
        """
        if not fields or (now := self._composite(oid)) is None:
            return None
        masks: list[Mask | None] = [
            (lambda _: None) if new.dropped else self.of(old.type, old.fields)
            for old, new in zip(fields, now.attributes, strict=False)
            if not old.dropped
        ]

        def mask(value: Any) -> Any:
            if isinstance(value, list):
                return map_elements(mask, value)
            return value and type(value)([each(v) if each else v for each, v in zip(masks, value, strict=True)])

        return mask if any(masks) else None


def reads_messages(principal: Principal) -> bool:
    """Check whether the role may read pg_logical_emit_message messages: it has REPLICATION or pg_read_all_data."""
    role = principal.catalog.objects.get(principal.role)
    return principal.has_privileges_of(READ_ALL_DATA_ROLE_OID) or (isinstance(role, Role) and role.replication)


def could_read_messages(principal: Principal, part: Part) -> bool:
    """Check whether the role may receive the pg_logical_emit_message messages of the transaction `part`.

    It may if it had REPLICATION or pg_read_all_data when the transaction committed, or now has the HISTORY privilege on
    every relation.
    """
    if principal.reads_all_history:
        return True
    earlier = earlier_principal(principal, part.catalog)
    return earlier is not None and reads_messages(earlier)


def require_connect(principal: Principal) -> None:
    """Raise 42501 unless the role has CONNECT. Unlike a session, a stream would never have to log in again."""
    if "c" not in principal.database_privileges():
        raise denied("database", principal.catalog.database.name)


class Permission:
    """The privilege checks for one logical replication consumer.

    Args:
        database: OID of the database being streamed.
        role: Returns the OID of the consumer's current role.
        session_role: See `Principal`.
    """

    def __init__(self, view: StorageView, database: int, role: Callable[[], int], session_role: int = 0) -> None:
        self._session_role = session_role
        self._view = view
        self._newest = view.history.current_catalog(database)
        self._role = role
        self._permitted: dict[StreamedRelation, tuple[int, ...]] = {}
        self._catalog_versions: tuple[object, ...] = ()

    @property
    def principal(self) -> Principal:
        """Return the consumer's current role under the newest catalog."""
        return Principal(self._newest.catalog, self._role(), self._session_role)

    def require(self, relation: StreamedRelation, columns: tuple[int, ...], part: Part) -> None:
        """Raise 42501 unless the role may see these columns of all rows. Hot path: once per table and transaction."""
        catalog = self._newest.catalog
        versions = catalog, part.catalogs, part.catalogs_before
        if versions != self._catalog_versions:
            self._catalog_versions = versions
            self._permitted.clear()
        if self._permitted.get(relation) != columns:
            principal = self.principal
            known = self._view.history.last_known(relation.oid)
            table = known if isinstance(known, Table) else relation.table
            schema = catalog.objects.get(table.schema)
            if isinstance(schema, Schema) and "U" not in principal.schema_privileges(schema.oid):
                raise denied("schema", schema.name)
            if not may_reveal_values(principal, table, columns):
                raise denied("table", relation.name)
            if not (
                has_history(self._view, principal, relation)
                or could_read_in_versions(principal, relation, columns, versions[1:])
            ):
                raise history_denied("table", relation.name)
            self._permitted[relation] = columns

    def require_functions(self, functions: set[int]) -> None:
        """Raise 42501 unless the role may now call the functions with these OIDs."""
        check_functions(plain_context(self._newest.catalog, self._role()), functions)

    def require_old_rows(self, partition: StreamedRelation, root: StreamedRelation, part: Part) -> None:
        """Raise 42501 if the transaction has attached the partition, and the role may not see its rows from before.

        Like a GRANT, attaching a table must not expose the values that the same transaction has overwritten.
        """
        catalog = part.catalog_before
        if not isinstance(table := catalog.objects.get(partition.oid), Table):
            return
        principal = self.principal
        if not (
            any(each.oid == root.oid for each in ancestors(catalog, table))
            or has_history(self._view, principal, root)
            or could_read(principal, catalog, table, [column.number for column in partition.columns])
        ):
            raise history_denied("table", root.name)

    def require_messages(self, part: Part) -> None:
        """Raise 42501 unless the role may see the messages of a transaction."""
        catalog = self._newest.catalog
        if not could_read_messages(self.principal, part):
            raise history_denied("database", catalog.database.name)
