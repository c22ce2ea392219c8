"""An attacker who has seen a signed request must not be able to change what it does.

Method: botocore signs a request. The test changes only what the signature does not cover, and sends it to a service.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.deploy.control.service.aws import Service
from tests.deploy.control.service.test_aws_services import cluster, ended, template

pytestmark = [pytest.mark.xdist_group("signatures"), pytest.mark.long]
Headers = Sequence[tuple[str, str]]
LOOKUP = "X-Amz-Target", "CloudTrail_20131101.LookupEvents"


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("signatures")) as running:
        yield running


def sign(service: Service, name: str, method: str, path: str, body: str = "", headers: Headers = ()) -> Headers:
    request = AWSRequest(method, service.addresses.api_url + path, dict(headers), body.encode())
    SigV4Auth(Credentials(service.key.id, service.key.secret), name, service.addresses.region).add_auth(request)
    return list(request.headers.items())


def send(service: Service, method: str, path: str, body: str, headers: Headers) -> tuple[int, str]:
    with closing(HTTPConnection(urlsplit(service.addresses.api_url).netloc)) as connection:
        connection.putrequest(method, path)
        for name, value in (*headers, ("Content-Length", str(len(body)))):
            connection.putheader(name, value)
        connection.endheaders(body.encode())
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_a_header_does_not_turn_a_description_into_a_deletion(service: Service) -> None:
    stacks, form = service.client(service_name="cloudformation"), "Action=DescribeStacks&StackName=prod"
    stacks.create_stack(StackName="prod", TemplateBody=template(Shop=cluster()))
    ended(stacks, "prod", "CREATE_COMPLETE")
    target = [("X-Amz-Target", "DeleteStack")]
    assert send(service, "POST", "/", form, [*sign(service, "cloudformation", "POST", "/", form), *target])[0] == 403

    # The header means nothing in the Query protocol, even if it is signed.
    status, text = send(service, "POST", "/", form, sign(service, "cloudformation", "POST", "/", form, target))
    assert (status, "<DescribeStacksResponse>" in text) == (200, True)
    ended(stacks, "prod", "CREATE_COMPLETE")


@pytest.mark.parametrize("added", ["X-Amz-Target", "x-amz-security-token", "X-AMZ-Date", "X-Amz-Content-Sha256"])
@pytest.mark.parametrize(
    ("name", "method", "path", "body", "headers"),
    [
        ("dsql", "GET", "/cluster", "", []),
        ("backup", "GET", "/backup-jobs/", "", []),
        ("sts", "POST", "/", "Action=GetCallerIdentity", []),
        ("cloudtrail", "POST", "/", "{}", [LOOKUP]),
    ],
)
def test_no_protocol_accepts_an_added_header(
    service: Service, name: str, method: str, path: str, body: str, headers: Headers, added: str
) -> None:
    signed = sign(service, name, method, path, body, headers)
    assert send(service, method, path, body, [*signed, ("X-Amzn-Trace-Id", "from a proxy")])[0] == 200
    for changed in ([(added, "Other"), *signed], [*signed, (added, "Other")]):
        assert send(service, method, path, body, changed)[0] == 403


def test_the_json_protocol_needs_a_signed_operation(service: Service) -> None:
    assert send(service, "POST", "/", "{}", [*sign(service, "cloudtrail", "POST", "/", "{}"), LOOKUP])[0] == 403


def test_the_order_of_a_query_decides_nothing(service: Service) -> None:
    """A signature covers the sorted parameters, so it is valid for both orders."""
    for _ in range(2):
        service.client().create_cluster()
    paths = "/cluster?max-results=1&max-results=2", "/cluster?max-results=2&max-results=1"
    signed = sign(service, "dsql", "GET", paths[0])
    first, second = (json.loads(send(service, "GET", path, "", signed)[1])["clusters"] for path in paths)
    assert first == second
