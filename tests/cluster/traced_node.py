"""A node that records the functions it calls: `python -m tests.cluster.traced_node start …`.

SIGUSR1 starts tracing and the next SIGUSR1 stops it. Each signal appends one JSON line to the file named by TEST_ROUTE.
Starting writes an empty list. Stopping writes the Boreal functions in call order, each as [file, qualified name].
"""

from __future__ import annotations

import json
import os
import signal
import sys
from pathlib import Path
from types import FrameType
from typing import Any

from deploy.tools.cli import main

_ROOT = str(Path(main.__file__).resolve().parents[3]) + os.sep
_PACKAGES = tuple(_ROOT + package + os.sep for package in ("journal", "storage", "frontend", "deploy"))

_calls: list[tuple[str, str]] = []
_is_tracing = False


def _note(frame: FrameType, event: str, _: Any) -> None:
    code = frame.f_code
    if event == "call" and code.co_filename.startswith(_PACKAGES):
        _calls.append((code.co_filename.removeprefix(_ROOT), code.co_qualname))


def _toggle_tracing(*_: object) -> None:
    global _is_tracing
    _is_tracing = not _is_tracing
    if not _is_tracing:
        sys.setprofile(None)
    with Path(os.environ["TEST_ROUTE"]).open("a") as file:
        file.write(json.dumps(_calls) + "\n")
    _calls.clear()
    if _is_tracing:
        sys.setprofile(_note)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, _toggle_tracing)
    main.main()
