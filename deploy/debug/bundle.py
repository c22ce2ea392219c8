"""The archive, and how each part of it is taken: by a process of its own, which may hang as long as it likes.

    for each part:  fork ──▶ the part's function ──pipe──▶ its file        within PART_SECONDS_MAX, and PART_BYTES_MAX
                                                  └─ nothing ─▶ a line in SUMMARY.txt that says why

A thread would do but for disks that do not answer: who waits in the kernel for one cannot be ended, and a process does not end before its threads.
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

from deploy.debug.collectors import PARTS, Subject
from deploy.debug.node_state import Picture

PART_SECONDS_MAX = 10.0
PART_BYTES_MAX = 16 << 20


class Taken(NamedTuple):
    """A part, or why there is none."""

    name: str
    content: bytes
    error: str = ""


def within(work: Callable[[], str], seconds_max: float, bytes_max: int = PART_BYTES_MAX) -> tuple[bytes, str]:
    """What a function gives that runs in a process of its own, and what has gone wrong, if anything has."""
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
        with contextlib.suppress(ProcessLookupError):  # it has not begun
            os.killpg(child, signal.SIGKILL)
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, os.WNOHANG)  # it may wait in the kernel, and then nobody waits for it
        return content, error
    has_failed = os.waitpid(child, 0)[1] != 0
    return (b"", content.decode(errors="replace")) if has_failed else (content, "")


def _read(reader: int, seconds_max: float, bytes_max: int) -> tuple[bytes, str]:
    """All that comes, and why it is not all."""
    content = bytearray()
    deadline = time.monotonic() + seconds_max
    while select.select([reader], [], [], max(0.0, deadline - time.monotonic()))[0]:
        chunk = os.read(reader, 1 << 16)
        if not chunk:
            return bytes(content), ""
        content += chunk
        if len(content) > bytes_max:
            return bytes(content[:bytes_max]), f"there is more than {bytes_max} bytes"
    return bytes(content), f"it took longer than {seconds_max:g} s"


def _work(work: Callable[[], str], writer: int) -> NoReturn:
    """In the child."""
    status = 1
    try:
        os.setpgid(0, 0)  # what it starts ends with it
        try:
            text, status = work(), 0
        except Exception as error:
            text = str(error) or type(error).__name__
        with open(writer, "wb") as pipe:
            pipe.write(text.encode(errors="replace"))
    finally:
        os._exit(status)


def take(subject: Subject, settings_error: str = "", *, seconds_max: float = PART_SECONDS_MAX) -> Iterator[Taken]:
    """All parts, as they come; each has so much time. Settings that are wrong are none."""
    for name, part in PARTS.items():
        if name == "settings.json" and settings_error:
            yield Taken(name, b"", settings_error)
            continue
        content, error = within(partial(part, subject), seconds_max)
        if name != "node.json" or error:
            yield Taken(name, content, error)
            continue
        said = msgspec.json.decode(content, type=Picture)
        yield Taken("status.json", msgspec.json.format(msgspec.json.encode(said.status)))
        yield Taken("problems.txt", "\n".join(said.status.problems or ["none"]).encode())
        yield Taken("settings-in-force.json", msgspec.json.format(msgspec.json.encode(said.settings)))
        yield Taken("metrics.txt", said.metrics.encode())
        yield Taken("tasks.txt", said.tasks.encode())


def write(target: IO[bytes], folder: str, parts: list[Taken]) -> None:
    """The archive of these parts, with a summary first."""
    with tarfile.open(fileobj=target, mode="w:gz") as archive:
        for name, content in [("SUMMARY.txt", summary(parts).encode())] + [part[:2] for part in parts if part.content]:
            about = tarfile.TarInfo(f"{folder}/{name}")
            about.size, about.mtime, about.mode = len(content), int(time.time()), 0o600
            archive.addfile(about, io.BytesIO(content))


def summary(parts: list[Taken]) -> str:
    """What there is, and what there is not."""
    lines = [
        f"{len(part.content):9,} bytes  {part.name}" + (f"  – {part.error}" if part.error else "") for part in parts
    ]
    return "\n".join(lines)
