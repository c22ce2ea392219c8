"""The programs' side of sockets: descriptors, and stand-ins for `socket.socket`, `selectors` and `select.poll`."""

from __future__ import annotations

import contextlib
import errno
import io
import math
import os
import select
import selectors
import socket
import stat
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import IO, Any, Self, cast

from tests.simulation.fleet.system.kernel import Process, kernel
from tests.simulation.fleet.system.network import Address, Endpoint, File, network

FIRST_DESCRIPTOR = 1 << 24
"""Simulated descriptors are above all real ones, and are never reused."""

_files: dict[int, tuple[File, Process]] = {}
_numbers = count(FIRST_DESCRIPTOR)
real_files: list[Callable[[int], File]] = []
"""The function that returns the stand-in of a real descriptor (`libpq`)."""


def open_descriptor(file: File, process: Process | None = None) -> int:
    """Return a new descriptor of a file in a process, by default the caller's."""
    process, number = process or kernel.current.process, next(_numbers)
    file.reference_count += 1
    _files[number] = file, process
    process.on_exit[number] = partial(close_descriptor, number)
    return number


def close_descriptor(number: int) -> None:
    """Close a descriptor, unless its process has ended."""
    if number in _files:
        file, process = _files.pop(number)
        process.on_exit.pop(number, None)
        file.release()


def file_of(number: int) -> File:
    """Return the file of a descriptor. Raise OSError if it is closed."""
    if 0 <= number < FIRST_DESCRIPTOR:
        return real_files[0](number)
    if number not in _files:
        raise _error(errno.EBADF)
    return _files[number][0]


def endpoints_of(process: Process) -> list[Endpoint]:
    """Return the sockets that a process has open."""
    files = [_files[each][0] for each in process.on_exit if isinstance(each, int)]
    return [each for each in files if isinstance(each, Endpoint)]


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Socket:
    """A stream socket, with the methods of `socket.socket` that Boreal, asyncio and HTTP clients use."""

    proto = 0

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:
        self._number = -1
        self._timeout_seconds: float | None = None
        self._file_count, self._is_closed = 0, False
        if fileno is None:
            family = socket.AF_INET if family == -1 else family
            fileno = open_descriptor(Endpoint(kernel.current.process.computer, family))
        elif fileno < FIRST_DESCRIPTOR:
            real, fileno = fileno, open_descriptor(vars(file_of(fileno))["endpoint"])
            os.close(real)
        endpoint = file_of(fileno)
        assert isinstance(endpoint, Endpoint)
        self.endpoint, self._number = endpoint, fileno
        self.family, self.type = socket.AddressFamily(endpoint.family), socket.SOCK_STREAM

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        close_descriptor(self._number)

    # ---- the descriptor ---------------------------------------------------------------------------------------------

    def fileno(self) -> int:
        return self._number

    def close(self) -> None:
        self._is_closed = True
        if not self._file_count:
            close_descriptor(self.detach())

    def detach(self) -> int:
        number, self._number = self._number, -1
        return number

    def dup(self) -> Socket:
        copy = Socket(fileno=open_descriptor(file_of(self._number)))
        copy.settimeout(self._timeout_seconds)
        return copy

    def makefile(self, mode: str = "r", buffering: int | None = None) -> IO[Any]:
        self._file_count += 1
        raw = socket.SocketIO(cast(Any, self), "rb" if "r" in mode else "wb")
        file: Any = io.BufferedReader(raw) if "r" in mode else io.BufferedWriter(raw)
        return cast(IO[bytes], file) if "b" in mode else io.TextIOWrapper(file)

    def _decref_socketios(self) -> None:
        self._file_count -= 1
        if self._is_closed:
            self.close()

    def setblocking(self, is_blocking: bool) -> None:
        self.settimeout(None if is_blocking else 0.0)

    def getblocking(self) -> bool:
        return self._timeout_seconds != 0

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_seconds = seconds

    def gettimeout(self) -> float | None:
        return self._timeout_seconds

    def setsockopt(self, level: int, option: int, value: object) -> None:
        file_of(self._number)
        self.endpoint.options[level, option] = value
        self.endpoint.notify()

    def getsockopt(self, level: int, option: int, bytes_max: int = 0) -> Any:
        if (level, option) == (socket.SOL_SOCKET, socket.SO_PEERCRED):
            return struct.pack("3i", 0, os.getuid(), os.getgid())
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self.endpoint.error
        return self.endpoint.options.get((level, option), 0)

    def getsockname(self) -> Address:
        return self.endpoint.address

    def getpeername(self) -> Address:
        if self.endpoint.peer is None or self.endpoint.error:
            raise _error(errno.ENOTCONN)
        return self.endpoint.peer.address

    # ---- connections ------------------------------------------------------------------------------------------------

    def bind(self, address: Any) -> None:
        if self.family == socket.AF_UNIX:
            self.endpoint.address = os.path.realpath(address)
            os.mknod(address, stat.S_IFSOCK | 0o600)
        else:
            self.endpoint.address = address[0], address[1] or network.free_port()

    def listen(self, backlog: int = 0) -> None:
        network.listen(self.endpoint)

    def accept(self) -> tuple[Socket, Address]:
        self._wait_for(select.POLLIN)
        assert self.endpoint.backlog
        accepted = self.endpoint.backlog.popleft()
        assert accepted.peer is not None
        return Socket(fileno=open_descriptor(accepted)), accepted.peer.address

    def connect(self, address: Any) -> None:
        if self.family == socket.AF_UNIX:
            network.connect(self.endpoint, str(Path(address).resolve(strict=True)))
        else:
            network.connect(self.endpoint, (network.resolve(address[0])[0], address[1]))
        self._wait_for(select.POLLOUT)
        if self.endpoint.error:
            raise _error(self.endpoint.error)

    def connect_ex(self, address: Any) -> int:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def shutdown(self, how: int) -> None:
        file_of(self._number)
        if self.endpoint.backlog is not None:  # As in Linux, this frees the port.
            network.forget_listener(self.endpoint)
            return
        self.getpeername()
        if how != socket.SHUT_RD:
            self.endpoint.end_output()
        if how != socket.SHUT_WR:
            self.endpoint.has_ended_input = True
            self.endpoint.notify()

    # ---- data -------------------------------------------------------------------------------------------------------

    def recv(self, bytes_max: int, flags: int = 0) -> bytes:
        endpoint = self.endpoint
        if not endpoint.inbox or self._number < 0:
            self._wait_for(select.POLLIN)
        if endpoint.error and not endpoint.inbox and not endpoint.has_ended_input:
            raise _error(endpoint.error)
        return bytes(endpoint.inbox[:bytes_max]) if flags & socket.MSG_PEEK else endpoint.take(bytes_max)

    def recv_into(self, buffer: Any, bytes_max: int = 0) -> int:
        data = self.recv(bytes_max or len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def send(self, data: Any, flags: int = 0) -> int:
        endpoint = self.endpoint
        if not endpoint.has_ended_output:
            self._wait_for(select.POLLOUT)
        if endpoint.error or endpoint.has_ended_output:
            raise _error(endpoint.error or errno.EPIPE)
        if taken := bytes(data[: endpoint.room_bytes]):
            endpoint.send(taken)
        return len(taken)

    def sendall(self, data: Any) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[self.send(rest) :]

    def sendmsg(self, buffers: Iterable[Any]) -> int:
        return self.send(b"".join(buffers))

    def _wait_for(self, event: int) -> None:
        endpoint = file_of(self._number)
        if not endpoint.events() & event:
            if self._timeout_seconds == 0:
                raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
            if not endpoint.changed.wait_until(lambda: endpoint.events() & event, self._timeout_seconds):
                raise TimeoutError("timed out")


def socket_pair(*_: object) -> tuple[Socket, Socket]:
    """Do what `socket.socketpair` does."""
    one, other = Socket(socket.AF_UNIX), Socket(socket.AF_UNIX)
    one.endpoint.pair_with(other.endpoint)
    return one, other


def send_fds(sender: Socket, buffers: Sequence[bytes], descriptors: Sequence[int]) -> int:
    """Do what `socket.send_fds` does."""
    receiver, files = sender.endpoint.peer, list(map(file_of, descriptors))
    assert receiver is not None
    offset = receiver.read_bytes + len(receiver.inbox)
    sent_bytes = sender.sendmsg(buffers)
    for file in files:
        file.reference_count += 1
        receiver.attached.append((offset, file))
    return sent_bytes


def recv_fds(receiver: Socket, bytes_max: int, count_max: int) -> tuple[bytes, list[int], int, None]:
    """Do what `socket.recv_fds` does."""
    data, endpoint, descriptors = receiver.recv(bytes_max), receiver.endpoint, list[int]()
    while endpoint.attached and endpoint.attached[0][0] < endpoint.read_bytes:
        _, file = endpoint.attached.popleft()
        if len(descriptors) < count_max:
            descriptors.append(open_descriptor(file))
        file.release()
    return data, descriptors, 0, None


def address_info(host: str | None, port: Any, *_: object, **__: object) -> list[tuple[Any, ...]]:
    """Do what `socket.getaddrinfo` does."""
    addresses = network.resolve(host or "0.0.0.0")
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, int(port or 0))) for each in addresses]


class Poll(File):
    """A set of descriptors to wait for, like `select.poll`. It looks only at those that have changed, like epoll."""

    def __init__(self) -> None:
        super().__init__()
        self._wanted: dict[int, tuple[File, int]] = {}
        self._candidates: dict[int, None] = {}

    def register(self, descriptor: Any, events: int = select.POLLIN | select.POLLOUT) -> None:
        number = descriptor if isinstance(descriptor, int) else descriptor.fileno()
        self._wanted[number] = file_of(number), events | select.POLLERR

    modify = register

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        with self._watching():
            return self.wait(None if timeout_ms is None or timeout_ms < 0 else timeout_ms / 1000)

    @contextlib.contextmanager
    def _watching(self) -> Iterator[None]:
        for number in self._wanted:
            self.watch(number)
        try:
            yield
        finally:
            for number, (file, _) in self._wanted.items():
                del file.watchers[self, number]

    def watch(self, number: int) -> None:
        """Follow the changes of a registered descriptor."""

        def changed() -> None:
            self._candidates[number] = None
            self.notify()

        self._wanted[number][0].watchers[self, number] = changed
        self._candidates[number] = None

    def unregister(self, number: int) -> None:
        file, _ = self._wanted.pop(number)
        file.watchers.pop((self, number), None)
        self._candidates.pop(number, None)

    def close(self) -> None:
        for number in list(self._wanted):
            self.unregister(number)

    def events(self) -> int:
        return select.POLLIN if self.ready() else 0

    def ready(self) -> list[tuple[int, int]]:
        """Return each descriptor that has one of its events, with those."""
        found = []
        for number in list(self._candidates):
            file, wanted = self._wanted[number]
            if events := file.events() & wanted:
                found.append((number, events))
            else:
                del self._candidates[number]
        return found

    def wait(self, seconds_max: float | None) -> list[tuple[int, int]]:
        """Return `ready` as soon as it has something, or after a time."""
        self.changed.wait_until(self.ready, seconds_max)
        return self.ready()


class Selector(selectors._BaseSelectorImpl):
    """Takes the place of `selectors.DefaultSelector`. Each call of `select` takes at least one step of time."""

    def __init__(self) -> None:
        super().__init__()
        self._poll = Poll()
        self._number = open_descriptor(self._poll)
        self._keys: dict[int, selectors.SelectorKey] = vars(self)["_fd_to_key"]
        self._poll.watchers[self] = self._wake
        self._waiting: Any = None

    def fileno(self) -> int:
        return self._number

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = super().register(fileobj, events, data)
        is_reading, is_writing = bool(events & selectors.EVENT_READ), bool(events & selectors.EVENT_WRITE)
        self._poll.register(key.fd, select.POLLIN * is_reading | select.POLLOUT * is_writing)
        self._poll.watch(key.fd)
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        key = super().unregister(fileobj)
        self._poll.unregister(key.fd)
        return key

    def close(self) -> None:
        close_descriptor(self._number)
        super().close()

    def _wake(self) -> None:
        if self._waiting is not None:
            self._waiting.wake()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Hot path: every iteration of every event loop passes here."""
        self._waiting = thread = kernel.current
        deadline = math.inf if timeout is None else kernel.now + timeout + 1e-6
        if timeout == 0 or self._poll.ready():
            thread.wake()
            deadline = math.inf
        kernel.wait(deadline)
        self._waiting = None

        found = []
        for number, events in self._poll.ready():
            key = self._keys[number]
            is_readable, is_writable = bool(events & select.POLLIN), bool(events & select.POLLOUT)
            found.append((key, selectors.EVENT_READ * is_readable | selectors.EVENT_WRITE * is_writable))
        return found
