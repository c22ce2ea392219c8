"""The certificate with which a node serves TLS on the PostgreSQL and HTTP ports."""

from __future__ import annotations

from pathlib import Path

from deploy.server.certificates import ensure_local_tls, make_self_signed
from deploy.server.config import Config, ConfigError
from deploy.server.node.context import naming
from frontend.wire.tls import ServerTls, load_server_tls

RENEWAL_CHECK_SECONDS = 86_400.0


def certificate_files(config: Config) -> tuple[str, str]:
    """Return the paths of the certificate and its key, or "" without TLS. Create or renew the node's own ones."""
    if config.local_ca_directory is not None:
        with naming("data_directory", config.node.data_directory):
            local = ensure_local_tls(config.local_ca_directory, [config.endpoint_name])
        return str(local.certificate_file), str(local.key_file)
    if not config.access.tls_certificate_file and config.is_reachable:
        certificate, key = make_self_signed(
            Path(config.node.data_directory), [config.ports.pg_host, config.ports.http_host]
        )
        return str(certificate), str(key)
    return config.access.tls_certificate_file, config.access.tls_key_file


def load_tls(config: Config) -> ServerTls | None:
    """Load the `certificate_files`, or return None without TLS. Raise ConfigError if they are invalid."""
    certificate, key = certificate_files(config)
    if not certificate:
        return None
    try:
        return load_server_tls(certificate, key, config.access.tls_client_ca_file or None)
    except (OSError, ValueError) as error:  # includes ssl.SSLError
        files = f"tls_certificate_file {certificate}, tls_key_file {key}"
        if config.access.tls_client_ca_file:
            files += f", tls_client_ca_file {config.access.tls_client_ca_file}"
        raise ConfigError(f"{files}: {error}") from error
