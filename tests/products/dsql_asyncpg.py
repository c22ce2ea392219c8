"""AWS's connector for asyncpg: binary COPY, a pool with retries, and the pool's reset of a released connection."""

import asyncio
import os

import asyncpg
import aurora_dsql_asyncpg as dsql

TLS = {"ssl": "verify-full", "sslrootcert": os.environ["SSL_CERT_FILE"]}


async def increment(connection: asyncpg.Connection) -> None:
    value = await connection.fetchval("SELECT value FROM counter WHERE id = 1")
    await connection.execute("UPDATE counter SET value = $1 WHERE id = 1", value + 1)


async def main() -> None:
    login = {"host": os.environ["CLUSTER_ENDPOINT"], "user": "admin", **TLS}
    async with await dsql.create_pool(min_size=4, max_size=4, **login) as pool:
        await pool.execute("CREATE TABLE counter (id int PRIMARY KEY, value int)")
        await pool.copy_records_to_table("counter", records=[(1, 0), (2, 2)])
        retry = dsql.OCCRetryConfig(max_retries=100)
        await asyncio.gather(*(pool.run_transaction(increment, retry=retry) for _ in range(40)))
        # For any other array than text[], asyncpg would set the parameter jit, which is not among DSQL's.
        query = "SELECT sum(value) FROM counter WHERE id = ANY($1::text[]::int[])"
        assert await pool.fetchval(query, ["1", "2"]) == 42
        await asyncio.gather(*(pool.execute("SET timezone = 'Asia/Tokyo'") for _ in range(4)))
        assert await pool.fetchval("SHOW timezone") == "UTC"
    print("binary COPY; 40 conflicting increments through a pool, which resets its connections")


asyncio.run(main())
