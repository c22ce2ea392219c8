"""Makes Python on Linux resemble Python on macOS, in every process that has this folder on its PYTHONPATH.

It removes the names that only Linux has, hides /proc and /sys, and adds F_FULLFSYNC, TCP_KEEPALIVE and getpeereid.
psutil still sees /proc, in place of the calls that it makes on macOS.
"""

import builtins
import ctypes
import errno
import fcntl
import io
import os
import re
import socket
import struct
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

LINUX_NAMES = {
    "os": r"fdatasync|posix_fa\w+|POSIX_FADV_\w+|SEEK_DATA|SEEK_HOLE|O_PATH|O_TMPFILE|O_DIRECT|O_NOATIME|\w+xattr|pipe2"
    r"|(event|mem|pid|timer)fd\w*|[EMT]FD_\w+|RWF_\w+|sched_[gs]et\w+|splice|copy_file_range|getrandom|waitid|unshare",
    "socket": r"SO_PEERCRED|SO_PASSCRED|SOCK_(SEQPACKET|CLOEXEC|NONBLOCK)|TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK)",
    "select": r"epoll|EPOLL\w+|POLLRDHUP",
    "time": r"pthread_getcpuclockid|CLOCK_BOOTTIME|CLOCK_TAI",
    "signal": r"pidfd_send_signal|sigtimedwait|sigwaitinfo|SIGRTM\w+",
    "resource": r"prlimit|RLIMIT_AS|RUSAGE_THREAD",
    "errno": r"ENOKEY|EKEY\w+",
}
"""For each module, the names that macOS lacks, or has with a different behavior."""
LINUX_FUNCTIONS = r"prctl|syscall|adjtimex|memfd_create|timerfd_\w+|malloc_trim|mallopt|renameat2|fallocate"


def _without_proc(call: Callable[..., Any]) -> Callable[..., Any]:
    def checked(*arguments: Any, **options: Any) -> Any:
        is_hidden = arguments and re.match(r"/(proc|sys)(/|$)", str(arguments[0]))
        if is_hidden and not _is_in_psutil():
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
        return call(*arguments, **options)

    return staticmethod(checked)  # like a built-in function, it must not become a method when a class stores it


def _is_in_psutil() -> bool:
    frame = sys._getframe()
    while frame and frame.f_globals.get("__package__") != "psutil":
        frame = frame.f_back
    return frame is not None


def _install() -> None:
    peer_credentials, find_function, control = socket.SO_PEERCRED, ctypes.CDLL.__getitem__, fcntl.fcntl

    def getpeereid(descriptor: int, user: Any, group: Any) -> int:
        with socket.socket(fileno=os.dup(descriptor)) as connected:
            credentials = connected.getsockopt(socket.SOL_SOCKET, peer_credentials, 12)
        _, user._obj.value, group._obj.value = struct.unpack("3I", credentials)
        return 0

    def find_portable_function(library: ctypes.CDLL, name: str) -> Any:
        if re.fullmatch(LINUX_FUNCTIONS, name):
            raise AttributeError(name)
        return getpeereid if name == "getpeereid" else find_function(library, name)

    ctypes.CDLL.__getitem__ = find_portable_function
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    fcntl.F_FULLFSYNC = 51
    fcntl.fcntl = lambda file, *request: os.fsync(file) if request == (fcntl.F_FULLFSYNC,) else control(file, *request)
    for module_name, pattern in LINUX_NAMES.items():
        module = import_module(module_name)
        for name in filter(re.compile(pattern).fullmatch, dir(module)):
            delattr(module, name)
        if hasattr(module, "__all__"):
            module.__all__ = [name for name in module.__all__ if hasattr(module, name)]
    os.process_cpu_count = os.cpu_count  # as `os` defines it where there is no sched_getaffinity
    assert "selectors" not in sys.modules, "it has chosen epoll"
    builtins.open = io.open = _without_proc(io.open)
    for name in ("open", "stat", "listdir", "scandir", "readlink"):
        setattr(os, name, _without_proc(getattr(os, name)))


if __name__ == "sitecustomize":
    _install()
