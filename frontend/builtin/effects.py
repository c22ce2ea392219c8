"""Which SQL functions have effects, and are therefore refused in a read-only session.

An effect is a change that another session can notice, or a lock that outlasts the statement. A change to the session's
own state, such as its random seed, is not an effect. `set_config` is checked like SET when it runs.

Every function that is volatile or uses `Context.system` must be in one of the two lists, by its pg_proc name.
tests/frontend/session/test_read_only_session.py fails otherwise, and until then a volatile function is refused.
"""

from __future__ import annotations

from collections.abc import Iterable

from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import Proc, proc_by_oid

WITH_EFFECTS = frozenset({
    "gin_clean_pending_list", "nextval", "setval",
    "pg_advisory_lock", "pg_advisory_lock_shared", "pg_advisory_xact_lock", "pg_advisory_xact_lock_shared",
    "pg_try_advisory_lock", "pg_try_advisory_lock_shared", "pg_try_advisory_xact_lock",
    "pg_try_advisory_xact_lock_shared",
    "pg_cancel_backend", "pg_terminate_backend", "pg_notify", "pg_logical_emit_message", "pg_export_snapshot",
    "pg_stat_statements.pg_stat_statements_reset",
    "pg_copy_logical_replication_slot", "pg_create_logical_replication_slot", "pg_drop_replication_slot",
    "pg_logical_slot_get_binary_changes", "pg_logical_slot_get_changes", "pg_replication_slot_advance",
    "sys.create_webhook", "sys.drop_webhook", "sys.resend_webhook_failures", "sys.resume_webhook",
    "sys.terminate_session",
    "lo_creat", "lo_create", "lo_from_bytea", "lo_put", "lo_truncate", "lo_truncate64", "lo_unlink", "lowrite",
    "pg_clear_attribute_stats", "pg_clear_relation_stats", "pg_restore_attribute_stats", "pg_restore_relation_stats",
    # These occupy the slot, which keeps its consumer out.
    "pg_logical_slot_peek_binary_changes", "pg_logical_slot_peek_changes",
    # These abort a transaction that has not committed yet.
    "pg_xact_status", "sys.transaction_status", "txid_status",
})  # fmt: skip

WITHOUT_EFFECTS = frozenset({
    # Time and randomness.
    "array_sample", "array_shuffle", "clock_timestamp", "gen_random_uuid", "pg_sleep", "pg_sleep_for", "pg_sleep_until",
    "pgcrypto.gen_random_bytes", "pgcrypto.gen_random_uuid", "pgcrypto.gen_salt", "pgcrypto.pgp_sym_encrypt",
    "pgcrypto.pgp_sym_encrypt_bytea", "random", "random_normal", "setseed", "timeofday", "uuid-ossp.uuid_generate_v1",
    "uuid-ossp.uuid_generate_v1mc", "uuid-ossp.uuid_generate_v4", "uuidv4", "uuidv7", "tablefunc.normal_rand",
    # The session's own state. Connection pools release advisory locks, of which a read-only session has none.
    "current_query", "currval", "inet_client_addr", "inet_client_port", "lastval", "pg_advisory_unlock",
    "pg_advisory_unlock_all", "pg_advisory_unlock_shared", "pg_listening_channels", "pg_trgm.set_limit", "set_config",
    "sys.current_session_id", "system_user", "inet_server_addr", "inet_server_port",
    "lo_close", "lo_get", "lo_lseek", "lo_lseek64", "lo_open", "lo_tell", "lo_tell64", "loread",
    "has_largeobject_privilege",
    # The query that these run is checked when it is planned.
    "ts_rewrite", "ts_stat",
    # These bind a parameter's default in order to print it, and do not evaluate it.
    "pg_get_function_arg_default", "pg_get_function_arguments", "pg_get_function_identity_arguments",
    "pg_get_functiondef",
    "pg_extension_config_dump",  # It works only within DDL.
    "pg_extension_update_paths",  # It reads the operator's files.
    # Reading the state of the node. The functions named pg_stat_get_… belong here too.
    "pg_collation_actual_version", "pg_database_collation_actual_version", "pg_describe_object", "pg_current_snapshot",
    "txid_current_snapshot",
    "pg_get_acl", "pg_get_sequence_data", "pg_identify_object", "pg_identify_object_as_address",
    "pg_blocking_pids", "pg_control_checkpoint", "pg_control_system", "pg_current_wal_flush_lsn",
    "pg_current_wal_insert_lsn", "pg_current_wal_lsn", "pg_database_size", "pg_hba_file_rules",
    "pg_ident_file_mappings", "pg_indexes_size", "pg_is_in_recovery", "pg_is_wal_replay_paused", "pg_jit_available",
    "pg_last_wal_receive_lsn", "pg_last_wal_replay_lsn", "pg_last_xact_replay_timestamp", "pg_lock_status",
    "pg_ls_waldir", "pg_notification_queue_usage", "pg_partition_ancestors", "pg_partition_tree",
    "pg_postmaster_start_time", "pg_relation_size", "pg_safe_snapshot_blocking_pids", "pg_sequence_last_value",
    "pg_stat_statements.pg_stat_statements", "pg_table_size", "pg_tablespace_size", "pg_total_relation_size",
    "pg_walfile_name", "pg_walfile_name_offset", "sys.check_undo", "sys.oldest_position",
    "sys.oldest_readable_time", "sys.undo_sql", "sys.wait_for_job",
})  # fmt: skip


def is_declared_harmless(proc: Proc) -> bool:
    """Check whether the function is listed as having no effects."""
    return proc.name in WITHOUT_EFFECTS or proc.name.startswith("pg_stat_get_")


def first_with_effects(functions: Iterable[int], *, is_rollback_only: bool = False) -> str | None:
    """Return "name()" for one of these functions (pg_proc OIDs) that may have effects, or None if none may.

    User-defined routines are ignored, because each statement and expression in their bodies is checked.
    """
    for proc in [proc_by_oid(oid) for oid in sorted(functions) if not is_routine(oid)]:
        if is_rollback_only and proc.name in ("nextval", "setval"):  # such a session has private sequences
            continue
        if proc.name in WITH_EFFECTS or (proc.volatility == "v" and not is_declared_harmless(proc)):
            return f"{proc.name}()"
    return None
