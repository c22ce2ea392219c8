"""The checks of a host, given made-up facts, and the contents of a package. tests/hosts uses real hosts."""

from __future__ import annotations

import platform
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace
from packaging.requirements import Requirement

from deploy.control.service.settings import ServiceSettings
from deploy.hosts import interpreter, package
from deploy.hosts.checks import Facts, check_clock, check_host
from deploy.hosts.disks import DROP_IN_FILE, Disk, unit_files
from deploy.hosts.package import Package
from deploy.hosts.remote import Remote, RemoteError

SETTINGS = ServiceSettings(kms_key="file:/run/key", backup_target="s3://backups")
PACKAGE = Package("0.2.0-new", "0.2.0", "3.11", "x86_64", "2.34", unpacked_bytes=600 << 20)
BARE = Facts(
    python="3.11.2",
    interpreters=["3.11"],
    machine="x86_64",
    libc="2.36",
    has_systemd=True,
    has_cpp_library=True,
    memory_bytes=8 << 30,
    disk_free_bytes=100 << 30,
    synchronization_ms=1.0,
    clock_is_synchronized=True,
    is_active=False,
    has_data=False,
    release="",
    releases=[],
    files={},
    taken={"10.0.1.1:7433": "", "127.0.0.1:8433": "", "10.0.1.1:5433": ""},
    has_ca_certificates=True,
    can_encrypt=True,
    disk=Disk(mounted=["/"]),
    releases_free_bytes=1 << 30,
    releases_error="",
)


@pytest.mark.parametrize(
    ("change", "ahead_seconds", "stops", "words"),
    [
        ({"interpreters": ["3.13"]}, 0.0, True, "is for Python 3.11 in /usr/bin, but this host has 3.13"),
        ({"machine": "aarch64"}, 0.0, True, "is for x86_64, not for aarch64"),
        ({"libc": "2.31"}, 0.0, True, "needs glibc 2.34, but this host has 2.31"),
        ({"has_cpp_library": False}, 0.0, True, "libstdc++6"),
        ({"has_systemd": False}, 0.0, True, "systemd is not running"),
        ({"taken": {"10.0.1.1:5433": "Address already in use"}}, 0.0, True, "cannot listen on 10.0.1.1:5433"),
        ({"disk_free_bytes": 1 << 20}, 0.0, True, "only 1 MB are free"),
        ({"memory_bytes": 512 << 20}, 0.0, False, "512 MB of memory"),
        ({"synchronization_ms": 100.0}, 0.0, False, "fsync takes 100 ms"),
        ({}, 90.0, True, "+90 s off"),
        ({}, -2.0, False, "-2.0 s off"),
        ({"clock_is_synchronized": False}, 0.0, False, "run chrony"),
        ({"can_encrypt": False}, 0.0, True, "tune2fs -O encrypt"),
        ({"has_ca_certificates": False}, 0.0, True, "install ca-certificates"),
        ({"releases_free_bytes": 1 << 20}, 0.0, True, "needs 600 MB, but only 1 MB"),
        ({"releases_error": "noexec"}, 0.0, True, "cannot install the package in /opt/boreal/releases: noexec"),
        ({"disk": Disk(write_error="Read-only file system")}, 0.0, True, "Read-only file system"),
        ({"disk": Disk(names=["lost+found", "photos"])}, 0.0, True, "has other files, such as photos"),
        ({"disk": Disk(unmounted=["/var/lib"])}, 0.0, True, "not mounted at /var/lib; mount it"),
        ({"disk": Disk(former_directory="/mnt/a")}, 0.0, True, "its data is in /mnt/a"),
        ({"files": unit_files("/mnt/a/b", Disk(mount_point="/mnt/a"), "")}, 0.0, True, f"delete {DROP_IN_FILE}"),
    ],
)
def test_host_checks_report_each_problem(
    change: dict[str, object], ahead_seconds: float, stops: bool, words: str
) -> None:
    (finding,) = check_host(SETTINGS, replace(BARE, **change), PACKAGE, ahead_seconds)
    assert finding.stops == stops
    assert words in finding.text


@pytest.mark.parametrize(
    ("bounds", "wrong"),
    [
        ([(0, 0.1), (0, 0.1), (3, 3.1)], [2]),
        ([(9, 9.1), (9, 9.1), (9.3, 9.4)], []),  # only the operator's clock is wrong
        ([(0, 0.1), (0, 0.1), (0.2, 4)], []),  # a slow reply proves nothing
        ([(0, 0.1), (0, 0.1), (2, 2.1), (2, 2.1)], [0, 1, 2, 3]),
    ],
)
def test_clocks_are_compared_with_each_other(bounds: list[tuple[float, float]], wrong: list[int]) -> None:
    hosts = [replace(BARE, clock_ahead_seconds=each) for each in bounds]
    assert [number for number, each in enumerate(hosts) if check_clock(each, hosts)] == wrong


def test_a_good_host() -> None:
    assert check_host(SETTINGS, replace(BARE, disk=Disk(names=["lost+found"])), PACKAGE, 0.0) == []
    assert check_host(SETTINGS, BARE, PACKAGE, 0.0) == []
    assert check_host(ServiceSettings(), replace(BARE, can_encrypt=False, has_ca_certificates=False), None, 0.0) == []


@pytest.mark.parametrize(("said", "hint"), [("Host key verification failed.", "accept"), ("denied", ".ssh/config")])
def test_hint_for_ssh_needs_no_ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, said: str, hint: str) -> None:
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: subprocess.CompletedProcess("", 255, b"", said.encode()))
    with pytest.raises(RemoteError) as failure:
        Remote("n1", "admin@host", tmp_path).run("true")
    assert hint in failure.value.next_step
    assert "hosts logs" not in failure.value.next_step


def test_the_package_has_every_extra_that_is_not_for_clients() -> None:
    extras = tomllib.loads((package.SOURCE / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    [everything] = extras["all"]
    features = Requirement(everything).extras
    assert features == extras.keys() - {"all", "test", "release", "load"}

    names = {Requirement(each).name for each in package._requirements()}
    assert {Requirement(each).name for extra in features - {"mcp"} for each in extras[extra]} <= names
    assert {"faiss-cpu", "duckdb", "pyrage", "hvac", "psycopg"} <= names
    assert not {"locust", "pgcli", "pytest", "mcp", "boreal-db"} & names


def test_the_container_has_the_dependencies_of_a_host_package() -> None:
    [extras] = re.findall(r"EXTRAS=(\S+)", (package.SOURCE / "Containerfile").read_text())
    command = [sys.executable, "-m", "deploy.hosts.requirements", extras]
    assert subprocess.check_output(command, text=True, cwd=package.SOURCE).splitlines() == package._requirements()


def test_a_package_with_python_needs_none_on_the_host() -> None:
    assert check_host(SETTINGS, replace(BARE, interpreters=[]), replace(PACKAGE, has_python=True), 0.0) == []


@pytest.mark.long
def test_the_copy_of_the_interpreter_uses_only_its_own_files(tmp_path: Path) -> None:
    interpreter.copy_to(tmp_path / "built")
    copy = (tmp_path / "built").rename(tmp_path / "moved")
    variables = {} if interpreter.finds_its_libraries(copy) else {"LD_LIBRARY_PATH": str(copy / "lib")}
    code = "import ctypes, decimal, lzma, sqlite3, ssl, uuid; print(ssl.__file__, open('/proc/self/maps').read())"
    command = [copy / "bin" / interpreter.NAME, "-I", "-c", code]
    loaded = {Path(word) for word in subprocess.check_output(command, env=variables, text=True).split() if "/" in word}

    foreign = {file.name.partition(".")[0] for file in loaded if ".so" in file.name and copy not in file.parents}
    assert {name for name in foreign if not name.startswith("ld-")} <= {
        *("libc", "libm", "libdl", "librt", "libutil", "libpthread", "libgcc_s", "libstdc++")
    }
    assert copy / sys.platlibdir / interpreter.NAME / "ssl.py" in loaded
    assert (2, 5) < interpreter.oldest_glibc(copy) <= tuple(map(int, platform.libc_ver()[1].split(".")))


@pytest.mark.release
@pytest.mark.parametrize("changed", ["sdnotify", "setuptools"])
def test_the_package_refuses_another_hash(changed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This needs a package index. sdnotify has no wheel, and setuptools builds it."""
    entries = package.locked_requirements()
    entries[changed] = f"{entries[changed].partition(' ')[0]} --hash=sha256:{'0' * 64}"
    (lock := tmp_path / "the lock.txt").write_text("\n".join(entries.values()))
    monkeypatch.setattr(package, "LOCK", lock)
    monkeypatch.setenv("PIP_NO_CACHE_DIR", "1")
    with pytest.raises(package.PackageError, match="DO NOT MATCH THE HASHES"):
        package._install(tmp_path / "libraries", ["sdnotify>=0.3"])
