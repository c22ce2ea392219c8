"""Builds the Containerfile with podman, without a registry, and keeps all images and containers in one directory.

The base image stands in for `python:X.Y-slim`: it is Debian from mmdebstrap, with the Python that runs the tests. This
needs root, and the Debian packages podman, runc, aardvark-dns, catatonit and mmdebstrap.
"""

from __future__ import annotations

import os
import shutil
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.hosts.machines import SUITE, run
from tests.server import CHECKOUT

TOOLS = ("podman", "runc", "catatonit", "mmdebstrap")
IMAGE = "localhost/boreal"
BASE_IMAGE = f"localhost/boreal-base:{sys.version.split()[0]}"
LIMITS = ("--ulimit", "nofile=4096:4096", "--ulimit", "nproc=4096:4096")
"""podman's own limits are higher than root may set in some sandboxes."""


def obstacle() -> str:
    """Return why this machine cannot run the containers, or ""."""
    if missing := [each for each in TOOLS if shutil.which(each) is None]:
        return f"needs {', '.join(missing)}"
    if os.geteuid():
        return "needs root"
    return "needs a Python in its own directory, as from `uv python install`" if sys.base_prefix == "/usr" else ""


class Podman:
    """podman with its own storage, which needs neither systemd nor a daemon."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._command = [
            *("podman", "--runtime", "runc", "--cgroup-manager", "cgroupfs", "--events-backend", "none"),
            *("--root", f"{directory}/storage", "--runroot", f"{directory}/run", "--tmpdir", f"{directory}/tmp"),
            *("--network-config-dir", f"{directory}/networks"),
        ]

    def __call__(self, *words: str | Path) -> str:
        """Run a command that must succeed, and return its output."""
        return run(*self._command, *words)

    def attempt(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command that may fail."""
        return subprocess.run([*self._command, *words], capture_output=True, text=True, check=False)

    def build(self) -> None:
        """Build `IMAGE` from the checkout. Unchanged steps come from the cache."""
        if self.attempt("image", "exists", BASE_IMAGE).returncode:
            self._import_base()

        # The machine may reach PyPI through a proxy with a CA of its own.
        authorities = os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile
        options = ("--network", "host", "--format", "docker", "--volume", f"{authorities}:/run/pip-ca.pem:ro", *LIMITS)
        self("build", *options, "--build-arg", f"BASE={BASE_IMAGE}", "--tag", IMAGE, CHECKOUT)

    def _import_base(self) -> None:
        with tempfile.TemporaryDirectory(dir=self._directory) as scratch:
            root = Path(scratch, "root")
            run("mmdebstrap", "--quiet", "--variant=apt", SUITE, root)
            shutil.copytree(sys.base_prefix, root / "opt/python", symlinks=True)
            (root / "etc/pip.conf").write_text("[global]\ncert = /run/pip-ca.pem\n")

            run("tar", "-C", root, "-cf", archive := Path(scratch, "root.tar"), ".")
            path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/python/bin"
            self("import", "--change", f"ENV PATH={path}", archive, BASE_IMAGE)
