"""An endpoint outlives its whole region through a peer cluster's node, and keeps its own policy there.

Method: stop a host of a small fleet. `tests/simulation/fleet` tests the standbys themselves.
"""

from __future__ import annotations

import base64
import json
import socket
import ssl
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import psycopg
import pytest

from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def test_a_proxied_client_logs_in_at_its_own_endpoint(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, profile="postgres") as fleet:
        first, second = fleet.pair()
        fleet.run(0, first, "ALTER ROLE admin PASSWORD 'secret'")
        fleet.stop(1)
        east, ohio, addresses = fleet.client(EAST), fleet.client(OHIO), fleet.services[0].addresses
        token = ohio.generate_db_connect_admin_auth_token(second["endpoint"])

        def http_status(method: str, path: str, body: str | None, secret: str) -> int:
            context = ssl.create_default_context(cafile=addresses.ca_file)
            with closing(HTTPConnection(second["endpoint"])) as connection:
                plain = socket.create_connection((addresses.pg_address, addresses.pg_port))
                connection.sock = context.wrap_socket(plain, server_hostname=connection.host)
                headers = {"Authorization": f"Basic {base64.b64encode(f'admin:{secret}'.encode()).decode()}"}
                if body:
                    url = "postgresql://admin@host/postgres"
                    headers = {"Neon-Connection-String": url, "Authorization": f"Bearer {secret}"}
                connection.request(method, path, body, headers)
                return connection.getresponse().status

        def admissions(secret: str) -> set[bool]:
            found = {http_status("POST", "/sql", '{"query": "SELECT"}', secret) == 200}
            found.add(http_status("GET", "/status", None, secret) == 200)
            named = f"host=localhost port={addresses.pg_port} user=admin dbname=postgres sslmode=require"
            for connect in (
                lambda: fleet.services[0].connect(second, secret),
                lambda: fleet.services[2].connect(second, secret),
                lambda: psycopg.connect(named, password=secret, options=f"-c amzn-cluster-id={second['identifier']}"),
            ):
                try:
                    connect().close()
                    found.add(True)
                except psycopg.OperationalError as error:
                    found.add("access denied" not in str(error) and pytest.fail(str(error)))
            return found

        def deny(arn: str) -> str:
            statement = {"Effect": "Deny", "Principal": "*", "Action": "dsql:DbConnect*", "Resource": arn}
            return json.dumps({"Statement": statement})

        fleet.run(0, second, "SELECT")
        assert admissions(of_peer := east.generate_db_connect_admin_auth_token(first["endpoint"])) == {True}
        east.put_cluster_policy(identifier=first["identifier"], policy=deny("*"))
        assert admissions(of_peer) == {False}
        assert admissions(token) == admissions("secret") == {True}
        east.delete_cluster_policy(identifier=first["identifier"])
        ohio.put_cluster_policy(identifier=second["identifier"], policy=deny(second["arn"]))
        assert admissions(token) == admissions("secret") == admissions(of_peer) == {False}
        fleet.connect(0, first).close()
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            fleet.services[0].connect(first, token)
