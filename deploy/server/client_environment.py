"""The environment variables with which AWS's DSQL clients and libpq connect unmodified, with sslmode=verify-full."""

from __future__ import annotations

import json
import shlex
import socket
from collections.abc import Mapping
from pathlib import Path

from deploy.server.certificates import LocalTls
from deploy.server.config import Config
from frontend.wire.auth.access_keys import AccessKey, AccessKeys, account_of
from frontend.wire.auth.policies import is_allowed
from journal.durable_files import replace_file

FILE_NAME = "dsql.env"
_FLEET_PREFIXES = ("AWS_", "CLUSTER_", "DSQL_")
SECRET_VARIABLE = "AWS_SECRET_ACCESS_KEY"
ENDPOINT_VARIABLES = [f"AWS_ENDPOINT_URL_{name}" for name in ("DSQL", "BACKUP", "CLOUDFORMATION", "CLOUDTRAIL", "STS")]


def key_variables(key: AccessKey) -> dict[str, str]:
    """Return the variables from which AWS's SDKs read an access key."""
    return {"AWS_ACCESS_KEY_ID": key.id, SECRET_VARIABLE: key.secret}


def client_variables(
    *, key: AccessKey | None, region: str, host: str, port: int, tls: LocalTls | None, endpoint: str = ""
) -> dict[str, str]:
    """Return the variables for clients on this machine.

    Args:
        key: None if clients bring their own.
        host, port: Where the PostgreSQL port listens.
        tls: The local CA, or None if clients already trust the server's certificate.
        endpoint: The cluster's host name. Empty for a service, whose clients choose a cluster.
    """
    variables = key_variables(key) if key is not None else {}
    variables |= {"AWS_REGION": region, "AWS_DEFAULT_REGION": region}  # botocore reads only the second
    if endpoint:
        variables |= {"CLUSTER_ENDPOINT": endpoint, "PGHOST": endpoint}  # CLUSTER_* are read by AWS's samples
    variables |= {
        "CLUSTER_USER": "admin",
        "PGHOSTADDR": address_of(host),  # libpq then verifies the endpoint's name without looking it up
        "PGPORT": str(port),
        "PGUSER": "admin",
        "PGDATABASE": "postgres",
        "PGSSLMODE": "verify-full",
    }
    if tls is not None:
        variables |= {
            "PGSSLROOTCERT": str(tls.ca_file),
            "SSL_CERT_FILE": str(tls.bundle_file),
            "NODE_EXTRA_CA_CERTS": str(tls.ca_file),
        }
    return variables


def exports(variables: Mapping[str, str]) -> str:
    """Return one `export` command per variable, for a POSIX shell."""
    return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())


def read_exports(file: Path) -> dict[str, str]:
    """Return the variables in a file that has the text of `exports`. Raise OSError or ValueError."""
    words = shlex.split(file.read_text("utf-8", "surrogateescape"), comments=True)
    return dict(word.split("=", 1) for word in words if "=" in word)


def publish(variables: Mapping[str, str], directory: Path, *, shows_secret: bool) -> str:
    """Write the variables to `FILE_NAME` in a directory, with mode 0600, and return them as a start-up message.

    Args:
        shows_secret: Include the secret in the message. Set this only if it goes to a terminal, and not to a log.

    Raises:
        OSError: The file cannot be written.
    """
    file = directory.absolute() / FILE_NAME
    if "CLUSTER_ZONE" in variables:  # the others would also apply to the clients of other databases
        variables = {name: value for name, value in variables.items() if name.startswith(_FLEET_PREFIXES)} | {
            f"DSQL_{name}": variables[name] for name in ("PGHOSTADDR", "PGPORT", "PGSSLROOTCERT")
        }
    replace_file(file, exports(variables).encode(errors="surrogateescape"))
    shown = {name: value for name, value in variables.items() if shows_secret or name != SECRET_VARIABLE}
    omitted = "" if len(shown) == len(variables) else f" and {SECRET_VARIABLE}"
    heading = f"To connect AWS's clients, run `. {shlex.quote(str(file))}`, which sets these{omitted}:"
    return f"{heading}\n\n{exports(shown)}"


def admin_key(keys: AccessKeys, cluster_arn: str) -> AccessKey | None:
    """Return the first of `AccessKeys.defaults` whose own actions let it log in as admin, or None.

    If no key has ever been created, create one for the user `admin` of the cluster's account.

    Raises:
        AccessKeyError, OSError: The keys cannot be read or written.
    """
    if not keys.all():
        keys.create("admin", account=account_of(cluster_arn))
    active = keys.defaults()
    return next((key for key in active if is_allowed(key, "dsql:DbConnectAdmin", cluster_arn, None, None)), None)


def publish_for_node(config: Config, port: int, *, shows_secret: bool) -> str:
    """Give a node of a dsql profile its first access key, `publish` its variables, and return the message.

    A configured `access_keys_file` belongs to the operator, so no key is added to it or copied from it.
    """
    variables = client_variables(
        key=None if config.access.access_keys_file else admin_key(AccessKeys(config.access_keys_path), config.arn),
        region=config.aws_region,
        host=config.ports.pg_host,
        port=port,
        tls=LocalTls.of(config.local_ca_directory) if config.local_ca_directory else None,
        endpoint=config.endpoint_name,
    )
    return (
        f"{publish(variables, Path(config.node.data_directory), shows_secret=shows_secret)}\n"
        "Clients that do not use libpq, such as asyncpg and those for Node.js, also need this line in /etc/hosts:\n\n"
        f"{variables['PGHOSTADDR']} {config.endpoint_name}"
    )


def name_lookup_variables(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that make Python and Node.js find a service's endpoints, which /etc/hosts cannot list."""
    folder = Path(__file__).absolute().with_name("name_lookup")
    preload = f"--require {json.dumps(str(folder / 'preload.cjs'), ensure_ascii=False)}"
    additions = ("PYTHONPATH", str(folder), ":"), ("NODE_OPTIONS", preload, " ")
    return {name: separator.join(filter(None, [value, inherited.get(name)])) for name, value, separator in additions}


def address_of(host: str) -> str:
    """Return the numeric address at which a client on this machine reaches a listener on `host`."""
    found = min(socket.getaddrinfo(host or "0.0.0.0", None), key=lambda each: each[0])  # IPv4 first
    address = str(found[4][0])
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, address)
