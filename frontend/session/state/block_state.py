"""The states of a session's transaction block, and the transitions between them.

    IDLE ──begin──▶ OPEN ──commit──▶ COMMITTING ──end──▶ IDLE
                    │  ▲
              error ▼  │ rollback to
                   FAILED ──end──▶ IDLE

The state does not say whether a snapshot has been taken: an autocommit statement runs and commits in IDLE.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from frontend.wire.session_contract import TransactionStatus


@dataclass(frozen=True, slots=True, eq=False)
class State:
    """A state, with the status that ReadyForQuery reports, and whether it is inside BEGIN … COMMIT."""

    status: TransactionStatus
    in_block: bool


IDLE = State("I", in_block=False)
IMPLICIT = State("I", in_block=False)  # The statements of one Query message form a transaction, without BEGIN.
ENDED = State("I", in_block=False)  # After COMMIT or ROLLBACK, the message's implicit commit must not be counted.
OPEN = State("T", in_block=True)
COMMITTING = State("T", in_block=True)  # An error now ends the block instead of leaving it failed.
FAILED = State("E", in_block=True)

Event = Literal["several statements", "begin", "error", "rollback to", "commit", "end", "explicit end", "new message"]

TRANSITIONS: dict[Event, dict[State, State]] = {
    "several statements": {IDLE: IMPLICIT},
    "begin": {IDLE: OPEN, IMPLICIT: OPEN, ENDED: OPEN},
    "error": {OPEN: FAILED},
    "rollback to": {FAILED: OPEN},
    "commit": {OPEN: COMMITTING},
    "end": {IMPLICIT: IDLE, ENDED: IDLE, OPEN: IDLE, COMMITTING: IDLE, FAILED: IDLE},
    "explicit end": {IDLE: ENDED},  # follows "end"
    "new message": {ENDED: IDLE},  # Query or Sync
}
"""The next state, by event and current state. An event does not change a state that is not listed for it."""
