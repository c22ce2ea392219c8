"""Integrity checks on the journal's events, and decoding of the events for the proof.

`check_chain` takes the events as the event log returns them, including the parts of large transactions. It verifies
that positions count 1, 2, 3 … without gaps, commit timestamps increase, parts are consecutive, and each hash is the
SHA-256 of the previous hash and the event's bytes. The hash is recomputed here. Only the event encoding is shared with
the journal, because it defines those bytes.

`decode_events` converts each event to a `JournalEvent`. Only the caller knows how workload keys map to stored rows, so
it supplies a `Decoder` that converts an event's writes to (key, new content) pairs. The conflict strength of each
stored key comes from the table in journal/DESIGN.md. That table is deliberately duplicated here, so that the checker
does not share a mistake in the adjudicator's table.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence

from journal.event import GENESIS_HASH, Event, LockStrength, WriteKind, encode_event_body
from journal.value_chunks import ChunkAssembler
from storage.encoding.messages import OPEN_TRANSACTIONS_PREFIX
from tests.checker.history import Content, JournalEvent, Key, Touch
from tests.checker.report import AnomalyKind, Findings, Report

Decoder = Callable[[Event], Iterable[tuple[Key, Content]]]
"""A function that returns (key, new content) for each workload key changed by an event or by one part of it.

It is called once per event, in order, and may keep state, for example when each list element is a separate row.
"""

TOUCH_OF_KIND: dict[int, Touch | None] = {
    WriteKind.INSERT: Touch.EXCLUSIVE,
    WriteKind.UPDATE: Touch.UPDATE,
    WriteKind.DELETE: Touch.EXCLUSIVE,
    WriteKind.KEY_UPDATE: Touch.EXCLUSIVE,
    WriteKind.ENTRY_PUT: None,
    WriteKind.ENTRY_DELETE: None,
    WriteKind.UNIQUE_PUT: Touch.EXCLUSIVE,
    WriteKind.UNIQUE_DELETE: Touch.EXCLUSIVE,
    WriteKind.UNCHECKED: None,
    WriteKind.MOVED: None,
    WriteKind.PIECE: None,
    WriteKind.DERIVE: None,
    LockStrength.KEY_SHARE: Touch.SHARE,
    LockStrength.SHARE: Touch.FOR_SHARE,
    LockStrength.EXCLUSIVE: Touch.EXCLUSIVE,
    LockStrength.NO_KEY_UPDATE: Touch.UPDATE,
}
"""Conflict strength of each kind of write and lock. None means that it is not checked for conflicts."""


def check_chain(events: Sequence[Event]) -> Report:
    """Check the positions, timestamps, parts and hashes of `events`, which may start at any position."""
    findings = Findings(())
    previous: Event | None = None
    for event in events:
        problem = _order_problem(previous, event)
        if problem is not None:
            findings.add(AnomalyKind.JOURNAL_ORDER, problem, ())
        if previous is not None:
            expected = previous.hash
        else:
            expected = GENESIS_HASH if event.position == 1 else event.previous_hash
        if event.previous_hash != expected or event.hash != _hash(event):
            link = (
                "is not chained to the event before" if event.previous_hash != expected else "is not what its hash says"
            )
            findings.add(AnomalyKind.HASH_CHAIN, f"event {event.position} (part {event.part}) {link}", ())
        previous = event
    if previous is not None and previous.more:
        findings.add(AnomalyKind.JOURNAL_ORDER, f"event {previous.position} ends after part {previous.part}", ())
    return findings.report(("events in the chain", len(events)))


def _order_problem(previous: Event | None, event: Event) -> str | None:
    if previous is None:
        return f"the first event, {event.position}, begins with part {event.part}" if event.part else None
    if previous.more:
        same = (event.position, event.commit_ts, event.txid, event.part) == (
            previous.position,
            previous.commit_ts,
            previous.txid,
            previous.part + 1,
        )
        return None if same else f"part {previous.part} of event {previous.position} is followed by something else"
    if event.position != previous.position + 1 or event.part:
        return f"event {previous.position} is followed by event {event.position}, part {event.part}"
    if event.commit_ts <= previous.commit_ts:
        return (
            f"event {event.position} has commit timestamp {event.commit_ts}, and the one before it {previous.commit_ts}"
        )
    return None


def _hash(event: Event) -> bytes:
    body = encode_event_body(event, event.writes)
    return hashlib.sha256(event.previous_hash + body).digest()


def decode_events(events: Iterable[Event], decode: Decoder) -> tuple[JournalEvent, ...]:
    """Return one `JournalEvent` per event, with multi-part events joined.

    Events that change no workload key are included, because they can still conflict.
    """
    decoded: list[JournalEvent] = []
    touches: list[tuple[bytes, Touch]] = []
    contents: dict[Key, Content] = {}
    for event in map(ChunkAssembler().whole, events):
        for key, _, kind in event.writes:
            touch = TOUCH_OF_KIND[kind]
            if touch is not None:
                touches.append((key, touch))
        for key, strength in event.locks:
            touch = TOUCH_OF_KIND[strength]
            if touch is not None:
                touches.append((key, touch))
        contents.update(decode(event))
        if not event.more:
            # A transaction that only read takes effect at its snapshot, not at the event that ends its registration.
            is_empty = not event.part and [key.startswith(OPEN_TRANSACTIONS_PREFIX) for key, _, _ in event.writes] == [
                True
            ]
            decoded.append(
                JournalEvent(
                    position=event.position,
                    commit_us=event.commit_ts,
                    txid=-event.txid if is_empty and not event.locks else event.txid,
                    touches=tuple(touches),
                    contents=tuple(contents.items()),
                )
            )
            touches, contents = [], {}
    return tuple(decoded)
