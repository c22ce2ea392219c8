"""Tests of the wheel: it has one top-level package, and works in a project with its own `storage` and `deploy`.

Method: build the sdist and then the wheel from it, and install the wheel in a new virtual environment. That environment
borrows the libraries of this one, so no network is needed, but it cannot import from the checkout.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import sysconfig
import tarfile
import venv
import zipfile
from importlib.metadata import distributions
from pathlib import Path

import pytest
from packaging.utils import canonicalize_name

from deploy import COMMIT_FILE, VERSION, commit
from deploy.hosts import package
from loadtest.target import foreign_environment

ROOT = Path(__file__).parents[4]

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("wheel"), pytest.mark.timeout(600)]

USER_TESTS = """
import sys

import pg8000.native

import deploy.cli
import storage


def test_an_unused_plugin_loads_nothing():
    assert {name for name in sys.modules if name.startswith("boreal")} == {"boreal", "boreal.pytest_plugin"}


def test_importing_changes_nothing():
    path = list(sys.path)
    import boreal.testing
    assert sys.path == path
    assert not {"journal", "frontend", "storage.view", "deploy.server.config"} & set(sys.modules)
    assert storage.OWNER == deploy.cli.OWNER == "user"


def use(database):
    with pg8000.native.Connection(database.user, host=database.host, port=database.port, database=database.name) as db:
        db.run("CREATE TABLE t (a text)")
        db.run("CREATE EXTENSION unaccent")  # loads a module and a data file on demand
        db.run("INSERT INTO t VALUES (unaccent('Boréal'))")
        assert db.run("SELECT a FROM t") == [["Boreal"]]


def test_first_database(boreal_database):
    use(boreal_database)


def test_second_database(boreal_database, boreal_node):
    import urllib.request
    use(boreal_database)
    assert b"boreal_" in urllib.request.urlopen(boreal_node.http_url + "/metrics").read()
"""


def run(*command: str | Path, cwd: Path) -> str:
    """Run a command, assert that it succeeds, and return its output."""
    done = subprocess.run(command, cwd=cwd, env=foreign_environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", directory, cwd=ROOT)
    with tarfile.open(directory / f"boreal_db-{VERSION}.tar.gz") as tar:
        tar.extractall(directory)
    source = directory / f"boreal_db-{VERSION}"
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", directory, cwd=source)
    return directory / f"boreal_db-{VERSION}-py3-none-any.whl"


@pytest.fixture(scope="module")
def scripts(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel in a new virtual environment and return its `bin` directory."""
    directory = tmp_path_factory.mktemp("venv")
    venv.create(directory, symlinks=True)
    (site_packages,) = directory.glob("lib/python*/site-packages")
    # Python does not read the .pth files of a directory added in this way, so the editable install stays invisible.
    (site_packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    options = ("--no-deps", "--no-index", "--no-compile", "--ignore-installed")
    run(directory / "bin/python", "-m", "pip", "install", *options, wheel, cwd=directory)
    return directory / "bin"


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Create a user's project, in which `storage` has an __init__.py and `deploy` has none."""
    for name in ("storage/__init__.py", "deploy/cli.py"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text('OWNER = "user"\n')
    return tmp_path


def test_contents(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
    assert {name.partition("/")[0] for name in names} == {"boreal", f"boreal_db-{VERSION}.dist-info"}
    server = {Path(name).relative_to("boreal/_server") for name in names if name.startswith("boreal/_server/")}
    assert {path.parts[0] for path in server} == {"journal", "storage", "frontend", "deploy"}
    assert server == {*package._sources(), package.LOCK, Path(COMMIT_FILE)}
    assert {"boreal/py.typed", "boreal/_server/deploy/hosts/systemd/boreal.service"} <= names
    assert {Path("frontend/http/console", name) for name in ("index.html", "main.js", "vendor/LICENSES.txt")} <= server


def test_fixtures_in_a_project_with_the_same_package_names(scripts: Path, project: Path) -> None:
    (project / "test_project.py").write_text(USER_TESTS)
    others = ("-p", "no:locust", "-p", "no:hypothesispytest")  # plugins of the borrowed libraries, slow to load
    assert "4 passed" in run(scripts / "python", "-m", "pytest", *others, cwd=project)


def test_commands_in_a_project_with_the_same_package_names(scripts: Path, project: Path) -> None:
    assert VERSION in run(scripts / "python", "-m", "boreal", "--version", cwd=project)
    (project / "deploy/__init__.py").touch()
    assert VERSION in run(scripts / "python", "-m", "boreal", "--version", cwd=project)
    assert f"{VERSION} (commit {commit()})" in run(scripts / "boreal", "--version", cwd=project)


@pytest.mark.release
def test_a_cluster_in_a_project_with_the_same_package_names(scripts: Path, project: Path) -> None:
    (project / "deploy/__init__.py").touch()
    command = [scripts / "python", "-m", "boreal", "serve", "--regions", "a,b,c", "--zones", "1"]
    command += ["--pg-port", "0", "--api-port", "0"]
    with subprocess.Popen(
        command, cwd=project, env=foreign_environment(), stdout=subprocess.PIPE, text=True
    ) as cluster:
        try:
            assert cluster.stdout is not None
            assert any("A fleet of 3 hosts" in line for line in cluster.stdout)
            assert "postgresql://" in run(
                scripts / "boreal", "cluster", "create", "shop", "--multi-region", cwd=project
            )
            load = [scripts / "boreal", "load", "shop", "--seconds", "0", "--workload", "bank"]
            with subprocess.Popen(
                load, cwd=project, env=foreign_environment(), stdout=subprocess.PIPE, text=True
            ) as users:
                assert users.stdout is not None
                assert any("tx/s" in line for line in users.stdout)
                users.terminate()
                assert users.stdout.read().count("acknowledged writes are there") == 2
        finally:
            cluster.send_signal(signal.SIGINT)
            cluster.communicate()
    assert cluster.returncode == 0


@pytest.mark.release
def test_a_host_package_has_the_locked_versions_and_the_commit(scripts: Path, tmp_path: Path) -> None:
    """Unlike the other tests, this one needs a package index."""
    run(scripts / "boreal", "fleet", "package", tmp_path, cwd=tmp_path)
    (archive,) = tmp_path.glob("*.tar.gz")
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path / "unpacked", (each for each in tar if each.isfile()))
    (libraries,) = tmp_path.glob("unpacked/*/lib/*/site-packages")
    versions = {canonicalize_name(each.name): each.version for each in distributions(path=[str(libraries)])}
    assert {"duckdb", "obstore", "pyrage", "boto3", "hvac", "faiss-cpu", "psycopg-binary"} <= versions.keys()
    assert f"-{commit()}-" in archive.name
    assert not {"locust", "gevent", "flask", "pgcli", "prompt-toolkit", "pg8000"} & versions.keys()
    locked = set((ROOT / package.LOCK).read_text().split())
    assert {f"{name}=={version}" for name, version in versions.items()} <= locked
    assert commit() in run(sys.executable, "-S", "-m", "deploy.cli", "--version", cwd=libraries)
