"""Provides the function tests' connection to the reference PostgreSQL.

Statements are never prepared, so that a cached plan cannot hide a changed setting.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from tests.oracle import Oracle


@pytest.fixture(scope="module")
def connection(oracle: Oracle) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(oracle.dsn, autocommit=True, prepare_threshold=None) as connection:
        yield connection
