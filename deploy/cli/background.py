"""Runs a command for `boreal serve`, whose process ID is the first argument, at low priority and no longer than it."""

from __future__ import annotations

import os
import sys

if __name__ == "__main__":
    from journal.system.linux import exit_with_parent

    exit_with_parent(int(sys.argv.pop(1)))
    os.nice(10)
    from deploy.cli.main import main

    main()
