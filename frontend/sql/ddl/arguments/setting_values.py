"""Converts SET values (constants and lists of constants) to text, and updates the settings of roles and databases."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.settings.settings import definitions
from frontend.sql.parser import ast

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.ddl.environment import DdlEnvironment


def changed_settings(
    environment: DdlEnvironment, before: dict[str, str], change: ast.Set | ast.Reset
) -> dict[str, str]:
    """Return the stored settings after a SET or RESET. Values are validated as by SET, and stored as written."""
    context = environment.context
    if change.name is None:
        return {name: value for name, value in before.items() if not _may_reset(context, name)}
    settings = {name: value for name, value in before.items() if name.lower() != change.name.lower()}
    value = written_value(change) if isinstance(change, ast.Set) else None
    if (value is not None or before) and change.name.lower() != "role":  # Permission to SET ROLE is checked at login.
        _check(context, change.name, value)
    if value is not None:
        settings[change.name] = value
    return settings


def _check(context: Context, name: str, value: str | None) -> None:
    """Raise the errors of SET. As in PostgreSQL, only a superuser may store a custom parameter, which policies read."""
    context.check_setting(name, value)
    if name.lower() not in definitions() and not context.principal.is_superuser:
        raise SqlError("42501", f'permission denied to set parameter "{name}"')


def _may_reset(context: Context, name: str) -> bool:
    """Check whether the current role may reset the setting. RESET ALL keeps superuser-only settings if not."""
    try:
        _check(context, name, None)
    except SqlError as error:
        return error.sqlstate != "42501"
    return True


def written_value(node: ast.Set) -> str | None:
    """Return the text that SET name = … stores, or None for DEFAULT.

    Raises:
        SqlError: 22023 if a list is given for a parameter that takes a single value.
    """
    if node.values is None:
        return None
    texts = [_text(item) for item in node.values]
    if node.name.lower() == "search_path":
        return ", ".join(
            '"' + text.replace('"', '""') + '"' if text != text.lower() or not text.isidentifier() else text
            for text in texts
        )
    if len(texts) > 1 and node.name.lower() != "datestyle":
        raise SqlError("22023", f"SET {node.name} takes only one argument")
    return ", ".join(texts)


def _text(value: ast.Expression) -> str:
    if isinstance(value, ast.Constant):
        return value.value
    if isinstance(value, ast.Operator) and value.left is None and isinstance(value.right, ast.Constant):
        return value.name + value.right.value
    if isinstance(value, ast.Cast) and isinstance(value.operand, ast.Constant):
        return f"INTERVAL '{value.operand.value}'"
    raise SqlError("42601", "SET accepts only constants", position=value.position)
