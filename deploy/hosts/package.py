"""Release packages: one tarball with Boreal and all that a server needs, to unpack on any host.

    boreal-VERSION-COMMIT-DIGEST.tar.gz
      package.json                            metadata
      python/…                                the interpreter that built the package (`deploy.hosts.interpreter`)
      lib/python3.14/site-packages/…          Boreal and its dependencies
      systemd → …/deploy/hosts/systemd        the units
      bin/python3 → ../python/bin/python3.14
      bin/boreal                              the command
      bin/activate                            makes this the active release

A package is built once, with pip, on the operator's machine. Nothing is resolved, downloaded or compiled on a host: the
tarball is unpacked into its own directory under /opt/boreal/releases, and the symlink /opt/boreal/current selects the
active release. A rollback only changes that symlink.

Boreal itself is copied from the running installation, whether that is a checkout or an installed wheel. A release has
its own site-packages, so the server's packages are at the top level there and need no launcher. The dependencies have
the versions in deploy/constraints.txt, whichever are installed locally. Every download must have a hash from that file.

The digest in the name covers the sources, the interpreter and all dependency versions, so it also distinguishes two
builds of one commit, such as one with uncommitted changes.
"""

from __future__ import annotations

import hashlib
import importlib.metadata
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path

import msgspec
from packaging.version import Version

from deploy import COMMIT_FILE, VERSION, commit, commit_record, committed_at
from deploy.hosts import interpreter
from deploy.hosts.requirements import DISTRIBUTION, server_extras, server_requirements
from journal.errors import BorealError
from journal.raft.transport import PROTOCOL_VERSION

SOURCE = Path(__file__).parent.parent.parent
"""The directory that contains the server's packages: a checkout, or `boreal/_server` of an installed wheel."""
LOCK = Path("deploy/constraints.txt")
ABOUT = "package.json"
RELEASES = "/opt/boreal/releases"
STAGED = f"{RELEASES}/.partial"
CURRENT = "/opt/boreal/current"
_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
_PACKAGES = f"lib/python{_PYTHON}/site-packages"
_FOLDERS = ("journal", "storage", "frontend", "deploy")

_LAUNCHER = """#!/bin/sh
release=$(dirname "$(dirname "$(readlink -f "$0")")")
# The interpreter would look for CA certificates where the machine that built it has them.
for file in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem; do
    if [ -z "$SSL_CERT_FILE" ] && [ -f "$file" ]; then export SSL_CERT_FILE="$file"; fi
done
{library_path}
# -I: neither the working directory nor PYTHON… variables change what runs.
exec "$release/bin/python3" -I -m deploy.cli "$@"
"""
_LIBRARY_PATH = 'export LD_LIBRARY_PATH="$release/python/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"'

_ACTIVATE = """#!/bin/sh
# Activates this release: sets up the symlink, the command, the units and the user. Does not start or restart anything.
set -e
umask 022
release=$(dirname "$(dirname "$(readlink -f "$0")")")
# The service's user must reach the release, whatever the umask was when these directories were made.
chmod a+rx /opt/boreal "$(dirname "$release")"
ln -sfn "$release" /opt/boreal/next
mv -T /opt/boreal/next /opt/boreal/current
mkdir -p /etc/sysusers.d /etc/tmpfiles.d /usr/local/bin
ln -sf /opt/boreal/current/bin/boreal /usr/local/bin/boreal
ln -sf /opt/boreal/current/systemd/sysusers.conf /etc/sysusers.d/boreal.conf
ln -sf /opt/boreal/current/systemd/tmpfiles.conf /etc/tmpfiles.d/boreal.conf
for unit in /opt/boreal/current/systemd/*.service /opt/boreal/current/systemd/*.timer; do
    ln -sf "$unit" /etc/systemd/system/
done
for unit in boreal.service boreal-serve.service boreal-backup.service boreal-backup-expire.service; do
    mkdir -p "/etc/systemd/system/$unit.d"
    ln -sf /opt/boreal/current/systemd/sandbox.conf "/etc/systemd/system/$unit.d/"
done
for unit in boreal.service boreal-serve.service; do
    ln -sf /opt/boreal/current/systemd/node.conf "/etc/systemd/system/$unit.d/"
done
ln -sf /opt/boreal/current/systemd/tenants.conf /etc/systemd/system/boreal-serve.service.d/
systemd-sysusers boreal.conf
systemd-tmpfiles --create boreal.conf
systemctl daemon-reload
"""


class PackageError(BorealError):
    """A package cannot be built or read. The message gives the reason."""

    sqlstate = "F0000"


class Package(msgspec.Struct, frozen=True):
    """Metadata of a package's tarball.

    Attributes:
        name: VERSION-COMMIT-DIGEST.
        python: Its Python version, such as 3.14.
        machine: CPU architecture, such as x86_64.
        libc: Oldest glibc version that supports everything in the package.
        protocol: Its `PROTOCOL_VERSION`, or 0 if the package does not state it.
        has_python: Whether it has the interpreter. Those of release 0.2.0 need `python` in the host's /usr/bin.
        committed_at: Unix time of its commit, or 0 if that is not known.
        unpacked_bytes: The size of its files, or 0 if the package does not state it.
    """

    name: str
    version: str
    python: str
    machine: str
    libc: str
    protocol: int = 0
    has_python: bool = False
    committed_at: int = 0
    unpacked_bytes: int = 0

    def is_older_than(self, other: Package) -> bool:
        """Check whether this has a lower version than `other`, or is known to be an earlier commit of the same."""
        if self.version != other.version:
            return Version(self.version) < Version(other.version)
        if self.has_python != other.has_python:
            return other.has_python
        return 0 < self.committed_at < other.committed_at


def build(directory: Path) -> Path:
    """Build a package of the running Boreal into `directory`, unless it already exists, and return its path.

    Raises:
        PackageError: Boreal is not installed, a hash differs, pip failed, or the interpreter cannot be copied.
    """
    requirements, sources = _requirements(), _sources()
    name = f"{VERSION}-{commit()}-{_digest(sources, requirements)}"
    tarball = directory / f"boreal-{name}.tar.gz"
    if tarball.exists():
        return tarball

    # Later builds reuse these two parts.
    directory.mkdir(parents=True, exist_ok=True)
    locked = _digest({LOCK: (SOURCE / LOCK).read_bytes()}, requirements)
    libraries = _cached(directory / f"libraries-{locked}", _PACKAGES, lambda into: _install(into, requirements))
    python = _cached(directory / f"python-{_digest({}, [])}", "python", _copy_interpreter)

    with tempfile.TemporaryDirectory(dir=directory) as temporary:
        tree, own = Path(temporary, "tree"), Path(temporary, "own")
        for path, content in sources.items():
            (own / path).parent.mkdir(parents=True, exist_ok=True)
            (own / path).write_bytes(content)
        (own / COMMIT_FILE).write_text(commit_record())
        _compile(own, _PACKAGES)
        _write_entry_points(tree, python)

        parts = [(python, "python"), (libraries, _PACKAGES), (own, _PACKAGES)]
        about = Package(
            name,
            VERSION,
            _PYTHON,
            platform.machine(),
            libc=".".join(map(str, max(interpreter.oldest_glibc(python), _oldest_glibc(libraries)))),
            protocol=PROTOCOL_VERSION,
            has_python=True,
            committed_at=committed_at(),
            unpacked_bytes=sum(file.lstat().st_size for part, _ in parts for file in part.rglob("*")),
        )
        (tree / ABOUT).write_bytes(msgspec.json.encode(about))

        partial = Path(temporary) / tarball.name
        with tarfile.open(partial, "w:gz", compresslevel=1) as tar:
            tar.add(tree / ABOUT, f"{name}/{ABOUT}", filter=_of_root)  # `describe` expects the metadata first
            tar.add(tree, name, filter=lambda each: None if each.name == f"{name}/{ABOUT}" else _of_root(each))
            for part, place in parts:
                tar.add(part, f"{name}/{place}", filter=_of_root)
        os.replace(partial, tarball)
    return tarball


def _write_entry_points(tree: Path, python: Path) -> None:
    """Create a package's commands and links in `tree`, given the copy of the interpreter."""
    for folder in ("bin", _PACKAGES):  # A directory without an entry in the tarball would get the host's umask.
        (tree / folder).mkdir(parents=True)
    (tree / "bin" / "python3").symlink_to(f"../python/bin/{interpreter.NAME}")
    (tree / "systemd").symlink_to(f"{_PACKAGES}/deploy/hosts/systemd")
    # Without `home`, the interpreter finds its standard library by following the links to itself.
    (tree / "pyvenv.cfg").write_text("include-system-site-packages = false\n")

    # The variable is avoided if possible, because the programs that `boreal service run` starts inherit it.
    launcher = _LAUNCHER.format(library_path="" if interpreter.finds_its_libraries(python) else _LIBRARY_PATH)
    for command, text in (("boreal", launcher), ("activate", _ACTIVATE)):
        (tree / "bin" / command).write_text(text)
        (tree / "bin" / command).chmod(0o755)


def _cached(directory: Path, place: str, fill: Callable[[Path], None]) -> Path:
    """Return `directory`. If it is missing, have `fill` create it, and compile it for this place in a release."""
    if not directory.exists():
        partial = directory.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        fill(partial)
        _compile(partial, place)
        os.replace(partial, directory)
    return directory


def _copy_interpreter(directory: Path) -> None:
    try:
        interpreter.copy_to(directory)
    except (OSError, subprocess.CalledProcessError) as error:
        advice = f"run Boreal with the Python of `uv python install {_PYTHON}`"
        raise PackageError(f"could not copy {sys.executable} into the package: {error}; {advice}") from error


def _install(directory: Path, requirements: list[str]) -> None:
    """Install `requirements` and their dependencies into `directory` with pip, in the locked versions and hashes."""
    install = ("pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", "--require-hashes")
    with tempfile.TemporaryDirectory() as temporary:
        # The operator's pip may be missing, or too old to take hashes from constraints.
        python, pip_file = f"{temporary}/bin/python", Path(temporary, "pip.txt")
        _run(sys.executable, "venv", temporary)
        pip_file.write_text(locked_requirements()["pip"])
        _run(python, *install, "--requirement", str(pip_file))

        locked = ("--constraint", str(SOURCE / LOCK), "--build-constraint", str(SOURCE / LOCK))
        _run(python, *install, *locked, "--target", str(directory), *requirements)


def locked_requirements() -> dict[str, str]:
    """Return the entries of the lock file by package name, each as one line with its version, marker and hashes."""
    lines = re.sub(r"\\\n\s*", "", (SOURCE / LOCK).read_text("utf-8")).splitlines()
    return {line.partition("==")[0]: line for line in lines if not line.startswith("#")}


def _compile(directory: Path, place: str) -> None:
    """Compile everything in `directory` to bytecode, given its path in a release.

    The bytecode records the paths that the files will have on the host, and is never checked against the sources again.
    """
    named = ("-s", str(directory), "-p", f"{CURRENT}/{place}")
    _run(sys.executable, "compileall", "-q", "-j0", "--invalidation-mode", "unchecked-hash", *named, str(directory))


def describe(tarball: Path) -> Package:
    """Read the metadata of a package's tarball. Raise PackageError if it is unreadable or not a package."""
    try:
        with tarfile.open(tarball) as tar:
            first = tar.next()
            file = tar.extractfile(first) if first is not None and first.name.endswith(f"/{ABOUT}") else None
            if file is not None:
                return msgspec.json.decode(file.read(), type=Package)
    except (OSError, tarfile.TarError, msgspec.MsgspecError) as error:
        raise PackageError(f"package {tarball}: {error}") from error
    raise PackageError(f"{tarball} is not a package built by `boreal fleet package`")


def unpack_script(name: str) -> str:
    """Return a script that unpacks a package from standard input into `STAGED`, and checks that its command runs."""
    return (
        f"rm -rf {STAGED}; mkdir -p {STAGED}; tar -xz -C {STAGED}\n"
        f"chmod -R a+rX {STAGED}/{name}\n"  # The packages of release 0.2.0 have the modes of the operator's umask.
        f"{STAGED}/{name}/bin/boreal --version > /dev/null"
    )


def keep_script(name: str) -> str:
    """Return a script that turns an unpacked package into a release of the host, which may then be activated."""
    return (
        f"sync -f {STAGED}; mv -T {STAGED}/{name} {RELEASES}/{name}; rmdir {STAGED}\n"
        f"chmod a+rx {RELEASES}/.. {RELEASES}"  # An earlier attempt may have made these with the host's umask.
    )


def discard_script() -> str:
    """Return a script that removes all that `unpack_script` has created."""
    return f"rm -rf {STAGED}; for each in {RELEASES} {Path(RELEASES).parent}; do rmdir $each 2> /dev/null || true; done"


def prune_script(*kept: str) -> str:
    """Return a script that deletes all other releases from a host."""
    return f'cd {RELEASES}; for each in *; do case "$each" in {"|".join(kept)}) ;; *) rm -rf "$each" ;; esac; done'


def _requirements() -> list[str]:
    """List the direct dependencies of Boreal and of all its extras for servers."""
    if not any(importlib.metadata.distributions(name=DISTRIBUTION)):
        raise PackageError(
            f"{DISTRIBUTION} is not installed in this Python environment; install it with pip, or use --package with a "
            "package built elsewhere"
        )
    return sorted(server_requirements(server_extras()))


def _digest(sources: dict[Path, bytes], requirements: list[str]) -> str:
    digest = hashlib.sha256("\n".join((platform.machine(), sys.version, *requirements)).encode())
    for path, content in sources.items():
        digest.update(f"\n{path}\n".encode())
        digest.update(content)
    return digest.hexdigest()[:8]


def _sources() -> dict[Path, bytes]:
    """Read the server's files, by relative path. A checkout and the wheel built from it give the same result."""
    return {
        path.relative_to(SOURCE): path.read_bytes()
        for folder in _FOLDERS
        for path in sorted((SOURCE / folder).rglob("*"))
        if path.is_file()
        and path != SOURCE / COMMIT_FILE
        and path.suffix not in (".pyc", ".md")
        and not path.is_relative_to(SOURCE / "deploy/tools/launcher")
    }


def _run(python: str, module: str, *arguments: str) -> None:
    """Run a module, without importing from the working directory. Raise PackageError with its output if it fails."""
    command = [python, "-P", "-m", module, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise PackageError(f"python -m {module} failed: {(done.stderr or done.stdout).strip()}")


def _oldest_glibc(libraries: Path) -> tuple[int, int]:
    """Return the oldest glibc version that supports every wheel, according to its tags (PEP 600).

    A wheel that was compiled locally requires this machine's glibc version.
    """
    needed = [(2, 17)]
    for file in libraries.glob("*.dist-info/WHEEL"):
        tags = [line.removeprefix("Tag: ") for line in file.read_text("utf-8").splitlines() if line.startswith("Tag: ")]
        suits = [_glibc_of(platform_tag) for tag in tags for platform_tag in tag.rsplit("-", 1)[-1].split(".")]
        needed.append(min(suits))
    return max(needed)


def _glibc_of(platform_tag: str) -> tuple[int, int]:
    kind, *numbers = platform_tag.split("_")
    if kind == "manylinux":
        return int(numbers[0]), int(numbers[1])
    if kind == "linux":
        major, minor = platform.libc_ver()[1].split(".")[:2]
        return int(major), int(minor)
    return 2, 17  # "any", or manylinux2014 and older


def _of_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Give a file to root, and let everyone read it, whatever the operator's umask was."""
    member.mode = 0o755 if member.mode & 0o100 else 0o644
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member
