"""The copy of a host's log in its directory, from which `boreal fleet logs` and the support bundle read.

    the service and its nodes ──standard error──▶ journald, a container engine or a terminal
                              ──packets──▶ log.sock ──▶ a thread of the service ──▶ log/current, log/previous

The service cannot read what it has written to standard error, so each process also sends its records to a socket.
A sender never waits: if the disk is slow or full, the copy loses records, and says how many. A node has no access to
the files, so a tenant cannot make them exceed their size.

A tenant may have taken over a node, so the service limits each node's rate too. It does not read from a node that has
exceeded that for a while, because even dropping a flood would take the CPU time of the service's event loop. A confined
node cannot connect again, and has sent its name before its tenant could run anything.
"""

from __future__ import annotations

import contextlib
import logging
import os
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from deploy.server import logs
from deploy.server.debug.log_redaction import redact
from frontend.access import audit
from journal import system
from journal.allowances import Allowances

SOCKET_NAME = "log.sock"
FOLDER_NAME = "log"
FILE_BYTES_MAX = 8 << 20
"""The size at which the current file replaces the previous one."""
RECORD_CHARACTERS_MAX = 8000
PACKET_BYTES_MAX = 64 << 10
NODE_BYTES_PER_SECOND = 2 * logs.BYTES_PER_SECOND
"""Each node's limit, which it may save up for `logs.BURST_SECONDS`. One logger of a sound node stays below it."""
PACKET_COST_BYTES = 32
"""What each packet counts in addition to its size."""
DROPPED_PACKETS_MAX = 1000
"""How many queued packets are dropped at the end of a node's pause. The kernel queues fewer by default."""
ACCEPT_RETRY_SECONDS = 1.0
STOP_SECONDS_MAX = 2.0
_CURRENT, _PREVIOUS = "current", "previous"


class Entry(msgspec.Struct, array_like=True, frozen=True):
    """One record: its Unix time in seconds, its level as in `logging`, and its logger, message and traceback."""

    at: float
    level: int
    text: str

    def line(self, host: str = "") -> str:
        """Return the record as the text log has it, with its time in UTC, and with the name of its host if given."""
        time = datetime.fromtimestamp(self.at, UTC).isoformat(" ", "milliseconds").removesuffix("+00:00")
        return " ".join(filter(None, [time, host, logging.getLevelName(self.level), self.text]))

    def redacted(self) -> Entry:
        """Return the record without statements, quoted values and the messages of exceptions."""
        return Entry(self.at, self.level, "\n".join(redact(self.text.split("\n"))))


class Sender:
    """Sends the records of this process to the service in a directory. Raises OSError if that keeps no copy.

    Args:
        prefix: Precedes each message, and names the cluster of a node. Only a sender with one has a limited rate.
        redacts: Omit user data, which an encrypted cluster must not leave on the disk.
    """

    def __init__(self, directory: Path, prefix: str = "", *, redacts: bool = False) -> None:
        self._formatter = logs.TextFormatter(f"%(name)s: {prefix}%(message)s")
        self._redacts = redacts
        self._pid = os.getpid()
        self._lost_count = 0
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.socket.setblocking(False)
        with system.short_path(directory / SOCKET_NAME) as path:
            self.socket.connect(path)
        self.socket.send(msgspec.json.encode(prefix))

    def __call__(self, record: logging.LogRecord) -> None:
        """Send a record, or count it as lost. The audit log has a store of its own, and would displace all else."""
        is_forked_worker = os.getpid() != self._pid  # It has closed the socket, whose number another file may have.
        if is_forked_worker or record.name == audit.logger.name:
            return

        entry = Entry(record.created, record.levelno, self._formatter.format(record))
        text = (entry.redacted() if self._redacts else entry).text
        text = text[:RECORD_CHARACTERS_MAX].encode(errors="replace").decode()
        try:
            if self._lost_count:
                self.socket.send(_loss(record.created, self._lost_count))
                self._lost_count = 0
            self.socket.send(msgspec.json.encode(Entry(record.created, record.levelno, text)))
        except OSError:
            self._lost_count += 1


@contextlib.contextmanager
def keep(directory: Path) -> Iterator[None]:
    """Keep a copy of the records of this process and of other senders, and of an error that ends the block.

    This starts a thread. The caller must hold the lock on the directory. Raises OSError.
    """
    (directory / SOCKET_NAME).unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        with system.short_path(directory / SOCKET_NAME) as path:
            listener.bind(path)
        listener.listen(socket.SOMAXCONN)
        sender = Sender(directory)
        stopping = threading.Event()
        writer = threading.Thread(
            target=_write, args=(_receive(listener, stopping), directory / FOLDER_NAME), daemon=True
        )
        writer.start()
        logs.set_copy(sender)
        try:
            yield
        except Exception as error:
            # The command prints the error itself, so only the copy needs a record.
            message = f"the service has failed: {error}"
            sender(logging.makeLogRecord({"name": __name__, "levelno": logging.CRITICAL, "msg": message}))
            raise
        finally:
            # The end of this process's connection wakes the thread, which then writes what is queued.
            logs.set_copy(None)
            stopping.set()
            sender.socket.close()
            writer.join(STOP_SECONDS_MAX)
            (directory / SOCKET_NAME).unlink(missing_ok=True)


def read(directory: Path, since: float, level_min: int, count_max: int, bytes_max: int) -> list[Entry]:
    """Return the newest records from a Unix time on, oldest first, within a count and a size. Raise OSError."""
    found = deque[Entry](maxlen=count_max)
    for name in (_PREVIOUS, _CURRENT):
        with contextlib.suppress(FileNotFoundError), (directory / FOLDER_NAME / name).open("rb") as file:
            # A crash or a full disk may have cut a line short.
            entries = filter(None, map(_decode, file))
            found.extend(each for each in entries if each.at >= since and each.level >= level_min)

    excess_bytes = sum(len(each.text.encode()) for each in found) - bytes_max
    while excess_bytes > 0:
        excess_bytes -= len(found.popleft().text.encode())
    return list(found)


@dataclass(eq=False)
class _Connection:
    """The service's end of a `Sender`. Its first packet is the prefix."""

    socket: socket.socket
    prefix: str | None = None


def _receive(listener: socket.socket, stopping: threading.Event) -> Iterator[bytes]:
    """Yield the senders' packets in turns, until `stopping` is set and none is queued. Then close the connections."""
    allowances = Allowances(logs.BURST_SECONDS)
    paused = deque[tuple[float, _Connection]]()  # each with the monotonic end of its pause, in that order
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        while True:
            is_stopping = stopping.is_set()
            while paused and paused[0][0] <= time.monotonic():
                _, connection = paused.popleft()
                yield from _drop_queued(connection)
                selector.register(connection.socket, selectors.EVENT_READ, connection)

            seconds = max(0.0, paused[0][0] - time.monotonic()) if paused else None
            if not (ready := selector.select(0 if is_stopping else seconds)) and is_stopping:
                break
            for key, _ in ready:
                if (connection := key.data) is None:
                    _accept(listener, selector, stopping)
                elif connection.prefix and allowances.is_exhausted(connection):
                    selector.unregister(connection.socket)
                    paused.append((time.monotonic() + logs.PAUSE_SECONDS, connection))
                elif not (packet := connection.socket.recv(PACKET_BYTES_MAX)):
                    selector.unregister(connection.socket)
                    connection.socket.close()
                elif connection.prefix is None:
                    connection.prefix = packet.decode(errors="replace").strip('"')
                else:
                    allowances.charge(connection, len(packet) + PACKET_COST_BYTES, NODE_BYTES_PER_SECOND)
                    yield packet

        for _, connection in paused:
            yield from _drop_queued(connection)
            connection.socket.close()
        for connection in filter(None, [key.data for key in selector.get_map().values()]):
            connection.socket.close()


def _accept(listener: socket.socket, selector: selectors.BaseSelector, stopping: threading.Event) -> None:
    try:
        accepted = listener.accept()[0]
    except OSError:  # The process has no free descriptor. The connection stays queued.
        stopping.wait(ACCEPT_RETRY_SECONDS)
    else:
        selector.register(accepted, selectors.EVENT_READ, _Connection(accepted))


def _drop_queued(connection: _Connection) -> Iterator[bytes]:
    """Drop what a node has sent during its pause, and yield a notice. The node counts what it could not send."""
    count = 0
    with contextlib.suppress(BlockingIOError):  # The queue is empty.
        while count < DROPPED_PACKETS_MAX and connection.socket.recv(1, socket.MSG_DONTWAIT):
            count += 1
    if count:
        reason = f"dropped {count} record(s), because the node has exceeded {NODE_BYTES_PER_SECOND} bytes per second"
        yield msgspec.json.encode(Entry(time.time(), logging.WARNING, f"{__name__}: {connection.prefix}{reason}"))


def _write(packets: Iterator[bytes], folder: Path) -> None:
    """Append each valid packet to the current file. A tenant may have taken over its sender."""
    lost_count = 0
    for entry in filter(None, map(_decode, packets)):
        lines = msgspec.json.encode(entry) + b"\n"
        if lost_count:  # The first line break ends whatever part of a line has reached the file.
            lines = b"\n" + _loss(entry.at, lost_count) + b"\n" + lines
        try:
            _append(folder, lines)
            lost_count = 0
        except OSError:
            lost_count += 1


def _append(folder: Path, lines: bytes) -> None:
    folder.mkdir(0o700, exist_ok=True)
    with (folder / _CURRENT).open("ab") as file:
        file.write(lines)
        is_full = file.tell() >= FILE_BYTES_MAX
    if is_full:
        (folder / _CURRENT).replace(folder / _PREVIOUS)


def _decode(line: bytes) -> Entry | None:
    """Return the record in a line, or None if it is invalid, or could disturb the terminal that shows it."""
    try:
        entry = msgspec.json.decode(line, type=Entry)
    except ValueError:
        return None
    is_in_range = 0 <= entry.at < 2**34 and logging.NOTSET <= entry.level <= logging.CRITICAL
    is_valid = is_in_range and logs.is_escaped(entry.text.replace("\n", ""))
    return entry if is_valid else None


def _loss(at: float, count: int) -> bytes:
    text = f"{__name__}: this copy of the log lacks {count} record(s); standard error has them"
    return msgspec.json.encode(Entry(at, logging.WARNING, text))
