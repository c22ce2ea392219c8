"""Splitting of READ COMMITTED transactions into single-snapshot ones, the only kind the checkers handle.

    r x · r y · w x · r x · f z      ──▶      r x  │  r y  │  w x · r x · f z
    (f: FOR UPDATE)

Under READ COMMITTED, each statement sees the data committed when it begins, and no other transaction can change a
written or locked row until the commit. Each plain read therefore becomes its own transaction, in session order. The
operations on written or locked keys form one final transaction under snapshot isolation.

This allows exactly the anomalies that PostgreSQL allows: mutually inconsistent reads, and a lost update if a plain read
preceded the write. It does not allow reading uncommitted data, non-monotonic reads, or a lost update of a locked row.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from tests.checker.history import Append, Isolation, Key, Operation, ReadList, ReadRegister, Transaction, Write


def split_read_committed(transactions: Iterable[Transaction]) -> list[Transaction]:
    """Split the plain reads off READ COMMITTED transactions.

    The result has the given transactions at their original indices, followed by one transaction per plain read.
    """
    whole: list[Transaction] = []
    reads: list[Transaction] = []
    for one in transactions:
        if one.isolation is not Isolation.READ_COMMITTED:
            whole.append(one)
            continue
        plain, kept = _divided(one.operations)
        unknown = msgspec.structs.replace(one, snapshot_us=None, commit_us=None, position=None, txid=None)
        reads += [
            msgspec.structs.replace(unknown, operations=(read,), part=part, last_sent_us=read.sent_us)
            for part, read in enumerate(plain, 1)
        ]
        whole.append(msgspec.structs.replace(one, operations=tuple(kept), part=len(plain) + 1))
    return whole + reads


def _divided(operations: Iterable[Operation]) -> tuple[list[ReadList | ReadRegister], list[Operation]]:
    """Return (plain reads, all other operations)."""
    plain: list[ReadList | ReadRegister] = []
    kept: list[Operation] = []
    written: set[Key] = set()
    for operation in operations:
        if isinstance(operation, Append | Write):
            written.add(operation.key)
            kept.append(operation)
        elif operation.locked or operation.key in written:
            kept.append(operation)
        else:
            plain.append(operation)
    return plain, kept
