"""Encodes transactions in pgoutput, PostgreSQL's logical replication format.

    Part ──publication filters──▶ Begin, (Relation,) Insert | Update | Delete | Truncate | Message …, Commit

The output uses protocol version 1, which is a subset of all later versions. Each message is wrapped in XLogData inside
CopyData. See "Logical Replication Message Formats" in the PostgreSQL manual.

Output is encoded once for all consumers of the same publications. Only Relation messages are specific to a connection:
one is sent before the first change to a table, and again after the table's schema changes.

An update that moves a row into a publication's row filter is sent as an insert. One that moves it out is sent as a
delete.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from copy import copy
from struct import Struct
from typing import NamedTuple

from frontend.errors import SqlError
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.stream.changes import Change, Message, Operation, Part, Row
from frontend.stream.cursors import format_lsn
from frontend.stream.privileges import Permission, without_unchecked_rows
from frontend.stream.publications import Filter, Publications, PublishedTable
from frontend.stream.relations import OMITTED, PartialRow, StreamedRelation, identity_columns
from frontend.stream.text import value_encoder
from frontend.wire.codec.messages import notice_response
from frontend.wire.codec.row_encoder import TupleEncoder, compile_tuple_encoder
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Table
from storage.catalog.partitions import row_converter
from storage.encoding.change_log import CASCADE, LAST_TABLE, RESTART_IDENTITY

POSTGRES_EPOCH_US = 946_684_800_000_000
"""2000-01-01 UTC in µs since the Unix epoch."""

_XLOG_DATA = Struct("!cicqqq").pack
_XLOG_DATA_BYTES = 4 + 1 + 24
_XLOG_HEAD = Struct("!xixq").unpack_from
_BEGIN = Struct("!cqqI").pack
_COMMIT = Struct("!cBqqq").pack
_RELATION = Struct("!cI").pack
_IDENTITY_AND_COUNT = Struct("!cH").pack
_COLUMN = Struct("!Ii").pack
_CHANGE = Struct("!cIc").pack
_TRUNCATE = Struct("!cIB").pack
_MESSAGE = Struct("!cBq").pack
_U32 = Struct("!I").pack

INSERT = int(Operation.INSERT)
UPDATE = int(Operation.UPDATE)
DELETE = int(Operation.DELETE)
TRUNCATE = int(Operation.TRUNCATE)


class Encoded(NamedTuple):
    """An encoded transaction part, shared by all consumers with the same publications and options.

    Attributes:
        relations: Every version of a table that has changes, with its published columns.
        last: By OID, the last version whose Relation message is embedded among the changes. That of a table's first
            version precedes them, unless `embeds_all` is set.
        begin: The Begin message. Empty for a part of a large transaction.
        whole: The changes, enclosed in Begin and Commit unless the transaction is large. Empty if nothing is published.
        roots: If the transaction has run DDL, the partitions with old rows, and the ancestors they are published as.
        embeds_all: The transaction has DDL and messages. An event trigger's message must precede the new Relation.
    """

    relations: dict[StreamedRelation, tuple[int, ...]]
    last: dict[int, StreamedRelation]
    begin: bytes
    whole: bytes
    roots: dict[StreamedRelation, StreamedRelation]
    embeds_all: bool = False


class _TableEncoding(NamedTuple):
    """Cached information on how one table is published and encoded.

    Attributes:
        is_plain: True if all inserts and updates are published, without row filters.
        insert, update: The headers of the table's Insert and Update messages.
        to_root: For a partition that is published as its ancestor, converts a change. The other fields are then the
            ancestor's.
    """

    table: PublishedTable | None
    columns: tuple[int, ...]
    encode: TupleEncoder
    is_plain: bool
    insert: bytes
    update: bytes
    to_root: Callable[[Change], Change] | None = None


class PgOutput:
    """The pgoutput plugin of one replication connection.

    Args:
        names: Publication names.
        binary: Send values in binary format.
        messages: Include the messages of pg_logical_emit_message.
        newest: Returns the current catalog. A publication created after a transaction publishes nothing of it. A
            publication that is also missing from the current catalog is an error.
        permission: The consumer's privilege checks, applied before any data of a transaction is sent.
    """

    def __init__(
        self,
        names: Sequence[str],
        *,
        newest: Callable[[], Catalog],
        permission: Permission,
        binary: bool = False,
        messages: bool = False,
    ) -> None:
        self._names = tuple(names)
        self._newest = newest
        self._permission = permission
        self._format = int(binary)
        self._messages = messages
        self._known: dict[int, StreamedRelation] = {}
        self._publications: Publications | None = None
        self._output_catalog: Catalog | None = None
        self._encodings: dict[StreamedRelation, _TableEncoding] = {}
        self._open = False

    def encode(self, part: Part) -> bytes:
        """Return the CopyData messages for `part`, or b"" if there is nothing to send.

        Raises:
            SqlError: A publication does not exist (42704), the role lacks a privilege (42501), or a row filter failed.
        """
        if part.catalogs_before is not None:
            part = without_unchecked_rows(self._permission.principal, part)
        key = ("pgoutput", self._names, self._format, self._messages)
        encoded: Encoded | None = part.encoded.get(key)
        if encoded is None:
            encoded = self._encode(part)
            part.share(key, encoded, len(encoded.whole))
        for relation, columns in encoded.relations.items():
            self._permission.require(relation, columns, part)
        if encoded.roots:
            for partition, root in encoded.roots.items():
                if root in encoded.relations:
                    self._permission.require_old_rows(partition, root, part)
        if self._messages and (part.messages or part.placed):
            self._permission.require_messages(part)
            if part.messages and not part.messages[0].is_transactional:  # Its event has nothing else.
                return _message(part.end_lsn, part.commit_ts - POSTGRES_EPOCH_US, part.messages[0])
        if not (part.more or part.number):
            return encoded.whole and self._with_relations(part, encoded)
        begins = not self._open and bool(encoded.whole)
        ends = not part.more and (self._open or begins)
        self._open = (self._open or begins) and part.more
        begin, changes = self._begin(part) if begins else b"", self._with_relations(part, encoded)
        return begin + changes + (self._commit(part) if ends else b"")

    def forget(self) -> None:
        """Forget which Relation messages were sent, because the client may have received other versions.

        Each table's Relation message is sent again before its next change.
        """
        self._known.clear()

    # ── Framing ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _begin(self, part: Part) -> bytes:
        time = part.commit_ts - POSTGRES_EPOCH_US
        return _framed(part.lsn + 1, time, _BEGIN(b"B", part.commit_lsn, time, part.xid))

    def _commit(self, part: Part) -> bytes:
        """Build the Commit message.

        As in PostgreSQL, it carries the transaction's end LSN, because many clients confirm the LSN of the last
        message.
        """
        time = part.commit_ts - POSTGRES_EPOCH_US
        return _framed(part.end_lsn, time, _COMMIT(b"C", 0, part.commit_lsn, part.end_lsn, time))

    def _with_relations(self, part: Part, encoded: Encoded) -> bytes:
        known = self._known
        unsent = [relation for relation in encoded.relations if known.get(relation.oid) is not relation]
        if encoded.last:
            first = {relation.oid: relation for relation in reversed(encoded.relations)}
            unsent = [relation for relation in unsent if first[relation.oid] is relation and not encoded.embeds_all]
            known.update(encoded.last)
        if not unsent:
            return encoded.whole
        known.update({relation.oid: relation for relation in unsent if relation.oid not in encoded.last})
        messages = [self._relation(part, relation, encoded.relations[relation]) for relation in unsent]
        return b"".join((encoded.begin, *messages, encoded.whole[len(encoded.begin) :]))

    def _relation(self, part: Part, relation: StreamedRelation, numbers: tuple[int, ...]) -> bytes:
        schema = b"" if relation.schema == "pg_catalog" else relation.schema.encode()
        is_full = _is_full(relation, numbers)
        identity = b"f" if is_full else relation.table.replica_identity.encode()
        parts = [_RELATION(b"R", relation.oid), schema, b"\0", relation.name.encode(), b"\0"]
        parts.append(_IDENTITY_AND_COUNT(identity, len(numbers)))
        for number in numbers:
            column = relation.table.columns[number - 1]
            flag = b"\1" if is_full or number in relation.identity else b"\0"
            parts += [flag, column.name.encode(), b"\0", _COLUMN(column.type, column.typmod)]
        time = part.commit_ts - POSTGRES_EPOCH_US
        return _types(relation, numbers, time) + _framed(0, time, b"".join(parts))

    # ── Changes ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _chosen(self, part: Part) -> Publications:
        chosen = self._publications
        if chosen is None or self._output_catalog is not part.output_catalog:
            names = [name for name in self._names if part.catalog.publication(name) is not None]
            Publications(self._newest(), [name for name in self._names if part.catalog.publication(name) is None])
            chosen = self._publications = Publications(part.catalog, names, self._permission.require_functions)
            self._output_catalog, self._encodings = part.output_catalog, {}
        return chosen

    def compares_rows(self, catalog: Catalog) -> bool:
        """Check whether updates need before-images: for a row filter, or for an identity other than the table's."""
        found = filter(None, map(catalog.publication, self._names))
        return any(
            each.via_root
            or any(entry.filter or _omits_identity(catalog, entry.table, entry.columns) for entry in each.tables)
            for each in found
        )

    def _encode(self, part: Part) -> Encoded:
        """Encode a transaction part. Hot path: called once per transaction and set of publications."""
        relations: dict[StreamedRelation, tuple[int, ...]] = {}
        versions: dict[int, StreamedRelation] = {}
        last: dict[int, StreamedRelation] = {}
        roots: dict[StreamedRelation, StreamedRelation] = {}
        truncated: list[Change] = []
        time = part.commit_ts - POSTGRES_EPOCH_US
        is_whole = not (part.more or part.number)
        begin = self._begin(part) if is_whole else b""
        out = [begin]
        append = out.append
        placed = part.placed[::-1] if self._messages else []
        if self._messages and not part.is_logged:
            out += [_message(lsn, time, message) for lsn, message in enumerate(part.messages, part.lsn + 1)]
        flags, embeds_all = 0, bool(placed) and part.catalogs_before is not None
        if part.changes:
            chosen = self._chosen(part)
            known = self._encodings
            for change in part.changes:
                if truncated and (flags & LAST_TABLE or change.operation != TRUNCATE):
                    append(_truncation(truncated, time))
                    truncated = []
                lsn, operation, relation, before, after, flags = change
                while placed and placed[-1][0] < lsn:
                    append(_message(placed[-1][0], time, placed.pop()[1]))
                encoding = known.get(relation) or self._prepare_table(relation, chosen, part)
                if encoding.to_root is not None:
                    if operation == TRUNCATE:  # Only that of the root itself is published.
                        continue
                    partition = relation
                    lsn, operation, relation, before, after, _ = change = encoding.to_root(change)
                    if before is not None and part.catalogs_before is not None:
                        roots[partition] = relation
                if encoding.is_plain and before is None and type(after) is list:
                    data = (encoding.update if operation == UPDATE else encoding.insert) + encoding.encode(after)
                elif encoding.table is None:
                    continue
                elif operation == TRUNCATE:
                    if not encoding.table.truncates:
                        continue
                    truncated.append(change)
                    data = b""
                else:
                    table, encode = encoding.table, encoding.encode
                    if type(after) is PartialRow or type(before) is PartialRow:
                        append(_omission_warning(change))
                        table, encode = _for_partial_rows(table, encode)
                    try:
                        data = self._change(change, table, encode)
                    except SqlError:  # The error of a row filter may quote any column.
                        self._permission.require(relation, tuple([each.number for each in relation.columns]), part)
                        raise
                    if not data:
                        continue
                if relation not in relations or last:
                    relations[relation] = encoding.columns
                    previous = last.get(relation.oid) if embeds_all else versions.setdefault(relation.oid, relation)
                    if previous is not relation:
                        last[relation.oid] = versions[relation.oid] = relation
                        append(self._relation(part, relation, encoding.columns))
                if data:
                    append(_XLOG_DATA(b"d", _XLOG_DATA_BYTES + len(data), b"w", lsn, lsn, time))
                    append(data)
        if truncated:
            append(_truncation(truncated, time))
        for lsn, message in reversed(placed):
            append(_message(lsn, time, message))
        if len(out) == 1:
            return Encoded(relations, last, b"", b"", roots)
        if is_whole:
            append(self._commit(part))
        return Encoded(relations, last, begin, b"".join(out), roots, embeds_all)

    def _prepare_table(self, relation: StreamedRelation, chosen: Publications, part: Part) -> _TableEncoding:
        now = chosen.catalog.objects.get(relation.oid)
        if (catalog := relation.written_in) is not None:
            chosen = chosen.in_catalog(catalog, self._names)
        elif now != relation.table and chosen.includes(relation.table):
            # The table was dropped or rewritten. The new row filters and ancestors may not fit its old rows.
            chosen = chosen.in_catalog(part.catalog_before)
        table = chosen.table(relation.table)
        if table is not None and table.table.oid != relation.oid:
            return self._prepare_partition(relation, table.table, chosen, part)
        columns = table.columns if table is not None else ()
        encode = self._tuples(relation, columns, catalog or part.output_catalog)
        is_plain = (
            table is not None
            and table.inserts
            and table.updates
            and table.insert_filter is None
            and table.update_filter is None
        )
        insert, update = _CHANGE(b"I", relation.oid, b"N"), _CHANGE(b"U", relation.oid, b"N")
        encoding = self._encodings[relation] = _TableEncoding(table, columns, encode, is_plain, insert, update)
        return encoding

    def _prepare_partition(
        self, relation: StreamedRelation, table: Table, chosen: Publications, part: Part
    ) -> _TableEncoding:
        """Prepare to encode the changes of a partition as changes of its ancestor `table`."""
        if chosen is not self._publications:
            table = copy(table)  # Current partitions must not share an encoding that has the earlier row filter.
        root = next((known for known in self._encodings if known.table is table), None) or StreamedRelation(
            table, chosen.catalog
        )
        root.written_in, root.checked_in = relation.written_in, relation.checked_in
        convert = row_converter(relation.table, table) or list

        def row_of_root(row: Row | None) -> Row | None:
            if row is None:
                return None
            return PartialRow(convert(row)) if type(row) is PartialRow else convert(row)

        def to_root(change: Change) -> Change:
            return change._replace(relation=root, before=row_of_root(change.before), after=row_of_root(change.after))

        encoding = self._encodings.get(root) or self._prepare_table(root, chosen, part)
        encoding = self._encodings[relation] = encoding._replace(to_root=to_root)
        return encoding

    def _change(self, change: Change, table: PublishedTable, encode: TupleEncoder) -> bytes:
        """Encode a change that may be filtered out or that includes the old row. Return b"" if it is filtered out."""
        _, operation, relation, before, after, _ = change

        # The publications must include the operation, and its row filter must accept the row. As in PostgreSQL, an
        # update that moves a row into the filter is an insert for the consumer, and one that moves it out is a delete.
        if operation == UPDATE and table.update_filter is not None:
            is_in = table.update_filter(after or ())
            if before is not None and table.update_filter(before) != is_in:
                operation = INSERT if is_in else DELETE
            elif not is_in:
                return b""
            if not table.updates:
                return b""
        elif operation == INSERT:
            if not table.inserts or (table.insert_filter is not None and not table.insert_filter(after or ())):
                return b""
        elif operation == DELETE:
            if not table.deletes or (table.delete_filter is not None and not table.delete_filter(before or ())):
                return b""
        elif not table.updates:
            return b""

        # A delete needs the old row to identify it. An update sends the old row only if the identity is the whole row,
        # or has changed.
        oid = relation.oid
        if operation == INSERT:
            return _CHANGE(b"I", oid, b"N") + encode(after or ())
        is_full = _is_full(relation, table.columns)
        if operation == DELETE:
            return _old(b"D", relation, encode, before, is_full)
        if before is not None and (is_full or _moved(relation, before, after or ())):
            return _old(b"U", relation, encode, before, is_full) + b"N" + encode(after or ())
        return _CHANGE(b"U", oid, b"N") + encode(after or ())

    def _tuples(self, relation: StreamedRelation, numbers: tuple[int, ...], catalog: Catalog) -> TupleEncoder:
        types = [(number - 1, relation.table.columns[number - 1].type) for number in numbers]
        code = self._format
        return compile_tuple_encoder([(place, oid, code, value_encoder(oid, code, catalog)) for place, oid in types])


def _omission_warning(change: Change) -> bytes:
    name = f"{change.relation.schema}.{change.relation.name}"
    message = f'the change to table "{name}" at {format_lsn(change.lsn)} has values that are too large to be sent'
    return notice_response(SqlError("01000", message, severity="WARNING"))


def _for_partial_rows(table: PublishedTable, encode: TupleEncoder) -> tuple[PublishedTable, TupleEncoder]:
    """Adapt filters and an encoder to omitted values. They count as NULL, and are sent like unchanged TOAST values."""

    def encode_partial(row: Row) -> bytes:
        data = bytearray(encode(PartialRow(row).with_nulls()))
        place = 2
        for number in table.columns:
            if row[number - 1] is OMITTED:
                data[place] = ord("u")
            place += 1 if data[place] in b"nu" else 5 + int.from_bytes(data[place + 1 : place + 5])
        return bytes(data)

    def adapt(test: Filter | None) -> Filter | None:
        return None if test is None else lambda row: test(PartialRow(row).with_nulls())

    inserts, updates, deletes = map(adapt, (table.insert_filter, table.update_filter, table.delete_filter))
    return table._replace(insert_filter=inserts, update_filter=updates, delete_filter=deletes), encode_partial


def _types(relation: StreamedRelation, numbers: tuple[int, ...], time: int) -> bytes:
    """Build the Type messages that name the user-defined types of the given columns."""
    messages = []
    for oid in dict.fromkeys([relation.table.columns[number - 1].type for number in numbers]):
        made = relation.types.get(oid)
        if made is not None:
            schema, name = made.base
            messages.append(_framed(0, time, b"Y" + _U32(oid) + schema.encode() + b"\0" + name.encode() + b"\0"))
    return b"".join(messages)


def _truncation(changes: Sequence[Change], time: int) -> bytes:
    """Build a single Truncate message for all the tables, because they may reference each other."""
    options = changes[0].flags & (CASCADE | RESTART_IDENTITY)
    oids = b"".join([_U32(change.relation.oid) for change in changes])
    return _framed(changes[0].lsn, time, _TRUNCATE(b"T", len(changes), options) + oids)


def _message(lsn: int, time: int, message: Message) -> bytes:
    head = _MESSAGE(b"M", message.is_transactional, lsn) + message.prefix.encode() + b"\0" + _U32(len(message.content))
    return _framed(lsn, time, head + message.content)


def _is_full(relation: StreamedRelation, published: tuple[int, ...]) -> bool:
    """Check whether old rows are sent whole. With only a part of the key, a subscriber could change the wrong row."""
    return relation.is_full or not all(map(published.__contains__, relation.identity))


def _omits_identity(catalog: Catalog, oid: int, columns: tuple[int, ...] | None) -> bool:
    if not columns:
        return False
    table = catalog.table(oid)
    return not set(identity_columns(table, catalog.indexes_of(table))) <= set(columns)


def _old(
    operation: bytes, relation: StreamedRelation, encode: TupleEncoder, before: Row | None, is_full: bool
) -> bytes:
    """Encode the start of an Update or Delete message: the whole old row, or only its replica identity."""
    row = before or ()
    if is_full:
        return _CHANGE(operation, relation.oid, b"O") + encode(row)
    identity = relation.identity
    return _CHANGE(operation, relation.oid, b"K") + encode(
        [value if place + 1 in identity else None for place, value in enumerate(row)]
    )


def _moved(relation: StreamedRelation, before: Row, after: Row) -> bool:
    """Check whether the replica identity has changed. As in PostgreSQL, 1.0 differs from 1.00."""
    return any(repr(before[number - 1]) != repr(after[number - 1]) for number in relation.identity)


def empty_transaction(end_lsn: int, time_us: int) -> bytes:
    """Encode a transaction without changes that ends at `end_lsn`. `time_us` counts from the Unix epoch."""
    time, commit_lsn = time_us - POSTGRES_EPOCH_US, end_lsn - 1
    begin = _framed(commit_lsn, time, _BEGIN(b"B", commit_lsn, time, 0))
    return begin + _framed(end_lsn, time, _COMMIT(b"C", 0, commit_lsn, end_lsn, time))


def messages_of(data: bytes, txid: int, warn: Callable[[str], None]) -> Iterator[tuple[int, int, bytes]]:
    """Split encoded pgoutput CopyData messages into (LSN, transaction ID, pgoutput message) tuples.

    A Relation message gets the LSN of the message that follows it. The text of a warning is passed to `warn`.
    """
    place, end = 0, len(data)
    pending: list[bytes] = []
    while place < end:
        length, lsn = _XLOG_HEAD(data, place)
        message = data[place + 1 + _XLOG_DATA_BYTES : place + 1 + length]
        start, place = place, place + 1 + length
        if data.startswith(b"N", start):
            warn(data[start + 5 : place].partition(b"\0M")[2].partition(b"\0")[0].decode())
            continue
        pending.append(message)
        if lsn:
            yield from ((lsn, txid, each) for each in pending)
            pending.clear()


def _framed(lsn: int, time: int, message: bytes) -> bytes:
    """Wrap `message` in XLogData inside CopyData."""
    return _XLOG_DATA(b"d", _XLOG_DATA_BYTES + len(message), b"w", lsn, lsn, time) + message


SUSPENDABLE.add(PgOutput.encode)
