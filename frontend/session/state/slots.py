"""What a session does with replication slots, by commands of a replication connection or by functions (`slot_functions`).

Each step that must wait for the journal is a generator, which yields how many seconds it waits at most before it looks again.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.system_information import Steps
from frontend.stream.output_options import PLUGIN
from frontend.stream.slots import Done, Point, Slot, other_timeline, point_now
from journal.event import Verdict

if TYPE_CHECKING:
    from frontend.gateway.node_state import Gateway
    from frontend.offload.tasks import TaskRunner
    from frontend.session.state.context import SessionContext
    from frontend.stream.slots import Slots
    from frontend.stream.tail import Tail
    from frontend.wire.session_contract import Connection

LOOK_SECONDS = 1.0
LARGE_WAIT_SECONDS = 0.002
WAIT_SECONDS = 0.1
"""Between two attempts to drop a slot that is in use."""


class SessionSlots:
    """Of one session.

    Attributes:
        temporary: names of the slots that end with it.
    """

    def __init__(self, gateway: Gateway, connection: Connection, context: SessionContext, tasks: TaskRunner) -> None:
        self.gateway = gateway
        self.connection = connection
        self.context = context
        self._tasks = tasks
        self.temporary: list[str] = []

    @property
    def slots(self) -> Slots:
        """The node's."""
        return self.gateway.slots

    @property
    def tail(self) -> Tail:
        """What follows the journal at this node."""
        tail = self.gateway.stream
        if tail is None:
            raise SqlError("0A000", "nothing can be followed at this node")
        return tail

    @property
    def database(self) -> int:
        """OID of the one where this session is."""
        return self.context.block.newest.catalog.database_oid

    @property
    def process_id(self) -> int:
        """Of this session."""
        return self.connection.startup.process_id

    def on_timeline(self, lsn: int) -> int:
        """Translate a consumer's LSN to the current timeline; 55000 if it lies beyond the branch point of a restore."""
        translated = self.gateway.timelines.translate(lsn)
        if translated is None:
            raise other_timeline(lsn, self.gateway.timelines)
        return translated

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def decided(self, begin: Callable[[Done], None], undo: Callable[[], None] | None = None) -> Steps[None]:
        """Wait for the journal; raises its error.

        Args:
            begin: gets what to call with the verdict.
            undo: called when it has committed and nobody waits any more: the statement was cancelled, or the client has gone.
        """
        results: list[SqlError | Verdict] = []
        tasks = self._tasks
        is_waiting = is_gone = False

        def done(result: SqlError | Verdict) -> None:
            results.append(result)
            if is_waiting:
                tasks.wake()
            elif is_gone and undo is not None and not isinstance(result, SqlError):
                undo()

        begin(done)
        try:
            while not results:
                is_waiting = True
                yield LOOK_SECONDS
                is_waiting = False
        finally:
            is_waiting, is_gone = False, not results
        if isinstance(results[0], SqlError):
            raise results[0]

    def end(self) -> Steps[int]:
        """The LSN behind all that was committed. Large events are written behind the others' backs; looking would write all of one at once."""
        log = self.tail.log
        while log.large_behind:
            yield LARGE_WAIT_SECONDS
        return log.lsn

    # ── slots ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def create(self, name: str, plugin: str, *, temporary: bool = False, start: int | None = None) -> Steps[Point]:
        """A new slot, from whose point on everything will come; `start`: at this LSN, which another slot keeps."""
        self.slots.require_new(name)
        if plugin != PLUGIN:
            raise SqlError(
                "58P01",
                f'could not access file "{plugin}": No such file or directory',
                hint=f"The only output plugin here is {PLUGIN}.",
            )
        yield from self.end()
        point = point_now(self.tail)
        if start is not None:
            point = point._replace(lsn=start)
        holder = (self.gateway.node_id, self.process_id) if temporary else (0, 0)
        role = self.context.session_role_oid
        slot = Slot(
            name, PLUGIN, point.lsn, role, point.snapshot, *holder, is_temporary=temporary, database=self.database
        )
        create = partial(self.slots.create, slot, provenance=self.context.provenance())
        yield from self.decided(create, partial(self._drop_later, name) if temporary else None)
        if temporary:
            self.temporary.append(name)
        self.context.audit("slot created", slot=name)
        return point

    def drop(self, name: str, *, waits: bool = False) -> Steps[None]:
        """Drop a slot; `waits`: until nobody uses it any more."""
        provenance = self.context.provenance()
        while True:
            try:
                yield from self.decided(partial(self.slots.drop, name, self.process_id, provenance=provenance))
            except SqlError as error:
                if not waits or error.sqlstate != "55006":
                    raise
            else:
                break
            yield WAIT_SECONDS
        if name in self.temporary:
            self.temporary.remove(name)
        self.context.audit("slot dropped", slot=name)

    def hold(self, name: str) -> Steps[Slot]:
        """Begin to stream from a slot."""
        pid = self.process_id
        yield from self.decided(
            partial(self.slots.hold, name, self.database, pid), lambda: self.slots.release(name, 0, pid, lambda _: None)
        )
        self.context.audit("stream", slot=name)
        return self.slots.require(name)

    def end_temporary(self) -> None:
        """After an error, as in PostgreSQL, or with the session."""
        names, self.temporary = self.temporary, []
        for name in names:
            self._drop_later(name)

    def _drop_later(self, name: str) -> None:
        """If it cannot be dropped now, `Slots.settle` will do it."""
        slot = self.slots.find(name)
        self.slots.held.pop(name, None)
        if slot is not None:
            self.slots.disown(slot, lambda _: None)
