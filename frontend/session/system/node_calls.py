"""Decorators for the methods of a session that use the node's shared state, of which a forked worker has only a copy.

A worker passes such a call to its session in the node (`frontend.offload.worker_pool.Worker`). The arguments and the
result are pickled.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

from frontend.evaluation.system_information import Steps

Waiting = TypeVar("Waiting", bound=Callable[..., Steps[Any]])


def runs_in_node[Method: Callable[..., Any]](method: Method) -> Method:
    """Make a plain method of `Context.system` run in the node."""

    @wraps(method)
    def call(self: Any, *arguments: Any) -> Any:
        if (worker_side := self._client.replies.worker_side) is not None:
            return worker_side.ask("system", method.__name__, *arguments)
        return method(self, *arguments)

    return cast("Method", call)


def waits_in_node[Waiting: Callable[..., Steps[Any]]](method: Waiting, path: str = "") -> Waiting:
    """Make a generator method run in the node, and keep its statement from being forked meanwhile.

    Args:
        path: What precedes the method's name after `Context.system`, such as "slots.".
    """

    @wraps(method)
    def steps(self: Any, *arguments: Any, **named: Any) -> Steps[Any]:
        if (worker_side := self._client.replies.worker_side) is not None:
            return worker_side.ask("wait", path + method.__name__, arguments, named)
        return (yield from self._client.tasks.in_node(method(self, *arguments, **named)))

    return cast("Waiting", steps)
