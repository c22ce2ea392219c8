"""The `dsql` API of `boreal serve` behaves as botocore's model says, and refuses by name what it does not support.

Method: unmodified boto3 calls a real service. Expected values come from the model. Each test that lists clusters uses
an account of its own.
"""

from __future__ import annotations

import asyncio
import http.client
import inspect
import json
import re
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec
import psycopg
import pytest
from botocore import xform_name
from botocore.exceptions import ClientError
from botocore.model import Shape
from click.testing import CliRunner

from deploy.control.service.model import ALL_OPERATIONS, BILL_OPERATIONS, OPERATIONS, UNSUPPORTED_MEMBERS, ByArn, ById
from deploy.control.service.settings import ServiceSettings
from deploy.tools.cli import reference
from deploy.tools.cli.main import main
from frontend.wire.auth.access_keys import ACTIONS
from frontend.wire.auth.sigv4 import sign_request
from tests.deploy.control.fleet.fleets import until
from tests.deploy.control.fleet.one_host import one_host
from tests.deploy.control.service.aws import QUICKLY, Dsql, Service, refused
from tests.deploy.control.service.kinesis import stream_request

pytestmark = pytest.mark.xdist_group("service-api")

MISSING = "a" * 26


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("api")) as running:
        yield running


@pytest.fixture(scope="module")
def dsql(service: Service) -> Dsql:
    return service.client()


def policy(effect: str, principal: str, action: str, **more: object) -> str:
    statement = {"Effect": effect, "Principal": {"AWS": principal}, "Action": action, "Resource": "*", **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def audit_entries(service: Service) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (service.directory / "audit.log").read_text().splitlines()]


def test_a_cluster_from_creation_to_deletion(service: Service, dsql: Dsql) -> None:
    created = dsql.create_cluster(tags={"team": "a b+c"})
    identifier = created["identifier"]
    assert re.fullmatch(dsql.meta.service_model.shape_for("ClusterArn").metadata["pattern"], created["arn"])
    dsql.get_waiter("cluster_active").wait(identifier=identifier, WaiterConfig=QUICKLY)
    cluster = dsql.get_cluster(identifier=identifier)
    assert (cluster["tags"], cluster["deletionProtectionEnabled"]) == ({"team": "a b+c"}, True)
    with service.connect(cluster) as connection:
        connection.execute("CREATE TABLE t (i int PRIMARY KEY)")
        error = refused("ValidationException", "deletion protection", dsql.delete_cluster, identifier=identifier)
        assert error["reason"] == "deletionProtectionEnabled"
        dsql.update_cluster(identifier=identifier, deletionProtectionEnabled=False)
        assert dsql.delete_cluster(identifier=identifier)["status"] == "DELETING"
        dsql.get_waiter("cluster_not_exists").wait(identifier=identifier, WaiterConfig=QUICKLY)
        until(lambda: not list(service.directory.glob(f"clusters/{identifier}*")))
        with pytest.raises(psycopg.OperationalError):
            connection.execute("TABLE t")
    error = refused("ResourceNotFoundException", identifier, dsql.get_cluster, identifier=identifier)
    assert (error["resourceId"], error["resourceType"]) == (identifier, "cluster")


def test_pages_skip_nothing_and_hold_only_the_own_account(service: Service, dsql: Dsql) -> None:
    dsql.create_cluster()
    own = service.client(service.new_key(account="111111111111"))
    created = {own.create_cluster(deletionProtectionEnabled=False)["identifier"] for _ in range(5)}
    pages = []
    for page in own.get_paginator("list_clusters").paginate(PaginationConfig={"PageSize": 2}):
        pages.append([each["identifier"] for each in page["clusters"]])
        own.delete_cluster(identifier=pages[-1][-1])
    assert [len(page) for page in pages] == [2, 2, 1]
    assert {identifier for page in pages for identifier in page} == created


def example(shape: Shape) -> object:
    """Return a value of a shape's type. Its contents do not matter, because the member is refused."""
    if shape.type_name == "structure":
        return {name: example(member) for name, member in list(shape.members.items())[:1]}
    if shape.type_name == "list":
        return [example(shape.member)]
    return {"string": "x", "boolean": True}[shape.type_name]


def assert_same_members(shape: Shape, kind: msgspec.inspect.Type, path: str) -> None:
    """Check that a request class has the members, the limits and no requirements beyond those of the model."""
    if isinstance(kind, msgspec.inspect.UnionType):
        kind = kind.types[0]
    for limit, names in (("min", ("min_length", "ge")), ("max", ("max_length", "le"))):
        own = [value for name in names if (value := getattr(kind, name, None)) is not None]
        if shape.metadata.get(limit) and (own or limit == "max"):  # a pattern may stand in for a minimum length
            assert own == [shape.metadata[limit]], path
    if shape.type_name == "map":
        assert_same_members(shape.key, kind.key_type, path)
        assert_same_members(shape.value, kind.value_type, path)
    elif shape.type_name == "structure":
        fields = {field.encode_name: field for field in kind.fields}
        assert set(fields) == set(shape.members) - set(UNSUPPORTED_MEMBERS), path
        for name, field in fields.items():
            assert_same_members(shape.members[name], field.type, f"{path}.{name}")


def test_every_operation_and_member_is_implemented_or_refused_by_name(service: Service, dsql: Dsql) -> None:
    model, unchecked = dsql.meta.service_model, service.client(parameter_validation=False)
    identifier = dsql.create_cluster()["identifier"]
    reference = (Path(__file__).parents[4] / "docs/reference/api.md").read_text()
    assert set(model.operation_names) == set(OPERATIONS)
    seen = set()
    for name, (method, path, request) in OPERATIONS.items():
        operation, call = model.operation_model(name), getattr(unchecked, xform_name(name))
        members = operation.input_shape.members
        assert (operation.http["method"], operation.http["requestUri"]) == (method, path)
        assert f"`{name}`" in reference
        in_path = dict.fromkeys(re.findall(r"\{(\w+)\}", path), identifier)
        assert_same_members(operation.input_shape, msgspec.inspect.type_info(request), name)
        for member in members.keys() & UNSUPPORTED_MEMBERS.keys():
            given = {member: example(members[member])}
            refused("ValidationException", f"{member} is not supported", call, **in_path, **given)
            assert f"`{member}`" in reference
            seen.add(member)
    assert seen == set(UNSUPPORTED_MEMBERS)
    dsql.update_cluster(identifier=identifier, kmsEncryptionKey="AWS_OWNED_KMS_KEY", metricGroups=[])
    dsql.get_cluster(identifier=identifier, includeDeleted=False)
    name = dsql.get_vpc_endpoint_service_name(identifier=identifier)["serviceName"]
    assert re.fullmatch(model.shape_for("ServiceName").metadata["pattern"], name)


def test_tags(service: Service, dsql: Dsql) -> None:
    arn = dsql.create_cluster()["arn"]
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda n: dsql.tag_resource(resourceArn=arn, tags={f"k +/{n}": str(n)}), range(24)))
    dsql.untag_resource(resourceArn=arn, tagKeys=["k +/0", "k +/1", "absent"])
    assert dsql.list_tags_for_resource(resourceArn=arn)["tags"] == {f"k +/{n}": str(n) for n in range(2, 24)}
    dsql.tag_resource(resourceArn=arn, tags={str(n): "" for n in range(178)})
    refused("ServiceQuotaExceededException", "200 tags", dsql.tag_resource, resourceArn=arn, tags={"one more": ""})
    for tags in ({"aws:x": ""}, {"k": "v" * 257}, {"k\n": ""}):
        refused("ValidationException", "tag", dsql.tag_resource, resourceArn=arn, tags=tags)
    other_account = arn.replace("000000000000", "999999999999")
    refused("ResourceNotFoundException", "does not exist", dsql.list_tags_for_resource, resourceArn=other_account)


def test_policy_versions_and_the_lockout_check(dsql: Dsql) -> None:
    on = {"identifier": dsql.create_cluster()["identifier"]}
    harmless, lockout = policy("Deny", "*", "dsql:DbConnect"), policy("Deny", "*", "dsql:*")
    refused("ResourceNotFoundException", "no policy", dsql.get_cluster_policy, **on)
    first = dsql.put_cluster_policy(**on, policy=harmless)["policyVersion"]
    assert dsql.get_cluster_policy(**on)["policy"] == harmless

    def replace(_: int) -> bool:
        try:
            return bool(dsql.put_cluster_policy(**on, policy=harmless, expectedPolicyVersion=first))
        except dsql.exceptions.ConflictException:
            return False

    with ThreadPoolExecutor(6) as threads:
        assert sum(threads.map(replace, range(6))) == 1
    refused("ConflictException", "version", dsql.delete_cluster_policy, **on, expectedPolicyVersion=first)
    second = dsql.get_cluster_policy(**on)["policyVersion"]
    for _ in range(2):  # the second call is a retry
        assert (
            dsql.delete_cluster_policy(**on, expectedPolicyVersion=second, clientToken="t")["policyVersion"] == second
        )
    assert dsql.put_cluster_policy(**on, policy=harmless)["policyVersion"] not in (first, second)
    unsupported = policy("Deny", "*", "dsql:DbConnect", Condition={"Null": {"aws:SourceVpce": "true"}})
    refused("ValidationException", "aws:SourceVpce", dsql.put_cluster_policy, **on, policy=unsupported)
    refused("ValidationException", "bypassPolicyLockout", dsql.put_cluster_policy, **on, policy=lockout)
    refused("ValidationException", "bypassPolicyLockout", dsql.create_cluster, policy=lockout)
    dsql.put_cluster_policy(**on, policy=lockout, bypassPolicyLockoutSafetyCheck=True)
    refused("AccessDeniedException", "dsql:GetCluster", dsql.get_cluster, **on)


def test_keys_and_policies_decide_who_may_call(service: Service, dsql: Dsql) -> None:
    cluster = dsql.create_cluster()
    on = {"identifier": cluster["identifier"]}
    source = {
        "pointInTime": {"sourceClusterIdentifier": cluster["arn"], "target": {"timestamp": cluster["creationTime"]}}
    }
    limited = service.client(service.new_key(actions=["dsql:Get*", "dsql:CreateCluster", "dsql:UpdateCluster"]))
    limited.get_cluster(**on)
    for action, call, parameters in [
        ("ListClusters", limited.list_clusters, {}),
        ("DeleteCluster", limited.delete_cluster, on),
        ("DeleteCluster", limited.delete_cluster, {"identifier": MISSING}),
        ("TagResource", limited.create_cluster, {"tags": {"k": "v"}}),
        ("PutClusterPolicy", limited.create_cluster, {"policy": policy("Allow", "*", "dsql:*")}),
        ("CreateClusterFromSource", limited.create_cluster, {"source": source}),
        ("UpdateClusterRecoveryConfiguration", limited.create_cluster, {"recoveryPeriodInDays": 0}),
        ("UpdateClusterRecoveryConfiguration", limited.update_cluster, on | {"recoveryPeriodInDays": 0}),
    ]:
        refused("AccessDeniedException", f"dsql:{action} on", call, **parameters)
    foreign = service.client(service.new_key(account="222222222222"))
    refused("AccessDeniedException", "dsql:GetCluster", foreign.get_cluster, **on)
    refused("AccessDeniedException", "dsql:CreateClusterFromSource", foreign.create_cluster, source=source)
    dsql.put_cluster_policy(**on, policy=policy("Allow", "222222222222", "dsql:*"))
    assert foreign.get_cluster(**on)["arn"] == cluster["arn"]
    assert foreign.list_clusters()["clusters"] == []
    refused("ValidationException", "same account", foreign.create_cluster, source=source)
    from_here = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    dsql.put_cluster_policy(**on, policy=policy("Deny", "*", "dsql:GetCluster", Condition=from_here))
    refused("AccessDeniedException", "dsql:GetCluster", dsql.get_cluster, **on)


def test_another_account_can_do_nothing_with_a_cluster(service: Service, dsql: Dsql) -> None:
    cluster, key = dsql.create_cluster(), service.new_key(account="777777777777")
    foreign = service.client(key)
    own = foreign.create_cluster()
    values = {
        "identifier": cluster["identifier"], "resourceArn": cluster["arn"], "tags": {"k": "v"}, "tagKeys": ["k"],
        "policy": policy("Allow", "*", "dsql:*"), "streamIdentifier": "s" * 26, **stream_request(cluster, "any"),
    }  # fmt: skip
    for name, operation in OPERATIONS.items():
        if "{" in operation.path:
            required = foreign.meta.service_model.operation_model(name).input_shape.required_members
            call = getattr(foreign, xform_name(name))
            refused("AccessDeniedException", f"dsql:{name}", call, **{each: values[each] for each in required})
    for arn in (cluster["arn"].replace("0" * 12, key.account), f"{own['arn']}/../{cluster['identifier']}"):
        refused("ResourceNotFoundException", "does not exist", foreign.list_tags_for_resource, resourceArn=arn)
    foreign.put_cluster_policy(identifier=own["identifier"], policy=values["policy"])
    for signed_for in (cluster, own):
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            service.connect(cluster, foreign.generate_db_connect_admin_auth_token(signed_for["endpoint"]))


def test_a_policy_reaches_a_running_cluster(service: Service, dsql: Dsql) -> None:
    cluster = dsql.create_cluster()
    with service.connect(cluster):
        dsql.put_cluster_policy(identifier=cluster["identifier"], policy=policy("Deny", "*", "dsql:DbConnect*"))
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            service.connect(cluster)
    dsql.delete_cluster_policy(identifier=cluster["identifier"])
    service.connect(cluster).close()


def test_every_call_is_authenticated_and_audited(service: Service, dsql: Dsql) -> None:
    key = service.new_key()
    client = service.client(key)
    created = client.create_cluster(tags={"k": "v"})
    forged = service.client(msgspec.structs.replace(key, secret="s" * 40))
    responses = [
        created,
        refused("ResourceNotFoundException", MISSING, client.get_cluster, identifier=MISSING),
        refused("InvalidSignatureException", "does not match", forged.list_clusters),
        refused("InvalidSignatureException", "region", service.client(key, region_name="eu-west-1").list_clusters),
    ]
    service.keys.revoke(key.id)
    responses.append(refused("UnrecognizedClientException", "invalid", client.list_clusters))
    by_id = {entry["requestID"]: entry for entry in audit_entries(service)}
    entries = [by_id[response["ResponseMetadata"]["RequestId"]] for response in responses]
    assert [
        (each["eventName"], each.get("errorCode"), each.get("userIdentity", {}).get("arn")) for each in entries
    ] == [
        ("CreateCluster", None, key.principal),
        ("GetCluster", "ResourceNotFoundException", key.principal),
        ("ListClusters", "InvalidSignatureException", None),
        ("ListClusters", "InvalidSignatureException", None),
        ("ListClusters", "UnrecognizedClientException", None),
    ]
    assert entries[0]["requestParameters"]["tags"] == {"k": "v"}
    assert entries[0]["responseElements"]["arn"] == created["arn"]
    assert entries[0]["sourceIPAddress"] == "127.0.0.1"
    text = (service.directory / "audit.log").read_text()
    assert key.secret not in text
    assert "Signature=" not in text


@pytest.mark.parametrize(
    ("method", "path", "body", "reason"),
    [
        ("POST", "/cluster", b"{", "cannotParse"),
        ("POST", "/cluster", b"[]", "cannotParse"),
        ("POST", "/cluster", b'{"policy": "\xff"}', "cannotParse"),
        ("POST", "/cluster", b'{"tags": ' + b"[" * 100_000, "cannotParse"),
        ("POST", "/cluster", b" " * 300_000, "cannotParse"),
        ("POST", "/cluster", b'{"newMember": 1}', "fieldValidationFailed"),
        ("POST", "/cluster", b'{"deletionProtectionEnabled": "false"}', "fieldValidationFailed"),
        ("POST", "/cluster", b'{"recoveryPeriodInDays": 36}', "fieldValidationFailed"),
        ("GET", "/cluster?max-results=101", b"", "fieldValidationFailed"),
        ("GET", "/cluster?next-token=%ff", b"", "fieldValidationFailed"),
        ("GET", "/cluster/..%2F..", b"", "fieldValidationFailed"),
        ("GET", f"/cluster/{MISSING}%0A", b"", "fieldValidationFailed"),
        ("PUT", "/cluster", b"", "unknownOperation"),
        ("GET", "/%ff%0A", b"", "unknownOperation"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_malformed_requests(service: Service, method: str, path: str, body: bytes, reason: str) -> None:
    url, key = service.addresses.api_url, service.key
    with closing(http.client.HTTPConnection(urlsplit(url).netloc)) as connection:
        connection.request(method, path, body, sign_request(key.id, key.secret, "us-east-1", method, url + path, body))
        response = connection.getresponse()
        assert (response.status, response.getheader("x-amzn-ErrorType")) == (400, "ValidationException")
        assert json.load(response)["reason"] == reason


def test_acknowledged_calls_survive_a_kill(tmp_path: Path) -> None:
    """Client tokens and the quota hold across the restart too, and what the crash left half done is finished."""
    with Service(tmp_path, clusters_max=4) as service:
        dsql = service.client()
        with ThreadPoolExecutor(4) as threads:
            [arn] = set(threads.map(lambda _: dsql.create_cluster(clientToken="once")["arn"], range(4)))
        kept, deleted, damaged = arn[-26:], dsql.create_cluster()["identifier"], dsql.create_cluster()["identifier"]
        document = policy("Deny", "*", "dsql:DbConnect")
        dsql.put_cluster_policy(identifier=kept, policy=document)
        acknowledged = []

        def tag_until_killed() -> None:
            for number in range(200):
                dsql.tag_resource(resourceArn=arn, tags={str(number): ""})
                acknowledged.append(str(number))
                if number == 10:
                    threads.submit(service.kill)

        with ThreadPoolExecutor(1) as threads, pytest.raises(Exception, match="onnect") as caught:
            tag_until_killed()
        assert not isinstance(caught.value, ClientError)
    clusters = service.directory / "clusters"

    async def commit_deletion() -> None:
        async with one_host(ServiceSettings(data_directory=str(service.directory))) as (control, _, _):
            await control.change(lambda: {("cluster", deleted): None, ("placement", deleted): None})

    asyncio.run(commit_deletion())
    (clusters / damaged / "cluster.json").write_text("{")
    (clusters / kept / "policy.json").write_text("")
    (clusters / f"{MISSING}.tmp" / "data").mkdir(parents=True)
    with Service(tmp_path, clusters_max=3) as service:
        dsql = service.client()
        dsql.get_waiter("cluster_not_exists").wait(identifier=deleted, WaiterConfig=QUICKLY)
        until(lambda: {path.name for path in clusters.iterdir()} == {kept, damaged})
        service.connect(dsql.get_cluster(identifier=damaged)).close()  # its record has been written again
        assert (clusters / kept / "policy.json").read_text() == document
        assert set(acknowledged) <= set(dsql.list_tags_for_resource(resourceArn=arn)["tags"])
        dsql.create_cluster()
        assert refused("ServiceQuotaExceededException", "clusters_max", dsql.create_cluster)["serviceCode"] == "dsql"
        assert dsql.create_cluster(clientToken="once")["arn"] == arn
        refused("ConflictException", "clientToken", dsql.create_cluster, clientToken="once", tags={"k": "v"})


def test_the_command_line(service: Service, tmp_path: Path) -> None:
    key = service.new_key(account="333333333333")
    variables = {"AWS_ACCESS_KEY_ID": key.id}

    def run(*words: str, status: int = 0, data: bool = True) -> str:
        options = ["--data", str(service.directory)] if data else []
        result = CliRunner().invoke(main, ["service", *words, *options], env=variables, catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.output.strip()

    cluster = run("create-cluster", "--tag", "a=b=c", "--tag", "x y=")
    assert run("list-clusters") == cluster
    run("tag-resource", cluster, "d=e")
    run("untag-resource", cluster, "x y")
    assert run("list-tags-for-resource", cluster) == "a=b=c\nd=e"
    run("update-cluster", cluster, "--recovery-days", "7")
    assert "recoveryDetails.recoveryPeriodInDays: 7" in run("get-cluster", cluster).splitlines()
    (tmp_path / "policy").write_text(document := policy("Deny", "*", "dsql:DbConnect"))
    version = json.loads(run("put-cluster-policy", cluster, str(tmp_path / "policy"), "--json"))["policyVersion"]
    assert run("get-cluster-policy", cluster) == document
    assert "ConflictException" in run("delete-cluster-policy", cluster, "--expected-version", "other", status=1)
    run("delete-cluster-policy", cluster, "--expected-version", version)
    assert run("sql", cluster, "--plain", "-c", "SELECT current_user") == "admin"
    with pytest.MonkeyPatch.context() as patch:
        for name, value in json.loads(run("env", cluster, "--json")).items():
            patch.setenv(name, value)
        psycopg.connect().close()
    variables |= {"AWS_ENDPOINT_URL_DSQL": service.addresses.api_url, "AWS_REGION": "us-east-1"}
    variables |= {"AWS_SECRET_ACCESS_KEY": key.secret}
    assert "protection" in json.loads(run("delete-cluster", cluster, "--json", status=1, data=False))["error"]
    assert "status: DELETING" in run("delete-cluster", cluster, "--force", data=False)


def test_every_checked_action_is_known() -> None:
    """Otherwise no key or policy could name the action. `frontend` has the list, and cannot import the operations."""
    checked = {name for name, each in ALL_OPERATIONS.items() if issubclass(each.request, ById | ByArn)}
    for file in Path(inspect.getfile(ById)).parents[1].rglob("*.py"):
        checked.update(re.findall(r'(?:require|may|_find)\([^()"]*"([A-Z][a-z]+[A-Z]\w+)"', file.read_text("utf-8")))
    assert {"GetBill", "DbConnectAdmin"} <= checked  # the search finds the checks
    missing = {f"dsql:{name}" for name in (*OPERATIONS, *checked)}.difference(ACTIONS)
    assert not missing, "add these to ACTIONS in frontend/wire/auth/access_keys.py"


def test_every_operation_is_documented() -> None:
    page = (reference.DIRECTORY / "api.md").read_text("utf-8")
    for name, (method, path, _) in (ALL_OPERATIONS | BILL_OPERATIONS).items():
        request = f"{method} {path}".replace("{name}", "NAME").replace("{identifier}", "ID")
        assert f"`{name if name in OPERATIONS else request}`" in page, "add a row to docs/reference/api.md"


def test_commands_follow_the_exported_variables(
    service: Service, dsql: Dsql, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(*words: str, status: int = 0) -> str:
        result = CliRunner().invoke(main, words, catch_exceptions=False)
        assert result.exit_code == status, result.output
        return (result.output if status else result.stdout).strip()

    def export(text: str) -> None:
        for name, _, value in (word.partition("=") for word in shlex.split(text) if word != "export"):
            monkeypatch.setenv(name, value)

    monkeypatch.chdir(tmp_path)
    cluster = dsql.create_cluster()
    name, endpoint = cluster["identifier"], cluster["endpoint"]
    assert name in run("service", "--data", str(service.directory), "list-clusters")
    export((service.directory / "dsql.env").read_text())
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "proxy.pem"))
    assert endpoint in run("service", "get-cluster", cluster["arn"])
    run("service", "sql", endpoint, "-c", "CREATE ROLE app LOGIN")
    Path("lockout").write_text(policy("Deny", "*", "dsql:*"))
    Path("misspelled").write_text(policy("Deny", "*", "dsql:DbConect"))
    for *words, advice in [
        ("service", "delete-cluster", name, "--force"),
        ("service", "get-cluster", "shop", "boreal cluster list"),
        ("service", "get-cluster-policy", name, "put-cluster-policy"),
        ("service", "put-cluster-policy", name, "lockout", "--allow-lockout"),
        ("service", "put-cluster-policy", name, "misspelled", "iam.md"),
        ("auth", "token", "--role", "admin", "add --iam"),
        ("auth", "access-key", "create", "app", "--action", "dsql:DbConect", "did you mean dsql:DbConnect?"),
        ("auth", "access-key", "create", "app", "--data", "nonesuch", "there is no directory nonesuch"),
    ]:
        assert advice in run(*words, status=1)
    with service.connect(cluster) as admin:
        export(run("auth", "access-key", "create", "app", "--action", "dsql:DbConnect", "--env"))
        assert "AWS IAM GRANT" in run("service", "sql", name, "-U", "app", "-c", "SELECT", status=1)
        admin.execute("AWS IAM GRANT app TO 'arn:aws:iam::000000000000:user/app'")
    export(run("service", "env", name, "-U", "app"))
    for words in (["service", "sql", name, "-U", "app"], ["sql"], ["sql", "-h", endpoint]):
        assert run(*words, "--plain", "-c", "SELECT current_user") == "app"
    assert run("sql", f"postgresql://{endpoint}", "--plain", "-c", "SELECT current_user") == "app"
    monkeypatch.setenv("AWS_ENDPOINT_URL_DSQL", "http://127.0.0.1:9")
    assert "Start the service" in run("service", "list-clusters", status=1)


def test_a_public_address_requires_tls(tmp_path: Path) -> None:
    with Service(tmp_path, api_host="0.0.0.0") as service:
        port = urlsplit(service.addresses.api_url).port
        plain = service.client(endpoint_url=f"http://127.0.0.1:{port}")
        refused("AccessDeniedException", "TLS is required", plain.list_clusters)
        service.client(endpoint_url=f"https://127.0.0.1:{port}", verify=service.addresses.ca_file).list_clusters()
        result = CliRunner().invoke(main, ["service", "list-clusters", "--data", str(service.directory)])
        assert result.exit_code == 0, result.output
