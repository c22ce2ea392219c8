"""The outer layer of the helper programs that read one order from standard input. A simulation skips it."""

from __future__ import annotations

import io
import os
import sys
import threading
from collections.abc import Callable, Sequence
from typing import TextIO

from deploy.server.confinement import enter_from_environment


def run_as_process(
    main: Callable[[Sequence[str], TextIO, TextIO], int], prepare: Callable[[str], None] = lambda _: None
) -> None:
    """Confine this process, and call the `main` of a `machine.Program`. Exit when standard input closes.

    Args:
        prepare: Gets the order before `main` does, to change settings of the whole process.
    """

    def exit_with_service() -> None:
        os.read(sys.stdin.fileno(), 1)
        os._exit(1)  # noqa: TID251

    enter_from_environment()
    line = sys.stdin.buffer.readline().decode()
    threading.Thread(target=exit_with_service, daemon=True).start()  # noqa: TID251
    prepare(line)

    with open(sys.stdout.fileno(), "w", encoding="utf-8", errors="backslashreplace", closefd=False) as output:
        status = main((), io.StringIO(line), output)
    if status:
        os._exit(status)  # noqa: TID251 - an ordinary exit would wait for the threads of the abandoned work
