"""The names that the operator has given to hosts.

Inside the fleet a host is only its random `Host.name`, because one that has lost its disk must return as another. Code
puts that ID into its sentences, and `HostLabels.in_text` replaces it where they leave: in the log, the status, the
console and the errors of commands. That also covers the sentences of hosts that run release 0.2.0. The stored copy of
the log keeps the IDs until it is read, so it also has the names that a host has learned later.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable

from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.state import ADMISSIONS, Changes, Host, State
from deploy.control.service.settings import HOST_NAME_FILE_NAME, HOST_NAME_PATTERN, ServiceSettings
from deploy.control.service.tables import Table

NAMES = Table("host name", str)
"""By the ID of a host. A record outlasts its host, of which warnings and old tokens may still speak."""
_ID = re.compile(r"(?<![\w./-])h-[0-9a-f]{10}\b")


class HostLabels:
    """Translates between the IDs of hosts and the operator's names, with this host's copy of the state."""

    def __init__(self, state: State) -> None:
        self._state = state

    def of(self, host_id: str) -> str:
        """Return how a host is shown: by its name, as NAME.ID if another host of the fleet has that, or by its ID."""
        names = self._state.read(NAMES)
        if (name := names.get(host_id)) is None:
            return host_id
        is_shared = any(names.get(other) == name for other in self._state.hosts if other != host_id)
        return f"{name}.{host_id}" if is_shared else name

    def of_all(self, host_ids: Iterable[str]) -> list[str]:
        """Return how each of these hosts is shown."""
        return list(map(self.of, host_ids))

    def by_id(self) -> dict[str, str]:
        """Return how each host of the fleet is shown."""
        return {each: self.of(each) for each in self._state.hosts}

    def in_text(self, text: str) -> str:
        """Replace the IDs of hosts in a text."""
        return _ID.sub(lambda found: self.of(found[0]), text)

    def find(self, wanted: str) -> Host:
        """Return the host of the fleet that an operator means. See `find_id`."""
        return self._state.hosts[self.find_id(wanted, self._state.hosts)]

    def find_id(self, wanted: str, host_ids: Iterable[str]) -> str:
        """Return the one of these hosts with a name, NAME.ID, ID, ADDRESS or ADDRESS:PORT. Raise Unavailable."""
        names, places = self._state.read(NAMES), {each: self._place(each) for each in host_ids}
        found = [each for each in places if wanted in (each, self.of(each))] or [
            each for each, place in places.items() if wanted in (names.get(each), place, place.rpartition(":")[0])
        ]
        if len(found) == 1:
            return found[0]

        if found:
            choices = ", ".join(f"{self.of(each)} at {places[each]}" for each in found)
            raise Unavailable(f"the fleet has {len(found)} hosts that match {wanted}; name one of {choices}")
        raise Unavailable(f"the fleet has no hosts that match {wanted}; it has {', '.join(self.of_all(places))}")

    def _place(self, host_id: str) -> str:
        if (host := self._state.hosts.get(host_id)) is not None:
            return f"{host.address}:{host.port}"
        return self._state.read(ADMISSIONS)[host_id].address

    def changes(self, host_id: str, settings: ServiceSettings) -> Changes:
        """Return the change that gives a host the name in its settings or its directory, if it has another."""
        name = own_name(settings) or None
        return {} if self._state.read(NAMES).get(host_id) == name else {(NAMES.name, host_id): name}


def own_name(settings: ServiceSettings) -> str:
    """Return this host's name, or "". `boreal fleet deploy` writes a file, because release 0.2.0 lacks the setting."""
    if settings.host_name:
        return settings.host_name
    try:
        text = (settings.directory / HOST_NAME_FILE_NAME).read_text("ascii", "replace").strip()
    except FileNotFoundError:
        return ""
    return text if re.match(HOST_NAME_PATTERN, text) else ""  # A bad name must not stop the host's other changes.


class LogNames:
    """Shows the operator's names in a log, once `in_text` has been set to that of the host's `HostLabels`."""

    def __init__(self) -> None:
        self.in_text: Callable[[str], str] = str

    def install(self, handler: logging.Handler) -> None:
        """Apply the names to all that a handler writes, which includes the texts of errors and their tracebacks."""
        handler.setFormatter(_Renaming(handler.formatter or logging.Formatter(), self))


class _Renaming(logging.Formatter):
    def __init__(self, inner: logging.Formatter, names: LogNames) -> None:
        super().__init__()
        self._inner = inner
        self._names = names

    def format(self, record: logging.LogRecord) -> str:
        return self._names.in_text(self._inner.format(record))
