"""A node whose batch sizes, cache sizes and cost minimums are tiny, so that small tables cross every limit.

`python -m tests.tiny_thresholds start …` is `boreal start …`. With `TINY_THRESHOLDS=1` in the environment, every node
that the tests start is such a node. The constants are replaced from outside, so production code has no test mode.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

from deploy.tools.cli.main import main
from frontend.session.state.limits import Limits

CONSTANTS: dict[str, dict[str, float]] = {
    # Every query goes to DuckDB if it can, and waits for its columns.
    "frontend.columnar.execution": {
        "ROWS_MIN": 0,
        "LONG_SECONDS": 0.0,
        "HEAD_START_SECONDS": 0.0,
        "PAUSE_SECONDS": 0.0,
    },
    "frontend.columnar.store": {
        **dict.fromkeys(["START_SECONDS", "LOAD_ROW_SECONDS", "LOAD_VALUE_SECONDS", "QUERY_SECONDS"], 0.0),
        "SCAN_ROW_SECONDS": 0.0,
        "FETCH_ROWS": 7,
        "MESSAGE_ROWS": 50,
        "CHANGES_MIN": 20,
        "SAVE_SECONDS": 0.0,
    },
    "frontend.services.index_derivation": {"ROWS_MIN": 3, "FRAGMENTS_AHEAD": 2},
    "frontend.services.plans.plan_cache": {"PLANS_MAX": 8},
    "frontend.services.plans.plan_variants": {"CUSTOM_COST_MIN": 300.0},
    "frontend.services.committer": {"LARGE_TRANSACTION_WRITES": 200, "FRAGMENT_BYTES": 4096},
    "frontend.services.plans.plan_service": {"PARSED_TEXT_MAX": 200},
    "frontend.transaction.read_set": {"KEYS_MAX": 16, "RANGES_MAX": 4},
    "frontend.transaction.write_buffer": {"UNDO_BATCH_SIZE": 7},
    "frontend.transaction.write_only_buffer": {"CHUNK_WRITES": 50},
    "frontend.offload.state_transfer": {"PACKET_WRITES": 7},
    "frontend.offload.worker_pool": {"NICENESS": 0},  # most statements are forked, and would starve on a busy machine
    "frontend.session.commands.copy": {"ROWS_PER_YIELD": 5, "COPY_TO_BATCH_ROWS": 3},
    "frontend.session.state.portals": {"LITTLE_BYTES": 0, "BATCH_ROWS": 7},
    "frontend.sql.compiler.aggregates": {"GROUPS_GIVEN": 2},
    "frontend.sql.compiler.foreign_keys": {"CHUNK": 3},
    "frontend.sql.compiler.joins": {"BLOCKS_MAX": 2},
    "frontend.sql.compiler.dml": {"BATCH_ROWS": 3},
    "frontend.sql.compiler.relations": {"VALUES_CODE_MAX": 2},
    "frontend.sql.compiler.scans": {"CHUNK": 7, "INDEX_CHUNK": 5, "READ_AHEAD_ROWS": 1, "FIRST_CHUNK": 1},
    "frontend.sql.compiler.codegen": {"WORK_MAX": 16},
    "frontend.sql.ddl.table_parts.table_rewrite": {"CHUNK_ROWS": 5, "PRESENT_MAX": 3, "PARENT_LOCKS_MAX": 3},
    "frontend.sql.executor.gin": {"CHUNK_ENTRIES": 4},
    "frontend.sql.executor.operators": {"MEMO_ENTRIES_MAX": 4},
    "frontend.sql.executor.row_hints": {"PAUSE_READS": 1},
    "frontend.sql.executor.sorting": {"SORT_RUN": 16, "MERGE_CHUNK": 4, "TIES_CHUNK": 4, "RUNS_MAX": 4},
    "frontend.sql.executor.spilling": {"CHUNK_ROWS_MAX": 8, "RECENT_MAX": 4},
    "frontend.sql.executor.windows": {"OVERLAP_ROWS_MIN": 1},
    "frontend.sql.parser.bulk_values": {"ROWS_MIN": 2},
    "frontend.sql.planner.cost": {"SMALL_ROWS": 4.0},
    "frontend.sql.planner.joins": {"FEW_RELATIONS": 2, "SEARCHED_COST_MIN": 0.0},
    "frontend.sql.planner.statistics": {"FEW_ROWS": 4.0, "ANALYZED_ROWS_MIN": 10},
    "frontend.sql.system_catalog.registry": {"PARTIAL_LOOKUPS_MAX": 2},
    "journal.adjudication.generations": {"GENERATION_RECORDS": 3, "GENERATION_KEYS": 40},
    "storage.cache.tombstone_skip": {"DELETED_MIN": 1, "STARTS_MAX": 2},
    "storage.encoding.large_values": {"UNCHANGED_BYTES_MIN": 3},
    "storage.mvcc.value_store": {"SEPARATE_BYTES_MIN": 10},
    "storage.external_sort": {"RUN_LENGTH": 16, "BLOCKS_PER_RUN": 4, "RUNS_MAX": 6, "SORTED_BYTES_MAX": 8192},
    "storage.local.write_spill": {"GROUP_KEYS": 3, "LOGGED_BYTES_MIN": 20},
    "storage.mvcc.derived_indexes": {"STEP_ROWS": 7},
    "storage.mvcc.store": {"NEAR_ROWS": 3, "ITERATOR_EVENTS_MAX": 5},
    "storage.cache.pages": {"PAGE_ROWS": 6},
    "storage.cache.row_pages": {"ROWS_MIN": 1},
    "storage.cache.read_cache": {"EVENT_WRITES_MAX": 20},
    "storage.cache.recent_writes": {"KEYS_MAX": 30},
    "storage.mvcc.staged_writes": {"LARGE_LAYER_BYTES": 8192},
    "storage.mvcc.sorted_loads": {"LOAD_BYTES_MIN": 8192, "FILE_BYTES_MAX": 65536},
    "storage.mvcc.scans": {"TOMBSTONE_LIMIT": 8, "SKIP_LIMIT": 2},
}
"""By module. A constant that no longer exists stops the node from starting."""

SETTINGS = {"slice_ms_max": "0.5", "transaction_memory_bytes": str(32 << 10)}
"""Defaults of the node: statements are forked in mid-execution, and write buffers go to disk."""

WORK_BYTES = 1
"""In place of work_mem: an operator spills whenever it checks its memory."""


def replace_constants(by_module: dict[str, dict[str, float]]) -> None:
    """Replace the constants, also in the modules that have imported them by name."""
    replacements = {
        (name, getattr(import_module(module), name)): value
        for module, constants in by_module.items()
        for name, value in constants.items()
    }
    for module_name, module in list(sys.modules.items()):
        if module_name.startswith(("frontend.", "journal.", "storage.")):
            for (name, default), value in replacements.items():
                if vars(module).get(name) is default:
                    setattr(module, name, value)


_refresh = Limits.refresh


def _refresh_and_shrink(limits: Limits) -> None:
    _refresh(limits)
    limits.work_bytes_max = limits.hash_bytes_max = WORK_BYTES


if __name__ == "__main__":
    replace_constants(CONSTANTS)
    Limits.refresh = _refresh_and_shrink  # type: ignore[method-assign]
    for setting, text in SETTINGS.items():
        os.environ.setdefault(f"BOREAL_{setting.upper()}", text)
    main()
