"""Gathers facts about a host. This file is sent to the host and run by its Python, so it imports nothing from Boreal.

    python3 probe.py REQUEST       REQUEST and the output are JSON

`gather_facts` describes the host. `check_connectivity` listens on the host's future fleet port and tries to connect to
the other hosts, which reveals obstacles such as firewalls before anything is installed.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import json
import os
import platform
import re
import shutil
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from typing import Any

CONNECTIVITY_CHECK_SECONDS = 4.0
SYNCHRONIZATIONS = 15


def gather_facts(order: dict[str, Any]) -> dict[str, Any]:
    """Return this host's software versions, resources, clock and Boreal installation state, by name.

    The keys are the fields of `deploy.hosts.checks.Facts`. `order` says what to inspect, such as the data directory.
    """
    data = order["data_directory"]
    existing, releases = _nearest_directory(data), _nearest_directory(order["releases"])
    disk = _disk(order)
    is_active = _output("systemctl", "is-active", order["unit"]) in ("active", "activating", "reloading")
    return {
        "python": platform.python_version(),
        "interpreters": [f"3.{minor}" for minor in range(11, 20) if os.path.exists(f"/usr/bin/python3.{minor}")],
        "machine": platform.machine(),
        "libc": platform.libc_ver()[1],
        "has_systemd": os.path.isdir("/run/systemd/system"),
        "has_cpp_library": _loads("libstdc++.so.6"),
        "has_ca_certificates": _has_ca_certificates(),
        "memory_bytes": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        "disk_free_bytes": shutil.disk_usage(existing).free,
        "synchronization_ms": 0.0 if disk["write_error"] else _synchronization_ms(existing),
        "disk": disk,
        "releases_free_bytes": shutil.disk_usage(releases).free,
        "releases_error": _write_error(releases) or _execution_error(releases),
        "clock_is_synchronized": _output("timedatectl", "show", "--property=NTPSynchronized", "--value") == "yes",
        "is_active": is_active,
        "has_data": os.path.exists(os.path.join(data, "clusters")),
        "can_encrypt": _can_encrypt(existing),
        "release": os.path.basename(_link(order["current"])),
        "releases": os.listdir(order["releases"]) if os.path.isdir(order["releases"]) else [],
        "files": {path: _text(path.replace(order["service_directory"], data, 1)) for path in order["files"]},
        "taken": {} if is_active else {f"{host}:{port}": _taken(host, port) for host, port in order["listens"]},
    }


def _disk(order: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of `deploy.hosts.disks.Disk`."""
    data = os.path.realpath(order["data_directory"])
    mounted = [_unescape(line.split()[4]) for line in _text("/proc/self/mountinfo").splitlines()]
    entries = [line.split() for line in _text("/etc/fstab").splitlines() if not line.lstrip().startswith("#")]
    listed = [os.path.realpath(_unescape(each[1])) for each in entries if each[1:] and each[1].startswith("/")]

    def contains_data(place: str) -> bool:
        return os.path.commonpath([place, data]) == place

    bound = re.search(r"^What=(.+)$", _text(order["mount_file"]), re.MULTILINE)
    former = bound.group(1) if bound else order["service_directory"]
    has_moved = os.path.realpath(former) != data and os.path.exists(os.path.join(former, order["key_name"]))

    # The inventory may have dropped a data_directory that is still bound to the default one.
    own = [place for place in mounted if not (bound and place == order["service_directory"])]
    return {
        "mount_point": max(filter(contains_data, own), key=len, default="/"),
        "mounted": mounted,
        "unmounted": [place for place in listed if contains_data(place) and place not in mounted],
        "write_error": _write_error(_nearest_directory(data)),
        "names": sorted(os.listdir(data))[:1000] if os.path.isdir(data) else [],
        "former_directory": former if has_moved else "",
    }


def _unescape(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found.group(1), 8)), path)


def _nearest_directory(path: str) -> str:
    """Return the path or its nearest ancestor that exists."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return path


def _write_error(directory: str) -> str:
    """Return why no file can be created in a directory, or "". A full disk is a fact of its own."""
    try:
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        return "" if error.errno == errno.ENOSPC else error.strerror or str(error)
    return ""


def _execution_error(directory: str) -> str:
    return "its file system is mounted with noexec" if os.statvfs(directory).f_flag & os.ST_NOEXEC else ""


def check_connectivity(order: dict[str, Any]) -> dict[str, str]:
    """Connect to the other hosts' fleet ports and return the error for each unreachable host, by name.

    `order["others"]` maps host names to (host, port). If `order["own"]` is set, listen at that address meanwhile, so
    that the other hosts can run the same check.
    """
    deadline = time.monotonic() + CONNECTIVITY_CHECK_SECONDS
    listener = None
    if order["own"]:
        listener = socket.create_server(tuple(order["own"]))
        threading.Thread(target=_accept, args=(listener,), daemon=True).start()
    unreached: dict[str, str] = {}
    for name, address in order["others"].items():
        while True:
            try:
                socket.create_connection(tuple(address), 1.0).close()
                unreached.pop(name, None)
                break
            except OSError as error:
                unreached[name] = error.strerror or str(error)
                if time.monotonic() > deadline:
                    break
                time.sleep(0.1)
    if listener is not None:  # keep listening: the other hosts may connect later
        time.sleep(max(0.0, deadline - time.monotonic()))
    return unreached


def _accept(listener: socket.socket) -> None:
    while True:
        listener.accept()[0].close()


def _output(*command: str) -> str:
    try:
        return (
            subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=False)
            .stdout.decode()
            .strip()
        )
    except OSError:
        return ""


def _has_ca_certificates() -> bool:
    paths = ssl.get_default_verify_paths()
    return paths.cafile is not None or bool(paths.capath and os.listdir(paths.capath))


def _loads(library: str) -> bool:
    try:
        ctypes.CDLL(library)
    except OSError:
        return False
    return True


def _synchronization_ms(directory: str) -> float:
    """Return the median fsync latency of a 4 kB write, or 0 on a full disk."""
    taken = []
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            for _ in range(SYNCHRONIZATIONS):
                file.write(b"x" * 4096)
                began = time.perf_counter()
                os.fdatasync(file.fileno())
                taken.append(time.perf_counter() - began)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return 0.0
    return round(1000 * statistics.median(taken), 2)


def _can_encrypt(directory: str) -> bool:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.ioctl(descriptor, 0xC0096616, bytearray((24).to_bytes(8, sys.byteorder) + bytes(24)))  # get the policy
    except OSError as error:
        return error.errno == errno.ENODATA
    finally:
        os.close(descriptor)
    return False  # it is already encrypted by other means


def _link(path: str) -> str:
    return os.readlink(path) if os.path.islink(path) else ""


def _text(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except (FileNotFoundError, NotADirectoryError):
        return ""


def _taken(host: str, port: int) -> str:
    """Return the error from listening on this address, or "" if it is available."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        return error.strerror or str(error)
    return ""


if __name__ == "__main__":
    asked = json.loads(sys.argv[1])
    print(json.dumps(gather_facts(asked) if "listens" in asked else check_connectivity(asked)))
