"""During a rolling upgrade, DDL that the previous release cannot read waits until all nodes are upgraded.

One of three members announces the previous record format. It is then upgraded, and later stopped. A storage node and
a gateway are downgraded and upgraded in the same way.
"""

from __future__ import annotations

import time
from functools import partial

import psycopg
import pytest

from tests.region import region
from tests.server import ScaleOut, Server, start_together

NEW = (
    "CREATE FUNCTION f() RETURNS int LANGUAGE sql RETURN 1",
    "CREATE TRIGGER same BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "CREATE TABLE parted (a int) PARTITION BY LIST (a)",
    'CREATE INDEX ON t (b COLLATE "en-x-icu")',
    'ALTER TABLE t ADD folded text COLLATE "C.utf8"',
    "CREATE INDEX ON t USING brin (a)",
    "ALTER TABLE t ADD EXCLUDE (a WITH =)",
    "ALTER TABLE t ADD words tsvector[]",
    "CREATE VIEW v AS SELECT * FROM t WHERE a > 0 WITH CHECK OPTION",
    "CREATE STATISTICS s ON a, b FROM t",
    "CREATE DATABASE german TEMPLATE template0 LOCALE 'de_DE.UTF-8'",
    "CREATE EXTENSION vector",
)


def refusal(node: Server, sql: str) -> str:
    with node.connect() as connection:
        try:
            connection.execute(sql)
        except psycopg.errors.ObjectNotInPrerequisiteState as error:
            return error.diag.message_detail or ""
    return ""


@pytest.mark.long
def test_new_records_wait_for_the_last_member() -> None:
    with region(is_split=True) as (first, _, last):
        last.stop()
        last.module = "tests.older_member"
        last.start()
        with last.connect() as connection:  # The commit shows that the member has connected to the others.
            connection.execute("CREATE TABLE t (a int, b text)")

        attempt = partial(refusal, first)
        while not attempt(f"BEGIN; {NEW[0]}; ROLLBACK"):
            time.sleep(0.1)
        assert [attempt(sql) for sql in NEW] == ["n3 runs an earlier release."] * len(NEW)
        assert attempt("CREATE TABLE heir () INHERITS (t)") == "n3 runs an earlier release."
        for sql in ("ALTER TABLE t ADD at point[]", "CREATE DOMAIN d AS box", "CREATE EXTENSION cube"):
            assert attempt(sql) == "n3 runs an earlier release."
        assert not attempt("CREATE INDEX ON t (b); CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql RETURN 1")
        last.stop()
        last.module = first.module
        last.start()
        while attempt(NEW[0]):
            time.sleep(0.1)
        last.stop()
        first.stop()
        first.start()  # It now knows nothing of the last member, but the catalog has a record of the new format.
        assert [attempt(sql) for sql in NEW[1:]] == [""] * len(NEW[1:])


@pytest.mark.long
def test_newer_extensions_wait_for_format_6() -> None:
    with region(is_split=True) as (first, _, last):
        last.stop()
        last.module, last.environment["TEST_RECORD_FORMAT"] = "tests.older_member", "5"
        last.start()
        with last.connect() as connection:
            connection.execute("CREATE TABLE t (a int)")
        older = "n3 runs an earlier release."
        while refusal(first, "BEGIN; CREATE EXTENSION bloom; ROLLBACK") != older:
            time.sleep(0.1)
        assert not refusal(first, "CREATE EXTENSION btree_gist; CREATE INDEX ON t USING gist (a gist_int4_ops)")
        assert not refusal(first, "CREATE VIEW v AS SELECT int4_dist(1, 2); TABLE v")
        for sql in (
            "CREATE EXTENSION ltree",
            "CREATE EXTENSION citext; CREATE TABLE u (c citext); CREATE INDEX ON u (c citext_pattern_ops)",
        ):
            assert refusal(first, sql) == older, sql


@pytest.mark.release
def test_new_records_wait_for_storage_nodes_and_gateways() -> None:
    with ScaleOut(gateways=2) as cluster:
        first, storage, gateway = cluster.gateways[0], cluster.storage_nodes[1], cluster.gateways[1]

        def restart(module: str) -> None:
            for node in (storage, gateway):
                node.kill()
                node.module = module
            start_together([storage, gateway])

        restart("tests.older_member")
        both = "g2 runs an earlier release. s2 runs an earlier release."
        while refusal(first, f"BEGIN; {NEW[0]}; ROLLBACK") != both:
            time.sleep(0.1)
        storage.kill()
        assert refusal(first, NEW[0]) == both
        restart(first.module)
        while refusal(first, NEW[0]):
            time.sleep(0.1)
