"""The test oracle: a real PostgreSQL 16, whose behavior is the specification, and its client programs."""

from __future__ import annotations

import subprocess
from functools import cache

from frontend.settings.settings import SERVER_VERSION, SERVER_VERSION_NUM
from loadtest.postgresql import PostgresServer as Oracle
from loadtest.postgresql import client

__all__ = ["Oracle", "client", "in_our_release"]


@cache
def _release() -> tuple[bytes, bytes]:
    """Return the oracle's version in both forms, such as 16.15 and 160015."""
    said = subprocess.run([client("psql"), "--version"], capture_output=True, text=True, check=True).stdout
    major, minor = said.split()[2].split(".")
    return f"{major}.{minor}".encode(), f"{major}{int(minor):04}".encode()


def in_our_release(data: bytes) -> bytes:
    """Return server output with the oracle's version replaced by the minor release that Boreal reports.

    The oracle's minor release changes whenever its wheel is updated.
    """
    version, number = _release()
    return data.replace(version, SERVER_VERSION.encode()).replace(number, SERVER_VERSION_NUM.encode())
