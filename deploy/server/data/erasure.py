"""The records of an erasure: one replicated request, and a report from each node.

    boreal data history erase ──▶ ERASURE_KEY = time ──journal──▶ every node erases its own files
    (`deploy.server.node.erasure`)
                       ◀──── one report row per node ◀──────┘

Both are ordinary rows under a storage id that is kept out of change streams.

What a node has really done is recorded with its files, so that it also holds for a restored or replaced directory. The
node corrects its row whenever that differs.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec

from frontend.stream.webhooks import failures_of
from journal.durable_files import replace_file
from journal.event import Write, WriteKind
from storage.catalog.objects import CompositeType, Table
from storage.encoding import keys
from storage.encoding.messages import ERASURE_KEY, PRESENCE_STORAGE_ID
from storage.mvcc.index_jobs import all_jobs
from storage.ranges.range_map import RangeMap
from storage.store import all_pairs
from storage.view import StorageView

ERASED_NAME = "erased.json"
_REPORT_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 4)


class Report(msgspec.Struct, frozen=True):
    """How far a node is. The default means that it has not reported.

    Attributes:
        erased_us: The timestamp before which the node has erased its history.
        finished_us: When it finished that. It is 0 on a gateway, whose files get into no backup.
        doing: The step that it is at, or "" if it has nothing to do.
        backup: The target to which its directory was last backed up.
        origin: Tells the node's directory from earlier ones with its name, whose reports the journal may still have.
        branches: The paths of the branches and copies that were made from its directory.
    """

    erased_us: int = 0
    finished_us: int = 0
    doing: str = ""
    backup: str = ""
    origin: str = ""
    branches: list[str] = []


def requested_us(view: StorageView) -> int:
    """Return the timestamp (µs) before which history must be erased, or 0."""
    return int.from_bytes(view.store.get(ERASURE_KEY, view.snapshot) or b"")


def read_reports(view: StorageView) -> dict[str, Report]:
    """Return the reports by node name, including the empty ones of the nodes that existed at the request."""
    scan = view.store.scan(_REPORT_PREFIX, keys.successor(_REPORT_PREFIX), view.snapshot)
    start = len(_REPORT_PREFIX)
    return {key[start:].decode(): msgspec.msgpack.decode(value, type=Report) for key, value in all_pairs(scan)}


def report_write(name: str, report: Report | None) -> Write:
    """Return the write that stores a node's report, or deletes it."""
    value = b"" if report is None else msgspec.msgpack.encode(report)
    return _REPORT_PREFIX + name.encode(), value, int(WriteKind.UNCHECKED)


def request_writes(view: StorageView, before_us: int, names: list[str]) -> list[Write]:
    """Return the writes that request an erasure from these nodes. They conflict with a concurrent request."""
    reports = dict.fromkeys(read_reports(view)) | dict.fromkeys(names, Report())
    writes = [report_write(name, report) for name, report in reports.items()]
    return [*writes, (ERASURE_KEY, before_us.to_bytes(8), int(WriteKind.UPDATE))]


def load_finished(directory: Path) -> Report:
    """Return the last erasure that was finished in a data directory. If the record is lost, the work is repeated."""
    try:
        return msgspec.json.decode((directory / ERASED_NAME).read_bytes(), type=Report)
    except FileNotFoundError, msgspec.MsgspecError:
        return Report()


def save_finished(directory: Path, report: Report) -> None:
    """Durably record a finished erasure. Raises OSError."""
    replace_file(directory / ERASED_NAME, msgspec.json.encode(report))


def remarks(view: StorageView, before_us: int) -> Iterator[str]:
    """Name the current data that may still have values from before a timestamp. Erasure does not change it."""
    # Dropping a column or an attribute changes only the catalog, and leaves the stored rows as they are.
    for catalog in view.catalogs.by_database.values():
        for table in catalog.all_of(Table):
            if any(column.dropped for column in table.columns):
                yield (
                    f"Table {catalog.database.name}.{catalog.objects[table.schema].name}.{table.name} has a dropped "
                    "column, whose values remain unless VACUUM FULL has rewritten the table since."
                )
        for item in catalog.types:
            if isinstance(item, CompositeType) and any(attribute.dropped for attribute in item.attributes):
                yield (
                    f"Type {catalog.database.name}.{catalog.objects[item.schema].name}.{item.name} has a dropped "
                    "attribute, whose values remain in the rows that were stored before."
                )

    # These system records are current data too, and have copied values out of rows.
    for name in sorted({failure.webhook for failure in failures_of(view)}):
        yield f"Webhook {name} has undelivered messages in sys.webhook_failures, which quote rows."
    for job, commit_ts in all_jobs(view.store, view.snapshot):
        if commit_ts < before_us and (job.after or job.detail):
            yield f"The record of the job for {job.name} in sys.jobs quotes a key. It expires after 30 minutes."
    if (count := len(RangeMap.read(view.store, view.snapshot).ranges) - 1) > 0:
        yield f"The range map has {count} boundaries, each of which is or was the key of a row or an index entry."
