"""The plain data that a test records: transactions as clients saw them, and journal events.

    recorder ── Transaction, Transaction, … ──▶ History ──▶ anomalies.check   (black box: uses only the operations)
    event log ── JournalEvent, … ─────────────▶    │    ──▶ proof.prove       (white box: also uses the journal)
                                                   ▼
                                            saved and loaded as JSON lines (`python -m tests.checker FILE`)

A workload uses two kinds of *keys*. A **list** only grows: `Append` adds one element and `ReadList` returns all of
them, so one read reveals the whole version order (the central idea of Elle). A **register** is overwritten by `Write`
and read by `ReadRegister`; None means that there is no row yet. A key never changes its kind.

The result of a check is valid only if the recorder follows this contract:

- *Unique values.* No value is written twice to the same key. A retry is a new transaction with new values.
  (Bank balances repeat, so only `bank.py` and `proof.py` can check them.)
- *One clock*, in microseconds. `began_us` is read before sending the statement that fixes the snapshot, and
  `ended_us` after receiving the response to COMMIT (or the error). A begin recorded too late or an end recorded
  too early causes false positives.
- *No guessed outcomes.* The outcome is `aborted` only if the database reported it (40001, ROLLBACK). A lost
  connection or 40003 during COMMIT is `unknown`.
- *Sessions.* The transactions of one (client, process) pair run sequentially in one database session. A client
  that reconnects uses a new process index.
- Values are integers or strings. Lists stay short (a few hundred elements, then the workload moves to new keys),
  because every read repeats the whole list.

Fields that a client cannot see (snapshot, commit timestamp, position, transaction id) are optional.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from pathlib import Path

import msgspec

Key = int | str
Value = int | str
Elements = tuple[Value, ...]
Content = Value | Elements | None
"""The content of a key: a register's value, a list's elements, or None if there is no row."""


class MalformedHistory(ValueError):
    """The recorder violated this module's contract, or the file is not a history. No check is possible."""


class Append(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="append"):
    """An operation that appended `value` to the list `key`."""

    key: Key
    value: Value


class ReadList(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="read-list"):
    """An operation that read a whole list. `values` is () if there is no row.

    `locked` is True if the read used FOR UPDATE or was made by a statement that then changed the row. `sent_us` is
    when the client sent the statement, or 0 if that is not known.
    """

    key: Key
    values: Elements
    locked: bool = False
    sent_us: int = 0


class Write(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="write"):
    """An operation that overwrote the register `key`."""

    key: Key
    value: Value


class ReadRegister(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="read-register"):
    """An operation that read a register. `value` is None if there is no row; for the rest, see `ReadList`."""

    key: Key
    value: Value | None
    locked: bool = False
    sent_us: int = 0


Operation = Append | ReadList | Write | ReadRegister


class Outcome(enum.Enum):
    """The outcome of a transaction as known to its client."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    UNKNOWN = "unknown"


class Isolation(enum.Enum):
    """The isolation level that the transaction requested."""

    READ_COMMITTED = "read committed"
    SNAPSHOT = "snapshot"
    SERIALIZABLE = "serializable"


class ReadPath(enum.Enum):
    """How the transaction obtained its snapshot. All but AS_OF guarantee strong reads."""

    LOCAL = "local"
    INDEX = "index"
    AS_OF = "as-of"


class Transaction(
    msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True, tag="transaction", tag_field="line"
):
    """One attempt by a client to run a transaction.

    Attributes:
        client: The client's name, shown in reports.
        process: Index of the client's session. Session guarantees are checked per (client, process).
        node, region: Where the session was connected, shown in reports.
        began_us, ended_us: See the module docstring.
        last_sent_us: Under READ COMMITTED, when the client sent the statement that took the last snapshot, or 0.
        outcome: See `Outcome`.
        operations: The operations that got a response, in program order, except writes rolled back to a savepoint.
        isolation: See `Isolation`.
        read_path: See `ReadPath`.
        snapshot_us: White box only. The highest commit timestamp that was visible.
        commit_us, position, txid: White box only. Taken from the transaction's event.
        error: The SQLSTATE or message if the transaction did not commit, shown in reports.
        part: 1, 2 … for the parts into which `statements.py` splits a READ COMMITTED transaction; otherwise 0.
    """

    client: str
    process: int
    began_us: int
    ended_us: int
    outcome: Outcome
    operations: tuple[Operation, ...]
    node: str = ""
    region: str = ""
    isolation: Isolation = Isolation.SNAPSHOT
    read_path: ReadPath = ReadPath.INDEX
    snapshot_us: int | None = None
    commit_us: int | None = None
    position: int | None = None
    txid: int | None = None
    error: str = ""
    part: int = 0
    last_sent_us: int = 0

    @property
    def session(self) -> tuple[str, int]:
        """Return the (client, process) pair that identifies the session."""
        return (self.client, self.process)

    @property
    def order(self) -> tuple[int, int, int]:
        """Return the key that sorts the transaction within its session."""
        return (self.began_us, self.ended_us, self.part)

    @property
    def due_us(self) -> int:
        """Return the time before which every acknowledged commit must be in the snapshot, if that is `strong`."""
        return max(self.began_us, self.last_sent_us)

    @property
    def strong(self) -> bool:
        """Return whether the transaction must see everything acknowledged before it began."""
        return self.read_path is not ReadPath.AS_OF

    @property
    def writes(self) -> bool:
        """Return whether the transaction wrote anything."""
        return any(isinstance(operation, Append | Write) for operation in self.operations)


class Touch(enum.Enum):
    """The strength of an event's access to a key, as in the conflict table of journal/DESIGN.md."""

    EXCLUSIVE = "exclusive"
    UPDATE = "update"
    FOR_SHARE = "for share"
    SHARE = "share"  # FOR KEY SHARE


class JournalEvent(
    msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True, tag="event", tag_field="line"
):
    """A journal event, decoded as far as the proof needs (see `chain.decode_events`).

    Attributes:
        position, commit_us, txid: Copied from the event.
        touches: (stored key, strength) for each key that takes part in conflict detection.
        contents: (workload key, content after the event) for each key that the event changed.
    """

    position: int
    commit_us: int
    txid: int
    touches: tuple[tuple[bytes, Touch], ...] = ()
    contents: tuple[tuple[Key, Content], ...] = ()


class Header(msgspec.Struct, frozen=True, tag="history", tag_field="line"):
    """The first line of a history file. `note` describes the run's origin: seed, commit and faults."""

    version: int
    note: str = ""


class History(msgspec.Struct, frozen=True):
    """The record of a run: the transactions that clients saw and, if available, the journal's events.

    The order of `transactions` has no meaning. `T17` in an explanation refers to `transactions[17]`.
    """

    transactions: tuple[Transaction, ...]
    journal: tuple[JournalEvent, ...] = ()
    note: str = ""


FORMAT_VERSION = 1

_encode = msgspec.json.Encoder().encode
_decode_line = msgspec.json.Decoder(Header | Transaction | JournalEvent).decode


def encode_history(history: History) -> bytes:
    """Encode the history as JSON lines."""
    lines: list[Header | Transaction | JournalEvent] = [Header(FORMAT_VERSION, history.note)]
    lines += history.transactions
    lines += history.journal
    return b"\n".join(map(_encode, lines)) + b"\n"


def decode_history(lines: Iterable[bytes]) -> History:
    """Decode the lines produced by `encode_history`.

    Raises:
        MalformedHistory: The input is not a valid history. The message gives the number of a malformed line.
    """
    header: Header | None = None
    transactions: list[Transaction] = []
    journal: list[JournalEvent] = []
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            decoded = _decode_line(line)
        except msgspec.MsgspecError as error:
            raise MalformedHistory(f"line {number}: {error}") from error
        if (header is None) != isinstance(decoded, Header):
            raise MalformedHistory(f"line {number}: a history has exactly one header, in its first line")
        if isinstance(decoded, Header):
            header = decoded
            if header.version != FORMAT_VERSION:
                raise MalformedHistory(f"format version {header.version}, expected {FORMAT_VERSION}")
        elif isinstance(decoded, Transaction):
            transactions.append(decoded)
        else:
            journal.append(decoded)
    if header is None:
        raise MalformedHistory("the file is empty")
    return History(tuple(transactions), tuple(journal), header.note)


def save_history(history: History, path: Path) -> None:
    """Write the history to `path` as JSON lines."""
    path.write_bytes(encode_history(history))


def load_history(path: Path) -> History:
    """Read a history written by `save_history`.

    Raises:
        MalformedHistory: The file is not a valid history.
        OSError: The file cannot be read.
    """
    with path.open("rb") as file:
        return decode_history(file)
