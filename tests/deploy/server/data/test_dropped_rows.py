"""No rows or index entries outlive the retention of a relation that one transaction has filled and removed.

Method: after such transactions, small and large, the stopped node's storage view is collected and its keys are listed.
"""

from __future__ import annotations

from contextlib import closing

import pytest

from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.comparison import contents
from storage.encoding import keys
from storage.mvcc.catalog_history import owned_prefixes
from storage.view import StorageView
from tests.server import Server

FILL = "CREATE TABLE t (a int, b text UNIQUE); INSERT INTO t SELECT g, md5(g::text) FROM generate_series(1, {}) g"
ENDINGS = [
    "DROP TABLE t",
    "TRUNCATE t; COMMIT; DROP TABLE t",
    "ALTER TABLE t ALTER a TYPE int8; COMMIT; DROP TABLE t",
    "ROLLBACK TO s",
    "COMMIT; CREATE INDEX i ON t (a); DROP INDEX i; REINDEX TABLE t; REINDEX TABLE t; ALTER TABLE t RENAME TO t{}",
]


@pytest.mark.release
def test_only_the_keys_of_existing_relations_remain() -> None:
    with Server() as node:
        with node.connect() as connection:
            for rows in 10, 30_000:
                for ending in ENDINGS:
                    connection.execute(f"BEGIN; SAVEPOINT s; {FILL}; {ending}; COMMIT".format(rows, rows).encode())
        assert node.stop() == 0
        with closing(StorageView(node.data / "view")) as view:
            while view.move() or view.collect(view.snapshot + 1):
                pass
            found = {stored[: keys.PREFIX_LENGTH] for stored, _ in contents(view)}
            owned = owned_prefixes(view.catalogs) - {*map(keys.large_objects_prefix, view.catalogs.by_database)}
            assert {place for place in found if place >= keys.prefix(FIRST_USER_STORAGE_ID, 0)} == owned
            assert len(owned) == 4
        assert node.verify()["ok"]
