"""Profiles: the sets of defaults and rules that make a node behave like PostgreSQL or like Aurora DSQL.

A profile belongs to a node and changes nothing that is stored, so a data directory can be opened with any profile. The
rules of a strict profile are in `frontend.sql.dsql.rules`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from frontend.evaluation.context import Context


@dataclass(frozen=True, slots=True)
class Profile:
    """The behavior that a node shows to its clients.

    Attributes:
        defaults: Initial values of parameters. Settings of the database, the role and the client override them.
        facts: Values of read-only parameters.
        version: The result of version(). `{}` stands for the parameter server_version.
        is_strict: Whether DSQL's refusals and limits apply.
    """

    defaults: Mapping[str, str] = field(default_factory=dict)
    facts: Mapping[str, str] = field(default_factory=dict)
    version: str = "PostgreSQL {} (Boreal)"
    is_strict: bool = False


_OPTIMISTIC = {"default_transaction_isolation": "repeatable read"}

PROFILES = {
    "postgres": Profile(),
    "dsql": Profile(_OPTIMISTIC),
    "dsql-strict": Profile(
        _OPTIMISTIC, {"server_version": "16.15", "server_version_num": "160015"}, "PostgreSQL 16", is_strict=True
    ),
}


def profile_of(context: Context) -> Profile:
    """Return the profile of the node on which an expression is evaluated."""
    return PROFILES[context.get_setting("boreal.profile") or "postgres"]
