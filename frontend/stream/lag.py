"""Replication lag: the time from sending an LSN until the consumer reports it as written, flushed or applied."""

from __future__ import annotations

from collections import deque

SAMPLES_MAX = 1000


class Lag:
    """Measures one of a consumer's three lags: write, flush or replay.

    Attributes:
        seconds: The lag as of the consumer's last report. None if it has not reported yet, or is caught up and idle.
    """

    __slots__ = ("_is_idle", "_sent", "seconds")

    def __init__(self) -> None:
        self._sent: deque[tuple[int, float]] = deque(maxlen=SAMPLES_MAX)
        self._is_idle = False
        self.seconds: float | None = None

    def sent(self, lsn: int, now: float) -> None:
        """Record that everything before `lsn` was sent at time `now`, in seconds."""
        self._sent.append((lsn, now))

    def acknowledged(self, lsn: int, now: float) -> None:
        """Record the consumer's report that it has everything before `lsn`, and update the lag.

        The lag is reset to None after two further reports with nothing sent in between.
        """
        sent = self._sent
        since = None
        while sent and sent[0][0] <= lsn:
            _, since = sent.popleft()
        if since is not None:
            self.seconds = now - since
            self._is_idle = False
        elif not sent:
            if self._is_idle:
                self.seconds = None
            self._is_idle = True
