"""Storage parameters: the WITH (…) options of tables and indexes.

They are stored and shown, although most of them tune features that Boreal does not have. Parameters unknown to
PostgreSQL and out-of-range values are rejected, so that a typo fails here as it would in PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from sys import float_info

from frontend.errors import SqlError
from frontend.settings.settings import parse_boolean
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.parser.ast import Option, SequenceOption

_BOOLEAN = "boolean"
_Range = tuple[float, float]

_AUTOVACUUM: dict[str, str | _Range] = {
    "autovacuum_enabled": _BOOLEAN,
    "autovacuum_vacuum_threshold": (0, 2**31 - 1),
    "autovacuum_vacuum_max_threshold": (-1, 2**31 - 1),
    "autovacuum_vacuum_insert_threshold": (-1, 2**31 - 1),
    "autovacuum_analyze_threshold": (0, 2**31 - 1),
    "autovacuum_vacuum_cost_limit": (1, 10000),
    "autovacuum_vacuum_cost_delay": (0, 100),
    "autovacuum_vacuum_scale_factor": (0, 100),
    "autovacuum_vacuum_insert_scale_factor": (0, 100),
    "autovacuum_analyze_scale_factor": (0, 100),
    "autovacuum_freeze_min_age": (0, 10**9),
    "autovacuum_freeze_max_age": (10**5, 2 * 10**9),
    "autovacuum_freeze_table_age": (0, 2 * 10**9),
    "autovacuum_multixact_freeze_min_age": (0, 10**9),
    "autovacuum_multixact_freeze_max_age": (10**4, 2 * 10**9),
    "autovacuum_multixact_freeze_table_age": (0, 2 * 10**9),
    "log_autovacuum_min_duration": (-1, 2**31 - 1),
    "vacuum_max_eager_freeze_failure_rate": (0.0, 1.0),
    "vacuum_truncate": _BOOLEAN,
}
_TOAST: dict[str, str | _Range] = {"vacuum_index_cleanup": "auto", **_AUTOVACUUM}
TABLE_OPTIONS: dict[str, str | _Range] = {
    "fillfactor": (10, 100),
    "toast_tuple_target": (128, 8160),
    "parallel_workers": (0, 1024),
    "user_catalog_table": _BOOLEAN,
    **_TOAST,
}
COLUMN_OPTIONS: dict[str, str | _Range] = {
    "n_distinct": (-1.0, float_info.max),
    "n_distinct_inherited": (-1.0, float_info.max),
}
INDEX_OPTIONS: dict[str, dict[str, str | _Range]] = {
    "btree": {"fillfactor": (10, 100), "deduplicate_items": _BOOLEAN},
    "hash": {"fillfactor": (10, 100)},
    "gin": {"fastupdate": _BOOLEAN, "gin_pending_list_limit": (64, 2**31 - 1)},
    "gist": {"fillfactor": (10, 100), "buffering": "auto"},
    "spgist": {"fillfactor": (10, 100)},
    "hnsw": {"m": (2, 100), "ef_construction": (4, 1000)},
    "ivfflat": {"lists": (1, 32768)},
    "brin": {"pages_per_range": (1, 131072), "autosummarize": _BOOLEAN},
    "bloom": {"length": (1, 4096), **{f"col{number}": (1, 4095) for number in range(1, 33)}},
}
"""Index options by access method."""
VIEW_OPTIONS: dict[str, str | _Range] = {
    "security_barrier": _BOOLEAN,
    "security_invoker": _BOOLEAN,
    "check_option": "check option",
}


def without_oids(options: Sequence[Option]) -> list[Option]:
    """Return the CREATE TABLE options without `oids = false`, which old dumps contain.

    Raises:
        SqlError: 0A000 if `oids` is true.
    """
    said = [option for option in options if option.name == "oids" and option.namespace is None]
    if any(boolean_option(option.name, option.value) for option in said):
        raise SqlError("0A000", "tables declared WITH OIDS are not supported")
    return [option for option in options if option not in said]


def without_repeats[Named: (Option, SequenceOption)](options: Sequence[Named]) -> Iterator[Named]:
    """Yield the options in order, and raise 42601 at the first one whose name has already occurred."""
    seen = set()
    for option in options:
        if option.name in seen:
            raise SqlError("42601", "conflicting or redundant options", position=option.position)
        seen.add(option.name)
        yield option


def checked_options(options: Sequence[Option], known: dict[str, str | _Range]) -> dict[str, str]:
    """Return the option values as text, by name. Raise 22023 for an unknown, repeated or invalid option."""
    found: dict[str, str] = {}
    for option in options:
        name = option.name if option.namespace is None else f"{option.namespace}.{option.name}"
        if option.namespace not in (None, "toast"):
            raise SqlError("22023", f'unrecognized parameter namespace "{option.namespace}"')
        rules = known if option.namespace is None else _TOAST
        if option.name not in rules:
            raise SqlError("22023", f'unrecognized parameter "{option.name}"')
        rule = rules[option.name]
        if name in found:
            raise SqlError("22023", f'parameter "{name}" specified more than once')
        found[name] = _checked(name, option.value, rule)
    return found


def _checked(name: str, value: str | list[str] | None, rule: str | _Range) -> str:
    """Return the text of an option's value, or raise 22023 if it breaks the option's rule."""
    text = "true" if value is None else value  # An option without a value means true.
    if isinstance(text, list):
        raise SqlError("22023", f'invalid value for option "{name}": {", ".join(text)}')

    # A rule that is a string names a set of words.
    if rule == _BOOLEAN:
        if parse_boolean(text) is None:
            raise SqlError("22023", f'invalid value for boolean option "{name}": {text}')
        return text
    if rule == "auto":
        if text != "auto" and parse_boolean(text) is None:
            raise SqlError("22023", f'invalid value for enum option "{name}": {text}')
        return text
    if rule == "check option":
        if text not in ("local", "cascaded"):
            raise SqlError(
                "22023",
                f'invalid value for enum option "{name}": {text}',
                detail='Valid values are "local" and "cascaded".',
            )
        return text

    # Any other is a numeric range, and the type of its bounds is that of the option.
    assert isinstance(rule, tuple)
    kind = "integer" if isinstance(rule[0], int) else "floating point"
    try:
        number = float(text)
        # PostgreSQL reports an overflow of int4 as invalid, not as out of bounds.
        if kind == "integer" and abs(number) >= 2**31:
            raise ValueError(text)
    except ValueError:
        raise SqlError("22023", f'invalid value for {kind} option "{name}": {text}') from None
    if not rule[0] <= number <= rule[1]:
        low, high = [f"{bound:f}" if isinstance(bound, float) else bound for bound in rule]
        raise SqlError(
            "22023",
            f'value {text} out of bounds for option "{name}"',
            detail=f'Valid values are between "{low}" and "{high}".',
        )
    return text
