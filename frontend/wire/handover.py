"""The description of a client that one process has accepted and another one serves."""

from __future__ import annotations

from typing import Literal

import msgspec


class PeerEndpoint(msgspec.Struct, frozen=True):
    """The endpoint of a peer cluster in another region.

    Attributes:
        policy_name: The file with that cluster's policy, in the directory of the node's own `cluster_policy_file`.
    """

    identifier: str
    arn: str
    region: str
    host_name: str
    policy_name: str


class Move(msgspec.Struct, frozen=True):
    """Asks for the socket of a node that will continue a session (`deploy.control.service.moved_sessions`).

    Attributes:
        cancel_key: The process ID and the secret that the client has.
        target: The number of the node to try first, or 0.
    """

    cancel_key: tuple[int, int]
    target: int = 0


class Client(msgspec.Struct, frozen=True):
    """What accompanies a client's socket, which may be the end of a proxy and so says nothing about the client.

    Attributes:
        address, port: Where the client is. Access rules, policies and logs use these.
        protocol: What the socket carries:
            `tls`: PostgreSQL's protocol in TLS, after an SSLRequest that has been answered.
            `direct_tls`: The same without an SSLRequest.
            `plain`: PostgreSQL's protocol, from loopback or a proxy whose own connection to the client is private.
            `https`: HTTP in TLS.
        received: The start of that input, which has already been read.
        endpoint: The endpoint that the client has connected to and must log in at, or None for the node's own.
        move: Set if the socket comes from a node of the same cluster, with a session that has already logged in.
        server: The address and port that the client has connected to, if they are known.
        end_point: For `plain`, the channel binding data of the proxy's TLS session, if there is one.
        knows_scram: False for the console, which sends a password in the same way as a token.
    """

    address: str
    port: int
    protocol: Literal["tls", "direct_tls", "plain", "https"]
    received: bytes = b""
    endpoint: PeerEndpoint | None = None
    move: Move | None = None
    server: tuple[str, int] | None = None
    end_point: bytes | None = None
    knows_scram: bool = True
