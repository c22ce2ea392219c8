"""Limits that keep large values and long calls out of the event loop that serves all sessions.

A signal handler cannot interrupt C code, and most work on a large value is a single C call (`'x' * 900_000_000`, md5,
json, int → str). The work is therefore estimated before the call. Its *cost* is given in bytes: the size of a value
that a linear-time function takes as long to process.

    call_costly(cost_bytes, function, …)   a call that may take long or allocate much
      ├─ up to VALUE_BYTES_MAX             runs here
      ├─ the statement can be offloaded    the statement continues in a forked worker
      ├─ the caller can wait               this call alone runs in a forked worker
      └─ otherwise                         runs here up to UNISOLATED_BYTES_MAX, and raises 54000 beyond

    check_value_size(size_bytes)           before building a value at the speed of copying memory
      ├─ above 1 GB                        54000, as in PostgreSQL
      ├─ up to VALUE_BYTES_MAX             returns
      ├─ the statement can be offloaded    the statement continues in a forked worker
      └─ otherwise                         returns up to NON_OFFLOADABLE_BYTES_MAX, and raises 54000 beyond

SQL functions and type input and output get the first from `guarded`, without doing anything themselves
(`frontend.evaluation.costs`). Only a function whose cost does not follow from the size of its arguments, such as repeat
or crypt, calls one of the two.

Only the limit of 1 GB applies in a forked worker, in a tool, or if `enable_size_checks` has not been called.
`frontend.offload` implements the offloading. Without it, the checks raise `ValueTooLarge`. That is neither an SqlError
nor an Exception, so no handler between the function and the code that started the statement can mistake it for the
statement's result.
"""

from __future__ import annotations

import io
import pickle
import sys
from collections.abc import Callable, Iterator, MappingView, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from types import FrameType
from typing import Any, Protocol, cast

from frontend.errors import SqlError
from frontend.evaluation.safepoints import ROUTINE_STEPS, WITH_FALLBACK
from storage.encoding.arrays import ShiftedArray

Cost = Callable[[Sequence[int]], int]
"""A function from the sizes of a call's arguments to its cost, both in bytes."""

SMALL_BYTES_MAX = 16 << 10
"""The total size of arguments up to which every `Cost` is at most `VALUE_BYTES_MAX`."""

VALUE_BYTES_MAX = 1 << 20
"""The largest value that the event loop creates or processes: a few milliseconds for any linear-time function."""

UNISOLATED_BYTES_MAX = 8 << 20
"""The highest cost of a call that cannot run in a forked worker, for example because it checks a domain's routine."""

NON_OFFLOADABLE_BYTES_MAX = 64 << 20
"""The size limit for the values of work that cannot be offloaded, unless the node has little memory.

This covers routines, cursors, arguments of EXECUTE and AS OF, and commands other than queries and DML.
"""

TEXT_BYTES_MAX = 0x3FFFFFFF
"""PostgreSQL's MaxAllocSize."""

_ARRAYS = (list, ShiftedArray)
ELEMENT_BYTES = 8
"""The size of an array element or a field, in addition to that of its value if it has a variable size."""

_CONTAINER_BYTES = 64
_CACHED_BYTES_MAX = 256 << 10


class Workers(Protocol):
    """The forked workers of the node (`frontend.offload.calls.CallWorkers`)."""

    def offload(self, frame: FrameType | None) -> None:
        """Move the statement that is running in `frame` to a worker if possible. Return in the process that has it."""

    def call(self, frame: FrameType, function: Callable[[], bytes]) -> bytes | None:
        """Wait for the result of `function` from a worker. Return None if that is impossible."""


_bytes_max = sys.maxsize
_held_bytes_max = NON_OFFLOADABLE_BYTES_MAX
_workers: Workers | None = None


class ValueTooLarge(BaseException):
    """The statement needs a value that is too large for the event loop, or (`size_bytes` is 0) it takes too long."""

    def __init__(self, size_bytes: int = 0) -> None:
        super().__init__(f"a value of {size_bytes} bytes")
        self.size_bytes = size_bytes


def value_bytes(value: Any) -> int:
    """Return the approximate size of a SQL value, or any size above 1 GB if it is larger.

    An array or row can refer to one object many times, and each reference counts. A character counts as one byte.
    """
    kind = type(value)
    if kind is str or kind is bytes:
        return len(value)
    if kind is Decimal:
        return 2 * int(value.__sizeof__())  # about one byte for each digit
    if not isinstance(value, (list, tuple)):
        return 0
    size = _CONTAINER_BYTES + ELEMENT_BYTES * len(value)
    if kind in _ARRAYS:  # Its elements have one type.
        kind = type(next(filter(None, value), None))
        if kind is str or kind is bytes:
            return size + sum(map(len, filter(None, value)))
        if kind in (int, float, bool, type(None)):
            return size
    for item in value:
        size += value_bytes(item)
        if size > TEXT_BYTES_MAX:
            break
    return size


def check_value_size(size_bytes: int) -> None:
    """Move (offload) the running statement to a forked worker if a value of this size would stall the event loop.

    Call this before creating the value.

    Raises:
        BaseException: `Offloaded` if the statement continues in a forked worker. `ValueTooLarge` if there are no
            workers, or if the statement cannot be offloaded inside a `WITH_FALLBACK` function.
        SqlError: 54000 above 1 GB, or above `NON_OFFLOADABLE_BYTES_MAX` if the statement cannot be offloaded.
    """
    if size_bytes > TEXT_BYTES_MAX or (size_bytes > _bytes_max and _stays(size_bytes) and size_bytes > _held_bytes_max):
        raise _too_large(size_bytes)


def check_element_count(count: int) -> None:
    """Call `check_value_size` for a list that is about to be built."""
    check_value_size(ELEMENT_BYTES * count)


def joined(separator: str, parts: Sequence[str]) -> str:
    """Return `separator.join(parts)`, after `check_value_size`."""
    check_value_size(sum(map(len, parts)) + len(separator) * len(parts))
    return separator.join(parts)


def call_costly[Result](cost_bytes: int, function: Callable[..., Result], *arguments: Any) -> Result:
    """Return `function(*arguments)`, from a process that can be killed if it would stall the event loop.

    The function must not change anything but the session's settings and random numbers. Its result must be picklable.
    An iterator or a dictionary view may be replaced by an iterator over a list of its items.

    Raises:
        BaseException: `Offloaded` and `ValueTooLarge`, as in `check_value_size`; `Interrupted` if the statement was
            canceled or the worker has run out of memory.
        SqlError: The function's error; 54000 if the result is too large for the node, or no worker can make the call.
    """
    if cost_bytes > _bytes_max and _stays(cost_bytes):
        assert _workers is not None
        pickled = _workers.call(sys._getframe(), partial(_pickled_result, function, arguments))
        if pickled is not None:
            is_iterator, result = pickle.load(_PreemptibleInput(pickled))
            return cast("Result", iter(result) if is_iterator else result)
        if cost_bytes > UNISOLATED_BYTES_MAX:
            raise SqlError(
                "54000",
                "a value is too large to be processed here",
                detail="The work would block other sessions, and cannot be moved to a forked worker.",
            )
    return function(*arguments)


def guarded[Result](function: Callable[..., Result], cost: Cost) -> Callable[..., Result]:
    """Return a function that calls `function` through `call_costly`, and raises 54000 for arguments above 1 GB."""

    def call(*arguments: Any) -> Result:
        size = 0
        for argument in arguments:
            size += len(argument) if type(argument) is str else value_bytes(argument)
        if size <= SMALL_BYTES_MAX:
            return function(*arguments)
        sizes = [value_bytes(argument) for argument in arguments]
        if size > TEXT_BYTES_MAX:
            raise _too_large(size)
        return call_costly(cost(sizes), function, *arguments)

    return call


def guarded_conversion[Result](function: Callable[..., Result]) -> Callable[..., Result]:
    """Return a faster equivalent of `guarded` for a function that is linear in its first argument."""

    def call(value: Any, *rest: Any) -> Result:
        if (size := value_bytes(value)) <= _bytes_max and size <= TEXT_BYTES_MAX:
            return function(value, *rest)
        return guarded(function, sum)(value, *rest)

    return call


def text_cache[Function: Callable[..., Any]](entries_max: int) -> Callable[[Function], Function]:
    """Return an `lru_cache` decorator for a function whose first argument is a client's text, such as a pattern.

    The cache is emptied whenever texts of `_CACHED_BYTES_MAX` have been added. A hit takes no extra time.
    """

    def decorate(function: Function) -> Function:
        added_bytes = 0

        @lru_cache(entries_max)
        def cached(text: str | bytes, *rest: Any, **keywords: Any) -> Any:
            nonlocal added_bytes
            result = function(text, *rest, **keywords)
            added_bytes += len(text)
            if added_bytes > _CACHED_BYTES_MAX:
                cached.cache_clear()
                added_bytes = 0
            return result

        return cast("Function", cached)

    return decorate


def _stays(size_bytes: int) -> bool:
    """Try to offload the statement. Return True in the node if that is impossible, and False in the worker."""
    if _workers is None:
        if size_bytes <= _bytes_max:  # The watchdog has offloaded the statement since the caller's comparison.
            return False
        raise ValueTooLarge(size_bytes)
    _workers.offload(sys._getframe(1))
    frame: FrameType | None = sys._getframe(1)
    while size_bytes > _bytes_max and frame is not None and id(frame.f_code) not in ROUTINE_STEPS:
        if id(frame.f_code) in WITH_FALLBACK:
            raise ValueTooLarge(size_bytes)
        frame = frame.f_back
    return size_bytes > _bytes_max


def _too_large(size_bytes: int) -> SqlError:
    if size_bytes > TEXT_BYTES_MAX:
        return SqlError("54000", "out of memory", detail=f"A value of {size_bytes} bytes is larger than 1 GB.")
    return SqlError(
        "54000",
        f"a value of more than {_held_bytes_max >> 20} MB cannot be used here",
        detail="This limit applies in routines, cursors, arguments of EXECUTE and AS OF, and utility commands.",
    )


def _pickled_result(function: Callable[..., Any], arguments: Sequence[Any]) -> bytes:
    result = function(*arguments)
    is_iterator = isinstance(result, Iterator | MappingView)
    items = tuple(result) if is_iterator else result
    if (size_bytes := value_bytes(items)) > _held_bytes_max:
        raise _too_large(size_bytes)
    return pickle.dumps((is_iterator, items), pickle.HIGHEST_PROTOCOL)


class _PreemptibleInput(io.BytesIO):
    """The input of `pickle.load`, which runs Python code, and so handles signals, after every 64 KiB."""

    def read(self, size: int | None = -1, /) -> bytes:
        return super().read(size)


def enable_size_checks(workers: Workers | None = None, held_bytes_max: int = NON_OFFLOADABLE_BYTES_MAX) -> None:
    """Enable size checks in this process, whose event loop serves all sessions.

    Args:
        workers: Where large values are processed. If None, `ValueTooLarge` is raised instead.
        held_bytes_max: The size of the largest value in work that cannot be offloaded.
    """
    global _bytes_max, _held_bytes_max, _workers
    _bytes_max, _held_bytes_max, _workers = VALUE_BYTES_MAX, held_bytes_max, workers


def disable_size_checks() -> None:
    """Disable size checks in this process. A forked worker calls this on startup, as it serves no other session."""
    global _bytes_max, _workers
    _bytes_max, _workers = sys.maxsize, None
