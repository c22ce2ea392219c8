"""The schedule on which a node saves its usage records to files and publishes them to the other nodes."""

from __future__ import annotations

import asyncio
import logging
from itertools import count
from typing import TYPE_CHECKING

from storage import waiting

if TYPE_CHECKING:
    from frontend.services.usage import Usage

SAVE_SECONDS = 10.0
SAVES_PER_PUBLICATION = 6
MEASURE_STEPS_MAX = 200
"""Steps of about a millisecond that one save spends on database sizes.

While an old snapshot holds back archiving, a whole measurement reads every row that has been changed since.
"""

logger = logging.getLogger(__name__)


class UsageSaver:
    """Saves the usage of one node without blocking its event loop."""

    def __init__(self, usage: Usage) -> None:
        self._usage = usage
        self._saving = asyncio.Lock()

    async def run(self) -> None:
        """Save and publish periodically, until canceled."""
        for number in count(1):
            await asyncio.sleep(SAVE_SECONDS)
            publishes = not number % SAVES_PER_PUBLICATION
            await self.save(measures=publishes or not self._usage.is_costly_to_measure)
            if publishes:
                self._usage.publish()

    async def save(self, *, measures: bool = True, measure_seconds_max: float | None = None) -> None:
        """Save what has changed, with the current database sizes. After a failure, the next call tries again."""
        usage = self._usage
        usage.poll()

        # A gateway's measurement can wait for storage that is gone, which must not hold up another save.
        stored = await self.measure(measure_seconds_max) if measures and usage.has_unsaved else None
        async with self._saving:
            if not usage.has_unsaved:
                return
            records = usage.take_unsaved(stored)
            if stored is None:  # measure again, even if the node is idle by then
                usage.keep_unsaved([max(records)])
            try:
                await asyncio.to_thread(usage.write_files, records)
            except OSError as error:
                logger.warning("could not save the usage records: %s", error)
                usage.keep_unsaved(records)

    async def measure(self, seconds_max: float | None = None) -> dict[str, int] | None:
        """Return the logical size in bytes of each database, or None if that takes too long."""
        measuring = self._usage.measure_stored()

        def step() -> dict[str, int] | None:
            try:
                next(measuring)
            except StopIteration as end:
                stored: dict[str, int] = end.value
                return stored
            return None

        try:
            async with asyncio.timeout(seconds_max):
                for _ in range(MEASURE_STEPS_MAX):
                    if (stored := await waiting.call(step)) is not None:
                        return stored
                    await asyncio.sleep(0)
        except (waiting.ReadFailed, TimeoutError) as error:
            logger.info("could not measure the sizes of the databases: %s", str(error) or "the storage is too slow")
        return None
