"""Errors of data modification that generated code raises."""

from __future__ import annotations

from frontend.errors import SqlError


def no_arbiter() -> SqlError:
    """42P10: no unique index is what ON CONFLICT names."""
    return SqlError("42P10", "there is no unique or exclusion constraint matching the ON CONFLICT specification")


def second_time() -> SqlError:
    """21000: two proposed rows of one INSERT … ON CONFLICT DO UPDATE meet the same row."""
    return SqlError(
        "21000",
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
        hint="Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
    )


def policy_violation(table: str, policy: str | None, exists: bool, subject: str) -> SqlError:
    """42501: a row does not pass the table's policies; `exists`: it is there already, in the way of an INSERT … ON CONFLICT DO UPDATE or
    changed by MERGE."""
    named = "" if policy is None else f' "{policy}"'
    using = " (USING expression)" if exists else ""
    return SqlError("42501", f'{subject} violates row-level security policy{named}{using} for table "{table}"')


def merged_twice() -> SqlError:
    """21000: two source rows of one MERGE change the same row."""
    return SqlError(
        "21000",
        "MERGE command cannot affect row a second time",
        hint="Ensure that not more than one source row matches any one target row.",
    )
