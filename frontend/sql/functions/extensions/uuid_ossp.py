"""The uuid-ossp extension (PostgreSQL manual, F.49): UUID versions 1, 3, 4 and 5, and the standard namespaces."""

from __future__ import annotations

import os
import uuid

from frontend.builtin.registry import scalar

_CONSTANTS = {
    "uuid_nil": uuid.UUID(int=0),
    "uuid_ns_dns": uuid.NAMESPACE_DNS,
    "uuid_ns_url": uuid.NAMESPACE_URL,
    "uuid_ns_oid": uuid.NAMESPACE_OID,
    "uuid_ns_x500": uuid.NAMESPACE_X500,
}
_MULTICAST = 1 << 40
"""The multicast bit of a MAC address, which is never set in the address of a real network card."""


for _name, _value in _CONSTANTS.items():
    scalar(f"uuid-ossp.{_name}()")(lambda text=str(_value): text)


@scalar("uuid-ossp.uuid_generate_v1()")
def uuid_generate_v1() -> str:
    return str(uuid.uuid1())


@scalar("uuid-ossp.uuid_generate_v1mc()")
def uuid_generate_v1mc() -> str:
    """Generate a version 1 UUID with a random multicast MAC address instead of the host's."""
    return str(uuid.uuid1(int.from_bytes(os.urandom(6)) | _MULTICAST))


@scalar("uuid-ossp.uuid_generate_v3(uuid,text)")
def uuid_generate_v3(namespace: str, name: str) -> str:
    return str(uuid.uuid3(uuid.UUID(namespace), name))


@scalar("uuid-ossp.uuid_generate_v5(uuid,text)")
def uuid_generate_v5(namespace: str, name: str) -> str:
    return str(uuid.uuid5(uuid.UUID(namespace), name))
