"""Keeps the counters of pg_stat_user_tables and pg_stat_database across a clean stop. A crash resets them."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from frontend.services.node_state import Services
from frontend.services.session_registry import DatabaseCounts
from journal.durable_files import replace_file
from storage.mvcc.row_counts import SavedWrites

logger = logging.getLogger(__name__)

FILE_NAME = "pg_stat"


def save_counters(services: Services, directory: Path) -> None:
    """Write the counters to the data directory, unless the node is a stateless gateway. A failure is logged.

    A secondary process leaves out the row writes, which its main process has counted too.
    """
    if services.backend.remote is None or services.region.main:
        counters = None if services.region.main else services.view.sizes.saved_writes(), services.sessions.counts
        try:
            replace_file(directory / FILE_NAME, msgspec.msgpack.encode(counters))
        except OSError as error:
            logger.warning("could not save the statistics counters: %s", error)


def load_counters(services: Services, directory: Path) -> None:
    """Add and delete what `save_counters` wrote. A failure is logged."""
    try:
        content = (directory / FILE_NAME).read_bytes()
        (directory / FILE_NAME).unlink()
        writes, counts = msgspec.msgpack.decode(content, type=tuple[SavedWrites | None, dict[int, DatabaseCounts]])
    except FileNotFoundError:
        return
    except (OSError, msgspec.DecodeError) as error:
        logger.warning("could not load the statistics counters: %s", error)
    else:
        if writes is not None:
            services.view.sizes.restore_writes(writes)
        for database, saved in counts.items():
            services.sessions.counts_of(database).add(saved)
