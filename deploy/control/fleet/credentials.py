"""Serves the operator's requests for access keys, and for the files that a client of the fleet needs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.admission import HostAdmission
from deploy.control.fleet.commands import (
    CLIENT_FILES,
    CREATE_KEY,
    FLEET_KEY,
    LIST_KEYS,
    REVOKE_KEY,
    ClientFiles,
    NewKey,
    OnBehalf,
)
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.rotation import lasting_key
from deploy.control.fleet.state import Host
from deploy.control.service.audit import record_key_action
from deploy.server.certificates import LocalTls
from frontend.wire.auth.access_keys import KEYS_MAX, OPERATOR_ACTION, AccessKey, AccessKeys, new_key

RELOAD_SECONDS_MAX = 10.0
"""How long a host may take to write the CAs of a rotation's new stage."""
_POLL_SECONDS = 0.1


class Credentials:
    """Registers the handlers.

    Args:
        publish: Commits the changes of this host's file of keys, and returns the hosts that do not have them yet.
    """

    def __init__(
        self, context: HostContext, admission: HostAdmission, publish: Callable[[bool], Awaitable[list[str]]]
    ) -> None:
        self._settings = context.settings
        self._state = context.state
        self._control = context.control
        self._links = context.links
        self._admission = admission
        self._publish = publish
        self._keys = AccessKeys(context.settings.access_keys_file)
        context.links.serve(LIST_KEYS, self._list)
        context.links.serve(CREATE_KEY, self._create)
        context.links.serve(REVOKE_KEY, self._revoke)
        context.links.serve(CLIENT_FILES, self._client_files)
        context.links.serve(FLEET_KEY, self._fleet_key)

    async def _list(self, _: bool) -> list[AccessKey]:
        return [replace(each, secret="") for each in self._keys.all()]

    async def _create(self, request: NewKey) -> tuple[AccessKey, list[str]]:
        key = new_key(request.name, request.account, request.actions, None, None, request.trust)

        # The key goes into the state and not into this host's file, so that a rotation that starts meanwhile either
        # ends it or refuses its creator.
        async def work() -> None:
            if request.caller:
                lasting_key(self._state, request.caller)
            if sum(each.revoked_at is None for each in self._state.keys.values()) >= KEYS_MAX:
                raise Unavailable(f"there are already {KEYS_MAX} access keys; revoke one first")
            await self._admission.commit({("key", key.id): key}, request.caller)

        await self._control.transact(work)
        await asyncio.to_thread(record_key_action, self._settings.directory, "CreateAccessKey", key)
        return key, await self._publish(True)

    async def _revoke(self, key_id: str) -> tuple[AccessKey, list[str]]:
        # A key that ends with the present rotation could not create another, so it does not count.
        ending = self._state.rotation.access_keys if self._state.rotation else ()
        if [each.id for each in self._keys.defaults() if each.is_operator and each.id not in ending] == [key_id]:
            create = f"boreal auth access-key create NAME --action {OPERATOR_ACTION}"
            raise Unavailable(f"{key_id} is the last key of an operator; first run `{create}`")

        # The file comes first, so that this host refuses the key even if it has no quorum.
        key = await asyncio.to_thread(AccessKeys(self._keys.path).revoke, key_id)
        await asyncio.to_thread(record_key_action, self._settings.directory, "RevokeAccessKey", key)
        try:
            return key, await self._publish(True)
        except Unavailable as error:
            raise Unavailable(f"only one host has the revocation so far, and passes it on later: {error}") from error

    async def _client_files(self, _: bool) -> ClientFiles:
        files, deadline = LocalTls.of(self._settings.tls_directory), machine.monotonic() + RELOAD_SECONDS_MAX
        while files.ca_file.read_text().count("BEGIN CERTIFICATE") != len(set(self._state.fleet_keys.trusted)):
            if machine.monotonic() > deadline:
                raise Unavailable("the host has not renewed its certificates; its log says why")
            await asyncio.sleep(_POLL_SECONDS)

        hosts = sorted(self._state.hosts.values(), key=lambda each: (each.is_draining, each.region, each.zone))
        return ClientFiles(files.ca_file.read_bytes(), files.bundle_file.read_bytes(), list(map(self._ports, hosts)))

    def _ports(self, host: Host) -> tuple[str, int, int]:
        """Return where commands reach a host. One that is down is taken to have the same API port as this one."""
        presence = self._links.present.get(host.name)
        address, api_port = (presence and presence.api) or (host.address, self._settings.api_port)
        return address, api_port, host.pg_port

    async def _fleet_key(self, request: OnBehalf) -> str:
        await self._control.refresh()
        if request.caller:
            lasting_key(self._state, request.caller)
        return self._state.fleet_keys.text()
