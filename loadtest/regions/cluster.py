"""A cluster of a fleet on this machine, made with `boreal serve --regions` and `boreal cluster create`.

It is controlled only through the command line and SQL, so benchmarks measure exactly what is shipped.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from loadtest.fleet import REGIONS
from loadtest.service import Service, wait_until
from loadtest.target import Target, foreign_environment

WAN = "12ms,62ms,60ms"
"""Round-trip times between the two regions with full members, and from each of them to that of the witness."""
NAME = "bench"
_PROGRAM = [sys.executable, "-m", "deploy.cli"]

Connection = psycopg.Connection[tuple[Any, ...]]


@dataclass(frozen=True)
class Member:
    """A full member: its host's name and zone, its data directory, and the login at that host."""

    host: str
    zone: str
    data: Path
    target: Target

    @property
    def process(self) -> int:
        """Return the ID of the member's main process."""
        return int((self.data / "lock").read_text())

    def status(self) -> dict[str, Any]:
        """Return the member's own status, or {"ready": False, …} if it does not respond."""
        return _status("--data", str(self.data))

    def connect(self) -> Connection:
        """Open an autocommit connection."""
        return psycopg.connect(self.target.conninfo, autocommit=True, prepare_threshold=0)


class FleetCluster:
    """The only cluster of a running fleet.

    Attributes:
        leader, other: The member that led when the cluster was new, and another full one.
    """

    def __init__(self, fleet: Service, options: Sequence[str]) -> None:
        self._fleet = fleet
        self.run("cluster", "create", NAME, *options)
        wait_until(lambda: _status(NAME, "--data", str(fleet.data)).get("problems") == [])
        members = self._full_members()
        # A witness may win the first election, and then hands over.
        wait_until(lambda: any(each.status().get("leader") for each in members))
        self.leader, self.other, *_ = sorted(members, key=lambda each: not each.status().get("leader"))

    @property
    def process_id(self) -> int:
        """Return the process ID of `boreal serve`, from which all hosts and nodes descend."""
        return self._fleet.process.pid

    def run(self, *arguments: str) -> str:
        """Run a `boreal` command on the fleet's directory and return its output. Raise RuntimeError if it fails."""
        command = [*_PROGRAM, *arguments, "--data", str(self._fleet.data)]
        done = subprocess.run(command, capture_output=True, text=True, env=foreign_environment(), check=False)
        if done.returncode:
            raise RuntimeError(f"boreal {' '.join(arguments)} failed:\n{done.stdout}{done.stderr}")
        return done.stdout

    def status(self) -> dict[str, Any]:
        """Return the fleet's hosts and the cluster's placement, as `boreal status NAME --json` prints them."""
        return _status(NAME, "--data", str(self._fleet.data))

    def host_directory(self, zone: str) -> Path:
        """Return the directory of the host in a zone. The first host has that of the fleet."""
        directory = self._fleet.data / "hosts" / zone
        return directory if directory.exists() else self._fleet.data

    def _full_members(self) -> list[Member]:
        status, members = self.status(), []
        hosts = {each["host"]["name"]: each["host"] for each in status["hosts"]}
        for node in status["placements"][0]["nodes"]:
            if node["slot"]["role"] != "full":
                continue
            host = hosts[node["host"]]
            url = self.run("cluster", "url", NAME, "--region", host["region"], "--single-host")
            login = conninfo_to_dict(url.strip())
            # Any other host of the region would forward the connection.
            user, password = str(login["user"]), str(login["password"])
            target = Target("Boreal", host["client_host"], host["pg_port"], user=user, password=password)
            data = self.host_directory(host["zone"]) / "clusters" / node["slot"]["cluster"] / "data"
            members.append(Member(host["name"], host["zone"], data, target))
        return members


def _status(*arguments: str) -> dict[str, Any]:
    """Run `boreal status --json`, which prints an object even if it fails."""
    command = [*_PROGRAM, "status", "--json", *arguments]
    done = subprocess.run(command, capture_output=True, env=foreign_environment(), check=False)
    found: dict[str, Any] = json.loads(done.stdout)
    return found


@contextmanager
def _running(
    flags: Sequence[str], options: Sequence[str], settings: Mapping[str, object], **service: object
) -> Iterator[FleetCluster]:
    with tempfile.TemporaryDirectory(prefix="boreal-regions-") as directory:
        file = Path(directory, "fleet.toml")
        file.write_text("".join(f"cluster_settings.{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        # A pause between measurements must not stop the members, and by default their load must not add nodes.
        fleet = Service(Path(directory), **{"idle_seconds": 86_400, "grow_seconds": 86_400, **service})
        fleet.flags = ("--config", str(file), *flags)
        with fleet:
            yield FleetCluster(fleet, options)


@contextmanager
def three_regions(
    settings: Mapping[str, object] | None = None, *, wan: str = WAN, **service: object
) -> Iterator[FleetCluster]:
    """Run a fleet with one host in each of three regions, and yield a cluster with two full members and a witness.

    Args:
        settings: The fleet's `cluster_settings`.
        wan: Round-trip times between the pairs of regions, or "" for no added delay.
        service: Settings of the hosts.
    """
    flags = ["--regions", ",".join(REGIONS), "--zones", "1", *(["--wan", wan] if wan else [])]
    with _running(
        flags, ["--regions", ",".join(REGIONS[:2]), "--witness", REGIONS[2]], settings or {}, **service
    ) as cluster:
        yield cluster


@contextmanager
def one_region_with_a_spare_host() -> Iterator[FleetCluster]:
    """Run a fleet of four hosts in one region, and yield a cluster with three members."""
    with _running(["--regions", REGIONS[0], "--zones", "4"], [], {}) as cluster:
        yield cluster
