"""Move the cluster of an older inventory into a fleet on the same hosts, following docs/reference/upgrades.md.

Method: the last build whose `boreal hosts` deployed single clusters installs one on three hosts with systemd.
"""

from __future__ import annotations

import importlib.metadata
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from deploy.hosts.package import build
from loadtest.builds import checkout
from tests.deploy.test_hand_made_clusters import documented_commands
from tests.hosts import test_deploy
from tests.hosts.machines import Machines, run
from tests.hosts.test_deploy import ADDRESSES, Operator

pytestmark = test_deploy.pytestmark

BUILD = "import pathlib, sys; from deploy.hosts.package import build; print(build(pathlib.Path(sys.argv[1])))"
UNITS = "boreal boreal-backup boreal-backup-expire.timer"
QUERY = """
import psycopg, sys
session = psycopg.connect(sys.argv[1], autocommit=True)
print(session.execute("INSERT INTO t VALUES (DEFAULT) RETURNING (SELECT count(*) FROM t)").fetchone())
"""


def declare_the_earlier_driver(tree: Path) -> None:
    """Add pg8000 to the installed Boreal's dependencies for a build in this tree, which packages those."""
    installed = importlib.metadata.distribution("boreal-db").read_text("METADATA")
    assert installed is not None
    (folder := tree / "boreal_db-0.dist-info").mkdir()
    (folder / "METADATA").write_text(installed.replace("Requires-Dist:", "Requires-Dist: pg8000\nRequires-Dist:", 1))


def test_a_cluster_moves_into_a_fleet_on_its_hosts(tmp_path: Path) -> None:
    old, new = tmp_path / "shop.toml", tmp_path / "fleet.toml"
    hosts = "".join(f'hosts.{name} = {{ address = "{each}", region = "north" }}\n' for name, each in ADDRESSES.items())
    old.write_text(f'cluster = "shop"\n{hosts}')
    new.write_text(f'domain = "example.com"\nsettings.profile = "postgres"\n{hosts}')
    (place := Path(tempfile.gettempdir()) / "boreal-test-hosts").mkdir(exist_ok=True)
    with closing(Machines(place, ADDRESSES)) as machines, checkout("413cc1c3") as earlier:
        machines.boot()
        for machine in machines.all:
            machine.add_python()
        n1, operator = machines.all[0], Operator(machines, tmp_path)
        declare_the_earlier_driver(earlier)
        package = run(sys.executable, "-c", BUILD, place / "packages", cwd=earlier).strip()  # this needs the network
        command = ("hosts", "deploy", old, "--yes", "--package", package)
        done = machines.operate("env", "-C", earlier, sys.executable, "-m", "deploy.cli", *command)
        assert done.returncode == 0, done.stdout + done.stderr
        n1.run("boreal sql -c \"CREATE ROLE app LOGIN PASSWORD 'kept'; CREATE TABLE t (id serial PRIMARY KEY)\"")
        before = n1.run("systemctl show boreal --property=MainPID")
        operator.boreal("fleet", "deploy", new, "--yes", "--package", build(place / "packages"))
        assert n1.run("systemctl show boreal --property=MainPID") == before
        n1.run("boreal sql -c 'INSERT INTO t VALUES (DEFAULT); ALTER TABLE t OWNER TO app'")
        back_up, _, restore = documented_commands()
        identifier = n1.run(f"{back_up}\n{restore}\necho $id").split()[-1]
        for machine in machines.all:
            machine.run(f"systemctl stop {UNITS}; systemctl disable {UNITS}")
        n1.remove()
        target = f"host={identifier}.dsql.north.example.com hostaddr={ADDRESSES['n2']} user=app password=kept "
        target += f"dbname=postgres sslmode=verify-full sslrootcert={tmp_path}/fleet/ca.pem"
        while "(1,)" not in (done := machines.operate(sys.executable, "-c", QUERY, target)).stdout:
            assert "CannotConnectNow" in done.stderr, done.stdout + done.stderr
