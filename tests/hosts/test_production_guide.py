"""An operator's first month: the commands of docs/guides/production.md work as they are written.

Method: hosts with systemd, plain Debian and a user with sudo, 60 ms between the regions, and a writer with only the
printed URL in each SQL region. The commands run in a shell on a machine that is no host. A host is down during each
step that allows it. `pytest -s` shows each step's failed transactions and longest pause, which are not asserted.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.hosts.package import build
from loadtest.target import foreign_environment
from tests.deploy.control.fleet.fleets import EAST, OHIO, until
from tests.docs.transcript import code_blocks
from tests.hosts import test_partial_faults
from tests.hosts.machines import SUDO_USER, Machines
from tests.hosts.packet_filter import Direction, delayed
from tests.hosts.test_deploy import ROOT, Operator, altered, bucket_for
from tests.hosts.test_partial_faults import OFFICES, Client

pytestmark = test_partial_faults.pytestmark

PAGE = (ROOT / "docs/guides/production.md").read_text("utf-8")
SECTIONS = {section.partition("\n")[0]: section for section in PAGE.split("\n## ")}
HOSTS = {"east1": "10.0.1.1", "east2": "10.0.1.2", "ohio1": "10.0.2.1", "west1": "10.0.3.1"}
ADDRESSES = HOSTS | {"office1": "10.0.1.100", "office2": "10.0.2.100"}
BETWEEN_REGIONS = [Direction(*pair) for pair in permutations([f"10.0.{number}.0/24" for number in (1, 2, 3)], 2)]
ONE_WAY_SECONDS = 0.03


class Month:
    """The operator's machine, the hosts and the writers."""

    def __init__(self, machines: Machines, home: Path) -> None:
        self.machines, self.home = machines, home
        self.by_name = {each.name: each for each in machines.all}
        self.writers: dict[str, Client] = {}
        self.dns = {EAST: HOSTS["east1"], OHIO: HOSTS["ohio1"]}
        self.acknowledged: set[int] = set()
        self.unused = code_blocks(PAGE, "sh")

    def block(self, section: str, number: int = 0) -> str:
        """Return one of a section's blocks of commands."""
        found = code_blocks(SECTIONS[section], "sh")[number]
        self.unused = [each for each in self.unused if each != found]
        return found

    def start(self, script: str) -> subprocess.Popen[str]:
        """Start commands in a new terminal."""
        path = f"{Path(sys.executable).parent}:{self.machines.environment()['PATH']}"
        environment = foreign_environment() | {"PATH": path, "BROWSER": "true", "no_proxy": "*"}
        command = ["bash", "-ec", f"umask 077; [ ! -f fleet/dsql.env ] || . fleet/dsql.env\n{script}"]
        pipe, merged = subprocess.PIPE, subprocess.STDOUT
        return subprocess.Popen(command, -1, None, pipe, pipe, merged, cwd=self.home, env=environment, text=True)

    def run(self, script: str, *, fails: bool | None = False) -> str:
        """Run commands, answer their questions with yes, and return their output. With None, they may fail."""
        with self.start(script) as shell:
            output = shell.communicate("y\n" * 10)[0]
        if fails is not None:
            print(f"\n$ {script.strip()}\n{output}")
        assert fails in (None, bool(shell.returncode)), output
        return output

    def status(self) -> dict[str, list[dict[str, object]]]:
        return json.loads(self.run("boreal status --json 2> /dev/null", fails=None))

    def settle(self) -> None:
        until(lambda: time.sleep(1) or self.status()["ready"])

    def edit_inventory(self, pattern: str, replacement: str) -> None:
        file = self.home / "fleet.toml"
        file.write_text(re.sub(pattern, replacement, file.read_text(), flags=re.MULTILINE))

    def url(self, region: str) -> str:
        return self.run(f"boreal cluster url shop --region {region} 2> /dev/null", fails=None).strip()

    def hand_out_urls(self) -> None:
        """Restart the writers with the URLs that are printed now."""
        urls = {region: self.url(region) for region in OFFICES}
        self.stop_writers()
        self.writers = {region: Client(self.by_name[OFFICES[region]], url) for region, url in urls.items()}
        self.wait_for_commits()

    def stop_writers(self) -> None:
        for each in self.writers.values():
            each.stop()
            self.acknowledged.update(commit.order for commit in each.commits)
        self.writers = {}

    def wait_for_commits(self) -> None:
        now = time.monotonic()
        until(lambda: all(each.has_committed_since(now) for each in self.writers.values()))

    def stored_orders(self) -> set[int]:
        while True:
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.url(OHIO)) as connection:
                return {order for (order,) in connection.execute("SELECT id FROM orders")}

    @contextlib.contextmanager
    def step(self, what: str) -> Iterator[None]:
        """Print what the writers have suffered during the block."""
        began, errors = time.monotonic(), {region: each.errors.total() for region, each in self.writers.items()}
        yield
        self.wait_for_commits()

        figures = []
        for region, writer in self.writers.items():
            pause = max(each.ended_at - max(each.wanted_at, began) for each in writer.commits if each.ended_at > began)
            figures.append(f"{region}: {writer.errors.total() - errors[region]} failed, pause {pause:.1f} s")
        print(f"STEP {what} ({time.monotonic() - began:.0f} s, load {os.getloadavg()[0]:.1f}): {'; '.join(figures)}")

    @contextlib.contextmanager
    def down(self, name: str) -> Iterator[None]:
        with self.step(f"{name} loses power"):
            self.by_name[name].power_off()
        yield
        with self.step(f"{name} returns"):
            self.by_name[name].boot(self.machines.base)
            self.settle()


@pytest.fixture
def month(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Month]:
    directory = Path(tempfile.gettempdir()) / "boreal-test-month"
    directory.mkdir(exist_ok=True)

    # The hosts' network has no package index, so `deploy` finds its package already built.
    build(directory / "packages")
    (tmp_path / "fleet").mkdir(0o700)
    (tmp_path / "fleet/packages").symlink_to(directory / "packages")

    with contextlib.closing(Machines(directory, ADDRESSES, SUDO_USER)) as machines:
        machines.boot()
        made, resolve = Month(machines, tmp_path), socket.getaddrinfo

        def with_dns(host: str, *arguments: Any, **options: Any) -> Any:
            found = [address for region, address in made.dns.items() if host.endswith(f".dsql.{region}.db.example.com")]
            return resolve(found[0] if found else host, *arguments, **options)

        monkeypatch.setattr(socket, "getaddrinfo", with_dns)
        with machines.entered(), bucket_for(Operator(machines, tmp_path)) as variables:
            (tmp_path / "service.env").write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
            yield made
            made.stop_writers()


@pytest.mark.timeout(5400)
def test_the_month(month: Month) -> None:
    deploy(month)
    with delayed(month.machines, BETWEEN_REGIONS, ONE_WAY_SECONDS):
        month.run(month.block("Create a cluster"))
        month.hand_out_urls()
        with month.down("east1"):
            administer_without_a_host(month)
        restart_and_upgrade(month)
        replace_a_host(month)
        with month.down("west1"):
            rotate(month)
        month.stop_writers()
        assert month.acknowledged <= month.stored_orders()
        print(f"all {len(month.acknowledged)} acknowledged writes are stored")
    survive_disasters(month)
    assert month.unused == []


def deploy(month: Month) -> None:
    [public_key] = re.findall(r"age1\w+", month.run(month.block("# Run Boreal in production")))[:1]
    (month.home / "fleet.toml").write_text(code_blocks(SECTIONS["Deploy"], "toml")[0].replace("age1…", public_key))
    assert "warning" not in month.run(month.block("Deploy"))


def administer_without_a_host(month: Month) -> None:
    status, logs, console = month.block("Watch the fleet").splitlines()
    with month.step("status, logs, console, statements, locks"):
        assert re.search(r"problem: .*(east1|us-east-1)", month.run(status, fails=True))
        assert "the log of east1 is missing" in month.run(logs)
        with month.start(f"exec {console}") as shell:
            link = shell.stdout.readline().split()[-1]
            origin = link.partition("/sign-in/")[0]
            assert "us-" in month.run(f"curl -fsS -o /dev/null {link}; curl -fsS {origin}/console/site.json")
            shell.kill()
        assert "INSERT INTO orders" in month.run(month.block("Watch the fleet", 1))

    with month.step("add a team"):
        month.run(month.block("Add a team"))
    with month.step("bundle"):
        assert "with 2 of 3 hosts" in month.run(month.block("Report a bug"))
    with tarfile.open(next(month.home.glob("boreal-bundle-*"))) as bundle:
        files = {each.name.partition("/")[2]: bundle.extractfile(each).read().decode() for each in bundle}
    assert "INSERT INTO orders" in "".join(text for name, text in files.items() if name.endswith("/workload.txt"))
    assert " INFO " in files["hosts/ohio1/log.txt"]
    assert files["SUMMARY.txt"].count("–") == 1, "only the host that is down may be missing"

    with month.step("a restart is refused"):
        assert "would have no quorum" in month.run("boreal fleet restart ohio1", fails=True)


def restart_and_upgrade(month: Month) -> None:
    until(lambda: month.writers[EAST].commits[0].ended_at < time.monotonic() - 65)
    with month.step("branch"):
        month.run(month.block("Undo a mistake"))
    month.settle()

    restart, upgrade = month.block("Restart and upgrade").splitlines()
    with month.step("restart"):
        assert month.run(restart).count(" is up after ") == 3
    with month.step("change service.env"):
        with (month.home / "service.env").open("a") as file:
            file.write("AWS_MAX_ATTEMPTS=5\n")
        assert month.run("boreal fleet deploy fleet.toml").count(" is up after ") == 3

    # In place of a new version on the operator's machine, the command gets that version's package.
    following = altered(build(month.home / "fleet/packages"), "following", ("\nclass Node:", "\n\nclass Node:"))
    with month.step("upgrade"):
        assert month.run(f"{upgrade} --package {following}").count(" is up after ") == 3


def replace_a_host(month: Month) -> None:
    month.edit_inventory(r"\Z", code_blocks(SECTIONS["Replace a host"], "toml")[0])
    with month.step("add a host, and drain another"):
        month.run(month.block("Replace a host"))
        month.dns[EAST] = HOSTS["east2"]
        until(lambda: time.sleep(1) or re.search(r"east1 .*draining +0\b", month.run("boreal status", fails=None)))
    with month.step("switch the drained host off"):
        month.by_name["east1"].power_off()
        month.edit_inventory(r"^east1 = .*\n", "")
        month.settle()


def rotate(month: Month) -> None:
    old_url = month.url(OHIO)
    with month.step("rotate"):
        month.run(month.block("Rotate the keys"))
    month.hand_out_urls()
    with month.step("finish the rotation"):
        month.run(month.block("Rotate the keys", 1))
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(old_url)


def survive_disasters(month: Month) -> None:
    def replace_with_empty(*names: str) -> None:
        for name in names:
            month.by_name[name].remove()
            month.by_name[name].boot(month.machines.base)

    url = month.url(EAST)
    for name in ("east2", "west1"):
        month.by_name[name].power_off()
    began = time.monotonic()
    month.run(month.block("Survive a disaster"))
    with psycopg.connect(url) as connection:
        connection.execute("INSERT INTO orders VALUES (-1)")
    print(f"STEP recover: the old URL committed after {time.monotonic() - began:.0f} s")

    replace_with_empty("east2", "west1")
    month.run("boreal fleet deploy fleet.toml")
    month.settle()

    # An orderly stop uploads the last commits, so that all can be expected back.
    for name in ("east2", "ohio1", "west1"):
        month.by_name[name].run("systemctl stop boreal-serve")
    replace_with_empty("east2", "ohio1", "west1")
    began = time.monotonic()
    month.run(month.block("Survive a disaster", 1))
    assert month.acknowledged | {-1} <= month.stored_orders()
    print(f"STEP restore: {time.monotonic() - began:.0f} s")
