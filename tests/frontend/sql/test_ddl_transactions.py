"""Transactional DDL: catalog drafts, savepoints, conflicts with concurrent DDL and writes, OID allocation, restarts.

Every expectation follows from snapshot isolation with first-committer-wins (journal/DESIGN.md). The second transaction
to commit gets 40001 if both affect the same object, the same name, or rows that a DDL statement has read.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from frontend.errors import SqlError
from frontend.sql.ddl import draft
from frontend.sql.ddl.draft import STRIDE, IdentifierAllocator
from frontend.types.collations import initial_locale
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Index, Table
from tests.frontend.sql.ddl_node import Node, TestSession
from tests.indexes import index_differences


@pytest.fixture
def node() -> Node:
    return Node()


def table_of(catalog: Catalog, name: str) -> Table:
    found = next(item for item in catalog.objects.values() if item.name == name)
    assert isinstance(found, Table)
    return found


def conflict(session: TestSession) -> str:
    """Assert that COMMIT fails with 40001 and return the error message."""
    with pytest.raises(SqlError) as error:
        session.commit()
    assert error.value.sqlstate == "40001"
    return error.value.message


def test_uncommitted_ddl_is_visible_only_to_its_transaction(node: Node) -> None:
    one, other = TestSession(node), TestSession(node)
    one.begin()
    one.execute("create table t (a int primary key)")
    one.execute("insert into t values (1)")
    assert one.execute("select a from t") == [["1"]]
    with pytest.raises(SqlError, match="does not exist"):
        other.execute("select a from t")
    one.commit()
    assert other.execute("select a from t") == [["1"]]


def test_rollback_leaves_no_catalog_objects(node: Node) -> None:
    session = TestSession(node)
    session.begin()
    session.execute("create table t (a serial)")
    session.rollback()
    assert session.execute("select count(*) from pg_class where oid >= 16384") == [["0"]]


def test_rollback_to_savepoint_restores_the_draft(node: Node) -> None:
    session = TestSession(node)
    session.begin()
    session.execute("create table kept (a int)")
    session.savepoint("s")
    session.execute("create table gone (a int)")
    session.execute("alter table kept add column b int")
    session.rollback_to("s")
    session.execute("create table gone (c text)")
    session.commit()
    columns = "select attname from pg_attribute where attrelid = '{}'::regclass and attnum > 0"
    assert session.execute(columns.format("kept")) == [["a"]]
    assert session.execute(columns.format("gone")) == [["c"]]


def test_index_ids_are_bounded(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("frontend.sql.ddl.draft.INDEX_ID_MAX", 2)
    session = TestSession(node)
    for sql in ("create table t (a int)", "create index i on t (a)", "drop index i", "create index i on t (a)"):
        session.execute(sql)
    with pytest.raises(SqlError, match="more than 2 times"):
        session.execute("create index j on t (a)")
    session.execute("drop index i")
    assert not Index(oid=1, name="stored by an earlier build", schema=1, table=1, index_id=1 << 16, key=()).index_ids


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("alter type a add attribute x db", "alter type b add attribute x da"),
        ("drop schema s", "alter extension pg_trgm set schema s"),
    ],
)
def test_concurrent_ddl_leaves_no_cycle_and_no_orphan(node: Node, first: str, second: str) -> None:
    one, other = TestSession(node), TestSession(node)
    for what in ("type a as ()", "type b as ()", "domain da a", "domain db b", "schema s", "extension pg_trgm"):
        one.execute(f"create {what}")
    other.begin()
    other.execute(second)
    one.execute(first)
    conflict(other)


def test_concurrent_tables_with_the_same_name_conflict(node: Node) -> None:
    one, other = TestSession(node), TestSession(node)
    one.begin()
    other.begin()
    one.execute("create table t (a int)")
    other.execute("create table t (b int)")
    one.commit()
    conflict(other)


def test_tables_of_different_names_do_not_conflict(node: Node) -> None:
    one, other = TestSession(node), TestSession(node)
    one.begin()
    other.begin()
    one.execute("create table t (a int primary key)")
    other.execute("create table u (b int primary key)")
    one.commit()
    other.commit()
    first, second = table_of(node.view.catalogs.first, "t"), table_of(node.view.catalogs.first, "u")
    assert first.oid != second.oid
    assert first.storage != second.storage


def test_two_changes_of_one_table_conflict(node: Node) -> None:
    one, other = TestSession(node), TestSession(node)
    one.execute("create table t (a int)")
    one.begin()
    other.begin()
    one.execute("alter table t add column b int")
    other.execute("comment on table t is 'x'")
    one.commit()
    conflict(other)


@pytest.mark.parametrize("drop_first", [True, False])
def test_dropping_a_schema_conflicts_with_creating_in_it(node: Node, drop_first: bool) -> None:
    one, other = TestSession(node), TestSession(node)
    one.execute("create schema s")
    one.begin()
    other.begin()
    one.execute("drop schema s")
    other.execute("create table s.t (a int)")
    first, second = (one, other) if drop_first else (other, one)
    first.commit()
    conflict(second)


@pytest.mark.parametrize("publish_first", [True, False])
@pytest.mark.parametrize(
    ("publish", "change"),
    [
        ("alter publication p add table t", "drop table t"),
        ("create publication q for table t where (a > 1)", "alter table t rename column a to b"),
        ("alter publication p set table t (a)", "alter table t drop column a"),
        ("alter publication p add tables in schema s", "drop schema s"),
        ("alter publication p add table t", "drop publication p"),
        ("create publication q", "create publication q for table t"),
    ],
)
def test_publication_ddl_conflicts_with_ddl_on_the_published_object(
    node: Node, publish: str, change: str, publish_first: bool
) -> None:
    one, other = TestSession(node), TestSession(node)
    one.execute("create schema s; create table t (a int, c int); create publication p")
    one.begin()
    other.begin()
    one.execute(publish if publish_first else change)
    other.execute(change if publish_first else publish)
    one.commit()
    conflict(other)


def test_index_build_conflicts_with_a_concurrent_insert(node: Node) -> None:
    one, other = TestSession(node), TestSession(node)
    one.execute("create table t (a int primary key, b int)")
    one.begin()
    one.execute("create index on t (b)")
    other.execute("insert into t values (1, 2)")
    conflict(one)
    one.execute("create index on t (b)")
    assert one.execute("select a from t where b = 2") == [["1"]]


def test_write_planned_before_concurrent_ddl_conflicts(node: Node) -> None:
    one, other = TestSession(node), TestSession(node)
    one.execute("create table t (a int primary key, b int)")
    other.begin()
    other.execute("insert into t values (1, 2)")
    one.execute("create index on t (b)")
    assert "SCHEMA" in conflict(other)


@pytest.mark.parametrize(
    "change",
    [
        "alter table t add primary key (a)",
        "alter table t alter column a type bigint",
        "alter table t alter column a set not null",
    ],
)
def test_rewrites_and_checks_see_own_uncommitted_rows(node: Node, change: str) -> None:
    session = TestSession(node)
    session.execute("create table t (a int)")
    session.begin()
    session.execute("insert into t values (1), (2)")
    session.execute(change)
    session.execute("insert into t values (3)")
    session.commit()
    assert session.execute("select a from t order by a") == [["1"], ["2"], ["3"]]


def test_truncate_is_undone_by_rollback(node: Node) -> None:
    session = TestSession(node)
    session.execute("create table t (a int)")
    session.execute("insert into t values (1)")
    session.begin()
    session.execute("truncate t")
    assert session.execute("select count(*) from t") == [["0"]]
    session.rollback()
    assert session.execute("select count(*) from t") == [["1"]]


def test_create_drop_create_in_one_transaction(node: Node) -> None:
    session = TestSession(node)
    session.begin()
    session.execute("create table t (a int)")
    session.execute("drop table t")
    session.execute("create table t (b int)")
    session.commit()
    assert session.execute("select * from t") == []
    session.execute("drop table t")
    session.execute("create table t (c int)")


def test_storage_ids_are_never_used_twice(node: Node) -> None:
    session = TestSession(node)
    session.execute("create table t (a int)")
    session.execute("insert into t values (1)")
    before = table_of(node.view.catalogs.first, "t").storage
    session.execute("drop table t")
    node.identifiers = IdentifierAllocator(0)  # simulate a restart
    session.execute("create table u (a int)")
    assert table_of(node.view.catalogs.first, "u").storage > before
    assert session.execute("select count(*) from u") == [["0"]]


def test_nodes_allocate_different_identifiers(node: Node) -> None:
    first, second = IdentifierAllocator(1), IdentifierAllocator(2)
    catalog, transaction = node.view.catalogs.first, TestSession(node).transaction
    ours = [first.oid(transaction, catalog) for _ in range(100)]
    theirs = [second.oid(transaction, catalog) for _ in range(100)]
    assert not set(ours) & set(theirs)
    assert all(after - before == STRIDE for before, after in zip(ours, ours[1:], strict=False))
    assert ours[0] >= 16384


def identifiers(node: Node) -> list[int]:
    """Return the OIDs of all tables and of their types and constraints."""
    tables = [item for item in node.view.catalogs.first.objects.values() if isinstance(item, Table)]
    return [
        oid
        for table in tables
        for oid in (table.oid, table.type, table.array_type, *(constraint.oid for constraint in table.constraints))
    ]


def test_allocators_with_the_same_residue_never_commit_duplicate_oids(node: Node) -> None:
    """Two allocators share a number, as can happen after many node replacements. At worst they conflict."""
    allocators = IdentifierAllocator(1), IdentifierAllocator(1)
    conflicts = 0
    for turn in range(12):
        sessions = []
        for place, allocator in enumerate(allocators):
            node.identifiers = allocator
            session = TestSession(node)
            session.begin()
            if (turn + place) % 3:
                session.execute(f"create table t{turn}_{place} (a int primary key, check (a > 0))")
            else:
                session.execute(f"create schema s{turn}_{place}")
            sessions.append(session)
        for session in sessions:
            try:
                session.commit()
            except SqlError as error:
                assert error.sqlstate == "40001"
                conflicts += 1
    given = identifiers(node)
    assert len(set(given)) == len(given) >= 40
    assert 0 < conflicts <= 12


@pytest.mark.parametrize(
    ("space", "statement"),
    [("OIDS", "create sequence s{}"), ("STORAGE_IDS", "truncate t"), ("TYPE_NUMBERS", "create domain d{} as int")],
)
def test_one_role_cannot_use_up_identifiers(
    node: Node, monkeypatch: pytest.MonkeyPatch, space: str, statement: str
) -> None:
    """Of 128 identifiers, 96 are common, and each reserve has one."""
    session = TestSession(node)
    session.execute("create table t (a int)")
    monkeypatch.setattr(draft, space, getattr(draft, space)._replace(numbers=range(100_000, 100_128)))
    with monkeypatch.context() as hostile:
        hostile.setattr("frontend.session.commands.ddl.share_of", lambda role, is_superuser: 7)
        for _ in range(130):
            session.begin()
            session.execute(statement.format(0))
            session.rollback()
        for number in range(97):
            session.execute(statement.format(number))
        with pytest.raises(SqlError, match="used up"):
            session.execute(statement.format("x"))
    session.execute(statement.format("x"))


def test_reindex_resets_index_ids(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("draft", "maintenance.reindex_cluster"):
        monkeypatch.setattr(f"frontend.sql.ddl.{module}.INDEX_ID_MAX", 12)
    session = TestSession(node)
    for sql in ("create table t (a int unique)", "create index on t (abs(a))", "insert into t values (1), (-1)"):
        session.execute(sql)
    for _ in range(12):
        session.execute("reindex table t")
        while node.view.collect(node.view.snapshot + 1, 1000):
            pass
        assert not index_differences(node.view)
    assert len(session.execute("select a from t")) == 2


def test_oid_of_a_dropped_object_is_not_reused(node: Node) -> None:
    session = TestSession(node)
    session.execute("create table t (a int primary key)")
    before = identifiers(node)
    session.execute("drop table t")
    node.identifiers = IdentifierAllocator(0)  # simulate a restart
    session.execute("create table t (a int primary key)")
    assert min(identifiers(node)) > max(before)


def test_catalog_survives_a_restart(tmp_path: Path) -> None:
    node = Node(tmp_path / "view")
    session = TestSession(node)
    session.execute("create table t (a int primary key, b text default 'x', check (a > 0))")
    session.execute("create view v as select * from t")
    before = node.view.catalogs.first.objects
    node.view.close()
    again = Node(tmp_path / "view")
    assert again.view.catalogs.first.objects == before
    assert TestSession(again).execute("select * from v") == []


@pytest.mark.parametrize("first", ["create table b (k text primary key)", "alter database template0 set work_mem = 64"])
@pytest.mark.parametrize("winner", ["C", "en_US.UTF-8"])
def test_first_ddl_conflicts_with_that_of_a_node_with_another_locale(node: Node, winner: str, first: str) -> None:
    """Otherwise one of them would store keys that are not in the order of the database's locale."""
    sessions = {"C": TestSession(node), "en_US.UTF-8": TestSession(node)}
    for (name, session), sql in zip(sessions.items(), ("create table a (k text primary key)", first), strict=True):
        node.view.history.assume_locale(initial_locale(name))
        session.begin()
        session.execute(sql)
    sessions.pop(winner).commit()
    conflict(*sessions.values())
    assert TestSession(node).execute("select datcollate from pg_database") == [[winner]] * 3
