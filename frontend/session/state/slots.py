"""A session's replication slot operations, used by replication commands and by
`frontend.session.system.slot_functions`.

Each operation that waits for the journal is a generator that yields the maximum number of seconds to sleep before it
checks again.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.system_information import Steps
from frontend.offload.tasks import Wakeup
from frontend.stream.output_options import PLUGIN
from frontend.stream.slots import ConsistentPoint, Done, Slot, other_timeline, point_now
from frontend.transaction.region_waits import COMMIT, timed_as
from journal.event import Verdict

if TYPE_CHECKING:
    from frontend.offload.tasks import TaskRunner
    from frontend.services.node_state import Services
    from frontend.session.state.context import SessionContext
    from frontend.stream.slots import Slots
    from frontend.stream.tail import JournalTailer
    from frontend.wire.session_contract import Connection

POLL_SECONDS = 1.0
LARGE_WAIT_SECONDS = 0.002
WAIT_SECONDS = 0.1
"""Interval between checks of a slot that is in use or being changed."""


class SessionSlots:
    """The replication slot operations of one session.

    Attributes:
        temporary: Names of the slots that are dropped when the session ends.
    """

    def __init__(self, services: Services, connection: Connection, context: SessionContext, tasks: TaskRunner) -> None:
        self.services = services
        self.connection = connection
        self.context = context
        self._tasks = tasks
        self.temporary: list[str] = []
        self.unread: dict[str, Slot] = {}  # Slots as they were before an undone attempt consumed their changes

    @property
    def slots(self) -> Slots:
        """Return the node's slot registry."""
        return self.services.slots

    @property
    def tail(self) -> JournalTailer:
        """Return this node's journal tail reader. Raise 0A000 if the node has none."""
        tail = self.services.backend.stream
        if tail is None:
            raise SqlError("0A000", "change streaming is not available on this node")
        return tail

    @property
    def database(self) -> int:
        """Return the OID of the session's database."""
        return self.context.block.newest.catalog.database_oid

    @property
    def process_id(self) -> int:
        """Return the session's process ID."""
        return self.connection.startup.process_id

    def on_timeline(self, lsn: int) -> int:
        """Translate a consumer's LSN, which may predate a restore from backup, to the current timeline.

        Raise 55000 if the LSN lies in history that the restore discarded.
        """
        translated = self.services.backend.timelines.translate(lsn)
        if translated is None:
            raise other_timeline(lsn, self.services.backend.timelines)
        return translated

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def wait_for_verdict(
        self, begin: Callable[[Done], None], undo: Callable[[], None] | None = None, *, cause: int = COMMIT
    ) -> Steps[None]:
        """Start a journal operation and wait for its verdict. Raise its error if it fails.

        Args:
            begin: Starts the operation, and receives the callback for the verdict.
            undo: Called if the operation commits after the statement was canceled or the client disconnected.
            cause: What the wait counts as, if there are other regions.
        """
        results: list[SqlError | Verdict] = []
        wakeup, is_gone = Wakeup(self._tasks), False

        def done(result: SqlError | Verdict) -> None:
            results.append(result)
            wakeup()
            if is_gone and undo is not None and not isinstance(result, SqlError):
                undo()

        begin(done)
        try:
            with timed_as(cause, self.context.block.meter.region_waits):
                while not results:
                    yield from wakeup.sleep(POLL_SECONDS)
        finally:
            is_gone = not results
        if isinstance(results[0], SqlError):
            raise results[0]

    def wait_for_changes(self, name: str) -> Steps[None]:
        """Wait for this node's pending changes of a slot, so that a client's retry follows `Slots.revert`."""
        while name in self.slots.changing:
            yield WAIT_SECONDS

    def end(self) -> Steps[int]:
        """Return the LSN after the last committed event.

        Large events are written in the background. This waits for them, because reading the LSN earlier would force a
        blocking write of the whole event.
        """
        self.context.block.settle()
        log = self.tail.log
        while log.large_behind:
            yield LARGE_WAIT_SECONDS
        return log.lsn

    # ── slots ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def create(
        self, name: str, plugin: str, *, temporary: bool = False, start: int | None = None
    ) -> Steps[ConsistentPoint]:
        """Create a slot and return its start: a snapshot, and the LSN from which all later changes are streamed.

        Args:
            start: Start at this LSN, which another slot must be retaining, instead of at the end of the journal.

        Raises:
            SqlError: 58P01 for an unknown output plugin; 42710 if the name is in use.
        """
        yield from self.wait_for_changes(name)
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
        holder = (self.services.backend.node_id, self.process_id) if temporary else (0, 0)
        role = self.context.session_role_oid
        slot = Slot(
            name, PLUGIN, point.lsn, role, point.snapshot, *holder, is_temporary=temporary, database=self.database
        )
        create = partial(self.slots.create, slot, provenance=self.context.provenance())
        undo = partial(self._drop_later, name) if temporary else partial(self.slots.revert, None, slot)
        yield from self.wait_for_verdict(create, undo)
        if temporary:
            self.temporary.append(name)
        self.context.audit("slot created", slot=name)
        return point

    def drop(self, name: str, *, waits: bool = False) -> Steps[None]:
        """Drop a slot. If it is in use, wait if `waits` is true, and otherwise raise 55006."""
        provenance = self.context.provenance()
        while True:
            try:
                yield from self.wait_for_verdict(partial(self.slots.drop, name, self.process_id, provenance=provenance))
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
        """Acquire a slot for streaming, and return it."""
        pid = self.process_id
        yield from self.wait_for_verdict(
            partial(self.slots.hold, name, self.database, pid), lambda: self.slots.release(name, 0, pid, lambda _: None)
        )
        self.context.audit("stream", slot=name)
        return self.slots.require(name)

    def end_temporary(self) -> None:
        """Drop the session's temporary slots, at its end or (as in PostgreSQL) after an error."""
        names, self.temporary = self.temporary, []
        for name in names:
            self._drop_later(name)

    def _drop_later(self, name: str) -> None:
        """Drop a temporary slot without waiting. If that fails, the slot registry's cleanup drops it later."""
        slot = self.slots.find(name)
        self.slots.held.pop(name, None)
        if slot is not None:
            self.slots.disown(slot)
