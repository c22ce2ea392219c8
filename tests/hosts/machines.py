"""Test hosts to install Boreal on: containers that each have systemd as init, a disk and an IP address.

    base (Debian, built once) ──overlay──▶ n1, n2, …   systemd-nspawn containers, attached to one bridge in a
                                                       network namespace without outside access

The operator's commands run in that network namespace and reach the hosts by ssh.

This needs root and the Debian packages mmdebstrap, systemd-container, iproute2 and openssh-client. All resources live
under one directory and one cgroup, and `Machines.close` removes them. A run waits while another run holds the
directory, and removes anything that a killed run left behind.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from deploy.hosts import interpreter

SUITE = "bookworm"
PACKAGES = (
    "systemd,systemd-sysv,dbus,libpam-systemd,openssh-server,sudo,iproute2,procps,python3,libstdc++6,ca-certificates"
)
SUDO_USER = "operator1"
"""A user of every host, who may run any command with sudo and without a password."""
OPERATOR_ADDRESS = "10.0.0.1"
BOOT_SECONDS_MAX = 120.0
BLKIO = Path("/sys/fs/cgroup/blkio")
"""The cgroup v1 controller that throttles disks. It exists only on systems that use cgroup v1."""
TOOLS = ("mmdebstrap", "systemd-nspawn", "ip", "nsenter", "ssh")
_UNNEEDED = (
    "apt-daily.timer",
    "apt-daily-upgrade.timer",
    "dpkg-db-backup.timer",
    "systemd-networkd-wait-online.service",
)


def run(*command: str | Path, **options: object) -> str:
    """Run a command and return its standard output. Raises AssertionError with its output if it fails."""
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True, check=False, **options)  # type: ignore[call-overload]
    assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    output: str = done.stdout
    return output


def build(base: Path) -> None:
    """Build the root file system that all hosts share, unless it is up to date. It has only Debian's own Python."""
    ready, contents = base / ".ready", f"{PACKAGES} {SUDO_USER}"
    if ready.exists() and ready.read_text() == contents:
        return
    shutil.rmtree(base, ignore_errors=True)
    run("mmdebstrap", "--quiet", "--variant=apt", f"--include={PACKAGES}", SUITE, base)

    (base / "etc/machine-id").write_text("")
    for unit in _UNNEEDED:
        (base / "etc/systemd/system" / unit).symlink_to("/dev/null")
    wanted = base / "etc/systemd/system/multi-user.target.wants"
    wanted.mkdir(exist_ok=True)
    (wanted / "systemd-networkd.service").symlink_to("/lib/systemd/system/systemd-networkd.service")
    key = base.parent / "key"
    key.unlink(missing_ok=True)
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    (base / "root/.ssh").mkdir(mode=0o700, exist_ok=True)  # it already exists in newer Debian releases
    shutil.copy(f"{key}.pub", base / "root/.ssh/authorized_keys")

    run("chroot", base, "useradd", "--create-home", "--shell=/bin/bash", "--password=*", SUDO_USER)
    shutil.copytree(base / "root/.ssh", base / "home" / SUDO_USER / ".ssh")
    run("chroot", base, "chown", "-R", f"{SUDO_USER}:", f"/home/{SUDO_USER}")
    (base / "etc/sudoers.d" / SUDO_USER).write_text(f"{SUDO_USER} ALL=(ALL) NOPASSWD: ALL\n")
    ready.write_text(contents)


class Machine:
    """One running host.

    Attributes:
        features: If set before the first boot, /var/lib is an ext4 file system with these features, in `image`.
    """

    def __init__(self, name: str, address: str, directory: Path, group: Path, namespace: str) -> None:
        self.name = name
        self.address = address
        self.root = directory / "root"
        self.features = ""
        self.image = directory / "image"
        self._directory = directory
        self._group = group
        self._namespace = namespace
        self._throttle = BLKIO / f"{namespace}-{name}"
        self._process: subprocess.Popen[bytes] | None = None

    def boot(self, base: Path) -> None:
        """Start the host and wait until systemd has finished booting, and sshd can be reached."""
        if not self.root.exists():
            for part in ("disk", "work", "root"):
                (self._directory / part).mkdir(parents=True)
            layers = f"lowerdir={base},upperdir={self._directory / 'disk'},workdir={self._directory / 'work'}"
            run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
            (self.root / "etc/hostname").write_text(self.name + "\n")
            (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
            network = f"[Match]\nName=host0\n[Network]\nAddress={self.address}/16\nLinkLocalAddressing=no\n"
            (self.root / "etc/systemd/network/10-host0.network").write_text(network)
            if self.features:
                run("mkfs.ext4", "-q", "-b", "4096", "-O", self.features, "-d", base / "var/lib", self.image, "2700M")
        self._group.mkdir(parents=True, exist_ok=True)
        container = (
            f"systemd-nspawn --quiet --boot --directory={self.root} --machine={self.name} --network-bridge=bridge0"
        )
        options = "--register=no --keep-unit --console=read-only --resolv-conf=off --timezone=off --link-journal=no"
        # In a mount namespace of its own, the disk is unmounted when the host stops, so the kernel forgets its keys.
        mount = f"mount -o loop {self.image} {self.root}/var/lib || exit; " if self.features else ""
        inside = (
            f"{mount}echo $$ > {self._group}/cgroup.procs; exec nsenter --net=/run/netns/{self._namespace} {container} "
            f"{options}"
        )
        with (self._directory / "console").open("wb") as console:
            self._process = subprocess.Popen(
                [*(("unshare", "--mount") if self.features else ()), "bash", "-c", inside],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
                env={
                    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                    "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1",
                },
            )
        deadline = time.monotonic() + BOOT_SECONDS_MAX
        while self._state() not in ("running", "degraded") or not self._is_reachable():
            assert time.monotonic() < deadline, (self._directory / "console").read_text()
            time.sleep(0.2)

    def add_python(self) -> None:
        """Install this Python as /usr/bin/python3.N, which the packages of release 0.2.0 and earlier builds need."""
        interpreter.copy_to(self.root / "opt/python")
        (self.root / "usr/bin" / interpreter.NAME).symlink_to(f"/opt/python/bin/{interpreter.NAME}")

        # Their environments name /usr/bin as the home of Python, which then looks for its standard library in /usr.
        library = f"{sys.platlibdir}/{interpreter.NAME}"
        (self.root / "usr" / library).symlink_to(f"/opt/python/{library}")

    def run(self, command: str) -> str:
        """Run a shell command on the host as root, and return its output."""
        namespaces = ("--mount", "--uts", "--ipc", "--net", "--pid")
        return run("nsenter", f"--target={self._init_pid()}", *namespaces, "/bin/bash", "-ec", command, cwd="/")

    def entered(self) -> AbstractContextManager[None]:
        """Make this thread's new connections come from the host."""
        return _entered(f"/proc/{self._init_pid()}/ns/net")

    def power_off(self) -> None:
        """Kill all of the host's processes immediately."""
        if not self._group.exists():
            return
        (self._group / "cgroup.kill").write_text("1")
        if self._process is not None:
            self._process.wait()
            self._process = None
        while "populated 1" in (self._group / "cgroup.events").read_text():
            time.sleep(0.05)
        while self.image.exists() and run("losetup", "--associated", self.image):
            time.sleep(0.05)
        subprocess.run(
            ["nsenter", f"--net=/run/netns/{self._namespace}", "ip", "link", "delete", f"vb-{self.name}"],
            check=False,
            capture_output=True,
        )

    def plug(self, *, cable: bool) -> None:
        """Connect or disconnect the host's network link."""
        state = "up" if cable else "down"
        run("nsenter", f"--net=/run/netns/{self._namespace}", "ip", "link", "set", f"vb-{self.name}", state)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend all of the host's processes. Its kernel still accepts connections."""
        (self._group / "cgroup.freeze").write_text("1")
        try:
            yield
        finally:
            (self._group / "cgroup.freeze").write_text("0")

    @contextmanager
    def cut_off(self, others: list[Machine]) -> Iterator[None]:
        """Silently lose the host's packets to these others. Clients still reach it."""
        self.run(";".join(f"ip neighbor replace {each.address} dev host0 lladdr 02:00:00:00:00:01" for each in others))
        try:
            yield
        finally:
            self.run("ip neighbor flush dev host0 nud permanent")

    def slow_disk(self, writes: int) -> None:
        """Limit the host's disk to `writes` write operations per second. 0 removes the limit."""
        device = _device(self._directory)
        if BLKIO.exists():
            self._throttle.mkdir(exist_ok=True)
            (self._throttle / "blkio.throttle.write_iops_device").write_text(f"{device} {writes}")
            for group in self._group.rglob("cgroup.procs"):
                for process in group.read_text().split():
                    (self._throttle / "cgroup.procs").write_text(process)
        else:
            for group in (self._group.parent.parent, self._group.parent):
                (group / "cgroup.subtree_control").write_text("+io")
            (self._group / "io.max").write_text(f"{device} wiops={writes or 'max'}")

    def remove(self) -> None:
        """Power off the host and delete its disk."""
        self.power_off()
        if self._throttle.exists():
            self._throttle.rmdir()
        if self.root.is_mount():
            run("umount", self.root)
        if self._directory.exists():
            shutil.rmtree(self._directory)

    def _init_pid(self) -> str:
        return next(self._group.rglob("init.scope/cgroup.procs")).read_text().split()[0]

    def _is_reachable(self) -> bool:
        """Check whether sshd accepts a connection. systemd does not wait for the network to be configured."""
        probe = ["nsenter", f"--net=/run/netns/{self._namespace}", "bash", "-c", f": < /dev/tcp/{self.address}/22"]
        return not subprocess.run(["timeout", "5", *probe], check=False, capture_output=True).returncode

    def _state(self) -> str:
        try:
            return self.run("systemctl is-system-running || true").strip()
        except AssertionError, StopIteration, IndexError, OSError:
            return "not yet"


class Machines:
    """A set of hosts on one network bridge.

    Args:
        directory: Holds the hosts' disks and their shared root file system. Only one run at a time can use it.
        addresses: The IP address of each host by name, in 10.0.0.0/16.
        user: The user that `ssh` logs in as: root or `SUDO_USER`.
    """

    def __init__(self, directory: Path, addresses: dict[str, str], user: str = "root") -> None:
        self.user = user
        self.base = directory / "base"
        self._directory = directory
        self._namespace = f"boreal-{directory.name}"
        self._group = _cgroup() / self._namespace
        self.all = [self._machine(name, address) for name, address in addresses.items()]
        self._lock = (directory / "lock").open("w")
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        self._remove()
        build(self.base)
        run("ip", "netns", "add", self._namespace)
        for command in (
            "link set lo up",
            "link add name bridge0 type bridge",
            f"address add {OPERATOR_ADDRESS}/16 dev bridge0",
            "link set bridge0 up",
        ):
            run("nsenter", f"--net=/run/netns/{self._namespace}", "ip", *command.split())

    def inside(self, *command: str | Path) -> list[str]:
        """Return a command line that runs `command` locally, in the hosts' network namespace."""
        return ["nsenter", f"--net=/run/netns/{self._namespace}", *(str(part) for part in command)]

    def entered(self) -> AbstractContextManager[None]:
        """Move this thread, and the threads and processes that it starts, into the hosts' network namespace."""
        return _entered(f"/run/netns/{self._namespace}")

    def operate(self, *command: str | Path) -> subprocess.CompletedProcess[str]:
        """Run a command in the hosts' network namespace, with an `ssh` that can log in to the hosts."""
        command_line, environment = self.inside(*command), self.environment()
        return subprocess.run(
            command_line, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, env=environment
        )

    def environment(self) -> dict[str, str]:
        """Return the environment variables with which `ssh` can log in to the hosts."""
        tools = self._directory / "tools"
        tools.mkdir(exist_ok=True)
        login = f"-i {self._directory}/key -l {self.user}"
        options = f"-F none {login} -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no"
        (tools / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} {options} -o LogLevel=ERROR "$@"\n')
        (tools / "ssh").chmod(0o755)
        return {**os.environ, "PATH": f"{tools}:{os.environ['PATH']}"}

    def boot(self) -> None:
        """Start every host."""
        for machine in self.all:
            machine.boot(self.base)

    def close(self) -> None:
        """Remove everything except the shared root file system."""
        self._remove()
        self._lock.close()

    def _machine(self, name: str, address: str) -> Machine:
        return Machine(name, address, self._directory / name, self._group / name, self._namespace)

    def _remove(self) -> None:
        others = {disk.parent.name for disk in self._directory.glob("*/disk")} - {machine.name for machine in self.all}
        for machine in [*self.all, *(self._machine(name, "") for name in others)]:
            machine.remove()
        if self._group.exists():
            for group in sorted(self._group.rglob("*"), reverse=True):
                if group.is_dir():
                    group.rmdir()
            self._group.rmdir()
        if Path("/run/netns", self._namespace).exists():
            run("ip", "netns", "delete", self._namespace)


@contextmanager
def _entered(network_namespace: str) -> Iterator[None]:
    with open("/proc/thread-self/ns/net") as own, open(network_namespace) as theirs:
        assert ctypes.CDLL(None).setns(theirs.fileno(), 0) == 0
        try:
            yield
        finally:
            assert ctypes.CDLL(None).setns(own.fileno(), 0) == 0


def _device(directory: Path) -> str:
    """Return the "major:minor" device number of the disk that holds `directory`."""
    number = directory.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if (device / "partition").exists():
        device = device.parent
    return (device / "dev").read_text().strip()


def _cgroup() -> Path:
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    return next(Path(mount[1]) for mount in mounts if mount[2] == "cgroup2")
