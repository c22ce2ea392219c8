"""The `boreal service` commands: the API of `boreal serve` for users without AWS's tools."""

from __future__ import annotations

import functools
import json
import shlex
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

import click

from deploy.tools.cli.backup import key_option, open_backup, progress_bars, restore_point_option
from deploy.tools.cli.errors import CommandError, errors_as_json
from deploy.tools.cli.options import directory_option, json_option, option
from deploy.tools.cli.sql import run_statements
from deploy.tools.cli.target import Target

if TYPE_CHECKING:
    from deploy.control.service.client import ServiceClient

Response = dict[str, Any]
POLL_SECONDS = 0.1
STREAM_SECONDS_MAX = 300.0
_TIMES = ("creationTime", "earliestRecoverableTime", "updatedAt")


_data = directory_option(
    "--data",
    help="Directory of a running service.",
    callback=lambda context, _, given: given or (context.parent.params.get("data") if context.parent else None),
)


@click.group()
@_data
def service(data: Path | None) -> None:
    """Manage the clusters of `boreal serve`, and connect to them.

    The commands find the service and an access key in --data DIR. Without it, they use AWS_ENDPOINT_URL_DSQL,
    AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION if the first of these is set, or else ./boreal-service.

    CLUSTER is the ID, the endpoint or the ARN of a cluster. The commands for tags also take the ARN of a stream.
    """


@click.group()
def cluster() -> None:
    """Create, list, branch and delete the clusters of a fleet."""


_cluster = click.argument("identifier", metavar="CLUSTER")
_region = option("--region", metavar="NAME", help="Region of a fleet, unless an endpoint or an ARN names it.")
_user = option("-U", "--user", default="admin", metavar="ROLE", help="Role to connect as.")
_database = option("-d", "--database", default="postgres", metavar="NAME", help="Database.")
_protection = click.option(
    "--deletion-protection/--no-deletion-protection",
    "protected",
    default=None,
    help="Refuse to delete the cluster. This is on for a new cluster.",
)
_recovery = click.option(
    "--recovery-days", type=click.IntRange(0, 35), metavar="N", help="How far back the cluster can be copied."
)
_version = click.option("--expected-version", metavar="VERSION", help="Fail unless the policy has this version.")
_bypass = click.option("--allow-lockout", is_flag=True, help="Accept a policy that keeps you from changing it again.")


def _lines(response: Response, prefix: str = "") -> Iterator[str]:
    """Format a response with one `name: value` line for each member."""
    for name, value in response.items():
        if isinstance(value, dict):
            yield from _lines(value, f"{prefix}{name}.")
        elif name in _TIMES and not isinstance(value, str):
            yield f"{prefix}{name}: {datetime.fromtimestamp(value, UTC).isoformat()}"
        else:
            yield f"{prefix}{name}: {value if isinstance(value, str) else json.dumps(value)}"


def _find_client(data: Path | None, region: str | None, name: str) -> ServiceClient:
    from deploy.control.service.client import ServiceClient, region_of

    return ServiceClient.find(data).in_region(region_of(name) or region)


def _verb(
    show: Callable[[Response], Iterator[str] | list[str]] = _lines,
) -> Callable[[Callable[..., Response]], click.Command]:
    """Make a command of a function that takes a client. Its response is printed by `show`, or as JSON."""

    def decorate(function: Callable[..., Response]) -> click.Command:
        @service.command(function.__name__.replace("_", "-"))
        @_data
        @_region
        @json_option
        @functools.wraps(function)
        def command(data: Path | None, region: str | None, as_json: bool, **parameters: object) -> None:
            with errors_as_json(as_json, {}):
                name = parameters.get("identifier") or parameters.get("source")
                response = function(_find_client(data, region, str(name or "")), **parameters)
            for line in [json.dumps(response)] if as_json else show(response):
                click.echo(line)

        return command

    return decorate


def _tags(pairs: tuple[str, ...]) -> dict[str, str]:
    if not all("=" in pair for pair in pairs):
        raise click.UsageError("write each tag as KEY=VALUE")
    return dict(pair.split("=", 1) for pair in pairs)


def _source(identifier: str | None, at: str | None) -> Response | None:
    if identifier is None:
        if at is not None:
            raise click.UsageError("--at requires --from")
        return None
    point = {"sourceClusterIdentifier": identifier.partition(".")[0]}  # the API takes an ID or an ARN, but no endpoint
    if at is None:
        return {"pointInTime": point}
    try:
        given = datetime.now(UTC) if at == "now" else datetime.fromisoformat(at)
    except ValueError:
        given = None
    if given is None or given.tzinfo is None:
        raise click.UsageError("--at must be `now` or a time with a time zone, such as 2026-01-31T12:00:00Z")
    return {"pointInTime": {**point, "target": {"timestamp": given.timestamp()}}}


def _arn(client: ServiceClient, name: str) -> str:
    return name if name.startswith("arn:") else str(client.call("GetCluster", identifier=name)["arn"])


@_verb(lambda cluster: [cluster["identifier"]])
@click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="Tag of the cluster; may be repeated.")
@_protection
@_recovery
@click.option("--policy", type=click.File(), metavar="FILE", help="JSON file with the cluster's policy.")
@_bypass
@click.option("--from", "source", metavar="CLUSTER", help="Make a branch of this cluster or, with --at, a copy.")
@click.option("--at", metavar="TIME", help="With --from: the time to copy, such as 2026-01-31T12:00:00Z, or `now`.")
@click.option("--client-token", metavar="TEXT", help="Repeating the command with this text creates no second cluster.")
def create_cluster(
    client: ServiceClient,
    tags: tuple[str, ...],
    protected: bool | None,
    recovery_days: int | None,
    policy: TextIO | None,
    allow_lockout: bool,
    source: str | None,
    at: str | None,
    client_token: str | None,
) -> Response:
    """Create a cluster, wait until it is ACTIVE, and print its ID."""
    cluster = client.call(
        "CreateCluster",
        tags=_tags(tags),
        deletionProtectionEnabled=protected,
        recoveryPeriodInDays=recovery_days,
        policy=policy and policy.read(),
        bypassPolicyLockoutSafetyCheck=allow_lockout,
        source=_source(source, at),
        clientToken=client_token,
    )
    return _wait_until_active(client, cluster)


@service.command()
@click.argument("target")
@restore_point_option
@key_option
@click.option("--peer-region", "peers", multiple=True, metavar="NAME", help="Create a peer there; may be repeated.")
@click.option("--witness-region", default="", metavar="NAME", help="With one --peer-region: the witness's region.")
@_data
def restore_cluster(
    target: str, at: str, key: Path | None, peers: tuple[str, ...], witness_region: str, data: Path | None
) -> None:
    """Restore the backup in TARGET as a new cluster, print its ID, and wait until it is ACTIVE.

    The backup may be of any node or cluster. Run the command on the service's host, as its user or as root. In a fleet,
    the cluster gets the region of that host.
    """
    from deploy.control.service.client import ServiceClient
    from deploy.control.service.restores import Request, restoring
    from deploy.control.service.settings import ServiceSettings
    from deploy.server.backup.encryption import KEYS
    from deploy.server.backup.planning import RestorePoint, parse_restore_point
    from deploy.server.backup.restore import restore

    point = parse_restore_point(at) if at else RestorePoint()
    client = ServiceClient.find(data := data or ServiceSettings().directory)
    backup = open_backup(target, key=key).with_kms_keys()
    with (
        restoring(data, Request(client.key_id, peers, witness_region)) as (identifier, config),
        progress_bars() as bars,
    ):
        if backup.items(KEYS) and not config.encryption.kms_key:
            click.echo("warning: a KMS key protects the backup, but the service has no kms_key", err=True)
        restore(backup, config, point, is_recent=False, progress=bars)
    click.echo(identifier)
    _wait_until_active(client, client.call("GetCluster", identifier=identifier))


def _wait_until_active(client: ServiceClient, cluster: Response) -> Response:
    while cluster["status"] == "CREATING":
        time.sleep(POLL_SECONDS)
        cluster = client.call("GetCluster", identifier=cluster["identifier"])
    if cluster["status"] != "ACTIVE":
        reason = cluster.get("statusReason", {}).get("message", "it was deleted")
        raise CommandError(
            f"cluster {cluster['identifier']} is {cluster['status']}: {reason}",
            "Delete it with `boreal service delete-cluster --force`, and try again.",
        )
    return cluster


@_verb(lambda response: [cluster["identifier"] for cluster in response["clusters"]])
def list_clusters(client: ServiceClient) -> Response:
    """Print the IDs of your account's clusters."""
    page = client.call("ListClusters")
    clusters = page["clusters"]
    while "nextToken" in page:
        page = client.call("ListClusters", nextToken=page["nextToken"])
        clusters += page["clusters"]
    return {"clusters": clusters}


@_verb()
@_cluster
def get_cluster(client: ServiceClient, identifier: str) -> Response:
    """Show a cluster's status, endpoint, tags and recovery window."""
    return client.call("GetCluster", identifier=identifier)


@_verb()
@_cluster
@_protection
@_recovery
def update_cluster(
    client: ServiceClient, identifier: str, protected: bool | None, recovery_days: int | None
) -> Response:
    """Change a cluster's deletion protection or recovery period."""
    return client.call(
        "UpdateCluster", identifier=identifier, deletionProtectionEnabled=protected, recoveryPeriodInDays=recovery_days
    )


@_verb()
@_cluster
@click.option("--force", is_flag=True, help="Turn deletion protection off first.")
def delete_cluster(client: ServiceClient, identifier: str, force: bool) -> Response:
    """Delete a cluster and all its data. This cannot be undone."""
    if force:
        client.call("UpdateCluster", identifier=identifier, deletionProtectionEnabled=False)
    return client.call("DeleteCluster", identifier=identifier)


@_verb()
@_cluster
@click.argument("tags", nargs=-1, required=True, metavar="KEY=VALUE...")
def tag_resource(client: ServiceClient, identifier: str, tags: tuple[str, ...]) -> Response:
    """Add or change tags of a cluster."""
    return client.call("TagResource", tags=_tags(tags), resourceArn=_arn(client, identifier))


@_verb()
@_cluster
@click.argument("keys", nargs=-1, required=True, metavar="KEY...")
def untag_resource(client: ServiceClient, identifier: str, keys: tuple[str, ...]) -> Response:
    """Remove tags from a cluster."""
    return client.call("UntagResource", tagKeys=keys, resourceArn=_arn(client, identifier))


@_verb(lambda response: [f"{key}={text}" for key, text in response["tags"].items()])
@_cluster
def list_tags_for_resource(client: ServiceClient, identifier: str) -> Response:
    """Print the tags of a cluster."""
    return client.call("ListTagsForResource", resourceArn=_arn(client, identifier))


@_verb()
@_cluster
@click.argument("file", type=click.File())
@_version
@_bypass
def put_cluster_policy(
    client: ServiceClient, identifier: str, file: TextIO, expected_version: str | None, allow_lockout: bool
) -> Response:
    """Replace a cluster's policy with the JSON document in FILE."""
    return client.call(
        "PutClusterPolicy",
        identifier=identifier,
        policy=file.read(),
        expectedPolicyVersion=expected_version,
        bypassPolicyLockoutSafetyCheck=allow_lockout,
    )


@_verb(lambda response: [response["policy"]])
@_cluster
def get_cluster_policy(client: ServiceClient, identifier: str) -> Response:
    """Print a cluster's policy. With --json, also print its version."""
    return client.call("GetClusterPolicy", identifier=identifier)


@_verb()
@_cluster
@_version
def delete_cluster_policy(client: ServiceClient, identifier: str, expected_version: str | None) -> Response:
    """Remove a cluster's policy."""
    return client.call("DeleteClusterPolicy", identifier=identifier, expectedPolicyVersion=expected_version)


@_verb(lambda stream: [stream["streamIdentifier"]])
@_cluster
@click.option("--target", required=True, metavar="ARN", help="Kinesis data stream that receives the changes.")
@click.option("--role", required=True, metavar="ARN", help="IAM role that may write to the target.")
@click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="Tag of the stream; may be repeated.")
@click.option("--client-token", metavar="TEXT", help="Repeating the command with this text creates no second stream.")
def create_stream(
    client: ServiceClient, identifier: str, target: str, role: str, tags: tuple[str, ...], client_token: str | None
) -> Response:
    """Stream a cluster's changes to Kinesis, wait until the stream is ACTIVE, and print its ID."""
    stream = client.call(
        "CreateStream",
        clusterIdentifier=identifier,
        targetDefinition={"kinesis": {"streamArn": target, "roleArn": role}},
        ordering="UNORDERED",
        format="JSON",
        tags=_tags(tags),
        clientToken=client_token,
    )
    deadline = time.monotonic() + STREAM_SECONDS_MAX
    while stream["status"] == "CREATING" and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        stream = client.call("GetStream", clusterIdentifier=identifier, streamIdentifier=stream["streamIdentifier"])
    if stream["status"] != "ACTIVE":
        reason = f": {stream['statusReason']['error']}" if "statusReason" in stream else ""
        raise CommandError(
            f"stream {stream['streamIdentifier']} is {stream['status']}{reason}",
            "The service's log has the cause. Correct it, or run `boreal service delete-stream`.",
        )
    return stream


@_verb(lambda response: [stream["streamIdentifier"] for stream in response["streams"]])
@_cluster
def list_streams(client: ServiceClient, identifier: str) -> Response:
    """Print the IDs of a cluster's streams."""
    return client.call("ListStreams", clusterIdentifier=identifier)  # one page holds more than a cluster can have


@_verb()
@_cluster
@click.argument("stream")
def get_stream(client: ServiceClient, identifier: str, stream: str) -> Response:
    """Show the status, target and tags of the stream with the ID STREAM."""
    return client.call("GetStream", clusterIdentifier=identifier, streamIdentifier=stream)


@_verb()
@_cluster
@click.argument("stream")
def delete_stream(client: ServiceClient, identifier: str, stream: str) -> Response:
    """Delete the stream with the ID STREAM, even if it has not delivered all changes."""
    return client.call("DeleteStream", clusterIdentifier=identifier, streamIdentifier=stream)


def _variables(client: ServiceClient, identifier: str, user: str, database: str) -> dict[str, str]:
    endpoint, addresses = client.endpoint(identifier), client.addresses
    return {
        "PGHOST": endpoint,
        "PGHOSTADDR": addresses.pg_address,
        "PGPORT": str(addresses.pg_port),
        "PGUSER": user,
        "PGDATABASE": database,
        "PGPASSWORD": client.token(endpoint, user),
        "PGSSLMODE": "verify-full",
        "PGSSLROOTCERT": addresses.ca_file or "system",
    }


@_verb(lambda variables: [f"export {name}={shlex.quote(value)}" for name, value in variables.items()])
@_cluster
@_user
@_database
def env(client: ServiceClient, identifier: str, user: str, database: str) -> Response:
    """Print the variables with which psql and other libpq programs connect to a cluster.

    \b
      eval "$(boreal service env CLUSTER)"; psql

    The password is a token that is valid for 15 minutes.
    """
    return _variables(client, identifier, user, database)


@service.command()
@_cluster
@click.option("-c", "--command", "commands", multiple=True, metavar="SQL", help="SQL to run; may be repeated.")
@_user
@_database
@click.option("--plain", is_flag=True, help="Print only rows, with tab-separated values.")
@_data
@_region
def sql(
    identifier: str,
    commands: tuple[str, ...],
    user: str,
    database: str,
    plain: bool,
    data: Path | None,
    region: str | None,
) -> None:
    """Run SQL on a cluster, as `boreal sql` does on a node."""
    client = _find_client(data, region, identifier)
    endpoint, addresses = client.endpoint(identifier), client.addresses
    token = client.token(endpoint, user)
    target = Target(
        endpoint, addresses.pg_port, user, database, token, "verify-full", addresses.ca_file, addresses.pg_address
    )
    run_statements(target, commands, plain)
