"""What the parts of a host share. `FleetHost` creates it, and passes it to each of them."""

from __future__ import annotations

from dataclasses import dataclass

from deploy.control.fleet.control import Control
from deploy.control.fleet.host_labels import HostLabels
from deploy.control.fleet.links import Links
from deploy.control.fleet.loads import Loads
from deploy.control.fleet.routes import Routes
from deploy.control.fleet.state import State
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.clusters import ClusterStore
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Supervisor


@dataclass(frozen=True)
class HostContext:
    """The parts of a host on which all others build.

    A part's constructor only registers its requests, callbacks and periodic steps. Nothing runs before
    `FleetHost.start`, so no part can see another that is incomplete.

    Attributes:
        state, control: This host's copy of the control state, and the means to refresh and change that.
        links, routes: The connections to the other hosts with their presences, and the state of the network to each.
        loads: The reports of all hosts' nodes.
        store, supervisor: The records and the processes of the nodes on this host.
    """

    settings: ServiceSettings
    state: State
    control: Control
    links: Links
    routes: Routes
    loads: Loads
    tasks: Tasks
    store: ClusterStore
    supervisor: Supervisor

    @property
    def names(self) -> HostLabels:
        """Return the operator's names of the hosts."""
        return HostLabels(self.state)
