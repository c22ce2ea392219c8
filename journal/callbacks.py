"""Lets a coroutine wait for one of the journal's operations, which report their results to callbacks."""

import asyncio
from collections.abc import Callable
from functools import partial


def result_of[Result](start: Callable[[Callable[[Result], None]], object]) -> asyncio.Future[Result]:
    """Call `start` with a callback, and return a future of the first value that the callback receives."""
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    start(partial(resolve_future, future))
    return future


def resolve_future[Result](future: asyncio.Future[Result], result: Result) -> None:
    """Set the result of a future, unless its waiter has been canceled."""
    if not future.done():
        future.set_result(result)
