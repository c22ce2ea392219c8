"""Upgrade a fleet of release 0.2.0 that runs on its hosts' own Python, which is too old for this release.

Method: three hosts with Debian 12 (`tests.hosts.machines`). Release 0.2.0 is installed from a package index with this
machine's Python 3.11, and deploys them itself.
"""

from __future__ import annotations

import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from deploy.hosts.package import build, describe
from loadtest.builds import RELEASE_0_2_0, checkout
from tests.hosts import test_deploy
from tests.hosts.machines import SUDO_USER, Machines, run
from tests.hosts.test_deploy import ADDRESSES

PYTHON = Path("/usr/bin/python3.11")
RUNNING = "readlink /proc/$(systemctl show boreal-serve --property=MainPID --value)/exe"

pytestmark = [*test_deploy.pytestmark, pytest.mark.skipif(not PYTHON.exists(), reason=f"this needs {PYTHON}")]


def test_a_fleet_on_python_3_11_is_upgraded(tmp_path: Path) -> None:
    with checkout(RELEASE_0_2_0) as earlier:
        run(PYTHON, "-m", "venv", tmp_path / "venv")
        run(tmp_path / "venv/bin/pip", "install", "--no-compile", "-c", earlier / "deploy/constraints.txt", earlier)
    # The hosts' network has no package index.
    old_package = run(tmp_path / "venv/bin/boreal", "fleet", "package", tmp_path / "packages").strip()
    inventory = tmp_path / "fleet.toml"
    hosts = "".join(f'hosts.{name} = {{ address = "{each}", region = "north" }}\n' for name, each in ADDRESSES.items())
    inventory.write_text(f'domain = "example.com"\n{hosts}')

    (place := Path(tempfile.gettempdir()) / "boreal-test-disks").mkdir(exist_ok=True)
    with closing(Machines(place, ADDRESSES, SUDO_USER)) as machines:

        def fleet(verb: str, *options: str | Path, is_earlier: bool = False, status: int = 0) -> str:
            program = [tmp_path / "venv/bin/boreal"] if is_earlier else [sys.executable, "-m", "deploy.cli"]
            done = machines.operate(*program, "fleet", verb, inventory, *options)
            print(f"\n$ boreal fleet {verb}\n{done.stdout}{done.stderr}")
            assert done.returncode == status
            return done.stdout

        machines.boot()
        fleet("deploy", "--yes", "--package", old_package, is_earlier=True)
        first, new_package = machines.all[0], build(place / "packages")
        first.run("boreal cluster create shop; boreal sql shop -c 'CREATE TABLE t AS SELECT 4711 AS n'")
        assert {each.run(RUNNING).strip() for each in machines.all} == {str(PYTHON)}

        assert "restart" not in fleet("check")
        assert "DOWNGRADE" not in fleet("upgrade", "--yes", "--package", new_package)
        for machine in machines.all:
            assert f"{describe(new_package).name}/python/bin" in machine.run(RUNNING)
            assert "4711" in machine.run("boreal sql shop -c 'TABLE t'")

        # Without --yes, the command stops at its question.
        assert fleet("upgrade", "--package", old_package, status=1).count(": DOWNGRADE from") == 3
