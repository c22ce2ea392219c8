"""A process that runs as the user of one account of `boreal serve` (`deploy.control.service.isolation`).

Such a process has no capabilities and none of the service's secrets. It asks the service's broker for whatever needs
them (`deploy.control.service.broker`), with one connection per call, so that threads and forked workers need no lock.

    Request and optionally a file ──▶ broker.sock ──▶ Reply           one line of JSON each
"""

from __future__ import annotations

import contextlib
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

import msgspec

from journal import system

USER_IDS = range(0x7800_0000, 0x7FFE_0000)
"""The user and group IDs of accounts. They are above those that useradd, SSSD and systemd assign by default."""
DIRECTORY_MODE = 0o750
SOCKET_NAME = "broker.sock"
VARIABLE = "SERVICE_CONFINEMENT"
CALL_SECONDS_MAX = 30.0


class Confinement(msgspec.Struct, frozen=True):
    """How a process is to run.

    Attributes:
        directory: The absolute path SERVICE/clusters/ID.
        group: The directory of its control group, or "" if it has none.
        backup_token: Lets a scheduled backup use the cluster's folder of the backup target.
    """

    user_id: int
    directory: str
    group: str = ""
    backup_token: str = ""


class Request(msgspec.Struct, frozen=True):
    """A call for the cluster `identifier`. The arguments are a JSON array."""

    identifier: str
    operation: str
    arguments: msgspec.Raw


class Reply(msgspec.Struct, frozen=True):
    """The result of a call in JSON, or the arguments of its `Refusal`."""

    result: msgspec.Raw = msgspec.Raw(b"null")
    refusal: tuple[str, str] | None = None


class Refusal(OSError):
    """The broker has answered with an error, whose class had the name `kind`."""

    def __init__(self, message: str, kind: str = "") -> None:
        super().__init__(message)
        self.kind = kind


current: Confinement | None = None
"""What this process has entered. Like its user ID, that cannot be undone."""


def user_of_cluster(directory: Path) -> int | None:
    """Return the user that may enter SERVICE/clusters/ID, or None unless that is the path of an isolated cluster."""
    if directory.parent.name != "clusters" or not os.path.isdir(directory):
        return None
    status = directory.stat()
    return status.st_gid if status.st_gid in USER_IDS and stat.S_IMODE(status.st_mode) == DIRECTORY_MODE else None


def enter(confinement: Confinement) -> None:
    """Join the control group and become the user. The process must have one thread. Raise OSError on failure."""
    from journal.system.linux import become_user

    global current
    if confinement.group:
        Path(confinement.group, "cgroup.procs").write_text("0")
    Path("/proc/self/coredump_filter").write_text("0")  # encryption requires this, and the user may not do it
    become_user(confinement.user_id)
    os.umask(0o077)
    current = confinement


def enter_from_environment() -> None:
    """Enter the confinement that the service has started this program with, if any."""
    if text := os.environ.pop(VARIABLE, ""):
        enter(msgspec.json.decode(text, type=Confinement))


@contextlib.contextmanager
def calling(
    operation: str, *arguments: object, file: int | None = None, seconds_max: float | None = CALL_SECONDS_MAX
) -> Iterator[msgspec.Raw]:
    """Yield the result of a call in JSON, and keep its connection open. Raise Refusal, or another OSError."""
    assert current is not None
    directory = Path(current.directory)
    request = Request(directory.name, operation, msgspec.Raw(msgspec.json.encode(arguments)))
    line = msgspec.json.encode(request) + b"\n"
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as reader:
        with system.short_path(directory.parents[1] / SOCKET_NAME) as path:
            # With a timeout this would fail immediately while another account fills the backlog.
            if number := connection.connect_ex(path):
                raise ConnectionError(number, f"`boreal serve` is not running in {directory.parents[1]}")
        connection.settimeout(seconds_max)
        socket.send_fds(connection, [line[:1]], [] if file is None else [file])
        connection.sendall(line[1:])
        if not (answer := reader.readline()).endswith(b"\n"):
            raise ConnectionAbortedError("the service has closed the connection")
        reply = msgspec.json.decode(answer, type=Reply)
        if reply.refusal is not None:
            raise Refusal(*reply.refusal)
        yield reply.result


def call[Result](result: type[Result], operation: str, *arguments: object) -> Result:
    """Call the broker and return its result. Raise Refusal, or another OSError."""
    with calling(operation, *arguments) as encoded:
        return msgspec.json.decode(encoded, type=result)


def lend_to_account(address: str, data: Path) -> str:
    """Return an address of a target that works as the user of an isolated cluster, who gets a new directory."""
    if "://" in address or os.geteuid() or (user_id := user_of_cluster(data.resolve().parent)) is None:
        return address
    if not os.path.lexists(address):
        Path(address).mkdir(0o700, parents=True)
        os.lchown(address, user_id, user_id)
    return f"/proc/self/fd/{os.open(address, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)}"
