"""Decoding journal events into row changes for CDC.

Goal: a consumer that applies a transaction's changes in order, while enforcing every unique key, reproduces the tables.

Method: a real node runs SQL. Its journal is decoded from the beginning and applied to a model that rejects the changes
that PostgreSQL would reject. The model is then compared with the tables in the storage view.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import groupby, pairwise
from pathlib import Path

import psycopg
import pytest

from frontend.stream.changes import Operation, Part, Row
from frontend.stream.decoder import Decoder
from frontend.stream.relations import StreamedRelation
from journal.log.event_log import EventLog
from journal.runtime.host import SystemDisk
from storage.catalog.databases import Catalogs
from storage.encoding import keys
from storage.encoding.rows import encode_row
from storage.mvcc.catalog_history import CatalogHistory
from storage.view import StorageView
from tests.server import Server
from tests.tiers import needs_full_node

pytestmark = [
    pytest.mark.xdist_group("decoder"),  # create the tables only once
    needs_full_node("it decodes the data directory of a full node"),
]


class Model:
    """A model of a subscriber's tables that enforces unique keys.

    A new table definition is applied like ALTER TABLE.
    """

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self.tables: dict[int, list[Row]] = {}
        self.relations: dict[int, StreamedRelation] = {}
        self.dropped: list[int] = []

    def apply(self, part: Part) -> None:
        self.dropped += [relation.oid for relation, is_dropped, *_ in part.definitions if is_dropped]
        for relation, is_dropped, *_ in part.definitions:
            if not is_dropped:
                old = self.relations.get(relation.oid)
                rows = [relation.decode(encode_row(row)) for row in self.tables.get(relation.oid, [])]
                if old is not None and old.prefix != relation.prefix:
                    rows = self.journal.rows(relation, part.commit_ts)
                self.tables[relation.oid] = rows
            self.relations[relation.oid] = relation
        for change in part.changes:
            relation, rows = change.relation, self.tables[change.relation.oid]
            if relation is not self.relations[relation.oid]:  # the old definition: all rows are being replaced
                assert change.operation == Operation.DELETE
                rows.clear()
                continue
            if change.operation == Operation.TRUNCATE:
                rows.clear()
                continue
            if change.operation != Operation.INSERT:
                key = _key(relation, change.before or change.after or ())
                before = next(row for row in rows if _key(relation, row) == key)
                assert change.before is None or change.before == before
                rows.remove(before)
            if change.after is not None:
                key = _key(relation, change.after)
                assert relation.is_full or key not in [_key(relation, row) for row in rows]
                for numbers in relation.unique:
                    value = [change.after[number - 1] for number in numbers]
                    if None not in value:
                        assert value not in [[row[number - 1] for number in numbers] for row in rows]
                if relation.name in ("g", "h"):  # a caseless unique key, and an exclusion constraint
                    assert str(change.after[1]).lower() not in [str(row[1]).lower() for row in rows]
                rows.append(change.after)
        if not part.more:
            for oid in self.dropped:
                del self.tables[oid]
            self.dropped = []


def _key(relation: StreamedRelation, row: Row) -> list[object]:
    return [row[number - 1] for number in relation.identity]


def _up_to_last(parts: Iterator[Part | None]) -> Iterator[Part]:
    """Yield the parts of a large event and stop at the last one without reading further, as stream consumers do."""
    for part in parts:
        if part is not None:
            yield part
            if not part.more:
                return


class Journal:
    """The event log and storage view of a stopped node."""

    def __init__(self, data: Path) -> None:
        self.log = EventLog(SystemDisk(), str(data / "journal" / "events"))
        self.view = StorageView(data / "view")

    def parts(self, *, before_images: bool, large: bool = False) -> Iterator[Part]:
        """Yield all events as decoded parts. If `large` is set, use the code path for large events for all of them."""
        decoder = Decoder(self.view, 0, before_images=before_images)
        events = (located for record in self.log.records(1) for located in record.events("log"))
        for _, group in groupby(events, lambda located: located.event.position):
            parts = list(group)
            if len(parts) > 1 or large or (whole := decoder.decode(parts[0])) is None:
                yield from _up_to_last(decoder.decode_large(partial(iter, parts)))
            else:
                yield whole

    def rows(self, relation: StreamedRelation, snapshot: int) -> list[Row]:
        """Return the rows of a table in the storage view at `snapshot`."""
        scan = self.view.store.scan(relation.prefix, keys.successor(relation.prefix), snapshot)
        found: list[Row] = []
        while not scan.done:
            found += [relation.decode(value) for _, value in scan.fetch(100)]
        return found

    def close(self) -> None:
        self.log.abandon()
        self.view.close()


STATEMENTS = """
create table a (id int primary key, email text unique, n int)
insert into a select g, 'e' || g, g from generate_series(1, 9) g
update a set n = n + 1
begin; update a set email = null where id = 1; update a set email = 'e1' where id = 2; \
update a set email = 'e2' where id = 1; commit
begin; delete from a where id = 4; insert into a values (40, 'e4', 0); commit
begin; insert into a values (41, 'e5x', 0); update a set email = 'e5y' where id = 5; \
update a set email = 'e5' where id = 41; commit
update a set id = id + 100 where id > 5
begin; update a set email = 'x' where id = 1; alter table a add column more int default 7; \
insert into a values (50, null, 1, 2); commit
alter table a alter column n type text using 'n' || n
begin; alter table a alter column n type varchar(20); update a set n = 'later' where id = 2; \
delete from a where id = 3; commit
begin; delete from a where id = 2; alter table a alter column n type text; commit
begin; truncate a; insert into a values (1, 'again', 'x', 1); commit
begin; insert into a values (2, 'two', 'x', 1); truncate a; commit
insert into a select g, 'e' || g, g from generate_series(1, 300) g
create table e (id int primary key, u int unique deferrable, email text)
insert into e select g, g, 'e' || g from generate_series(1, 300) g
update e set u = 301 - u
update e set u = 3 - u where u < 3
create table b (v int, w numeric)
insert into b values (1, 1.50), (1, 1.50), (null, null)
update b set w = 2 where v = 1
delete from b where v is null
begin; create table c (k int); insert into c values (1), (2); alter table c add primary key (k); commit
create unique index on c ((k % 10))
update c set k = k + 2
begin; update c set k = 0 where k = 3; update c set k = 3 where k = 4; update c set k = 4 where k = 0; commit
begin; insert into c values (5); cluster c using c_pkey; commit
alter table c drop constraint c_pkey
delete from c where k = 3
create table d as select g from generate_series(1, 5) g
begin; insert into d values (6); drop table d; commit
create schema s; alter table b set schema s
create collation caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
create table g (id int primary key, name text collate caseless unique); insert into g values (1, 'a'), (2, 'b')
update g set name = null where id = 2; update g set name = 'B' where id = 1; update g set name = 'A' where id = 2
create table h (id int primary key, n int, exclude (n with =)); insert into h values (1, 1), (2, 2)
update h set n = null where id = 2; update h set n = 2 where id = 1; update h set n = 1 where id = 2
drop table g, h
create table f (id int primary key, t text)
insert into f select g, repeat(chr(96 + g), 700000 * g) from generate_series(1, 3) g
update f set t = t || 'x' where id = 2
"""


@pytest.fixture(scope="module")
def journal() -> Iterator[Journal]:
    with Server() as server:
        with server.connect() as connection:
            for line in STATEMENTS.strip().splitlines():
                try:
                    connection.execute(line)  # type: ignore[call-overload]
                except psycopg.Error as error:
                    raise AssertionError(line) from error
        server.stop()
        opened = Journal(server.data)
        yield opened
        opened.close()


@pytest.mark.parametrize("before_images", [True, False])
@pytest.mark.parametrize("large", [True, False])
def test_applying_changes_in_order_reproduces_the_tables(journal: Journal, before_images: bool, large: bool) -> None:
    model = Model(journal)
    for part in journal.parts(before_images=before_images, large=large):
        model.apply(part)
    assert {relation.name for oid, relation in model.relations.items() if oid in model.tables} == {
        "a",
        "b",
        "c",
        "e",
        "f",
    }
    for oid, rows in model.tables.items():
        relation = model.relations[oid]
        assert sorted(map(repr, rows)) == sorted(map(repr, journal.rows(relation, journal.view.snapshot)))


def test_each_change_has_a_unique_lsn(journal: Journal) -> None:
    lsns = [0]
    for part in journal.parts(before_images=False):
        lsns += [] if part.number else [part.lsn]
        lsns += [change.lsn for change in part.changes]
        lsns += [] if part.more else [part.commit_lsn, part.end_lsn - 1]
    assert all(left <= right for left, right in pairwise(lsns))
    numbers = [change.lsn for part in journal.parts(before_images=False) for change in part.changes]
    assert len(set(numbers)) == len(numbers)


def test_catalog_is_updated_incrementally_from_events(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    """Reloading the whole catalog after each event would take minutes once many tables have been created and
    dropped.
    """
    loaded: list[int] = []
    load = CatalogHistory.catalogs_at

    def counting(view: CatalogHistory, snapshot: int) -> Catalogs:
        loaded.append(snapshot)
        return load(view, snapshot)

    monkeypatch.setattr(CatalogHistory, "catalogs_at", counting)
    parts = list(journal.parts(before_images=False))
    assert loaded == [0]
    assert sum([bool(part.definitions) for part in parts]) > 5
    for part in parts:
        assert part.catalogs.first.objects == load(journal.view.history, part.commit_ts).first.objects
