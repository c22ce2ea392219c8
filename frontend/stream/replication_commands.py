"""Parser for the commands of a replication connection (PostgreSQL manual, "Streaming Replication Protocol").

    read_command('CREATE_REPLICATION_SLOT "s" LOGICAL pgoutput (SNAPSHOT \\'use\\')')
        ──▶  CreateSlot(name='s', plugin='pgoutput', snapshot='use', …)

Text that does not start with a replication command is SQL, which a replication connection also accepts.
"""

from __future__ import annotations

import re
import string
from typing import Literal, NamedTuple, NoReturn, cast

from frontend.errors import SqlError, unsupported
from frontend.types.characters import truncate_name

TokenKind = Literal["word", "name", "string", "character", "end"]
SnapshotUse = Literal["export", "use", "nothing"]

CHARACTERS_MAX = 64 << 10
"""The longest command or list of publications. The parser cannot be preempted."""
_TOKEN = re.compile(r"""(?P<name>(?:"[^"]*")+)|(?P<string>(?:'[^']*')+)|(?P<word>[A-Za-z0-9_$]+)|(?P<character>\S)""")
_HEXADECIMAL = frozenset(string.hexdigits)
_COMMANDS = frozenset(
    {
        "IDENTIFY_SYSTEM", "CREATE_REPLICATION_SLOT", "DROP_REPLICATION_SLOT", "ALTER_REPLICATION_SLOT",
        "START_REPLICATION", "READ_REPLICATION_SLOT", "TIMELINE_HISTORY", "BASE_BACKUP", "UPLOAD_MANIFEST",
    }
)  # fmt: skip


class IdentifySystem(NamedTuple):
    """IDENTIFY_SYSTEM."""


class ReadSlot(NamedTuple):
    """READ_REPLICATION_SLOT, which applies only to physical slots."""

    name: str


class CreateSlot(NamedTuple):
    """CREATE_REPLICATION_SLOT ... LOGICAL. Options for physical replication and standbys are not represented."""

    name: str
    plugin: str
    temporary: bool
    snapshot: SnapshotUse


class DropSlot(NamedTuple):
    """DROP_REPLICATION_SLOT. With `wait`, the command waits until the slot is no longer active."""

    name: str
    wait: bool


class StartReplication(NamedTuple):
    """START_REPLICATION SLOT ... LOGICAL. `options` holds (name, value or None) for each output plugin option."""

    name: str
    lsn: int
    options: list[tuple[str, str | None]]


ReplicationCommand = IdentifySystem | ReadSlot | CreateSlot | DropSlot | StartReplication


class Token(NamedTuple):
    """A token of a replication command. For quoted names and strings, `value` excludes the quotes."""

    kind: TokenKind
    value: str


def tokens_of(text: str) -> list[Token]:
    """Split `text` into tokens, ending with an "end" token. Raise SqlError 42601 for an unterminated quote."""
    found: list[Token] = []
    for match in _TOKEN.finditer(text):
        value = match[0]
        if value in ("'", '"'):
            raise SqlError("42601", "unterminated quoted string in a replication command")
        if match.lastgroup in ("name", "string"):
            value = value[1:-1].replace(value[0] * 2, value[0])
        found.append(Token(cast("TokenKind", match.lastgroup), value))
    found.append(Token("end", ""))
    return found


def is_command(text: str) -> bool:
    """Check whether `text` starts with a replication command, as opposed to SQL."""
    words = text.split(maxsplit=1)
    return bool(words) and words[0].rstrip(";") in _COMMANDS


def read_command(text: str) -> ReplicationCommand:
    """Parse a replication command.

    Raises:
        SqlError: Syntax error (42601), an unsupported command or option (0A000), or excessive length (54000).
    """
    _require_short(text, "replication command")
    return _Reader(tokens_of(text)).read()


def identifiers(text: str) -> list[str]:
    """Parse a comma-separated list of names, as in publication_names. Raise SqlError 42602 if it is malformed."""
    _require_short(text, "publication_names")
    try:
        tokens = tokens_of(text)
    except SqlError:
        raise _no_names() from None
    names: list[str] = []
    if tokens[0].kind == "end":
        return names
    for place in range(0, len(tokens), 2):
        token = tokens[place]
        if token.kind not in ("word", "name"):
            raise _no_names()
        names.append(name_of(token))
        following = tokens[place + 1]
        if following.kind == "end":
            break
        if following != Token("character", ","):
            raise _no_names()
    return list(dict.fromkeys(names))


def _require_short(text: str, what: str) -> None:
    if len(text) > CHARACTERS_MAX:
        raise SqlError("54000", f"{what} is too long", hint=f"Use at most {CHARACTERS_MAX} characters.")


def _no_names() -> SqlError:
    return SqlError("42602", "invalid publication_names syntax")


def name_of(token: Token) -> str:
    """Return the identifier in `token`, truncated to 63 bytes and folded to lower case unless it is quoted."""
    name = token.value if token.kind == "name" else token.value.lower()
    return truncate_name(name)


class _Reader:
    def __init__(self, tokens: list[Token]) -> None:
        self._tokens = tokens
        self._place = 0

    def read(self) -> ReplicationCommand:
        word = self._take().value
        command: ReplicationCommand
        if word == "IDENTIFY_SYSTEM":
            command = IdentifySystem()
        elif word == "READ_REPLICATION_SLOT":
            command = ReadSlot(self._name())
        elif word == "CREATE_REPLICATION_SLOT":
            command = self._create()
        elif word == "DROP_REPLICATION_SLOT":
            command = DropSlot(self._name(), self._accept("WAIT"))
        elif word == "START_REPLICATION":
            command = self._start()
        else:
            raise unsupported(word)
        self._accept(";")
        if self._next.kind != "end":
            self._fail()
        return command

    def _create(self) -> CreateSlot:
        name = self._name()
        temporary = self._accept("TEMPORARY")
        if self._accept("PHYSICAL"):
            raise unsupported("physical replication")
        self._expect("LOGICAL")
        plugin = self._name()
        options: list[tuple[str, str | None]] = []
        if self._accept("("):
            options = self._options(("string", "word", "name"))
        else:
            while self._next.kind == "word":
                word = self._take().value
                if word not in _OLD_OPTIONS:
                    self._fail()
                options.append(_OLD_OPTIONS[word])
        return CreateSlot(name, plugin, temporary, _snapshot_use(options))

    def _start(self) -> StartReplication:
        if not self._accept("SLOT"):
            raise unsupported("physical replication")
        name = self._name()
        if self._accept("PHYSICAL"):
            raise SqlError("55000", "cannot use a logical replication slot for physical replication")
        self._expect("LOGICAL")
        high = self._half_lsn()
        self._expect("/")
        lsn = high << 32 | self._half_lsn()
        return StartReplication(name, lsn, self._options(("string",)) if self._accept("(") else [])

    def _half_lsn(self) -> int:
        digits = self._take().value
        if not _HEXADECIMAL.issuperset(digits):
            self._fail()
        return int(digits, 16) & 0xFFFFFFFF

    def _options(self, kinds: tuple[str, ...]) -> list[tuple[str, str | None]]:
        """Parse options up to the closing parenthesis. Each is a name with an optional value of one of `kinds`."""
        options: list[tuple[str, str | None]] = []
        while True:
            name = self._name()
            options.append((name, self._take().value if self._next.kind in kinds else None))
            if self._accept(")"):
                return options
            self._expect(",")

    # ── tokens ─────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def _next(self) -> Token:
        return self._tokens[self._place]

    def _take(self) -> Token:
        token = self._next
        if token.kind == "end":
            self._fail()
        self._place += 1
        return token

    def _name(self) -> str:
        token = self._take()
        if token.kind not in ("word", "name"):
            self._fail()
        return name_of(token)

    def _accept(self, word: str) -> bool:
        if self._next != Token("word" if word.isalpha() else "character", word):
            return False
        self._place += 1
        return True

    def _expect(self, word: str) -> None:
        if not self._accept(word):
            self._fail()

    def _fail(self) -> NoReturn:
        raise SqlError("42601", "syntax error")


_SNAPSHOT_USES: dict[str | None, SnapshotUse] = {"export": "export", "use": "use", "nothing": "nothing"}
_OLD_OPTIONS = {
    "EXPORT_SNAPSHOT": ("snapshot", "export"),
    "NOEXPORT_SNAPSHOT": ("snapshot", "nothing"),
    "USE_SNAPSHOT": ("snapshot", "use"),
    "TWO_PHASE": ("two_phase", "true"),
}


def _snapshot_use(options: list[tuple[str, str | None]]) -> SnapshotUse:
    """Validate the options of CREATE_REPLICATION_SLOT and return the snapshot action.

    The `failover` option of newer PostgreSQL releases is accepted, because every slot can be resumed on another node.
    """
    snapshot: SnapshotUse = "export"
    names = [name for name, _ in options]
    for place, (name, value) in enumerate(options):
        if name in names[:place] or name == "reserve_wal":  # reserve_wal is only for physical slots
            raise SqlError("42601", "conflicting or redundant options")
        if name == "snapshot":
            if value not in _SNAPSHOT_USES:
                raise SqlError(
                    "22023", f'unrecognized value for CREATE_REPLICATION_SLOT option "snapshot": "{value or ""}"'
                )
            snapshot = _SNAPSHOT_USES[value]
        elif name not in ("two_phase", "failover"):
            raise SqlError("XX000", f"unrecognized option: {name}")
        elif name == "two_phase" and (value or "true").lower() not in ("false", "off", "0"):
            raise unsupported("two-phase commit in a replication slot")
    return snapshot
