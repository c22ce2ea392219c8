"""Parser and matcher for the client authentication rules of pg_hba.conf and the user name maps of pg_ident.conf.

    # TYPE   DATABASE  USER       ADDRESS        METHOD
    local    all       all                       peer
    hostssl  all       app        10.0.0.0/8     token
    hostssl  all       +team      all            cert map=team
    hostssl  all       all        all            scram-sha-256

Rules are tried in order, and the first one that matches a connection determines the authentication method. If none
matches, the connection is rejected. Tokens, quoting, keywords, `/regular expressions`, options and messages follow
PostgreSQL 16 (`hba.c`). An invalid line produces a `FaultyLine` instead of a rule, and the caller decides how to handle
it: a node refuses to start, or keeps its current rules on a reload.

Unsupported features make a line invalid: other methods, host names, samehost and samenet, and references to other
files. `token` and `iam` are Boreal's own. With them and with `password` the client sends its secret in cleartext, so
they are allowed only on TLS and Unix socket connections.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Literal, NamedTuple, cast, get_args

import re2

from frontend.wire.handover import PeerEndpoint

Method = Literal["trust", "reject", "scram-sha-256", "md5", "password", "peer", "cert", "token", "iam"]
ConnectionType = Literal["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"]
Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface

FILE_BYTES_MAX = 1 << 20
SECRET_METHODS = {"password": "password", "token": "token", "iam": "token"}
"""The methods with which a client sends a secret in cleartext, and what that secret is called."""

IsMember = Callable[[str, str], bool]
"""A function that checks whether the first role is the second or a member of it. Superusers are not special."""

_LOCAL_METHODS = {"peer"}
_FOREIGN_METHODS = {"ident", "gss", "sspi", "pam", "bsd", "ldap", "radius"}
_WITH_MAP = {"peer", "cert"}


class Word(NamedTuple):
    """A token in the file. A quoted keyword is an ordinary name."""

    text: str
    is_quoted: bool = False


class Fault(Exception):
    """An error in a line, with PostgreSQL's message where one exists."""


class Caller(NamedTuple):
    """A client that requests a connection.

    Attributes:
        address: The numeric IP address, or None on a Unix socket.
        is_sender: Whether this is a replication connection that is not bound to a database.
        is_private: Whether the client came through an HTTP port or a proxy, either on loopback or with TLS.
        endpoint: See `Client.endpoint`.
    """

    user: str
    database: str
    address: str | None
    is_encrypted: bool
    is_sender: bool = False
    is_private: bool = False
    endpoint: PeerEndpoint | None = None


@dataclass(frozen=True)
class AccessRule:
    """One rule of pg_hba.conf.

    Attributes:
        line: The line number in the file.
        address: An address and mask that define the matching network. None matches every address.
        options: The `map` and `clientcert` options.
    """

    line: int
    connection: ConnectionType
    databases: tuple[Word, ...]
    users: tuple[Word, ...]
    address: Interface | None
    method: Method
    options: Mapping[str, str] = field(default_factory=dict)

    def matches(self, caller: Caller, is_member: IsMember) -> bool:
        """Check whether the rule matches the client's connection type, address, database and user."""
        return (
            self._is_connection(caller)
            and any(_is_database(word, caller, is_member) for word in self.databases)
            and any(_is_role(word, caller.user, is_member) for word in self.users)
        )

    def _is_connection(self, caller: Caller) -> bool:
        if (self.connection == "local") != (caller.address is None):
            return False
        if caller.address is None:
            return True
        if self.connection in ("hostssl", "hostnossl") and caller.is_encrypted != (self.connection == "hostssl"):
            return False
        return self.address is None or parse_address(caller.address) in self.address.network


@lru_cache(maxsize=256)
def parse_address(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse a client's numeric address, converting an IPv4-mapped IPv6 address to IPv4."""
    client = ipaddress.ip_address(address.partition("%")[0])
    mapped = client.ipv4_mapped if isinstance(client, ipaddress.IPv6Address) else None
    return mapped or client


def _is_database(word: Word, caller: Caller, is_member: IsMember) -> bool:
    text, keyword = word.text, "" if word.is_quoted else word.text
    if caller.is_sender or keyword == "replication":
        return caller.is_sender and keyword == "replication"
    if keyword == "all":
        return True
    if keyword == "sameuser":
        return caller.database == caller.user
    if keyword in ("samerole", "samegroup"):
        return is_member(caller.user, caller.database)
    return _is_found(text, caller.database) if text.startswith("/") else text == caller.database


def _is_role(word: Word, user: str, is_member: IsMember) -> bool:
    text = word.text
    if not word.is_quoted and text.startswith("+"):
        return is_member(user, text[1:])
    if not word.is_quoted and text == "all":
        return True
    return _is_found(text, user) if text.startswith("/") else text == user


def _is_found(expression: str, name: str) -> bool:
    return re2.search(expression[1:], name) is not None


# ── user name maps ─────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(frozen=True)
class NameMapping:
    """A line of pg_ident.conf: in the map `name`, the external user `system_name` may log in as `role`."""

    line: int
    name: str
    system_name: Word
    role: Word

    def allows(self, system_name: str, user: str, is_member: IsMember) -> bool:
        """Check whether this line allows the external user `system_name` to log in as `user`."""
        role = self.role
        if self.system_name.text.startswith("/"):
            found = re2.search(self.system_name.text[1:], system_name)
            if found is None:
                return False
            if "\\1" in role.text and not role.text.startswith("/"):
                # The client chooses this text, so it is only a name, and never a pattern or a group.
                return bool(found.re.groups) and role.text.replace("\\1", found[1] or "", 1) == user
        elif self.system_name.text != system_name:
            return False
        return _is_role(role, user, is_member)


# ── parsing ────────────────────────────────────────────────────────────────────────────────────────────────────────


class FaultyLine(NamedTuple):
    """An invalid line and its error message. Line number 0 refers to the whole file."""

    line: int
    error: str


Line = tuple[int, list[list[Word]]]
"""A line as (line number, fields), where each field has one or more tokens."""


def parse_rules(text: str) -> list[AccessRule | FaultyLine]:
    """Parse the text of a pg_hba.conf file into one rule or error per record."""
    return [_parsed(line, _rule) for line in _lines(text)]


def parse_mappings(text: str) -> list[NameMapping | FaultyLine]:
    """Parse the text of a pg_ident.conf file into one mapping or error per record."""
    return [_parsed(line, _mapping) for line in _lines(text)]


def _parsed[Parsed](line: Line, parse: Callable[[int, list[list[Word]]], Parsed]) -> Parsed | FaultyLine:
    try:
        return parse(*line)
    except Fault as fault:
        return FaultyLine(line[0], str(fault))


def _rule(number: int, fields: list[list[Word]]) -> AccessRule:
    rest = iter(fields)
    connection = _one(rest, "", "connection type").text
    if connection.startswith("include"):
        raise Fault(f"{connection} is not supported")
    if connection not in get_args(ConnectionType):
        raise Fault(f'invalid connection type "{connection}"')
    if connection == "hostgssenc":
        raise Fault("hostgssenc record cannot match because GSSAPI is not supported by this build")
    databases = _some(rest, "database specification")
    users = _some(rest, "role specification")
    address = None if connection == "local" else _address(rest)
    method = _method(_one(rest, "authentication method", "authentication type").text, connection)
    options = dict(_option(word.text, connection, method) for words in rest for word in words)
    if method == "cert":
        options["clientcert"] = "verify-full"
    return AccessRule(number, cast(ConnectionType, connection), databases, users, address, method, options)


def _mapping(number: int, fields: list[list[Word]]) -> NameMapping:
    if fields[0][0].text.startswith("include"):
        raise Fault(f"{fields[0][0].text} is not supported")
    if len(fields) < 3:
        raise Fault("missing entry at end of line")
    if any(len(words) > 1 for words in fields[:3]):
        raise Fault("multiple values in ident field")
    name, system_name, role = (words[0] for words in fields[:3])
    for word in (system_name, role):
        _require_expression(word)
    return NameMapping(number, name.text, system_name, role)


def _some(fields: Iterator[list[Word]], what: str) -> tuple[Word, ...]:
    words = next(fields, None)
    if words is None:
        raise Fault(f"end-of-line before {what}")
    for word in words:
        if word.text.startswith("@") and len(word.text) > 1 and not word.is_quoted:
            raise Fault(f'including a list of names from file "{word.text}" is not supported')
        _require_expression(word)
    return tuple(words)


def _one(fields: Iterator[list[Word]], missing: str, several: str) -> Word:
    words = next(fields, None)
    if words is None:
        raise Fault(f"end-of-line before {missing}")
    if len(words) > 1:
        raise Fault(f"multiple values specified for {several}")
    return words[0]


def _require_expression(word: Word) -> None:
    if not word.text.startswith("/"):
        return
    try:
        re2.compile(word.text[1:])
    except re2.error as error:
        raise Fault(f'invalid regular expression "{word.text[1:]}": {error}') from error


def _address(fields: Iterator[list[Word]]) -> Interface | None:
    word = _one(fields, "IP address specification", "host address")
    text = word.text
    if not word.is_quoted and text == "all":
        return None
    if not word.is_quoted and text in ("samehost", "samenet"):
        raise Fault(f"{text} is not supported: specify the network address")
    address, slash, bits = text.partition("/")
    try:
        ipaddress.ip_address(address)
    except ValueError:
        raise Fault(f'invalid IP address "{address}": host names are not supported') from None
    if not slash:
        bits = _one(fields, "netmask specification", "netmask").text
        try:
            mask = ipaddress.ip_address(bits)
        except ValueError:
            raise Fault(f'invalid IP mask "{bits}"') from None
        if (":" in bits) != (":" in address):
            raise Fault("IP address and mask do not match")
        bits = str(int(mask).bit_count())  # the next line checks that the mask is contiguous, also for IPv6
        if int(mask) != int(ipaddress.ip_network(f"{'::' if ':' in address else '0.0.0.0'}/{bits}").netmask):
            raise Fault(f'invalid IP mask "{mask}"')
    try:
        return ipaddress.ip_interface(f"{address}/{int(bits)}")
    except ValueError:
        raise Fault(f'invalid CIDR mask in address "{text}"') from None


def _method(method: str, connection: str) -> Method:
    is_local = connection == "local"
    if method == "ident" and is_local:
        return "peer"  # as in PostgreSQL
    if method in _FOREIGN_METHODS:
        raise Fault(f'invalid authentication method "{method}": not supported by this build')
    if method not in get_args(Method):
        raise Fault(f'invalid authentication method "{method}"')
    if method in _LOCAL_METHODS and not is_local:
        raise Fault(f"{method} authentication is only supported on local sockets")
    if method == "cert" and connection != "hostssl":
        raise Fault("cert authentication is only supported on hostssl connections")
    if method in SECRET_METHODS and connection not in ("local", "hostssl"):
        raise Fault(
            f"{method} authentication is only supported on hostssl and local connections: it sends the "
            f"{SECRET_METHODS[method]} in cleartext"
        )
    return cast(Method, method)


def _option(text: str, connection: str, method: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals:
        raise Fault(f"authentication option not in name=value format: {text}")
    if name == "map":
        if method not in _WITH_MAP:
            methods = "ident, peer, gssapi, sspi, and cert"
            raise Fault(f'authentication option "map" is only valid for authentication methods {methods}')
    elif name == "clientcert":
        if connection != "hostssl":
            raise Fault('clientcert can only be configured for "hostssl" rows')
        if value not in ("verify-ca", "verify-full"):
            raise Fault(f'invalid value for clientcert: "{value}"')
        if method == "cert" and value == "verify-ca":
            raise Fault('clientcert only accepts "verify-full" when using "cert" authentication')
    else:
        raise Fault(f'unrecognized authentication option name: "{name}"')
    return name, value


# ── tokenizing ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _lines(text: str) -> Iterator[Line]:
    """Yield the lines that are not blank or comments. A trailing backslash continues a line."""
    lines = iter(enumerate(text.split("\n"), 1))
    for number, line in lines:
        while line.endswith("\\"):
            line = line[:-1] + next(lines, (0, ""))[1]
        fields = list(_fields(line))
        if fields:
            yield number, fields


def _fields(line: str) -> Iterator[list[Word]]:
    """Yield the whitespace-separated fields of a line. Tokens joined by commas form one field."""
    place, words = 0, []
    while (found := _next_word(line, place)) is not None:
        word, place, goes_on = found
        words.append(word)
        if not goes_on:
            yield words
            words = []
    if words:
        yield words


_BLANKS = " \t\r"


def _next_word(line: str, place: int) -> tuple[Word, int, bool] | None:
    """Return (token, next offset, whether a comma ended it), or None at the end of the line or a comment.

    As in PostgreSQL's next_token, quotes may open and close inside a token, a doubled quote is a literal one, and only
    a token that starts with a quote counts as quoted.
    """
    while place < len(line) and line[place] in _BLANKS + ",":
        place += 1
    text = ""
    is_inside = is_quoted = has_quotes = was_quote = False
    while place < len(line):
        character = line[place]
        if not is_inside and character in _BLANKS + "#,":
            break
        if character != '"' or was_quote:
            text += character
        was_quote = is_inside and character == '"' and not was_quote
        if character == '"':
            is_inside = not is_inside
            has_quotes = True
            is_quoted = is_quoted or not text
        place += 1
    if not text and not has_quotes:
        return None
    goes_on = place < len(line) and line[place] == ","
    return Word(text, is_quoted), place + goes_on, goes_on
