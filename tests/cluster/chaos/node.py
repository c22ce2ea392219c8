"""A node whose receivers use relays even in a small cluster, and that logs its first use of each of `SHORTCUTS`.

Unlike a metric, the log survives when the node is killed.
"""

from __future__ import annotations

import logging
from typing import Any

from deploy.tools.cli.main import main
from frontend.locks.messages import ASK
from journal.channel import Channel
from journal.remote import relays
from journal.remote.client import JournalClient

SHORTCUTS: dict[str, tuple[type, str, Any]] = {
    "asked for lock tokens": (Channel, "send", lambda self, kind, *_: kind is ASK),
    "relayed a barrier of a gateway": (JournalClient, "_serve_barrier", lambda self, *_: self._predicts),
}
"""The text to log: a method, and a test of the arguments of each call."""


def _log_first(text: str, owner: type, method: str, has_occurred: Any) -> None:
    original, is_logged = getattr(owner, method), False

    def logged(*arguments: Any) -> Any:
        nonlocal is_logged
        if not is_logged and (is_logged := has_occurred(*arguments)):
            logging.getLogger("boreal").info(text)
        return original(*arguments)

    setattr(owner, method, logged)


if __name__ == "__main__":
    relays.FANOUT, relays.DIRECT_SECONDS = 1, 1.0
    for text, shortcut in SHORTCUTS.items():
        _log_first(text, *shortcut)
    main()
