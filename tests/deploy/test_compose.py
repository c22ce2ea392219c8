"""Goal: compose.yaml starts a fleet of three hosts, and the commands in its header work.

Method: there is no container engine, so each service's script runs as a local process, with the image's and the
service's variables. Volumes become directories, host names become `localhost`, and each host gets ports of its own.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import psycopg
import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict

from loadtest.target import foreign_environment, free_port
from tests.deploy.control.fleet.fleets import until
from tests.server import CHECKOUT

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

TEXT = (CHECKOUT / "compose.yaml").read_text()
SERVICES = yaml.safe_load(TEXT)["services"]
IMAGE_VARIABLES = dict(re.findall(r"^(?:ENV)? +(BOREAL_\w+)=(\S+)", (CHECKOUT / "Containerfile").read_text(), re.M))


class Compose:
    """Stands in for `docker compose`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.pg_ports = {name: free_port() for name in SERVICES}
        self._fleet_ports = {name: free_port() for name in SERVICES}
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def _localize(self, name: str, text: str) -> str:
        """Replace the paths and addresses of a container by those of this machine."""
        for volume, _, path in (each.partition(":") for each in SERVICES[name]["volumes"]):
            (self.root / volume).mkdir(0o700, exist_ok=True)
            text = text.replace(path, str(self.root / volume))
        for host, port in self._fleet_ports.items():
            text = text.replace(f"{host}:7400", f"localhost:{port}")
        return "localhost" if text in SERVICES else text.replace("0.0.0.0", "127.0.0.1").replace("$$", "$")

    def _environment(self, name: str) -> dict[str, str]:
        variables = IMAGE_VARIABLES | SERVICES[name]["environment"]
        return {
            **foreign_environment(),
            **{key: self._localize(name, value) for key, value in variables.items()},
            "BOREAL_PG_PORT": str(self.pg_ports[name]),
            "BOREAL_FLEET_PORT": str(self._fleet_ports[name]),
            "BOREAL_API_PORT": "0",
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }

    def execute(self, name: str, command: list[str]) -> subprocess.CompletedProcess[str]:
        environment = self._environment(name)
        return subprocess.run(command, env=environment, cwd=self.root, capture_output=True, text=True, check=False)

    def up(self) -> None:
        """Start the services that are not running, and wait until all are healthy."""
        for name in SERVICES.keys() - self._running.keys():
            command = [self._localize(name, word) for word in SERVICES[name]["entrypoint"] + SERVICES[name]["command"]]
            environment = self._environment(name)
            self._running[name] = subprocess.Popen(command, env=environment, cwd=self.root, start_new_session=True)
        for name in SERVICES:
            until(lambda name=name: self._is_healthy(name))

    def _is_healthy(self, name: str) -> bool:
        assert all(process.poll() is None for process in self._running.values())
        return self.execute(name, SERVICES[name]["healthcheck"]["test"][1:]).returncode == 0

    def stop(self, name: str) -> None:
        self._running[name].terminate()
        assert self._running[name].wait() == 0
        del self._running[name]

    def close(self) -> None:
        for process in self._running.values():
            with suppress(ProcessLookupError):  # it has failed, which the test has reported
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def test_the_commands_in_the_header(tmp_path: Path) -> None:
    up, create, write, stop, read, _down = map(shlex.split, re.findall(r"^# +docker compose (.*)", TEXT, re.M))
    assert [words[0] for words in (up, create, write, stop, read)] == ["up", "exec", "exec", "stop", "exec"]
    with closing(Compose(tmp_path)) as compose:
        compose.up()
        created = compose.execute(create[1], create[2:])
        assert created.returncode == 0, created.stderr
        written = compose.execute(write[1], write[2:])
        assert written.returncode == 0, written.stderr

        compose.stop(stop[1])
        shown = compose.execute(read[1], read[2:])
        assert "replicated" in shown.stdout, shown.stderr

        compose.up()  # the scripts must also work on an existing volume
        login = conninfo_to_dict(created.stdout.strip())
        for port in compose.pg_ports.values():
            address = {"host": "127.0.0.1", "port": port, "sslmode": "require", "dbname": "postgres"}
            with psycopg.connect(user=login["user"], password=login["password"], **address) as connection:
                assert connection.execute("TABLE notes").fetchall() == [("replicated",)]
