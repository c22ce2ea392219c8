"""A client of the service's API, for the command line. It signs requests as AWS's SDKs do.

A `dsql.env` may list several hosts. The client then uses the first that answers and has a quorum, or else the first
that answers. It repeats a read on another host, but never a change that a host may have received.
"""

from __future__ import annotations

import http.client
import os
import re
import shlex
import socket
import ssl
from collections.abc import Collection, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from deploy.control import machine
from deploy.control.service.local_hosts import serving_hosts
from deploy.control.service.model import ALL_OPERATIONS, BILL_OPERATIONS, OPERATIONS
from deploy.control.service.settings import ACCESS_KEYS_NAME, ADDRESSES_NAME, Addresses, ServiceSettings
from deploy.server import client_environment
from deploy.server.certificates import LocalTls
from frontend.wire.auth.access_keys import AccessKeys
from frontend.wire.auth.iam import action_for
from frontend.wire.auth.policies import InvalidPolicy
from frontend.wire.auth.sigv4 import create_token, sign_request
from journal.errors import BorealError

SECONDS_MAX = 60.0
PROBE_SECONDS = (2.0, 10.0)
"""How long each of several hosts may take to answer `READY_PATH`, at first and when none has been that fast."""
READY_PATH = "/ready/fleet"
HOSTS_VARIABLE = "DSQL_HOSTS"
"""The `HostAddress` of each host, separated by spaces."""
_DOWN_HINT = "Check the network and the hosts. If their addresses have changed, `boreal fleet deploy` renews dsql.env."
_UNKNOWN_OUTCOME_HINT = "The change may have been made. Check that before you repeat the command."
_START_HINT = (
    "Start the service with `boreal serve`. If it is running, name its directory with --data DIR. For a deployed "
    "fleet, source its dsql.env first."
)
_KEY_HINT = (
    "Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION. `boreal auth access-key list` shows the keys."
)
_CA_HINT = (
    "Name the service's tls/ca.pem in AWS_CA_BUNDLE, and use a host name that its certificate lists. After "
    "`boreal fleet rotate`, ask the operator for the new ca.pem and bundle.pem."
)
_HINTS_BY_PHRASE = {
    "has deletion protection": "Add --force to turn it off and delete the cluster.",
    "bypassPolicyLockoutSafetyCheck": "Correct the policy, or add --allow-lockout.",
    "a single-region cluster needs": "Use `boreal cluster create NAME --multi-region`.",
    "needs hosts in three regions": "`boreal serve --regions us-east-1,us-east-2,us-west-2` starts such a fleet.",
    "A name has": "For example: `boreal cluster create my-shop`.",
    "choose from": "Repeat the command with one of these regions.",
    "already exists": "Choose another name, or print its URL with `boreal cluster url NAME`.",
    "cannot be shown": "It is still valid. `boreal cluster url NAME --new-password` replaces it.",
    "is not an operator": "Source the dsql.env of `boreal fleet deploy`, or run the command on a host with --data DIR.",
    "ends with the rotation": "Source dsql.env again. If the rotation was started elsewhere, get a new key from there.",
    "POST /fleet/": "The host runs an earlier release. Run `boreal fleet upgrade`, or use --data DIR on a host.",
    "is not authorized": "`boreal auth access-key list` shows the key's actions. If the cluster's policy denies the "
    "call, the operator can remove that with `boreal fleet unlock`.",
    "has no stream": "`boreal service list-streams` shows the streams of a cluster.",
    "has no policy": "`boreal service put-cluster-policy` gives it one.",
    "unsupported policy": InvalidPolicy.next_step,
}
_HINTS = {
    403: _KEY_HINT,
    404: "`boreal cluster list` shows the clusters of your account.",
    409: "Look at the cluster with `boreal cluster show`, and try again.",
    500: "Check the log of `boreal serve`.",
}


class ServiceError(BorealError):
    """The service cannot be reached, or has refused a call. `code` is the API's name for the error, or ""."""

    sqlstate = "08000"

    def __init__(self, message: str, hint: str, code: str = "") -> None:
        super().__init__(message)
        self.next_step = hint
        self.code = code


class HostAddress(NamedTuple):
    """Where clients reach one host of a fleet. Its text is ADDRESS:API_PORT:PG_PORT."""

    address: str
    api_port: int
    pg_port: int

    def __str__(self) -> str:
        return f"{self.address}:{self.api_port}:{self.pg_port}"

    @classmethod
    def parse(cls, text: str) -> HostAddress:
        """Parse the text. Raise ServiceError if it is invalid."""
        if not (found := re.fullmatch(r"([\w.:-]+):([0-9]{1,5}):([0-9]{1,5})", text, re.ASCII)):
            raise ServiceError(f"{HOSTS_VARIABLE} has the invalid entry {text}", "Write ADDRESS:API_PORT:PG_PORT.")
        return cls(found[1], int(found[2]), int(found[3]))


class ApiEndpoint(NamedTuple):
    """Where to connect for the API, and the name that its certificate must have. `tls` is None for plain HTTP."""

    address: str
    port: int
    tls: ssl.SSLContext | None
    server_name: str


@dataclass(frozen=True)
class ServiceClient:
    """The addresses of a service, and the access key to call it with.

    Attributes:
        api_ca_file: PEM file with the CAs for the API, if they differ from those for the clusters.
        other_pg_ports: The PostgreSQL ports of the other running hosts of a local fleet.
        is_on_host: The service was found through its directory.
        hosts: Those that take the place of the address and the ports in `addresses`, in the order of preference.
        chosen: The host in use, once there is one. The clients for all regions share this list.
    """

    addresses: Addresses
    key_id: str
    secret: str = field(repr=False)
    api_ca_file: str = ""
    other_pg_ports: tuple[int, ...] = ()
    is_on_host: bool = False
    hosts: tuple[HostAddress, ...] = ()
    chosen: list[HostAddress] = field(default_factory=list, compare=False)

    @classmethod
    def find(cls, directory: Path | None) -> ServiceClient:
        """Find the service in `directory`, else in AWS's environment variables, else in the default directory.

        Raises:
            ServiceError: No service is running there, or there is no key.
        """
        url = _variable("AWS_ENDPOINT_URL_DSQL")
        if directory is not None or not url:
            return cls._in_directory(directory or Path(ServiceSettings().data_directory))
        key_id, secret, port = (
            _variable("AWS_ACCESS_KEY_ID"),
            _variable("AWS_SECRET_ACCESS_KEY"),
            _variable("DSQL_PGPORT", "PGPORT"),
        )
        if not key_id or not secret:
            raise ServiceError("AWS_ENDPOINT_URL_DSQL is set, but there is no access key", _KEY_HINT)
        ca_file = _variable("DSQL_PGSSLROOTCERT", "PGSSLROOTCERT", "AWS_CA_BUNDLE", "SSL_CERT_FILE")
        addresses = Addresses(
            api_url=url,
            region=_variable("AWS_REGION", "AWS_DEFAULT_REGION") or ServiceSettings().region,
            pg_address=_variable("DSQL_PGHOSTADDR", "PGHOSTADDR"),
            pg_port=int(port) if port.isdecimal() else ServiceSettings().pg_port,
            ca_file="" if ca_file == "system" else ca_file,
            zone=_variable("CLUSTER_ZONE"),
        )
        client = cls(addresses, key_id, secret, _variable("AWS_CA_BUNDLE", "SSL_CERT_FILE"))

        # The list may be left over from another fleet's dsql.env, which has another URL.
        hosts = tuple(map(HostAddress.parse, _variable(HOSTS_VARIABLE).split()))
        if hosts and _variable(f"{HOSTS_VARIABLE}_OF") == url:
            return replace(client, hosts=hosts)
        home = Path(ca_file).parent.parent  # a dsql.env names DIRECTORY/tls/ca.pem
        is_local = os.path.isdir(home / "hosts") and os.access(home / ADDRESSES_NAME, os.R_OK)
        return client._through(serving_hosts(home)) if is_local and _addresses(home).api_url == url else client

    @classmethod
    def _in_directory(cls, directory: Path) -> ServiceClient:
        """Use the key that AWS_ACCESS_KEY_ID names if it is the service's, or else its default unrestricted key."""
        if not (hosts := serving_hosts(directory)):
            raise ServiceError(f"no service is running in {directory}", _START_HINT)
        # A killed host leaves its file, so the default region stays the same.
        addresses = _addresses(directory if (directory / ADDRESSES_NAME).exists() else hosts[0])
        keys = AccessKeys(hosts[0] / ACCESS_KEYS_NAME)
        named = [key for key in keys.all() if key.id == _variable("AWS_ACCESS_KEY_ID")]
        for key in named or [key for key in keys.defaults() if {"*", "dsql:*"} & set(key.actions)]:
            return cls(addresses, key.id, key.secret, is_on_host=True)._through(hosts)
        create = shlex.join(["boreal", "auth", "access-key", "create", "NAME", "--data", str(directory)])
        raise ServiceError(f"{directory} has no access key for dsql:*", f"Create one with `{create}`.")

    def _through(self, hosts: list[Path]) -> ServiceClient:
        """Return a client that uses the ports of the hosts in these directories, if there are any."""
        first, *others = list(map(_addresses, hosts)) or [self.addresses]
        addresses = msgspec.structs.replace(self.addresses, api_url=first.api_url, pg_port=first.pg_port)
        return replace(self, addresses=addresses, other_pg_ports=tuple(each.pg_port for each in others))

    def in_region(self, region: str | None) -> ServiceClient:
        """Return a client for another region of the same fleet, or this one if `region` is None."""
        if region is None:
            return self
        zone = self.addresses.zone.replace(f"dsql.{self.addresses.region}.", f"dsql.{region}.", 1)
        return replace(self, addresses=msgspec.structs.replace(self.addresses, region=region, zone=zone))

    def each_host(self) -> list[ServiceClient]:
        """Return a client for each single host."""
        return [replace(self, hosts=(each,), chosen=[]) for each in self.hosts] or [self]

    def pg_addresses(self) -> list[tuple[str, int]]:
        """Return (IP address or "", PostgreSQL port) for each known host, starting with one that has just answered.

        Raises:
            ServiceError: None of several hosts answers.
        """
        if (first := self._host()) is None:
            return [(self.addresses.pg_address, port) for port in (self.addresses.pg_port, *self.other_pg_ports)]

        found = []
        for host in dict.fromkeys([first, *self.hosts]):
            with suppress(socket.gaierror):  # The name of a retired host may be gone.
                found.append((client_environment.address_of(host.address), host.pg_port))
        return found or [(first.address, first.pg_port)]

    def call(self, name: str, /, **members: object) -> dict[str, Any]:
        """Call an operation with the members that are not None, and return the response. Raise ServiceError."""
        method, template, _ = (ALL_OPERATIONS | BILL_OPERATIONS)[name]
        given = {member: value for member, value in members.items() if value is not None}
        for member in given.keys() & {"identifier", "clusterIdentifier"}:
            given[member] = cluster_id(str(given[member]))

        # Members that the path names go there. The others form the body of a POST, or else the query string, in which
        # AWS spells maxResults as max-results, but leaves tagKeys as it is.
        path = re.sub(r"\{(\w+)\}", lambda found: quote(str(given.pop(found[1])), safe=""), template)
        body = msgspec.json.encode(given) if method == "POST" else b""
        if given and not body:
            query = {
                member if member == "tagKeys" else re.sub("([A-Z])", r"-\1", member).lower(): value
                for member, value in given.items()
            }
            path += "?" + urlencode(query, doseq=True, quote_via=quote)

        # Errors of AWS's own operations show their code, as in its clients.
        content = self.send(method, path, body, is_repeatable=method == "GET", shows_code=name in OPERATIONS)
        return self._decode(content)

    def send(self, method: str, path: str, body: bytes, *, is_repeatable: bool, shows_code: bool = False) -> bytes:
        """Sign and send a request, and return the body of its successful response. Raise ServiceError.

        Args:
            is_repeatable: The request may go to another host even if one has received it.
            shows_code: The message of a refusal starts with the API's name for it.
        """
        url, failed = self.addresses.api_url.rstrip("/"), set[HostAddress | None]()
        while True:
            host, may_have_acted = self._host(failed), False
            try:
                headers = sign_request(self.key_id, self.secret, self.addresses.region, method, url + path, body)
                with closing(self._connect(host, PROBE_SECONDS[-1] if host else SECONDS_MAX)) as connection:
                    connection.sock.settimeout(SECONDS_MAX)
                    may_have_acted = not is_repeatable
                    connection.request(method, urlsplit(url).path + path, body, headers)
                    response = connection.getresponse()
                    content = response.read()
                break
            except (OSError, ValueError, http.client.HTTPException) as error:
                failed.add(host)
                self.chosen.clear()
                if may_have_acted or failed.issuperset(self.hosts):
                    hint = _UNKNOWN_OUTCOME_HINT if host and may_have_acted else self._hint_for(error)
                    place = host.address if host else url
                    raise ServiceError(f"no valid response from the API at {place}: {error}", hint) from error
        if response.status == 200:
            return content

        # A known phrase in the message gives a more specific hint than the status.
        code, members = response.getheader("x-amzn-ErrorType", ""), self._decode(content)
        hint = _HINTS.get(response.status, "docs/reference/api.md describes each operation and its limits.")
        message = f"{code}: " * shows_code + str(members.get("detail") or members.get("message"))
        hint = next((text for phrase, text in _HINTS_BY_PHRASE.items() if phrase in message), hint)
        raise ServiceError(message, hint, code)

    def _decode(self, content: bytes) -> dict[str, Any]:
        try:
            return msgspec.json.decode(content, type=dict[str, Any])
        except ValueError as error:
            message = f"no valid response from the API at {self.addresses.api_url}: {error}"
            raise ServiceError(message, _START_HINT) from error

    def _hint_for(self, error: Exception) -> str:
        if isinstance(error, ssl.SSLCertVerificationError):
            return _CA_HINT
        return _DOWN_HINT if self.hosts else _START_HINT

    def _host(self, failed: Collection[HostAddress | None] = ()) -> HostAddress | None:
        """Return the host to use, or None without a list of hosts. Raise ServiceError if none of several answers."""
        if len(self.hosts) < 2:
            return next(iter(self.hosts), None)
        if not self.chosen:
            self.chosen.append(self._choose([each for each in self.hosts if each not in failed]))
        return self.chosen[0]

    def _choose(self, hosts: list[HostAddress]) -> HostAddress:
        errors: dict[HostAddress, Exception] = {}
        for seconds_max in PROBE_SECONDS:
            statuses: dict[HostAddress, int] = {}
            for host in [each for each in hosts if isinstance(errors.get(each, TimeoutError()), TimeoutError)]:
                try:
                    with closing(self._connect(host, seconds_max)) as connection:
                        connection.request("GET", READY_PATH)
                        statuses[host] = connection.getresponse().status
                except (OSError, ValueError, http.client.HTTPException) as error:
                    errors[host] = error
                if statuses.get(host) == 200:
                    return host

            # Release 0.2.0 refuses the path with 403, and may have a quorum. A host that answers 503 has none.
            if statuses:
                return min(statuses, key=statuses.__getitem__)

        reasons = "; ".join(f"{host.address}:{host.api_port}: {error}" for host, error in errors.items())
        gravest = max(errors.values(), key=lambda each: isinstance(each, ssl.SSLCertVerificationError))
        raise ServiceError(f"no host of the fleet answers ({reasons})", self._hint_for(gravest))

    def clusters(self, operation: str = "ListNamedClusters") -> list[dict[str, Any]]:
        """Return the clusters on all pages of a listing. Raise ServiceError."""
        pages = [self.call(operation)]
        while "nextToken" in pages[-1]:
            pages.append(self.call(operation, nextToken=pages[-1]["nextToken"]))
        return [cluster for page in pages for cluster in page["clusters"]]

    def locate(self, name: str, region: str | None = None) -> tuple[ServiceClient, str]:
        """Return a client for a cluster's region, and its ID there. An endpoint or an ARN is returned as it is.

        Without `region`, a name stands for the peer in this client's region if there is one. Raises ServiceError.
        """
        is_id = re.fullmatch("[a-z0-9]{26}", name)
        if region_of(name) or (is_id and region):
            return self.in_region(region_of(name) or region), name
        try:
            peers = self.call("GetNamedCluster", name=name)["regions"]
        except ServiceError as error:
            if is_id and error.code:  # the key may only log in, or belong to another account
                return self, name
            raise
        if region not in (None, *(regions := [each["region"] for each in peers])):
            raise ServiceError(f"cluster {name} is not in {region}", f"Use --region {' or '.join(regions)}.")
        wanted = region or self.addresses.region
        peer = min(peers, key=lambda each: (each["identifier"] != name, each["region"] != wanted))
        return self.in_region(peer["region"]), peer["identifier"]

    def variables(self) -> dict[str, str]:
        """Return the environment variables with which a program reaches the API and the endpoints without DNS."""
        found = self.addresses
        if not (found.pg_address and Path(found.ca_file).name == LocalTls.of(Path()).ca_file.name):
            raise ServiceError("the service's address or CA is not known", "Load its dsql.env, or add --data DIR.")
        tls, (address, port) = LocalTls.of(Path(found.ca_file).parent), self.pg_addresses()[0]
        return {
            **client_environment.client_variables(key=None, region=found.region, host=address, port=port, tls=tls),
            **client_environment.name_lookup_variables(os.environ),
            **({"AWS_CA_BUNDLE": str(tls.bundle_file)} if found.api_url.startswith("https") else {}),
            "AWS_ACCESS_KEY_ID": self.key_id,
            "AWS_SECRET_ACCESS_KEY": self.secret,
            **dict.fromkeys(client_environment.ENDPOINT_VARIABLES, found.api_url),
            "CLUSTER_ZONE": found.zone,
        }

    def endpoint(self, name: str) -> str:
        """Return the host name of a cluster, even if the key may only log in. Raise ServiceError."""
        try:
            return str(self.call("GetCluster", identifier=name)["endpoint"])
        except ServiceError as error:
            zone = self.addresses.zone or name.partition(".")[2]
            if error.code != "AccessDeniedException" or not zone:
                raise
            return f"{cluster_id(name)}.{zone}"

    def token(self, endpoint: str, role: str, seconds: int = 900) -> str:
        """Create the password for a role of the cluster at `endpoint`."""
        return create_token(self.key_id, self.secret, self.addresses.region, endpoint, action_for(role), seconds)

    def api_endpoint(self) -> ApiEndpoint:
        """Return where the API of a working host is. Raise ServiceError, or OSError if the CA cannot be read."""
        return self._endpoint(self._host())

    def _endpoint(self, host: HostAddress | None) -> ApiEndpoint:
        """Return where the API of a host is, or else that of the API's URL. Raise OSError or ValueError."""
        parts = urlsplit(self.addresses.api_url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError("the URL must start with http:// or https://")
        address, port = parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)
        if host is not None:
            address, port = host.address, host.api_port
        elif address.startswith("api.dsql.") and self.addresses.pg_address:  # it may have no DNS entry
            address = self.addresses.pg_address
        if parts.scheme == "http":
            return ApiEndpoint(address, port, None, "")

        # On a host, any other name may get the operator's certificate, whose CA is not known there.
        context = ssl.create_default_context(cafile=self.api_ca_file or self.addresses.ca_file or None)
        return ApiEndpoint(address, port, context, "localhost" if self.is_on_host else parts.hostname)

    def _connect(self, host: HostAddress | None, seconds_max: float) -> http.client.HTTPConnection:
        """Open a connection to a host, or to the API's URL. Raise OSError or ValueError."""
        address, port, tls, name = self._endpoint(host)
        connection = http.client.HTTPConnection(urlsplit(self.addresses.api_url).netloc)
        plain = machine.connect(address, port, seconds_max)
        connection.sock = plain if tls is None else tls.wrap_socket(plain, server_hostname=name)
        return connection


def hosts_variables(api_url: str, hosts: Iterable[HostAddress]) -> dict[str, str]:
    """Return the variables with which commands reach the API at `api_url` on any of these hosts."""
    return {HOSTS_VARIABLE: " ".join(map(str, hosts)), f"{HOSTS_VARIABLE}_OF": api_url}


def cluster_id(name: str) -> str:
    """Return the ID in a cluster's ID, endpoint or ARN. Raise ServiceError if `name` is none of these."""
    found = re.fullmatch(r"(?:arn:.*:cluster/)?([a-z0-9]{26})(?:\..+)?", name)
    if found is None:
        raise ServiceError(f"{name!r} is not the ID, endpoint or ARN of a cluster", _HINTS[404])
    return found[1]


def region_of(name: str) -> str | None:
    """Return the region in an endpoint or an ARN, or None for any other name."""
    found = re.match(r"arn:[^:]*:dsql:([a-z0-9-]+):|[^.]+\.dsql\.([a-z0-9-]+)\.", name)
    return found and (found[1] or found[2])


def _addresses(host: Path) -> Addresses:
    return msgspec.json.decode((host / ADDRESSES_NAME).read_bytes(), type=Addresses)


def _variable(*names: str) -> str:
    return next(filter(None, map(os.environ.get, names)), "")
