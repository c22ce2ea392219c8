"""Execution of a plan to completion, streaming its rows to the client with backpressure."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from operator import length_hint
from typing import TYPE_CHECKING, Any

from frontend.offload.tasks import TICK, WRITABLE, Signal
from frontend.session.state.replies import CHUNK_BYTES, command_complete

if TYPE_CHECKING:
    from frontend.gateway.plan_cache import PlannedStatement
    from frontend.session.state.client import Client
    from frontend.transaction.transaction import Transaction
    from frontend.wire.codec.row_encoder import RowEncoder


HELD_BYTES_MAX = 16 << 20
"""Result size that is buffered while a statement may be retried. A larger result is streamed and prevents retries."""


def stream(
    client: Client, planned: PlannedStatement, parameters: Sequence[Any], formats: tuple[int, ...], *, describes: bool
) -> Generator[Signal, None, bytes]:
    """Run a plan to completion, sending its rows, and return the messages that remain to be sent.

    These are CommandComplete, preceded by the buffered rows of a READ COMMITTED statement that writes or locks. If
    `describes` is true, RowDescription precedes the rows.
    """
    state = client.runner.start(planned, parameters)
    replies = client.replies
    if planned.returns_rows:
        encode = replies.encoder(planned.columns, formats, planned)
    held = _Held(client, state.transaction) if planned.writes and state.transaction.is_read_committed else None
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
                    state.transaction.results_sent = True
                yield from replies.send_rows(encode, batch)
            else:
                yield from held.add(encode, batch)
        else:
            yield TICK
    if planned.returns_rows and not described:
        _send(client, held, planned.description(formats))
    tag = command_complete(planned.tag, count if planned.tag == "SELECT" else state.processed)
    return tag if held is None else b"".join(held.chunks) + tag


def _send(client: Client, held: _Held | None, message: bytes) -> None:
    if held is None:
        client.connection.send(message)
    else:
        held.chunks.append(message)


class _Held:
    """Buffers the result of a statement for as long as the statement may be retried."""

    def __init__(self, client: Client, transaction: Transaction) -> None:
        self._client = client
        self._transaction = transaction
        self._size = 0
        self.chunks: list[bytes] = []

    def add(self, encode: RowEncoder, rows: list[Any]) -> Generator[Signal, None, None]:
        """Buffer the rows. Above `HELD_BYTES_MAX`, send everything and make the statement non-retryable."""
        if not self._transaction.results_sent:
            waiting = iter(rows)
            while length_hint(waiting):
                piece = encode(waiting, CHUNK_BYTES)
                self.chunks.append(piece)
                self._size += len(piece)
            rows.clear()
            yield TICK
            if self._size <= HELD_BYTES_MAX:
                return
            self._transaction.results_sent = True
            if self._client.replies.worker_side is not None:
                self._client.replies.worker_side.ask("told")
            connection = self._client.connection
            for piece in self.chunks:
                connection.send(piece)
                yield TICK
                while connection.write_paused:
                    yield WRITABLE
            self.chunks.clear()
        else:
            yield from self._client.replies.send_rows(encode, rows)
