"""The certificates with which the service itself ends TLS. No cluster's process gets the key of the operator's."""

from __future__ import annotations

import ssl
from pathlib import Path

from deploy.control.service.settings import ServiceSettings
from deploy.server.certificates import LocalTls, expiry_time, host_names
from deploy.server.config import ConfigError
from frontend.wire.tls import ServerTls, load_server_tls


class ServerCertificates:
    """The local CA's certificate and the operator's. The constructor reads them, and raises BorealError or OSError.

    Attributes:
        local: The first of these. Its context switches to the second for a client that asks for one of its names.
        expiry_times: Unix times, by setting or by the name of a local file.
    """

    def __init__(self, settings: ServiceSettings, files: LocalTls) -> None:
        self.local = load_server_tls(files.certificate_file, files.key_file)
        self.expiry_times = {each.name: expiry_time(each) for each in (files.ca_file, files.certificate_file)}
        self._by_name: dict[str, ServerTls] = {}
        certificate, key = settings.tls_certificate_file, settings.tls_key_file
        if certificate or key:
            try:
                own = load_server_tls(certificate, key or certificate)
                self.expiry_times["tls_certificate_file"] = expiry_time(Path(certificate))
            except (OSError, ValueError) as error:  # includes ssl.SSLError
                raise ConfigError(f"tls_certificate_file {certificate}, tls_key_file {key}: {error}") from error
            # Local commands connect to localhost, and trust only the local CA.
            self._by_name = dict.fromkeys({"", *host_names(Path(certificate))} - {"localhost"}, own)
            self.local.context.sni_callback = self._switch

    def for_name(self, name: str) -> ServerTls:
        """Return the certificate for a lower-case TLS server name, which is "" if the client has sent none."""
        return self._by_name.get(name) or self._by_name.get(f"*.{name.partition('.')[2]}", self.local)

    def _switch(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: ssl.SSLContext) -> None:
        if name:
            connection.context = self.for_name(name.lower()).context
