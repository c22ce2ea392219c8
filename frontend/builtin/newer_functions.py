"""The pg_proc entries of functions from PostgreSQL releases newer than the version that Boreal reports.

They are kept separate from `frontend/builtin/*.json`, because tests compare those files with a real PostgreSQL 16.
`frontend/sql/functions/__init__.py` explains how to add one.
"""

from __future__ import annotations

import re
from typing import NamedTuple


class NewerFunction(NamedTuple):
    """A function from a newer PostgreSQL release.

    Attributes:
        release: The PostgreSQL major version that added it.
        oid: Its pg_proc.oid in that release. If PostgreSQL added arguments to an existing function and kept the OID,
            this is an OID assigned by Boreal.
        signature: Name and internal argument type names, as in `frontend.builtin.registry`.
        result: Internal name of the result type.
        volatility: i immutable, s stable, v volatile.
        argument_names: Names for calls in named notation (`descending => true`).
        columns: (name, type) of each OUT argument.
        is_variadic: The only argument is VARIADIC "any".
    """

    release: int
    oid: int
    signature: str
    result: str
    volatility: str = "i"
    argument_names: tuple[str, ...] = ()
    strict: bool = True
    kind: str = "f"  # "a" for an aggregate
    columns: tuple[tuple[str, str], ...] = ()
    is_variadic: bool = False


LATER_FUNCTIONS = (
    NewerFunction(17, 4549, "unicode_version()", "text"),
    NewerFunction(17, 6105, "unicode_assigned(text)", "bool"),
    NewerFunction(17, 6315, "pg_basetype(regtype)", "regtype", "s"),
    NewerFunction(17, 6317, "to_regtypemod(text)", "int4", "s"),
    NewerFunction(17, 6334, "timezone(timestamptz)", "timestamp", "s"),
    NewerFunction(17, 6335, "timezone(timestamp)", "timestamptz", "s"),
    NewerFunction(17, 6336, "timezone(timetz)", "timetz", "s"),
    NewerFunction(17, 6338, "jsonb_populate_record_valid(anyelement,jsonb)", "bool", "s", strict=False),
    NewerFunction(17, 6330, "to_bin(int4)", "text"),
    NewerFunction(17, 6331, "to_bin(int8)", "text"),
    NewerFunction(17, 6332, "to_oct(int4)", "text"),
    NewerFunction(17, 6333, "to_oct(int8)", "text"),
    NewerFunction(17, 6339, "random(int4,int4)", "int4", "v", ("min", "max")),
    NewerFunction(17, 6340, "random(int8,int8)", "int8", "v", ("min", "max")),
    NewerFunction(17, 6341, "random(numeric,numeric)", "numeric", "v", ("min", "max")),
    NewerFunction(17, 6342, "uuid_extract_timestamp(uuid)", "timestamptz"),
    NewerFunction(17, 6343, "uuid_extract_version(uuid)", "int2"),
    NewerFunction(
        17, 15510, "pg_logical_emit_message(bool,text,text,bool)", "pg_lsn", "v",
        ("transactional", "prefix", "message", "flush"),
    ),
    NewerFunction(
        17, 15511, "pg_logical_emit_message(bool,text,bytea,bool)", "pg_lsn", "v",
        ("transactional", "prefix", "message", "flush"),
    ),
    NewerFunction(
        17, 15514, "pg_create_logical_replication_slot(name,name,bool,bool,bool)", "record", "v",
        ("slot_name", "plugin", "temporary", "twophase", "failover"),
        columns=(("slot_name", "name"), ("lsn", "pg_lsn")),
    ),
    NewerFunction(18, 6362, "pg_restore_relation_stats(any)", "bool", "v", ("kwargs",), False, is_variadic=True),
    NewerFunction(18, 6363, "pg_restore_attribute_stats(any)", "bool", "v", ("kwargs",), False, is_variadic=True),
    NewerFunction(18, 6397, "pg_clear_relation_stats(text,text)", "void", "v", ("schemaname", "relname"), False),
    NewerFunction(
        18, 6398, "pg_clear_attribute_stats(text,text,text,bool)", "void", "v",
        ("schemaname", "relname", "attname", "inherited"), False,
    ),
    NewerFunction(18, 6364, "crc32(bytea)", "int8"),
    NewerFunction(18, 6365, "crc32c(bytea)", "int8"),
    NewerFunction(18, 6383, "gamma(float8)", "float8"),
    NewerFunction(18, 6384, "lgamma(float8)", "float8"),
    NewerFunction(18, 6373, "max(record)", "record", strict=False, kind="a"),
    NewerFunction(18, 6374, "min(record)", "record", strict=False, kind="a"),
    NewerFunction(18, 6395, "max(bytea)", "bytea", strict=False, kind="a"),
    NewerFunction(18, 6396, "min(bytea)", "bytea", strict=False, kind="a"),
    # These are stable in PostgreSQL. Here they read through the session, like the other functions for large objects.
    NewerFunction(18, 6348, "has_largeobject_privilege(name,oid,text)", "bool", "v"),
    NewerFunction(18, 6349, "has_largeobject_privilege(oid,text)", "bool", "v"),
    NewerFunction(18, 6350, "has_largeobject_privilege(oid,oid,text)", "bool", "v"),
    NewerFunction(18, 15512, "json_strip_nulls(json,bool)", "json", "i", ("target", "strip_in_arrays")),
    NewerFunction(18, 15513, "jsonb_strip_nulls(jsonb,bool)", "jsonb", "i", ("target", "strip_in_arrays")),
    NewerFunction(18, 6381, "array_reverse(anyarray)", "anyarray"),
    NewerFunction(18, 6382, "reverse(bytea)", "bytea"),
    NewerFunction(18, 6388, "array_sort(anyarray)", "anyarray"),
    NewerFunction(18, 6389, "array_sort(anyarray,bool)", "anyarray", "i", ("array", "descending")),
    NewerFunction(18, 6390, "array_sort(anyarray,bool,bool)", "anyarray", "i", ("array", "descending", "nulls_first")),
    NewerFunction(18, 6412, "casefold(text)", "text"),
    NewerFunction(18, 6428, "uuidv4()", "uuid", "v"),
    NewerFunction(18, 6429, "uuidv7()", "uuid", "v"),
    NewerFunction(18, 6430, "uuidv7(interval)", "uuid", "v", ("shift",)),
    NewerFunction(18, 6367, "bytea(int2)", "bytea"),
    NewerFunction(18, 6368, "bytea(int4)", "bytea"),
    NewerFunction(18, 6369, "bytea(int8)", "bytea"),
    NewerFunction(18, 6370, "int2(bytea)", "int2"),
    NewerFunction(18, 6371, "int4(bytea)", "int4"),
    NewerFunction(18, 6372, "int8(bytea)", "int8"),
    NewerFunction(18, 6385, "pg_get_acl(oid,oid,int4)", "_aclitem", "s", ("classid", "objid", "objsubid")),
    NewerFunction(18, 6413, "hashbytea(bytea)", "int4"),
    NewerFunction(18, 6414, "hashbyteaextended(bytea,int8)", "int8"),
    NewerFunction(18, 6415, "hashdate(date)", "int4"),
    NewerFunction(18, 6416, "hashdateextended(date,int8)", "int8"),
    NewerFunction(18, 6417, "hashbool(bool)", "int4"),
    NewerFunction(18, 6418, "hashboolextended(bool,int8)", "int8"),
    NewerFunction(18, 6425, "timestamptz_hash(timestamptz)", "int4"),
    NewerFunction(18, 6426, "timestamptz_hash_extended(timestamptz,int8)", "int8"),
    NewerFunction(
        18, 6427, "pg_get_sequence_data(regclass)", "record", "v", ("sequence_oid",),
        columns=(("last_value", "int8"), ("is_called", "bool")),
    ),
)  # fmt: skip

LATER_CASTS = {10143: 6367, 10144: 6368, 10145: 6369, 10146: 6370, 10147: 6371, 10148: 6372}
"""The OID of the function of each explicit cast that PostgreSQL 18 added, by the cast's OID."""

OVERLOADED_NAMES = frozenset({
    "bytea", "int2", "int4", "int8", "json_strip_nulls", "jsonb_strip_nulls", "max", "min",
    "pg_create_logical_replication_slot", "pg_logical_emit_message", "random", "reverse", "timezone",
})  # fmt: skip
"""The names in `LATER_FUNCTIONS` that PostgreSQL 16 has too, with other arguments."""

NEW_NAMES = frozenset({each.signature.partition("(")[0] for each in LATER_FUNCTIONS}) - OVERLOADED_NAMES

MISSING_FUNCTIONS = re.compile(
    r"binary_upgrade_\w+|(bytea|record)_(larger|smaller)|gist_translate_cmptype_common|hash(cid|xid8?)(extended)?"
    r"|icu_unicode_version|pg_available_wal_summaries|pg_column_toast_chunk_id|pg_ls_summariesdir|pg_numa_available"
    r"|pg_get_(aios|loaded_modules|shmem_allocations_numa|wait_events|wal_summarizer_state)"
    r"|pg_stat_get_(backend_io|backend_wal|checkpointer_\w+|db_parallel_workers_\w+|total_\w+_time)"
    r"|pg_stat_(have_stats|reset_backend_stats|reset_shared|reset_slru)|pg_sync_replication_slots"
    r"|pg_timezone_abbrevs_(abbrevs|zone)|pg_wal_summary_contents|xmltext"
)
"""Matches the names of the functions that PostgreSQL 17 and 18 added or gave other arguments, and that Boreal lacks."""

_ARGUMENT_NAMES = {
    "regexp_count": ("start", "flags"),
    "regexp_instr": ("start", "N", "endoption", "flags", "subexpr"),
    "regexp_like": ("flags",),
    "regexp_match": ("flags",),
    "regexp_matches": ("flags",),
    "regexp_replace": ("replacement", "start", "N", "flags"),
    "regexp_split_to_array": ("flags",),
    "regexp_split_to_table": ("flags",),
    "regexp_substr": ("start", "N", "flags", "subexpr"),
}
"""The names of the arguments after `string` and `pattern`. The shorter forms of a function have the first of them."""


def later_argument_names(signature: str) -> tuple[str, ...] | None:
    """Return the argument names that PostgreSQL 18 gave to a function of PostgreSQL 16, or None."""
    if signature == "regexp_replace(text,text,text,text)":
        return "string", "pattern", "replacement", "flags"
    names = _ARGUMENT_NAMES.get(signature.partition("(")[0])
    return names and ("string", "pattern", *names)[: signature.count(",") + 1]
