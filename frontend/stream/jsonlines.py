"""Encodes transactions as lines of JSON. Each line carries the cursor for resuming after it.

    Part ──Selection──▶ LineEncoder ──▶ Line, Line …        format: transaction, debezium, dsql

Consumers that receive the same changes in the same format share the encoded lines (`Part.encoded`), regardless of their
roles. docs/reference/change-streams.md describes the formats and their fields.
"""

from __future__ import annotations

import base64
import enum
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from frontend.builtin.keywords import quote_identifier
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.stream.changes import Change, Definition, Message, Operation, Part, Row
from frontend.stream.cursors import Cursor, format_lsn
from frontend.stream.jsonvalues import Mapping, ObjectEncoders, utc_text
from frontend.stream.relations import StreamedRelation
from frontend.stream.selection import Selection
from frontend.types.registry import type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column
from storage.encoding.change_log import NEW_KEY

INSERT = int(Operation.INSERT)
UPDATE = int(Operation.UPDATE)
DELETE = int(Operation.DELETE)
TRUNCATE = int(Operation.TRUNCATE)
READ = 4
"""The operation code of a row in an initial snapshot. It extends `Operation`."""

WORDS = ("insert", "update", "delete", "truncate", "read")
_LETTERS = (b"c", b"u", b"d", b"t", b"r")

_encode = msgspec.json.Encoder().encode


class Format(enum.Enum):
    """The output format of a stream."""

    TRANSACTION = "transaction"
    """One line per transaction, with its author and commit time."""
    DEBEZIUM = "debezium"
    """One line per change, in Debezium's envelope."""
    DSQL = "dsql"
    """One line per change, in the format of Aurora DSQL's change streams."""


class Line(NamedTuple):
    """One line of output: a JSON object without line breaks, and the cursor for resuming after it."""

    cursor: str
    body: bytes


class CommitPoint(NamedTuple):
    """The point just after a committed transaction, as reported by snapshots and heartbeats."""

    position: int
    commit_ts: int
    lsn: int
    """LSN of the transaction's last byte."""


class LineEncoder:
    """Encodes the change stream for one consumer.

    Args:
        behind: The consumer's starting cursor. Data up to this cursor is skipped.
        version: The node's software version, for `source.version`.
    """

    def __init__(self, form: Format, selection: Selection, behind: Cursor, version: str) -> None:
        self._selection = selection
        self._behind = behind
        self._form = form
        self._changes: _Transactions | _Envelopes
        if form is Format.TRANSACTION:
            self._changes = _Transactions()
        else:
            self._changes = _Envelopes(form, version)

    def encode(self, part: Part) -> Sequence[Line]:
        """Return the lines that the consumer receives for a transaction or a part of one. Hot path.

        Raises:
            SqlError: The consumer's role no longer has the privilege to read the changes (42501).
        """
        selection, behind = self._selection, self._behind
        if part.is_logged and self._form is not Format.TRANSACTION:
            part = _without_key_changes(part)
        selection.renew()
        selection.move_to(part.catalogs, part.catalogs_before)
        changes = selection.changes(part)
        messages: Sequence[Message] = selection.messages(part) if part.messages else ()
        definitions = selection.definitions(part) if part.definitions else ()
        if behind.lsn > part.lsn:
            if behind.lsn >= part.commit_lsn:
                return ()
            # The cursor does not prove that the consumer has received anything: the last line names the author.
            is_begun = bool(changes or messages or definitions)
            changes = [change for change in changes if change.lsn > behind.lsn]
            messages = messages[behind.messages or len(messages) :] if behind.lsn == part.lsn + 1 else ()
            first = len(part.messages) - len(messages)
            return self._changes.encode(part, changes, messages, (), first, is_begun=is_begun)
        if not (changes or messages or definitions or part.more or part.number):
            return ()
        if part.more or part.number or selection.has_hidden_columns or definitions:
            return self._changes.encode(part, changes, messages, definitions)
        everything = len(changes) == len(part.changes)
        chosen = None if everything else tuple([change.lsn for change in changes])
        key = (self._form, chosen, len(messages))
        lines: Sequence[Line] | None = part.encoded.get(key)
        if lines is None:
            lines = self._changes.encode(part, changes, messages, definitions)
            part.share(key, lines, sum([len(line.body) for line in lines]))
        return lines

    def encode_some(self, left: list[Part], bytes_max: int, seconds_max: float) -> tuple[list[Line], Part]:
        """Pop and encode parts until either limit is passed. Return their lines and the last of the parts."""
        lines: list[Line] = []
        size, began = 0, time.monotonic()
        while True:
            for line in self.encode(part := left.pop()):
                lines.append(line)
                size += len(line.body)
            if not left or size > bytes_max or time.monotonic() - began > seconds_max:
                return lines, part

    def rows(
        self, commit: CommitPoint, relation: StreamedRelation, catalog: Catalog, rows: Sequence[tuple[bytes, Row]]
    ) -> Sequence[Line]:
        """Encode a table's rows for an initial snapshot. `rows` contains (storage key, row) pairs."""
        return self._changes.rows(commit, relation, catalog, rows)


class ClusterEncoder(LineEncoder):
    """Encodes the changes of all databases after `behind` in DSQL's format, for a consumer that is not a role.

    The consumer gets the lines in any order, and keeps the one with the highest `source.ts_ns` for each key. One
    transaction can truncate, delete and insert the same key, so the timestamp's last digit orders these operations.
    """

    def __init__(self, cluster: str, behind: Cursor) -> None:
        self._behind = behind
        self._changes = _Envelopes(Format.DSQL, "1.0", cluster, {DELETE: 1, INSERT: 2, UPDATE: 2})

    def encode(self, part: Part) -> Sequence[Line]:
        """Return the lines for a part that has not been filtered to one database. No privileges are checked."""
        lines: list[Line] = []
        for each in map(part.of, {change.relation.database for change in part.changes}):
            changes = [one for change in each.changes if change.lsn > self._behind.lsn for one in _by_key(change)]
            lines += self._changes.encode(each, changes, (), ())
        return lines


SUSPENDABLE.add(LineEncoder.encode, LineEncoder.rows, ClusterEncoder.encode)


def _without_key_changes(part: Part) -> Part:
    """Split each update of a primary key into a delete and an insert, as Debezium and DSQL do."""
    changes: list[Change] = []
    for change in part.changes:
        lsn, _, relation, before, after, flags = change
        if flags & NEW_KEY:
            changes += Change(lsn - 1, DELETE, relation, before, None), Change(lsn, INSERT, relation, None, after)
        else:
            changes.append(change)
    return part if len(changes) == len(part.changes) else msgspec.structs.replace(part, changes=changes)


def _by_key(change: Change) -> tuple[Change, ...]:
    """Split an update of a row's key into a delete and an insert, because DSQL's updates do not have the old key."""
    lsn, _, relation, before, after, _ = change
    if (
        before is None
        or after is None
        or relation.is_full
        or all(before[n - 1] == after[n - 1] for n in relation.identity)
    ):
        return (change,)
    return Change(lsn, DELETE, relation, before, None), Change(lsn, INSERT, relation, None, after)


def heartbeat(cursor: Cursor, commit: CommitPoint, complete_until: int | None) -> Line:
    """Build a heartbeat line, which states that there are no further changes up to `cursor`.

    Args:
        complete_until: The time, in microseconds since the Unix epoch, up to which no further transaction can appear,
            or None if unknown.
    """
    text = str(cursor)
    fields = {
        "position": commit.position,
        "lsn": format_lsn(commit.lsn),
        "time": utc_text(commit.commit_ts) if commit.commit_ts else None,
        "complete_until": utc_text(complete_until) if complete_until is not None else None,
    }
    return Line(text, _encode({"cursor": text, "heartbeat": fields}))


def table_name(relation: StreamedRelation) -> str:
    """Return the schema-qualified table name, quoted as in SQL and in the `tables` parameter."""
    return f"{quote_identifier(relation.schema)}.{quote_identifier(relation.name)}"


# ── One line per transaction ─────────────────────────────────────────────────────────────────────────────────────


class _Transactions:
    """Encodes one line per transaction. A large transaction gets one line per non-empty part and a final line."""

    def __init__(self) -> None:
        self._is_open = False  # True if part of the current large transaction has been sent
        self._encoders = ObjectEncoders(Mapping.PLAIN)

    def encode(
        self,
        part: Part,
        changes: Sequence[Change],
        messages: Sequence[Message],
        definitions: Sequence[Definition],
        first_message: int = 0,
        *,
        is_begun: bool = False,
    ) -> Sequence[Line]:
        # A part without content gets no line, unless it ends a large transaction that the consumer has seen begin.
        is_large = part.more or part.number > 0
        self._is_open = is_begun or (self._is_open and part.number > 0)
        has_any = bool(changes or messages or definitions)
        if not has_any and (part.more or not is_large or not self._is_open):
            return ()
        self._is_open = part.more

        # Only the last part may carry the commit's LSN, because a consumer that resumes there skips the whole
        # transaction.
        if not part.more:
            lsn = part.commit_lsn
        elif part.changes:
            lsn = part.changes[-1].lsn
        else:
            lsn = part.lsn + 1
        cursor = str(Cursor(lsn))

        head: dict[str, Any] = {
            "cursor": cursor,
            "position": part.position,
            "lsn": format_lsn(part.commit_lsn),
            "time": utc_text(part.commit_ts),
            "txid": str(part.txid),
            "node": part.node,
            "user": part.user,
            "application": part.application,
        }
        if part.metadata:
            head["metadata"] = msgspec.Raw(part.metadata.encode())
        if is_large:
            head["more"] = part.more
        if messages:
            head["messages"] = [{"prefix": each.prefix, "content": _readable(each.content)} for each in messages]
        if definitions:
            head["tables"] = [_defined(definition) for definition in definitions]

        # The changes are encoded already, so they are spliced in before the head's closing brace.
        encoded = b",".join([_plain_change(change, self._encoders, part.output_catalog) for change in changes])
        return (Line(cursor, b'%b,"changes":[%b]}' % (_encode(head)[:-1], encoded)),)

    def rows(
        self, commit: CommitPoint, relation: StreamedRelation, catalog: Catalog, rows: Sequence[tuple[bytes, Row]]
    ) -> Sequence[Line]:
        cursor = str(Cursor(commit.lsn, table=relation.oid, key=rows[-1][0]))
        head = {
            "cursor": cursor,
            "position": commit.position,
            "lsn": format_lsn(commit.lsn),
            "time": utc_text(commit.commit_ts) if commit.commit_ts else None,
            "snapshot": True,
        }
        reads = [_plain_change(Change(0, READ, relation, None, row), self._encoders, catalog) for _, row in rows]
        return (Line(cursor, b'%b,"changes":[%b]}' % (_encode(head)[:-1], b",".join(reads))),)


def _plain_change(change: Change, encoders: ObjectEncoders, catalog: Catalog) -> bytes:
    _, operation, relation, before, after, _ = change
    heads: tuple[bytes, ...] | None = relation.encoders.get("heads")
    if heads is None:
        table = _encode(table_name(relation))
        heads = tuple([b'{"op":"%b","table":%b' % (word.encode(), table) for word in WORDS])
        relation.encoders["heads"] = heads
    encode = encoders.get(relation, catalog)
    text = heads[operation]
    if before is not None:
        text += b',"before":' + encode(before)
    if after is not None:
        text += b',"after":' + encode(after)
    return text + b"}"


def _defined(definition: Definition) -> dict[str, Any]:
    relation = definition.relation
    fields: dict[str, Any] = {"table": table_name(relation), "oid": relation.oid}
    if definition.has_left:
        return {**fields, "left": True}
    if definition.is_dropped:
        return {**fields, "dropped": True}
    fields["columns"] = [{"name": column.name, "type": _type_name(relation, column)} for column in relation.columns]
    fields["identity"] = [relation.table.columns[number - 1].name for number in relation.identity]
    return fields


def _type_name(relation: StreamedRelation, column: Column) -> str:
    made = relation.types.get(column.type)
    if made is not None:
        return made.record.name + ("[]" if made.record.oid != column.type else "")
    entry = type_by_oid(column.type)
    return entry.sql_name + (entry.typmod_out(column.typmod) if column.typmod >= 0 else "")


def _readable(content: bytes) -> str | bytes:
    """Decode `content` as UTF-8 if possible. Otherwise return the bytes, which JSON encodes as base64."""
    try:
        return content.decode()
    except UnicodeDecodeError:
        return content


# ── One line per change ──────────────────────────────────────────────────────────────────────────────────────────


class _Envelopes:
    """Encodes one line per change, in the envelope of Debezium or Aurora DSQL."""

    def __init__(
        self, form: Format, version: str, cluster: str = "boreal", offsets_ns: dict[int, int] | None = None
    ) -> None:
        self._offsets_ns = offsets_ns or {}
        self._cluster = _encode(cluster)
        self._is_dsql = form is Format.DSQL
        self._encoders = ObjectEncoders(Mapping.DSQL if self._is_dsql else Mapping.DEBEZIUM)
        self._version = _encode(version)
        self._counts: dict[int, int] = {}

    def encode(
        self,
        part: Part,
        changes: Sequence[Change],
        messages: Sequence[Message],
        definitions: Sequence[Definition],
        first_message: int = 0,
        *,
        is_begun: bool = False,
    ) -> Sequence[Line]:
        if not part.number:
            self._counts = {}
        now = time.time_ns()
        if self._is_dsql:
            return [self._dsql(part, change, now) for change in changes]
        source = self._source(part.catalog, part.commit_ts, b"false", part.txid)
        lines = [
            self._message(part, message, source, now, number)
            for number, message in enumerate(messages, first_message + 1)
        ]
        wanted = {change.lsn: change for change in changes}
        counts = self._counts
        for change in part.changes:
            oid = change.relation.oid
            counts[oid] = count = counts.get(oid, 0) + 1
            if change.lsn in wanted:
                lines.append(self._debezium(part, wanted[change.lsn], source, now, count))
        return lines

    def rows(
        self, commit: CommitPoint, relation: StreamedRelation, catalog: Catalog, rows: Sequence[tuple[bytes, Row]]
    ) -> Sequence[Line]:
        now = time.time_ns()
        encode = self._encoders.get(relation, catalog)
        if self._is_dsql:
            source = self._dsql_source(catalog, commit.commit_ts, 0, relation)
            tail = b'"source":%b,%b}' % (source, _times(now // 1000))
        else:
            source = self._source(catalog, commit.commit_ts, b"true", None)
            tail = b'"source":%b,%b,"lsn":%d},"transaction":null,%b}' % (
                source, _named(relation), commit.lsn, _times(now // 1000),
            )  # fmt: skip
        lines = []
        for key, row in rows:
            cursor = str(Cursor(commit.lsn, table=relation.oid, key=key))
            head = b'{"cursor":"%b",%b"op":"r","before":null,"after":%b,' % (
                cursor.encode(), b'"type":"full",' if self._is_dsql else b"", encode(row),
            )  # fmt: skip
            lines.append(Line(cursor, head + tail))
        return lines

    # ── Debezium ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _source(self, catalog: Catalog, commit_ts: int, snapshot: bytes, txid: int | None) -> bytes:
        """Return the start of Debezium's `source` object. The caller adds the remaining fields and closes it."""
        return b'{"version":%b,"connector":"boreal","name":"boreal",%b,"snapshot":"%b","db":%b,"txId":%b' % (
            self._version, _times(commit_ts), snapshot, _encode(catalog.database.name),
            b"null" if txid is None else b"%d" % txid,
        )  # fmt: skip

    def _debezium(self, part: Part, change: Change, source: bytes, now: int, count: int) -> Line:
        lsn, operation, relation, before, after, _ = change
        encode = self._encoders.get(relation, part.output_catalog)
        cursor = format_lsn(lsn)
        return Line(
            cursor,
            b'{"cursor":"%b","op":"%b","before":%b,"after":%b,"source":%b,%b,"lsn":%d,"sequence":"[\\"%d\\",'
            b'\\"%d\\"]"},'
            b'"transaction":{"id":"%d:%d","total_order":%d,"data_collection_order":%d},%b}'
            % (
                cursor.encode(), _LETTERS[operation],
                b"null" if before is None else encode(before), b"null" if after is None else encode(after),
                source, _named(relation), lsn, part.lsn, lsn,
                part.txid, part.commit_lsn, lsn - part.lsn - 1, count, _times(now // 1000),
            ),
        )  # fmt: skip

    def _message(self, part: Part, message: Message, source: bytes, now: int, number: int) -> Line:
        lsn = part.lsn + 1
        cursor = str(Cursor(lsn, messages=number))
        content = _encode({"prefix": message.prefix, "content": message.content})
        return Line(
            cursor,
            b'{"cursor":"%b","op":"m","source":%b,"schema":"","table":"","lsn":%d},"message":%b,%b}'
            % (cursor.encode(), source, lsn, content, _times(now // 1000)),
        )

    # ── Aurora DSQL ────────────────────────────────────────────────────────────────────────────────────────────────

    def _dsql_source(
        self, catalog: Catalog, commit_ts: int, txid: int, relation: StreamedRelation, operation: int = READ
    ) -> bytes:
        commit_ns = commit_ts * 1000 + self._offsets_ns.get(operation, 0)
        shown = base64.b32encode(txid.to_bytes(8, "big")).rstrip(b"=").lower()
        return b'{"version":%b,"ts_ms":%d,"ts_ns":%d,"txId":"%b",%b,"db":%b,"cluster":%b}' % (
            self._version, commit_ts // 1000, commit_ns, shown, _named(relation), _encode(catalog.database.name),
            self._cluster,
        )  # fmt: skip

    def _dsql(self, part: Part, change: Change, now: int) -> Line:
        lsn, operation, relation, before, after, _ = change
        encode = self._encoders.get(relation, part.output_catalog)
        cursor = format_lsn(lsn)
        old = b"null"
        if operation == DELETE and before is not None:
            old = self._encoders.get(relation, part.output_catalog, identity=True)(before)
        return Line(
            cursor,
            b'{"cursor":"%b","type":"full","op":"%b","before":%b,"after":%b,"source":%b,"ts_ms":%d,"ts_ns":%d}'
            % (
                cursor.encode(), _LETTERS[operation], old, b"null" if after is None else encode(after),
                self._dsql_source(part.catalog, part.commit_ts, part.txid, relation, operation), now // 1_000_000, now,
            ),
        )  # fmt: skip


def _named(relation: StreamedRelation) -> bytes:
    found: bytes | None = relation.encoders.get("named")
    if found is None:
        found = b'"schema":%b,"table":%b' % (_encode(relation.schema), _encode(relation.name))
        relation.encoders["named"] = found
    return found


def _times(unix_us: int) -> bytes:
    return b'"ts_ms":%d,"ts_us":%d,"ts_ns":%d' % (unix_us // 1000, unix_us, unix_us * 1000)
