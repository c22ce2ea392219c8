"""A node that neither follows a request to track writers nor polls for it, if a session has the name `DEAF`.

`python -m tests.cluster.lost_tracking_requests start …` is `boreal start …`. A paused node would still find the request
in its socket, and could poll before its next writer by chance.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from deploy.tools.cli.main import main
from frontend.services.node_state import Services
from frontend.session.state import tracked_writers
from frontend.session.state.client import clients_of

DEAF = "misses requests"
_track_here = tracked_writers._track_here


def _track_unless_deaf(services: Services, database: int, done: Callable[[Any], object], *rest: Any) -> None:
    if any(client.settings.get("application_name") == DEAF for client in clients_of(services)):
        done(None)
    else:
        _track_here(services, database, done, *rest)


if __name__ == "__main__":
    vars(tracked_writers)["_track_here"] = _track_unless_deaf
    main()
