"""Gives every writer an ID, but only in the databases in which a reader waits for writers.

An ID costs a commit (`frontend.services.transaction_registry`), so an ordinary writer has none, and no snapshot lists
it. The first snapshot function, or the first use of `pg_stat_activity.backend_xid`, changes that for its database:

    reader ──request──▶ every process: sets `Runner.tracks_writers`, registers its open writers, and answers
           ──commit───▶ the database's row. A snapshot that has this row lists all writers.

If a process does not answer, the same commit changes the database's tables as far as conflicts are concerned, so the
writers that it may have cannot commit. It starts tracking when it applies that commit, and thus before any writer has a
later snapshot. Readers renew the row, and it is deleted `IDLE_US` after the last of them.

A writer that is registered after its first write is *late*: its ID may be higher than that of a younger transaction.
While it is open, snapshots therefore have `LOWEST_ID` as their xmin.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.services.region import ANSWER_SECONDS_MAX
from frontend.services.transaction_registry import Registration, tracking_key
from frontend.session.state.block_state import FAILED
from frontend.session.state.client import Client, clients_of
from frontend.transaction.commit_errors import refusal
from frontend.transaction.region_waits import TRANSACTION_ID, timed_as
from frontend.transaction.schema_checks import check_id
from journal.channel import Kind
from journal.event import Event, Outcome, Proposal, Verdict, WriteKind
from storage import waiting
from storage.catalog.objects import Table
from storage.encoding.messages import TRACKED_DATABASES_PREFIX

if TYPE_CHECKING:
    from frontend.services.node_state import Services

IDLE_US = 3_600_000_000
RENEWAL_US = IDLE_US // 6

KEPT_POLLS = 120
"""How long a process tracks a database that has no row, because a reader may be about to commit one."""

_TRACK = Kind[int, bool]("track writers")
_ANSWER_SECONDS_MAX = 3 * ANSWER_SECONDS_MAX  # An answer follows a commit, and may come from another region.


def serve_tracked_writers(services: Services) -> None:
    """Answer the requests that this module sends from other processes, and make up for those that get lost."""
    services.region.serve(_TRACK, lambda link, database, reply: _track_here(services, database, reply))
    services.view.schema_observers.append(partial(_follow_row, services))


def _follow_row(services: Services, event: Event) -> None:
    """Start tracking if the event writes a database's row. It also makes the open writers fail, so they need no IDs."""
    for key, value, _ in event.writes:
        if value and key.startswith(TRACKED_DATABASES_PREFIX):
            database = int.from_bytes(key.removeprefix(TRACKED_DATABASES_PREFIX))
            services.transactions.tracking_polls[database] = KEPT_POLLS
            _set_tracking(services, database, True)


def _set_tracking(services: Services, database: int, tracks_writers: bool) -> None:
    for client in clients_of(services):
        if client.login.database == database:
            client.runner.set_tracking(tracks_writers)


def require_tracking(client: Client, *, runs_again: bool) -> bool:
    """Make the newest snapshot list all writers of the client's database, and return whether it did not before.

    The caller must run as a task in the node.

    Args:
        runs_again: The caller undoes and repeats its statement if the result is True.

    Raises:
        SqlError: The journal accepts no commits, or the statement was canceled.
    """
    services, database = client.services, client.login.database
    since_us = services.transactions.tracked_since(database, services.view.snapshot)
    if since_us and services.view.snapshot - since_us < RENEWAL_US:
        return False

    decided, verdicts = waiting.Pending(), list[Verdict]()

    def done(verdict: Verdict) -> None:
        verdicts.append(verdict)
        decided.finish(None)

    if since_us:
        _write_row(services, database, b"1", [], done)
    else:
        _track_everywhere(client, done, runs_again=runs_again)
    with timed_as(TRANSACTION_ID, client.meter.region_waits):
        waiting.wait(decided)

    # Another reader may have written the row first. If a renewal has failed, the next statement repeats it.
    if not services.transactions.tracked_since(database, services.view.snapshot):
        if verdicts[0].outcome in (Outcome.CONFLICT, Outcome.TOO_OLD, Outcome.UNKNOWN):
            raise untracked_snapshot()
        raise refusal(verdicts[0])
    return not since_us


def untracked_snapshot() -> SqlError:
    """Return the 40001 error for a snapshot that cannot list all of its writers."""
    return SqlError(
        "40001",
        "could not list the transactions that are in progress",
        detail="The writers of this database had no transaction IDs when the snapshot was taken.",
        hint="Retry the transaction.",
    )


def poll_tracked_writers(services: Services) -> None:
    """Follow the rows that other processes have written, and delete the expired ones. Called once a second."""
    registry, snapshot = services.transactions, services.view.snapshot
    for database, left in list(registry.tracking_polls.items()):
        registry.tracking_polls[database] = left - 1
        if not left:
            del registry.tracking_polls[database]
            registry.complete_at.pop(database, None)
            _set_tracking(services, database, False)

    for database in registry.tracked_databases():
        if database not in registry.tracking_polls:
            _track_here(services, database, lambda _: None)
        registry.tracking_polls[database] = KEPT_POLLS
        if snapshot - registry.tracked_since(database, snapshot) > IDLE_US and services.backend.leads():
            _write_row(services, database, b"", [], lambda _: None)


def _track_everywhere(client: Client, done: Callable[[Verdict], None], *, runs_again: bool) -> None:
    """Ask all processes to track the client's database, commit its row, and call `done` with the verdict."""
    services, database = client.services, client.login.database
    view, region, registry = services.view, services.region, services.transactions
    others, before, position = region.known_names(), view.snapshot, view.frontier.position

    def answered(is_listed_here: bool, replies: dict[str, bool]) -> None:
        fenced: list[int] = []
        expected = others | region.known_names()  # A node may have joined during the wait.
        if not (is_listed_here and all(replies.get(name) for name in expected)):
            # The database's own ID makes the event reach `_follow_row` even if there are no tables yet.
            objects = client.block.newest.catalog.objects.values()
            fenced = [check_id(database), *[each.oid for each in objects if isinstance(each, Table)]]
        _write_row(services, database, b"1", fenced, decided)

    def decided(verdict: Verdict) -> None:
        if verdict.committed and verdict.position == position + 1:  # No writer was registered, and none has committed.
            registry.complete_at[database] = before
        done(verdict)

    def ask_others(is_listed_here: bool) -> None:
        then = partial(answered, is_listed_here)
        region.ask_all(_TRACK, database, then, seconds_max=_ANSWER_SECONDS_MAX, among=others)

    _track_here(services, database, ask_others, client if runs_again else None)


def _track_here(
    services: Services, database: int, done: Callable[[bool], object], undone: Client | None = None
) -> None:
    """Make this process's writers in a database take IDs. Call `done` with whether all open ones have got theirs.

    Args:
        undone: A session whose running statement does not count, because it will run again.
    """
    services.transactions.tracking_polls[database] = KEPT_POLLS
    entries: list[Registration] = []
    for client in clients_of(services):
        if client.login.database == database:
            if not client.runner.tracks_writers and _may_have_written(client, is_undone=client is undone):
                client.block.commit.start_registration(is_late=True)
            client.runner.set_tracking(True)
            entries += filter(None, [client.block.commit.registration])

    def wait_for_next() -> None:
        while entries:
            if not entries[-1].decided.is_done:
                entries[-1].decided.callbacks.append(partial(asyncio.get_running_loop().call_soon, wait_for_next))
                return
            if entries.pop().refusal is not None:
                done(False)
                return
        done(True)

    wait_for_next()


def _may_have_written(client: Client, *, is_undone: bool) -> bool:
    block, transaction = client.block, client.block.transaction
    if transaction is None or transaction.read_only or client.context.is_read_only_session:
        return False
    if block.state is FAILED and not block.savepoints:
        return False
    if transaction.must_propose:
        return True

    # A running statement may have drawn a sequence value. The node cannot see what a forked worker does.
    is_offloaded = any(worker.tasks is client.tasks for worker in client.workers.running)
    is_planned_to_write = any(oid > 0 for oid in transaction.dependencies)
    return client.tasks.running and not is_undone and (is_offloaded or is_planned_to_write)


def _write_row(
    services: Services, database: int, value: bytes, fenced: list[int], done: Callable[[Verdict], None]
) -> None:
    backend, writes = services.backend, [(tracking_key(database), value, int(WriteKind.UPDATE))]
    proposal = Proposal(backend.next_transaction_id(), services.view.snapshot, writes, catalog_changes=fenced)
    backend.journal.propose(proposal, done)
