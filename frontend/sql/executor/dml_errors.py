"""Errors that the generated code of INSERT, UPDATE, DELETE and MERGE raises."""

from __future__ import annotations

from frontend.errors import SqlError


def no_arbiter() -> SqlError:
    """Build the 42P10 error for an ON CONFLICT target that matches no unique index."""
    return SqlError("42P10", "there is no unique or exclusion constraint matching the ON CONFLICT specification")


def row_affected_twice() -> SqlError:
    """Build the 21000 error for an ON CONFLICT DO UPDATE that would affect the same row twice."""
    return SqlError(
        "21000",
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
        hint="Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
    )


def hidden_conflict(view: str) -> SqlError:
    """Build the 55000 error for an ON CONFLICT DO UPDATE that meets a row outside its view."""
    return SqlError("55000", f'conflicting row is not visible through view "{view}"')


def policy_violation(table: str, policy: str | None, exists: bool, subject: str) -> SqlError:
    """Build the 42501 error for a row that violates a row-level security policy.

    Args:
        exists: Whether it is an existing row, which ON CONFLICT DO UPDATE or MERGE would change.
    """
    named = "" if policy is None else f' "{policy}"'
    using = " (USING expression)" if exists else ""
    return SqlError("42501", f'{subject} violates row-level security policy{named}{using} for table "{table}"')


def changed_by_routine(action: str) -> SqlError:
    """Build the 27000 error for a row that a nested statement changed before the outer one was to change it.

    Args:
        action: "updated", "deleted", or "updated or deleted".
    """
    return SqlError(
        "27000",
        f"tuple to be {action} was already modified by an operation triggered by the current command",
        hint="Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.",
    )


def merged_twice() -> SqlError:
    """Build the 21000 error for a MERGE in which two source rows change the same target row."""
    return SqlError(
        "21000",
        "MERGE command cannot affect row a second time",
        hint="Ensure that not more than one source row matches any one target row.",
    )
