"""Which work can be left just now, to go on in a copy of the node: the frames on the stack tell.

**Shared state is never left half changed.** A statement is preempted by an exception that may come between any two
instructions. That is allowed only while every frame on the stack belongs to a module in `PREEMPTIBLE`, so a new module
is safe by default. Code in those modules that fills a cache for all sessions builds the value aside and stores it when
it is complete.

**Two kinds of work.** Tasks are generators, and `carried` drives them. Bounded statements run at once, inside a message handler,
and cost nothing for being able to leave: the frames on the stack tell that they are at work (`at_work`). Their session
catches `Left`, and waits for the reply.
"""

from __future__ import annotations

from collections.abc import Generator
from itertools import accumulate
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, Protocol

from frontend.evaluation.large_values import Heavy
from frontend.evaluation.safepoints import ANSWERING, BOUNDED, FOR_ALL, OPTIONAL, PLAN_FILE, ROW_ENCODER_FILE

if TYPE_CHECKING:
    from frontend.offload.interfaces import PortableSession

PREEMPTIBLE = frozenset(
    {
        # Packages and modules that compute values, plans and catalog rows.
        "frontend.access.acl", "frontend.builtin", "frontend.evaluation.context", "frontend.errors", "frontend.sql.functions",
        "frontend.evaluation.large_values", "frontend.evaluation.system_information", "frontend.builtin.keywords", "frontend.access.memberships", "frontend.settings",
        "frontend.access.privileges", "frontend.sql", "frontend.sql.system_catalog", "frontend.types",
        "storage.catalog.objects", "storage.encoding.keys", "storage.encoding.ascii_case", "storage.encoding.records", "storage.encoding.rows", "storage.catalog.type_oids",
        # The way from a message to a plan and from rows to a reply, which changes one session only.
        "frontend.gateway.bulk_values", "frontend.gateway.plan_variants", "frontend.gateway.plan_cache",
        "frontend.gateway.node_state",
        "frontend.session.state.as_of", "frontend.session.state.client", "frontend.session.state.clock", "frontend.session.commands.dispatch",
        "frontend.session.state.copy_input", "frontend.session.commands.copy", "frontend.session.commands.cursors", "frontend.session.commands.ddl",
        "frontend.session.commands.do_block", "frontend.session.commands.explain", "frontend.sql.explain.expressions",
        "frontend.sql.explain.formats", "frontend.sql.explain.plans", "frontend.session.protocol.extended_query",
        "frontend.session.commands.concurrent_index", "frontend.session.commands.large_statements", "frontend.session.commands.bulk_values",
        "frontend.session.state.portals", "frontend.session.state.prepared", "frontend.session.protocol.handlers", "frontend.session.state.replies",
        "frontend.session.state.runner", "frontend.session.protocol.fast_path", "frontend.session.protocol.simple_query",
        "frontend.session.commands.results", "frontend.session.commands.transactions", "frontend.session.state.retry",
        "frontend.wire.codec.copy_options", "frontend.wire.codec.copy_binary", "frontend.wire.codec.copy_in", "frontend.wire.codec.copy_out",
        "frontend.wire.codec.messages", "frontend.wire.codec.row_encoder", "frontend.wire.client_encoding",
        # sys.journal and sys.conflicts.
        "frontend.stream.changes", "frontend.stream.decoder", "frontend.stream.journal_table", "frontend.stream.conflicts",
        "frontend.stream.relations",
        # Libraries that those call, or that call them back.
        "_collections_abc", "abc", "base64", "codecs", "collections", "contextlib", "copy", "copyreg", "cryptography",
        "dataclasses", "datetime", "decimal", "encodings", "enum", "functools", "hashlib", "heapq", "hmac", "ipaddress",
        "json", "msgspec", "pickle", "random", "re", "re2", "secrets", "sortedcontainers", "sqlglot", "string", "types",
        "typing", "uuid", "xml", "zoneinfo",
    }
)  # fmt: skip
"""Modules, and packages with all their modules, whose code may be preempted."""

NOT_PREEMPTIBLE = frozenset({"frontend.sql.ddl.draft", "frontend.sql.ddl.sequence_allocator"})
"""The exceptions within those packages: they allocate identifiers and sequence values for the whole node."""

_is_preemptible: dict[str, bool] = {}
"""By module name."""

Work = Generator[Any, None, Any]
"""Yields the signals of `frontend.offload.tasks`, and returns what its caller needs to know."""


class Followed(Protocol):
    """The copy in which work goes on, as its session sees it."""

    def follow(self) -> Work:
        """Hand on what the copy says, until it ends; returns or raises what its work did."""


class Left(BaseException):
    """Raised through work that goes on in a copy. No Exception: no handler on the way may take it for the work's result."""

    def __init__(self, copy: Followed) -> None:
        super().__init__("the work goes on in a copy of the node")
        self.copy = copy


def copy_left_to(end: BaseException | None) -> Followed | None:
    """The copy in which work goes on that has ended here with this exception; None where it has really ended. What is raised while others
    clean up behind `Left` means nothing."""
    while end is not None:
        if isinstance(end, Left):
            return end.copy
        end = end.__context__
    return None


class Carriage:
    """One task that may leave.

    Attributes:
        works_for_all: in its last step it has made something that the node keeps for all sessions, and took long.
    """

    __slots__ = ("session", "works_for_all")

    def __init__(self, session: PortableSession) -> None:
        self.session = session
        self.works_for_all = False

    def step(self, work: Work, thrown: BaseException | None) -> Any:
        """The work's next signal. While this frame is on the stack the work may leave."""
        return work.send(None) if thrown is None else work.throw(thrown)


CARRIED = Carriage.step.__code__
"""Below it on the stack is work that may leave."""


def at_work(frame: FrameType | None) -> PortableSession | None:
    """Whose work runs in these frames and can be left just now; None where there is none, or something is under way that all share.

    Raises:
        Heavy: there is none, but a function that need not be done at all.
    """
    called: FrameType | None = None
    is_optional = False
    while frame is not None:
        code = frame.f_code
        if code is CARRIED:
            carriage: Carriage = frame.f_locals["self"]
            return carriage.session if called is not None else None
        if id(code) in BOUNDED:
            session: PortableSession = frame.f_locals["self"].session
            return session if called is not None and _answers(called.f_code) else None
        if not is_preemptible(frame):
            break
        is_optional = is_optional or (id(code) in OPTIONAL and called is not None)
        called, frame = frame, frame.f_back
    if is_optional:
        raise Heavy
    return None


def works_for_all(frame: FrameType | None) -> bool:
    """Whether a task makes something in these frames that the node keeps for all sessions (`FOR_ALL`); its carriage is told."""
    found = False
    while frame is not None:
        if frame.f_code is CARRIED:
            if found:
                frame.f_locals["self"].works_for_all = True
            return found
        found = found or id(frame.f_code) in FOR_ALL
        frame = frame.f_back
    return False


def is_preemptible(frame: FrameType) -> bool:
    """Check whether the function in this frame may be preempted at any instruction.

    Generated code (plans, row encoders, methods of named tuples) belongs to no module, and may be.
    """
    code = frame.f_code
    if code.co_name == "__del__":
        return False
    if code.co_filename.startswith("<") and not code.co_filename.startswith("<frozen "):
        return True
    name = frame.f_globals.get("__name__", "")
    found = _is_preemptible.get(name)
    if found is None:
        enclosing = set(accumulate(name.split("."), "{}.{}".format))
        found = _is_preemptible[name] = bool(enclosing & PREEMPTIBLE) and not enclosing & NOT_PREEMPTIBLE
    return found


def _answers(code: CodeType) -> bool:
    return id(code) in ANSWERING or code.co_filename.startswith((PLAN_FILE, ROW_ENCODER_FILE))
