"""Tests of a storage view that derives an index from its own rows.

Goal: the entries are the same however the steps arrive (staged, replayed in any batches, too few, or again after a
crash), and a storage view that cannot compute them says so instead of going without.

Method: a table of 200 rows with tiny steps and sort runs. The expected entries are written out here, from the key
format in `storage.encoding.keys`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from journal.event import Event, Write, WriteKind
from storage import external_sort
from storage.catalog.objects import PUBLIC_OID, Column, Index, KeyPart, Table, encode_object
from storage.comparison import compare
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.encoding.rows import encode_row
from storage.encoding.versions import DamagedView
from storage.erasure import erase_view
from storage.mvcc import derived_indexes, scans
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.derived_indexes import DERIVE, first_step
from storage.ranges.dealer import Dealer
from storage.ranges.range_map import END_KEY, FIRST_KEY
from storage.store import NEWEST
from storage.view import StorageView
from tests.storage.ranges.workload import crash_image, fetch_all
from tests.storage.replaying import replay
from tests.storage.test_view import catalog_event, event

COLUMNS = (Column(number=1, name="a", type=25), Column(number=2, name="b", type=25))
TABLE = Table(oid=20000, name="t", schema=PUBLIC_OID, storage=1000, columns=COLUMNS)
INDEX = Index(oid=20001, name="i", schema=PUBLIC_OID, table=20000, index_id=1, key=(KeyPart(number=2),), unique=True)
ROWS, ENTRIES = keys.prefix(1000, 0), keys.prefix(1000, 1)
VALUES = {b"%d\0" % number: None if number % 9 == 0 else f"v{number * 7 % 200}" for number in range(200)}
"""The indexed column, by the rest of the row's key, whose length varies."""
EXPECTED = sorted(
    (ENTRIES + (b"\3" + suffix if value is None else b"\2" + value.encode() + b"\0"), suffix)
    for suffix, value in VALUES.items()
)
TXID = 3


@pytest.fixture(autouse=True)
def tiny_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(derived_indexes, "STEP_ROWS", 7)
    for name, value in {"RUN_LENGTH": 16, "BLOCKS_PER_RUN": 4, "RUNS_MAX": 4}.items():
        monkeypatch.setattr(external_sort, name, value)


@pytest.fixture
def view(tmp_path: Path) -> Iterator[StorageView]:
    with closing(StorageView(tmp_path / "view")) as opened:
        yield opened


def row(suffix: bytes, value: str | None) -> Write:
    return ROWS + suffix, encode_row(["other", value]), int(WriteKind.INSERT)


def history(step_count: int, *more_rows: Write) -> list[Event]:
    """Return the events that create and fill the table, and the parts of the one that derives the index."""
    first = first_step(TABLE, INDEX)
    assert first is not None
    steps = [first, *[(ENTRIES, b"", DERIVE)] * (step_count - 1)]
    records = [
        (CATALOG_PREFIX + item.oid.to_bytes(4), encode_object(item), int(WriteKind.KEY_UPDATE))
        for item in (replace(TABLE, indexes=(INDEX.oid,)), INDEX)
    ]
    writes = [*external_sort.slices(steps, 4), records, []]
    parts = [event(TXID, each, part=number, more=bool(each)) for number, each in enumerate(writes)]
    parts[0].catalog_changes = [TABLE.oid, INDEX.oid]
    return [catalog_event(1, TABLE), event(2, [*map(row, VALUES, VALUES.values(), strict=False), *more_rows]), *parts]


def stage(view: StorageView | Dealer, parts: list[Event]) -> None:
    for part in parts:
        view.stage(TXID, part.writes)


def last_of(events: list[Event]) -> Event:
    return replace(events[-1], catalog_changes=events[2].catalog_changes)


def entries(view: StorageView) -> list[tuple[bytes, bytes]]:
    return fetch_all(view.store.scan(ENTRIES, keys.successor(ENTRIES), view.snapshot))


@pytest.mark.parametrize("step_count", [1, 60, 200])
def test_staging_and_replay_give_the_entries(view: StorageView, tmp_path: Path, step_count: int) -> None:
    events = history(step_count)
    view.apply(events[:2])
    stage(view, events[2:-1])
    assert view.derivations[TXID].is_finished == (step_count == 200)
    view.publish(last_of(events))
    assert entries(view) == EXPECTED
    assert not view.derivations
    with closing(StorageView(tmp_path / "one batch")) as replayed:
        replayed.apply(events)
        assert entries(replayed) == EXPECTED
        assert compare(view, replayed) == []


@pytest.mark.parametrize("is_staged", [True, False])
def test_the_event_is_delivered_again_after_a_crash(view: StorageView, tmp_path: Path, is_staged: bool) -> None:
    events = history(200)
    view.apply(events[:2])
    for part in events[2:]:
        stage(view, [part]) if is_staged else view.apply([part])
        if 0 < len(fetch_all(view.store.dedicated_scan(ENTRIES, keys.successor(ENTRIES), 10 * TXID))) < len(EXPECTED):
            break
    assert part.more
    view.flush()
    crash_image(view.path, tmp_path / "crashed")
    with (
        closing(StorageView(tmp_path / "crashed")) as crashed,
        closing(replay(events, tmp_path / "replay")) as replayed,
    ):
        assert entries(crashed) == []
        crashed.apply(events)
        assert entries(crashed) == EXPECTED
        assert compare(crashed, replayed) == []


def test_a_step_ends_early_at_deleted_rows_and_long_keys(view: StorageView, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scans, "TOMBSTONE_LIMIT", 2)
    for name, value in {"SKIPPING_SECONDS_MAX": 0, "STEP_KEY_BYTES": 1, "_FETCH_ROWS": 1}.items():
        monkeypatch.setattr(derived_indexes, name, value)
    events = history(1, *[(ROWS + b"!%d\0" % number, b"", int(WriteKind.DELETE)) for number in range(4)])
    view.apply(events[:2])
    stage(view, events[2:3])
    assert view.derivations[TXID].read_bytes == 0
    view.stage(TXID, [(ENTRIES, b"", DERIVE)])
    assert view.derivations[TXID].read_bytes == sum(map(len, row(b"0\0", None)[:2]))
    stage(view, events[3:-1])
    view.publish(last_of(events))
    assert entries(view) == EXPECTED


def test_a_recipe_that_could_be_split_into_chunks_is_not_sent() -> None:
    added = replace(COLUMNS[1], missing=bytes(600_000))
    assert first_step(replace(TABLE, columns=(COLUMNS[0], added)), INDEX) is None


def test_an_aborted_transaction_leaves_nothing(view: StorageView) -> None:
    events = history(200)
    view.apply(events[:2])
    stage(view, events[2:-1])
    view.unstage(TXID)
    assert entries(view) == []
    assert not view.derivations


def test_erasure_waits_for_a_derivation_that_has_no_entries_yet(view: StorageView) -> None:
    events = history(200, row(b"!\0", "erased value"))
    view.apply(events[:2])
    stage(view, events[2:3])
    view.apply([event(3, [(ROWS + b"!\0", b"", int(WriteKind.DELETE))]), event(4, [])])

    async def erase() -> None:
        async for holder in erase_view(view, 35, lambda: NEWEST):
            if "large transaction" in holder:
                view.unstage(TXID)

    asyncio.run(erase())
    if view.derivations:
        stage(view, events[3:-1])
    assert not any(b"erased value" in key for key in view.written_database().keys())  # noqa: SIM118


@pytest.mark.parametrize("value", [encode_row(["other", 7]), b"\xc1"])
def test_a_malformed_row_is_a_problem_and_does_not_stop_the_node(view: StorageView, value: bytes) -> None:
    events = history(200, (ROWS + b"odd\0", value, int(WriteKind.INSERT)))
    view.apply(events[:2])
    stage(view, events[2:-1])
    assert view.derivations[TXID].problem.startswith("a value has no key")


def test_a_duplicate_is_a_problem_before_the_commit_and_damage_after_it(view: StorageView) -> None:
    events = history(200, row(b"twin\0", "v7"))
    view.apply(events[:2])
    stage(view, events[2:-1])
    assert view.derivations[TXID].problem == "a key is duplicated"
    with pytest.raises(DamagedView, match="a key is duplicated"):
        view.publish(last_of(events))


@pytest.mark.parametrize("is_staged", [True, False])
@pytest.mark.parametrize(
    ("bounds", "has_rows"),
    [
        (Bounds(FIRST_KEY, EXPECTED[50][0]), True),
        (Bounds(ROWS + b"5", ENTRIES), True),  # it needs none
        (Bounds(ROWS + b"5", END_KEY), False),
        (Bounds(EXPECTED[50][0], END_KEY), False),
    ],
)
def test_a_partial_view_derives_its_share_or_fails(
    tmp_path: Path, bounds: Bounds, has_rows: bool, is_staged: bool
) -> None:
    events, errors = history(60), []

    def fail(view: StorageView, error: Exception) -> None:
        errors.append(str(error))
        dealer.remove(view)

    dealer = Dealer(fail)
    with closing(StorageView(tmp_path / "view", bounds=bounds)) as view:
        assert view.bounds != ALL_KEYS
        dealer.add(view)
        dealer.apply(events[:2] if is_staged else events)
        if is_staged:
            stage(dealer, events[2:-1])
            assert not errors  # the transaction might still abort
            dealer.publish(last_of(events))
        if has_rows:
            assert (entries(view), errors) == ([each for each in EXPECTED if bounds.low <= each[0] < bounds.high], [])
        else:
            assert [error.endswith("it lacks rows of the table") for error in errors] == [True]
