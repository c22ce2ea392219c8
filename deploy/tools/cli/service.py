"""The commands for the API of `boreal serve`: `boreal service` has DSQL's operations, `boreal cluster` Boreal's own."""

from __future__ import annotations

import functools
import json
import os
import re
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TextIO

import click

from deploy.tools.cli.backup import key_option, restore_point_option
from deploy.tools.cli.discovery import fleet_client, through_hosts
from deploy.tools.cli.errors import CommandError, errors_as_json
from deploy.tools.cli.fleet_admin import FleetAdmin, fleet_admin
from deploy.tools.cli.options import directory_option, json_option, option
from deploy.tools.cli.sql import run_statements

if TYPE_CHECKING:
    from deploy.control.service.client import ServiceClient

Response = dict[str, Any]
POLL_SECONDS = 0.1
STREAM_SECONDS_MAX = 300.0
BRANCH_SECONDS_MAX = 3600.0
_PROFILES = click.Choice(["postgres", "dsql", "dsql-strict"])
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

    CLUSTER is the name, ID, endpoint or ARN of a cluster. The commands for tags also take the ARN of a stream.
    """


@click.group()
def cluster() -> None:
    """Create, list, branch and delete the clusters of a fleet.

    NAME is a cluster's name or ID, and stands for all its regions.
    """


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


def _find_client(data: Path | None, region: str | None, name: str) -> tuple[ServiceClient, str]:
    client = fleet_client(data)
    return client.locate(name, region) if name else (client.in_region(region), name)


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
                key = "identifier" if "identifier" in parameters else "source"
                client, name = _find_client(data, region, str(parameters.get(key) or ""))
                response = function(client, **parameters | ({key: name} if name else {}))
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
    return {"pointInTime": {**point, "target": _target(at)}}


def _target(at: str | None) -> Response | None:
    if at is None:
        return None
    try:
        given = datetime.now(UTC) if at == "now" else datetime.fromisoformat(at)
    except ValueError:
        given = None
    if given is None or given.tzinfo is None:
        raise click.UsageError("--at must be `now` or a time with a time zone, such as 2026-01-31T12:00:00Z")
    return {"timestamp": given.timestamp()}


def _arn(client: ServiceClient, name: str) -> str:
    return name if name.startswith("arn:") else str(client.call("GetCluster", identifier=name)["arn"])


@_verb(lambda cluster: [cluster["identifier"]])
@click.option("--tag", "tags", multiple=True, metavar="KEY=VALUE", help="Tag of the cluster; may be repeated.")
@_protection
@_recovery
@click.option("--policy", type=click.File(), metavar="FILE", help="JSON file with the cluster's policy.")
@_bypass
@click.option(
    "--from", "source", metavar="CLUSTER", help="Make a branch of this cluster or, with --at, a clone of a past time."
)
@click.option("--at", metavar="TIME", help="With --from: the time to clone, such as 2026-01-31T12:00:00Z, or `now`.")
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
@click.option("--profile", type=_PROFILES, help="Whose behavior clients see; by default, the service's profile.")
@click.option("--kms-key", metavar="URI", help="The new cluster's key; by default, the backup's or else the service's.")
@option("--account", default="000000000000", metavar="DIGITS", help="The account that gets the cluster.")
@click.option(
    "--host",
    default="",
    metavar="HOST",
    help="The host that reads the backup [default: that of --data, or one in AWS_REGION].",
)
@_data
def restore_cluster(
    target: str,
    at: str,
    key: Path | None,
    peers: tuple[str, ...],
    witness_region: str,
    profile: Literal["postgres", "dsql", "dsql-strict"] | None,
    kms_key: str | None,
    account: str,
    host: str,
    data: Path | None,
) -> None:
    """Restore the backup in TARGET as a new cluster, print its ID, and wait until it is ACTIVE.

    The backup may be of any node or cluster. The command needs an operator's key. A host reads TARGET with the
    service's credentials, so a directory must be on that host. The cluster gets the region of that host.

    A backup has no profile, name or owner's password. For a cluster from `boreal cluster create`, add
    `--profile postgres`, and then run `boreal cluster url ID --new-password`.
    """
    from deploy.control.fleet.commands import CHANGE_CLUSTER, RESTORE_CLUSTER, RESTORE_PROGRESS, RestoreOrder
    from deploy.server.backup.encryption import read_identities
    from deploy.server.backup.status_file import recorded_address, without_secrets

    if not re.fullmatch("[0-9]{12}", account):
        raise click.UsageError("an account has 12 digits")
    if without_secrets(target) != target:  # The audit log and the cluster's record have the address.
        raise click.UsageError("TARGET must have no credentials: put them into the hosts' service.env")
    read_identities(key)  # A wrong file is not sent.
    secret = key.read_text() if key is not None else ""
    order = RestoreOrder(
        recorded_address(target), account, at, peers, witness_region, profile or "", kms_key or "", secret
    )

    admin = fleet_admin(data)
    identifier = admin.ask(RESTORE_CLUSTER, order, host=host or _host_in_region(admin))
    click.echo(identifier)
    while (progress := admin.ask(RESTORE_PROGRESS, identifier))[0] == "CREATING":
        time.sleep(POLL_SECONDS)
    status, reason = progress
    if status == "FAILED":  # It has no data, and the account's own key may not be at hand to delete it.
        admin.ask(CHANGE_CLUSTER, ("DeleteCluster", identifier))
    if status != "ACTIVE":
        raise CommandError(
            f"could not restore cluster {identifier}: {reason or 'it was deleted'}",
            "The cluster has been deleted. Check TARGET, --at and --key, and try again.",
        )


def _host_in_region(admin: FleetAdmin) -> str:
    """Return a host in the client's region that can take a node, or "" for the host whose directory is used."""
    from deploy.control.fleet.commands import STATUS

    if isinstance(admin.route, Path):
        return ""
    region = admin.route.addresses.region
    hosts = [each for each in admin.ask(STATUS, True).hosts if each.host.region == region]
    if not (usable := [each for each in hosts if each.state == "up" and not each.host.is_draining]):
        raise CommandError(f"no host in {region} is up and has room", "See `boreal status`, and name one with --host.")
    return min(usable, key=lambda each: each.node_count).host.name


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
    return {"clusters": client.clusters("ListClusters")}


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
    address, port = client.pg_addresses()[0]
    return {
        "PGHOST": endpoint,
        "PGHOSTADDR": address,
        "PGPORT": str(port),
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
    client, identifier = _find_client(data, region, identifier)
    endpoint = client.endpoint(identifier)
    run_statements(through_hosts(client, endpoint, user, database, client.token(endpoint, user)), commands, plain)


@service.command(context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True)
@_data
@_region
def run(command: tuple[str, ...], data: Path | None, region: str | None) -> None:
    """Run a program that connects to DSQL endpoints, such as one with AWS's connectors.

    It gets the access key, the local CA, and variables that take the place of DNS for libpq, Python and Node.js. All
    its libpq connections go to the service.
    """
    os.execvpe(command[0], command, os.environ | fleet_client(data).in_region(region).variables())


# ── boreal cluster ───────────────────────────────────────────────────────────────────────────────────────────────────


def _named(name: str, show: Callable[[Response], None]) -> Callable[[Callable[..., Response]], click.Command]:
    """Make a `boreal cluster` command in the way of `_verb`."""

    def decorate(function: Callable[..., Response]) -> click.Command:
        @cluster.command(name)
        @_data
        @json_option
        @functools.wraps(function)
        def command(data: Path | None, as_json: bool, **parameters: object) -> None:
            with errors_as_json(as_json, {}):
                response = function(fleet_client(data), **parameters)
            click.echo(json.dumps(response)) if as_json else show(response)

        return command

    return decorate


def _show_urls(urls: Response) -> None:
    """Print the URL to standard output, and its other forms only to a terminal, to keep the password out of logs."""
    click.echo(urls["url"])
    if sys.stdout.isatty():
        if urls["singleHostUrl"] != urls["url"]:
            click.echo(
                f"\nOne host, without failover (node-postgres, lib/pq, PHP, dj-database-url):\n{urls['singleHostUrl']}"
            )
        click.echo(f"\nJDBC:\n{urls['jdbcUrl']}")
    if seconds := urls["expiresInSeconds"]:
        click.echo(f"The cluster has no password, so the URL has a token for {seconds // 60} minutes.", err=True)
    if urls.get("endsWithRotation"):  # release 0.2.0 does not send it
        click.echo("This URL ends with the fleet's rotation, like your access key. A new key gets a new URL.", err=True)


def _summary(found: Response) -> dict[str, str]:
    from rich.filesize import decimal

    down = [each["region"] for each in found["regions"] if not each["isAvailable"]]
    if down:
        state = f"unavailable in {', '.join(down)}"
    else:
        state = "awake" if found["isAwake"] else "asleep"
    return {
        "name": found["name"] or "-",
        "regions": ", ".join(each["region"] for each in found["regions"]),
        "witness": found["witnessRegion"] or "-",
        "state": state if found["status"] == "ACTIVE" else found["status"].lower(),
        "size": "-" if found["sizeBytes"] is None else decimal(found["sizeBytes"]),
        "profile": found["profile"],
        "ID": found["identifier"],
    }


def _show_table(response: Response) -> None:
    from deploy.server.text_tables import show, table

    if not (rows := list(map(_summary, response["clusters"]))):
        click.echo("There are no clusters. `boreal cluster create NAME` creates one.")
        return
    listing = table(*rows[0])
    for row in rows:
        listing.add_row(*row.values())
    show(listing)


def _show_details(found: Response) -> None:
    details = {
        "created": datetime.fromtimestamp(found["creationTime"], UTC).isoformat(timespec="seconds"),
        "deletion protection": "on" if found["deletionProtectionEnabled"] else "off",
        "branch of": found["source"],
        "failure": found["statusReason"],
        **{f"endpoint in {each['region']}": each["endpoint"] for each in found["regions"]},
    }
    click.echo("\n".join(f"{name}: {text}" for name, text in (_summary(found) | details).items() if text))


_name = click.argument("name")
_regions = option("--regions", "--region", metavar="NAME,...", help="One to three regions that take clients.")
_witness = option("--witness", metavar="REGION", help="With two regions: a third one, which only votes.")
_multi_region = option("--multi-region", is_flag=True, help="Survive the loss of a region: use two, and a witness.")


def _create(
    client: ServiceClient, regions: str | None, witness: str | None, multi_region: bool, **members: object
) -> Response:
    """Create a cluster, wait until it is ACTIVE, and return it with its URLs. Delete a branch that has failed."""
    members |= {"regions": regions and regions.split(","), "witnessRegion": witness, "multiRegion": multi_region}
    found, deadline = client.call("CreateNamedCluster", **members), time.monotonic() + BRANCH_SECONDS_MAX
    name, identifier = found["name"], found["identifier"]
    while found["status"] == "CREATING" and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        found = client.call("GetNamedCluster", name=identifier)
    if found["status"] == "FAILED":
        client.call("DeleteNamedCluster", name=identifier)
        raise CommandError(f"could not create {name}: {found['statusReason']}", "Check the log of `boreal serve`.")
    if found["status"] != "ACTIVE":
        raise CommandError(f"cluster {name} is {found['status']}", f"Watch it with `boreal cluster show {name}`.")
    third = f", with a witness in {found['witnessRegion']}" if found["witnessRegion"] else ""
    click.echo(f"Created {name} in {_summary(found)['regions']}{third}.", err=True)

    # A terminal gets the other form itself. In a log, it would be a further copy of the password.
    urls = client.call("GetClusterUrl", name=identifier)
    if urls["singleHostUrl"] != urls["url"] and not sys.stdout.isatty():
        command = f"boreal cluster url {name} --single-host"
        click.echo(f"For drivers that take only one host (node-postgres, lib/pq, PHP), run `{command}`.", err=True)
    return found | urls


@_named("create", _show_urls)
@_name
@_multi_region
@_regions
@_witness
@option("--profile", type=_PROFILES, default="postgres", help="Whose behavior clients see.")
def create_named(client: ServiceClient, **parameters: Any) -> Response:
    """Create a cluster, and print its URL."""
    return _create(client, **parameters)


@_named("branch", _show_urls)
@click.argument("source")
@_name
@option("--at", metavar="TIME", help="Clone the data of a past time, such as 2026-01-31T12:00:00Z.")
@_multi_region
@_regions
@_witness
def branch_named(client: ServiceClient, at: str | None, **parameters: Any) -> Response:
    """Create a cluster with the data of SOURCE, and print its URL.

    It has a password of its own, no deletion protection, and by default the regions of SOURCE.
    """
    return _create(client, target=_target(at), deletionProtectionEnabled=False, **parameters)


@_named("list", _show_table)
def list_named(client: ServiceClient) -> Response:
    """List your account's clusters in all regions. Only those that are awake report a size."""
    return {"clusters": sorted(client.clusters(), key=lambda each: each["name"])}


@_named("show", _show_details)
@_name
def show_named(client: ServiceClient, name: str) -> Response:
    """Show a cluster's regions, state and endpoints."""
    return client.call("GetNamedCluster", name=name)


@_named("url", _show_urls)
@_name
@option("--region", metavar="NAME", help="Region of the application, whose hosts come first.")
@option("--single-host", is_flag=True, help="List only one host, for drivers that take no more.")
@option("--new-password", is_flag=True, help="Replace the password. Earlier URLs stop working, and their sessions end.")
def url_of_named(
    client: ServiceClient, name: str, region: str | None, single_host: bool, new_password: bool
) -> Response:
    """Print a cluster's URL, which includes the password.

    \b
      psql "$(boreal cluster url NAME)"
    """
    if new_password:
        client.locate(name, region)  # a wrong region must be reported before the change
        client.call("ResetClusterPassword", name=name)
    urls = client.call("GetClusterUrl", name=name, region=region)
    return urls | {"url": urls["singleHostUrl" if single_host else "url"]}


@_named("delete", lambda deleted: click.echo(f"Deleted {deleted['name']}."))
@_name
@click.option("--force", is_flag=True, help="Override deletion protection, which all clusters but branches have.")
def delete_named(client: ServiceClient, name: str, force: bool) -> Response:
    """Delete a cluster and its data in all regions. This cannot be undone."""
    return {"name": name} | client.call("DeleteNamedCluster", name=name, force=json.dumps(force))
