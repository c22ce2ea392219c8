"""AWS's MCP server for DSQL, through the MCP SDK's client: transact, readonly_query and get_schema.

The server always uses port 5432 and sslmode=require. With a root certificate, libpq then verifies the chain but not the
host name.
"""

import asyncio
import os

from mcp import ClientSession, StdioServerParameters, stdio_client

SERVER = StdioServerParameters(
    command="awslabs.aurora-dsql-mcp-server",
    args=["--cluster_endpoint", os.environ["CLUSTER_ENDPOINT"], "--region", os.environ["AWS_REGION"]]
    + ["--database_user", "admin", "--allow-writes"],
    env={**os.environ, "PGSSLROOTCERT": os.environ["SSL_CERT_FILE"]},
)


async def main() -> None:
    async with stdio_client(SERVER) as streams, ClientSession(*streams) as session:
        await session.initialize()

        async def call(tool: str, **arguments: object) -> object:
            result = await session.call_tool(tool, arguments)
            assert not result.is_error, result.content
            return result.structured_content["result"]

        await call("transact", sql_list=["CREATE TABLE pet (id bigint PRIMARY KEY, name text)"])
        await call("transact", sql_list=["INSERT INTO pet VALUES (%s, %s)"] * 2, params_list=[[1, "Rex"], [2, "Tom"]])
        assert (await session.call_tool("transact", {"sql_list": ["DELETE FROM pet", "SELECT 1 / 0"]})).is_error
        # The server resets its session after each query, and reconnects if that fails.
        query = "SELECT name, sys.current_session_id() AS session FROM pet WHERE id = %s"
        [rex], [tom] = [await call("readonly_query", sql=query, params=[number]) for number in (1, 2)]
        assert (rex["name"], tom["name"], rex["session"]) == ("Rex", "Tom", tom["session"])
        columns = await call("get_schema", table_name="public.pet")
        assert {each["column_name"]: each["data_type"] for each in columns} == {"id": "bigint", "name": "text"}
    print("transact with a rollback, readonly_query and get_schema")


asyncio.run(main())
