"""A plan from its first row to its last, sent as fast as the client reads."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from operator import length_hint
from typing import TYPE_CHECKING, Any

from frontend.offload.tasks import TICK, WRITABLE, Signal
from frontend.session.state.replies import PIECE_BYTES, command_complete

if TYPE_CHECKING:
    from frontend.gateway.plan_cache import PlannedStatement
    from frontend.session.state.client import Client
    from frontend.transaction.transaction import Transaction
    from frontend.wire.codec.row_encoder import RowEncoder


HELD_BYTES_MAX = 16 << 20
"""So much of an answer waits for the end of a statement that may have to run again. What has more is told as it comes, and runs once."""


def stream(
    client: Client, planned: PlannedStatement, parameters: Sequence[Any], formats: tuple[int, ...], *, describes: bool
) -> Generator[Signal, None, bytes]:
    """Run a plan to its end, sending rows as they come, after their description if it `describes` them; returns what is left to be told: CommandComplete,
    and before it the rows of a statement that writes or locks."""
    state = client.runner.start(planned, parameters)
    replies = client.replies
    if planned.returns_rows:
        encode = replies.encoder(planned.columns, formats, planned)
    held = _Held(client, state.transaction) if planned.writes and state.transaction.movable else None
    described = not describes
    count = 0
    for batch in planned.steps(state):
        if not isinstance(batch, list):
            yield batch
            continue
        if batch and planned.returns_rows:
            if not described:
                described = True
                _send(client, held, planned.description(formats))
            count += len(batch)
            if held is None:
                if planned.writes:
                    state.transaction.told = True
                yield from replies.send_rows(encode, batch)
            else:
                yield from held.add(encode, batch)
        else:
            yield TICK
    if planned.returns_rows and not described:
        _send(client, held, planned.description(formats))
    tag = command_complete(planned.tag, count if planned.tag == "SELECT" else state.processed)
    return tag if held is None else b"".join(held.pieces) + tag


def _send(client: Client, held: _Held | None, message: bytes) -> None:
    if held is None:
        client.connection.send(message)
    else:
        held.pieces.append(message)


class _Held:
    """The answer of a statement that may have to run again, until it is known that it need not."""

    def __init__(self, client: Client, transaction: Transaction) -> None:
        self._client = client
        self._transaction = transaction
        self._size = 0
        self.pieces: list[bytes] = []

    def add(self, encode: RowEncoder, rows: list[Any]) -> Generator[Signal, None, None]:
        """Keep the rows; with too many of them, tell all that there is."""
        if not self._transaction.told:
            waiting = iter(rows)
            while length_hint(waiting):
                piece = encode(waiting, PIECE_BYTES)
                self.pieces.append(piece)
                self._size += len(piece)
            rows.clear()
            yield TICK
            if self._size <= HELD_BYTES_MAX:
                return
            self._transaction.told = True
            if self._client.replies.away is not None:
                self._client.replies.away.ask("told")
            connection = self._client.connection
            for piece in self.pieces:
                connection.send(piece)
                yield TICK
                while connection.write_paused:
                    yield WRITABLE
            self.pieces.clear()
        else:
            yield from self._client.replies.send_rows(encode, rows)
