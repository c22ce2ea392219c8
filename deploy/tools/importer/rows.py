"""Copies and compares the rows of a table, in COPY's text format."""

from __future__ import annotations

import hashlib
from collections.abc import Generator
from contextlib import closing
from itertools import islice
from typing import NamedTuple

from deploy.tools.importer.schema import Table
from deploy.tools.importer.sessions import Session, computing, literal, value


class Checksum(NamedTuple):
    """The number of rows, and the sum of their hashes, which does not depend on their order."""

    rows: int
    total: int


def read_batches(session: Session, copy_out: str, batch_bytes: int) -> Generator[bytearray]:
    """Yield the output of a COPY in batches of whole rows. A batch exceeds `batch_bytes` by less than one row."""
    batch = bytearray()
    with session.cursor().copy(copy_out) as rows:
        for row in rows:
            batch += row
            if len(batch) >= batch_bytes:
                yield batch
                batch = bytearray()
    if batch:
        yield batch


def read_sample(session: Session, table: Table, rows_max: int, bytes_max: int) -> bytearray:
    """Return a batch of the table's first rows, and cancel the rest of the COPY."""
    sample = bytearray()
    with closing(read_batches(session, table.copy_out, 1)) as rows:
        for row in islice(rows, rows_max):
            sample += row
            if len(sample) >= bytes_max:
                break
    return sample


def write_batch(target: Session, table: Table, batch: bytearray) -> None:
    """Add rows from `read_batches` to the table."""
    with computing(target), target.cursor().copy(table.copy_in) as sink:
        sink.write(batch)


def delete_rows(target: Session, table: Table) -> None:
    """Empty the table, but not those that reference it or inherit from it."""
    oid = f"{literal(table.name)}::regclass"
    is_referenced = f"confrelid = {oid} OR confrelid IN (SELECT relid FROM pg_partition_ancestors({oid}))"
    if value(target, f"SELECT true FROM ONLY {table.name} LIMIT 1"):
        can_truncate = not value(target, f"SELECT true FROM pg_constraint WHERE {is_referenced}")
        target.execute(f"{'TRUNCATE' if can_truncate else 'DELETE FROM'} ONLY {table.name}")


def checksum(session: Session, table: Table) -> Checksum:
    """Read the whole table, and return its checksum."""
    count = total = 0
    with session.cursor().copy(table.copy_out) as rows:
        for row in rows:
            count += 1
            total += int.from_bytes(hashlib.blake2b(row, digest_size=16).digest())
    return Checksum(count, total)


def disable_triggers(target: Session) -> list[str]:
    """Disable the ALWAYS and REPLICA triggers, which fire in the import's session. Return the SQL that enables them."""
    last = disable_event_triggers(target)
    triggers = "SELECT format('ALTER TABLE ONLY %s', tgrelid::regclass), format('TRIGGER %I', tgname), tgenabled"
    return _disable(target, f"{triggers} FROM pg_trigger") + last


def disable_event_triggers(target: Session) -> list[str]:
    """Do what `disable_triggers` does, for event triggers alone."""
    return _disable(target, "SELECT format('ALTER EVENT TRIGGER %I', evtname), '', evtenabled FROM pg_event_trigger")


def _disable(target: Session, query: str) -> list[str]:
    found = target.execute(f"SELECT * FROM ({query}) t (head, tail, mode) WHERE mode IN ('A', 'R')").fetchall()
    for head, tail, _ in found:
        target.execute(f"{head} DISABLE {tail}")
    return [f"{head} ENABLE {'ALWAYS' if mode == 'A' else 'REPLICA'} {tail}" for head, tail, mode in found]
