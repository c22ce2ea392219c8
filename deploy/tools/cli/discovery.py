"""Finds the node or fleet on which a command acts, and builds commands that a user can paste into another terminal.

Without a target, every command searches in this order (`running_directory`):

1. the directory in BOREAL_DATA_DIRECTORY, which `boreal start` and `boreal serve` also use;
2. whichever of ./boreal-data and ./boreal-service is running (it is an error if both are);
3. if neither exists, the node or fleet that is installed on this host, or else the demo on the default port.

In the last case, a command that needs no files also tries the socket in /run/boreal and the default port.

libpq's variables count as a target if they name a host or a port, except those of a `dsql.env` without a token.

A running node records its address in the control file of its data directory (`deploy.server.admin.api`).
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
import sys
from dataclasses import replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from deploy.server.admin.api import keep_awake, read_control_file
from deploy.server.config import Config
from deploy.server.data_directory import LAUNCHER_NAME, LOCK_NAME, holder
from deploy.tools.cli.errors import CommandError, demo_hints, running_demos
from deploy.tools.cli.target import Target, addresses_in, from_parameters, parse_url, variables_for
from journal.errors import BorealError

if TYPE_CHECKING:
    from deploy.control.service.client import ServiceClient

NODE_DIRECTORY = Path(Config().node.data_directory)
FLEET_DIRECTORY = Path("./boreal-service")
INSTALLED_NODE, INSTALLED_FLEET = Path("/var/lib/boreal"), Path("/var/lib/boreal-service")
INSTALLED_SOCKETS = Path("/run/boreal")
START_HINT = (
    "Start a node with `boreal demo` or `boreal start`, or a fleet with `boreal serve`. If one is running, change to "
    "the directory in which it was started, or name it with --data DIR or a postgresql:// URL."
)
_UNTIL_EXIT = contextlib.ExitStack()


def without_options(*, is_dsql_only: bool = False) -> Target:
    """Return the node that libpq's variables name, or else the local one. See `variables_for`."""
    found = variables_for(
        os.environ.get("PGHOST", "") if os.environ.get("PGPASSWORD") else "", is_dsql_only=is_dsql_only
    )
    if found.keys() & {"host", "hostaddr", "port"}:
        return replace(from_parameters({}), is_from_variables=".dsql." not in found.get("host", ""))
    node = local()
    if is_dsql_only or not found:
        return node
    place = {name: getattr(node, name) for name in ("host", "port", "is_guess", "http_url", "find_places")}
    return replace(from_parameters({}), **place)


def local() -> Target:
    """Find the local node."""
    directory = running_directory(fleets=False)
    if directory == INSTALLED_NODE or not (directory or directory_here()):
        with contextlib.suppress(CommandError):  # no node is installed on this host
            return at_socket(INSTALLED_SOCKETS)
    directory = directory or running_directory()
    if directory is None and (stopped := directory_here()):
        raise CommandError(f"nothing is running in {stopped}", START_HINT + demo_hints())
    return Target(is_guess=True) if directory is None else in_directory(directory)


def running_directory(*, nodes: bool = True, fleets: bool = True) -> Path | None:
    """Search for a running node or fleet, and return its directory or None. Raise CommandError if there are several."""

    def choose(*directories: Path) -> Path | None:
        wanted = [each for each in directories if (fleets if each in (FLEET_DIRECTORY, INSTALLED_FLEET) else nodes)]
        if len(running := list(filter(is_running, wanted))) > 1:
            options = " or ".join(f"--data {each}" for each in running)
            raise CommandError(f"both {running[0]} and {running[1]} are in use", f"Choose one with {options}.")
        return next(iter(running), None)

    if named := os.environ.get("BOREAL_DATA_DIRECTORY"):
        return Path(named)  # even if it is stopped
    if directory_here():  # even a stopped database here is more likely meant than another one
        return choose(NODE_DIRECTORY, FLEET_DIRECTORY)
    installed = [each for each in (INSTALLED_NODE, INSTALLED_FLEET) if os.access(each / LOCK_NAME, os.R_OK)]
    return choose(*installed) or choose(*filter(_has_default_port, running_demos()))


def directory_here() -> Path | None:
    """Return a default directory that exists in the working directory, whether it is running or not, or None."""
    return next(filter(os.path.exists, (FLEET_DIRECTORY, NODE_DIRECTORY)), None)


def _has_default_port(demo: Path) -> bool:
    try:
        return read_control_file(demo).pg_port == Target.port
    except BorealError:  # it is starting or stopping
        return False


def node_directory(data: Path | str | None, cluster: str | None = None) -> Path:
    """Return the directory for a command that needs a node's files: `data`, or the result of the search.

    With `cluster`, that is the directory of a fleet, and the result is that of a full member on a running host.
    """
    if cluster is not None:
        return _member_directory(fleet_directory(data), cluster)
    directory = Path(data or running_directory(fleets=False) or NODE_DIRECTORY)
    if not data and not directory.exists():
        directory = running_directory() or directory
    _refuse_fleet(directory)
    if not data and directory.is_absolute():
        click.echo(f"Note: using the node in {directory}.", err=True)
    return directory


def fleet_directory(data: Path | str | None) -> Path:
    """Return `data`, or the directory of `boreal serve` that the search finds, or the default one.

    Raises:
        CommandError: AWS's variables name another fleet, which may have clusters of the same names.
    """
    directory = Path(data or running_directory(nodes=False) or FLEET_DIRECTORY)
    if not data and (url := os.environ.get("AWS_ENDPOINT_URL_DSQL")):
        from deploy.control.service.settings import ADDRESSES_NAME

        file = directory / ADDRESSES_NAME
        if not directory.exists() or (file.exists() and json.loads(file.read_bytes())["api_url"] != url):
            here = f", or add --data {directory} for the fleet here" if directory.exists() else ""
            raise CommandError(
                f"AWS_ENDPOINT_URL_DSQL names {url}, but this command works on the files of a host",
                f"Run it on a host that `boreal status CLUSTER` lists{here}.",
            )
    return directory


def sourced_directory() -> Path | None:
    """Return the directory of a node or host whose own `dsql.env` has been sourced, or None. Raise CommandError."""
    files = {Path(os.environ.get(name, "")) for name in ("DSQL_PGSSLROOTCERT", "PGSSLROOTCERT")}
    found = [each.parents[1] for each in files if each.match("tls/ca.pem") and (each.parents[1] / "dsql.env").exists()]
    if len(found) > 1:
        raise CommandError("it is not clear which node or service is meant", "Name its directory with --data.")
    return next(iter(found), None)


def fleet_client(data: Path | None) -> ServiceClient:
    """Return a client of the fleet in `data`, else in AWS's variables, else from the search. Raise ServiceError."""
    from deploy.control.service.client import ServiceClient

    return ServiceClient.find(data if os.environ.get("AWS_ENDPOINT_URL_DSQL") else fleet_directory(data))


def in_fleet(cluster: str, data: Path | None, user: str | None = None) -> Target:
    """Return the login to a cluster by name or ID, by default as the role in its URL. Raise ServiceError."""
    from frontend.wire.auth.iam import ADMIN_ROLE

    client = fleet_client(data)
    found, addresses = client.call("GetNamedCluster", name=cluster), client.addresses
    peer = min(found["regions"], key=lambda each: (not each["isAvailable"], each["region"] != addresses.region))
    host, password = peer["endpoint"], ""
    if found["profile"] == "postgres" and user in (None, Target.user):
        login = parse_url(client.call("GetClusterUrl", name=found["identifier"])["url"])
        if login["user"].partition(".")[0] == Target.user:
            user, password = Target.user, login["password"]
    user = user or ADMIN_ROLE
    if has_token := user == ADMIN_ROLE or found["profile"] != "postgres":
        password = client.in_region(peer["region"]).token(host, user)
    target = through_hosts(client, host, user, "postgres", password)
    return replace(target, find_places=partial(_regions, client, found["regions"], has_token))


def through_hosts(client: ServiceClient, endpoint: str, user: str, database: str, password: str) -> Target:
    """Return the login to an endpoint that tries each known host of a fleet in turn. Raise ServiceError."""
    (address, port), *others = client.pg_addresses()
    target = Target(endpoint, port, user, database, password, "verify-full", client.addresses.ca_file, address)
    return replace(target, others=tuple((endpoint, *each) for each in others))


def _regions(client: ServiceClient, peers: list[dict[str, Any]], has_token: bool, target: Target) -> dict[str, Target]:
    """Return a lasting login for each region of a cluster, through that region's own hosts."""
    from frontend.wire.auth.sigv4 import LIFE_SECONDS_MAX

    urls = [client.call("GetClusterUrl", name=peer["identifier"], region=peer["region"])["url"] for peer in peers]
    lists, found = [addresses_in(parse_url(url)) for url in urls], {}
    firsts = [each[0] for each in lists]  # A region's URL lists its own hosts, and then those of the others.
    for peer, ((address, _, port), *rest) in zip(peers, lists, strict=True):
        host, region, password = peer["endpoint"], peer["region"], target.password
        if has_token:
            password = client.in_region(region).token(host, target.user, LIFE_SECONDS_MAX)
        others = tuple((host, each[0], each[2]) for each in takewhile(lambda each: each not in firsts, rest))
        found[region] = replace(
            target, host=host, hostaddr=address, port=port, password=password, others=others, http_url=f"https://{host}"
        )
    return found


def _member_directory(fleet: Path, cluster: str) -> Path:
    from deploy.control.service.local_hosts import serving_hosts

    peers = fleet_client(fleet).call("GetNamedCluster", name=cluster)["regions"]
    for host in serving_hosts(fleet):
        for each in peers:
            if (member := host / "clusters" / str(each["identifier"])).exists():
                return member / "data"
    raise CommandError(
        f"cluster {cluster} has no full member on this host", f"Use a host that `boreal status {cluster}` lists."
    )


def is_fleet(directory: Path) -> bool:
    """Check whether a directory belongs to `boreal serve`."""
    return (directory / "clusters").is_dir()


def _refuse_fleet(directory: Path) -> None:
    if is_fleet(directory):
        context = click.get_current_context(silent=True)
        takes_name = context is not None and context.params.get("cluster", False) is None
        option = "--cluster NAME" if takes_name else f"the directory {directory}/clusters/ID/data"
        if context is not None and context.command.name == "branch":
            option = "`boreal cluster branch SOURCE NAME`"
        raise CommandError(
            f"{directory} belongs to `boreal serve`, which has many clusters",
            f"Choose one with {option}; `boreal cluster list` shows them.",
        )


def is_running(directory: Path) -> bool:
    """Check whether a process uses the data directory."""
    return directory.is_dir() and bool(holder(directory) or holder(directory / LAUNCHER_NAME))


def at_socket(directory: Path) -> Target:
    """Return the node that has its Unix socket in `directory`. Raise CommandError if there is none."""
    for path in sorted(directory.glob(".s.PGSQL.*")):
        if path.suffix[1:].isdecimal():
            return Target(str(directory.absolute()), int(path.suffix[1:]))
    raise CommandError(f"no node has a socket in {directory}", START_HINT)


def in_directory(directory: Path) -> Target:
    """Return the node that runs in a data directory.

    A cluster of `boreal serve` is woken, and stays awake until this process exits.

    Raises:
        BorealError: No such node is running, or it does not accept SQL connections.
    """
    _refuse_fleet(directory)
    _UNTIL_EXIT.enter_context(keep_awake(directory))
    if holder(directory) is None:
        raise CommandError(f"no node is running in {directory}", START_HINT)
    control = read_control_file(directory)
    if not control.pg_port:
        raise CommandError(
            f"the node in {directory} does not accept SQL connections",
            "If it is still starting, try again. If it belongs to a fleet, name its cluster instead.",
        )
    return Target(control.pg_host, control.pg_port, http_url=control.url if control.url.startswith("http") else "")


def program() -> str:
    """Return the shell words that run this program in a new terminal, where no virtual environment is active."""
    if Path(sys.argv[0]).name != "boreal":  # python -m MODULE
        return shlex.join([sys.executable, *sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1]])
    path = Path(sys.argv[0]).absolute()
    is_activated = path.parent.parent == Path(os.environ.get("VIRTUAL_ENV", ""))
    return "boreal" if shutil.which("boreal") == str(path) and not is_activated else shlex.quote(str(path))


def data_option(directory: Path) -> str:
    """Return the --data option for `directory`, with a leading space and quoted for the shell."""
    return f" --data {shlex.quote(str(directory.absolute()))}"


def sql_command(directory: Path) -> str:
    """Return the `boreal sql` command for the node in `directory`, with --data only if it is needed."""
    with contextlib.suppress(BorealError, OSError):  # the search is ambiguous or fails, so the option is needed
        if local().port == in_directory(directory).port:
            return f"{program()} sql"
    return f"{program()} sql{data_option(directory)}"
