"""A node that stands in for the next release, for tests of mixed versions.

It has a new record format, which extended statistics require, and its hello has a further field.
`python -m tests.next_release start …` is `boreal start …`.
"""

from __future__ import annotations

from deploy.tools.cli.main import main
from journal.raft import transport
from storage.catalog.objects import TRAITS, ExtendedStatistics
from tests.tiny_thresholds import replace_constants


class LongerHello(transport.Hello):
    further: str = "unknown to this release"


if __name__ == "__main__":
    replace_constants({"journal.raft.transport": {"RECORD_FORMAT": transport.RECORD_FORMAT + 1}})
    TRAITS[ExtendedStatistics] = TRAITS[ExtendedStatistics]._replace(record_format=transport.RECORD_FORMAT)
    vars(transport)["Hello"] = LongerHello
    main()
