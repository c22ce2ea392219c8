"""pgAdmin 4 in desktop mode, driven through the HTTP API that its browser client uses.

The script registers the server, opens the nodes of the object tree, and requests every tab of each: properties, SQL,
statistics, dependencies and dependents. It then reads the dashboard and runs a query in the query tool.
"""

import json
import os
import re
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path
from typing import Any

import psycopg

SCHEMA = """
CREATE EXTENSION pgcrypto;
CREATE ROLE clerk LOGIN;
CREATE TYPE mood AS ENUM ('sad', 'happy');
CREATE TYPE address AS (street text, zip int);
CREATE TYPE span AS RANGE (subtype = float8);
CREATE DOMAIN amount AS numeric(10, 2) CHECK (VALUE >= 0);
CREATE TABLE customer (
    id serial PRIMARY KEY, name text NOT NULL UNIQUE, mood mood, tags text[] DEFAULT ARRAY[]::text[]
);
CREATE TABLE sale (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    customer int REFERENCES customer ON DELETE CASCADE,
    total amount CHECK (total < 1000)
);
CREATE INDEX sale_by_customer ON sale (customer DESC) INCLUDE (total) WHERE total > 0;
CREATE VIEW happy AS SELECT id, name FROM customer WHERE mood = 'happy';
CREATE MATERIALIZED VIEW totals AS SELECT customer, sum(total) FROM sale GROUP BY 1;
CREATE POLICY own ON customer USING (name = current_user);
CREATE PUBLICATION sales FOR TABLE sale;
GRANT SELECT ON customer TO clerk;
COMMENT ON TABLE customer IS 'People who buy';
INSERT INTO customer (name, mood) VALUES ('Ann', 'happy'), ('Bob', 'sad');
ANALYZE;
"""
EXPECTED_SQL = {
    ("table", "customer"): "CONSTRAINT customer_name_key UNIQUE (name)",
    ("table", "sale"): "REFERENCES public.customer (id)",
    ("index", "sale_by_customer"): "customer DESC NULLS FIRST",
    ("view", "happy"): "FROM customer",
    ("mview", "totals"): "CREATE MATERIALIZED VIEW",
    ("type", "mood"): "'sad', 'happy'",
    ("domain", "amount"): "numeric(10,2)",
    ("sequence", "customer_id_seq"): "OWNED BY public.customer.id",
    ("function", "gen_random_bytes(integer)"): "RETURNS bytea",
    ("extension", "pgcrypto"): "CREATE EXTENSION IF NOT EXISTS pgcrypto",
    ("role", "clerk"): "CREATE ROLE clerk",
    ("row_security_policy", "own"): "CREATE POLICY own",
    ("publication", "sales"): "FOR TABLE public.sale",
}
NODES_OF_A_KIND_MAX = 3
"""Maximum number of objects opened per collection, since there are many built-in ones. Objects in `EXPECTED_SQL` are
always opened.
"""
FIRST_USER_OID = 16384
START_SECONDS_MAX = 300


class PgAdmin:
    """An HTTP session with pgAdmin that acts like its browser client."""

    def __init__(self, port: int) -> None:
        self.base = f"http://127.0.0.1:{port}"
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(), urllib.request.ProxyHandler({}))
        self.headers = {"Content-Type": "application/json"}
        self.failures: list[str] = []
        self.opened: Counter[str] = Counter()
        self.sql: dict[tuple[str, str], str] = {}
        deadline = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                self.opener.open(f"{self.base}/browser/").read()
                break
            except urllib.error.URLError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.5)
        script = self.opener.open(f"{self.base}/browser/js/utils.js").read().decode()
        self.headers["X-pgA-CSRFToken"] = re.findall(r"csrf_token'\] = '([^']+)'", script)[0]

    def ask(self, path: str, body: object = None) -> Any:
        """Send a GET, or a POST of `body`, and return the JSON response.

        On an HTTP error, return None and record the error in `failures` unless it is 404 or 406.
        """
        data = None if body is None else json.dumps(body).encode()
        try:
            return json.load(self.opener.open(urllib.request.Request(self.base + path, data, self.headers)))
        except urllib.error.HTTPError as error:
            if error.code not in (404, 406):  # 404 and 406 mean that this node type has no such tab.
                self.failures.append(f"{path}: {error.code} {error.read().decode()[:300]}")
            return None

    def open_node(self, node: dict[str, Any], parents: str) -> None:
        """Request all tabs of a node and, recursively, of its children. `parents` is the path of ancestor ids."""
        kind = node["_type"].removeprefix("coll-")
        if kind != node["_type"]:
            ids, below = parents, self.ask(f"/browser/{kind}/nodes/{parents}/")
            for tab in ("obj", "stats"):
                self.ask(f"/browser/{kind}/{tab}/{parents}/")
        else:
            ids = f"{parents}/{node['_id']}"
            self.opened[kind] += 1
            if kind == "database":
                self.ask(f"/browser/database/connect/{ids}", {})
            self.sql[kind, node["label"]] = str(self.ask(f"/browser/{kind}/sql/{ids}"))
            for tab in ("obj", "stats", "dependency", "dependent"):
                self.ask(f"/browser/{kind}/{tab}/{ids}")
            below = self.ask(f"/browser/{kind}/children/{ids}") if node["inode"] else None
        for place, child in enumerate(below["data"] if below else ()):
            if child["_type"] == "view" and child["_id"] < FIRST_USER_OID:
                continue  # Boreal's system views have no SQL definition to show
            is_collection = child["_type"].startswith("coll-")
            if is_collection or place < NODES_OF_A_KIND_MAX or (child["_type"], child["label"]) in EXPECTED_SQL:
                self.open_node(child, ids)

    def query(self, ids: str, sql: str) -> Any:
        """Run a query in a new tab of the query tool and return its rows."""
        self.ask(f"/sqleditor/initialize/sqleditor/1/{ids}", {"dbname": "postgres"})
        self.ask("/sqleditor/query_tool/start/1", {"sql": sql})
        while (answer := self.ask("/sqleditor/poll/1")) and answer["data"]["status"] == "Busy":
            time.sleep(0.1)
        return answer and answer["data"]["result"]


def browse(admin: PgAdmin) -> None:
    settings = {"name": "test", "db": "postgres", "username": "postgres", "role": None, "connect_now": True}
    address = {"host": os.environ["PGHOST"], "port": int(os.environ["PGPORT"]), "password": os.environ["PGPASSWORD"]}
    registered = admin.ask("/browser/server/obj/1/", settings | address)
    assert registered, admin.failures
    server = registered["node"]["_id"]
    admin.open_node(registered["node"], "1")
    database = admin.ask(f"/browser/database/nodes/1/{server}/")["data"][0]["_id"]
    charts = "?chart_names=session_stats,tps_stats,ti_stats,to_stats,bio_stats"
    for panel in ("dashboard_stats", "activity", "locks", "prepared", "config"):
        for ids in (server, f"{server}/{database}")[: 1 if panel == "config" else 2]:
            assert admin.ask(f"/dashboard/{panel}/{ids}{charts}") is not None, admin.failures
    rows = admin.query(f"1/{server}/{database}", "SELECT id, name FROM customer ORDER BY id")
    assert not admin.failures, "\n".join(admin.failures)
    assert rows == [[1, "Ann"], [2, "Bob"]], rows
    for node, text in EXPECTED_SQL.items():
        assert text in admin.sql[node], admin.sql[node]
    print(f"all tabs of {admin.opened.total()} objects of {len(admin.opened)} kinds, the dashboard, the query tool")


def main() -> None:
    with psycopg.connect(autocommit=True) as connection:
        connection.execute(SCHEMA)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    settings = Path("config_distro.py").resolve()
    settings.write_text(
        f"SERVER_MODE = False\nDATA_DIR = {str(Path('data').resolve())!r}\nDEFAULT_SERVER_PORT = {port}\n"
        "MASTER_PASSWORD_REQUIRED = USE_OS_SECRET_STORAGE = UPGRADE_CHECK_ENABLED = AUTO_DISCOVER_SERVERS = False\n"
    )
    environment = os.environ | {"CONFIG_DISTRO_FILE_PATH": str(settings), "PGADMIN_SERVER_MODE": "OFF"}
    log = Path("log")
    with log.open("w") as file, subprocess.Popen(["pgadmin4"], env=environment, stdout=file, stderr=file) as process:
        try:
            browse(PgAdmin(port))
        finally:
            process.kill()
    # pgAdmin tolerates the failure of some queries and only logs the error.
    failed = re.findall(r"Failed to execute query.*\n.*", log.read_text())
    assert not failed, "\n".join(failed)


if __name__ == "__main__":
    main()
