"""A real S3 server for tests: SeaweedFS in a temporary directory, with one bucket."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from sysconfig import get_path

import obstore
from obstore.store import S3Store

from loadtest.target import foreign_environment, free_port

READY_SECONDS_MAX = 100.0
NAME = "backups"
KEY = "operator"
SECRET = "the secret of the operator"


@contextmanager
def bucket(address: str = "127.0.0.1", volume_megabytes: int = 128) -> Iterator[dict[str, str]]:
    """Run the server on the local `address`, and yield the environment variables for access to s3://backups.

    The bucket has room for seven volumes.
    """
    ports = {name: free_port() for name in ("master", "volume", "filer", "s3")}
    ports |= {f"{name}.grpc": free_port() for name in ("master", "volume", "filer", "s3")}
    with tempfile.TemporaryDirectory(prefix="boreal-bucket-") as directory:
        credentials = [{"accessKey": KEY, "secretKey": SECRET}]
        who = {"identities": [{"name": KEY, "credentials": credentials, "actions": ["Admin", "Read", "List", "Write"]}]}
        (Path(directory) / "s3.json").write_text(json.dumps(who))
        with (Path(directory) / "log").open("wb") as log:
            process = subprocess.Popen(
                [
                    f"{get_path('scripts')}/weed",
                    "server",
                    f"-dir={directory}",
                    f"-ip={address}",
                    f"-ip.bind={address}",
                    "-s3",
                ]
                + [
                    f"-s3.config={directory}/s3.json",
                    "-s3.port.iceberg=0",
                    "-s3.port.lance=0",
                    f"-master.volumeSizeLimitMB={volume_megabytes}",
                ]
                + [
                    f"-{name.replace('.grpc', '')}.port{'.grpc' if '.grpc' in name else ''}={port}"
                    for name, port in ports.items()
                ],
                stdout=log,
                stderr=log,
                env=foreign_environment(),
            )
        environment = {
            "AWS_ENDPOINT_URL": f"http://{address}:{ports['s3']}",
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": "us-east-1",
        }
        try:
            deadline = time.monotonic() + READY_SECONDS_MAX
            while not _takes_objects(environment):
                if time.monotonic() > deadline or process.poll() is not None:
                    raise RuntimeError((Path(directory) / "log").read_text()[-3000:])
                time.sleep(0.2)
            yield environment
        finally:
            process.kill()
            process.wait(30)


def _takes_objects(environment: dict[str, str]) -> bool:
    """Check whether the server accepts an object. The first object also creates the bucket."""
    store = S3Store(
        NAME,
        endpoint=environment["AWS_ENDPOINT_URL"],
        access_key_id=KEY,
        secret_access_key=SECRET,
        region=environment["AWS_REGION"],
        client_options={"allow_http": True},
        retry_config={"max_retries": 0},
    )
    try:
        obstore.put(store, "ready", b"")
    except obstore.exceptions.BaseError:
        return False
    return True


if __name__ == "__main__":  # for use in another network namespace: print the variables, serve until stdin closes
    with bucket(sys.argv[1]) as variables:
        print(json.dumps(variables), flush=True)
        sys.stdin.read()
