"""Stack inspection that decides whether the running code can be preempted or offloaded to a forked worker.

**Shared state is never left half changed.** A statement is preempted by an exception that may be raised between any two
instructions. That is allowed only while every frame on the stack belongs to a module in `PREEMPTIBLE`, so a new module
is safe by default. Code in those modules that fills a cache for all sessions must build the value separately and store
it only when it is complete. It must change a session's state, such as its role, with a context manager from a module
that is not preemptible. That always exits, because no exception is raised while `is_switching_context`.

**Two kinds of work.** Tasks are generators that `run_offloadable` drives. Inline statements run directly inside a
message handler and pay nothing for being offloadable, because they are recognized from their stack frames
(`offloadable_session`). Their session catches `Offloaded` and waits for the worker's reply.
"""

from __future__ import annotations

import sys
from collections.abc import Generator
from itertools import accumulate
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, Protocol

from frontend.evaluation.large_values import ValueTooLarge
from frontend.evaluation.safepoints import (
    INLINE_ENTRY_POINTS,
    INLINE_EXECUTORS,
    OPTIONAL,
    PLAN_FILE,
    ROW_ENCODER_FILE,
    SHARED_CACHE_BUILDERS,
    STATEMENT_PLANNERS,
)

if TYPE_CHECKING:
    from frontend.offload.interfaces import OffloadSessionState

PREEMPTIBLE = frozenset(
    {
        # Packages and modules that compute values, plans and catalog rows.
        "frontend.access.acl", "frontend.access.memberships", "frontend.access.privileges", "frontend.builtin",
        "frontend.errors", "frontend.evaluation.context", "frontend.evaluation.large_values",
        "frontend.evaluation.costs", "frontend.evaluation.routines", "frontend.evaluation.system_information",
        "frontend.settings", "frontend.sql", "frontend.types",
        "storage.catalog.catalog", "storage.catalog.dependencies", "storage.catalog.objects",
        "storage.catalog.maps", "storage.catalog.partitions", "storage.catalog.publications",
        "storage.catalog.differences", "storage.catalog.type_oids", "storage.encoding.arrays",
        "storage.encoding.ascii_case", "storage.encoding.keys", "storage.encoding.records", "storage.encoding.rows",
        # Measuring sizes. The functions that write are called only by the storage view, which is not preemptible.
        "storage.encoding.versions", "storage.mvcc.logical_sizes",
        # The path from a message to a plan and from rows to a reply, which changes only one session's state.
        "frontend.services.plans.bulk_values", "frontend.services.plans.plan_service",
        "frontend.services.plans.plan_cache", "frontend.services.plans.warm_up",
        "frontend.services.plans.plan_variants", "frontend.session.commands.bulk_values",
        "frontend.session.commands.concurrent_index", "frontend.session.commands.copy",
        "frontend.session.commands.cursors", "frontend.session.commands.ddl", "frontend.session.commands.dispatch",
        "frontend.session.protocol.function_call",
        "frontend.session.commands.event_triggers", "frontend.session.commands.explain",
        "frontend.session.commands.large_statements", "frontend.session.commands.results",
        "frontend.session.commands.transactions", "frontend.session.protocol.extended_query",
        "frontend.session.protocol.fast_path", "frontend.session.protocol.handlers",
        "frontend.session.protocol.simple_query", "frontend.session.state.as_of", "frontend.session.state.client",
        "frontend.session.state.clock", "frontend.session.state.copy_input", "frontend.session.state.portals",
        "frontend.session.state.prepared", "frontend.session.state.replies", "frontend.session.state.retry",
        "frontend.session.state.runner", "frontend.sql.explain.expressions", "frontend.sql.explain.formats",
        "frontend.sql.explain.plans", "frontend.wire.client_encoding", "frontend.wire.codec.copy_binary",
        "frontend.wire.codec.copy_in", "frontend.wire.codec.copy_options", "frontend.wire.codec.copy_out",
        "frontend.wire.codec.messages", "frontend.wire.codec.row_encoder",
        # The choice between rows and columns. It only reads the state of the `ColumnStore`, and asks it to change.
        "frontend.columnar.execution", "frontend.columnar.formats", "frontend.columnar.signatures",
        "frontend.columnar.splitting", "frontend.columnar.translation",
        # The compilation of a vector index's expression, which changes nothing.
        "frontend.vectors.expressions",
        # sys.journal, sys.conflicts and sys.undo_sql.
        "frontend.stream.changes", "frontend.stream.conflicts", "frontend.stream.decoder",
        "frontend.stream.journal_table", "frontend.stream.relations", "frontend.stream.undo",
        # The encoders and privilege checks of change streams, whose state belongs to one consumer.
        "frontend.stream.privileges", "frontend.stream.publications", "frontend.stream.selection",
        "frontend.stream.jsonlines", "frontend.stream.jsonvalues", "frontend.stream.pgoutput", "frontend.stream.text",
        # Libraries that the modules above call, or that call back into them.
        "_collections_abc", "abc", "base64", "codecs", "collections", "contextlib", "copy", "copyreg", "cryptography",
        "dataclasses", "datetime", "decimal", "encodings", "enum", "functools", "hashlib", "heapq", "hmac", "ipaddress",
        "json", "msgspec", "pickle", "random", "re", "re2", "secrets", "sortedcontainers", "sqlglot", "string", "types",
        "typing", "uuid", "xml", "zoneinfo",
    }
)  # fmt: skip
"""Modules, and packages with all their modules, whose code may be preempted."""

NOT_PREEMPTIBLE = frozenset({"frontend.sql.ddl.draft", "frontend.sql.ddl.sequence_allocator"})
"""Exceptions within the preemptible packages. These modules allocate node-wide identifiers and sequence values."""

MANY_RELATIONS = 16
"""The number of relations that can explain why an ordinary statement takes long to plan."""

_is_preemptible: dict[str, bool] = {}
"""A cache of `is_preemptible` results by module name."""

Work = Generator[Any, None, Any]
"""A generator that yields the signals of `frontend.offload.tasks` and returns a result to its caller."""


class WorkerHandle(Protocol):
    """A session's handle on the forked worker that continues its work."""

    def follow(self) -> Work:
        """Forward the worker's messages until it ends, and return its result or raise its error."""


class Offloaded(BaseException):
    """Raised in the node to unwind work that continues in a forked worker.

    It is not an Exception, so that no intermediate handler mistakes it for the result of the work.
    """

    def __init__(self, worker: WorkerHandle) -> None:
        super().__init__("the work was offloaded to a forked worker")
        self.worker = worker


def offloaded_to(end: BaseException | None) -> WorkerHandle | None:
    """Return the worker that continues the work if `end` means that it was offloaded; otherwise None.

    The exception's context chain is searched, so errors raised during cleanup after `Offloaded` are ignored.
    """
    while end is not None:
        if isinstance(end, Offloaded):
            return end.worker
        end = end.__context__
    return None


class OffloadableTask:
    """A wrapper that marks, on the call stack, a session's running work as eligible to move to a forked worker.

    Attributes:
        builds_shared_cache: Whether the task's last step spent a long time filling a cache for all sessions.
    """

    __slots__ = ("session", "builds_shared_cache")

    def __init__(self, session: OffloadSessionState) -> None:
        self.session = session
        self.builds_shared_cache = False

    def step(self, work: Work, thrown: BaseException | None) -> Any:
        """Resume the generator `work`, throwing `thrown` into it unless None, and return what it yields next.

        The work may be offloaded to a forked worker while this frame is on the stack.
        """
        return work.send(None) if thrown is None else work.throw(thrown)


OFFLOADABLE_STEP = OffloadableTask.step.__code__
"""The code object whose frame on the stack marks the work that it calls as offloadable."""


def offloadable_session(frame: FrameType | None) -> OffloadSessionState | None:
    """Return the session whose work is running in `frame`, if that work can be offloaded right now.

    Return None if no offloadable work is running, or if the stack contains code that may be changing shared state.

    Raises:
        ValueTooLarge: The work cannot be offloaded, but is inside an `OPTIONAL` function that can be abandoned.
    """
    if is_switching_context(frame):
        return None
    called: FrameType | None = None
    is_optional = False
    while frame is not None:
        code = frame.f_code
        if code is OFFLOADABLE_STEP:
            task: OffloadableTask = frame.f_locals["self"]
            return task.session if called is not None else None
        if id(code) in INLINE_ENTRY_POINTS:
            session: OffloadSessionState = frame.f_locals["self"].session
            return session if called is not None and _is_inline_executor(called.f_code) else None
        if not is_preemptible(frame):
            break
        is_optional = is_optional or (id(code) in OPTIONAL and called is not None)
        called, frame = frame, frame.f_back
    if is_optional:
        raise ValueTooLarge
    return None


def is_building_shared_cache(frame: FrameType | None) -> bool:
    """Check whether `frame` belongs to a task that is filling a cache for all sessions (`SHARED_CACHE_BUILDERS`).

    If so, also set `builds_shared_cache` on the task.
    """
    found = False
    while frame is not None:
        if frame.f_code is OFFLOADABLE_STEP:
            if found:
                frame.f_locals["self"].builds_shared_cache = True
            return found
        found = found or id(frame.f_code) in SHARED_CACHE_BUILDERS or _plans_many_relations(frame)
        frame = frame.f_back
    return False


def _plans_many_relations(frame: FrameType) -> bool:
    if id(frame.f_code) not in STATEMENT_PLANNERS:
        return False
    statement = frame.f_locals.get("bound") or frame.f_locals.get("binding")
    return statement is not None and len(statement.relations) >= MANY_RELATIONS


def is_switching_context(innermost: FrameType | None) -> bool:
    """Check whether the running frame enters or leaves a `with` block, so that an exception would skip its cleanup."""
    return innermost is not None and (
        innermost.f_code.co_name in ("__enter__", "__exit__") or innermost.f_globals.get("__name__") == "contextlib"
    )


def is_preemptible(frame: FrameType) -> bool:
    """Check whether the function in this frame may be preempted at any instruction.

    Generated code (plans, row encoders, methods of named tuples) belongs to no module and is preemptible. Finalizers
    are not, because Python ignores their exceptions. They include the cleanup of a generator that is being closed.
    """
    code = frame.f_code
    if code.co_name == "__del__":
        return False
    if isinstance(end := sys.exception(), GeneratorExit) and end.__traceback__ and end.__traceback__.tb_frame is frame:
        return False
    if code.co_filename.startswith("<") and not code.co_filename.startswith("<frozen "):
        return True
    name = frame.f_globals.get("__name__", "")
    found = _is_preemptible.get(name)
    if found is None:
        enclosing = set(accumulate(name.split("."), "{}.{}".format))
        found = _is_preemptible[name] = bool(enclosing & PREEMPTIBLE) and not enclosing & NOT_PREEMPTIBLE
    return found


def _is_inline_executor(code: CodeType) -> bool:
    return id(code) in INLINE_EXECUTORS or code.co_filename.startswith((PLAN_FILE, ROW_ENCODER_FILE))
