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
    data = existing = order["data_directory"]
    while not os.path.isdir(existing):
        existing = os.path.dirname(existing)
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
        "synchronization_ms": _synchronization_ms(existing),
        "time": time.time(),
        "clock_is_synchronized": _output("timedatectl", "show", "--property=NTPSynchronized", "--value") == "yes",
        "is_active": is_active,
        "has_data": os.path.exists(os.path.join(data, "clusters")),
        "can_encrypt": _can_encrypt(existing),
        "release": os.path.basename(_link(order["current"])),
        "releases": os.listdir(order["releases"]) if os.path.isdir(order["releases"]) else [],
        "files": {path: _text(path) for path in order["files"]},
        "taken": {} if is_active else {f"{host}:{port}": _taken(host, port) for host, port in order["listens"]},
    }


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
    """Return the median fsync latency of a 4 kB write."""
    taken = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(SYNCHRONIZATIONS):
            file.write(b"x" * 4096)
            file.flush()
            began = time.perf_counter()
            os.fdatasync(file.fileno())
            taken.append(time.perf_counter() - began)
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
    except FileNotFoundError:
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
