"""Runs a command as a helper program of `boreal serve` (`deploy.control.machine.Program`).

The process has a low priority, and lives no longer than the service, whose process ID is its first argument.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Sequence
from typing import TextIO


def main(arguments: Sequence[str], input: TextIO, output: TextIO) -> int:
    """Run `check` or a `boreal` command, and return its exit status. `output` also gets its errors and its log."""
    try:
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            if arguments[0] == "check":
                from deploy.tools.cli.scheduled_check import check

                check(arguments[1:])
            else:
                from deploy.tools.cli.main import main as boreal

                boreal(arguments)
    except SystemExit as end:  # Click ends every command like this.
        if isinstance(end.code, str):
            print(end.code, file=output)
            return 1
        return end.code or 0
    return 0


if __name__ == "__main__":
    from deploy.server.confinement import enter_from_environment
    from journal.system.linux import exit_with_parent

    enter_from_environment()
    exit_with_parent(int(sys.argv.pop(1)))
    os.nice(10)
    # Both streams lead to the service, but only standard error can encode any file name.
    sys.exit(main(sys.argv[1:], sys.stdin, sys.stderr))
