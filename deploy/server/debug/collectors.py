"""The collectors of a debug bundle: one function per file, about the data directory, the process or the host.

A collector may fail or hang; `deploy.server.debug.bundle` handles that and records the reason. No collector reads rows,
keys, passwords or tokens.
"""

from __future__ import annotations

import importlib.metadata
import os
import platform
import shutil
import subprocess
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from deploy import VERSION
from deploy.server.admin.api import fetch_node_state
from deploy.server.backup.status_file import read_record
from deploy.server.config import Config
from deploy.server.data_directory import holder
from deploy.server.debug.log_redaction import redact
from deploy.server.debug.node_state import shown_settings
from deploy.server.debug.stacks import take
from journal.errors import BorealError
from journal.runtime.host import KernelClockError

COMMAND_SECONDS_MAX = 6.0
FILES_MAX = 200_000
LOG_LINE_BYTES = 400
"""Generous estimate of the average line length, used to decide how much of a log file's tail to read."""
_SYNCHRONIZATIONS = 20


class Unavailable(BorealError):
    """A part of the debug bundle cannot be collected. The message gives the reason."""

    sqlstate = "55000"


class Subject(NamedTuple):
    """The node for which a bundle is collected.

    Attributes:
        config: The node's settings, as read from its configuration file.
        unit: The node's systemd unit, used if the node is not running.
        log: The node's log file. None means the file that the node logs to, or else the systemd journal.
        lines: Number of log lines to include.
    """

    config: Config
    unit: str
    log: Path | None
    lines: int

    @property
    def directory(self) -> Path:
        """Return the node's data directory."""
        return Path(self.config.node.data_directory)

    @property
    def process(self) -> int:
        """Return the node's process ID. Raise Unavailable if the node is not running."""
        process = holder(self.directory)
        if process is None:
            raise Unavailable(f"no node is running in {self.directory}")
        return process


def versions(subject: Subject) -> str:
    """Return the versions of Boreal, Python, the operating system and all installed libraries."""
    lines = [
        f"boreal {VERSION}, from {Path(__file__).parents[2]}",
        f"{platform.python_implementation()} {platform.python_version()}",
        f"{platform.platform()}, {' '.join(platform.libc_ver())}",
    ]
    found = {each.metadata["Name"]: each.version for each in importlib.metadata.distributions()}
    return "\n".join([*lines, "", *(f"{name} {found[name]}" for name in sorted(found, key=str.lower))])


def settings(subject: Subject) -> str:
    """Return the settings from the configuration file and this environment, as JSON.

    A node started before they were changed runs with different ones (`settings-in-force.json`).
    """
    return msgspec.json.format(msgspec.json.encode(shown_settings(subject.config))).decode()


def picture(subject: Subject) -> str:
    """Return the running node's diagnostic state, a `Picture`, as JSON."""
    return fetch_node_state(subject.directory).decode()


def stacks(subject: Subject) -> str:
    """Return stack traces of the node's threads."""
    return take(subject.process)


def process(subject: Subject) -> str:
    """Return the kernel's information about the node's process and threads, from /proc."""
    number = subject.process
    lines = []
    for name in ("cmdline", "status", "limits", "io", "schedstat", "cgroup", "smaps_rollup"):
        lines += [f"──── {name}", _read(f"/proc/{number}/{name}").replace("\0", " ")]
    lines.append("──── threads: ID, name, state, kernel wait channel")
    for task in sorted(Path(f"/proc/{number}/task").iterdir()):
        state = _read(f"{task}/stat").rpartition(")")[2].split()[:1]
        lines.append(" ".join([task.name, _read(f"{task}/comm").strip(), *state, _read(f"{task}/wchan")]))
    return "\n".join(lines)


def log(subject: Subject) -> str:
    """Return the redacted tail of the node's log."""
    file = subject.log
    if file is None and (number := holder(subject.directory)) is not None:
        written = Path(os.readlink(f"/proc/{number}/fd/2"))  # A socket or a pipe has no absolute path.
        file = written if written.is_absolute() and written.is_file() else None
    if file is None:
        return "\n".join(_journal(subject))
    with file.open("rb") as opened:
        opened.seek(max(0, file.stat().st_size - subject.lines * LOG_LINE_BYTES))
        if opened.tell():
            opened.readline()  # skip the partial first line
        lines = deque(opened.read().decode(errors="replace").splitlines(), subject.lines)
    return "\n".join([f"──── last lines of {file}", *redact(lines)])


class _Entry(msgspec.Struct):
    """One entry of `journalctl -o json`. A message that is not valid text is a list of bytes."""

    message: str | list[int] | None = msgspec.field(name="MESSAGE", default=None)
    at: str = msgspec.field(name="__REALTIME_TIMESTAMP", default="0")
    source: str = msgspec.field(name="SYSLOG_IDENTIFIER", default="")
    priority: str = msgspec.field(name="PRIORITY", default="")


def _journal(subject: Subject) -> Iterator[str]:
    unit = subject.unit
    if (number := holder(subject.directory)) is not None:
        cgroup = _read(f"/proc/{number}/cgroup").strip().rpartition("/")[2]
        unit = cgroup if cgroup.endswith(".service") else unit
    said = _run("journalctl", "--unit", unit, "--lines", str(subject.lines), "--output", "json", "--quiet")
    entries = [msgspec.json.decode(line, type=_Entry) for line in said.splitlines()]
    if not entries:
        raise Unavailable(f"the systemd journal has no entries for {unit}; use --log FILE to read a log file")
    texts = [entry.message if isinstance(entry.message, str) else "" for entry in entries]
    own = redact(text for text, entry in zip(texts, entries, strict=True) if entry.source != "systemd")
    for entry, text in zip(entries, texts, strict=True):
        at = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(int(entry.at) // 1_000_000))
        yield f"{at} <{entry.priority}> {f'systemd: {text}' if entry.source == 'systemd' else next(own)}"


def files(subject: Subject) -> str:
    """Return the size, file count and last modification time of each directory in the data directory."""
    subject.directory.stat()  # raises if the directory does not exist
    sizes: dict[str, list[float]] = defaultdict(lambda: [0, 0, 0.0])
    count = 0
    for folder, _, names in os.walk(subject.directory, onerror=_fail):
        for name in names:
            count += 1
            if count > FILES_MAX:
                raise Unavailable(f"{subject.directory} has more than {FILES_MAX} files")
            try:
                status = os.lstat(os.path.join(folder, name))
            except FileNotFoundError:
                continue  # removed in the meantime
            found = sizes[os.path.relpath(folder, subject.directory)]
            found[0] += status.st_blocks * 512
            found[1] += 1
            found[2] = max(found[2], status.st_mtime)
    lines = [f"{'bytes on disk':>16} {'files':>7}  last written         below {subject.directory}"]
    for name, (size, number, written) in sorted(sizes.items()):
        lines.append(f"{size:16.0f} {number:7.0f}  {time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime(written))}  {name}")
    backup = read_record(subject.directory)
    lines.append(f"last backup: {backup if backup is not None else 'none recorded'}")
    return "\n".join(lines)


def disk(subject: Subject) -> str:
    """Return the data disk's free space, its mount, and the measured fsync latencies of 4 kB writes."""
    usage = shutil.disk_usage(subject.directory)
    lines = [f"{usage.free} of {usage.total} bytes free", _mount(subject.directory), "──── fsync latency, ms"]
    # unnamed, so it disappears when this process exits
    file = os.open(subject.directory, os.O_TMPFILE | os.O_WRONLY, 0o600)
    try:
        for _ in range(_SYNCHRONIZATIONS):
            began = time.perf_counter()
            os.write(file, bytes(4096))
            os.fdatasync(file)
            lines.append(f"{(time.perf_counter() - began) * 1000:.2f}")
    finally:
        os.close(file)
    return "\n".join(lines)


def _mount(directory: Path) -> str:
    """Return the /proc/self/mountinfo line of the file system that contains `directory`."""
    device = os.stat(directory).st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    mounts = _read("/proc/self/mountinfo").splitlines()
    return next((line for line in mounts if line.split()[2] == number), f"device {number}")


def host(subject: Subject) -> str:
    """Return the host's load, memory, pressure stall and disk statistics."""
    names = ("uptime", "loadavg", "pressure/cpu", "pressure/io", "pressure/memory", "meminfo", "diskstats")
    # systemd's sandbox hides the files from a service, but allows the system calls behind the first line.
    loads = " ".join(f"{each:.2f}" for each in os.getloadavg())
    summary = f"{os.cpu_count()} CPUs, {os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGESIZE')} bytes, load {loads}"
    return "\n".join([summary, *(f"──── /proc/{name}\n{_read(f'/proc/{name}')}" for name in names)])


def kernel(subject: Subject) -> str:
    """Return recent kernel warnings, such as disk failures and OOM kills."""
    return _run("journalctl", "--dmesg", "--priority", "warning", "--lines", "200", "--quiet", "--no-pager")


def clock(subject: Subject) -> str:
    """Return the current time and the clock's accuracy according to the kernel and chrony."""
    error = KernelClockError().error_us()
    said = "the kernel reports no clock error bound" if error is None else f"the clock error is at most {error} µs"
    chrony = _run("chronyc", "-n", "tracking") if shutil.which("chronyc") else "chronyc is not installed"
    return f"{time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime())} UTC\n{said}\n{chrony}"


PARTS: dict[str, Callable[[Subject], str]] = {
    "node.json": picture,
    "stacks.txt": stacks,
    "process.txt": process,
    "log.txt": log,
    "settings.json": settings,
    "versions.txt": versions,
    "files.txt": files,
    "disk.txt": disk,
    "host.txt": host,
    "kernel.txt": kernel,
    "clock.txt": clock,
}
"""The collectors by file name, in the order in which they run."""


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError as error:
        return f"({error.strerror})"


def _run(*command: str) -> str:
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=COMMAND_SECONDS_MAX, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(str(error)) from error
    if done.returncode:
        raise Unavailable(f"{command[0]}: {done.stderr.strip() or f'exit status {done.returncode}'}")
    return done.stdout


def _fail(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):  # a directory may be removed during the walk
        raise error
