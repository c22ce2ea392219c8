"""Event triggers, casts and large objects that change in one region take effect immediately in the other."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.cluster.test_three_regions import connect, full_nodes
from tests.wan import make_regions

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("objects_across_regions")]

LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
Sessions = list[psycopg.Connection[Any]]


@pytest.fixture(scope="module")
def regions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sessions]:
    cluster = make_regions(tmp_path_factory.mktemp("regions"))
    try:
        for node in cluster.nodes:
            cluster.start(node.name)
        cluster.wait_until_ready([node.name for node in cluster.nodes])
        with connect(cluster, full_nodes(cluster)[0]) as one, connect(cluster, full_nodes(cluster)[1]) as two:
            one.execute("""
                CREATE ROLE guest; CREATE TABLE log (tag text, tx xid8 DEFAULT pg_current_xact_id());
                CREATE TABLE counter AS SELECT 0 AS n; CREATE TYPE mood AS ENUM ('sad');
                CREATE FUNCTION shout(mood) RETURNS text RETURN 'SAD';
                CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END';
                CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql
                    AS 'BEGIN INSERT INTO log VALUES (tg_tag); UPDATE counter SET n = n + 1; END'
            """)
            yield [one, two]
    finally:
        cluster.stop()


@pytest.fixture(params=[1, -1])
def sessions(regions: Sessions, request: pytest.FixtureRequest) -> Iterator[Sessions]:
    """Yield a session of each region, in both orders."""
    yield regions[:: request.param]
    for each in regions:
        each.execute("ROLLBACK; RESET ROLE")


@pytest.mark.parametrize("begin", ["SELECT", *[f"BEGIN ISOLATION LEVEL {level}; TABLE log" for level in LEVELS]])
@pytest.mark.parametrize("statement", ["CREATE TABLE sneaked ()", "DO 'BEGIN CREATE TABLE sneaked (); END'"])
def test_a_new_event_trigger_fires(sessions: Sessions, begin: str, statement: str) -> None:
    one, two = sessions
    two.execute(begin)
    one.execute("CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()")
    try:
        with pytest.raises(errors.RaiseException):
            two.execute(statement)
    finally:
        two.execute("ROLLBACK")
        one.execute("DROP EVENT TRIGGER refuse")


def test_conflicting_triggers_write_once_for_each_commit(regions: Sessions) -> None:
    def create(place: int) -> None:
        for number in range(6):
            with suppress(errors.SerializationFailure):
                regions[place].execute(f"CREATE TABLE made_{place}_{number} ()")

    regions[0].execute("CREATE EVENT TRIGGER note ON ddl_command_end EXECUTE FUNCTION note()")
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(create, range(2)))
    regions[0].execute("DROP EVENT TRIGGER note")
    ((made, *counts),) = regions[1].execute("""
        SELECT (SELECT count(*) FROM pg_tables WHERE tablename ~ '^made'), (TABLE counter), count(*),
               count(DISTINCT tx) FILTER (WHERE pg_xact_status(tx) = 'committed') FROM log
    """)
    assert made >= 6
    assert counts == [made] * 3


def test_reads_see_the_other_region(sessions: Sessions) -> None:
    one, two = sessions
    for change, query, expected in (
        ("SELECT lo_create(1)", "SELECT count(*) FROM pg_largeobject_metadata WHERE oid = 1", 1),
        ("SELECT lo_put(1, 0, 'a')", "SELECT lo_get(1)", b"a"),
        ("SELECT lo_put(1, 0, 'b')", "SELECT lo_get(1)", b"b"),
        ("SELECT lo_put(1, 0, 'c')", "SELECT data FROM pg_largeobject WHERE loid = 1", b"c"),
        ("COMMENT ON LARGE OBJECT 1 IS 'd'", "SELECT obj_description(1, 'pg_largeobject')", "d"),
        ("SELECT lo_unlink(1)", "SELECT obj_description(1, 'pg_largeobject')", None),
        ("CREATE CAST (mood AS text) WITH FUNCTION shout", "SELECT 'sad'::mood::text", "SAD"),
        ("DROP CAST (mood AS text)", "SELECT 'sad'::mood::text", "sad"),
    ):
        one.execute(change)
        assert two.execute(query, prepare=True).fetchall() == [(expected,)], change


@pytest.mark.parametrize(
    "write",
    [
        "SELECT lo_put({}, 9000, 'x')",
        "SELECT lo_truncate(lo_open({}, 131072), 0)",
        "SELECT lo_unlink({})",
        "GRANT ALL ON LARGE OBJECT {} TO PUBLIC",
        "COMMENT ON LARGE OBJECT {} IS 'mine'",
    ],
)
def test_an_old_snapshot_keeps_no_privilege_to_write(sessions: Sessions, write: str) -> None:
    one, two = sessions
    ((oid,),) = one.execute("SELECT lo_from_bytea(0, 'kept')")
    one.execute(f"ALTER LARGE OBJECT {oid} OWNER TO guest")
    two.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET ROLE guest; SELECT lo_get({oid})")
    one.execute(f"ALTER LARGE OBJECT {oid} OWNER TO CURRENT_USER")
    with pytest.raises(errors.SerializationFailure):
        two.execute(f"{write.format(oid)}; COMMIT")


@pytest.mark.parametrize("level", LEVELS)
def test_truncation_leaves_no_newer_page(sessions: Sessions, level: str) -> None:
    one, two = sessions
    ((oid,),) = one.execute("SELECT lo_from_bytea(0, 'old')")
    two.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT lo_open({oid}, 131072)")
    one.execute(f"SELECT lo_put({oid}, 9000, 'x')")
    if level == "READ COMMITTED":
        two.execute("SELECT lo_truncate(0, 1); COMMIT")
        assert one.execute(f"SELECT lo_get({oid})").fetchall() == [(b"o",)]
    else:
        with pytest.raises(errors.SerializationFailure):
            two.execute("SELECT lo_truncate(0, 1); COMMIT")


def test_concurrent_writes_to_one_page_are_all_kept(regions: Sessions) -> None:
    ((oid,),) = regions[0].execute("SELECT lo_create(0)")

    def write(place: int) -> None:
        for offset in range(place, 12, 2):
            regions[place].execute(f"SELECT lo_put({oid}, {offset}, 'x'), lo_create(0)")

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(write, range(2)))
    assert regions[1].execute(f"SELECT lo_get({oid})").fetchall() == [(b"x" * 12,)]
