"""The server-side functions for large objects (PostgreSQL manual, chapter 35), which client libraries also call.

They change the session's state and write rows, so they run like user-defined routines (`Routines.use_session`).
A descriptor that was opened only for reading keeps what its statement saw. Any other sees each statement's data.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.executor.large_objects import OBJECT_BYTES_MAX, LargeObject, LargeObjects, LargeObjectWriter
from frontend.sql.functions.system.access_privileges import parse_privileges, principal_named

INV_WRITE, INV_READ = 0x20000, 0x40000
SEEK_SET, SEEK_CUR, SEEK_END = range(3)


class Descriptor(NamedTuple):
    """An open large object. `frozen` is None if it is writable, and `level` counts the savepoints before it."""

    oid: int
    frozen: LargeObjects | None
    offset: int = 0
    level: int = 0


class Session(Protocol):
    """What one call needs from its session. `frontend.session.commands.session_calls` describes the methods."""

    context: Context
    descriptors: dict[int, Descriptor]
    current: LargeObjects

    def frozen(self) -> LargeObjects: ...
    def newest(self) -> LargeObjects: ...
    def writer(self, command: str) -> LargeObjectWriter: ...
    def next_oid(self) -> int: ...
    def open(self, descriptor: Descriptor) -> int: ...
    def replace(self, number: int, descriptor: Descriptor | None) -> None: ...


def _in_session[Function: Callable[..., Any]](*signatures: str, **keywords: str) -> Callable[[Function], Function]:
    def register(function: Function) -> Function:
        @scalar(*signatures, context=True)
        def call(context: Context, *arguments: Any) -> Any:
            return context.routines.use_session(partial(function, **keywords), arguments)

        return function

    return register


def require_owner(context: Context, item: LargeObject) -> None:
    """Raise 42501 unless the current role may remove an object or comment on it."""
    if not (context.principal.has_privileges_of(item.owner) or context.get_setting("lo_compat_privileges") == "on"):
        raise SqlError("42501", f"must be owner of large object {item.oid}")


def _require_access(session: Session, objects: LargeObjects, oid: int, codes: str) -> None:
    context, item = session.context, objects.require(oid)
    principal = context.principal
    if context.reads_history and not principal.is_superuser:
        now = session.newest().find(oid)  # It may be another role's object that has the OID of a removed one.
        if (
            now is None
            or not all(principal.reads_all_history or principal.has_privileges_of(each.owner) for each in (item, now))
            or "r" not in principal.held(now.access)
        ):
            raise SqlError("42501", f"permission denied to read the history of large object {oid}")
    if not (principal.held(item.access).issuperset(codes) or context.get_setting("lo_compat_privileges") == "on"):
        raise SqlError("42501", f"permission denied for large object {oid}")


@_in_session(*[f"has_largeobject_privilege({role}oid,text)" for role in ("", "name,", "oid,")])
def _has_privilege(session: Session, *arguments: Any) -> bool | None:
    *role, oid, privileges = arguments
    context = session.context
    principal = principal_named(context, role[0]) if role else context.principal
    wanted = parse_privileges(privileges, {"SELECT": "r", "UPDATE": "w"})
    if (item := session.current.find(oid)) is None:
        return None
    return context.get_setting("lo_compat_privileges") == "on" or not principal.held(item.access).isdisjoint(wanted)


def _checked(offset: int, operation: str = "seek") -> int:
    if not 0 <= offset <= OBJECT_BYTES_MAX:
        raise SqlError("22023", f"invalid large object {operation} target: {offset}")
    return offset


def _write(writer: LargeObjectWriter, oid: int, offset: int, data: bytes) -> None:
    if offset + len(data) > OBJECT_BYTES_MAX:
        raise SqlError("22023", f"invalid large object write request size: {len(data)}")
    if data:
        writer.write(oid, offset, data)


# ── by OID ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@_in_session("lo_create(oid)", command="lo_create()")
@_in_session("lo_from_bytea(oid,bytea)", command="lo_from_bytea()")
def _create(session: Session, oid: int, data: bytes = b"", *, command: str) -> int:
    writer, owner = session.writer(command), session.context.role_oid
    if owner not in session.context.authority.objects:
        raise SqlError("42704", f"role {owner} was concurrently dropped")
    if not session.context.principal.may_grow_journal:
        raise SqlError(
            "42501",
            "permission denied to create a large object",
            detail="Only roles that may write to this database may create large objects.",
            hint="Grant the role INSERT, UPDATE or DELETE on a table.",
        )
    if not oid:
        while writer.find(oid := session.next_oid()):
            pass
    writer.create(LargeObject(oid, owner))
    _write(writer, oid, 0, data)
    return oid


@_in_session("lo_creat(int4)")
def _create_with_mode(session: Session, _mode: int) -> int:
    return _create(session, 0, command="lo_creat()")


@_in_session("lo_unlink(oid)")
def _unlink(session: Session, oid: int) -> int:
    writer = session.writer("lo_unlink()")
    require_owner(session.context, writer.require(oid))
    for number in [number for number, each in session.descriptors.items() if each.oid == oid]:
        session.replace(number, None)
    writer.remove(oid)
    return 1


@_in_session("lo_get(oid)", "lo_get(oid,int8,int4)")
def _get(session: Session, oid: int, offset: int = 0, size_bytes: int = OBJECT_BYTES_MAX) -> bytes:
    if size_bytes < 0:
        raise SqlError("22023", "requested length cannot be negative")
    _require_access(session, objects := session.frozen(), oid, "r")
    return objects.read(oid, _checked(offset), size_bytes)


@_in_session("lo_put(oid,int8,bytea)")
def _put(session: Session, oid: int, offset: int, data: bytes) -> str:
    _require_access(session, writer := session.writer("lo_put()"), oid, "rw")
    _write(writer, oid, _checked(offset), data)
    return ""


# ── by descriptor ───────────────────────────────────────────────────────────────────────────────────────────────────


@_in_session("lo_open(oid,int4)")
def _open(session: Session, oid: int, mode: int) -> int:
    if not mode & (INV_READ | INV_WRITE):
        raise SqlError("22023", f"invalid flags for opening a large object: {mode}")
    frozen = None if mode & INV_WRITE else session.frozen()
    _require_access(session, frozen or session.writer("lo_open(INV_WRITE)"), oid, "r" if frozen else "rw")
    return session.open(Descriptor(oid, frozen))


def _descriptor(session: Session, number: int, *, writes: bool = False) -> Descriptor:
    if (found := session.descriptors.get(number)) is None:
        raise SqlError("42704", f"invalid large-object descriptor: {number}")
    if writes and found.frozen:
        raise SqlError("55000", f"large object descriptor {number} was not opened for writing")
    return found


@_in_session("lo_close(int4)")
def _close(session: Session, number: int) -> int:
    _descriptor(session, number)
    session.replace(number, None)
    return 0


@_in_session("loread(int4,int4)")
def _read(session: Session, number: int, size_bytes: int) -> bytes:
    found = _descriptor(session, number)
    data = (found.frozen or session.current).read(found.oid, found.offset, size_bytes)
    session.replace(number, found._replace(offset=found.offset + len(data)))
    return data


@_in_session("lowrite(int4,bytea)")
def _write_next(session: Session, number: int, data: bytes) -> int:
    writer, found = session.writer("lowrite()"), _descriptor(session, number, writes=True)
    _write(writer, found.oid, found.offset, data)
    session.replace(number, found._replace(offset=found.offset + len(data)))
    return len(data)


@_in_session("lo_lseek(int4,int4,int4)", narrow_name="lo_lseek")
@_in_session("lo_tell(int4)", narrow_name="lo_tell")
@_in_session("lo_lseek64(int4,int8,int4)", "lo_tell64(int4)")
def _seek(session: Session, number: int, offset: int = 0, whence: int = SEEK_CUR, *, narrow_name: str = "") -> int:
    found = _descriptor(session, number)
    if whence == SEEK_END:
        offset += (found.frozen or session.current).size_bytes(found.oid)
    elif whence == SEEK_CUR:
        offset += found.offset
    elif whence != SEEK_SET:
        raise SqlError("22023", f"invalid whence setting: {whence}")
    session.replace(number, found._replace(offset=_checked(offset)))
    if narrow_name and offset >= 2**31:
        raise SqlError("22003", f"{narrow_name} result out of range for large-object descriptor {number}")
    return offset


@_in_session("lo_truncate(int4,int4)", command="lo_truncate()")
@_in_session("lo_truncate64(int4,int8)", command="lo_truncate64()")
def _truncate(session: Session, number: int, size_bytes: int, *, command: str) -> int:
    session.writer(command).truncate(_descriptor(session, number, writes=True).oid, _checked(size_bytes, "truncation"))
    return 0
