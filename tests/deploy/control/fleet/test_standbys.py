"""An endpoint outlives its voter through a standby, and its whole region through a peer cluster's node.

Method: stop and kill the hosts of small fleets. `test_availability` does so under load.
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

from deploy.server.admin.api import ControlError, MemberOrder, send_admin_request
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def test_a_cluster_gains_uses_and_loses_a_standby(tmp_path: Path) -> None:
    backups = {"backup_target": str(tmp_path / "backups"), "backup_seconds": 2}
    with Fleet(tmp_path, EAST, OHIO, WEST, EAST, idle_seconds=1, **backups) as fleet:
        fleet.stop(3)
        first, second = fleet.pair()
        fleet.run(0, first, "CREATE TABLE t AS SELECT 1 AS id")
        fleet.sleep()
        fleet.start(3)
        fleet.settle()
        assert "standby (member)" in boreal("fleet", "status", first["identifier"], "--data", fleet.data(0))

        with fleet.connect(1, second) as session, session.transaction():
            fleet.wait_for_voter(first, 0)
            until(lambda: fleet.raft_voters(3, first))
            with pytest.raises(ControlError, match="its successor has none"):
                data = fleet.data(0) / "clusters" / first["identifier"] / "data"
                send_admin_request(data, MemberOrder("demote", "node-1", successor="node-4"))
            fleet.stop(0)
            fleet.wait_for_voter(first, 3)
        fleet.start(0)
        fleet.settle()

        fleet.sleep()
        fleet.power_off(3)
        fleet.run(0, first, "INSERT INTO t VALUES (2)")
        with fleet.connect(0, first) as session, session.transaction():
            fleet.wait_for_voter(first, 0)
        fleet.sleep()
        fleet.power_off(2)  # the quorum needs the vote that has moved
        fleet.run(0, first, "INSERT INTO t VALUES (3)")
        fleet.start(2, 3)
        fleet.settle()

        fleet.drain(fleet.name(0))
        fleet.settle()
        assert fleet.hosts_of(first["identifier"]) == {1, 2, 3}
        with fleet.connect(0, first) as session, session.transaction():
            fleet.wait_for_voter(first, 3)
            assert session.execute("SELECT sum(id) FROM t").fetchone() == (6,)
        assert any((tmp_path / "backups" / "fleet" / first["identifier"]).iterdir())
        until(lambda: not any("backup" in str(each.warnings) for each in fleet.status().hosts))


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
