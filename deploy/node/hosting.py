"""What distinguishes a node in `boreal serve` from one that listens on its own ports."""

from __future__ import annotations

import msgspec


class Hosting(msgspec.Struct, frozen=True):
    """The place of a node in `boreal serve`, which accepts its clients for it (`Listener.adopt`).

    Such a node opens no TCP port. Its PostgreSQL socket and its admin API are Unix sockets in `pg_socket_directory`.

    Attributes:
        cluster_id: The identifier of the node's cluster.
        number: Distinguishes the node's cancel keys from those of the other running nodes (`CancelRegistry`).
    """

    cluster_id: str
    number: int
