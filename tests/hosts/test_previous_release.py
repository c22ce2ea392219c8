"""Upgrade a fleet of release 0.2.0 under writers in two regions. It runs on its hosts' own Python, now too old.

Method: three hosts with Debian 12 (`tests.hosts.machines`) in three regions. Release 0.2.0 is installed from a package
index with this machine's Python 3.11, and deploys them itself. In each SQL region, a computer commits orders with the
URL that 0.2.0 has printed. `pytest -s` shows the failed transactions and the longest pause, which are not asserted.
"""

from __future__ import annotations

import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from deploy.hosts.package import build, describe
from loadtest.builds import RELEASE_0_2_0, checkout
from tests.hosts import test_deploy
from tests.hosts.machines import SUDO_USER, Machines, run
from tests.hosts.test_partial_faults import ADDRESSES, HOSTS, OFFICES, Client, wait_for

PYTHON = Path("/usr/bin/python3.11")
RUNNING = "readlink /proc/$(systemctl show boreal-serve --property=MainPID --value)/exe"
NEWER_TABLE = "CREATE TABLE price (net int, gross int GENERATED ALWAYS AS (net * 2) VIRTUAL)"

needs_old_python = pytest.mark.skipif(not PYTHON.exists(), reason=f"this needs {PYTHON}")
pytestmark = [*test_deploy.pytestmark, needs_old_python]


def test_a_fleet_on_python_3_11_is_upgraded_under_writers(tmp_path: Path) -> None:
    with checkout(RELEASE_0_2_0) as earlier:
        run(PYTHON, "-m", "venv", tmp_path / "venv")
        run(tmp_path / "venv/bin/pip", "install", "--no-compile", "-c", earlier / "deploy/constraints.txt", earlier)
    # The hosts' network has no package index.
    old_package = run(tmp_path / "venv/bin/boreal", "fleet", "package", tmp_path / "packages").strip()
    inventory = tmp_path / "fleet.toml"
    lines = [f'hosts.{name} = {{ address = "{ADDRESSES[name]}", region = "{each}" }}' for each, name in HOSTS.items()]
    inventory.write_text("\n".join(['domain = "on.aws"', *lines]))  # With this domain, the URLs need no DNS.

    (place := Path(tempfile.gettempdir()) / "boreal-test-disks").mkdir(exist_ok=True)
    with closing(Machines(place, ADDRESSES, SUDO_USER)) as machines:

        def fleet(verb: str, *options: str | Path, is_earlier: bool = False, status: int = 0) -> str:
            program = [tmp_path / "venv/bin/boreal"] if is_earlier else [sys.executable, "-m", "deploy.cli"]
            done = machines.operate(*program, "fleet", verb, inventory, *options)
            print(f"\n$ boreal fleet {verb}\n{done.stdout}{done.stderr}")
            assert done.returncode == status
            return done.stdout

        machines.boot()
        by_name = {machine.name: machine for machine in machines.all}
        hosts = [by_name[name] for name in HOSTS.values()]
        fleet("deploy", "--yes", "--package", old_package, is_earlier=True)
        hosts[0].run("boreal cluster create shop --multi-region")
        hosts[0].run("boreal sql shop -c 'CREATE TABLE orders (id bigint PRIMARY KEY)'")
        urls = {region: hosts[0].run(f"boreal cluster url shop --region {region}").strip() for region in OFFICES}
        assert {each.run(RUNNING).strip() for each in hosts} == {str(PYTHON)}

        new_package = build(place / "packages")
        assert "restart" not in fleet("check")
        with ExitStack() as stopping:
            clients = {region: Client(by_name[OFFICES[region]], url) for region, url in urls.items()}
            for client in clients.values():
                stopping.callback(client.stop)
            wait_for("the first commits", lambda: all(each.has_committed_since(0) for each in clients.values()))

            began_at = time.monotonic()
            assert "DOWNGRADE" not in fleet("upgrade", "--yes", "--package", new_package)
            ended_at = time.monotonic()
            wait_for("later commits", lambda: all(each.has_committed_since(ended_at) for each in clients.values()))

        for region, client in clients.items():
            print(f"upgrade of {ended_at - began_at:.0f} s, {region}: {client.figures(began_at, ended_at)}")
        for machine in hosts:
            assert f"{describe(new_package).name}/python/bin" in machine.run(RUNNING)

        acknowledged = {commit.order for client in clients.values() for commit in client.commits}
        for region, url in urls.items():
            with by_name[OFFICES[region]].entered(), psycopg.connect(url, autocommit=True) as session:
                assert acknowledged <= {order for (order,) in session.execute("TABLE orders")}

        # Without --yes, the command stops at its question.
        assert fleet("upgrade", "--package", old_package, status=1).count(": DOWNGRADE from") == 3

        # No node of 0.2.0 is left that would forbid the new features.
        hosts[0].run(f"boreal sql shop -c '{NEWER_TABLE}'")
