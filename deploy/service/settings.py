"""The settings of `boreal serve`, and the names and paths that follow from them."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from deploy.config import Duration, Port, Positive, is_loopback

ACCESS_KEYS_NAME = "access-keys.json"
ADDRESSES_NAME = "addresses.json"


class Addresses(msgspec.Struct, frozen=True, kw_only=True):
    """Where clients reach a service. A running service keeps this in the file `ADDRESSES_NAME`, for `boreal service`.

    Attributes:
        pg_address: The IP address to connect to, or "" if the endpoints of clusters can be looked up in DNS.
        ca_file: PEM file with the CA of the server certificate, or "" for the system's CAs.
    """

    api_url: str
    region: str
    pg_address: str
    pg_port: int
    ca_file: str


class ServiceSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All settings of the service, with their defaults.

    Attributes:
        data_directory: Directory for all clusters, the access keys, the certificates and the audit log.
        pg_host, pg_port: Address and port at which clients reach all clusters. Port 0 picks a free port.
        api_host, api_port: Address and port of the API. On a non-loopback address the API uses TLS.
        region: The region in ARNs and endpoints, for which requests and tokens must be signed.
        domain: The endpoint of a cluster is `ID.dsql.REGION.DOMAIN`.
        profile: The profile of all clusters.
        idle_seconds: A cluster goes to sleep after it has had no client for this long.
        clusters_max: Maximum number of clusters, of all accounts together.
        audit_bytes_max: Maximum size of the audit log's files together. The oldest entries are removed first.
    """

    data_directory: str = "./boreal-service"
    pg_host: str = "127.0.0.1"
    pg_port: Port = 5432
    api_host: str = "127.0.0.1"
    api_port: Port = 8400
    region: Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,20}\Z")] = "us-east-1"
    domain: Annotated[str, Meta(pattern=r"^[a-z0-9-]+(\.[a-z0-9-]+)*\Z", max_length=150)] = "on.aws"
    profile: Literal["dsql", "dsql-strict"] = "dsql"
    idle_seconds: Duration = 300.0
    clusters_max: Positive = 10_000
    audit_bytes_max: Annotated[int, Meta(ge=64 << 10)] = 256 << 20

    @property
    def directory(self) -> Path:
        """Return the absolute path of the data directory."""
        return Path(self.data_directory).absolute()

    @property
    def access_keys_file(self) -> Path:
        """Return the path of the file with the access keys of all accounts."""
        return self.directory / ACCESS_KEYS_NAME

    @property
    def tls_directory(self) -> Path:
        """Return the directory of the local CA and the server certificate."""
        return self.directory / "tls"

    @property
    def zone(self) -> str:
        """Return the DNS zone that contains the endpoints of all clusters."""
        return f"dsql.{self.region}.{self.domain}"

    @property
    def api_uses_tls(self) -> bool:
        """Check whether the API is reachable from other machines, and so must use TLS."""
        return not is_loopback(self.api_host)

    def endpoint(self, identifier: str) -> str:
        """Return the host name of a cluster."""
        return f"{identifier}.{self.zone}"

    def cluster_arn(self, account: str, identifier: str) -> str:
        """Return the ARN of an account's cluster."""
        return f"arn:aws:dsql:{self.region}:{account}:cluster/{identifier}"
