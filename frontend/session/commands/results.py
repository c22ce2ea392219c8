"""Execution of a plan to completion, streaming its rows to the client with backpressure."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from operator import length_hint
from typing import TYPE_CHECKING, Any

from frontend.offload.tasks import TICK, WRITABLE, Signal
from frontend.session.state.replies import CHUNK_BYTES, command_complete

if TYPE_CHECKING:
    from frontend.services.plans.plan_cache import PlannedStatement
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
    transaction, replies = client.block.current(), client.replies
    held = _Held(client, transaction) if planned.writes and transaction.is_read_committed else None
    description = planned.description(formats) if describes and planned.returns_rows else b""
    if planned.returns_rows:
        encode = replies.encoder(planned.columns, formats, planned)

    def sink(rows: list[Any]) -> Iterable[Signal] | None:
        nonlocal description
        if not planned.returns_rows:
            return None
        if description:
            _send(client, held, description)
            description = b""
        if held is not None:
            return held.add(encode, rows)
        if planned.writes or transaction.remote_requests is not None:  # a refused lock must not repeat these rows
            transaction.results_sent = True
        return replies.send_rows(encode, rows)

    tag = command_complete(planned.tag, (yield from client.runner.run_plan(planned, parameters, sink)))
    if description:
        _send(client, held, description)
    return tag if held is None else b"".join(held.chunks) + tag


def end_retries(client: Client, transaction: Transaction, lock_count: int) -> None:
    """Make the running statement's attempt the last one, because rows that it has held back are about to be sent.

    Args:
        lock_count: The number of locks that the transaction held before the attempt.

    Raises:
        LockConflict: The attempt has run past another transaction's lock, and must be retried instead.
    """
    client.block.confirm_new_locks(lock_count)
    transaction.results_sent = True
    if client.replies.worker_side is not None:  # checked last, because the statement can be forked at any point here
        client.replies.worker_side.end_retries(lock_count)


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
        self._lock_count = len(transaction.locked_keys)
        self._size = 0
        self.chunks: list[bytes] = []

    def add(self, encode: RowEncoder, rows: list[Any]) -> Generator[Signal]:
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
            end_retries(self._client, self._transaction, self._lock_count)
            connection = self._client.connection
            for piece in self.chunks:
                connection.send(piece)
                yield TICK
                while connection.write_paused:
                    yield WRITABLE
            self.chunks.clear()
        else:
            yield from self._client.replies.send_rows(encode, rows)
