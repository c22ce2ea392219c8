"""Replaces a lost system cluster (`boreal fleet recover`)."""

from __future__ import annotations

import contextlib

from deploy.control.fleet.control import Control
from deploy.control.fleet.identity import check_host_key, found, read_host
from deploy.control.fleet.links import Links, Presence, Unavailable, known_addresses, shared_settings
from deploy.control.fleet.state import State
from deploy.control.fleet.tasks import Tasks
from deploy.control.fleet.trust import Trust
from deploy.control.service.accounts import Accounts
from deploy.control.service.settings import ServiceSettings
from deploy.server.config import ConfigError


async def recover(settings: ServiceSettings) -> None:
    """Found a system cluster from the newest copy of the state that any host has. The service must be stopped.

    Raises:
        ConfigError: The system cluster still works, or no copy can be trusted to be recent.
    """
    own, key, tasks = read_host(settings.directory), settings.read_fleet_key(), Tasks()
    async with contextlib.AsyncExitStack() as closing:
        state = closing.enter_context(contextlib.closing(State(settings.directory, key)))
        presence = Presence(
            own.name, (own.address, own.port), shared_settings(settings), state.version, is_stopping=True
        )
        check_host_key(settings.directory, own.name, state)
        trust = Trust(settings.directory, state)
        links = Links(presence, trust.contexts, tasks)
        closing.push_async_callback(tasks.close)
        closing.push_async_callback(links.endpoint.close)
        control = Control(state, links, tasks, settings.directory, Accounts(settings, state.clusters))
        control.on_rows.append(lambda _: trust.update())
        control.on_rows.append(lambda _: links.connect_to(known_addresses(settings, state)))
        tasks.start()
        links.connect_to(known_addresses(settings, state))
        with contextlib.suppress(Unavailable):  # meanwhile, the copy catches up with the hosts that answer
            await control.refresh()
            raise _refusal("the system cluster works, so there is nothing to recover", "Start this host's service.")
        if len(links.present) < 2 or not 0 < max(each.version for each in links.present.values()) <= state.version:
            raise _refusal(
                "no other host has confirmed that this host's copy of the fleet's state is the newest",
                "Start all remaining hosts, and try again. If there is none, use `boreal fleet restore`.",
            )
    await found(settings)


def _refusal(message: str, next_step: str) -> ConfigError:
    refusal = ConfigError(message)
    refusal.next_step = next_step
    return refusal
