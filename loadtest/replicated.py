"""The servers for `compare --replicated`: PostgreSQL with two synchronous standbys, and a cluster of a Boreal fleet.

Both run on this machine over loopback, and both make commits durable on two of three nodes. PostgreSQL's primary waits
until either standby has flushed (`synchronous_standby_names = 'ANY 1 (a, b)'`, `synchronous_commit = on`), and Boreal's
leader waits for either follower.

The standbys are real hot standbys, created with `pg_basebackup` and fed by streaming replication. Boreal is a fleet of
three hosts, whose cluster has two full members and a witness. Clients connect to the leader's host. The members
encrypt their traffic, which this PostgreSQL build cannot do. Boreal's CPU time includes that of the hosts.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from loadtest.postgresql import PostgresServer
from loadtest.regions.cluster import three_regions
from loadtest.target import Target, free_port

STANDBYS = ("a", "b")
_STREAMING_SECONDS_MAX = 30.0


class Standby(PostgresServer):
    """A streaming standby of a running primary, which runs for the duration of a `with` block."""

    def __init__(self, primary_port: int, name: str, settings: dict[str, str]) -> None:
        super().__init__(settings, port=free_port())
        self._primary = f"host=127.0.0.1 port={primary_port} user=postgres"
        self.name = name

    def initialize(self) -> None:
        """Copy the primary with pg_basebackup, which also writes standby.signal and primary_conninfo."""
        self.run_program(
            *("pg_basebackup", "-D", self.data, "-R", "-X", "stream", "-c", "fast", "-d"),
            f"{self._primary} application_name={self.name}",
        )


@contextmanager
def postgresql(settings: dict[str, str]) -> Iterator[Target]:
    """Run a primary that acknowledges a commit once one of its two standbys has flushed it."""
    port = free_port()
    with ExitStack() as stack:
        primary = stack.enter_context(
            PostgresServer({**settings, "wal_level": "replica", "max_wal_senders": "6"}, port=port)
        )
        standbys = [stack.enter_context(Standby(port, name, settings)) for name in STANDBYS]
        make_synchronous(primary, STANDBYS)
        first, *others = [each.process.pid for each in (primary, *standbys) if each.process]
        yield Target("PostgreSQL", "127.0.0.1", port, first, standby_processes=tuple(others))


def make_synchronous(primary: PostgresServer, names: Sequence[str]) -> None:
    """Make commits wait for one of these standbys. Raise RuntimeError unless all of them follow in time."""
    primary.execute(f"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 ({', '.join(names)})'")
    primary.execute("SELECT pg_reload_conf()")
    deadline = time.monotonic() + _STREAMING_SECONDS_MAX
    wanted = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"
    while primary.execute(wanted) != str(len(names)):
        if time.monotonic() > deadline:
            raise RuntimeError("the standbys do not follow")
        time.sleep(0.1)


@contextmanager
def boreal() -> Iterator[Target]:
    """Run a fleet without WAN delays and yield its cluster's leader, with the process ID of the whole fleet."""
    with three_regions(wan="") as cluster:
        yield replace(cluster.leader.target, process=cluster.process_id)
