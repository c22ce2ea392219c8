"""Tests of splitting large values into chunks.

Goal: a reader that joins the parts of an event gets exactly the proposed writes, whatever their sizes and wherever it
stopped in an earlier attempt. No fragment exceeds its size limit. A build that does not support chunks rejects them
with a specific error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import CorruptData
from journal.event import (
    Event,
    Fragment,
    Outcome,
    Proposal,
    UnknownFormat,
    Verdict,
    Write,
    WriteKind,
    decode_entry,
    decode_writes,
    encode_fragment,
)
from journal.proposals.large_transaction import LargeTransaction
from journal.runtime.replica import Replica, ReplicaSettings
from journal.value_chunks import PIECE, ChunkAssembler, split_write
from tests.journal.cluster import run, simulated
from tests.journal.simulated import SimulatedDisk

ENTRY_BYTES_MAX = 64
INSERT = int(WriteKind.INSERT)
KEY = b"\0\0\0\1\0\1"


class Sent:
    """A fake proposer that collects the fragments it is given."""

    entry_bytes_max = ENTRY_BYTES_MAX

    def __init__(self) -> None:
        self.fragments: list[Fragment] = []

    def now_us(self) -> int:
        return 1

    async def enqueue_fragment(self, fragment: Fragment, refused: Callable[[Verdict], None]) -> Verdict | None:
        self.fragments.append(fragment)
        return None

    def has_staged(self, txid: int, fragments_count: int) -> bool:
        return True

    def abandon(self, txid: int) -> None:
        raise AssertionError("nothing is given up here")

    async def submit(self, proposal: Proposal) -> Verdict:
        return Verdict(Outcome.COMMITTED)


def fragments_of(writes: list[Write]) -> list[Fragment]:
    sent = Sent()
    large = LargeTransaction(sent, 1, 0, 1 << 30, 1 << 30)
    assert asyncio.run(large.add(writes))
    return sent.fragments


def parts_of(writes: list[Write]) -> list[Event]:
    """Return the event's parts as stored in the event log, including the final empty part."""
    parts = [decode_writes(each.packed) for each in fragments_of(writes)] + [[]]
    last = len(parts) - 1
    return [Event(1, 10, 1, (0, "", ""), [], [], part, part < last, [], False, some) for part, some in enumerate(parts)]


writes_of_all_sizes = st.lists(
    st.tuples(
        st.binary(min_size=6, max_size=8),
        st.one_of(st.binary(max_size=5), st.integers(0, 400).map(lambda size: bytes(range(256)) * 2 + b"x" * size)),
        st.sampled_from([0, 1, 2, 4, 8]),
    ),
    max_size=12,
)


@given(writes_of_all_sizes, st.integers(0, 60))
def test_joined_writes_equal_the_proposed_writes(writes: list[Write], stopped_after: int) -> None:
    fragments = fragments_of(writes)
    assert all(len(each.packed) <= ENTRY_BYTES_MAX + 24 for each in fragments)
    assert sum(each.keys_count for each in fragments) == sum(kind in (0, 1, 2) for _, _, kind in writes)
    parts = parts_of(writes)
    raw = [list(part.writes) for part in parts]
    joiner = ChunkAssembler()
    for part in parts[:stopped_after]:  # read partway, then restart the event
        joiner.whole(part)
    assert [write for part in parts for write in joiner.whole(part).writes] == writes
    assert [part.writes for part in parts] == raw  # unmodified, since other readers share the events


def test_chunks_have_equal_size() -> None:
    pieces = list(split_write((KEY, bytes(range(100)), INSERT), 30))
    assert [(len(value), kind) for _, value, kind in pieces] == [(25, PIECE)] * 3 + [(25, INSERT)]
    assert b"".join(value for _, value, _ in pieces) == bytes(range(100))


@pytest.mark.parametrize("following", [[], [(b"another", b"value", INSERT)]])
def test_value_without_its_last_chunk_is_corrupt(following: list[Write]) -> None:
    joiner = ChunkAssembler()
    assert joiner.join([(b"before", b"1", INSERT), (KEY, b"begun", PIECE)]) == [(b"before", b"1", INSERT)]
    with pytest.raises(CorruptData, match=KEY.hex()):
        joiner.join(following)


def test_builds_without_chunk_support_reject_chunked_fragments(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that a build limited to format version 1 raises UnknownFormat.

    If it continued, it would judge the transaction malformed and its history would diverge.
    """
    small, piece, *_ = fragments_of([(b"before", b"1", INSERT), (KEY, b"x" * 100, INSERT)])
    assert (encode_fragment(small)[1], encode_fragment(piece)[1]) == (1, 2)
    assert decode_entry(encode_fragment(piece)) == piece
    monkeypatch.setattr("journal.event._CHUNK_VERSION", 1)
    assert decode_entry(encode_fragment(small)) == small
    with pytest.raises(UnknownFormat, match="format version 2, expected 1"):
        decode_entry(encode_fragment(piece))


def test_event_logs_with_chunked_values(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that such logs verify after a restart, and that builds without chunk support reject them."""
    disk = SimulatedDisk()
    settings = ReplicaSettings(directory="/j", entry_bytes_max=4096, event_segment_bytes=8192)
    value = bytes(range(250)) * 80

    async def work() -> None:
        replica = Replica(simulated(disk), settings)
        await replica.start()
        assert (await replica.submit(Proposal(1, 0, [(KEY, value, INSERT)]))).committed
        await replica.stop()
        replica = Replica(simulated(disk), settings)
        await replica.start()
        assert list(replica.events.verify())[-1] == 1
        parts = list(replica.events.read(1))
        assert [len(part.writes) for part in parts] == [1] * 10 + [0]
        assert [write for part in map(ChunkAssembler().whole, parts) for write in part.writes] == [(KEY, value, INSERT)]
        monkeypatch.setattr("journal.log.event_records._EVENT_KINDS", (2, 3, 4))
        with pytest.raises(UnknownFormat, match="record of unknown kind 5"):
            list(replica.events.read(1))
        monkeypatch.undo()
        await replica.stop()

    run(work())


def test_chunks_are_allowed_only_in_fragments() -> None:
    async def work() -> None:
        replica = Replica(simulated(SimulatedDisk()), ReplicaSettings(directory="/j"))
        await replica.start()
        assert (await replica.submit(Proposal(1, 0, [(KEY, b"x", PIECE)]))).outcome is Outcome.MALFORMED
        assert (await replica.submit(Proposal(2, 0, [(KEY, b"x", INSERT)]))).committed
        await replica.stop()

    run(work())
