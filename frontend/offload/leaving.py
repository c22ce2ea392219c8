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

from frontend.heavy import Heavy
from frontend.safepoints import ANSWERING, BOUNDED, FOR_ALL, OPTIONAL, PLAN_FILE, ROW_ENCODER_FILE

if TYPE_CHECKING:
    from frontend.offload.portable import PortableSession

PREEMPTIBLE = frozenset(
    {
        # Packages and modules that compute values, plans and catalog rows.
        "frontend.access_lists", "frontend.builtin", "frontend.context", "frontend.errors", "frontend.functions",
        "frontend.heavy", "frontend.information", "frontend.keywords", "frontend.memberships", "frontend.parameters",
        "frontend.rights", "frontend.sql", "frontend.system", "frontend.types",
        "storage.catalog.objects", "storage.encoding.keys", "storage.encoding.ascii_case", "storage.encoding.records", "storage.encoding.rows", "storage.catalog.type_oids",
        # The way from a message to a plan and from rows to a reply, which changes one session only.
        "frontend.gateway.long_values", "frontend.gateway.plan_variants", "frontend.gateway.plans",
        "frontend.gateway.shared",
        "frontend.session.as_of", "frontend.session.client", "frontend.session.clock", "frontend.session.commands",
        "frontend.session.copy_input", "frontend.session.copying", "frontend.session.cursors", "frontend.session.ddl",
        "frontend.session.do_blocks", "frontend.session.explain", "frontend.session.explain_expressions",
        "frontend.session.explain_formats", "frontend.session.explain_plans", "frontend.session.extended_query",
        "frontend.session.index_jobs", "frontend.session.long_texts", "frontend.session.long_values",
        "frontend.session.portals", "frontend.session.prepared", "frontend.session.protocol", "frontend.session.replies",
        "frontend.session.runner", "frontend.session.segment", "frontend.session.simple_query",
        "frontend.session.streaming", "frontend.session.transaction_commands", "frontend.session.turns",
        "frontend.wire.copy", "frontend.wire.copy_binary", "frontend.wire.copy_in", "frontend.wire.copy_out",
        "frontend.wire.messages", "frontend.wire.rowencoder", "frontend.wire.translation",
        # sys.journal and sys.conflicts.
        "frontend.stream.changes", "frontend.stream.decoder", "frontend.stream.history", "frontend.stream.losses",
        "frontend.stream.relations",
        # Libraries that those call, or that call them back.
        "_collections_abc", "abc", "base64", "codecs", "collections", "contextlib", "copy", "copyreg", "cryptography",
        "dataclasses", "datetime", "decimal", "encodings", "enum", "functools", "hashlib", "heapq", "hmac", "ipaddress",
        "json", "msgspec", "pickle", "random", "re", "re2", "secrets", "sortedcontainers", "sqlglot", "string", "types",
        "typing", "uuid", "xml", "zoneinfo",
    }
)  # fmt: skip
"""Modules, and packages with all their modules, whose code may be preempted."""

NOT_PREEMPTIBLE = frozenset({"frontend.sql.ddl.draft", "frontend.sql.ddl.sequences"})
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
