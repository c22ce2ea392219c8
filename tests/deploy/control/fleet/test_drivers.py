"""The printed URL works in six drivers, also after its first region is lost, as docs/reference/connections.md says.

Method: each driver inserts a row in a process without Boreal's variables, and prints the port that it has reached.
HAProxy runs with the guide's configuration. The test needs Debian's haproxy and libpostgresql-jdbc-java.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from loadtest.target import free_port
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, until
from tests.deploy.control.service.aws import cluster_command, fetch
from tests.products.products import Product, environment

JAR = Path("/usr/share/java/postgresql.jar")
NEEDED = ("haproxy", "java", "npm", "psql")
pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(not (JAR.exists() and all(map(shutil.which, NEEDED))), reason=f"needs {JAR} and {NEEDED}"),
]
SQL = "INSERT INTO t VALUES (inet_server_port()) RETURNING port"
PSYCOPG = f"import sys, psycopg; print(*psycopg.connect(sys.argv[1], autocommit=True).execute('{SQL}').fetchone())"
ASYNCPG = f"""import asyncio, sys, asyncpg
async def main(): print(await (await asyncpg.connect(sys.argv[1])).fetchval('{SQL}'))
asyncio.run(main())"""
DJANGO = f"""import sys, dj_database_url, django.conf, django.db
django.conf.settings.configure(DATABASES=dict(default=dj_database_url.parse(sys.argv[1])))
print(*django.db.connection.cursor().execute('{SQL}').fetchone())"""
NODE = f"""const pool = new (require('pg').Pool)({{connectionString: process.argv[1]}});
pool.query('{SQL}').then((result) => {{ console.log(result.rows[0].port); pool.end() }})"""
JAVA = f"""class Insert {{ public static void main(String[] words) throws Exception {{
var rows = java.sql.DriverManager.getConnection(words[0]).createStatement().executeQuery("{SQL}");
rows.next(); System.out.println(rows.getInt(1)); }} }}"""


def test_six_drivers_survive_a_region(tmp_path: Path) -> None:
    django = environment(Product("django_url", ".py", ("django", "dj-database-url", "psycopg[binary]")))
    node, proxy = environment(Product("pg", ".mjs", ("pg",))), f"127.0.0.1:{free_port()}"
    (tmp_path / "Insert.java").write_text(JAVA)
    commands = {
        "psql": ["psql", "-XqAtc", SQL],
        "psycopg": [sys.executable, "-c", PSYCOPG],
        "asyncpg": [sys.executable, "-c", ASYNCPG],
        "jdbc": ["java", "-cp", JAR, tmp_path / "Insert.java"],
        "node": ["node", "-e", NODE],
        "django": [django / "bin" / "python", "-c", DJANGO],
    }

    def insert(driver: str, url: str) -> int:
        run = subprocess.run(
            [*commands[driver], url], cwd=node, env={"PATH": os.environ["PATH"]}, stdout=subprocess.PIPE
        )
        return 0 if run.returncode else int(run.stdout)

    with Fleet(tmp_path, EAST, OHIO, WEST) as fleet, ExitStack() as stack:
        made = json.loads(cluster_command(fleet.data(0), "create", "shop", "--multi-region", "--json"))
        east, ohio = fleet.services[0].addresses, fleet.services[1].addresses
        fetch(made["url"], "CREATE TABLE t (port int)")
        urls = dict.fromkeys(commands, made["url"]) | {"jdbc": made["jdbcUrl"]}
        urls["node"] = urls["django"] = made["singleHostUrl"]
        assert {insert(*each) for each in urls.items()} == {east.pg_port}

        page = (Path(__file__).parents[4] / "docs/reference/connections.md").read_text()
        [config] = re.findall(r"(?s)```haproxy\n(.*?)```", page)
        for each in (east, ohio):
            place = f"127.0.0.1:{each.pg_port} port {urlsplit(each.api_url).port}"
            config = re.sub(r"\S+:5432 port 8400", place, config, count=1)
        (tmp_path / "haproxy.cfg").write_text(config.replace("127.0.0.1:6432", proxy).replace("ID", made["identifier"]))
        stack.callback(stack.enter_context(subprocess.Popen(["haproxy", "-db", "-f", tmp_path / "haproxy.cfg"])).kill)
        urls["node"] = urls["django"] = made["singleHostUrl"].replace(f"127.0.0.1:{east.pg_port}", proxy)
        until(lambda: insert("psql", urls["node"]) == east.pg_port)

        def health_of_east() -> int:
            with closing(HTTPConnection(urlsplit(east.api_url).netloc)) as connection:
                connection.request("GET", f"/ready/{made['identifier']}")
                return connection.getresponse().status

        fleet.faults.partition([0])
        until(lambda: health_of_east() == 503)
        until(lambda: insert("psql", urls["node"]) == ohio.pg_port)
        assert {insert(*each) for each in urls.items()} == {ohio.pg_port}
        fleet.power_off(0)
        assert {insert(*each) for each in urls.items()} == {ohio.pg_port}
        assert fetch(made["url"], "SELECT count(*) FROM t")[0][0] >= 20
        assert f"unavailable in {EAST}" in cluster_command(fleet.data(1), "list")
