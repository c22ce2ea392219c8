"""Selects the changes for one consumer: the requested tables and operations that its role may currently read.

A role can stream a table only if it may SELECT all of it. That requires the privilege on the table or on every column,
USAGE on the schema, and that row-level security does not apply to the role. `frontend.stream.privileges` has the rule
for earlier changes. Because a consumer chooses its own cursor, columns and attributes that have since been dropped are
hidden unless the role has HISTORY. Dropped columns also need SELECT on the table itself.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from frontend.access.acl import access_of
from frontend.access.memberships import LoggedIn
from frontend.access.privileges import Principal, denied, history_denied, is_secured
from frontend.errors import SqlError
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.token_stream import TokenStream
from frontend.stream.changes import Change, Definition, Message, Operation, Part, TableName
from frontend.stream.privileges import (
    AttributeMasks,
    could_read_in_versions,
    could_read_messages,
    has_history,
    reads_messages,
    require_connect,
    without_unchecked_rows,
)
from frontend.stream.relations import StreamedRelation
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.objects import READ_ALL_DATA_ROLE_OID, Role, Schema, Table
from storage.catalog.partitions import ancestors
from storage.view import StorageView

OPERATIONS = frozenset({int(operation) for operation in Operation})


def parse_tables(text: str) -> frozenset[TableName]:
    """Parse a comma-separated list of SQL table names. Unqualified names are in schema `public`.

    Raises:
        SqlError: The list is malformed (22023).
    """
    try:
        parser = TokenStream(tokenize(text))
        names = parser.qualified_names()
        if parser.type != "EOF":
            raise parser.error()
    except SqlError as error:
        raise SqlError("22023", f"tables: {error.message}", hint='Use a list such as account,sales."Order".') from error
    for name in names:
        if len(name) > 2:
            raise SqlError("22023", f"tables: {'.'.join(name)} has too many dotted names")
    return frozenset([("public", name[0]) if len(name) == 1 else (name[0], name[1]) for name in names])


class Selection:
    """The table filter and privilege checks of one consumer.

    Args:
        who: The consumer's role and database.
        tables: The requested tables, by their names at the time of each change, or None for all readable tables.
            A partitioned table stands for its partitions.
        operations: The requested `Operation` values.
        messages: Include the messages of pg_logical_emit_message, if the role may read them.

    Attributes:
        has_hidden_columns: True once columns have been hidden from the consumer, so that it cannot share encoded output
            with other consumers.
    """

    def __init__(
        self,
        view: StorageView,
        who: LoggedIn,
        tables: Collection[TableName] | None = None,
        operations: Collection[int] = OPERATIONS,
        *,
        messages: bool = True,
    ) -> None:
        self._view = view
        self._role = who.role
        self._newest = view.history.current_catalog(who.database)
        self._tables = None if tables is None else frozenset(tables)
        self._operations = frozenset(operations)
        self._wants_messages = messages
        self._catalog: Catalog | None = None
        self._shown: dict[StreamedRelation, bool] = {}
        self._shown_oids: set[int] = set()  # These tables must not go missing without an error.
        self._sent_oids: set[int] = set()  # The subset whose changes have also passed the HISTORY check.
        self._catalog_versions: tuple[Catalogs | None, ...] = ()
        self._visible: dict[StreamedRelation, StreamedRelation | None] = {}  # valid for those catalog versions
        self._principal = Principal(self._newest.catalog, who.role)
        self._messages = self.has_hidden_columns = False
        self.renew()

    def renew(self) -> None:
        """Recheck the role's privileges if the catalog has changed.

        Raises:
            SqlError: The role may no longer connect, or read a table that it was receiving (42501), the role was
                dropped or may no longer log in (28000), or the database was dropped (3D000).
        """
        catalog = self._newest.catalog
        if catalog is self._catalog:
            return
        if self._newest.is_dropped:
            raise SqlError("3D000", "the database was dropped")
        self._catalog = catalog
        self._principal = principal = Principal(catalog, self._role)
        role = catalog.objects.get(self._role)
        if not isinstance(role, Role) or not role.login:
            raise SqlError("28000", "the role of this login was dropped, or is not permitted to log in any more")
        require_connect(principal)
        self._messages = self._wants_messages and reads_messages(principal)
        self._shown, self._visible = {}, {}
        self._masks = AttributeMasks(self._view)
        for table in map(catalog.objects.get, self._shown_oids):
            if isinstance(table, Table) and self._is_requested(table, catalog) and (refusal := self._refusal(table)):
                raise refusal

    def _is_requested(self, table: Table, catalog: Catalog) -> bool:
        names = [(catalog.objects[each.schema].name, each.name) for each in (table, *ancestors(catalog, table))]
        return self._tables is None or not self._tables.isdisjoint(names)

    def move_to(self, catalogs: Catalogs, before: Catalogs | None = None) -> None:
        """Set the catalog versions, after and before a transaction, for the next privilege checks. Hot path."""
        if (catalogs, before) != self._catalog_versions:
            self._catalog_versions, self._visible = (catalogs, before), {}
            if before is not None and (catalog := before.of(self._newest.catalog.database_oid)) is not None:
                # Forget the tables whose DROP the stream has passed.
                self._shown_oids -= self._shown_oids.difference(catalog.objects, self._newest.catalog.objects)
                self._sent_oids &= self._shown_oids

    def changes(self, part: Part) -> list[Change]:
        """Return the changes in `part` that the consumer receives. Call `move_to` first. Hot path.

        Raises:
            SqlError: The consumer requested a table by name that it may not read (42501).
        """
        if part.catalogs_before is not None:
            part = without_unchecked_rows(self._principal, part)
        operations, known = self._operations, self._visible
        return [
            change if relation is change.relation else change._replace(relation=relation)
            for change in part.changes
            if change.operation in operations
            and (relation := known[change.relation] if change.relation in known else self.visible(change.relation))
        ]

    def definitions(self, part: Part) -> list[Definition]:
        """Return the table definitions in `part`, omitting those that the consumer may not see."""
        found = []
        for relation, is_dropped, previous, _ in part.definitions:
            catalogs = part.catalogs_before if is_dropped else part.catalogs
            if self.shows(relation) and (visible := self._at(relation, (catalogs,))):
                found.append(Definition(visible, is_dropped))
            elif previous is not None and self._has_left(previous, relation, part):
                found.append(Definition(previous, False, has_left=True))
        return found

    def _has_left(self, previous: StreamedRelation, relation: StreamedRelation, part: Part) -> bool:
        """Check whether a requested table that the role could read has been renamed, moved or detached."""
        if self._tables is None or relation.is_among(self._tables) or not previous.is_among(self._tables):
            return False
        return self._at(previous, (part.catalogs_before,)) is not None

    def messages(self, part: Part) -> list[Message]:
        """Return the logical messages in `part` that the consumer receives."""
        return part.messages if self._messages and could_read_messages(self._principal, part) else []

    def snapshot_relations(self, relations: Iterable[StreamedRelation]) -> list[StreamedRelation]:
        """Return the tables of an initial snapshot as the consumer sees them. Call `move_to` first.

        Raises:
            SqlError: 42501 if the consumer requested a table by name that it may not read, or if a key column is hidden
                from it, because snapshot cursors would reveal the key.
        """
        found = list(filter(None, map(self.visible, relations)))
        for relation in found:
            whole = {column.number for column in relation.columns} - relation.masks.keys()
            if not whole.issuperset(relation.table.row_key):
                raise history_denied("table", relation.name)
        return found

    def still_visible(self, relation: StreamedRelation) -> StreamedRelation:
        """Return a table of the snapshot in progress as the consumer may see it now. Raise 42501 if it may not."""
        if not (found := self.snapshot_relations([relation])):
            raise self._refusal(relation.table) or history_denied("table", relation.name)
        return found[0]

    def visible(self, relation: StreamedRelation) -> StreamedRelation | None:
        """Return the table as the consumer may see it under the catalogs set by `move_to`, or None if hidden.

        Raises:
            SqlError: The consumer requested the table by name but may not read it (42501).
        """
        if relation not in self._visible:
            is_shown = self.shows(relation)
            found = self._at(relation, self._catalog_versions) if is_shown else None
            if found is not None:
                self._sent_oids.add(relation.oid)
            elif is_shown and (self._tables is not None or relation.oid in self._sent_oids):
                raise history_denied("table", relation.name)
            self._visible[relation] = found
        return self._visible[relation]

    def _at(self, relation: StreamedRelation, versions: tuple[Catalogs | None, ...]) -> StreamedRelation | None:
        now = self._view.history.last_known(relation.oid)
        reads_history = has_history(self._view, self._principal, relation)
        if reads_history and (not isinstance(now, Table) or "r" in self._principal.relation_privileges(now)):
            return relation
        numbers = [column.number for column in relation.columns]
        if not (reads_history or could_read_in_versions(self._principal, relation, numbers, versions)):
            return None
        dropped = {column.number for column in now.columns if column.dropped} if isinstance(now, Table) else set()
        masked = () if reads_history else relation.columns
        masks = {each.number: mask for each in masked if (mask := self._masks.of(each.type, each.fields))}
        if dropped.isdisjoint(numbers) and not masks:
            return relation
        self.has_hidden_columns = True
        return relation.without(dropped, masks)

    def shows(self, relation: StreamedRelation) -> bool:
        """Check whether the consumer subscribes to the table and currently has the privileges to read it.

        Raises:
            SqlError: The consumer requested the table by name or is receiving it, but may not read it (42501).
        """
        found = self._shown.get(relation)
        if found is None:
            found = relation.database == self._newest.catalog.database_oid
            found = found and (self._tables is None or relation.is_among(self._tables))
            if found and (refusal := self._refusal(relation.table)):
                if self._tables is not None or relation.oid in self._shown_oids:
                    raise refusal
                found = False
            if found:
                self._shown_oids.add(relation.oid)
            self._shown[relation] = found
        return found

    # ── Privileges ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _refusal(self, version: Table) -> SqlError | None:
        """Return a 42501 error unless the role may now read all rows and the columns of this table version."""
        principal = self._principal
        if principal.is_superuser:
            return None
        table = self._view.history.last_known(version.oid)
        schema = self._view.history.last_known(table.schema) if isinstance(table, Table) else None
        reads_all = principal.has_privileges_of(READ_ALL_DATA_ROLE_OID)
        if not (isinstance(table, Table) and isinstance(schema, Schema)):
            return None if reads_all else denied("table", version.name)
        if not reads_all and "U" not in principal.held(access_of(schema)):
            return denied("schema", schema.name)
        if "r" not in principal.relation_privileges(table):
            # A column that has since been dropped has no privileges, and `_at` hides it.
            columns = [each for each in table.columns[: len(version.columns)] if not each.dropped]
            granted = ["r" in principal.column_privileges(table, each.number) for each in columns]
            if not (granted and all(granted)):
                return denied("table", table.name)
        if is_secured(table, principal):
            return SqlError(
                "42501",
                (
                    f'row-level security of table "{table.name}" applies to this role, and a change stream cannot '
                    "filter rows by policy"
                ),
                hint="Use a role that has BYPASSRLS or owns the table.",
            )
        return None


SUSPENDABLE.add(Selection.renew, Selection.snapshot_relations, Selection.shows)
