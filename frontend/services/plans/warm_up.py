"""Plans the statements of the previous process again while the node is idle, after a restart or a wake-up.

    plan cache ──stop──▶ file: texts, environments, probe outcomes ──start, idle time──▶ plan cache

The file has no code and needs no trust. Each statement is planned for the current catalog, with the privileges of its
role, and cached under the key of exactly these inputs. A wrong entry can therefore only waste time. The planning has
no session, so it can run no routine, takes no snapshot or lock, and does not count as activity.
"""

from __future__ import annotations

import asyncio
import logging
import os
import zlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from time import monotonic, thread_time
from typing import Any, NamedTuple, NoReturn
from weakref import WeakSet

import msgspec

from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.evaluation.large_values import ValueTooLarge
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.services.plans.parameter_lists import plan_lists
from frontend.services.plans.plan_cache import PLANNABLE, Outcomes, PlannedStatement
from frontend.services.plans.plan_service import PLAN_SETTINGS, Environment, PlanService
from frontend.settings.settings import READ_ONLY_SESSION, Settings
from frontend.sql.parser.fingerprint import LIFTED_CHARACTERS_MAX, fingerprint, without_comments, without_values
from frontend.sql.parser.parameter_lists import find_lists
from frontend.sql.parser.redaction import has_values, may_contain_secret
from storage import waiting
from storage.catalog.catalog import Catalog
from storage.optimizations import ENABLED

STATEMENTS_MAX = 500
PATHS_MAX = 4
"""The number of variants that are saved for a statement."""
ENTRY_BYTES_MAX = 2 * LIFTED_CHARACTERS_MAX

UNUSED_RUNS_MAX = 3
"""The number of processes in a row that may serve clients without running a statement, before it is forgotten."""

WORK_SECONDS_MAX = 5.0
"""The CPU time after which the warm-up begins no further statement."""
WAIT_SECONDS_MAX = 300.0
"""The time after which the warm-up ends. By then, the clients of a busy node have planned what they need."""

PAUSE_SECONDS = (0.002, 0.05)
"""The pause before the next statement if the event loop was (idle, busy) during the last one."""
IDLE_SHARE = 0.25

logger = logging.getLogger(__name__)


class _Statement(NamedTuple):
    """What identifies a plan. `types` is as in `PlannedStatement.source`."""

    environment: Environment
    text: str
    types: tuple[int, ...] | None


class _Entry(NamedTuple):
    statement: _Statement
    paths: list[list[Outcomes]]
    unused_runs: int = 0


class _NeedsSession(Exception):
    """Planning needs a session. It is not an SqlError, which the binder could take for a reason to plan otherwise."""


class _Context:
    """Implements as much of `PlanningContext` as an `Environment` determines."""

    has_snapshot = True
    reads_history = False

    def __init__(self, planner: PlanService, catalog: Catalog, environment: Environment) -> None:
        _, role, self.search_path, values = environment
        settings = Settings()
        settings.restore(
            {name: value for name, value in zip(PLAN_SETTINGS, values, strict=False) if value is not None}, {}
        )
        formats, mode = settings.formats, settings.get(READ_ONLY_SESSION)
        self.time_zone, self.date_style, self.interval_style = (
            formats.time_zone,
            formats.date_style,
            formats.interval_style,
        )
        self.is_read_only_session, self.tries_changes = mode != "off", mode == "rollback"
        self.catalog = self.authority = self.definitions = catalog
        self.principal, self._settings = Principal(catalog, role), settings
        self._scope, self.plan_scope = planner.scopes(
            catalog, catalog.version, role, role, self.search_path, settings, False
        )

    def scope(self) -> int:
        return self._scope

    def get_setting(self, name: str) -> str | None:
        if name not in PLAN_SETTINGS:
            raise _NeedsSession(name)
        return self._settings.get(name)

    def __getattr__(self, name: str) -> NoReturn:
        raise _NeedsSession(name)


class WarmUp:
    """The recent statements of a node, which it keeps in `file`.

    Attributes:
        finished: Set when `run` has ended.
    """

    def __init__(self, planner: PlanService, file: Path) -> None:
        self._planner, self._file = planner, file
        self._entries: list[_Entry] = []
        self._made: WeakSet[PlannedStatement] = WeakSet()
        self.finished = asyncio.Event()

    def load(self, directory: Path) -> None:
        """Add the statements that another process has saved. A damaged file is logged and ignored."""
        try:
            with (directory / self._file.name).open("rb") as file:
                content = file.read((STATEMENTS_MAX + 1) * ENTRY_BYTES_MAX)
            if content[:4] != _checksum(content[4:]):
                raise ValueError("the checksum is wrong")
            self._entries = _most_recent(self._entries + msgspec.msgpack.decode(content[4:], type=list[_Entry]))
        except FileNotFoundError:
            return
        except (OSError, ValueError, msgspec.DecodeError) as error:
            logger.warning("ignoring the file %s: %s", self._file.name, error)

    def save(self) -> None:
        """Write the file, for a node that stops. A failure is logged. The checksum makes fsync unnecessary."""
        used = list(self._used())
        earlier = [each._replace(unused_runs=each.unused_runs + bool(used)) for each in self._entries]
        try:
            self._file.unlink(missing_ok=True)
            if ENABLED.plan_warm_up and (entries := _most_recent(used + earlier)):
                content = msgspec.msgpack.encode(entries)
                with open(self._file, "xb", opener=partial(os.open, mode=0o600)) as file:
                    file.write(_checksum(content) + content)
        except OSError as error:
            logger.warning("could not save the file %s: %s", self._file.name, error)

    def forget(self) -> None:
        """Discard the loaded statements, for an erasure. `Statistics.erase` keeps cached ones from being saved."""
        self._entries = []

    def _used(self) -> Iterator[_Entry]:
        """Yield the cached statements that clients have run: first the repeated ones, and among them the newest."""
        planner = self._planner
        environments = {
            scope: environment
            for (erasure_count, environment), scope in planner.environments.entries.items()
            if erasure_count == planner.statistics.erasure_count
            and not any(name.startswith("pg_temp") for name in environment.search_path)
        }
        cached = [(key[1], each.planned, each.fixed) for key, each in planner.plans.entries.items()]
        cached += [(key[1], each, ()) for key, each in planner.prepared_plans.entries.items()]
        for scope, planned, fixed in sorted(cached, key=lambda each: bool(each[1].scope))[::-1]:
            if planned.source is None or scope not in environments or (planned in self._made and not planned.scope):
                continue
            text, types = planned.source
            text = without_values(text, fixed) if types is None else without_comments(text)
            # The key of a lifted text has the numbers that are never lifted, such as 0x1F.
            if may_contain_secret(text) and (fixed or has_values(fingerprint(text)[0] if types is None else text)):
                continue
            has_strings = "'" in text.replace("''", "") or "$" in text
            if planned.scope or not has_strings or (types is not None and planned.parameters):
                paths = planned.variants.paths()[:PATHS_MAX] if planned.variants else []
                yield _Entry(_Statement(environments[scope], text, types), paths)

    async def run(self, *, awaits_client: bool) -> None:
        """Plan the loaded statements, each after a pause in which the event loop was idle.

        Args:
            awaits_client: Begin only when a client has sent a statement. A fleet also wakes nodes for other work.
        """
        deadline, work_seconds, is_busy = monotonic() + WAIT_SECONDS_MAX, 0.0, False
        todo = self._entries[::-1] if ENABLED.plan_warm_up else []
        while todo and work_seconds < WORK_SECONDS_MAX and monotonic() < deadline:
            began, pause_seconds = thread_time(), PAUSE_SECONDS[is_busy]
            await asyncio.sleep(pause_seconds)
            is_busy = thread_time() - began > IDLE_SHARE * pause_seconds
            is_busy |= awaits_client and not self._planner.environments.entries
            if not is_busy and (entry := todo.pop()) in self._entries:  # unless it has been erased
                began = thread_time()
                try:
                    await waiting.call(self._plan, entry)
                except Exception:  # Any role may have written the statement, and it must not stop the node.
                    logger.exception("planning a recent statement failed with an internal error")
                work_seconds += thread_time() - began
        self.finished.set()

    def _plan(self, entry: _Entry) -> None:
        """Put the plan of one saved statement into the cache, unless it cannot be planned here any more."""
        planner, (environment, text, types) = self._planner, entry.statement
        if (catalog := planner.view.catalogs.of(environment.database)) is None:
            return  # The database has been dropped.

        try:
            context: Any = _Context(planner, catalog, environment)
            if types is None:  # The text is the shape of a simple query, without its literals.
                planned = planner.plan_shape(context, text)
            elif not all(planner.is_type(context, oid) for oid in {*types} - {0}):
                return  # A parameter's type has been dropped.
            elif (lists := find_lists(text)) and (found := plan_lists(planner, context, lists, types)):
                planned = found[0]
                planned.source = text, types
            else:
                nodes = [each.statement for each in planner.parse(text)]
                is_plannable = len(nodes) == 1 and isinstance(nodes[0], PLANNABLE)
                planned = planner.plan(context, nodes[0], text, types) if is_plannable else None

            # A plan with variants chooses one by the outcomes of its probes. Those that were in use are compiled too.
            if planned is not None:
                self._made.add(planned)
                for path in entry.paths if planned.variants else ():
                    assert planned.variants is not None
                    planned.variants.prepare(path, catalog)
        except (SqlError, ValueTooLarge, RecursionError, waiting.ReadFailed, _NeedsSession) as error:
            # A client that sends the statement will get the error, or has the session that planning needs.
            logger.debug("a recent statement was left to its first client: %s", type(error).__name__)


def _most_recent(entries: list[_Entry]) -> list[_Entry]:
    found: dict[_Statement, _Entry] = {}
    for entry in sorted(entries, key=lambda each: each.unused_runs):
        if entry.unused_runs <= UNUSED_RUNS_MAX and len(msgspec.msgpack.encode(entry)) <= ENTRY_BYTES_MAX:
            found.setdefault(entry.statement, entry)
    return list(found.values())[:STATEMENTS_MAX]


def _checksum(content: bytes) -> bytes:
    return zlib.crc32(content).to_bytes(4)


SUSPENDABLE.add(WarmUp._plan)
