"""Advisory locks (PostgreSQL's manual, 9.27.10): the same few things for one bigint or two ints, shared or not, for the session or the transaction.

Who has which is kept behind `Context.system`, which waits where others have to be heard of.
"""

from __future__ import annotations

from collections.abc import Generator

from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import AdvisoryKey

Waiting = Generator[float, None, bool]

_HALF = 0xFFFFFFFF


def _key(first: int, second: int | None) -> AdvisoryKey:
    """What pg_locks calls it: a bigint in two halves, or two ints, all without signs."""
    if second is None:
        return first >> 32 & _HALF, first & _HALF, 1
    return first & _HALF, second & _HALF, 2


def _register_taking(name: str, *, is_shared: bool, in_transaction: bool) -> None:
    """A function that waits, and its like that only tries."""

    def lock(context: Context, first: int, second: int | None = None) -> Generator[float, None, str]:
        yield from context.system.take_lock(_key(first, second), is_shared, in_transaction, True)
        return ""

    def try_lock(context: Context, first: int, second: int | None = None) -> Waiting:
        return context.system.take_lock(_key(first, second), is_shared, in_transaction, False)

    scalar(f"pg_{name}(int8)", f"pg_{name}(int4,int4)", context=True, blocking=True)(lock)
    scalar(f"pg_try_{name}(int8)", f"pg_try_{name}(int4,int4)", context=True, blocking=True)(try_lock)


_register_taking("advisory_lock", is_shared=False, in_transaction=False)
_register_taking("advisory_lock_shared", is_shared=True, in_transaction=False)
_register_taking("advisory_xact_lock", is_shared=False, in_transaction=True)
_register_taking("advisory_xact_lock_shared", is_shared=True, in_transaction=True)


@scalar("pg_advisory_unlock(int8)", "pg_advisory_unlock(int4,int4)", context=True, blocking=True)
def pg_advisory_unlock(context: Context, first: int, second: int | None = None) -> Waiting:
    return _unlock(context, _key(first, second), is_shared=False)


@scalar("pg_advisory_unlock_shared(int8)", "pg_advisory_unlock_shared(int4,int4)", context=True, blocking=True)
def pg_advisory_unlock_shared(context: Context, first: int, second: int | None = None) -> Waiting:
    return _unlock(context, _key(first, second), is_shared=True)


def _unlock(context: Context, key: AdvisoryKey, *, is_shared: bool) -> Waiting:
    is_given_back = yield from context.system.give_lock_back(key, is_shared)
    if not is_given_back:
        mode = "ShareLock" if is_shared else "ExclusiveLock"
        context.notice("01000", f"you don't own a lock of type {mode}", severity="WARNING")
    return is_given_back


@scalar("pg_advisory_unlock_all()", context=True, blocking=True)
def pg_advisory_unlock_all(context: Context) -> Generator[float, None, str]:
    yield from context.system.give_locks_back()
    return ""
