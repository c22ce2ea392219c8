"""HTTP handlers for admin requests. `deploy.server.admin.api` defines the requests and has the client side.

Imported on the first HTTP connection (`deploy.server.node.http`).
"""

from __future__ import annotations

import asyncio
import hmac
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
from aiohttp import web

from deploy.server.admin.api import (
    CHECKPOINT_SECONDS_MAX,
    SECONDS_MAX,
    BranchPoint,
    CheckpointOrder,
    Containment,
    Control,
    ControlAnswer,
    ControlError,
    DrainOrder,
    ErasureOrder,
    Inquiry,
    LeaderOrder,
    LentCheckpoint,
    MemberOrder,
    Position,
    RetentionOrder,
    ScrubOrder,
)
from deploy.server.data.checkpoints import LENT_MAX, CheckpointRefused
from deploy.server.data.restored_ranges import map_writes
from journal.callbacks import result_of
from journal.configuration import Change, Member
from journal.errors import DamagedHistory
from journal.event import ChainEnd, Outcome, Verdict
from journal.runtime.replica import Replica

FREE_SECONDS_MAX = 3.0
"""How long a membership change waits for the previous one to finish."""

ALONE = "this node is not a member of a cluster"
NO_JOURNAL = "gateways and storage nodes are not members; run this command on a member's host"
_LENT_POLL_SECONDS = 0.2


class AdminHandlers:
    """The handlers of all admin requests.

    Args:
        control: Holds the bearer token that requests must present.
    """

    def __init__(self, control: Control) -> None:
        self._control = control
        self._branching = asyncio.Semaphore(LENT_MAX // 2)  # further requests wait, and backups keep their share

    @property
    def routes(self) -> list[web.RouteDef]:
        """Return the routes to add to the HTTP application."""
        return [
            web.post("/control/member", self._member),
            web.post("/control/leader", self._leader),
            web.post("/control/barrier", self._barrier),
            web.post("/control/branch", self._branch),
            web.post("/control/checkpoint", self._checkpoint),
            web.post("/control/commit", self._commit),
            web.post("/control/drain", self._drain),
            web.post("/control/erasure", self._erasure),
            web.post("/control/position", self._position),
            web.post("/control/picture", self._picture),
            web.post("/control/ranges", self._ranges),
            web.post("/control/contains", self._contains),
            web.post("/control/retention", self._retention),
            web.post("/control/scrub", self._scrub),
            web.post("/control/workload", self._workload),
        ]

    @asynccontextmanager
    async def serve_on(self, path: str) -> AsyncIterator[None]:
        """Serve only the admin requests on the Unix socket `path`, until the context exits."""
        application = web.Application()
        application.add_routes(self.routes)
        runner = web.AppRunner(application, access_log=None)
        await runner.setup()
        try:
            await web.UnixSite(runner, path).start()
            yield
        finally:
            await runner.cleanup()
            Path(path).unlink(missing_ok=True)

    async def _member(self, request: web.Request) -> web.Response:
        """Carry out a `MemberOrder`, and answer with the reason if it is refused."""
        order = await self._decode_request(request, MemberOrder)
        if (replica := self._control.replica) is None or not self._control.cluster:
            return _answer(NO_JOURNAL if replica is None else ALONE)
        member = Member(order.name, order.host, order.port, voter=False, witness=order.witness)
        if order.change == "add" and not (order.name and order.host and 0 < order.port < 65536):
            return _answer("adding a member requires a name, a host and a port")

        # A repeatable order may have succeeded before its answer was lost. A leader that is to lose its vote first
        # hands over, and the caller then repeats the order to the new leader.
        await self._free_for_change(replica)
        if order.is_repeatable and replica.is_leader:
            if await self._is_committed(replica, order):
                return _answer("")
            if order.change in ("demote", "remove") and order.name == replica.name:
                await self._decided(lambda callback: replica.members.transfer(order.successor or None, callback))

        # `confirm` can only succeed above. The other two checks keep a change from reducing the number of voters, or
        # from removing the only replica of some rows.
        if order.change == "confirm":
            return _answer(f"{order.name} is not known to have caught up")
        if order.change == "demote" and order.successor not in replica.membership.configuration.voters:
            return _answer(f"{order.name} keeps its vote, because its successor has none")
        if order.change == "remove" and replica.is_leader and replica.transport.may_be_last_with_tables(order.name):
            ranges = self._control.placer.overview().ranges if self._control.placer is not None else []
            if not ranges or not all(any(one.state == "serving" for one in each.replicas) for each in ranges):
                return _answer(
                    f"{order.name} may be the last member that has the tables; first add another, or storage nodes "
                    "that serve every range, and make sure that the leader is not a witness"
                )

        verdict = await self._decided(lambda callback: replica.members.change(Change(order.change), member, callback))
        if verdict is not None and verdict.outcome is not Outcome.COMMITTED:
            return self._refused(replica, verdict)
        return _answer("")

    async def _is_committed(self, replica: Replica, order: MemberOrder) -> bool:
        # The barrier shows that no later leader has changed the configuration.
        failure = await self._decided(lambda callback: replica.reads.barrier(callback, for_client=False))
        if failure is not None or replica.members.change_refusal:
            return False
        configuration = replica.membership.configuration
        if (known := configuration.member(order.name)) is None:
            return order.change == "demote" or (order.change == "remove" and order.name in configuration.removed)
        consensus = replica.consensus
        is_caught_up = known.name == replica.name or (
            consensus.is_caught_up(known.name) and consensus.matched_index(known.name) >= known.added[1]
        )
        return {
            "add": True,
            "confirm": is_caught_up,
            "promote": known.voter and is_caught_up,
            "demote": not known.voter,
            "remove": False,
        }[order.change]

    async def _leader(self, request: web.Request) -> web.Response:
        order = await self._decode_request(request, LeaderOrder)
        if (replica := self._control.replica) is None or not self._control.cluster:
            return _answer(NO_JOURNAL if replica is None else ALONE)
        verdict = await self._decided(lambda callback: replica.members.transfer(order.name or None, callback))
        return _answer("") if verdict is None else self._refused(replica, verdict)

    async def _drain(self, request: web.Request) -> web.Response:
        order = await self._decode_request(request, DrainOrder)
        if self._control.placer is None:
            return _answer("this node does not place ranges; run the command on a member that is not a witness")
        if order.is_gone:
            return _answer(await self._control.placer.forget(order.name))
        return _answer(await self._control.placer.set_draining(order.name, is_draining=order.is_draining))

    async def _erasure(self, request: web.Request) -> web.Response:
        order = await self._decode_request(request, ErasureOrder)
        if self._control.erasure is None:
            return _answer("this node cannot erase for others; run the command on a member that is not a witness")
        try:
            return web.Response(body=msgspec.json.encode(await self._control.erasure(order)))
        except ControlError as error:
            return _answer(str(error))

    async def _position(self, request: web.Request) -> web.Response:
        await self._decode_request(request, Inquiry)
        lost_through = 0 if (replica := self._control.replica) is None else replica.repair.lost_through
        return web.Response(body=msgspec.json.encode(Position(self._control.position(), lost_through)))

    async def _picture(self, request: web.Request) -> web.Response:
        await self._decode_request(request, Inquiry)
        return web.Response(body=msgspec.json.encode(await self._control.picture()))

    async def _workload(self, request: web.Request) -> web.Response:
        await self._decode_request(request, Inquiry)
        return web.Response(text=self._control.workload())

    async def _ranges(self, request: web.Request) -> web.Response:
        await self._decode_request(request, Inquiry)
        if self._control.ranges is None:
            return _answer(NO_JOURNAL)
        return web.Response(body=msgspec.json.encode(self._control.ranges()))

    async def _retention(self, request: web.Request) -> web.Response:
        order = await self._decode_request(request, RetentionOrder)
        if self._control.retention is None:
            return _answer(NO_JOURNAL)
        self._control.retention.set_age(order.age_us)
        return _answer("")

    async def _scrub(self, request: web.Request) -> web.Response:
        order = await self._decode_request(request, ScrubOrder)
        assert self._control.scrubber is not None
        self._control.scrubber.request(order.places)
        return web.Response(body=msgspec.json.encode(self._control.scrubber.places))

    async def _checkpoint(self, request: web.Request) -> web.StreamResponse:
        order = await self._decode_request(request, CheckpointOrder)
        if self._control.retention is None:
            return _answer(NO_JOURNAL)
        if self._control.checkpoints is None:
            return _answer("a witness has no tables")
        lend = self._control.retention.pause if order.oldest else self._control.checkpoints.lend
        try:
            async with lend() as path:
                return await self._lend(request, LentCheckpoint(str(path)))
        except (CheckpointRefused, OSError) as error:
            return _answer(str(error))

    async def _barrier(self, request: web.Request) -> web.Response:
        await self._decode_request(request, Inquiry)
        return _answer(NO_JOURNAL if self._control.replica is None else await _await_commits(self._control.replica))

    async def _contains(self, request: web.Request) -> web.Response:
        end = await self._decode_request(request, ChainEnd)
        if (replica := self._control.replica) is None:
            return _answer(NO_JOURNAL)
        if refusal := await _await_commits(replica):
            return _answer(refusal)
        if replica.events.position < end.position <= replica.frontier.position:
            return _answer("the node is still writing that event; try again later")
        try:
            is_contained = end.position <= replica.frontier.position and replica.events.contains(end)
        except DamagedHistory as error:
            return _answer(str(error))
        return web.Response(body=msgspec.json.encode(Containment(is_contained)))

    async def _commit(self, request: web.Request) -> web.Response:
        await self._decode_request(request, Inquiry)
        if (replica := self._control.replica) is None:
            return _answer(NO_JOURNAL)
        verdict = await replica.commit_nothing()
        return _answer("" if verdict.committed else f"could not commit: {verdict.reason or verdict.outcome.name}")

    async def _branch(self, request: web.Request) -> web.StreamResponse:
        await self._decode_request(request, Inquiry)
        replica, checkpoints = self._control.replica, self._control.checkpoints
        if replica is None or checkpoints is None or checkpoints.is_partial:
            return _answer("this node is not a member with tables; branch from a full member, or restore a backup")
        if refusal := await _await_commits(replica):
            return _answer(refusal)
        view, log = checkpoints.view, replica.events

        def is_at_end_of_log() -> bool:
            # The first rows of a partly applied event would become visible in the branch with its next commit.
            if view.is_within_event or log.large_behind:
                return False
            log.write_behind()
            return log.position == view.frontier.position

        try:
            async with (
                asyncio.timeout(CHECKPOINT_SECONDS_MAX / 2) as limit,
                self._branching,
                checkpoints.lend(is_at_end_of_log) as path,
            ):
                limit.reschedule(None)
                end = log.position, log.commit_ts, log.hash, log.written_lsn - log.timelines.offset
                point = BranchPoint(str(path), *end, log.timelines, map_writes(view, {}))
                return await self._lend(request, point)
        except TimeoutError:
            return _answer("the node is busy with large transactions or other branches; try again later")
        except (CheckpointRefused, OSError) as error:
            return _answer(str(error))

    async def _lend(self, request: web.Request, checkpoint: LentCheckpoint) -> web.StreamResponse:
        """Send the first line of the response, and return when the client disconnects or the node stops."""
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(msgspec.json.encode(checkpoint) + b"\n")
        while not (self._control.is_closed or request.transport is None or request.transport.is_closing()):  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(_LENT_POLL_SECONDS)
        return response

    async def _decode_request[Order: msgspec.Struct](self, request: web.Request, kind: type[Order]) -> Order:
        """Authenticate and decode a request. Respond with 401 for a wrong token and 400 for an invalid body."""
        given = request.headers.get("Authorization", "")
        if not hmac.compare_digest(given.encode(), f"Bearer {self._control.token}".encode()):
            raise web.HTTPUnauthorized
        try:
            return msgspec.json.decode(await request.read(), type=kind)
        except msgspec.MsgspecError as error:
            raise web.HTTPBadRequest(reason="invalid admin request") from error

    async def _free_for_change(self, replica: Replica) -> None:
        """Wait briefly while the leader cannot accept a membership change (newly elected, or one is in progress)."""
        deadline = time.monotonic() + FREE_SECONDS_MAX
        while replica.is_leader and replica.members.change_refusal and time.monotonic() < deadline:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.02)

    def _refused(self, replica: Replica, verdict: Verdict) -> web.Response:
        hint = "" if replica.is_leader else f"; the leader is {replica.leader_name or 'not known'}"
        return _answer(f"{verdict.reason}{hint}")

    async def _decided(self, order: Callable[[Callable[[Verdict | None], None]], None]) -> Verdict | None:
        ended = result_of(order)
        try:
            return await asyncio.wait_for(ended, SECONDS_MAX)
        except TimeoutError:
            return Verdict(
                Outcome.UNKNOWN, reason=f"the outcome is unknown after {SECONDS_MAX:g} s; check `boreal status`"
            )


async def _await_commits(replica: Replica) -> str:
    """Wait until the member has applied every acknowledged commit. Return "", or why it cannot know."""
    deadline = time.monotonic() + 2 * SECONDS_MAX
    while (refusal := await result_of(replica.reads.barrier)) is not None:
        if replica.leader_name is None or time.monotonic() > deadline:
            break
        await asyncio.sleep(0.2)  # catching up can take longer than one barrier waits
    return "" if refusal is None else f"this member may lack recent commits: {refusal.reason}; check `boreal status`"


def _answer(error: str) -> web.Response:
    return web.Response(
        status=409 if error else 200, body=msgspec.json.encode(ControlAnswer(error)), content_type="application/json"
    )
