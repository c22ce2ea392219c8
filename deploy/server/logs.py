"""The node's log on standard error, formatted for people, for journald or for log processors.

text        2026-12-20 14:03:00,123 INFO deploy.server.node.server: …
journald    <6>deploy.server.node.server: …
json        {"time":"2026-12-20T14:03:00.123Z","level":"info","logger":"deploy.server.node.server","message":"…", …}

journald adds the time itself and reads the level from the prefix, so `journalctl -p warning` finds problems. The JSON
format has one object per line.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Literal

import msgspec

LogFormat = Literal["text", "json"]

_PRIORITIES = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6), (0, 7))
"""(minimum logging level, syslog priority) pairs."""

logger = logging.getLogger("boreal")


def goes_to_journal(environment: Mapping[str, str], descriptor: int) -> bool:
    """Check whether `descriptor` is connected to journald, according to JOURNAL_STREAM (systemd.exec(5))."""
    status = os.fstat(descriptor)
    return environment.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


class JournalFormatter(logging.Formatter):
    """Prefixes each line formatted by `inner` with its syslog priority (sd-daemon(3))."""

    def __init__(self, inner: logging.Formatter) -> None:
        super().__init__()
        self._inner = inner

    def format(self, record: logging.LogRecord) -> str:
        priority = next(number for level, number in _PRIORITIES if record.levelno >= level)
        return "\n".join(f"<{priority}>{line}" for line in self._inner.format(record).split("\n"))


class JsonFormatter(logging.Formatter):
    """Formats each record as one line of JSON. Entries of the record's `facts` become top-level fields."""

    def __init__(self, **common: object) -> None:
        super().__init__()
        self._common = common

    def format(self, record: logging.LogRecord) -> str:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        found: dict[str, Any] = {
            "time": time.replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
            **self._common,
            **getattr(record, "facts", {}),
        }
        if record.exc_info:
            found["exception"] = self.formatException(record.exc_info)
        return msgspec.json.encode(found).decode()


def configure(level: str = "info", form: LogFormat = "text", *, audits: bool = False, **process: object) -> None:
    """Configure this process to log to standard error.

    `audits` enables the audit log. Every record has the fields of `process`, which tell apart the processes that share
    a log: `cluster` in `boreal serve`.
    """
    is_journal = goes_to_journal(os.environ, sys.stderr.fileno())
    formatter: logging.Formatter
    if form == "json":
        formatter = JsonFormatter(**process)
    else:
        text = "".join(["%(name)s: ", *(f"{name} {value}: " for name, value in process.items()), "%(message)s"])
        formatter = logging.Formatter(text if is_journal else f"%(asctime)s %(levelname)s {text}")
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JournalFormatter(formatter) if is_journal else formatter)
    logging.basicConfig(level=level.upper(), handlers=[handler])
    # Its debug records have whole requests and responses, with temporary credentials and plaintext data keys.
    logging.getLogger("botocore").setLevel(max(logging.INFO, logging.getLogger().level))
    audit = logging.getLogger("boreal.audit")
    audit.disabled = not audits
    audit.setLevel(logging.INFO)  # independent of the general log level
