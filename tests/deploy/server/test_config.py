"""Settings are loaded from the file, then the environment, then flags. Errors name the setting and its source."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from deploy.server.config import FLEET_SETTINGS, Config, ConfigError, load
from tests.member import load_member


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "boreal.toml"


def test_defaults_are_those_of_the_architecture() -> None:
    config = load(None, {}, {})
    assert config.node.data_directory == "./boreal-data"
    assert (config.ports.pg_host, config.ports.pg_port) == ("127.0.0.1", 5433)
    assert (config.ports.http_host, config.ports.http_port) == ("127.0.0.1", 8433)
    assert config.access.authentication == "trust-loopback"
    assert set(config.node.roles) == {"journal", "storage", "frontend"}


def test_later_sources_win(file: Path) -> None:
    file.write_text('pg_port = 1111\nhttp_port = 1112\nlog_level = "error"\nretention_hours = 1\n')
    environment = {"BOREAL_HTTP_PORT": "2222", "BOREAL_LOG_LEVEL": "debug", "PATH": "/bin", "BOREALIS": "x"}
    config = load(file, environment, {"log_level": "warning", "pg_host": None})
    assert (config.ports.pg_port, config.ports.http_port, config.logging.log_level) == (1111, 2222, "warning")
    assert (config.retention.retention_hours, config.ports.pg_host) == (1.0, "127.0.0.1")


def test_environment_values_are_text() -> None:
    environment = {
        "BOREAL_HTTP_ALLOWED_HOSTS": "a, b,c",
        "BOREAL_RETENTION_HOURS": "0.5",
        "BOREAL_CACHE_BYTES": "1048576",
        "BOREAL_PG_SOCKET_DIRECTORY": "/tmp",
    }
    config = load(None, environment, {})
    assert config.ports.http_allowed_hosts == ("a", "b", "c")
    assert (config.retention.retention_hours, config.limits.cache_bytes, config.ports.pg_socket_directory) == (
        0.5,
        1 << 20,
        "/tmp",
    )


WRONG_VALUES: dict[str, object] = {
    # Every setting is tried with a value of another type, unless it has a more telling one below.
    **{name: 7 if isinstance(default, str | tuple) else "perhaps" for name, default in Config().by_name().items()},
    "node_id": "x",
    "profile": "mysql",
    "commit_failure_share": 1.5,
    "roles": ["cook"],
    "processes": 0,
    "without_tables": "yes",
    "range_bytes_max": 1,
    "range_replicas": 0,
    "range_load_max": 0,
    "range_cooldown_seconds": 0,
    "replica_lost_seconds": 0,
    "storage_timeout_seconds": 0,
    "pg_port": 65536,
    "check_plans": "often",
    "http_port": -1,
    "authentication": "none",
    "source_vpcs": ["vpc-1=office"],
    "organizations": ["o-1=12"],
    "webhook_destinations_allowed": ["https://example.com/"],
    "cluster_arn": "arn:aws:dsql:us-east-1:1:cluster/a",
    "endpoint": "host:5432",
    "endpoint_domain": "",
    "retention_hours": -1,
    "journal_retention_hours": -1,
    "disk_reserve_bytes": -2,
    "journal_bytes_max": -1,
    "slot_bytes_max": -1,
    "conflict_window_seconds": 0,
    "transaction_bytes_max": 0,
    "temporary_bytes_max": 0,
    "transaction_memory_bytes": 0,
    "memory_bytes": -1,
    "connections_max": 0,
    "superuser_reserved_connections": -1,
    "authentication_seconds": 0,
    "cache_bytes": "much",
    "analytics_bytes_max": -1,
    "vector_index_bytes_max": -1,
    "forked_workers_max": -1,
    "forked_worker_bytes_max": 0,
    "slice_ms_max": -1,
    "optimizations_off": ["hash_join"],
    "drain_seconds": -0.1,
    "log_level": "loud",
    "log_format": "xml",
    "busy_poll_us": 10_001,
    "node_name": "not a name",
    "generation": 0,
    "members": [{"name": "a", "host": "127.0.0.1"}],
    "archive_keep_days": -1,
    "kms_check_seconds": 0,
    "kms_grace_seconds": -1,
    "peer_port": -1,
    "peer_tls": "perhaps",
    "heartbeat_ms": 1,
    "election_ms": 1,
    "join_seconds": -1,
    "journal_segment_bytes": 1000,
    "http_allowed_hosts": ["db.example.com:8433"],
    "http_allowed_origins": ["https://app.example.com/"],
    "http_sql_request_bytes_max": 0,
    "http_sql_result_bytes_max": 0,
    "http_sql_rows_max": 0,
    "http_sql_seconds_max": 0,
}


def test_every_setting_has_a_wrong_value() -> None:
    assert set(WRONG_VALUES) == set(Config().by_name())


@pytest.mark.parametrize("key", WRONG_VALUES)
def test_wrong_value_in_the_file(key: str, file: Path) -> None:
    value = WRONG_VALUES[key]
    text = '[{name = "a", host = "127.0.0.1"}]' if key == "members" else msgspec.json.encode(value).decode()
    file.write_text(f"{key} = {text}\n")
    with pytest.raises(ConfigError) as raised:
        load(file, {}, {})
    assert str(file) in str(raised.value)
    assert key in str(raised.value)


@pytest.mark.parametrize("key", [key for key, value in WRONG_VALUES.items() if value != 7])
def test_wrong_value_in_the_environment(key: str) -> None:
    value = WRONG_VALUES[key]
    if key == "members":
        text = "a=127.0.0.1"
    else:
        text = ",".join(value) if isinstance(value, list) else str(value)
    with pytest.raises(ConfigError) as raised:
        load(None, {f"BOREAL_{key.upper()}": text}, {})
    assert f"BOREAL_{key.upper()}" in str(raised.value)


def test_wrong_flag() -> None:
    with pytest.raises(ConfigError, match=r"command line.*pg_port"):
        load(None, {}, {"pg_port": 70000})


def test_unknown_keys(file: Path) -> None:
    file.write_text("pg_prot = 1\n")
    with pytest.raises(ConfigError, match="pg_prot"):
        load(file, {}, {})
    with pytest.raises(ConfigError, match=r"BOREAL_PG_PROT.*pg_prot"):
        load(None, {"BOREAL_PG_PROT": "1"}, {})


def test_unreadable_file(file: Path) -> None:
    with pytest.raises(ConfigError, match=r"boreal\.toml"):
        load(file, {}, {})
    file.write_text("pg_port = = 1\n")
    with pytest.raises(ConfigError, match=r"boreal\.toml.*line 1"):
        load(file, {}, {})
    file.write_bytes(b"\xff\xfe")
    with pytest.raises(ConfigError, match=r"boreal\.toml"):
        load(file, {}, {})


def test_settings_that_go_together() -> None:
    with pytest.raises(ConfigError, match="tls_certificate_file and tls_key_file"):
        load(None, {}, {"tls_key_file": "key.pem"})
    with pytest.raises(ConfigError, match="roles"):
        load(None, {"BOREAL_ROLES": "storage"}, {})
    for hours in (24, 0):
        with pytest.raises(ConfigError, match=f"journal_retention_hours 12 is less than retention_hours {hours}"):
            load(None, {}, {"journal_retention_hours": 12, "retention_hours": hours})
    assert load(None, {}, {"journal_retention_hours": 24}).retention.journal_retention_hours == 24


# ── Cluster members ──

THREE = "a=10.0.0.1:7433, b=10.0.0.2:7433, w=[fd00::3]:7433/witness"
TLS = {"BOREAL_PEER_CA_FILE": "ca", "BOREAL_PEER_CERTIFICATE_FILE": "certificate", "BOREAL_PEER_KEY_FILE": "key"}
MEMBER = {"BOREAL_MEMBERS": THREE, "BOREAL_NODE_NAME": "b", "BOREAL_NODE_ID": "2", **TLS}


def test_a_member_of_three() -> None:
    config = load_member(None, MEMBER, {})
    assert [(each.name, each.host, each.port, each.witness) for each in config.node.members] == [
        ("a", "10.0.0.1", 7433, False),
        ("b", "10.0.0.2", 7433, False),
        ("w", "fd00::3", 7433, True),
    ]
    assert config.node.peer_address == ("10.0.0.2", 7433)
    assert [peer.name for peer in config.node.peers] == ["a", "w"]
    assert not config.node.joins
    assert not config.node.is_witness


def test_members_in_a_file(file: Path) -> None:
    member = '[[members]]\nname = "a"\nhost = "127.0.0.1"\nport = 7433\n'
    file.write_text(f'node_name = "a"\npeer_tls = "off"\npeer_host = "127.0.0.1"\npeer_port = 1\n{member}')
    config = load_member(file, {}, {})
    assert config.node.peer_address == ("127.0.0.1", 1)
    file.write_text(f'node_name = "a"\n{member}witnes = true\n')
    with pytest.raises(ConfigError, match=r"boreal\.toml.*witnes"):
        load_member(file, {}, {})


def test_a_node_that_joins() -> None:
    joining = {**MEMBER, "BOREAL_NODE_NAME": "c", "BOREAL_NODE_ID": "4", "BOREAL_ROLES": "storage,frontend"}
    config = load_member(None, {**joining, "BOREAL_PEER_HOST": "10.0.0.4", "BOREAL_PEER_PORT": "7433"}, {})
    assert config.node.joins
    assert config.node.peer_address == ("10.0.0.4", 7433)
    assert len(config.node.peers) == 3


@pytest.mark.parametrize("key", sorted(FLEET_SETTINGS))
def test_a_setting_of_clusters_is_refused_with_the_way_into_a_fleet(key: str, file: Path) -> None:
    file.write_text(f"{key} = 1\n")
    for sources in ((file, {}, {}), (None, {f"BOREAL_{key.upper()}": "1"}, {}), (None, {}, {key: 1})):
        with pytest.raises(ConfigError, match=f"{key} is for clusters of several nodes") as raised:
            load(*sources)
        assert "upgrades.md#moving-a-hand-made-cluster-into-a-fleet" in raised.value.next_step


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("election_ms", "300"),
        ("cache_bytes", "1"),
        ("cache_bytes", str(2**63 - 1)),
        ("retention_hours", "inf"),
        ("journal_retention_hours", "1e300"),
        ("http_host", "a..b"),
        ("pg_host", "a" * 300),
    ],
)
def test_values_that_would_crash_a_single_node(key: str, value: str) -> None:
    with pytest.raises(ConfigError, match=f"(?i){key}"):
        load(None, {f"BOREAL_{key.upper()}": value}, {})


def test_a_removed_optimization_can_still_be_turned_off() -> None:
    assert load(None, {"BOREAL_OPTIMIZATIONS_OFF": "row_claims"}, {}).execution.optimizations_off == ("row_claims",)
