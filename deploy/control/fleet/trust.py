"""Decides which hosts may connect to this one, from the admissions in the control state."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable
from pathlib import Path

import msgspec

from deploy.control.fleet.host_keys import LINK, HostKey, issuer_of, name_in, peer_certificate, scoped_name
from deploy.control.fleet.state import ADMISSIONS, Admission, State
from deploy.server.certificates import ChangingContext
from journal.durable_files import replace_file
from journal.environment import ConnectionHandler
from journal.frames import PeerReader, abort, write_frame
from journal.raft.transport import FULL_STOP, Welcome

logger = logging.getLogger(__name__)

FILE_NAME = "admissions.json"
REMOVED = "has been removed from the fleet"
FENCED = f"{REMOVED} by a recovery"
JOIN_HINT = "Run `boreal fleet token` on a host of the fleet, and then `boreal fleet join TOKEN` on this one."


class Admissions(msgspec.Struct, frozen=True):
    """The admissions as of a version of the state. A host needs them to copy the state, so they have their own file."""

    version: int = 0
    by_name: dict[str, Admission] = {}

    @classmethod
    def read(cls, directory: Path) -> Admissions:
        """Return those in a host's directory, or none if the file is missing or damaged."""
        try:
            return msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=cls)
        except FileNotFoundError, ValueError:
            return cls()

    def write(self, directory: Path) -> None:
        """Replace the file durably. Raise OSError."""
        replace_file(directory / FILE_NAME, msgspec.json.encode(self))


class Trust:
    """The hosts that this one accepts. Call `update` after each change of the state.

    Attributes:
        certificates: Those of the accepted hosts, by name.
        contexts: For accepting and for opening connections. The handlers of the first need `guard`.
        on_change: Callbacks that get the names of the hosts whose entry in `certificates` has changed.
    """

    def __init__(self, directory: Path, state: State) -> None:
        self.key = HostKey.read(directory)
        self.certificates: dict[str, bytes] = {}
        self.on_change: list[Callable[[set[str]], None]] = []
        self._directory = directory
        self._state = state
        self._known = self._saved = Admissions.read(directory)
        self._accepted: dict[asyncio.StreamWriter, bytes] = {}
        self._logged: deque[str] = deque(maxlen=64)
        self._current: tuple[ssl.SSLContext, ssl.SSLContext] | None = None
        self.contexts = ChangingContext.pair(self._contexts)
        self.update()

    def update(self) -> None:
        """Follow the state, and close the accepted connections of hosts that have been removed."""
        state = self._state
        if state.version >= self._known.version and (admissions := state.read(ADMISSIONS)) != self._known.by_name:
            self._known, self._current = Admissions(state.version, dict(admissions)), None
        admitted = {name: each.certificate for name, each in self._known.by_name.items() if not each.removed_under}
        self._use(admitted | {self.key.name: self.key.certificate})

    async def save(self) -> None:
        """Store the admissions if they have changed. Raise OSError."""
        if (known := self._known) is not self._saved:
            await asyncio.to_thread(known.write, self._directory)
            self._saved = known

    def refusal(self, certificate: bytes) -> str:
        """Return why the owner of a certificate that has passed the handshake is refused, or ""."""
        name = name_in(certificate)
        if self.certificates.get(name) == certificate:
            return ""
        if (known := self._known.by_name.get(name)) is not None:
            if known.certificate != certificate:
                return f"host {name} has another key than it joined with"
            return f"host {name} {FENCED if known.is_fenced else REMOVED}"
        if issuer_of(certificate) in map(scoped_name, self.certificates.values()):
            return ""  # it has joined later than this copy of the state, through a host that is accepted
        return FULL_STOP if name == LINK else f"host {name} is not in the fleet"

    def guard(self, handler: ConnectionHandler) -> tuple[ssl.SSLContext, ConnectionHandler]:
        """Return a context and a handler that serve only accepted hosts, and tell others why they are refused."""

        async def serve(reader: PeerReader, writer: asyncio.StreamWriter) -> None:
            if refusal := self.refusal(certificate := peer_certificate(writer)):
                if refusal not in self._logged:
                    self._logged.append(refusal)
                    logger.warning("refused a connection: %s", refusal)
                await reader.read(1)  # closing before its hello arrives would reset the connection
                write_frame(writer, msgspec.msgpack.encode(Welcome(LINK, "", refusal)))
                writer.close()
                return
            reader.introduced()
            self._accepted[writer] = certificate
            try:
                await handler(reader, writer)
            finally:
                del self._accepted[writer]

        return self.contexts[0], serve

    def _use(self, certificates: dict[str, bytes]) -> None:
        if changed := {name for name, _ in certificates.items() ^ self.certificates.items()}:
            self.certificates = certificates
            for writer, certificate in self._accepted.items():
                if self.refusal(certificate):
                    abort(writer)
            for callback in self.on_change:
                callback(changed)

    def _contexts(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        if self._current is None:
            refusal_of = self.refusal

            class Checked(ssl.SSLObject):
                def do_handshake(self) -> None:
                    super().do_handshake()
                    if refusal := refusal_of(self.getpeercert(binary_form=True) or b""):
                        raise ssl.SSLError(ssl.SSL_ERROR_SSL, refusal)

            # A removed host passes the handshake, so that it can be told. Certificates that it has issued do not.
            known = [each.certificate for each in self._known.by_name.values()]
            self._current = self.key.contexts(self._directory, known, self.certificates.values())
            self._current[1].sslobject_class = Checked
        return self._current
