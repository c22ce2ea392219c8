"""During a rolling upgrade, DDL that the previous release cannot read waits until all nodes are upgraded.

Nodes are upgraded one at a time to `tests.next_release`, in which extended statistics are new. A storage node and a
gateway are also downgraded.
"""

from __future__ import annotations

import time
from functools import partial

import psycopg
import pytest
from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.ddl.format_gate import require_readable
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.objects import MAINTAIN_ROLE_OID, Column, Constraint, Table
from tests.region import region
from tests.server import NEXT_RELEASE, ScaleOut, Server, start_together

TABLE = "CREATE TABLE t (a int, b text)"
NEW = "CREATE STATISTICS s ON a, b FROM t"


def refusal(node: Server, sql: str) -> str:
    with node.connect() as connection:
        try:
            connection.execute(sql)
        except psycopg.errors.ObjectNotInPrerequisiteState as error:
            return error.diag.message_detail or ""
    return ""


@pytest.mark.long
def test_new_records_wait_for_the_last_member() -> None:
    with region(is_split=True) as (first, second, last):
        for node in (first, second):
            node.stop()
            node.module = NEXT_RELEASE
            node.start()
        attempt = partial(refusal, first)
        assert not attempt(TABLE)
        while attempt(NEW) != "n3 runs an earlier release.":
            time.sleep(0.1)
        last.stop()
        first.stop()
        first.start()
        while attempt(NEW) != "n3 runs an earlier release, or has not connected since this node started.":
            time.sleep(0.1)
        assert not attempt("CREATE FUNCTION f() RETURNS int LANGUAGE sql RETURN 1")
        last.module = NEXT_RELEASE
        last.start()
        while attempt(NEW):
            time.sleep(0.1)
        last.stop()
        first.stop()
        first.start()  # It now knows nothing of the last member, but the catalog has a record of the new format.
        assert not attempt("CREATE STATISTICS other ON a, b FROM t")


@pytest.mark.release
def test_new_records_wait_for_storage_nodes_and_gateways() -> None:
    cluster = ScaleOut(gateways=2)
    for node in cluster.nodes:
        node.module = NEXT_RELEASE
    with cluster:
        first, storage, gateway = cluster.gateways[0], cluster.storage_nodes[1], cluster.gateways[1]

        def restart(module: str) -> None:
            for node in (storage, gateway):
                node.kill()
                node.module = module
            start_together([storage, gateway])

        assert not refusal(first, TABLE)
        restart("deploy.cli")
        both = "g2 runs an earlier release. s2 runs an earlier release."
        while refusal(first, f"BEGIN; {NEW}; ROLLBACK") != both:
            time.sleep(0.1)
        storage.kill()
        assert refusal(first, NEW) == both
        restart(first.module)
        while refusal(first, NEW):
            time.sleep(0.1)


@pytest.mark.parametrize(
    "change",
    [
        {"acl": ((0, 10, "rm"),)},
        {"acl": ((MAINTAIN_ROLE_OID, 10, "r"),)},
        {"columns": (Column(number=1, name="a", type=23, generated=True, is_virtual=True),)},
        {"columns": (Column(number=1, name="a", type=25, collation=811),)},
        {"constraints": (Constraint(oid=1, name="c", kind="c", is_not_null=True),)},
        {"constraints": (Constraint(oid=1, name="c", kind="c", enforced=False),)},
        {"constraints": (Constraint(oid=1, name="c", kind="f", has_period=True),)},
    ],
)
def test_ddl_of_postgresql_18_waits_for_nodes_of_release_0_2(change: dict[str, object]) -> None:
    column = Column(number=1, name="a", type=23, not_null=True, not_null_name="harmless")
    table = Table(oid=20_000, name="t", schema=2200, storage=1000, columns=(column,))
    require_readable(table, bootstrap_catalog(), lambda: {"old": 6})
    require_readable(replace(table, **change), bootstrap_catalog(), lambda: {"new": 7})
    with pytest.raises(SqlError, match="until all nodes of the cluster are upgraded"):
        require_readable(replace(table, **change), bootstrap_catalog(), lambda: {"old": 6})
