"""The node's log on standard error, formatted for people, for journald or for log processors.

text        2026-12-20 14:03:00,123 INFO deploy.server.node.server: …
journald    <6>deploy.server.node.server: …
json        {"time":"2026-12-20T14:03:00.123Z","level":"info","logger":"deploy.server.node.server","message":"…", …}

journald adds the time itself and reads the level from the prefix, so `journalctl -p warning` finds problems. The JSON
format has one object per line.

Any message may contain a client's text, so the formatters escape all of them, and the handler limits their rate. A call
site only names the payer: `extra={"address": …}` for a client that has not logged in.
"""

from __future__ import annotations

import logging
import os
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Literal, TextIO

import msgspec

from frontend.access import audit
from journal.allowances import PAYERS_MAX, Allowances
from journal.pending_connections import network_of

LogFormat = Literal["text", "json"]

_PRIORITIES = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6), (0, 7))
"""(minimum logging level, syslog priority) pairs."""

BYTES_PER_SECOND = 4 << 10
BURST_SECONDS = 60
"""A cluster may write `BYTES_PER_SECOND` to each logger of a shared log, and save up for this long."""
ADDRESS_BYTES_PER_SECOND = 512
"""The limit of one address whose clients have not logged in. All of them together have `BYTES_PER_SECOND`."""
PAUSE_SECONDS = 10
"""How long a payer's records are omitted at least, so that the notices about that are rare."""
_UNAUTHENTICATED = "clients that have not logged in"
_ESCAPES = {code: ascii(chr(code))[1:-1] for code in (*range(32), *range(127, 160), 0x2028, 0x2029)}

logger = logging.getLogger("boreal")


def goes_to_journal(environment: Mapping[str, str], descriptor: int) -> bool:
    """Check whether `descriptor` is connected to journald, according to JOURNAL_STREAM (systemd.exec(5))."""
    status = os.fstat(descriptor)
    return environment.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def is_escaped(text: str) -> bool:
    """Check whether a text has none of the characters that `TextFormatter` escapes."""
    return text.isprintable() or text == text.translate(_ESCAPES)


class TextFormatter(logging.Formatter):
    """Escapes control characters, so that a message is one line. Only the frames of a traceback follow it."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        return super().formatMessage(record).translate(_ESCAPES)

    def formatException(self, exc_info: Any) -> str:
        lines = []
        for part in traceback.format_exception(*exc_info):
            is_layout = part.startswith(("  ", "\n"))  # the others have the text of an exception
            lines += part[:-1].split("\n") if is_layout else [part.removesuffix("\n")]
        return "\n".join([line.translate(_ESCAPES) for line in lines])


class LimitedHandler(logging.StreamHandler[Any]):
    """Omits the records of a payer that has exhausted its allowance, and says so.

    A record with an `address` is paid for by that address. In a shared log, any other is paid for by the cluster that
    it names, or else by the process. Each logger has its own allowance, so slow statements do not displace errors.
    The audit log has none, because it makes its clients wait instead (`audit.BUDGET`).

    Args:
        process: The payer of this process's other records, or "" if those have no limit.

    Attributes:
        copy: Also receives each record that is written.
    """

    def __init__(self, stream: TextIO, process: str) -> None:
        super().__init__(stream)
        self.copy: Callable[[logging.LogRecord], None] | None = None
        self._process = process
        self._allowances = Allowances(BURST_SECONDS)
        self._omitted = Counter[tuple[str, str]]()

    def _payers(self, record: logging.LogRecord) -> list[tuple[str, int]]:
        """Return the payers of a record, each with its bytes per second."""
        if record.levelno <= logging.DEBUG:  # the operator has asked for everything
            return []
        if hasattr(record, "address"):
            address = f"address {network_of(record.address) or 'unknown'}"
            return [(address, ADDRESS_BYTES_PER_SECOND), (_UNAUTHENTICATED, BYTES_PER_SECOND)]
        if not self._process or record.name == audit.logger.name:
            return []
        cluster = getattr(record, "facts", {}).get("cluster")
        return [(f"cluster {cluster}" if cluster else self._process, BYTES_PER_SECOND)]

    def emit(self, record: logging.LogRecord) -> None:
        payers = [((name, record.name), rate) for name, rate in self._payers(record)]
        for payer, rate in payers:
            if self._allowances.is_exhausted(payer):
                if payer not in self._omitted:
                    self._allowances.charge(payer, PAUSE_SECONDS * rate, rate)
                    self._notify(record, f"omitting records of {payer[0]}, which exceed {rate} bytes per second")
                self._omitted[payer] += 1
                if len(self._omitted) > PAYERS_MAX:
                    del self._omitted[next(iter(self._omitted))]
                return

        for payer, _ in payers:
            if count := self._omitted.pop(payer, 0):
                self._notify(record, f"omitted {count} records of {payer[0]}")
        self._write(record)

    def _write(self, record: logging.LogRecord) -> None:
        super().emit(record)
        if self.copy is not None:
            try:
                self.copy(record)
            except Exception:  # As in any handler, a message that cannot be formatted must not fail its caller.
                self.handleError(record)

    def format(self, record: logging.LogRecord) -> str:
        text = super().format(record)
        for name, rate in self._payers(record):
            self._allowances.charge((name, record.name), len(text.encode(errors="replace")) + 1, rate)
        return text

    def _notify(self, record: logging.LogRecord, message: str) -> None:
        fields = {"name": record.name, "levelno": logging.WARNING, "levelname": "WARNING", "msg": message}
        self._write(logging.makeLogRecord(fields))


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


def configure(
    level: str = "info", form: LogFormat = "text", *, audits: bool = False, is_shared: bool = False, **process: object
) -> None:
    """Configure this process to log to standard error.

    `audits` enables the audit log. Every record has the fields of `process`, which tell apart the processes that share
    a log: `cluster` in `boreal serve`. If tenants share it (`is_shared`), all records have a limited rate.
    """
    is_journal = goes_to_journal(os.environ, sys.stderr.fileno())
    formatter: logging.Formatter
    if form == "json":
        formatter = JsonFormatter(**process)
    else:
        text = "".join(["%(name)s: ", *(f"{name} {value}: " for name, value in process.items()), "%(message)s"])
        formatter = TextFormatter(text if is_journal else f"%(asctime)s %(levelname)s {text}")
    handler = LimitedHandler(sys.stderr, "this process" if is_shared else "")
    handler.setFormatter(JournalFormatter(formatter) if is_journal else formatter)
    logging.basicConfig(level=level.upper(), handlers=[handler])
    # Its debug records have whole requests and responses, with temporary credentials and plaintext data keys.
    logging.getLogger("botocore").setLevel(max(logging.INFO, logging.getLogger().level))
    audit.logger.disabled = not audits
    audit.logger.setLevel(logging.INFO)  # independent of the general log level
    audit.BUDGET.bytes_per_second = audit.SHARED_BYTES_PER_SECOND if is_shared and audits else 0


def set_copy(copy: Callable[[logging.LogRecord], None] | None) -> None:
    """Pass each record that this process writes to `copy` as well, or stop that with None. Call `configure` first."""
    for handler in logging.root.handlers:
        if isinstance(handler, LimitedHandler):
            handler.copy = copy
