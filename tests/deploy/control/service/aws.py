"""Runs `boreal serve`, and gives tests AWS's client for it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

import boto3
import msgspec
import psycopg
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from click.testing import CliRunner

from deploy.control.service.client import ServiceClient
from deploy.control.service.settings import ACCESS_KEYS_NAME, ADDRESSES_NAME, Addresses, ServiceSettings
from deploy.control.service.tables import Changes, TableCache
from deploy.server.certificates import LocalTls, ensure_local_tls
from deploy.tools.cli.main import main
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from loadtest.target import foreign_environment

Dsql = Any
QUICKLY = {"Delay": 0.1, "MaxAttempts": 3000}
_SESSION = boto3.Session()


class Service:
    """A service in the folder `service` of a directory. Its log goes to standard error."""

    module = "deploy.cli"

    def __init__(self, directory: Path, *flags: str, stderr: IO[bytes] | None = None, **settings: object) -> None:
        self.directory = directory / "service"
        settings = {"data_directory": self.directory, "pg_port": 0, "api_port": 0, "log_level": "warning", **settings}
        self._process = subprocess.Popen(
            [sys.executable, "-m", self.module, "serve", *flags],
            env=foreign_environment() | {f"BOREAL_{name.upper()}": str(value) for name, value in settings.items()},
            stdout=subprocess.PIPE,
            stderr=stderr,
        )
        self.pid = self._process.pid
        assert self._process.stdout is not None
        assert b"ready" in self._process.stdout.readline()
        self.addresses = msgspec.json.decode((self.directory / ADDRESSES_NAME).read_bytes(), type=Addresses)
        self.keys = AccessKeys(self.directory / ACCESS_KEYS_NAME)
        self.key = self.keys.all()[0]

    def __enter__(self) -> Service:
        return self

    def __exit__(self, *_: object) -> None:
        with self._process:
            self._process.terminate()

    def kill(self) -> None:
        os.kill(self._process.pid, signal.SIGKILL)

    def new_key(self, **attributes: Any) -> AccessKey:
        return self.keys.create("tester", **attributes)

    def client(self, key: AccessKey | None = None, *, parameter_validation: bool = True, **options: Any) -> Dsql:
        """Return a client that does not retry, for `key` or else the service's first key."""
        key = key or self.key
        return _SESSION.client(
            options.pop("service_name", "dsql"),
            aws_access_key_id=key.id,
            aws_secret_access_key=key.secret,
            config=Config(retries={"total_max_attempts": 1}, parameter_validation=parameter_validation, proxies={}),
            **{"endpoint_url": self.addresses.api_url, "region_name": self.addresses.region, **options},
        )

    def call(self, operation: str, key: AccessKey | None = None, **members: object) -> dict[str, Any]:
        """Call an operation that AWS's client lacks."""
        key = key or self.key
        return ServiceClient(self.addresses, key.id, key.secret).call(operation, **members)

    def connect(
        self, cluster: dict[str, Any], token: str = "", database: str = "postgres"
    ) -> psycopg.Connection[tuple[Any, ...]]:
        """Connect as admin to a cluster that the API has described, by default with a token of the first key."""
        return psycopg.connect(
            host=cluster["endpoint"],
            hostaddr=self.addresses.pg_address,
            port=self.addresses.pg_port,
            user="admin",
            dbname=database,
            password=token or self.client().generate_db_connect_admin_auth_token(cluster["endpoint"]),
            sslmode="verify-full",
            sslrootcert=self.addresses.ca_file,
            autocommit=True,
        )


def cluster_command(data: Path, *words: str, status: int = 0) -> str:
    """Run `boreal cluster`, and return its standard output, or all output if it is expected to fail."""
    result = CliRunner().invoke(main, ["cluster", *words, "--data", str(data)], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return (result.output if status else result.stdout).strip()


def fetch(url: str, statement: str, **options: Any) -> list[tuple[Any, ...]]:
    """Run a statement. Retry while the cluster has no leader, as happens on a busy machine."""
    while True:
        with (
            contextlib.suppress(psycopg.errors.CannotConnectNow, psycopg.errors.SerializationFailure),
            psycopg.connect(url, autocommit=True, **options) as connection,
        ):
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []
        time.sleep(0.2)


def denying(action: str) -> str:
    return json.dumps({"Statement": {"Effect": "Deny", "Principal": "*", "Action": f"dsql:{action}", "Resource": "*"}})


def refused(code: str, text: str, call: Callable[..., object], **parameters: object) -> dict[str, Any]:
    """Check that a call fails with this error, and with the status and required members of the model's error."""
    with pytest.raises(ClientError) as caught:
        call(**parameters)
    response = caught.value.response
    assert (response["Error"]["Code"], text in response["Error"]["Message"]) == (code, True), response
    for shape in call.__self__.meta.service_model.error_shapes:
        if shape.name == code:
            assert set(shape.required_members) <= set(response)
            assert response["ResponseMetadata"]["HTTPStatusCode"] == shape.metadata["error"]["httpStatusCode"]
    return response


class MemoryTables(TableCache):
    """The `Tables` of a test that runs one part of the service in its own process."""

    async def refresh(self) -> None:
        pass

    async def change(self, decide: Callable[[], Changes]) -> None:
        await asyncio.sleep(0)
        for key, record in decide().items():
            self.put(*key, "" if record is None else msgspec.json.encode(record).decode())


def certificates_of(settings: ServiceSettings) -> LocalTls:
    """Create the certificates that the clusters of a service need."""
    return ensure_local_tls(settings.tls_directory, [f"*.{settings.zone}"])
