"""Finds the node that `boreal sql` connects to, and builds commands that a user can paste into another terminal.

Without a target, the search order is:

1. the node that is installed on this host, through its socket in /run/boreal;
2. the node in ./boreal-data or the cluster in ./boreal-cluster (it is an error if both are running);
3. the default port, which finds `boreal demo`, and `boreal start` in another working directory.

libpq's variables count as a target if they name a host or a port, except those of a `dsql.env` without a token.

A running node records its address in the control file of its data directory (`deploy.server.admin.api`).
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import sys
from dataclasses import replace
from pathlib import Path

from deploy.server.admin.api import keep_awake, read_control_file
from deploy.server.config import Config
from deploy.server.data_directory import holder
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.target import Target, from_parameters, variables_for
from journal.errors import BorealError

NODE_DIRECTORY = Path(Config().node.data_directory)
CLUSTER_DIRECTORY = Path("./boreal-cluster")
INSTALLED_SOCKETS = Path("/run/boreal")
START_HINT = (
    "Start a node with `boreal demo`, `boreal start` or `boreal sandbox start`. If one is running, change to the "
    "directory in which it was started, or name it with --data DIR or a postgresql:// URL."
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
    return replace(from_parameters({}), host=node.host, port=node.port, is_guess=node.is_guess)


def local(node: str | None = None) -> Target:
    """Find the local node, or the node of ./boreal-cluster that has the name `node`."""
    if node is not None:
        return in_directory(CLUSTER_DIRECTORY, node)
    with contextlib.suppress(CommandError):  # no node is installed on this host
        return at_socket(INSTALLED_SOCKETS)
    directory = running_directory()
    return Target(is_guess=True) if directory is None else in_directory(directory)


def running_directory() -> Path | None:
    """Return ./boreal-data or ./boreal-cluster if it is in use. Raise CommandError if both are."""
    running = [directory for directory in (NODE_DIRECTORY, CLUSTER_DIRECTORY) if is_running(directory)]
    if len(running) > 1:
        raise CommandError(
            "both a single node and a local cluster are running here",
            f"Choose one with --data {NODE_DIRECTORY} or --data {CLUSTER_DIRECTORY}.",
        )
    return running[0] if running else None


def admin_directory(directory: Path) -> Path:
    """Return `directory` or, if it holds a local cluster, the data directory of a member for admin requests."""
    if not (directory / "cluster.json").exists():
        return directory
    from deploy.server.sandbox.local_cluster import LocalCluster

    cluster = LocalCluster.open(directory)
    return cluster.data(cluster.member_for_admin())


def is_running(directory: Path) -> bool:
    """Check whether a process uses the data directory."""
    return directory.is_dir() and holder(directory) is not None


def at_socket(directory: Path) -> Target:
    """Return the node that has its Unix socket in `directory`. Raise CommandError if there is none."""
    for path in sorted(directory.glob(".s.PGSQL.*")):
        if path.suffix[1:].isdecimal():
            return Target(str(directory.absolute()), int(path.suffix[1:]))
    raise CommandError(f"no node has a socket in {directory}", START_HINT)


def in_directory(directory: Path, node: str | None = None) -> Target:
    """Return the node that runs in a data directory, or a node of the local cluster in that directory.

    A cluster of `boreal serve` is woken, and stays awake until this process exits.

    Raises:
        BorealError: No such node is running, or it does not accept SQL connections.
    """
    if node is not None or (directory / "cluster.json").exists():
        from deploy.server.sandbox.local_cluster import HOST, LocalCluster

        return Target(HOST, LocalCluster.open(directory).node_for_clients(node).pg_port)
    if (directory / "clusters").is_dir():
        raise CommandError(
            f"{directory} belongs to `boreal serve`", f"Name one of its clusters: --data {directory}/clusters/ID/data"
        )
    _UNTIL_EXIT.enter_context(keep_awake(directory))
    if holder(directory) is None:
        raise CommandError(f"no node is running in {directory}", START_HINT)
    control = read_control_file(directory)
    if not control.pg_port:
        raise CommandError(
            f"the node in {directory} does not accept SQL connections",
            "If it is still starting, try again. If it lacks the role frontend, connect to a node that has it.",
        )
    return Target(control.pg_host, control.pg_port)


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
    """Return the `boreal sql` command for the node or cluster in `directory`, with --data only if it is needed."""
    with contextlib.suppress(BorealError, OSError):  # the search is ambiguous or fails, so the option is needed
        if local().port == in_directory(directory).port:
            return f"{program()} sql"
    return f"{program()} sql{data_option(directory)}"
