"""AWS's clients for Aurora DSQL run unmodified, with verified tokens and certificates.

All of them run against a node with the profile dsql-strict. They also run against a cluster of `boreal serve`, which
has the profile dsql. These tests are part of `make release-check` because they install the clients first.
"""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

from tests.products.dsql import CLIENTS, UNSHARE
from tests.products.dsql_samples import SAMPLES, install
from tests.products.products import PROGRAMS, Product, environment
from tests.suites.suites import Unobtainable


def require_programs(*, is_python: bool) -> None:
    if not is_python and shutil.which("npm") is None:
        pytest.skip("needs Node.js with npm")
    if not all(map(shutil.which, ("unshare", "ip"))) or subprocess.run([*UNSHARE, "true"]).returncode:
        pytest.skip("needs the commands unshare and ip, and permission to create user namespaces")


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("target", ["dsql-strict", "serve"])
@pytest.mark.parametrize("client", CLIENTS, ids=lambda client: client.name)
def test_client(client: Product, target: str) -> None:
    require_programs(is_python=client.is_python)
    environment(client)  # the namespace cannot reach a registry
    command = [*UNSHARE, sys.executable, "-m", "tests.products.dsql", client.name, target]
    assert subprocess.run(command, cwd=PROGRAMS.parents[1]).returncode == 0


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("sample", SAMPLES)
def test_sample(sample: str) -> None:
    require_programs(is_python=sample.startswith("python/"))
    try:
        install(sample)
    except Unobtainable as error:
        pytest.skip(str(error))
    command = [*UNSHARE, sys.executable, "-m", "tests.products.dsql_samples", sample]
    assert subprocess.run(command, cwd=PROGRAMS.parents[1]).returncode == 0
