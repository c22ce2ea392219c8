"""Server signaling functions (PostgreSQL manual, 9.28.2): cancel a query or terminate a session on this node.

The caller needs the privileges of the target session's role or of pg_signal_backend. Only a superuser may signal a
superuser's session.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import NamedTuple

from frontend.access.memberships import is_superuser
from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from storage.catalog.objects import SIGNAL_BACKEND_ROLE_OID

WAIT_SECONDS = 0.01


class _Signal(NamedTuple):
    """The phrases that describe a signal in its permission-denied error."""

    action: str
    of_others: str
    whose: str
    of_this: str


_CANCEL = _Signal("cancel query", "cancel queries", "whose query is being canceled", "cancel this query")
_TERMINATE = _Signal(
    "terminate process", "terminate processes", "whose process is being terminated", "terminate this process"
)


@scalar("pg_cancel_backend(int4)", context=True)
def pg_cancel_backend(context: Context, process_id: int) -> bool:
    """Cancel a session's current query. Return True if the session exists, even if it is idle."""
    if not _may_signal(context, process_id, _CANCEL):
        return False
    context.system.cancel(process_id)
    return True


@scalar("pg_terminate_backend(int4,int8)", context=True, blocking=True)
def pg_terminate_backend(context: Context, process_id: int, timeout_ms: int) -> Generator[float, None, bool]:
    """Terminate a session. Return False if it does not exist.

    If `timeout_ms` is above 0, wait for the session to end, and return False with a warning if it does not end in time.
    """
    if timeout_ms < 0:
        raise SqlError("22003", '"timeout" must not be negative')
    if not _may_signal(context, process_id, _TERMINATE):
        return False
    context.system.terminate(process_id)
    waited = 0.0
    while timeout_ms and context.system.role_of(process_id) is not None:
        if waited * 1000 >= timeout_ms:
            unit = "millisecond" if timeout_ms == 1 else "milliseconds"
            context.notice(
                "01000",
                f"backend with PID {process_id} did not terminate within {timeout_ms} {unit}",
                severity="WARNING",
            )
            return False
        yield WAIT_SECONDS
        waited += WAIT_SECONDS
    return True


@scalar("sys.terminate_session(int4)", context=True, blocking=True)
def terminate_session(context: Context, process_id: int) -> Generator[float, None, bool]:
    """End a session like `pg_terminate_backend`, which the profile `dsql-strict` refuses."""
    return (yield from pg_terminate_backend(context, process_id, 0))


def _may_signal(context: Context, process_id: int, signal: _Signal) -> bool:
    """Check whether the session exists, with a warning if not. Raises 42501 if the role may not signal it."""
    role = context.system.role_of(process_id)
    if role is None:
        context.notice("01000", f"PID {process_id} is not a PostgreSQL backend process", severity="WARNING")
        return False
    principal = context.principal
    if is_superuser(context.authority, role):
        allowed = principal.is_superuser
        who = "the SUPERUSER attribute"
        detail = f"Only roles with {who} may {signal.of_others} of roles with {who}."
    else:
        allowed = principal.has_privileges_of(role) or principal.has_privileges_of(SIGNAL_BACKEND_ROLE_OID)
        detail = (
            f'Only roles with privileges of the role {signal.whose} or with privileges of the "pg_signal_backend" '
            "role may "
            f"{signal.of_this}."
        )
    if not allowed:
        raise SqlError("42501", f"permission denied to {signal.action}", detail=detail)
    return True
