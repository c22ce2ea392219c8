"""Extends a member's election timeout by three times its longest round trip to a voter in another region.

A leader lease is a round trip old when it begins, and a read lease two, so the timeout that they rest on must grow with
the distance. A member tells the leader its extension with each acknowledgment. That is a promise not to vote for so
long, so the extension is durable before it is promised, and a shorter one takes effect only when the promises have
run out.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from journal.disk_files import encode_checked, fatal_io, read_checked, write_file
from journal.environment import Disk
from journal.errors import CorruptData
from journal.settings import ReplicaSettings

logger = logging.getLogger(__name__)

FILE_NAME = "election-timeout"
ROUND_TRIPS = 3
STEP_SECONDS = 0.1
EXTENSION_SECONDS_MAX = 2.0
_RETRY_SECONDS = 10.0


class TimeoutExtension:
    """The extension of one member's election timeout.

    Attributes:
        seconds: The extension that the member observes.
        promised_seconds: The extension that it reports, which is never longer.

    Raises:
        NodeFatal: The stored extension cannot be read, although it is not damaged.
    """

    def __init__(self, disk: Disk, settings: ReplicaSettings, monotonic: Callable[[], float]) -> None:
        self._disk = disk
        self._settings = settings
        self._monotonic = monotonic
        self._path = path = f"{settings.directory}/{FILE_NAME}"
        self._next_at = 0.0  # `follow` changes nothing before this monotonic time
        self.seconds = self.promised_seconds = 0.0
        with fatal_io(f"cannot read {path}"):
            try:
                if FILE_NAME in disk.names(settings.directory):
                    self.seconds = self.promised_seconds = read_checked(disk, path, float)
            except CorruptData as error:
                # The longest extension covers any earlier promise. It is not on disk, so it is not promised itself.
                # It lasts until those promises have run out, and only then does `follow` store the measured one.
                logger.warning("%s; using the longest election timeout for now", error)
                self.seconds = EXTENSION_SECONDS_MAX
                self._next_at = monotonic() + settings.election_seconds_min + self.seconds

    def follow(self, round_trip_seconds: float) -> bool:
        """Adapt to the measured round trip, and return whether an attribute has changed."""
        exact, now = min(ROUND_TRIPS * round_trip_seconds, EXTENSION_SECONDS_MAX), self._monotonic()
        if now < self._next_at:
            return False

        # Round to whole steps, and ignore small changes, so that jitter does not rewrite the file all the time.
        is_close = abs(exact - self.promised_seconds) < 0.75 * STEP_SECONDS
        wanted = self.promised_seconds if is_close else round(exact / STEP_SECONDS) * STEP_SECONDS

        # To shorten the extension, first promise less. The member observes the longer one until the promises that it
        # has already sent have run out. A later call then stores and adopts the shorter one.
        if wanted < self.promised_seconds:
            self.promised_seconds = wanted
            self._next_at = now + self._settings.election_seconds_min + self.seconds
            assert self.promised_seconds <= self.seconds, "a member keeps every promise"
            return True
        if wanted == self.seconds == self.promised_seconds:
            return False

        # Write before promising, so that a restarted member still keeps the promise.
        try:
            write_file(self._disk, self._path, encode_checked(wanted))
        except OSError as error:
            logger.warning("could not change the election timeout: %s", error)
            self._next_at = now + _RETRY_SECONDS
            return False
        self.seconds = self.promised_seconds = wanted
        return True
