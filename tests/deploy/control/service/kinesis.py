"""moto's STS and Kinesis, behind a front end that checks signatures with botocore and injects failures."""

from __future__ import annotations

import contextlib
import json
import threading
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from werkzeug import Request, Response
from werkzeug.serving import make_server
from werkzeug.test import Client

from tests.deploy.control.service.aws import QUICKLY, Dsql

Described = dict[str, Any]
ACCOUNT = "123456789012"
TARGETS = f"arn:aws:kinesis:*:{ACCOUNT}:stream/{{account}}-*"
ROLES = f"arn:aws:iam::{ACCOUNT}:role/cdc-{{account}}"


def stream_request(cluster: Described, name: str, **target: str) -> Described:
    """Return the parameters of CreateStream, by default with a target and a role that are allowed."""
    region, tenant = cluster["arn"].split(":")[3:5]
    arn = f"arn:aws:kinesis:{region}:{ACCOUNT}:stream/{tenant}-{name}"
    definition = {"kinesis": {"streamArn": arn, "roleArn": ROLES.format(account=tenant), **target}}
    return {
        "clusterIdentifier": cluster["identifier"],
        "targetDefinition": definition,
        "ordering": "UNORDERED",
        "format": "JSON",
    }


def ids(stream: Described) -> Described:
    return {name: stream[name] for name in ("clusterIdentifier", "streamIdentifier")}


def await_status(dsql: Dsql, stream: Described, status: str, error: str | None = None) -> None:
    while True:
        found = dsql.get_stream(**ids(stream))
        if (found["status"], found.get("statusReason", {}).get("error")) == (status, error):
            return
        time.sleep(0.1)


class Aws:
    """The front end.

    Attributes:
        failure: The error with which PutRecords fails, or "".
        accepted_max: PutRecords throttles all records of a request but this many at its end.
        assumed: The parameters of each AssumeRole.
    """

    def __init__(self) -> None:
        from moto.server import create_backend_app

        self.failure, self.accepted_max, self.assumed = "", 500, list[dict[str, str]]()
        self._apps = {name: create_backend_app(name) for name in ("sts", "kinesis")}

    def handle(self, request: Request) -> Response:
        body, operation = request.get_data(), request.headers.get("X-Amz-Target", "")
        if not operation:
            self.assumed.append(dict(parse_qsl(body.decode())))
            return self._forward("sts", request, body)
        if not operation.endswith("PutRecords"):
            return self._forward("kinesis", request, body)
        if failure := self.failure or ("" if _is_signed_by_role(request) else "InvalidSignatureException"):
            return Response(json.dumps({"__type": failure}), 400)
        members = json.loads(body)
        assert len(records := members["Records"]) <= 500
        accepted = records[-self.accepted_max :]
        response = self._forward("kinesis", request, json.dumps(members | {"Records": accepted}).encode())
        if response.status_code != 200:
            return response
        throttled = [{"ErrorCode": "ProvisionedThroughputExceededException"}] * (len(records) - len(accepted))
        return Response(json.dumps({"Records": throttled + json.loads(response.data)["Records"]}))

    def _forward(self, service: str, request: Request, body: bytes) -> Response:
        return Client(self._apps[service]).post("/", data=body, headers=list(request.headers))


def _is_signed_by_role(request: Request) -> bool:
    from moto.sts.models import sts_backends

    given = dict(each.strip(",").split("=") for each in request.headers["Authorization"].split()[1:])
    key_id, _, region, *_ = given["Credential"].split("/")
    role = sts_backends[ACCOUNT]["aws"].get_assumed_role_from_access_key(key_id)
    headers = {name: request.headers[name] for name in given["SignedHeaders"].split(";")}
    copy = AWSRequest("POST", request.url, headers, request.get_data())
    copy.context["timestamp"] = headers["x-amz-date"]
    signer = SigV4Auth(Credentials(key_id, role.secret_access_key), "kinesis", region)
    expected = signer.signature(signer.string_to_sign(copy, signer.canonical_request(copy)), copy)
    return (given["Signature"], headers["x-amz-security-token"]) == (expected, role.session_token)


class Target:
    """A new Kinesis stream with one shard, named after a cluster."""

    def __init__(self, cluster: Described) -> None:
        self.request = stream_request(cluster, cluster["identifier"])
        self.arn = self.request["targetDefinition"]["kinesis"]["streamArn"]
        self._client = boto3.Session().client("kinesis", region_name=self.arn.split(":")[3])
        self._client.create_stream(StreamName=self.arn.partition("/")[2], ShardCount=1)

    def attach(self, dsql: Dsql, **members: object) -> Described:
        stream = dsql.create_stream(**self.request, **members)
        dsql.get_waiter("stream_active").wait(**ids(stream), WaiterConfig=QUICKLY)
        return stream

    def records(self) -> list[Described]:
        start = {
            "StreamName": self.arn.partition("/")[2],
            "ShardId": "shardId-000000000000",
            "ShardIteratorType": "TRIM_HORIZON",
        }
        iterator = self._client.get_shard_iterator(**start)["ShardIterator"]
        return [json.loads(each["Data"]) for each in self._client.get_records(ShardIterator=iterator)["Records"]]

    def await_rows(self, *wanted: int) -> set[int]:
        """Wait for the rows with these values of `id`, and return all values that have arrived."""
        while not (found := {each["after"]["id"] for each in self.records() if each.get("after")}).issuperset(wanted):
            time.sleep(0.2)
        return found


@contextlib.contextmanager
def running_aws() -> Iterator[Aws]:
    """Serve in a thread, and point the environment of this process and of new services at it."""
    aws = Aws()
    with make_server("127.0.0.1", 0, Request.application(aws.handle)) as server, pytest.MonkeyPatch.context() as patch:
        for name in ("STS", "KINESIS"):
            patch.setenv(f"AWS_ENDPOINT_URL_{name}", f"http://127.0.0.1:{server.port}")
        patch.setenv("AWS_ACCESS_KEY_ID", "testing")
        patch.setenv("AWS_SECRET_ACCESS_KEY", "testing")
        patch.setenv("NO_PROXY", "127.0.0.1")
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield aws
        finally:
            server.shutdown()
