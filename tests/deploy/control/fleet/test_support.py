"""An operator finds problems with `fleet logs`, `fleet bundle` and `console`, from a directory that is no host's.

Method: three hosts as real processes. Problems and secrets are planted, and the output is searched for both.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import psycopg
import pytest
import urllib3
from psycopg.conninfo import conninfo_to_dict

from deploy.control.service.client import HostAddress, hosts_variables
from loadtest.target import foreign_environment
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, until

pytestmark = [pytest.mark.slow, pytest.mark.long]
ROW = "Mona-Lisa-4711"


class Laptop:
    """Has only the variables of the fleet's `dsql.env`."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.home = fleet, fleet.root / "laptop"
        self.home.mkdir()
        words = shlex.split((fleet.data(0) / "dsql.env").read_text(), comments=True)
        self.variables = dict(word.split("=", 1) for word in words if "=" in word)
        addresses = [each.addresses for _, each in sorted(fleet.services.items())]
        hosts = [HostAddress("127.0.0.1", int(each.api_url.rpartition(":")[2]), each.pg_port) for each in addresses]
        self.variables |= hosts_variables(self.variables["AWS_ENDPOINT_URL_DSQL"], hosts)

    def start(self, *words: str) -> subprocess.Popen[str]:
        command, environment = [sys.executable, "-m", "deploy.cli", *words], foreign_environment() | self.variables
        pipe, merged = subprocess.PIPE, subprocess.STDOUT
        return subprocess.Popen(command, cwd=self.home, env=environment, stdout=pipe, stderr=merged, text=True)

    def run(self, *words: str, status: int = 0) -> str:
        with self.start(*words) as process:
            output = process.communicate()[0]
        assert process.returncode == status, output
        return output

    def bundle(self, *words: str) -> dict[str, str]:
        self.run("fleet", "bundle", "-o", "bundle.tar.gz", *words)
        assert (self.home / "bundle.tar.gz").stat().st_mode & 0o777 == 0o600
        with tarfile.open(self.home / "bundle.tar.gz") as tarball:
            return {each.name.partition("/")[2]: tarball.extractfile(each).read().decode() for each in tarball}

    @contextlib.contextmanager
    def console(self, *, opens_browser: bool = False) -> Iterator[str]:
        self.variables["BROWSER"] = "true"
        with self.start("fleet", "console", *[] if opens_browser else ["--no-browser"]) as process:
            try:
                yield process.stdout.readline().split()[-1]
            finally:
                process.kill()


@pytest.fixture(scope="module")
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Laptop]:
    with Fleet(tmp_path_factory.mktemp("fleet"), EAST, OHIO, WEST, log_level="info") as fleet:
        made = Laptop(fleet)
        made.run("cluster", "create", "shop", "--multi-region")
        yield made


def matching(files: dict[str, str], name: str) -> str:
    return "\n".join(text for each, text in files.items() if each.endswith(name))


def test_the_bundle_shows_problems_and_has_no_secrets(laptop: Laptop) -> None:
    fleet = laptop.fleet
    urls = [laptop.run("cluster", "url", "shop", "--region", each).split()[0] for each in (EAST, OHIO)]
    with (
        ThreadPoolExecutor(1) as thread,
        psycopg.connect(urls[0], autocommit=True) as waiter,
        psycopg.connect(urls[1], autocommit=True) as holder,
    ):
        waiter.execute("CREATE TABLE people (id int PRIMARY KEY, name text)")
        waiter.execute("SET log_min_duration_statement = 0; SET pg_stat_statements.track = top")
        waiter.execute(f"INSERT INTO people VALUES (1, '{ROW}')")
        waiter.execute(f"DO $$ BEGIN PERFORM '{ROW}'; END $$ /* {ROW} */")
        waiter.execute(f"SELECT pg_sleep(0.3) FROM people WHERE name = '{ROW}'")
        holder.execute(f"BEGIN; UPDATE people SET name = '{ROW}!'")
        waiting = thread.submit(waiter.execute, f"DELETE FROM people WHERE name LIKE '{ROW}%'")
        while "waiting for a lock" not in matching(files := laptop.bundle("shop"), "workload.txt"):
            assert not waiting.done()
        holder.execute("ROLLBACK")
        waiting.result()

    workload = matching(files, "workload.txt")
    assert re.search(r"idle in transaction +BEGIN; UPDATE people SET name = …", workload)
    assert re.search(r"waiting for a lock .* DELETE FROM people", workload)
    assert float(re.search(r" 1 +([\d.]+) .* SELECT pg_sleep", workload)[1]) >= 300
    assert "workload.txt: 1 session(s) wait for a lock" in files["problems.txt"]
    assert "workload.txt: 1 session(s) are idle in a transaction" in files["problems.txt"]
    assert "cluster shop (" in files["clusters.txt"]
    assert len([name for name in files if re.fullmatch("hosts/[^/]+/log.txt", name)]) == 3
    assert "statement: (" in matching(files, "log.txt")
    assert "–" not in files["SUMMARY.txt"], "a part is missing"

    secrets = [ROW, conninfo_to_dict(urls[0])["password"], laptop.variables["AWS_SECRET_ACCESS_KEY"], "PRIVATE KEY"]
    secrets += (fleet.data(0) / "fleet.key").read_text().split()
    assert [(name, secret) for name, text in files.items() for secret in secrets if secret in text] == []

    # The operator's own view of the log has the statements, and ends with the newest.
    until(lambda: "DELETE FROM people" in laptop.run("fleet", "logs", "--lines", "20"))
    lines = laptop.run("fleet", "logs", fleet.name(0), "--lines", "2").splitlines()
    assert len(lines) == 2
    assert lines == sorted(lines)
    assert "statement" not in laptop.run("fleet", "logs", "--level", "warning")
    assert "such as 10m" in laptop.run("fleet", "logs", "--since", "yesterday", status=2)
    assert "no log was received" in laptop.run("fleet", "logs", "nowhere", status=1)


@pytest.mark.release
def test_the_console_opens_signed_in(laptop: Laptop) -> None:
    from tests.frontend.http.browser import Console, chromium

    with laptop.console() as link, chromium() as browser:
        console = Console(browser, link)
        console.shows("shop")
        console.click("Open")
        console.click("Open")
        console.run("SELECT 6 * 7")
        console.has_cells("42")
        assert console.errors == []


@pytest.mark.release
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_another_user_cannot_use_the_link_on_the_command_line_of_the_browser(laptop: Laptop) -> None:
    request = r'exec 3<> /dev/tcp/127.0.0.1/$0; printf "GET $1 HTTP/1.1\r\n\r\n" >&3; cat <&3'
    with laptop.console(opens_browser=True) as link:
        command = ["bash", "-c", request, str(urlsplit(link).port), urlsplit(link).path]
        assert "belongs to another user" in subprocess.check_output(command, user=65534, cwd="/", text=True)
        assert laptop.variables["AWS_SECRET_ACCESS_KEY"] in subprocess.check_output(command, text=True)


def test_all_three_work_without_a_quorum(laptop: Laptop) -> None:
    with laptop.console() as link:
        origin = link.partition("/sign-in/")[0]
        assert urllib3.request("GET", f"{origin}/sign-in/guess").status == 403
        assert laptop.variables["AWS_SECRET_ACCESS_KEY"] in urllib3.request("GET", link).data.decode()
        assert urllib3.request("GET", link).status == 403
        assert urllib3.request("GET", f"{origin}/cluster").status == 403, "the tunnel must not sign requests"

        laptop.fleet.kill(0, 1)
        assert json.loads(urllib3.request("GET", f"{origin}/console/site.json").data)["region"] == WEST

    logs = laptop.run("fleet", "logs")
    assert (logs.count("is missing"), " INFO " in logs) == (2, True)
    until(lambda: laptop.run("fleet", "logs", "--level", "warning").count("lost the connection to host") >= 2)
    files = laptop.bundle()
    assert "majority" in files["problems.txt"]
    assert len([name for name in files if name.endswith("/log.txt")]) == 1
