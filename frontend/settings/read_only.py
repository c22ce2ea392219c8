"""The parameter boreal.read_only_session, and the settings that such a session may not change.

A read-only session is enforced in four places, none of which looks at SQL text:

    `PlanService._plan`      refuses a bound statement that writes, locks rows or calls a function with effects
    `check_functions`    refuses such a function in an expression outside a plan, such as a domain's CHECK
    `dispatch.run`       runs only the utility statements of an allow-list; `copy.run` runs only COPY TO STDOUT
    `require_harmless`   keeps the role, the mode and the parameters for superusers as they are

In addition, all of its transactions are READ ONLY. The mode is part of the plan cache's key, so the session never gets
a plan that was made for a session that may write, and running a plan needs no check.

With the value `rollback`, the session is *rollback-only*. The same checks apply, except that they let through DML, DDL
inside a transaction block, and the functions of sequences. `TransactionBlock` makes these harmless: it proposes
nothing, takes no locks and does not spill to disk. The session has private copies of the sequences. On a node with the
setting `disposable`, only the checks apply, and the session commits like any other.
"""

from __future__ import annotations

from frontend.errors import SqlError
from frontend.settings.privileges import is_for_superusers
from frontend.settings.settings import IDENTITY, READ_ONLY_SESSION, parse_boolean

_ALWAYS_ON = (READ_ONLY_SESSION, "default_transaction_read_only", "transaction_read_only")


def refused(what: str) -> SqlError:
    """Return the 25006 error for an action, such as "execute INSERT", that a read-only session may not perform."""
    hint = f"This session started with {READ_ONLY_SESSION}, and cannot leave that mode."
    return SqlError("25006", f"cannot {what} in a read-only session", hint=hint)


def require_harmless(name: str, value: str | None, *, is_rollback_only: bool = False) -> None:
    """Raise 25006 unless a read-only or rollback-only session may set the parameter to `value`.

    RESET (`value` is None) is harmless, because it restores the value that the session started with.
    """
    if value is None:
        return
    lowered = name.lower()
    if is_rollback_only and lowered.endswith("transaction_isolation") and value.lower().startswith("read "):
        raise refused("use an isolation level that takes locks")
    if lowered in _ALWAYS_ON:
        if is_rollback_only and (lowered != READ_ONLY_SESSION or value.lower() == "rollback"):
            return
        if not parse_boolean(value):
            raise refused(f'turn off "{lowered}"')
    elif lowered in IDENTITY or is_for_superusers(lowered):
        raise refused(f'set parameter "{lowered}"')
