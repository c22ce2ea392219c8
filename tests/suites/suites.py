"""Downloads and runs the test suites of drivers, and compares their failures with `expected_failures.toml`."""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.request import urlopen
from xml.etree import ElementTree

import psycopg

from deploy.server.certificates import ensure_local_tls
from loadtest.target import foreign_environment, free_port
from tests.oracle import oracle_with_extensions
from tests.products.products import Product, environment
from tests.server import Server

HERE = Path(__file__).parent
SECONDS_MAX = 3600
PYPI = "https://files.pythonhosted.org/packages"
PYTEST = "pytest==9.0.2", "pytest-timeout==2.4.0"
_LONGER_WAITS = {
    "connect_timeout: 1,": "connect_timeout: 60,",
    "delay(50)\n    await unlisten()": "delay(3000)\n    await unlisten()",
}
"""Replacements in the tests of postgres.js, where a busy machine would miss a time limit."""

Results = dict[str, str]
"""The error of each test that has run, or "" if it has passed."""


class Unobtainable(Exception):
    """A suite or a program cannot be downloaded."""


@dataclass(frozen=True)
class Suite:
    """The test suite of one release of a driver.

    Attributes:
        source, digest: The URL and SHA-256 of a source distribution, or the URL of a Git repository and a commit.
        paths: What the tests need from the source.
        packages: pip requirements, or none for postgres.js.
        arguments: pytest's arguments, in which PORT stands for the server's.
        passes_min: The number of tests that pass at least. A suite skips tests if the server seems to lack a feature.
        setup: The statements that prepare the server.
        sample: Git pathspecs that select some files of a large repository.
    """

    source: str
    digest: str
    paths: tuple[str, ...]
    packages: tuple[str, ...]
    arguments: tuple[str, ...]
    passes_min: int
    setup: tuple[str, ...] = ()
    sample: tuple[str, ...] = ()


SUITES = {
    "psycopg": Suite(
        "https://github.com/psycopg/psycopg",
        "83f110367cdd249cc0a352e2246ecea9e878e5a0",
        ("tests", "pyproject.toml"),
        ("psycopg[binary]==3.3.4", "psycopg-pool==3.3.1", "anyio==4.12.0", *PYTEST),
        (
            "tests",
            # These tests are about the client's speed, memory, signals, network or type annotations.
            "-m=not (timing or flakey or refcount or mypy or proxy or subprocess)",
            "-k=not (conninfo_attempts or connect_error_multi_hosts or test_pgconn_ptr or test_eintr or error_shadow)",
            *[f"--ignore=tests/{name}" for name in ("crdb", "test_waiting.py", "test_waiting_async.py")],
        ),
        passes_min=4800,
    ),
    "asyncpg": Suite(
        f"{PYPI}/80/4e/59dc964f962f09e3ed472e5d2d3ba670a41a2be25080dc62ab3db507ff5e/asyncpg-0.32.0.tar.gz",
        "45e64e56714d888330b884aad1dfb363d0bf43fb343e3d1a8968525f3bade478",
        ("tests", "pyproject.toml"),
        ("asyncpg==0.32.0", "distro==1.9.0", *PYTEST),
        (
            "tests",
            # These tests check the driver's source, start PostgreSQL themselves, or have a limit of 0.25 seconds.
            "-k=not (test__sourcecode or TestConnectionAttributes or test_introspection_on_large_db)",
            # This one expects rows in the order of insertion. Its failure leaves a table that makes ten others fail.
            "--deselect=tests/test_execute.py::TestExecuteMany::test_executemany_client_failure_in_transaction",
        ),
        passes_min=300,
    ),
    "postgres-js": Suite(
        "https://github.com/porsager/postgres",
        "e7dfa14519f363229ccc3ead7b1b2f2051937efb",  # 3.4.9
        ("src", "tests", "package.json"),
        (),
        (),
        passes_min=250,
        setup=(
            "CREATE USER postgres_js_test",
            "CREATE USER postgres_js_test_md5 PASSWORD 'postgres_js_test_md5'",
            "CREATE USER postgres_js_test_scram PASSWORD 'postgres_js_test_scram'",
            "CREATE DATABASE postgres_js_test OWNER postgres_js_test",
        ),
    ),
    "sqlalchemy": Suite(
        f"{PYPI}/a2/bb/5779a9a9a8557567a51728bcc402c14adbc5fff9d5fdfef4e47224a1d214/sqlalchemy-2.1.10.tar.gz",
        "fea5643722303be9cd9a9bb18924fb451046522d3a83d9b1dea118411575b182",
        ("lib", "test", "pyproject.toml", "setup.cfg"),
        ("sqlalchemy[asyncio]==2.1.10", "psycopg[binary]==3.3.4", *PYTEST),
        (
            "test/dialect/postgresql",
            "test/dialect/test_suite.py",
            "--dburi=postgresql+psycopg://postgres:postgres@127.0.0.1:PORT/postgres",
            "-m",
            "backend",
        ),
        passes_min=10_800,
        setup=(
            "CREATE SCHEMA test_schema",
            "CREATE SCHEMA test_schema_2",
            *[f"CREATE EXTENSION {name}" for name in ("hstore", "citext", "btree_gist")],
        ),
    ),
}


def _cache() -> Path:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "boreal-tests"
    cache.mkdir(parents=True, exist_ok=True)
    return cache


def debian_program(name: str) -> list[str]:
    """Return the command for a program: the installed one, or that of the Debian package of this name.

    The package and the libraries that the system lacks are unpacked into the user's cache, which needs no root.

    Raises:
        Unobtainable: The system has no APT, or APT cannot download the package.
    """
    if installed := shutil.which(name):
        return [installed]
    directory = _cache() / f"debian-{name}"
    if not directory.exists():
        with tempfile.TemporaryDirectory(dir=directory.parent) as scratch:
            for package in _download_packages(name, Path(scratch)):
                subprocess.run(["dpkg", "-x", package, f"{scratch}/files"], check=True)
            Path(scratch, "files").rename(directory)
    libraries = sorted({str(each.parent) for each in directory.rglob("lib*.so*")})
    return ["env", f"LD_LIBRARY_PATH={':'.join(libraries)}", str(directory / "usr/bin" / name)]


def _download_packages(name: str, scratch: Path) -> list[Path]:
    """Download a Debian package and its missing dependencies. APT gets its own lists, which only root could update."""
    for folder in ("lists", "archives"):
        (scratch / folder / "partial").mkdir(parents=True)
    apt = "apt-get", "-qq", f"-oDir::State::Lists={scratch}/lists", f"-oDir::Cache={scratch}", "-oDebug::NoLocking=1"
    try:
        subprocess.run([*apt, "update"], check=False, timeout=300)  # An unrelated source may fail.
        subprocess.run([*apt, "install", "--download-only", "--no-install-recommends", name], check=True, timeout=300)
    except (OSError, subprocess.SubprocessError) as error:
        raise Unobtainable(f"{name} is not installed, and apt-get cannot download it") from error
    return sorted(scratch.glob("archives/*.deb"))


def download(suite: Suite) -> Path:
    """Return the directory with the suite's source in the user's cache, or raise `Unobtainable`."""
    cache = _cache()
    directory = cache / f"suite-{suite.digest[:12]}"
    if directory.exists():
        return directory
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        try:
            archive = _archive(suite, f"{scratch}/git")
        except (OSError, subprocess.SubprocessError) as error:
            raise Unobtainable(f"cannot download {suite.source}") from error
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            wanted = [each for each in files if set(each.name.split("/")[1:2]) & set(suite.paths)]
            files.extractall(f"{scratch}/files", wanted)  # The digest has been checked.
        next(Path(scratch, "files").iterdir()).rename(directory)
    return directory


def _archive(suite: Suite, repository: str) -> bytes:
    if suite.source.startswith(PYPI):
        with urlopen(suite.source, timeout=300) as response:
            archive: bytes = response.read()
        assert hashlib.sha256(archive).hexdigest() == suite.digest, f"{suite.source} has changed"
        return archive
    git = "git", "--git-dir", repository
    subprocess.run([*git, "init", "-q", "--bare"], check=True)
    subprocess.run([*git, "fetch", "-q", "--depth=1", suite.source, suite.digest], check=True, timeout=300)
    return subprocess.check_output([*git, "archive", "--prefix=source/", suite.digest, *suite.sample])


@contextmanager
def _server(on_postgresql: bool, **settings: str) -> Iterator[tuple[int, Path]]:
    """Run a new server, and yield its port and the directory of its socket. The settings are for Boreal."""
    if on_postgresql:
        oracle = oracle_with_extensions()
        oracle.port = port = free_port()
        with oracle:
            yield port, oracle.directory
    else:
        with Server(None, **settings) as boreal:
            yield boreal.port, boreal.data


def _prepare(suite: Suite, port: int) -> dict[str, str]:
    """Prepare a server for the suite, and return the environment variables that lead to it."""
    dsn = f"host=127.0.0.1 port={port} user=postgres dbname=postgres"
    with psycopg.connect(dsn, autocommit=True) as connection:
        for statement in suite.setup:
            connection.execute(statement)
    variables = {name: value for name, value in foreign_environment().items() if not name.startswith(("PG", "PYTEST"))}
    return variables | {"PGHOST": "127.0.0.1", "PGPORT": str(port), "PGUSER": "postgres", "PSYCOPG_TEST_DSN": dsn}


def run(name: str, directory: Path, *, on_postgresql: bool = False, options: Sequence[str] = ()) -> Results:
    """Run a suite on a new server. If it has run in `directory` before, pytest repeats only the failed tests."""
    suite = SUITES[name]
    shutil.copytree(download(suite), directory, dirs_exist_ok=True)
    report = directory / "report"
    report.unlink(missing_ok=True)
    if not suite.packages:
        return _run_postgres_js(suite, report, on_postgresql)
    python = environment(Product(f"suite-{name}", ".py", suite.packages)) / "bin" / "python"
    command = [str(python), "-m", "pytest", *suite.arguments, "-qq", "--tb=short", "--timeout=300", "--maxfail=0"]
    command += ["--last-failed", f"--junit-xml={report}", *options]
    with _server(on_postgresql) as (port, _):
        command = [each.replace(":PORT/", f":{port}/") for each in command]
        done = subprocess.run(command, cwd=directory, env=_prepare(suite, port), timeout=SECONDS_MAX, check=False)
    assert done.returncode in (0, 1), "pytest has not run all tests"
    results: Results = {}
    for case in ElementTree.parse(report).iter("testcase"):
        errors = [each.get("message") or "failed" for each in case if each.tag in ("failure", "error")]
        if errors or case.find("skipped") is None:
            test = f"{case.get('classname')}.{case.get('name')}"
            results[test] = results.get(test, "") + "\n".join(errors)
    return results


def _run_postgres_js(suite: Suite, report: Path, on_postgresql: bool) -> Results:
    tests, certificate = report.with_name("tests"), ensure_local_tls(report.with_name("tls"), ()).key_file
    shutil.copy(HERE / "postgres_js_runner.mjs", tests / "test.js")
    (tests / "bootstrap.js").write_text("export function exec() {}")  # It configures the server with ALTER SYSTEM.
    (tests / "pg_hba.conf").write_text((tests / "pg_hba.conf").read_text().replace("samehost", "127.0.0.1/32"))
    files = {"hba_file": tests / "pg_hba.conf", "tls_certificate_file": certificate, "tls_key_file": certificate}
    with (
        _server(on_postgresql, **{name: str(path) for name, path in files.items()}) as (port, sockets),
        _server(on_postgresql) as (second_port, _),
    ):
        replacements = {"5432": port, "5433": second_port, "'/tmp'": f"'{sockets}'", **_LONGER_WAITS}
        pattern, script = "|".join(map(re.escape, replacements)), tests / "index.js"
        script.write_text(re.sub(pattern, lambda old: str(replacements[old[0]]), script.read_text()))
        subprocess.run(["node", script, report], env=_prepare(suite, port), timeout=SECONDS_MAX, check=True)
    results: Results = json.loads(report.read_text())
    return results


def surprises(name: str, results: Results) -> dict[str, str]:
    """Return the unexpected failures with their errors, and the expected ones that have not occurred."""
    found = {test: error for test, error in results.items() if error}
    for group in tomllib.loads((HERE / "expected_failures.toml").read_text()).get(name, ()):
        for pattern in group["tests"]:
            tests = [*filter(re.compile(re.escape(pattern).replace(r"\*", ".*")).fullmatch, results)]
            if not tests:
                found[pattern] = "no such test has run"
            for test in tests:
                if results[test]:
                    found.pop(test, None)
                else:
                    found[test] = f"passed, although: {group['reason']}"
    return found
