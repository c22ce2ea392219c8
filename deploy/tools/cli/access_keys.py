"""The `boreal auth access-key` commands. They change a file of keys directly, or else use a fleet's API."""

from __future__ import annotations

import json
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.tools.cli.discovery import sourced_directory
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.fleet import warn_of_behind
from deploy.tools.cli.fleet_admin import FleetAdmin, fleet_admin, is_fleet_elsewhere
from deploy.tools.cli.options import directory_option, file_option, option

if TYPE_CHECKING:
    from frontend.wire.auth.access_keys import AccessKey, AccessKeys

_data = directory_option(
    "--data", type=click.Path(path_type=Path, file_okay=False), help="Data directory of a node or of `boreal serve`."
)
_file = file_option(
    "--file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The node's access_keys_file, if that is set. Overrides --data.",
)
_json = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@click.group("access-key")
def access_key() -> None:
    """Manage the access keys that sign IAM tokens and API requests.

    Changes take effect immediately. With a directory, the node or service need not be running.

    Without --data, the commands use the node or fleet whose dsql.env has been sourced, or else the one of ./boreal-data
    and ./boreal-service that exists.
    """


@access_key.command()
@click.argument("name")
@_data
@_file
@option("--account", default="000000000000", metavar="DIGITS", help="The user's account.")
@option(
    "--action",
    "actions",
    multiple=True,
    default=["dsql:*"],
    metavar="PATTERN",
    help="An action that the key may perform, such as dsql:DbConnect. Can be repeated.",
)
@click.option(
    "--import",
    "imports",
    is_flag=True,
    help="Take the ID and the secret from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead of generating them.",
)
@click.option("--issuer", metavar="URL", help="Create a role that workloads assume with tokens of this OIDC issuer.")
@click.option("--subject", "subjects", multiple=True, metavar="PATTERN", help="The tokens' subject. Can be repeated.")
@option("--audience", default="sts.amazonaws.com", help="The tokens' audience.")
@click.option("--env", "as_exports", is_flag=True, help="Print `export` commands for a shell.")
@_json
def create(
    name: str,
    data: Path | None,
    file: Path | None,
    account: str,
    actions: tuple[str, ...],
    imports: bool,
    issuer: str | None,
    subjects: tuple[str, ...],
    audience: str,
    as_exports: bool,
    as_json: bool,
) -> None:
    """Create an access key and print its secret, which no other command shows.

    The key's principal is arn:aws:iam::ACCOUNT:user/NAME, or arn:aws:iam::ACCOUNT:role/ROLE if NAME is role/ROLE.
    With --issuer there is no secret: workloads get temporary keys from STS's AssumeRoleWithWebIdentity.

    An operator of a fleet needs the default account and `--action dsql:AdministerFleet`. Only for the NAME admin does
    dsql:* include that action.
    """
    from deploy.server.client_environment import exports, key_variables
    from frontend.wire.auth.access_keys import Trust

    if as_exports and as_json:
        raise click.UsageError("--env and --json cannot be combined")
    if (issuer or subjects) and (imports or as_exports or not (issuer and subjects and name.startswith("role/"))):
        raise click.UsageError(
            "create a role with `boreal auth access-key create role/NAME --issuer URL --subject PATTERN`"
        )
    trust = Trust(issuer, audience, subjects) if issuer else None
    key_id, secret = key_from_environment() if imports else (None, None)
    keys = None
    if admin := _remote(data, file):
        from deploy.control.fleet.commands import CREATE_KEY, NewKey

        if imports:
            raise click.UsageError("--import needs --data or --file, because the variables hold the operator's own key")
        key, behind = admin.ask(CREATE_KEY, NewKey(name, account, actions, trust))
        warn_of_behind(behind)
    else:
        if imports and file is None:  # this precedes the first start
            (data or _default_directory()).mkdir(0o700, parents=True, exist_ok=True)
        keys = _open(data, file)
        key = keys.create(name, account=account, actions=actions, key_id=key_id, secret=secret, trust=trust)
        _audit(keys, "CreateAccessKey", key)
        click.echo(f"the key is in {keys.path}", err=True)

    # The caller already has an imported secret, and the output may be the log of a CI job.
    fields = _fields(key) if imports or trust else {**_fields(key), "secret": key.secret}
    if as_exports:
        click.echo(exports(key_variables(key)), nl=False)
    elif as_json:
        click.echo(json.dumps(fields))
    else:
        click.echo(
            "\n".join(f"{field:10} {fields[field]}" for field in ("principal", "id", "secret") if field in fields)
        )
    if keys is not None:
        _publish(keys)


@access_key.command("list")
@_data
@_file
@_json
def list_keys(data: Path | None, file: Path | None, as_json: bool) -> None:
    """List the access keys, without their secrets."""
    from deploy.server.text_tables import show, table

    if admin := _remote(data, file):
        from deploy.control.fleet.commands import LIST_KEYS

        keys = admin.ask(LIST_KEYS, True)
    else:
        keys = _open(data, file).all()
    if as_json:
        click.echo(json.dumps([_fields(key) for key in keys]))
        return
    listing = table("ID", "principal", "actions", "created", "revoked")
    for key in keys:
        principal = "\n".join([key.principal, *(f"{name}: {text}" for name, text in _trust(key).items())])
        listing.add_row(key.id, principal, ", ".join(key.actions), _time(key.created_at), _time(key.revoked_at))
    show(listing)


@access_key.command()
@click.argument("key_id", metavar="ID")
@_data
@_file
@_json
def revoke(key_id: str, data: Path | None, file: Path | None, as_json: bool) -> None:
    """Revoke an access key, a temporary key, or a role with all its temporary keys.

    Its tokens and requests are refused from now on, and its sessions and change streams end within seconds.
    """
    if admin := _remote(data, file):
        from deploy.control.fleet.commands import REVOKE_KEY

        key, behind = admin.ask(REVOKE_KEY, key_id)
        warn_of_behind(behind)
    else:
        keys = _open(data, file)
        key = keys.revoke(key_id)
        _audit(keys, "RevokeAccessKey", key)
        _publish(keys)
    click.echo(json.dumps(_fields(key)) if as_json else f"revoked {key.id} of {key.principal}")


def _audit(keys: AccessKeys, action: str, key: AccessKey) -> None:
    """Write an audit entry, if the keys are those of a service."""
    from deploy.control.service.audit import record_key_action

    if (keys.path.parent / "clusters").is_dir():
        record_key_action(keys.path.parent, action, key)


def _trust(key: AccessKey) -> dict[str, str]:
    return key.trust.details() if key.trust else {}


def _remote(data: Path | None, file: Path | None) -> FleetAdmin | None:
    """Return the way to the fleet of the sourced dsql.env, or None if the command is for a file on this machine."""
    is_remote = not (data or file or sourced_directory()) and is_fleet_elsewhere()
    return fleet_admin(None) if is_remote else None


def _publish(keys: AccessKeys) -> None:
    """On a host of a fleet, wait until the other hosts have the change. Raise CommandError if they cannot get it."""
    from deploy.control.service.settings import FLEET_KEY_NAME

    if (keys.path.parent / FLEET_KEY_NAME).exists():
        from deploy.control.fleet.commands import PUBLISH, ask
        from deploy.control.fleet.links import Unavailable
        from deploy.control.fleet.trust import Admissions
        from deploy.control.service.local_hosts import is_serving

        if len(Admissions.read(keys.path.parent).by_name) == 1 and not is_serving(keys.path.parent):
            return  # The only host publishes the file when it starts.
        try:
            behind = ask(keys.path.parent, PUBLISH, True)
        except Unavailable as error:
            hint = "The other hosts get it when this one reaches the system cluster. If it is urgent, repeat it there."
            raise CommandError(f"only this host has the change so far: {error}", hint) from error
        warn_of_behind(behind)


def key_from_environment() -> tuple[str, str]:
    """Return the access key ID and the secret in AWS's environment variables. Raise CommandError if one is not set."""
    key_id, secret = os.environ.get("AWS_ACCESS_KEY_ID"), os.environ.get("AWS_SECRET_ACCESS_KEY")
    if not (key_id and secret):
        raise CommandError(
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not both set",
            "Export them, for example by sourcing dsql.env from the data directory.",
        )
    return key_id, secret


def _default_directory() -> Path:
    if sourced := sourced_directory():
        return sourced
    node, service = Path("boreal-data"), Path("boreal-service")
    if node.is_dir() and service.is_dir():
        raise CommandError("it is not clear which node or service is meant", "Name its directory with --data.")
    return service if service.is_dir() else node


def _open(data: Path | None, file: Path | None) -> AccessKeys:
    from deploy.control.service.local_hosts import surviving_host
    from frontend.wire.auth.access_keys import FILE_NAME, AccessKeys

    path = file or surviving_host(data or _default_directory()) / FILE_NAME
    if not path.parent.is_dir():
        raise CommandError(f"there is no directory {path.parent}", "Name the data directory with --data.")
    return AccessKeys(path)


def _fields(key: AccessKey) -> dict[str, object]:
    times = {"created_at": _time(key.created_at), "revoked_at": _time(key.revoked_at)}
    return {"id": key.id, "principal": key.principal, "actions": key.actions, **times, **_trust(key)}


def _time(seconds: float | None) -> str | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC).isoformat()
