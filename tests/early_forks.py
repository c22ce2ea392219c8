"""A node of `tests.long_timeouts` that offloads every inline write at its first instruction, as the watchdog may."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from deploy.tools.cli.main import main
from frontend.evaluation.safepoints import INLINE_EXECUTORS
from frontend.offload import interruptible
from frontend.session.state.runner import Runner
from tests.long_timeouts import TIMEOUTS
from tests.tiny_thresholds import replace_constants


def _forking(write: Callable[..., Any]) -> Callable[..., Any]:
    def fork_and_write(runner: Any, *arguments: Any) -> Any:
        runner.session.workers.offload(sys._getframe())
        return write(runner, *arguments)

    INLINE_EXECUTORS.add(fork_and_write)
    return fork_and_write


if __name__ == "__main__":
    replace_constants(TIMEOUTS)
    interruptible.PREEMPTIBLE |= {__name__}
    for name in ("write_inline", "write_short"):
        setattr(Runner, name, _forking(getattr(Runner, name)))
    main()
