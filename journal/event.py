"""The journal's data types (proposals, batches, fragments, events, verdicts) and their binary encodings.

    SQL node ── Proposal ──▶ leader ── Block of proposals ──▶ Raft ──▶ adjudicator ── Verdict ──▶ SQL node
                                                                          └── Event ──▶ event log ──▶ views, streams

All types are encoded as msgpack with msgspec. Structs are arrays, so field names are not stored. A writer may append
fields, which an older reader ignores, and a reader fills in defaults for a shorter array. Any other change needs a new
format version. The first two bytes of every Raft entry are its kind and version, and an unknown value raises
`UnknownFormat`.

A *write* is the plain tuple (key, value, kind). The key is the storage view's key without the timestamp: 4 bytes of
relation storage id (big endian), 2 bytes of index id, then the encoded columns. The value is the post-image, or b"" for
a tombstone. The kind is a `WriteKind`, which determines how the adjudicator checks the key. A *lock* is (key,
`LockStrength`). The post-image of an update may leave out large values (`storage.encoding.large_values`).

A transaction that does not fit in one batch (`Block`) is sent as `Fragment`s, followed by a `Proposal` whose
`fragments` field counts them. Its event is published in parts: several `Event`s with the same position and timestamp,
all but the last with `more` set. A storage view writes each part but advances its frontier only with the last one, so
the transaction becomes visible atomically and no reader holds more than one part in memory. A value larger than a
fragment is split into chunks (`journal.value_chunks`).

Hot path: the structs are not tracked by the garbage collector (they contain no cycles) and writes are tuples. A one-row
proposal encodes in about 0.3 µs and decodes in 0.7 µs. tests/journal/bench_commit.py checks this.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Sequence
from operator import attrgetter

import msgspec

from journal.errors import CorruptData, NodeFatal

Write = tuple[bytes, bytes, int]
"""(key without timestamp, post-image or b"" for a tombstone, WriteKind)"""

Lock = tuple[bytes, int]
"""(key without timestamp, LockStrength)"""

Provenance = tuple[int, str, str]
"""(node id of the SQL node, user name, application name)"""

NO_PROVENANCE: Provenance = (0, "", "")

FORMAT_VERSION = 1
FIRST_ORDERED_ID = 1 << 62
"""Lower transaction ids are allocated by nodes, and the others follow journal order (`transaction_ids.ordered_id`)."""

RELATION_BYTES = 4
"""Length of the relation prefix of every key. Bulk transactions without key hashes are checked by it."""

OVER_QUOTA = "the account has reached its storage quota"
"""The reason of a DISK_FULL verdict that a quota has caused."""

FIRST_TABLE = (1000).to_bytes(RELATION_BYTES)
"""Lower prefixes belong to system relations such as the catalog. All transactions share those relations, so even bulk
transactions are checked per key in them.
"""

JOURNAL_ONLY = (4).to_bytes(RELATION_BYTES) + (2).to_bytes(2)
"""The prefix of UNCHECKED writes that only change streams read. No storage view stores them."""

OBSERVED = (6).to_bytes(RELATION_BYTES)
"""The prefix of the writes that nodes act on as they apply an event, such as notifications. They must not be sent in
fragments, whose writes a node stages without looking at them.
"""


class WriteKind(enum.IntEnum):
    """The type of a write, which determines its conflict check (architecture §3). Hot paths pass plain ints."""

    INSERT = 0
    UPDATE = 1
    """Non-key update: compatible with FOR KEY SHARE."""
    DELETE = 2
    KEY_UPDATE = 3
    """An update of the row's key or of columns that a foreign key may reference. It is exclusive."""
    ENTRY_PUT = 4
    """An entry of a non-unique index. Only the range checks of SERIALIZABLE consider it."""
    ENTRY_DELETE = 5
    UNIQUE_PUT = 6
    UNIQUE_DELETE = 7
    UNCHECKED = 8
    """Rows that need no check at all, such as sequence state or statistics."""
    MOVED = 12
    """An unchanged row copied to new storage for its table. No other transaction can see that storage, and change
    streams skip the write.
    """
    PIECE = 13
    """A chunk of a value that continues in the next write of the same key. Only in fragments
    (`journal.value_chunks`).
    """
    DERIVE = 14
    """A step in which every storage view computes entries of a new index (`storage.mvcc.derived_indexes`). Only in
    fragments that have no other writes.
    """


class LockStrength(enum.IntEnum):
    """Row lock modes. They use values that WriteKind skips, so that one lookup table covers both."""

    KEY_SHARE = 9
    EXCLUSIVE = 10
    """FOR UPDATE."""
    NO_KEY_UPDATE = 11
    SHARE = 15


class Proposal(msgspec.Struct, array_like=True, gc=False):
    """The post-images and conflict checks that a SQL node submits at COMMIT. It never contains SQL statements.

    Attributes:
        txid: The 63-bit transaction id, which is never reused (`journal.proposals.transaction_ids`).
        snapshot: Commit timestamp (µs) of the last event visible to the transaction.
        writes: The writes in the order in which they must be applied, one per row.
        locks: Rows that were locked but not written.
        reads: Row keys and unique-index keys that were read. SERIALIZABLE only.
        ranges: Half-open key ranges [low, high) that were read. SERIALIZABLE only.
        dependencies: (object id, version) of every catalog object that the transaction relied on. The version is the
            commit timestamp of the object's last change known to the transaction. A change later than both the version
            and the snapshot is a schema conflict. Object 0 represents the whole catalog and is checked like any other
            object: a transaction that relies on the whole catalog lists 0 here, and one whose change affects all
            transactions lists 0 in `catalog_changes`.
        catalog_changes: Ids of the objects that this proposal's DDL changes. A transaction id may also be listed, which
            prevents that transaction from committing (`journal.proposals.transaction_status`), or a `floor_id`.
        provenance: The SQL node, user and application that ran the transaction.
        fragments: Number of `Fragment`s that precede this proposal and carry further writes and locks.
    """

    txid: int
    snapshot: int
    writes: list[Write] = []
    locks: list[Lock] = []
    reads: list[bytes] = []
    ranges: list[tuple[bytes, bytes]] = []
    dependencies: list[tuple[int, int]] = []
    catalog_changes: list[int] = []
    provenance: Provenance = NO_PROVENANCE
    fragments: int = 0


class Fragment(msgspec.Struct, array_like=True, gc=False):
    """A size-bounded part of a large transaction, ordered by Raft before the transaction's proposal.

    Attributes:
        txid: The transaction id.
        snapshot: The transaction's snapshot.
        sent_at: The SQL node's clock in µs since the Unix epoch. When a transaction's last fragment is older than the
            conflict window, in log time, all its fragments are dropped.
        number: Sequence number 0, 1, 2 … without gaps.
        writes_count: Number of writes in `packed`.
        keys_count: Number of writes and locks that count toward the limit for a bulk transaction.
        relations: The pairs that a bulk transaction is checked by: (4-byte relation prefix, strongest `LockStrength`
            that this fragment's writes and locks request in that relation). If whole keys are listed instead of a
            prefix, they are the only keys of that relation that the transaction accesses. The last fragments may have
            (block, KEY_HASHES) pairs instead (`journal.adjudication.key_hashes`).
        packed: A list[Write] as msgpack (see `decode_writes`). It is passed unchanged to the event log and storage
            views.
        locks: Additional row locks.
    """

    txid: int
    snapshot: int
    sent_at: int
    number: int
    writes_count: int
    keys_count: int
    relations: list[Lock]
    packed: bytes
    locks: list[Lock] = []


class Block(msgspec.Struct, array_like=True, gc=False):
    """A batch of proposals that the leader grouped into one Raft entry (group commit).

    Attributes:
        leader: Node id of the leader that built the batch.
        timestamp: The leader's hybrid clock in µs since the Unix epoch. The batch's commit timestamps start here.
        proposals: The proposals in adjudication order.
        abandoned: Ids of transactions that their SQL node abandoned, whose fragments must be dropped.
    """

    leader: int
    timestamp: int
    proposals: list[Proposal]
    abandoned: list[int] = []


class _RawBlock(msgspec.Struct, array_like=True, gc=False):
    """A Block whose proposals are already encoded. It encodes to the same bytes as a Block."""

    leader: int
    timestamp: int
    proposals: list[msgspec.Raw]
    abandoned: list[int] = []


class Event(msgspec.Struct, array_like=True, gc=False):
    """One committed transaction, or one part of a large one.

    Attributes:
        position: Sequence number 1, 2, 3 … without gaps.
        commit_ts: Commit timestamp in µs since the Unix epoch, strictly increasing with position. It is the MVCC
            version of every row written.
        txid: The transaction id.
        provenance: The SQL node, user and application that ran the transaction.
        catalog_changes: Ids of the objects that the event's DDL changes. Set on the first part.
        locks: Rows that were locked but not written. Needed only to rebuild the adjudicator's state after a restart.
        part: Part number 0, 1, 2 … within a large transaction, otherwise 0.
        more: True if further parts follow. The event is complete, and may become visible, when this is False.
        relations: The (relation prefix, LockStrength) pairs that a bulk transaction was checked by. Set on its first
            part. A part also has the blocks of key hashes that its fragment had.
        bulk: Whether the transaction was checked by key hashes or per relation. Set on every part.
        writes: The writes in the order in which they must be applied, one per row.
        previous_hash: The hash chain value before this part.
        hash: SHA-256 over previous_hash and the encoded body.
    """

    position: int
    commit_ts: int
    txid: int
    provenance: Provenance
    catalog_changes: list[int]
    locks: list[Lock]
    part: int
    more: bool
    relations: list[Lock]
    bulk: bool
    writes: list[Write]
    previous_hash: bytes = b""
    hash: bytes = b""


_COPIED_BYTES_MAX = 16 << 10
"""Below this size, concatenating the hash and the body is faster than hashing them in two calls."""

HASH_BYTES = 32
GENESIS_HASH = bytes(HASH_BYTES)
"""The hash chain value before position 1."""


class Outcome(enum.IntEnum):
    """The result of a proposal."""

    COMMITTED = 0
    CONFLICT = 1
    """A checked key was changed after the snapshot (OC000)."""
    SCHEMA_CONFLICT = 2
    """A catalog object that the transaction relied on has changed (OC001)."""
    TOO_OLD = 3
    """The snapshot has left the conflict window."""
    TOO_LARGE = 4
    """The post-images exceed the size limit for one transaction."""
    OVERLOADED = 5
    """Too many proposals are queued. Nothing was ordered, so the caller can retry later."""
    NOT_LEADER = 6
    """This node cannot order proposals now; nothing was ordered."""
    MALFORMED = 7
    """The proposal is inconsistent (missing fragments, unknown kind, or a snapshot ahead of the log)."""
    DISK_FULL = 8
    """The leader has no space left for the journal; nothing was ordered."""
    UNKNOWN = 9
    """The proposal was ordered, but this node stopped or lost its leader before it learned the result. The caller
    should look up the transaction's status.
    """
    GIVEN_UP = 10
    """A client requested the transaction's status before it was decided, and the status was reported as aborted."""


class Verdict(msgspec.Struct, array_like=True, gc=False, frozen=True):
    """The journal's response to a proposal.

    Attributes:
        outcome: See Outcome.
        position, commit_ts: Position and commit timestamp of the event (COMMITTED).
        key: The conflicting key (CONFLICT), or only its relation prefix if the winner was a bulk transaction.
        winner: Id of the transaction that committed first (CONFLICT, SCHEMA_CONFLICT).
        relation: Id of the catalog object that changed (SCHEMA_CONFLICT).
        reason: Human-readable explanation (TOO_LARGE, OVERLOADED, NOT_LEADER, MALFORMED, UNKNOWN).
    """

    outcome: Outcome
    position: int = 0
    commit_ts: int = 0
    key: bytes = b""
    winner: int = 0
    relation: int = 0
    reason: str = ""

    @property
    def committed(self) -> bool:
        """Check whether the transaction committed."""
        return self.outcome is Outcome.COMMITTED


class UnknownFormat(NodeFatal):
    """The data has a kind or format version that this build does not support, because a newer Boreal wrote it."""


class EntryKind(enum.IntEnum):
    """First byte of a Raft entry. 0–3 belong to pysyncobj (regular, no-op, membership, version)."""

    NO_OP = 1
    BLOCK = 0x10
    FRAGMENT = 0x11
    CONCLUSION = 0x12
    """A Block that ends large transactions. It has either exactly one fragmented proposal or only abandoned ids."""
    MEMBERSHIP = 0x13
    """The cluster membership from this entry on (`journal.raft.membership`)."""


ENTRY_HEADER_BYTES = 2
_OUR_KINDS = frozenset({int(EntryKind.BLOCK), int(EntryKind.FRAGMENT), int(EntryKind.CONCLUSION)})
_BLOCK_HEADER = bytes([EntryKind.BLOCK, FORMAT_VERSION])
_CONCLUSION_HEADER = bytes([EntryKind.CONCLUSION, FORMAT_VERSION])
_FRAGMENT_HEADER = bytes([EntryKind.FRAGMENT, FORMAT_VERSION])
_CHUNK_VERSION = 2
"""Format version of a fragment that ends with a value chunk. A build without chunk support must reject it, because it
would reach a different verdict than the other replicas.
"""
_CHUNK_HEADER = bytes([EntryKind.FRAGMENT, _CHUNK_VERSION])
_KEYS_VERSION = 3
"""Format version of a fragment with whole keys in `relations`, which older builds must reject for the same reason."""
_KEYS_HEADER = bytes([EntryKind.FRAGMENT, _KEYS_VERSION])
_STEPS_VERSION = 4
"""Format version of a fragment of DERIVE writes, which older builds must reject for the same reason."""
_STEPS_HEADER = bytes([EntryKind.FRAGMENT, _STEPS_VERSION])
_CHUNK_END = bytes([WriteKind.PIECE])
_STEP_END = bytes([WriteKind.DERIVE])

_encoder = msgspec.msgpack.Encoder()
_encode = _encoder.encode
_encode_into = _encoder.encode_into
_proposal_decoder = msgspec.msgpack.Decoder(Proposal)
_block_decoder = msgspec.msgpack.Decoder(Block)
_fragment_decoder = msgspec.msgpack.Decoder(Fragment)
_event_decoder = msgspec.msgpack.Decoder(Event)
_writes_decoder = msgspec.msgpack.Decoder(list[Write])
_sha256 = hashlib.sha256
_fields_before_writes = attrgetter(*Event.__struct_fields__[: Event.__struct_fields__.index("writes")])
_body_fields = attrgetter(*Event.__struct_fields__[: Event.__struct_fields__.index("writes") + 1])


def encode_proposal(proposal: Proposal) -> bytes:
    """Encode a proposal for embedding in a `Block`."""
    return _encode(proposal)


def decode_proposal(data: bytes) -> Proposal:
    """Decode the output of `encode_proposal`. Raises CorruptData."""
    try:
        return _proposal_decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise CorruptData(f"proposal of {len(data)} bytes could not be decoded: {error}") from error


def encode_block(
    leader: int, timestamp: int, proposals: Sequence[bytes], abandoned: list[int], *, conclusion: bool = False
) -> bytes:
    """Build the Raft entry for a batch of proposals that were encoded by `encode_proposal`.

    Args:
        leader: The leader's node id.
        timestamp: Start of the batch's commit timestamps, in µs since the Unix epoch.
        abandoned: Ids of aborted large transactions, whose fragments must be dropped.
        conclusion: True if the entry ends large transactions. It then has either exactly one proposal, whose writes
            were sent in earlier fragments, or only `abandoned` ids.
    """
    # The proposals were encoded when they were queued, and are copied into the entry as they are.
    buffer = bytearray(_CONCLUSION_HEADER if conclusion else _BLOCK_HEADER)
    raw = [*map(msgspec.Raw, proposals)]
    _encode_into(_RawBlock(leader, timestamp, raw, abandoned), buffer, ENTRY_HEADER_BYTES)
    return bytes(buffer)


def encode_fragment(fragment: Fragment) -> bytes:
    """Build the Raft entry for one fragment."""
    # The version is the lowest that covers the content, so that older builds reject only what they would misread.
    buffer = bytearray(_CHUNK_HEADER if ends_with_chunk(fragment.packed) else _FRAGMENT_HEADER)
    if any(len(prefix) > RELATION_BYTES for prefix, _ in fragment.relations):
        buffer[:] = _KEYS_HEADER
    elif fragment.packed.endswith(_STEP_END):  # the last byte is the kind of the last write
        buffer[:] = _STEPS_HEADER
    _encode_into(fragment, buffer, ENTRY_HEADER_BYTES)
    return bytes(buffer)


def decode_entry(entry: bytes) -> Block | Fragment | None:
    """Decode a Raft entry. Return None for no-op and membership entries, which the state machine ignores.

    Raises:
        UnknownFormat: A newer version wrote the entry.
        CorruptData: The entry has a known kind but cannot be decoded.
    """
    kind = entry[0]
    if kind == EntryKind.NO_OP or kind == EntryKind.MEMBERSHIP:
        return None

    if len(entry) < ENTRY_HEADER_BYTES or kind not in _OUR_KINDS:
        raise UnknownFormat(f"Raft entry of unknown kind {kind:#x}")
    newer = _CHUNK_VERSION, _KEYS_VERSION, _STEPS_VERSION
    if entry[1] != FORMAT_VERSION and not (kind == EntryKind.FRAGMENT and entry[1] in newer):
        raise UnknownFormat(f"Raft entry of kind {kind:#x} has format version {entry[1]}, expected {FORMAT_VERSION}")

    # The view avoids a copy of an entry that may have megabytes.
    try:
        body = memoryview(entry)[ENTRY_HEADER_BYTES:]
        return _fragment_decoder.decode(body) if kind == EntryKind.FRAGMENT else _block_decoder.decode(body)
    except msgspec.MsgspecError as error:
        raise CorruptData(
            f"Raft entry of kind {kind:#x} and {len(entry)} bytes could not be decoded: {error}"
        ) from error


def encode_writes(writes: list[Write]) -> bytes:
    """Encode writes in the format of `Fragment.packed`."""
    return _encode(writes)


def ends_with_chunk(packed: bytes) -> bool:
    """Check whether the encoded writes end with a non-final chunk of a large value that was split.

    The last byte of `packed` is the kind of its last write.
    """
    return packed.endswith(_CHUNK_END)


def decode_writes(packed: bytes) -> list[Write]:
    """Decode the output of `encode_writes`. Raises CorruptData."""
    try:
        return _writes_decoder.decode(packed)
    except msgspec.MsgspecError as error:
        raise CorruptData(f"packed writes of {len(packed)} bytes could not be decoded: {error}") from error


def encode_event_body(event: Event, writes: list[Write] | msgspec.Raw) -> bytes:
    """Return the canonical encoding of an event, which the hash chain covers, given its writes or their encoding."""
    return _encode((*_fields_before_writes(event), writes))


def chain_events(previous_hash: bytes, events: list[Event]) -> list[bytes]:
    """Set the hashes of consecutive events, and return three items for each: its length, its hash and its body.

    Hot path: this is `encode_event_body` and `chain_hash`, inlined.
    """
    pieces: list[bytes] = []
    for event in events:
        body = _encode(_body_fields(event))
        event.previous_hash = previous_hash
        event.hash = previous_hash = _sha256(previous_hash + body).digest()
        pieces += (len(body).to_bytes(4, "little"), previous_hash, body)
    return pieces


def chain_hash(previous_hash: bytes, body: bytes) -> bytes:
    """Return the next hash chain value, the SHA-256 of `previous_hash` and `body`.

    It takes 0.5 µs for a small event (BLAKE2b: 0.6 µs) and 0.55 ms per MiB.
    """
    if len(body) < _COPIED_BYTES_MAX:
        return _sha256(previous_hash + body).digest()
    digest = _sha256(previous_hash)
    digest.update(body)
    return digest.digest()


class EventHead(msgspec.Struct, array_like=True, gc=False):
    """The leading fields of an `Event`. Decoding skips the remaining fields."""

    position: int
    commit_ts: int
    txid: int


_decode_head = msgspec.msgpack.Decoder(EventHead).decode


def decode_event_head(body: bytes | memoryview) -> EventHead:
    """Decode only the leading fields of an event from its canonical encoding. Raises CorruptData."""
    try:
        return _decode_head(body)
    except msgspec.MsgspecError as error:
        raise CorruptData(f"event of {len(body)} bytes could not be decoded: {error}") from error


def decode_event(body: bytes | memoryview, previous_hash: bytes, own_hash: bytes) -> Event:
    """Decode an event from its canonical encoding and set its hashes. Raises CorruptData."""
    try:
        event = _event_decoder.decode(body)
    except msgspec.MsgspecError as error:
        raise CorruptData(f"event of {len(body)} bytes could not be decoded: {error}") from error
    event.previous_hash = previous_hash
    event.hash = own_hash
    return event


class ChainEnd(msgspec.Struct, array_like=True, frozen=True):
    """Where a history ends: its last event's position, end LSN (without a timeline's offset) and hash."""

    position: int
    lsn: int
    hash: bytes
