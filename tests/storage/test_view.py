"""Tests of the storage view against a model, a dictionary of versions.

Method: Hypothesis generates random histories of events over a few keys. At random snapshots, every read path (get,
forward and reverse scan, scan in small chunks) must agree with the model. Garbage collection up to a horizon must then
change nothing that is visible at or after the horizon, a replay must produce an equal storage view, and reopening must
preserve the frontier.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from rocksdict import AccessType, Options, Rdict

from journal.errors import CorruptData, NodeFatal
from journal.event import Event, WriteKind
from storage.catalog.catalog import Catalog
from storage.catalog.objects import PUBLIC_OID, Column, Index, KeyPart, Table, encode_object
from storage.comparison import compare, contents
from storage.encoding import keys
from storage.encoding.versions import inverted
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.store import VersionedStore
from storage.store import NEWEST
from storage.view import META_KEY, StorageView
from tests.storage.replaying import replay

PREFIX = keys.prefix(1000, 0)
KEYS = [PREFIX + bytes([number]) for number in range(6)]
END = keys.successor(PREFIX)

Change = tuple[int, bytes]
HISTORIES = st.lists(
    st.dictionaries(
        st.integers(0, 5), st.one_of(st.just(b""), st.binary(min_size=1, max_size=3)), min_size=1, max_size=3
    ),
    min_size=1,
    max_size=40,
)


def event(position: int, writes: list[tuple[bytes, bytes, int]], *, part: int = 0, more: bool = False) -> Event:
    return Event(position, position * 10, position, (0, "", ""), [], [], part, more, [], False, writes)


def events_of(history: list[dict[int, bytes]]) -> list[Event]:
    """Return the history as events, with the write kinds that a SQL node would assign."""
    present: set[int] = set()
    events = []
    for position, changes in enumerate(history, 1):
        writes = []
        for number, value in changes.items():
            if value:
                kind = WriteKind.UPDATE if number in present else WriteKind.INSERT
                present.add(number)
            else:
                kind = WriteKind.DELETE if number in present else WriteKind.UNCHECKED
                present.discard(number)
            writes.append((KEYS[number], value, int(kind)))
        events.append(event(position, writes))
    return events


def model(history: list[dict[int, bytes]], snapshot: int) -> list[tuple[bytes, bytes]]:
    state: dict[int, bytes] = {}
    for position, changes in enumerate(history, 1):
        if position * 10 <= snapshot:
            state.update(changes)
    return [(KEYS[number], value) for number, value in sorted(state.items()) if value]


def scanned(
    store: VersionedStore, snapshot: int, *, reverse: bool = False, chunk: int = 2
) -> list[tuple[bytes, bytes]]:
    scan = store.scan(PREFIX, END, snapshot, reverse=reverse)
    found = []
    while not scan.done:
        found += scan.fetch(chunk)
    return found


@pytest.mark.long
@settings(
    max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)
@given(history=HISTORIES, snapshot=st.integers(0, 420), horizon=st.integers(0, 420), settled=st.integers(0, 420))
def test_reads_garbage_and_replay(
    tmp_path_factory: pytest.TempPathFactory,
    history: list[dict[int, bytes]],
    snapshot: int,
    horizon: int,
    settled: int,
) -> None:
    directory = tmp_path_factory.mktemp("view")
    view = StorageView(directory / "view")
    events = events_of(history)
    for item in events:
        view.apply([item])

    def check(at: int) -> None:
        expected = model(history, at)
        assert scanned(view.store, at) == expected
        assert scanned(view.store, at, chunk=1) == expected
        assert scanned(view.store, at, reverse=True) == expected[::-1]
        for chunk in (10, 100):
            assert scanned(view.store, at, chunk=chunk) == expected
            assert scanned(view.store, at, reverse=True, chunk=chunk) == expected[::-1]
        values = dict(expected)
        for key in KEYS:
            assert view.store.get(key, at) == values.get(key)
        for some in (KEYS * 2, KEYS, KEYS[::2], KEYS[::-1]):
            assert view.store.get_each(some, at) == [values.get(key) for key in some]

    check(snapshot)
    check(view.snapshot)
    assert view.sizes.row_count(1000).rows == len(model(history, view.snapshot))
    while view.move_to_history(min(settled, view.snapshot), keys_max=2):
        pass
    check(snapshot)
    check(view.snapshot)
    replayed = replay(events, directory / "replay", chunk=7)
    assert compare(view, replayed) == []
    while view.collect(horizon, keys_max=2):
        pass
    assert view.horizon < max(horizon, 1)
    kept = view.horizon
    # Every snapshot at or after the reported horizon reads correctly, even if `collect` was allowed to go further.
    readable = [at for at in range(0, 421, 5) if at >= kept]
    for at in (*readable, max(horizon, snapshot), view.snapshot):
        check(at)
    assert compare(view, replayed) == []
    view.close()
    replayed.close()
    view = StorageView(directory / "view")
    assert view.frontier.position == len(history)
    assert view.horizon == kept
    assert view.sizes.row_count(1000).rows == len(model(history, view.snapshot))
    for at in (*readable, view.snapshot):
        check(at)
    view.close()


def test_many_versions_of_one_key_are_jumped_over(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    history = [{0: b"%d" % number, 1: b"x"} for number in range(200)]
    view.apply(events_of(history))
    for snapshot in (10, 500, 1990, 2000):
        assert scanned(view.store, snapshot) == model(history, snapshot)
        assert scanned(view.store, snapshot, reverse=True) == model(history, snapshot)[::-1]
    view.close()


def test_events_are_written_to_rocksdb_in_batches(tmp_path: Path) -> None:
    """Check that writes are deferred, unless too many are pending or a caller requests the database."""
    due: list[Callable[[], None]] = []
    view = StorageView(tmp_path / "view", later=due.append)
    held = view.files.database  # direct access, which does not write the pending events
    for position in range(1, 161):
        view.apply([event(position, [(KEYS[position % 6], b"%d" % position, 1)])])
    assert len(due) == 1
    assert held.get(META_KEY) is None
    assert view.store.get(KEYS[4], view.snapshot) == b"160"
    due.pop()()
    assert held.get(META_KEY) is not None
    view.apply([event(161, [(KEYS[0], b"161", 1)])])
    assert scanned(view.store, view.snapshot)[0] == (KEYS[0], b"161")
    view.apply([event(162, [(PREFIX + b"%d" % number, b"x", 0) for number in range(1000)])])
    view.apply([event(163, [(KEYS[0], b"part", 1)], more=True)])
    assert not due
    assert not view._waiting
    view.apply([event(163, [(KEYS[1], b"last", 1)], part=1)])
    assert view.store.get(KEYS[0], view.snapshot) == b"part"
    view.close()


def test_large_event_shows_only_when_complete(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    view.apply([event(1, [(KEYS[0], b"a", 0)])])
    view.apply([event(2, [(KEYS[1], b"b", 0)], more=True)])
    assert view.frontier.position == 1
    assert scanned(view.store, view.snapshot) == [(KEYS[0], b"a")]
    view.apply([event(2, [(KEYS[2], b"c", 0)], part=1)])
    assert scanned(view.store, view.snapshot) == [(KEYS[0], b"a"), (KEYS[1], b"b"), (KEYS[2], b"c")]
    view.close()


def test_view_is_consistent_after_a_kill_within_a_large_event(tmp_path: Path) -> None:
    """Check that rows of an incomplete event are invisible, even to `compare`, which finds real differences."""
    events = [event(1, [(KEYS[0], b"a", 0), (KEYS[3], b"d", 0)])]
    replayed = replay(events, tmp_path / "replay")
    view = StorageView(tmp_path / "view")
    view.apply(events)
    view.apply([event(2, [(KEYS[0], b"A", 1), (KEYS[1], b"b", 0), (KEYS[3], b"", 2)], more=True)])
    view.flush()
    view.close()
    view = StorageView(tmp_path / "view")
    assert view.frontier.position == 1
    assert compare(view, replayed) == compare(replayed, view) == []
    ahead = replay([*events, event(2, [(KEYS[0], b"A", 1)])], tmp_path / "ahead")
    assert compare(ahead, view) == []
    ahead.close()
    view.written_database().put(KEYS[3] + inverted(10), b"D")
    assert [difference.key[:-8] for difference in compare(view, replayed)] == [KEYS[3]]
    view.close()
    replayed.close()


def test_feed_may_overlap_but_not_skip(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    first, second, third = (event(number, [(KEYS[number], b"v", 0)]) for number in (1, 2, 3))
    view.apply([first, second])
    view.apply([first, second])
    assert view.frontier.position == 2
    view.apply([third])
    with pytest.raises(CorruptData, match="position 3"):
        view.apply([event(5, [])])
    view.close()


def test_unflushed_events_are_gone_after_a_crash_and_the_frontier_with_them(tmp_path: Path) -> None:
    """Check that a storage view, which has no WAL, reopens with the rows and frontier of its last flush."""
    script = (
        "import os, sys; from pathlib import Path; from tests.storage.test_view import *\n"
        "view = StorageView(Path(sys.argv[1])); view.apply([event(1, [(KEYS[0], b'a', 0)])]); view.flush()\n"
        "view.apply([event(2, [(KEYS[1], b'b', 0)])]); os._exit(9)"
    )
    subprocess.run([sys.executable, "-c", script, str(tmp_path / "view")], check=False, cwd=Path(__file__).parents[2])
    view = StorageView(tmp_path / "view")
    assert view.frontier.position == 1
    assert scanned(view.store, 2**62) == [(KEYS[0], b"a")]
    view.close()


def test_flipped_bit_in_a_table_file_is_found(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    view.apply(events_of([dict.fromkeys(range(6), b"value" * 50)]))
    view.close()
    table = next((tmp_path / "view").glob("*.sst"))
    data = bytearray(table.read_bytes())
    data[len(data) // 3] ^= 1
    table.write_bytes(bytes(data))

    def read_everything() -> None:
        damaged = StorageView(tmp_path / "view")
        scanned(damaged.store, damaged.snapshot)

    with pytest.raises(Exception, match="(?i)corrupt|checksum"):
        read_everything()


def test_another_format_is_refused(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    view.apply([event(1, [])])
    view.written_database().put(keys.prefix(0, 0), b"\x93\x01\x02\xa5other")
    view.close()
    with pytest.raises(CorruptData, match="other"):
        StorageView(tmp_path / "view")


def table_record(version: int = 0, storage: int = 1000) -> Table:
    return Table(
        oid=20000,
        name="t",
        version=version,
        schema=PUBLIC_OID,
        storage=storage,
        columns=(Column(number=1, name="a", type=23),),
    )


def catalog_event(position: int, table: Table | None) -> Event:
    key = CATALOG_PREFIX + (20000).to_bytes(4, "big")
    item = event(position, [(key, encode_object(table) if table else b"", int(WriteKind.KEY_UPDATE))])
    item.catalog_changes = [20000]
    return item


def test_catalog_follows_events_and_restarts(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    assert view.catalogs.first.relation(PUBLIC_OID, "t") is None
    view.apply([catalog_event(1, table_record())])
    assert view.catalogs.first.table(20000) == table_record(version=10)
    before = view.catalogs.first
    view.apply([catalog_event(2, None)])
    assert view.catalogs.first.relation(PUBLIC_OID, "t") is None
    assert before.relation(PUBLIC_OID, "t") is not None
    assert view.history.load_catalogs(10).first.table(20000) == table_record(version=10)
    view.close()
    view = StorageView(tmp_path / "view")
    assert view.catalogs.first.relation(PUBLIC_OID, "t") is None
    view.close()


def test_multi_part_catalog_changes_take_effect_when_the_event_is_complete(tmp_path: Path) -> None:
    """Check parts that arrive one by one, of which only the first lists the catalog changes."""

    def named(oid: int) -> tuple[bytes, bytes, int]:
        table = msgspec.structs.replace(table_record(), oid=oid, name=f"t{oid}")
        return CATALOG_PREFIX + oid.to_bytes(4, "big"), encode_object(table), int(WriteKind.INSERT)

    def oids(catalog: Catalog) -> list[int]:
        return [oid for oid in range(20000, 20004) if oid in catalog.objects]

    first = event(2, [named(20001)], more=True)
    first.catalog_changes = [20001, 20002, 20003]
    rest = [event(2, [named(20002)], part=1, more=True), event(2, [named(20003)], part=2)]
    view = StorageView(tmp_path / "view")
    view.apply([catalog_event(1, table_record()), first])
    assert oids(view.catalogs.first) == [20000]
    view.apply(rest[:1])
    assert oids(view.catalogs.first) == [20000]
    view.apply([first])  # restarted by another sender
    view.apply(rest[:1])
    view.apply(rest[1:])
    assert oids(view.catalogs.first) == [20000, 20001, 20002, 20003]
    assert view.catalogs.first.version == 20
    assert view.catalogs.first.objects == view.history.load_catalogs(20).first.objects
    view.apply([event(3, [(KEYS[0], b"row", 0)])])
    assert oids(view.catalogs.first) == [20000, 20001, 20002, 20003]
    view.close()


def test_write_error_in_garbage_collection_stops_the_node(tmp_path: Path) -> None:
    """Check a dropped table's range deletion. A read-only RocksDB handle refuses writes, as a full disk does."""
    view = StorageView(tmp_path / "view")
    view.apply([catalog_event(1, table_record()), catalog_event(2, table_record(storage=1001))])
    view.flush()
    read_only = Rdict(str(view.path), Options(raw_mode=True), access_type=AccessType.read_only())
    view.garbage._database = read_only
    with pytest.raises(NodeFatal, match="read only"):
        view.collect(100)
    read_only.close()
    view.close()


def test_storage_of_a_truncated_table_is_collected(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    view.apply([catalog_event(1, table_record())])
    view.apply([event(2, [(key, b"row", 0) for key in KEYS])])
    view.apply([catalog_event(3, table_record(storage=1001))])
    assert len(scanned(view.store, 30)) == 6
    while view.collect(30):
        pass
    assert len(scanned(view.store, 29)) == 6
    while view.collect(31):
        pass
    assert scanned(view.store, 29) == []
    view.close()


def test_entries_of_a_dropped_index_are_collected(tmp_path: Path) -> None:
    index = Index(oid=20001, name="i", schema=PUBLIC_OID, table=20000, index_id=3, key=(KeyPart(number=1),))
    entry = (keys.prefix(1000, 3) + b"entry", b"suffix", 0)
    record = CATALOG_PREFIX + index.oid.to_bytes(4, "big")
    view = StorageView(tmp_path / "view")
    view.apply([catalog_event(1, table_record()), event(2, [(KEYS[0], b"row", 0), entry])])
    for position, stored in ((3, encode_object(index)), (4, b"")):
        change = event(position, [(record, stored, 0)])
        change.catalog_changes = [index.oid]
        view.apply([change])
    while view.collect(40):
        pass
    assert [value for stored, value in contents(view) if stored.startswith(entry[0])] == [b"suffix"]
    while view.collect(41):
        pass
    assert not [stored for stored, _ in contents(view) if stored.startswith(entry[0])]
    assert view.store.get(KEYS[0], 40) == b"row"
    assert view.horizon == 40
    view.close()


@pytest.mark.parametrize("table_first", [False, True])
def test_an_index_is_collected_if_one_batch_creates_its_table_and_drops_it(tmp_path: Path, table_first: bool) -> None:
    index = Index(oid=20001, name="i", schema=PUBLIC_OID, table=20000, index_id=3, key=(KeyPart(number=1),))
    record = CATALOG_PREFIX + index.oid.to_bytes(4, "big")
    created, dropped = catalog_event(1, table_record()), catalog_event(2, table_record())
    created.writes += [(record, encode_object(index), 0), (KEYS[0], b"row", 0), (keys.prefix(1000, 3), b"entry", 0)]
    dropped.writes.insert(table_first, (record, b"", 0))
    created.catalog_changes = dropped.catalog_changes = [20000, 20001]
    view = StorageView(tmp_path / "view")
    view.apply([created, dropped])
    while view.collect(21):
        pass
    assert [value for stored, value in contents(view) if stored >= PREFIX] == [b"row"]
    view.close()


def test_a_view_that_failed_to_write_never_goes_on_without_those_events(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A backup or a split survives the error, and the disk may have room again later."""

    def fail(*_: object) -> None:
        raise NodeFatal("No space left on device")

    view, events = StorageView(tmp_path), events_of([{0: b"a"}, {0: b"b"}, {1: b"c"}])
    view.apply(events[:1])
    view.flush()
    view.apply(events[1:2])
    with monkeypatch.context() as patch, pytest.raises(NodeFatal):
        patch.setattr("storage.view.write_batch", fail)
        view.flush()
    view.apply(events[2:])
    for use in (lambda: view.store.scan(PREFIX, END, view.snapshot).fetch(9), view.flush, view.close):
        with pytest.raises(NodeFatal, match="No space"):
            use()
    view = StorageView(tmp_path)
    assert view.frontier.position == 1
    view.close()


def test_the_newest_version_can_be_read_from_disk(tmp_path: Path) -> None:
    view = StorageView(tmp_path)
    view.apply([event(1, [(KEYS[0], b"row", 0)])])
    view.close()
    view = StorageView(tmp_path)
    assert [view.store.get(key, NEWEST) for key in KEYS[:2]] == [b"row", None]
    view.close()
