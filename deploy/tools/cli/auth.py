"""The `boreal auth cert` and `boreal auth token` commands. They load cryptography only when they run."""

from __future__ import annotations

import os
from pathlib import Path

import click
from click.core import ParameterSource

from deploy.tools.cli.access_keys import key_from_environment
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import directory_option, file_option, option

DAYS_MAX = 36_500


@click.group()
def cert() -> None:
    """Create certificates and token signing keys.

    Certificates authenticate a single node to its clients, and clients to the node. A fleet creates its own.
    """


@cert.command("ca")
@directory_option("--out", required=True, help="Output directory for ca.pem and ca.key.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Validity period in days [default: ten years].")
def cert_ca(out: Path, days: int | None) -> None:
    """Create a certificate authority (CA).

    Keep ca.key off the nodes: anyone who has it can issue certificates.
    """
    from deploy.server.certificates import AUTHORITY_DAYS, make_authority

    make_authority(out, days=days or AUTHORITY_DAYS)
    click.echo(f"written: {out}/ca.pem, {out}/ca.key")


@cert.command("node")
@click.argument("name")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    required=True,
    metavar="ADDRESS",
    help="Address at which clients connect to the node; may be repeated.",
)
@directory_option("--ca", required=True, help="Directory of the CA.")
@directory_option("--out", required=True, help="Output directory.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Validity period in days [default: 825].")
def cert_node(name: str, hosts: tuple[str, ...], ca: Path, out: Path, days: int | None) -> None:
    """Create a server certificate for the PostgreSQL and HTTP ports of node NAME.

    Writes NAME.pem, NAME.key and a copy of ca.pem.
    """
    from deploy.server.certificates import NODE_DAYS, make_node

    make_node(name, hosts, ca, out, days=days or NODE_DAYS)
    click.echo(f"written: {out}/{name}.pem, {out}/{name}.key, {out}/ca.pem")


@cert.command("client")
@click.argument("role")
@directory_option("--ca", required=True, help="Directory of the CA for client certificates.")
@directory_option("--out", required=True, help="Output directory.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Validity period in days [default: 365].")
def cert_client(role: str, ca: Path, out: Path, days: int | None) -> None:
    """Create a client certificate for logging in as ROLE.

    Writes ROLE.pem, ROLE.key and a copy of ca.pem. The certificate cannot be used as a server certificate.
    """
    from deploy.server.certificates import CLIENT_DAYS, make_client

    make_client(role, ca, out, days=days or CLIENT_DAYS)
    click.echo(f"written: {out}/{role}.pem, {out}/{role}.key, {out}/ca.pem")


@cert.command("token-key")
@directory_option("--out", required=True, help="Output directory.")
def cert_token_key(out: Path) -> None:
    """Create a key pair for signing login tokens.

    Writes token.key, for `boreal auth token`, and token.pem, for the nodes' token_keys_file setting.
    """
    from deploy.server.certificates import TOKEN_KEY, TOKEN_PUBLIC_KEY, make_token_key

    make_token_key(out)
    click.echo(f"written: {out}/{TOKEN_PUBLIC_KEY}, {out}/{TOKEN_KEY}")


_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def _parse_lifetime_seconds(text: str) -> int:
    """Parse a token lifetime such as 30s, 15m, 8h or 7d into seconds."""
    number, unit = text[:-1], text[-1:]
    if not (number.isdecimal() and number.isascii() and unit in _SECONDS and int(number)):
        raise click.BadParameter(f"{text!r}: write 30s, 15m, 8h or 7d")
    return int(number) * _SECONDS[unit]


@click.command()
@click.option("--role", required=True, metavar="NAME", help="Role that the token authenticates.")
@option(
    "--expires",
    "seconds",
    type=_parse_lifetime_seconds,
    default="15m",
    metavar="TIME",
    help="Lifetime of the token, at most 7d.",
)
@file_option("--key", default="token.key", help="Signing key, from `boreal auth cert token-key`.")
@option(
    "--cluster",
    default="boreal",
    metavar="NAME",
    help="Cluster in which the token is valid (the nodes' `cluster` setting).",
)
@click.option(
    "--iam",
    is_flag=True,
    help="Make an IAM token, signed with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead of --key.",
)
@click.option(
    "--endpoint", envvar="PGHOST", metavar="HOST", help="With --iam: the cluster's host name [default: $PGHOST]."
)
@click.option(
    "--region",
    envvar=["AWS_REGION", "AWS_DEFAULT_REGION"],
    default="us-east-1",
    metavar="NAME",
    help="With --iam: the cluster's region [default: $AWS_REGION, or us-east-1].",
)
def token(role: str, seconds: int, key: Path, cluster: str, iam: bool, endpoint: str | None, region: str) -> None:
    """Print a short-lived login token for a role.

    Use the token as the password on connections for which hba_file specifies the `token` method. With --iam, it is
    a token for the `iam` method and the dsql profiles, like that of `aws dsql generate-db-connect-auth-token`.
    """
    from deploy.server.certificates import load_token_key
    from frontend.wire.auth.tokens import LIFE_SECONDS_MAX, sign

    if seconds > LIFE_SECONDS_MAX:
        raise click.BadParameter(
            f"a token is valid for at most {LIFE_SECONDS_MAX // 86_400} days", param_hint="--expires"
        )
    for name in ("key", "cluster") if iam else ("endpoint", "region"):
        if click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--{name} {'cannot be combined with' if iam else 'requires'} --iam")
    if not iam:
        if os.environ.get("AWS_ACCESS_KEY_ID") and not key.exists():
            raise CommandError(f"there is no signing key {key}", "To sign with AWS_ACCESS_KEY_ID instead, add --iam.")
        click.echo(sign(load_token_key(key), role, cluster, seconds))
        return
    from frontend.wire.auth.iam import action_for
    from frontend.wire.auth.sigv4 import create_token

    if not endpoint:
        raise click.UsageError("--iam requires --endpoint or PGHOST")
    click.echo(create_token(*key_from_environment(), region, endpoint, action_for(role), seconds))
