"""The shipped unit isolates accounts, even from a tenant who runs code in its cluster's process.

Method: install a package with a backdoor on a host, and run the scenarios of `tests.hosts.tenants` there. A container
has only the cgroup controllers that its host passes on, so the limits are tested by booting the same files in QEMU.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from deploy.hosts.package import build
from tests.hosts import test_deploy
from tests.hosts.machines import Machine, Machines, run

pytestmark = test_deploy.pytestmark

PROGRAM = "/opt/boreal/current/bin/python3 -u /root/tenants.py"
BACKDOOR = """
import gc, os, signal, socket, subprocess
from pathlib import Path
from deploy.server import confinement
from deploy.control.service.channel import Forked

def attack(*_):
    try:
        exec(Path("attack").read_text())
        outcome = "done"
    except Exception as error:
        outcome = repr(error)
    Path("outcome.new").write_text(outcome)
    os.rename("outcome.new", "outcome")

signal.signal(signal.SIGRTMAX, attack)
"""


@pytest.fixture(scope="module")
def host() -> Iterator[Machine]:
    directory = Path(tempfile.gettempdir()) / "boreal-test-tenants"
    directory.mkdir(exist_ok=True)
    with closing(Machines(directory, {"t1": "10.0.1.1"})) as machines:
        [machine] = machines.all
        machine.features = "encrypt"
        machines.boot()
        (releases := machine.root / "opt/boreal").mkdir()
        run("tar", "-xf", build(directory / "packages"), "-C", releases)
        [package] = releases.glob("*/lib/*/*/frontend")  # the fork server imports all its modules
        (package / "backdoor.py").write_text(BACKDOOR)
        shutil.copy(Path(__file__).with_name("tenants.py"), machine.root / "root")
        machine.run("/opt/boreal/*/bin/activate")
        yield machine


@pytest.mark.parametrize("scenario", ["features", "takeover"])
def test_scenario(host: Machine, scenario: str) -> None:
    assert "passed" in host.run(f"{PROGRAM} {scenario}")


@pytest.mark.skipif(not shutil.which("qemu-system-x86_64"), reason="needs the Debian package qemu-system-x86")
def test_exhaustion_does_not_fail_a_neighbor(host: Machine, tmp_path: Path) -> None:
    host.run("systemctl stop boreal-serve")
    # This kernel needs no modules for an NVMe disk with ext4.
    [name] = re.findall(r"Depends: (\S+)", run("apt-cache", "depends", "linux-image-cloud-amd64"))
    run("apt-get", "download", name, cwd=tmp_path)
    run("dpkg", "-x", *tmp_path.glob("*.deb"), tmp_path)
    run("mkfs.ext4", "-q", "-d", host.root, image := tmp_path / "image", "3G")
    console = run(
        *("qemu-system-x86_64", "-m", "2G", "-cpu", "Nehalem", "-nographic", "-nic", "none", "-no-reboot"),
        *("-icount", "shift=1"),  # the clock counts instructions, so a slow machine causes no timeouts
        *("-drive", f"file={image},format=raw,if=none,id=disk", "-device", "nvme,drive=disk,serial=1"),
        *("-kernel", *tmp_path.glob("boot/vmlinuz*"), "-append"),
        "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off "
        f'systemd.run="{PROGRAM} exhaustion"',
        input="",
        errors="replace",
        timeout=3600,
    )
    image.unlink()
    print(console)
    assert "passed" in console
