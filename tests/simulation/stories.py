"""Three scripted cluster scenarios (stories): an election, a partition that heals, and a member replacement.

    python -m tests.simulation --story election     run one story; --seed N varies latencies, disks and delays
    python -m tests.simulation.stories              update the traces in docs/internals/failure-scenarios.md

That page explains the output. Each story is a function that drives a `Stage` and reads from top to bottom. Its
docstring becomes the first line of its trace.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from itertools import chain
from pathlib import Path
from random import Random

from tests.journal.simulated import Loss
from tests.simulation.loop import SimulatedLoop
from tests.simulation.members import Operator
from tests.simulation.run import deterministic_world
from tests.simulation.stage import Stage

DOCUMENT = Path(__file__).parents[2] / "docs" / "internals" / "failure-scenarios.md"
SEED = 2
"""The seed used in the document. It puts members tens of milliseconds apart, which makes waits visible."""

_STORY_SECONDS_MAX = 120.0


async def election(stage: Stage) -> None:
    """The leader's machine stops. The other members elect a new leader and lose no acknowledged commit."""
    stage.chapter("Three members start and elect a leader")
    stage.cluster.start()
    leader = await stage.leader()
    await stage.quiet()

    stage.chapter("A client commits on a follower")
    follower = stage.others(leader)[0]
    await stage.commit(follower, "alice", 100)
    await stage.quiet()

    stage.chapter("The leader's machine stops")
    leader.crash(Loss.EVERYTHING)
    await stage.leader()
    await stage.commit(follower, "alice", 70)
    await stage.quiet()

    stage.chapter("The machine restarts")
    leader.start()
    await stage.end()


async def partition(stage: Stage) -> None:
    """The leader is partitioned. The majority elects a new leader, and the old one rejoins as a follower."""
    old = await stage.started()

    stage.chapter("The leader is partitioned, and a client commits on it")
    stage.cut_off(old)
    committing = stage.cluster.loop.create_task(stage.commit(old, "alice", 70))
    new = await stage.leader(other_than=old)

    stage.chapter("A client commits on the majority side")
    await stage.commit(new, "alice", 90)
    lost = await committing

    stage.chapter("The partition ends")
    stage.reconnect(old)
    await stage.quiet()
    await stage.quiet()
    await stage.ask(old, lost, "alice = 70")
    await stage.end()


async def replacement(stage: Stage) -> None:
    """A member loses its disk. It is removed, and a new member takes its place."""
    leader = await stage.started()

    stage.chapter("A member starts with an empty disk")
    member = stage.others(leader)[0]
    await stage.lose_disk(member)
    await stage.commit(leader, "alice", 70)

    stage.chapter("The operator removes the member")
    operator = Operator(stage.cluster)
    await operator.remove(member)

    stage.chapter("The operator adds a new member")
    await operator.join(stage.cluster.add_successor(member))
    await stage.end()


STORIES: dict[str, Callable[[Stage], Awaitable[None]]] = {
    "election": election,
    "partition": partition,
    "replacement": replacement,
}


def run_story(name: str, seed: int = SEED) -> str:
    """Run a story and return its trace.

    Raises:
        AssertionError: The story violated an invariant or did not reach its expected end.
    """
    chance = Random(f"{seed}/story")
    story = STORIES[name]
    loop = SimulatedLoop(lambda: 0.0005 + chance.random() * 0.002)
    with deterministic_world():
        stage = Stage(seed, loop, inspect.getdoc(story) or name)
        try:
            loop.run_until_complete(story(stage), seconds_max=_STORY_SECONDS_MAX)
        finally:
            stage.cluster.finished = True
            loop.close()
    assert not stage.problems, f"{stage.problems[0]}\n{stage.text()}"
    return stage.text()


def with_output(document: str) -> str:
    """Return `document` with its code blocks replaced by the current output, one per chapter, in order."""
    parts = document.split("```\n")
    chapters = list(chain.from_iterable(run_story(name).split("\n\n") for name in STORIES))
    assert len(parts) == 2 * len(chapters) + 1, f"{len(parts) // 2} blocks in the document, {len(chapters)} chapters"
    parts[1::2] = [f"{chapter}\n" for chapter in chapters]
    return "```\n".join(parts)


if __name__ == "__main__":
    DOCUMENT.write_text(with_output(DOCUMENT.read_text("utf-8")), "utf-8")
