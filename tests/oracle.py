"""The test oracle: a real PostgreSQL 16, whose behavior is the specification, and its client programs."""

from __future__ import annotations

import os
import subprocess
from functools import cache
from pathlib import Path

import pytest

from frontend.settings.settings import SERVER_VERSION, SERVER_VERSION_NUM
from loadtest.postgresql import PostgresServer as Oracle
from loadtest.postgresql import client

__all__ = ["Oracle", "client", "icu_oracle", "in_our_release", "needs_icu", "oracle_with_extensions"]

_WITH_ICU = (
    [Path(os.environ["ICU_POSTGRESQL"])]
    if "ICU_POSTGRESQL" in os.environ
    else sorted(Path("/usr/lib/postgresql").glob("*"))
)

needs_icu = pytest.mark.skipif(not _WITH_ICU, reason="needs Debian's PostgreSQL, or ICU_POSTGRESQL=its directory")


def icu_oracle() -> Oracle:
    """Return a PostgreSQL with the ICU locale en-US. The wheel's has no ICU, so this is the system's."""
    return Oracle(installed=_WITH_ICU[-1], icu_locale="en-US")


def oracle_with_extensions() -> Oracle:
    """Return the system's PostgreSQL with the locale C. Unlike the wheel's, it has the contrib extensions."""
    return Oracle(installed=_WITH_ICU[-1])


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
