"""Network and MAC address functions and operators return PostgreSQL's results, SQLSTATEs and messages.

Method: every function runs on every pair from a list of addresses. The reference PostgreSQL evaluates all calls in one
query.
"""

from __future__ import annotations

from itertools import product

import psycopg
import pytest

import frontend.sql.functions
from tests.frontend.sql.functions.tables import differences
from tests.oracle import Oracle

ADDRESSES = [
    "0.0.0.0/0", "10.0.0.0/8", "10.1.2.3/8", "10.1.2.3/24", "10.1.2.3", "10.1.2.0/24", "10.1.128.0/17",
    "255.255.255.255", "::", "::/0", "::1", "::5/64", "::2:3", "::ffff:1.2.3.0/120", "1:2:3:4::/64", "1:0:0:1::/64",
    "1:2:3:4:5:6:7:8/112", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
]  # fmt: skip
NETWORKS = [
    "0.0.0.0/0", "10.0.0.0/8", "10.0.0.0/9", "10.0.0.0/16", "10.1.128.0/17", "10.1.2.3/32", "::/0", "::/8", "::/128",
    "::1/128", "ab00::/8", "1:2::/32", "1:2::/40", "1:2:2::/47", "1::/32", "0:1::/32", "1:0:3::/48", "0:0:1::/48",
    "::1:0:0/96", "::ffff:0:0/96", "::ffff:1.2.3.0/120", "::1.2.3.4/128", "1:2:3:4:5:6::/112", "1:2:3:4:5:6:7:8/128",
]  # fmt: skip
MACS = ["08:00:2b:01:02:03", "ff:ff:ff:00:00:00", "00:34:56:ab:cd:ef"]
MACS_8 = ["08:00:2b:ff:fe:01:02:03", "08:00:2b:01:02:03:04:05", "ff:ff:ff:00:00:00:00:00"]
OF_ONE = [
    "host",
    "text",
    "abbrev",
    "family",
    "masklen",
    "network",
    "cidr",
    "broadcast",
    "netmask",
    "hostmask",
    "inetnot",
    "hashinet",
]
OF_TWO = [
    "network_sup", "network_supeq", "network_sub", "network_subeq", "network_overlap", "inet_same_family", "inet_merge",
    "inetand", "inetor", "inetmi", "network_eq", "network_ne", "network_lt", "network_le", "network_gt", "network_ge",
    "network_larger", "network_smaller",
]  # fmt: skip
MOVES = ["0", "1", "-1", "300", "-4294967296", "9223372036854775807", "-9223372036854775808"]


frontend.sql.functions.load()


@pytest.mark.long
def test_functions(oracle: Oracle) -> None:
    cases: dict[str, list[tuple[str, ...]]] = {
        f"{name}(inet)": [(address,) for address in ADDRESSES] for name in OF_ONE
    }
    cases |= {f"{name}(inet,inet)": list(product(ADDRESSES, repeat=2)) for name in OF_TWO}
    cases |= {"abbrev(cidr)": [(network,) for network in NETWORKS]}
    cases |= {
        f"{name}(inet,int8)": list(product(ADDRESSES, MOVES)) for name in ("inetpl", "inetmi_int8", "hashinetextended")
    }
    # PostgreSQL negates the offset first, and the smallest bigint overflows to itself.
    cases["inetmi_int8(inet,int8)"] = [row for row in cases["inetmi_int8(inet,int8)"] if row[1] != MOVES[-1]]
    lengths = ["-2", "-1", "0", "7", "32", "33", "128", "129"]
    cases |= {
        f"set_masklen({kind},int4)": list(product(values, lengths))
        for kind, values in (("inet", ADDRESSES), ("cidr", NETWORKS))
    }
    for kind, values in (("macaddr", MACS), ("macaddr8", MACS_8)):
        cases |= {f"{name}({kind})": [(value,) for value in values] for name in ("trunc", f"{kind}_not", f"hash{kind}")}
        pairs = list(product(values, repeat=2))
        cases |= {
            f"{kind}_{name}({kind},{kind})": pairs for name in ("and", "or", "eq", "ne", "lt", "le", "gt", "ge", "cmp")
        }
    cases |= {"macaddr8(macaddr)": [(value,) for value in MACS]}
    cases |= {f"{name}(macaddr8)": [(value,) for value in MACS_8] for name in ("macaddr", "macaddr8_set7bit")}
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        report = differences(connection, cases)
    assert not report, report
