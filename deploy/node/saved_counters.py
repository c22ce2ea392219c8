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
    """Write the counters to the data directory, unless the node is a stateless gateway. A failure is logged."""
    if services.backend.remote is None:
        counters = services.view.sizes.saved_writes(), services.sessions.counts
        try:
            replace_file(directory / FILE_NAME, msgspec.msgpack.encode(counters))
        except OSError as error:
            logger.warning("could not save the statistics counters: %s", error)


def load_counters(services: Services, directory: Path) -> None:
    """Read and delete what `save_counters` wrote, before the first session starts. A failure is logged."""
    try:
        content = (directory / FILE_NAME).read_bytes()
        (directory / FILE_NAME).unlink()
        writes, counts = msgspec.msgpack.decode(content, type=tuple[SavedWrites, dict[int, DatabaseCounts]])
    except FileNotFoundError:
        return
    except (OSError, msgspec.DecodeError) as error:
        logger.warning("could not load the statistics counters: %s", error)
    else:
        services.view.sizes.restore_writes(writes)
        services.sessions.counts.update(counts)
