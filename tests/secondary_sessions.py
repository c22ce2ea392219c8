"""A node whose main process sends every PostgreSQL connection to a worker, if one is serving.

`python -m tests.secondary_sessions start …` is `boreal start …`. A test with one session would otherwise run in the
main process only.
"""

from __future__ import annotations

import sys

from deploy.server.node.secondary_supervisor import SecondaryProcesses
from deploy.tools.cli.main import main

if __name__ == "__main__":
    SecondaryProcesses._own_load = lambda self: sys.maxsize  # type: ignore[method-assign]
    main()
