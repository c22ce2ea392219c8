"""A node whose main process sends every PostgreSQL connection to a worker, if one is serving.

`python -m tests.local_gateway_sessions start …` is `boreal start …`. A test with one session would otherwise run in the
main process only.
"""

from __future__ import annotations

import sys

from deploy.server.node.local_gateway_supervisor import LocalGateways
from deploy.tools.cli.main import main

if __name__ == "__main__":
    LocalGateways._own_load = lambda self: sys.maxsize  # type: ignore[method-assign]
    main()
