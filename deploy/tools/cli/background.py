"""Runs a command for `boreal serve`, whose process ID is the first argument, at low priority and no longer than it."""

from __future__ import annotations

import os
import sys

if __name__ == "__main__":
    from deploy.server.confinement import enter_from_environment
    from journal.system.linux import exit_with_parent

    enter_from_environment()
    exit_with_parent(int(sys.argv.pop(1)))
    os.nice(10)
    if sys.argv[1] == "check":
        from deploy.tools.cli.scheduled_check import check

        check(sys.argv[2:])
    else:
        from deploy.tools.cli.main import main

        main()
