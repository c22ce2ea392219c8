"""A package: Boreal with everything that it needs but Python itself, as one archive to be unpacked on any host.

    boreal-0.1.0-1a2b3c4d.tar.gz
      package.json                            what it is
      lib/python3.11/site-packages/…          Boreal and what it needs
      systemd → …/deploy/systemd              the units
      bin/python3 → /usr/bin/python3.11       of the host
      bin/boreal                              the command
      bin/activate                            makes this release the one that runs

It is made once, where the operator is, by pip. On a host nothing is resolved, downloaded or compiled: the archive is unpacked into a
directory of its own below /opt/boreal/releases, and the link /opt/boreal/current says which of them runs. So going back is a link, too.

The name has a digest of the sources and of the versions of all that they need, so what is the same has the same name.
"""

from __future__ import annotations

import hashlib
import importlib.metadata
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from deploy import VERSION
from journal.errors import BorealError

SOURCE = Path(__file__).parent.parent.parent
ABOUT = "package.json"
RELEASES = "/opt/boreal/releases"
CURRENT = "/opt/boreal/current"
_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
_PACKAGES = f"lib/python{_PYTHON}/site-packages"
_FOLDERS = ("journal", "storage", "frontend", "deploy", "loadtest")

_LAUNCHER = """#!/bin/sh
# -I: neither the working directory nor PYTHON… variables change what runs.
exec "$(dirname "$(readlink -f "$0")")/python3" -I -m deploy.cli "$@"
"""

_ACTIVATE = """#!/bin/sh
# Makes this release the one that runs from now on: the link, the command, the units, the user. It starts and restarts nothing.
set -e
release=$(dirname "$(dirname "$(readlink -f "$0")")")
ln -sfn "$release" /opt/boreal/next
mv -T /opt/boreal/next /opt/boreal/current
mkdir -p /etc/sysusers.d /etc/tmpfiles.d /usr/local/bin
ln -sf /opt/boreal/current/bin/boreal /usr/local/bin/boreal
ln -sf /opt/boreal/current/systemd/sysusers.conf /etc/sysusers.d/boreal.conf
ln -sf /opt/boreal/current/systemd/tmpfiles.conf /etc/tmpfiles.d/boreal.conf
for unit in /opt/boreal/current/systemd/*.service /opt/boreal/current/systemd/*.socket /opt/boreal/current/systemd/*.timer; do
    ln -sf "$unit" /etc/systemd/system/
done
for unit in boreal.service boreal@.service boreal-backup.service boreal-backup-expire.service; do
    mkdir -p "/etc/systemd/system/$unit.d"
    ln -sf /opt/boreal/current/systemd/sandbox.conf "/etc/systemd/system/$unit.d/"
done
for unit in boreal.service boreal@.service; do
    ln -sf /opt/boreal/current/systemd/node.conf "/etc/systemd/system/$unit.d/"
done
systemd-sysusers boreal.conf
systemd-tmpfiles --create boreal.conf
systemctl daemon-reload
"""


class PackageError(BorealError):
    """No package can be made or read; the message says why."""

    sqlstate = "F0000"


class Package(msgspec.Struct, frozen=True):
    """What an archive holds.

    Attributes:
        name: VERSION-DIGEST.
        python: the version of Python in the host's /usr/bin that it is for, such as 3.11.
        machine: such as x86_64.
        libc: the oldest glibc that all of it runs with.
    """

    name: str
    version: str
    python: str
    machine: str
    libc: str


def build(directory: Path, source: Path = SOURCE) -> Path:
    """The archive of the sources that run here, made unless it is there.

    Raises:
        PackageError: this is no source tree, or pip fails; the message has what it said.
    """
    if not (source / "pyproject.toml").exists():
        raise PackageError(f"{source} has no sources of Boreal; give a package that was made elsewhere")
    requirements = _requirements()
    name = f"{VERSION}-{_digest(source, requirements)}"
    archive = directory / f"boreal-{name}.tar.gz"
    if archive.exists():
        return archive
    directory.mkdir(parents=True, exist_ok=True)
    libraries = _libraries(directory, requirements)
    with tempfile.TemporaryDirectory(dir=directory) as temporary:
        tree = Path(temporary) / "tree"
        own = Path(temporary) / "own"
        _install(own, "--no-deps", str(source))
        (tree / "bin").mkdir(parents=True)
        (tree / "bin" / "python3").symlink_to(f"/usr/bin/python{_PYTHON}")
        for command, text in (("boreal", _LAUNCHER), ("activate", _ACTIVATE)):
            (tree / "bin" / command).write_text(text)
            (tree / "bin" / command).chmod(0o755)
        (tree / "systemd").symlink_to(f"{_PACKAGES}/deploy/systemd")
        (tree / "pyvenv.cfg").write_text("home = /usr/bin\ninclude-system-site-packages = false\n")
        about = Package(name, VERSION, _PYTHON, platform.machine(), _libc(libraries))
        (tree / ABOUT).write_bytes(msgspec.json.encode(about))
        partial = Path(temporary) / archive.name
        with tarfile.open(partial, "w:gz", compresslevel=1) as tar:
            for part in (ABOUT, "pyvenv.cfg", "systemd", "bin"):  # `describe` finds the first one at once
                tar.add(tree / part, f"{name}/{part}", filter=_of_root)
            for installed in (libraries, own):
                tar.add(installed, f"{name}/{_PACKAGES}", filter=_of_root)
        os.replace(partial, archive)
    return archive


def _libraries(directory: Path, requirements: list[str]) -> Path:
    """All that Boreal needs, installed in a directory that later packages use again."""
    digest = hashlib.sha256("\n".join((platform.machine(), _PYTHON, *requirements)).encode()).hexdigest()[:8]
    made = directory / f"libraries-{digest}"
    if not made.exists():
        partial = made.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        _install(partial, "--no-deps", *requirements)
        os.replace(partial, made)
    return made


def _install(directory: Path, *what: str) -> None:
    """By pip, and compiled: it names its files as they are on the host, and is never compared with them again."""
    _run(
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-compile",
        "--target",
        str(directory),
        *what,
    )
    named = ("-s", str(directory), "-p", f"{CURRENT}/{_PACKAGES}")
    _run("-m", "compileall", "-q", "-j0", "--invalidation-mode", "unchecked-hash", *named, str(directory))


def describe(archive: Path) -> Package:
    """What an archive holds. Raises PackageError."""
    try:
        with tarfile.open(archive) as tar:
            first = tar.next()
            file = tar.extractfile(first) if first is not None and first.name.endswith(f"/{ABOUT}") else None
            if file is not None:
                return msgspec.json.decode(file.read(), type=Package)
    except (OSError, tarfile.TarError, msgspec.MsgspecError) as error:
        raise PackageError(f"package {archive}: {error}") from error
    raise PackageError(f"{archive} is no package that `boreal hosts package` has made")


def _requirements() -> list[str]:
    """List what Boreal and its extra `backup` need, pinned to the versions installed here: the hosts get what was tried.

    The extra need not be installed here. pip then picks its versions; it needs nothing that Boreal does not need.
    """
    found: dict[str, str] = {}
    looking = [("boreal", "backup")]
    while looking:
        name, extra = looking.pop()
        for line in importlib.metadata.requires(name) or ():
            requirement = Requirement(line)
            wanted, marker = canonicalize_name(requirement.name), requirement.marker
            if wanted in found or (marker is not None and not marker.evaluate({"extra": extra})):
                continue
            try:
                found[wanted] = f"=={importlib.metadata.version(wanted)}"
            except importlib.metadata.PackageNotFoundError as error:
                if marker is None or marker.evaluate({"extra": ""}):
                    raise PackageError(
                        f"{wanted} is not installed here; run `make run` or pip install first"
                    ) from error
                found[wanted] = str(requirement.specifier)
            else:
                looking.append((wanted, ""))
    return [name + version for name, version in sorted(found.items())]


def _digest(source: Path, requirements: list[str]) -> str:
    digest = hashlib.sha256("\n".join((platform.machine(), _PYTHON, *requirements)).encode())
    for path in (source / "pyproject.toml", *_sources(source)):
        digest.update(f"\n{path.relative_to(source)}\n".encode())
        digest.update(path.read_bytes())
    return digest.hexdigest()[:8]


def _sources(source: Path) -> Iterator[Path]:
    for folder in _FOLDERS:
        for path in sorted((source / folder).rglob("*")):
            if path.is_file() and path.suffix != ".pyc":
                yield path


def _run(*arguments: str) -> None:
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise PackageError(f"{' '.join(arguments[:3])} failed: {(done.stderr or done.stdout).strip()}")


def _libc(libraries: Path) -> str:
    """The oldest glibc that suits every wheel, by the tags of each (PEP 600); what was compiled here needs the one that is here."""
    needed = [(2, 17)]
    for file in libraries.glob("*.dist-info/WHEEL"):
        tags = [line.removeprefix("Tag: ") for line in file.read_text("utf-8").splitlines() if line.startswith("Tag: ")]
        suits = [_glibc_of(platform_tag) for tag in tags for platform_tag in tag.rsplit("-", 1)[-1].split(".")]
        needed.append(min(suits))
    return ".".join(str(part) for part in max(needed))


def _glibc_of(platform_tag: str) -> tuple[int, int]:
    kind, *numbers = platform_tag.split("_")
    if kind == "manylinux":
        return int(numbers[0]), int(numbers[1])
    if kind == "linux":
        major, minor = platform.libc_ver()[1].split(".")[:2]
        return int(major), int(minor)
    return 2, 17  # any; manylinux2014 and older


def _of_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member
