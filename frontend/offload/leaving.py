"""Which work can be left just now, to go on in a copy of the node: the frames on the stack tell.

**What all share is changed whole, or not left.** A statement is left by an exception that may come between any two instructions. The
modules in `SHARED` change what belongs to the node; while one of them is on the stack nothing is left. Everywhere else code that fills
a cache for all sessions builds the value aside and stores it when it is complete.

**Two kinds of work.** Tasks are generators, and `carried` drives them. Bounded statements run at once, inside a message handler,
and cost nothing for being able to leave: the frames on the stack tell that they are at work (`at_work`). Their session
catches `Left`, and waits for the reply.
"""

from __future__ import annotations

from collections.abc import Generator
from types import CodeType, FrameType
from typing import TYPE_CHECKING, Any, Protocol

from frontend.heavy import Heavy
from frontend.safepoints import ANSWERING, BOUNDED, FOR_ALL, OPTIONAL, PLAN_FILE, ROW_ENCODER_FILE

if TYPE_CHECKING:
    from frontend.offload.portable import PortableSession

SHARED = (
    "/asyncio/",
    "/journal/",
    "/logging/",
    "/storage/",
    "/weakref.py",
    "/_weakrefset.py",
    "/frontend/isolation/",
    "/frontend/session/block.py",
    "/frontend/session/context.py",
    "/frontend/session/information.py",
    "/frontend/session/limits.py",
    "/frontend/session/slot_functions.py",
    "/frontend/offload/",
    "/frontend/sql/ddl/draft.py",
    "/frontend/sql/ddl/sequences.py",
    "/frontend/wire/connection.py",
    "/frontend/wire/turn.py",
    "<frozen importlib",
)
"""Parts of file names. Storage and transactions are named as a whole, so that what is added there is safe without anybody's thinking of it."""

PURE = ("/storage/keys.py", "/storage/rows.py", "/storage/type_forms.py", "/storage/catalog.py")
"""Among those, the files that only compute: keys, rows and definitions, however large."""

_is_shared: dict[str, bool] = {}
"""By file name, whether it has one of the parts in `SHARED`."""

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
        if changes_shared(code):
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


def changes_shared(code: CodeType) -> bool:
    """Whether this function may be in the middle of changing what belongs to the node."""
    name = code.co_filename
    found = _is_shared.get(name)
    if found is None:
        found = any(part in name for part in SHARED) and not name.endswith(PURE)
        if not name.startswith((PLAN_FILE, ROW_ENCODER_FILE)):  # of which there are always new ones
            _is_shared[name] = found
    return found or code.co_name == "__del__"


def _answers(code: CodeType) -> bool:
    return id(code) in ANSWERING or code.co_filename.startswith((PLAN_FILE, ROW_ENCODER_FILE))
