"""AWS's adapter for Tortoise ORM, on both drivers: a schema with an index, relations, and a rollback."""

import asyncio
import os
import subprocess
import sys
from contextlib import suppress

from tortoise import Model, Tortoise, fields
from tortoise.exceptions import IntegrityError
from tortoise.functions import Count
from tortoise.transactions import in_transaction

# The adapter has no TLS options for psycopg. Both drivers read these variables.
os.environ.update(PGSSLMODE="verify-full", PGSSLROOTCERT=os.environ["SSL_CERT_FILE"])


class Owner(Model):
    id = fields.UUIDField(primary_key=True)
    name = fields.CharField(max_length=30, unique=True)


class Pet(Model):
    id = fields.UUIDField(primary_key=True)
    name = fields.CharField(max_length=30, db_index=True)
    owner = fields.ForeignKeyField("models.Owner", related_name="pets")


async def work(driver: str) -> None:
    login = {"host": os.environ["CLUSTER_ENDPOINT"], "user": "admin"}
    connections = {"default": {"engine": f"aurora_dsql_tortoise.{driver}", "credentials": login}}
    await Tortoise.init(config={"connections": connections, "apps": {"models": {"models": ["__main__"]}}})
    await Tortoise.generate_schemas()
    owner = await Owner.create(name=driver)
    await asyncio.gather(*(Pet.create(name=f"pet {number}", owner=owner) for number in range(20)))
    with suppress(IntegrityError):
        async with in_transaction():
            await Pet.create(name="rolled back", owner=owner)
            await Owner.create(name=driver)
    assert await Owner.filter(name=driver).annotate(count=Count("pets")).values_list("count") == [(20,)]
    await Tortoise.close_connections()


if sys.argv[1:]:
    asyncio.run(work(sys.argv[1]))
else:
    for name in ("asyncpg", "psycopg"):  # Tortoise caches SQL for one driver, so each needs its own process.
        subprocess.run([sys.executable, __file__, name], check=True)
    print("asyncpg and psycopg: a schema, 20 concurrent inserts, a rollback and a join")
