"""Server signaling functions (PostgreSQL manual, 9.28.2): cancel a query or terminate a session in any region.

The caller needs the privileges of the target session's role or of pg_signal_backend. Only a superuser may signal a
superuser's session.
"""

from __future__ import annotations

import time
from collections.abc import Generator
from typing import NamedTuple

from frontend.access.memberships import is_superuser
from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import NO_SESSION, SignalName
from storage.catalog.objects import SIGNAL_BACKEND_ROLE_OID

WAIT_SECONDS = 0.01


class _Signal(NamedTuple):
    """A signal, and the phrases that describe it in its permission-denied error."""

    name: SignalName
    action: str
    of_others: str
    whose: str
    of_this: str


_CANCEL = _Signal("cancel", "cancel query", "cancel queries", "whose query is being canceled", "cancel this query")
_TERMINATE = _Signal(
    "terminate", "terminate process", "terminate processes", "whose process is being terminated",
    "terminate this process",
)  # fmt: skip


@scalar("pg_cancel_backend(int4)", context=True, blocking=True)
def pg_cancel_backend(context: Context, process_id: int) -> Generator[float, None, bool]:
    """Cancel a session's current query. Return True if the session exists, even if it is idle."""
    yield from ()
    return _send(context, process_id, _CANCEL)


@scalar("pg_terminate_backend(int4,int8)", context=True, blocking=True)
def pg_terminate_backend(context: Context, process_id: int, timeout_ms: int) -> Generator[float, None, bool]:
    """Terminate a session. Return False if it does not exist.

    If `timeout_ms` is above 0, wait for the session to end, and return False with a warning if it does not end in time.
    """
    if timeout_ms < 0:
        raise SqlError("22003", '"timeout" must not be negative')
    if not _send(context, process_id, _TERMINATE):
        return False
    deadline = time.monotonic() + timeout_ms / 1000
    while timeout_ms and context.system.signal(process_id) != NO_SESSION:
        if time.monotonic() >= deadline:
            unit = "millisecond" if timeout_ms == 1 else "milliseconds"
            context.notice(
                "01000",
                f"backend with PID {process_id} did not terminate within {timeout_ms} {unit}",
                severity="WARNING",
            )
            return False
        yield WAIT_SECONDS
    return True


@scalar("sys.terminate_session(int4)", context=True, blocking=True)
def terminate_session(context: Context, process_id: int) -> Generator[float, None, bool]:
    """End a session like `pg_terminate_backend`, without the warning of the profile `dsql-strict`."""
    return (yield from pg_terminate_backend(context, process_id, 0))


def _send(context: Context, process_id: int, signal: _Signal) -> bool:
    """Signal a session, or return False with a warning. Raises 42501 if the role may not signal it."""
    role = context.system.signal(process_id)
    if not role:
        context.notice("01000", f"PID {process_id} is not a PostgreSQL backend process", severity="WARNING")
        return False
    _require_privilege(context, role, signal)
    if not context.system.signal(process_id, signal.name, role):
        context.notice("01000", f"could not send signal to process {process_id}", severity="WARNING")
        return False
    return True


def _require_privilege(context: Context, role: int, signal: _Signal) -> None:
    principal = context.principal
    if is_superuser(context.authority, role) or role not in context.authority.objects:  # It may be newer.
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
