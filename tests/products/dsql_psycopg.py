"""AWS's connector for psycopg: a pool with retries, prepared statements, an asynchronous index and a second role."""

import os
from concurrent.futures import ThreadPoolExecutor

import aurora_dsql_psycopg as dsql
import psycopg

LOGIN = {"host": os.environ["CLUSTER_ENDPOINT"], "sslmode": "verify-full", "sslrootcert": "system"}


def increment(connection: psycopg.Connection) -> None:
    [(value,)] = connection.execute("SELECT value FROM shop.counter WHERE id = 1")
    connection.execute("UPDATE shop.counter SET value = %s WHERE id = 1", [value + 1])


admin = dsql.connect(user="admin", autocommit=True, **LOGIN)
admin.execute("CREATE SCHEMA shop")
admin.execute("CREATE TABLE shop.counter (id int PRIMARY KEY, value int)")
admin.execute("INSERT INTO shop.counter VALUES (1, 0)")
[(job,)] = admin.execute("CREATE INDEX ASYNC ON shop.counter (value)")
admin.execute("CALL sys.wait_for_job(%s)", [job])
admin.execute("CREATE ROLE clerk LOGIN")
admin.execute(f"AWS IAM GRANT clerk TO '{os.environ['CALLER_ARN']}'")
admin.execute("GRANT USAGE ON SCHEMA shop TO clerk")
admin.execute("GRANT SELECT, UPDATE ON shop.counter TO clerk")

retry = dsql.OCCRetryConfig(max_retries=100)
with dsql.create_pool(kwargs={"user": "clerk", **LOGIN}, retry=retry) as pool, ThreadPoolExecutor(4) as threads:
    list(threads.map(pool.run_transaction, [increment] * 40))
assert admin.execute("SELECT value FROM shop.counter").fetchall() == [(40,)]

# psycopg closes prepared statements when its cache is full and after a rollback. DSQL refuses DEALLOCATE with a name.
admin.prepared_max = 2
with admin.transaction(force_rollback=True):
    for number in range(5):
        assert admin.execute(f"SELECT {number}", prepare=True).fetchone() == (number,)
assert admin.execute("SELECT 4", prepare=True).fetchone() == (4,)
print("40 conflicting increments by a second role; an asynchronous index; prepared statements")
