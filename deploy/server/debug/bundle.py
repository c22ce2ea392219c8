"""Builds the debug bundle. Each part is collected in its own process, so a hang cannot block the rest.

    for each part:  fork ──▶ collector ──pipe──▶ its file       within PART_SECONDS_MAX and PART_BYTES_MAX
                                         └─ failure ─▶ a line in SUMMARY.txt with the reason

Threads would not be enough when a disk hangs: a thread blocked in the kernel cannot be killed, and a process cannot
exit before its threads do.
"""

from __future__ import annotations

import contextlib
import io
import os
import select
import signal
import tarfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import IO, NamedTuple, NoReturn

import msgspec

from deploy.server.debug.collectors import PARTS, Subject
from deploy.server.debug.node_state import Picture

PART_SECONDS_MAX = 10.0
PART_BYTES_MAX = 16 << 20


class CollectedPart(NamedTuple):
    """A collected part of the bundle. `error` says why it is missing or incomplete."""

    name: str
    content: bytes
    error: str = ""


def run_with_limits(work: Callable[[], str], seconds_max: float, bytes_max: int = PART_BYTES_MAX) -> tuple[bytes, str]:
    """Run `work` in a forked process, with a time limit and an output size limit.

    Returns:
        (output, error message). The message is empty on success.
    """
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        _work(work, writer)
    os.close(writer)
    try:
        content, error = _read(reader, seconds_max, bytes_max)
    finally:
        os.close(reader)
    if error:
        with contextlib.suppress(ProcessLookupError):  # the child has not created its process group yet
            os.killpg(child, signal.SIGKILL)
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, os.WNOHANG)  # do not wait: the child may be blocked in the kernel
        return content, error
    has_failed = os.waitpid(child, 0)[1] != 0
    return (b"", content.decode(errors="replace")) if has_failed else (content, "")


def _read(reader: int, seconds_max: float, bytes_max: int) -> tuple[bytes, str]:
    """Read the pipe until EOF or a limit. Return (data, reason why it is incomplete or "")."""
    content = bytearray()
    deadline = time.monotonic() + seconds_max
    while select.select([reader], [], [], max(0.0, deadline - time.monotonic()))[0]:
        chunk = os.read(reader, 1 << 16)
        if not chunk:
            return bytes(content), ""
        content += chunk
        if len(content) > bytes_max:
            return bytes(content[:bytes_max]), f"truncated to {bytes_max} bytes"
    return bytes(content), f"timed out after {seconds_max:g} s"


def _work(work: Callable[[], str], writer: int) -> NoReturn:
    """Run `work` in the child process, write its result or error message to the pipe, and exit."""
    status = 1
    try:
        os.setpgid(0, 0)  # so that the parent can also kill this process's children
        try:
            text, status = work(), 0
        except Exception as error:
            text = str(error) or type(error).__name__
        with open(writer, "wb") as pipe:
            pipe.write(text.encode(errors="replace"))
    finally:
        os._exit(status)


def take(
    subject: Subject, settings_error: str = "", *, seconds_max: float = PART_SECONDS_MAX
) -> Iterator[CollectedPart]:
    """Collect and yield all parts of the bundle, allowing `seconds_max` for each.

    If `settings_error` is set, it is reported in place of settings.json.
    """
    for name, part in PARTS.items():
        if name == "settings.json" and settings_error:
            yield CollectedPart(name, b"", settings_error)
            continue
        content, error = run_with_limits(partial(part, subject), seconds_max)
        if name != "node.json" or error:
            yield CollectedPart(name, content, error)
            continue
        yield from (CollectedPart(*each) for each in split_picture(content).items())


def split_picture(content: bytes) -> dict[str, bytes]:
    """Return the files for a `Picture` in JSON, by name. Raise ValueError if it is invalid."""
    picture = msgspec.json.decode(content, type=Picture)
    return {
        "status.json": msgspec.json.format(msgspec.json.encode(picture.status)),
        "problems.txt": "\n".join(picture.status.problems or ["none"]).encode(),
        "settings-in-force.json": msgspec.json.format(msgspec.json.encode(picture.settings)),
        "metrics.txt": picture.metrics.encode(),
        "tasks.txt": picture.tasks.encode(),
    }


def write(target: IO[bytes], folder: str, parts: list[CollectedPart]) -> None:
    """Write the parts to `target` as a gzipped tar file, with SUMMARY.txt first."""
    with tarfile.open(fileobj=target, mode="w:gz") as tarball:
        for name, content in [("SUMMARY.txt", summary(parts).encode())] + [part[:2] for part in parts if part.content]:
            about = tarfile.TarInfo(f"{folder}/{name}")
            about.size, about.mtime, about.mode = len(content), int(time.time()), 0o600
            tarball.addfile(about, io.BytesIO(content))


def summary(parts: list[CollectedPart]) -> str:
    """Return one line per part, with its size, name and any error."""
    lines = [
        f"{len(part.content):9,} bytes  {part.name}" + (f"  – {part.error}" if part.error else "") for part in parts
    ]
    return "\n".join(lines)
