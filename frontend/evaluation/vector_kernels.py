"""NumKong's SIMD sums over vectors, from the extra `vectors`. This module is not preemptible."""

from __future__ import annotations

import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any


@cache
def vector_kernels() -> Any:
    """Return the module `numkong`, or None if it is not installed or would misread little-endian values."""
    if sys.byteorder != "little" or find_spec("numkong") is None:
        return None
    if "numpy" in sys.modules:
        return import_module("numkong")
    # NumKong imports NumPy if it can. That would block the event loop for 70 ms, and start threads in a process that
    # forks.
    modules: dict[str, Any] = sys.modules
    modules["numpy"] = None
    try:
        return import_module("numkong")
    finally:
        del modules["numpy"]
