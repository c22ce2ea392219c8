"""Advisory lock functions (PostgreSQL manual, 9.27.10).

Each operation takes one bigint or two ints as the key, and has shared and exclusive, session-level and
transaction-level variants. The lock state is kept behind `Context.system`, whose calls wait when they depend on other
sessions or nodes.
"""

from __future__ import annotations

from collections.abc import Generator

from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import AdvisoryKey

Waiting = Generator[float, None, bool]

_HALF = 0xFFFFFFFF


def _key(first: int, second: int | None) -> AdvisoryKey:
    """Return the lock's identity as pg_locks shows it: (classid, objid, objsubid).

    The first two are unsigned: the halves of a bigint key (objsubid 1), or the two int keys (objsubid 2).
    """
    if second is None:
        return first >> 32 & _HALF, first & _HALF, 1
    return first & _HALF, second & _HALF, 2


def _register_lock_functions(name: str, *, is_shared: bool, in_transaction: bool) -> None:
    """Register the blocking function `pg_<name>` and its non-blocking variant `pg_try_<name>`."""

    def lock(context: Context, first: int, second: int | None = None) -> Generator[float, None, str]:
        yield from context.system.take_lock(_key(first, second), is_shared, in_transaction, True)
        return ""

    def try_lock(context: Context, first: int, second: int | None = None) -> Waiting:
        return context.system.take_lock(_key(first, second), is_shared, in_transaction, False)

    scalar(f"pg_{name}(int8)", f"pg_{name}(int4,int4)", context=True, blocking=True)(lock)
    scalar(f"pg_try_{name}(int8)", f"pg_try_{name}(int4,int4)", context=True, blocking=True)(try_lock)


_register_lock_functions("advisory_lock", is_shared=False, in_transaction=False)
_register_lock_functions("advisory_lock_shared", is_shared=True, in_transaction=False)
_register_lock_functions("advisory_xact_lock", is_shared=False, in_transaction=True)
_register_lock_functions("advisory_xact_lock_shared", is_shared=True, in_transaction=True)


@scalar("pg_advisory_unlock(int8)", "pg_advisory_unlock(int4,int4)", context=True, blocking=True)
def pg_advisory_unlock(context: Context, first: int, second: int | None = None) -> Waiting:
    return _unlock(context, _key(first, second), is_shared=False)


@scalar("pg_advisory_unlock_shared(int8)", "pg_advisory_unlock_shared(int4,int4)", context=True, blocking=True)
def pg_advisory_unlock_shared(context: Context, first: int, second: int | None = None) -> Waiting:
    return _unlock(context, _key(first, second), is_shared=True)


def _unlock(context: Context, key: AdvisoryKey, *, is_shared: bool) -> Waiting:
    yield from ()  # Like a blocking function, this runs only where a retry restores the session's lock counts.
    is_released = context.system.release_advisory_lock(key, is_shared)
    if not is_released:
        mode = "ShareLock" if is_shared else "ExclusiveLock"
        context.notice("01000", f"you don't own a lock of type {mode}", severity="WARNING")
    return is_released


@scalar("pg_advisory_unlock_all()", context=True, blocking=True)
def pg_advisory_unlock_all(context: Context) -> Generator[float, None, str]:
    yield from ()
    context.system.release_advisory_locks()
    return ""
