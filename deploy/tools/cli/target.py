"""The parameters of a connection, from a URL, options and libpq's environment variables, in that order."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import click

from deploy.server.config import Config
from deploy.tools.cli.errors import CommandError

_VARIABLES = {
    "host": "PGHOST", "hostaddr": "PGHOSTADDR", "port": "PGPORT", "user": "PGUSER", "dbname": "PGDATABASE",
    "password": "PGPASSWORD", "passfile": "PGPASSFILE", "options": "PGOPTIONS", "application_name": "PGAPPNAME",
    "connect_timeout": "PGCONNECT_TIMEOUT", "sslmode": "PGSSLMODE", "sslrootcert": "PGSSLROOTCERT",
    "sslcert": "PGSSLCERT", "sslkey": "PGSSLKEY", "target_session_attrs": "PGTARGETSESSIONATTRS",
    "channel_binding": "PGCHANNELBINDING", "gssencmode": "PGGSSENCMODE", "service": "PGSERVICE", "sslcrl": "PGSSLCRL",
    "require_auth": "PGREQUIREAUTH", "sslcrldir": "PGSSLCRLDIR", "ssl_min_protocol_version": "PGSSLMINPROTOCOLVERSION",
}  # fmt: skip
_CHOICES = {
    "sslmode": ("disable", "prefer", "require", "verify-ca", "verify-full"),
    "target_session_attrs": ("any", "read-write", "primary", "prefer-standby"),  # every node is a primary
    "channel_binding": ("disable", "prefer"),
    "gssencmode": ("disable", "prefer"),
}
_UNSUPPORTED = ("service", "sslcrl", "sslcrldir", "ssl_min_protocol_version", "require_auth")
_TCP_OPTIONS = ("tcp_user_timeout", "keepalives_idle", "keepalives_interval", "keepalives_count")
_URL_HINT = "Write postgresql://ROLE@HOST:PORT/DATABASE, optionally followed by ?sslmode=MODE&sslrootcert=FILE."


@dataclass(frozen=True)
class Target:
    """The parameters of a connection, named as in libpq.

    Attributes:
        host: A host name or address or, if it starts with a slash, the directory of a Unix socket.
        hostaddr: The address to connect to in place of `host`, which TLS still names and verifies.
        is_guess: True if the port is only the default, so that a PostgreSQL server may be listening there.
        is_from_variables: True if only libpq's variables name the server, which may also be PostgreSQL.
        connect_timeout: In seconds, for each host. 0 means no limit.
        tcp_options: (name, value) of libpq's options for keepalives and `tcp_user_timeout`, if they are given.
        others: The (host, hostaddr, port) to try in order if this one is not available.
        http_url: Where the same database serves HTTP, or "" if that is unknown. Without a port, `port` applies.
        find_places: Implements `places` for a fleet's cluster.
    """

    host: str = Config().ports.pg_host
    port: int = Config().ports.pg_port
    user: str = "postgres"
    database: str = "postgres"
    password: str = ""
    sslmode: str = "prefer"
    sslrootcert: str = ""
    hostaddr: str = ""
    is_guess: bool = False
    is_from_variables: bool = False
    sslcert: str = ""
    sslkey: str = ""
    passfile: str = ""
    options: str = ""
    application_name: str = ""
    connect_timeout: int = 15
    tcp_options: tuple[tuple[str, int], ...] = ()
    others: tuple[tuple[str, str, int], ...] = ()
    http_url: str = field(default="", compare=False)
    find_places: Callable[[Target], dict[str, Target]] | None = field(default=None, compare=False)

    def hosts(self) -> list[Target]:
        """Return the same login for each single host."""
        addresses = (self.host, self.hostaddr, self.port), *self.others
        return [replace(self, host=host, hostaddr=address, port=port, others=()) for host, address, port in addresses]

    def places(self) -> dict[str, Target]:
        """Return the same login for each region of a cluster, or else for each host, by its name."""
        if self.find_places is not None:
            return self.find_places(self)
        if self.host.startswith("/"):
            return {"the node": self}
        return {f"{each.hostaddr or each.host}:{each.port}": each for each in self.hosts()}

    def libpq_parameters(self) -> dict[str, str]:
        """Return libpq's parameters, except for the role, its password and the database."""
        hosts, addresses, ports = zip((self.host, self.hostaddr, self.port), *self.others, strict=True)
        names = (
            "sslmode",
            "sslrootcert",
            "sslcert",
            "sslkey",
            "passfile",
            "options",
            "application_name",
            "connect_timeout",
        )
        found = {name: str(getattr(self, name)) for name in names}
        found |= {name: str(value) for name, value in self.tcp_options}
        found |= {"host": ",".join(hosts), "port": ",".join(map(str, ports))}
        if any(addresses):
            found["hostaddr"] = ",".join(addresses)
        if self.sslmode.startswith("verify") and not self.sslrootcert:
            found["sslrootcert"] = ssl.get_default_verify_paths().cafile or "system"
        return {name: value for name, value in found.items() if value}

    def find_password(self) -> str:
        """Return the given password, or that in PGPASSWORD, or that in libpq's password file, or ""."""
        path = Path(self.passfile or os.path.expanduser("~/.pgpass"))
        password = self.password or os.environ.get("PGPASSWORD", "")
        if password or not os.access(path, os.R_OK) or not path.is_file() or path.stat().st_mode & 0o077:
            return password
        for line in path.read_text("utf-8", "replace").splitlines():
            fields = re.findall(r"((?:\\.|[^\\:])*):", line + ":")
            values = [re.sub(r"\\(.)", r"\1", each) for each in fields]
            wanted = self.host, str(self.port), self.database, self.user
            if len(fields) > 4 and all(fields[at] == "*" or values[at] == each for at, each in enumerate(wanted)):
                return values[4]
        return ""


def variables_for(host: str, *, is_dsql_only: bool = False) -> dict[str, str]:
    """Return the parameters in libpq's variables. Those of a `dsql.env` apply only to a DSQL endpoint.

    Args:
        is_dsql_only: For any other host, return only the parameters of TLS.
    """
    found = {name: value for name, variable in _VARIABLES.items() if (value := os.environ.get(variable))}
    if ".dsql." in host:
        return found
    is_service = os.environ.get("CLUSTER_ZONE", "").startswith("dsql.")
    if ".dsql." in found["host"] if "host" in found else is_service:
        warn_of_ignored_variables("they are for a DSQL endpoint, and no endpoint with a token is named")
        return {}
    if is_service:
        found.pop("hostaddr", None)
    return {name: value for name, value in found.items() if name.startswith("ssl") or not is_dsql_only}


def warn_of_ignored_variables(reason: str) -> None:
    """Print a note if variables are set that would make libpq connect differently."""
    if names := [each for each in ("PGHOST", "PGPORT", "PGUSER", "PGDATABASE", "PGSSLMODE") if os.environ.get(each)]:
        click.echo(f"Note: ignoring {', '.join(names)}, because {reason}.", err=True)


def parse_url(url: str) -> dict[str, str]:
    """Return the parameters of a URL. Raise CommandError, without repeating the password, if it is invalid."""
    from psycopg import ProgrammingError
    from psycopg.conninfo import conninfo_to_dict

    if not url.startswith(("postgresql://", "postgres://")):
        raise CommandError("the argument is not a postgresql:// URL", _URL_HINT)
    try:
        return {name: str(value) for name, value in conninfo_to_dict(url).items()}
    except (ProgrammingError, UnicodeError) as error:
        if unknown := re.search(r'invalid URI query parameter: "(\w+)"', str(error)):
            raise CommandError(f"the URL parameter {unknown[1]} is not supported", _URL_HINT) from None
        raise CommandError("the URL is invalid", _URL_HINT) from None


def from_parameters(given: Mapping[str, str], *, is_dsql_only: bool = False) -> Target:
    """Complete libpq's parameters from `variables_for`. Raise CommandError for an invalid or unsupported one."""
    found = {**variables_for(given.get("host") or os.environ.get("PGHOST", ""), is_dsql_only=is_dsql_only), **given}
    tcp_options = {name: found.pop(name) for name in _TCP_OPTIONS if name in found}
    for name, value in tcp_options.items():
        if not re.fullmatch("[0-9]{1,9}", value):
            raise CommandError(f"{name} {value} is invalid", "Give a whole number.")
    for name, value in found.items():
        if name in _UNSUPPORTED or name not in _VARIABLES:
            source = f"the URL parameter {name}" if name in given else _VARIABLES[name]
            raise CommandError(f"{source} is not supported", "Remove it, or use psql.")
        if name in _CHOICES and value not in _CHOICES[name]:
            raise CommandError(f"{name} {value} is not supported", f"Use one of {', '.join(_CHOICES[name])}.")
    if not re.fullmatch("[0-9]{1,6}", timeout := found.get("connect_timeout", str(Target.connect_timeout))):
        raise CommandError(f"connect_timeout {timeout} is invalid", "Give a whole number of seconds.")
    if not found.get("sslrootcert"):
        if os.path.isfile(default := os.path.expanduser("~/.postgresql/root.crt")):
            found["sslrootcert"] = default
        elif found.get("sslmode") == "verify-ca":  # Every public certificate would pass.
            raise CommandError("sslmode verify-ca needs sslrootcert", "Name the CA's file, or use verify-full.")
    elif found["sslrootcert"] == "system":
        found |= {"sslrootcert": "", "sslmode": "verify-full"}
    (host, hostaddr, port), *others = addresses_in(found)
    texts: dict[str, Any] = {
        "database" if name == "dbname" else name: value
        for name, value in found.items()
        if value and (name == "dbname" or isinstance(getattr(Target, name, None), str))
    }
    texts |= {"host": host, "hostaddr": hostaddr}
    amounts = tuple((name, int(value)) for name, value in tcp_options.items())
    return Target(**texts, port=port, connect_timeout=int(timeout), tcp_options=amounts, others=tuple(others))


def addresses_in(parameters: Mapping[str, str]) -> list[tuple[str, str, int]]:
    """Return (host, hostaddr, port) for each host in libpq's parameters. Raise CommandError if one is invalid."""
    lists = [parameters.get(name, "").split(",") for name in ("host", "hostaddr", "port")]
    count, found = max(map(len, lists)), []
    try:
        for host, address, port in zip(*[each * count if len(each) == 1 else each for each in lists], strict=True):
            if not 0 < (number := int(port or Target.port)) < 1 << 16:
                raise ValueError(port)
            for name in (address,) if host.startswith("/") else (host, address):
                name.encode("idna")
            found.append((host or address or Target.host, address, number))
    except ValueError:
        raise CommandError("the URL, PGHOST or PGPORT has an invalid host or port", _URL_HINT) from None
    return found
