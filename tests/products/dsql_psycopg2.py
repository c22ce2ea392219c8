"""AWS's connector for psycopg2: a conflict at COMMIT, and a pool with retries."""

import os
from concurrent.futures import ThreadPoolExecutor

import aurora_dsql_psycopg2 as dsql
from psycopg2.errors import SerializationFailure
from psycopg2.extensions import connection as Connection

LOGIN = {"host": os.environ["CLUSTER_ENDPOINT"], "user": "admin", "sslmode": "verify-full", "sslrootcert": "system"}


def run(connection: Connection, statement: str) -> object:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.description and cursor.fetchone()[0]


def increment(connection: Connection) -> None:
    run(connection, f"UPDATE counter SET value = {run(connection, 'SELECT value FROM counter')} + 1")


first, second = dsql.connect(**LOGIN), dsql.connect(**LOGIN)
for statement in ("CREATE TABLE counter (id int PRIMARY KEY, value int)", "INSERT INTO counter VALUES (1, 0)"):
    run(first, statement)
    first.commit()

increment(first)
increment(second)  # On PostgreSQL, this would wait forever.
second.commit()
try:
    first.commit()
except SerializationFailure as error:
    assert "OC000" in str(error)
else:
    raise AssertionError("both transactions have committed")

pool = dsql.AuroraDSQLThreadedConnectionPool(1, 4, retry=dsql.OCCRetryConfig(max_retries=100), **LOGIN)
with ThreadPoolExecutor(4) as threads:
    list(threads.map(pool.run_transaction, [increment] * 40))
assert run(first, "SELECT value FROM counter") == 41
print("a conflict at COMMIT; 40 conflicting increments through a pool")
