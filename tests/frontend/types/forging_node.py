"""Run a node with a planted fault: a function named `forge` returns its first argument, whatever its result type."""

from __future__ import annotations

import runpy
from typing import Any
from unittest.mock import patch

from frontend.sql.routines.bodies import compile_routine


def _compile(context: Any, routine: Any, site: Any, scope: int) -> Any:
    if routine.name == "forge":
        return lambda session, context, arguments: arguments[0]
    return compile_routine(context, routine, site, scope)


if __name__ == "__main__":
    with patch("frontend.sql.routines.bodies.compile_routine", _compile):
        runpy.run_module("deploy.cli", run_name="__main__")
