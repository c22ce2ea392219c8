"""Stores the periods with wrong commit timestamps that a member's clock has found.

    clock ──▶ a system key (`storage.wrong_times`) ──▶ a file on every member ──▶ empty objects in each backup

A period is found after the events in it have been written. A restore could learn of it from the journal only by reading
everything after its restore point, so the backup has it in its listing. The backup's writer reads only files.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec

from journal.durable_files import replace_file
from journal.event import Verdict, Write
from journal.runtime.timekeeper import Timekeeper
from journal.trusted_time import Period
from storage.view import StorageView
from storage.wrong_times import read_wrong_times, wrong_times_write

logger = logging.getLogger(__name__)

FILE_NAME = "wrong-times.json"
CHECK_SECONDS = 1.0


async def record_wrong_times(
    timekeeper: Timekeeper, view: StorageView, commit: Callable[[list[Write]], Awaitable[Verdict]], directory: Path
) -> None:
    """Keep the key and the file up to date until canceled. What fails is tried again in the next round."""
    saved = load_wrong_times(directory)
    while True:
        stored = read_wrong_times(view)
        periods = timekeeper.wrong_times(stored)
        if periods != saved:
            try:
                replace_file(directory / FILE_NAME, msgspec.json.encode(periods))
                saved = periods
            except OSError as error:
                logger.warning("could not write %s: %s", directory / FILE_NAME, error)
        if periods != stored and (await commit([wrong_times_write(periods)])).committed:
            logger.warning("some commit timestamps are wrong; a lookup by time among them will be refused")
        await asyncio.sleep(CHECK_SECONDS)


def load_wrong_times(directory: Path) -> list[Period]:
    """Return the periods in a data directory's file. A member writes a lost or damaged file again when it starts."""
    try:
        return msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=list[Period])
    except FileNotFoundError:
        return []
    except (OSError, msgspec.MsgspecError) as error:
        logger.warning("ignoring %s: %s", directory / FILE_NAME, error)
        return []
