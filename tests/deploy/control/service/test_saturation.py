"""Goal: whatever one tenant or a client without credentials repeats, another account keeps working.

Method: for each operation, threads repeat the most costly request that we know to succeed, while another account logs
in, commits, reads the commit from a stream, and has it backed up. Each case has a new tenant, and each thread its own
clusters and stacks, so an attempt may fail only at a limit. If the threads are too slow to reach the limit on API
calls, the test lowers it, and the other account works once more. Only the outcomes count, not their times. A quick test
compares the cases with the operations that the service has.
"""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import os
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache, cached_property, partial
from operator import attrgetter
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from botocore import xform_name
from botocore.exceptions import ClientError

from deploy.control.fleet import server
from deploy.control.service.api import BODY_BYTES_MAX
from deploy.control.service.client import ServiceError
from deploy.control.service.model import ALL_OPERATIONS
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import read_listing
from deploy.server.backup.target import DirectoryTarget
from frontend.wire.auth.access_keys import AccessKey
from journal import system
from tests.deploy.control.fleet.fleets import until
from tests.deploy.control.service.aws import Service, denying, fetch
from tests.deploy.control.service.kinesis import ROLES, TARGETS, Target, ids, running_aws
from tests.deploy.control.service.oidc import Issuer, access_key_command
from tests.deploy.control.service.test_accounts import command, connect
from tests.deploy.control.service.test_backups import ROLE, backup_client
from tests.deploy.control.service.test_shares import (
    MALFORMED_HEADERS,
    WRONG_SIGNATURE,
    costly_stack,
    http_status,
    large_policy,
    start_login,
)
from tests.frontend.stream.test_large_rows import ROWS

THREADS = 4
REPEATS = 40
"""The other account starts when an operation without a limit on its calls has succeeded this often."""
OK = "ok"
LIMITS = {
    "Throttling",
    "ThrottlingException",
    "429",
    "ServiceQuotaExceededException",
    "LimitExceededException",
    "53100",
}
Members = dict[str, Any]
_accounts = itertools.count(3 * 10**11)


class Scene:
    """A service with a neighbor, which is an account that must keep working."""

    def __init__(self, service: Service, target: Path, issuer: Issuer) -> None:
        self.service, self.target, self.issuer = service, target, issuer
        self.neighbor = service.new_key(account="2" * 12)
        own = service.call("CreateNamedCluster", self.neighbor, name="own")
        self.own = service.client(self.neighbor).get_cluster(identifier=own["identifier"])
        self.url = service.call("GetClusterUrl", self.neighbor, name="own")["url"]
        fetch(self.url, "CREATE TABLE t (v text); CREATE PUBLICATION p FOR TABLE t")
        fetch(self.url, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")

    def serve_neighbor(self, *, requests_backup: bool) -> None:
        """Log in with and without SNI, commit, stream the commit, and wait until the backup has it."""
        folder, mark = EncryptingTarget(DirectoryTarget(self.target / self.own["identifier"])), os.urandom(8).hex()

        def archived_position() -> int:
            return max((each.last for each in read_listing(folder.items("")).segments), default=0)

        self.service.client(self.neighbor, service_name="cloudformation").validate_template(TemplateBody=TEMPLATE)
        with psycopg.connect(self.url, sslmode="require", autocommit=True) as session:
            position = archived_position()
            session.execute("INSERT INTO t VALUES (%s)", [mark])
        with connect(self.service, self.neighbor, self.own) as session:
            changes = (
                "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
            )
            assert any(mark.encode() in data for (data,) in session.execute(f"SELECT data FROM {changes}".encode()))
            until(lambda: archived_position() > position)
        if requests_backup:
            client = backup_client(self.service, self.neighbor)
            request = {"BackupVaultName": "mine", "ResourceArn": self.own["arn"], "IamRoleArn": ROLE}
            describe = partial(
                client.describe_backup_job, BackupJobId=client.start_backup_job(**request)["BackupJobId"]
            )
            until(lambda: describe()["State"] != "RUNNING")
            assert describe()["State"] == "COMPLETED"


TEMPLATE = json.dumps({"Resources": {"C": {"Type": "AWS::DSQL::Cluster"}}})


class Ended(Exception):
    """The test has ended while an attempt was waiting."""


class Tenant:
    """One thread of the hostile account. It creates the objects that its operation needs when it first uses them.

    Attributes:
        held: The connections that stay open.
    """

    def __init__(self, scene: Scene, key: AccessKey, done: threading.Event) -> None:
        self.scene, self.service, self.key, self._done = scene, scene.service, key, done
        self.held = contextlib.ExitStack()
        self._client = cache(self._new_client)

    def _new_client(self, service: str) -> Any:
        with _ONE_THREAD:
            return self.service.client(self.key, service_name=service)

    def call(self, service: str, operation: str, **members: object) -> Members:
        if service == "dsql":
            return self.service.call(operation, self.key, **members)
        return dict(getattr(self._client(service), xform_name(operation))(**members))

    def _wait(self, condition: Callable[[], bool]) -> None:
        while not condition():
            if self._done.wait(0.2):
                raise Ended

    def new_cluster(self) -> Members:
        return self.call("dsql", "CreateCluster", tags=large_tags(), deletionProtectionEnabled=False)

    @cached_property
    def cluster(self) -> Members:
        return self.new_cluster()

    def put_policy(self) -> Members:
        self.call("dsql", "PutClusterPolicy", **by_id(self), policy=large_policy())
        return by_id(self)

    @cached_property
    def with_policy(self) -> Members:
        return self.put_policy()

    def put_tags(self) -> Members:
        tags = large_tags()
        self.call("dsql", "TagResource", **by_arn(self), tags=tags)
        return by_arn(self) | {"tagKeys": list(tags)[:50]}  # more do not fit in a URL

    def sql(self, *statements: str) -> None:
        token = self._client("dsql").generate_db_connect_admin_auth_token(self.cluster["endpoint"])
        with self.service.connect(self.cluster, token) as session:
            for statement in statements:
                session.execute(statement.encode())

    @cached_property
    def filled(self) -> Members:
        """Return the cluster, with tables."""
        rows = "SELECT gen_random_uuid() FROM generate_series(1, 10000)"
        self.sql(f"{ROWS['ranges']}; CREATE TABLE churn AS SELECT ''::bytea AS v; CREATE TABLE filler AS {rows}")
        return self.cluster

    def new_name(self) -> Members:
        self.call("dsql", "CreateNamedCluster", name=(name := unique()))
        return {"name": name}

    @cached_property
    def named(self) -> Members:
        return self.new_name()

    @cached_property
    def stream_request(self) -> Members:
        return Target(self.cluster).request

    def new_stream(self) -> Members:
        return ids(self.call("dsql", "CreateStream", **self.stream_request, tags=large_tags()))

    @cached_property
    def stream(self) -> Members:
        return self.new_stream()

    def settled(self, stack: Members) -> Members:
        describe = partial(self.call, "cloudformation", "DescribeStacks", **stack)
        self._wait(lambda: not describe()["Stacks"][0]["StackStatus"].endswith("_IN_PROGRESS"))
        return stack

    def new_stack(self) -> Members:
        self.call("cloudformation", "CreateStack", StackName=(name := unique()), **definition())
        return self.settled({"StackName": name})

    @cached_property
    def stack(self) -> Members:
        return self.new_stack()

    @cached_property
    def stuck_stack(self) -> Members:
        """Return a stack whose update adds a policy and then fails. The policy denies the rollback."""
        stream = {"ClusterIdentifier": "a" * 26, "Format": "JSON", "Ordering": "UNORDERED"}
        kinesis = {"StreamArn": f"arn:aws:kinesis:us-east-1:{'1' * 12}:stream/forbidden", "RoleArn": ROLE}
        resources = {
            "C": {"Type": "AWS::DSQL::Cluster", "Properties": {"PolicyDocument": denying("DeleteClusterPolicy")}},
            "S": {
                "Type": "AWS::DSQL::Stream",
                "DependsOn": "C",
                "Properties": stream | {"TargetDefinition": {"Kinesis": kinesis}},
            },
        }
        self.call("cloudformation", "UpdateStack", **self.stack, TemplateBody=json.dumps({"Resources": resources}))
        return self.stack

    def new_change_set(self) -> Members:
        names = self.settled(self.stack) | {"ChangeSetName": unique()}
        self.call("cloudformation", "CreateChangeSet", **names, **definition())
        return names

    @cached_property
    def change_set(self) -> Members:
        return self.new_change_set()

    @cached_property
    def role(self) -> str:
        trust = "--issuer", self.scene.issuer.url, "--subject", "shop:*", "--account", self.key.account
        with _ONE_THREAD:
            return access_key_command(self.service.directory, "create", f"role/{unique()}", *trust)["principal"]

    def new_point(self) -> Members:
        job = self.call("backup", "StartBackupJob", **backup_request(self))
        describe = partial(self.call, "backup", "DescribeBackupJob", BackupJobId=job["BackupJobId"])
        self._wait(lambda: describe()["State"] != "RUNNING")
        return {"BackupVaultName": "mine", "RecoveryPointArn": job["RecoveryPointArn"]}

    @cached_property
    def point(self) -> Members:
        return self.new_point()

    @cached_property
    def restore_job(self) -> Members:
        return {"RestoreJobId": self.call("backup", "StartRestoreJob", **restore_request(self))["RestoreJobId"]}


_ONE_THREAD = threading.Lock()
"""Neither a session of boto3 nor click's test runner is safe for threads."""


def large_tags() -> dict[str, str]:
    return {f"{each:0128}": unique() * 15 for each in range(100)}


def definition() -> Members:
    """Return a new large template, with a parameter that takes nearly as long to check as the service allows."""
    members = costly_stack(parameter_count=1, alternative_count=4)
    template = json.loads(members["TemplateBody"]) | {"Metadata": [[[1]]] * 7000}
    template["Resources"]["C"]["Properties"] = {
        "DeletionProtectionEnabled": False,
        "Tags": [{"Key": "version", "Value": unique()}],
    }
    return members | {"TemplateBody": json.dumps(template, separators=(",", ":"))}


def unique() -> str:
    return f"n{os.urandom(8).hex()}"


def by_id(tenant: Tenant) -> Members:
    return {"identifier": tenant.cluster["identifier"]}


def by_arn(tenant: Tenant) -> Members:
    return {"resourceArn": tenant.cluster["arn"]}


def backup_request(tenant: Tenant) -> Members:
    return {"BackupVaultName": "mine", "ResourceArn": tenant.filled["arn"], "IamRoleArn": ROLE}


def restore_request(tenant: Tenant) -> Members:
    return {"RecoveryPointArn": tenant.point["RecoveryPointArn"], "Metadata": {}}


def listing(*needed: str, **members: object) -> Callable[[Tenant], Members]:
    """Return the case of an operation that lists objects, which creates these attributes of the tenant first."""

    def prepare(tenant: Tenant) -> Members:
        for name in needed:
            getattr(tenant, name)
        return members

    return prepare


API_CASES: dict[str, dict[str, Callable[[Tenant], Members]]] = {
    "dsql": {
        **dict.fromkeys(("ListClusters", "ListNamedClusters", "GetOverview"), listing("with_policy", "named")),
        **dict.fromkeys(("GetCluster", "GetVpcEndpointServiceName", "GetClusterPolicy"), attrgetter("with_policy")),
        "GetClusterStatus": lambda tenant: {"identifier": tenant.filled["identifier"]},
        "CreateCluster": lambda _: {"policy": large_policy(), "tags": large_tags()},
        "UpdateCluster": lambda tenant: by_id(tenant) | {"recoveryPeriodInDays": 1 + os.urandom(1)[0] % 7},
        "DeleteCluster": lambda tenant: {"identifier": tenant.new_cluster()["identifier"]},
        "PutClusterPolicy": lambda tenant: by_id(tenant) | {"policy": large_policy()},
        "DeleteClusterPolicy": Tenant.put_policy,
        "ListTagsForResource": by_arn,
        "TagResource": lambda tenant: by_arn(tenant) | {"tags": large_tags()},
        "UntagResource": Tenant.put_tags,
        "CreateStream": lambda tenant: tenant.stream_request | {"tags": large_tags()},
        "ListStreams": lambda tenant: {"clusterIdentifier": tenant.stream["clusterIdentifier"]},
        "GetStream": attrgetter("stream"),
        "DeleteStream": Tenant.new_stream,
        "CreateNamedCluster": lambda tenant: {"name": unique(), "source": tenant.filled["identifier"]},
        **dict.fromkeys(("GetNamedCluster", "GetClusterUrl", "ResetClusterPassword"), attrgetter("named")),
        "DeleteNamedCluster": lambda tenant: tenant.new_name() | {"force": "true"},
        "GetBill": listing("filled", hourly="true"),
    },
    "cloudformation": {
        "CreateStack": lambda _: {"StackName": unique(), **definition()},
        "UpdateStack": lambda tenant: tenant.settled(tenant.stack) | definition(),
        "DeleteStack": Tenant.new_stack,
        "ContinueUpdateRollback": lambda tenant: tenant.settled(tenant.stuck_stack),
        "CreateChangeSet": lambda tenant: tenant.stack | {"ChangeSetName": unique(), **definition()},
        "DescribeChangeSet": attrgetter("change_set"),
        **dict.fromkeys(("ExecuteChangeSet", "DeleteChangeSet"), Tenant.new_change_set),
        **dict.fromkeys(("DescribeStacks", "ListStacks"), listing("stack")),
        **dict.fromkeys(("DescribeStackEvents", "DescribeStackResources", "ListStackResources"), attrgetter("stack")),
        **dict.fromkeys(("GetTemplate", "GetTemplateSummary"), attrgetter("stack")),
        "ValidateTemplate": lambda _: {"TemplateBody": definition()["TemplateBody"]},
    },
    "sts": {
        "GetCallerIdentity": listing(),
        "AssumeRoleWithWebIdentity": lambda tenant: {
            "RoleArn": tenant.role,
            "RoleSessionName": "me",
            "WebIdentityToken": tenant.scene.issuer.token(padding=[[]] * 4000),
        },
    },
    "cloudtrail": {
        # Nothing matches, so each call reads as many events as it may, including those of the earlier calls.
        "LookupEvents": listing(
            "with_policy", LookupAttributes=[{"AttributeKey": "ResourceType", "AttributeValue": "none"}]
        ),
    },
    "backup": {
        "CreateBackupVault": lambda _: {"BackupVaultName": unique()},
        "StartBackupJob": backup_request,
        "DescribeBackupJob": lambda tenant: {"BackupJobId": tenant.point["RecoveryPointArn"].rpartition(":")[2]},
        "ListBackupJobs": listing("with_policy", "point"),
        "ListRecoveryPointsByBackupVault": listing("with_policy", "point", BackupVaultName="mine"),
        "ListRecoveryPointsByResource": lambda tenant: listing("point", ResourceArn=tenant.cluster["arn"])(tenant),
        "DescribeRecoveryPoint": attrgetter("point"),
        "DeleteRecoveryPoint": Tenant.new_point,
        "StartRestoreJob": restore_request,
        "DescribeRestoreJob": attrgetter("restore_job"),
        "ListRestoreJobs": listing("restore_job"),
    },
}
"""The members of each operation's request, by service. A function first creates what the request needs."""


def call_api(service: str, operation: str, tenant: Tenant) -> str:
    tenant.call(service, operation, **API_CASES[service][operation](tenant))
    return OK


def run_sql(statements: list[str], tenant: Tenant) -> str:
    assert tenant.filled
    tenant.sql(*statements)
    return OK


def print_huge_text(tenant: Tenant) -> str:
    with pytest.raises(psycopg.errors.ProgramLimitExceeded):  # after it has printed as much as it may
        run_sql(["DO 'BEGIN PERFORM v::text FROM t; END'"], tenant)
    return OK


def begin_login(has_sni: bool, tenant: Tenant) -> str:
    address, own = ("127.0.0.1", tenant.service.addresses.pg_port), tenant.scene.own
    tenant.held.enter_context(start_login(address, own["identifier"], own["endpoint"] if has_sni else None))
    return OK


def guess_password(tenant: Tenant) -> str:
    with pytest.raises(psycopg.OperationalError):
        tenant.service.connect(tenant.scene.own, "guessed")
    return OK


def stay_silent(is_api: bool, tenant: Tenant) -> str:
    addresses = tenant.service.addresses
    port = int(addresses.api_url.rpartition(":")[2]) if is_api else addresses.pg_port
    tenant.held.enter_context(socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.2", 0)))
    return OK


def send(expected: int, path: str, headers: bytes, tenant: Tenant, body: bytes = b"") -> str:
    status = http_status(tenant.service, path, headers, body)
    return OK if status == expected else str(status)


def sign_wrongly(tenant: Tenant) -> str:
    """Claim the neighbor's key and the present time, so that the service must hash the whole body."""
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()).encode()
    headers = WRONG_SIGNATURE.replace(b"20270101T000000Z", now).replace(b"/20270101/", b"/%b/" % now[:8])
    headers = b"Host: localhost" + headers.replace(b"KEY", tenant.scene.neighbor.id.encode())
    return send(403, "/cluster", headers, tenant, b" " * BODY_BYTES_MAX)


def scrape(tenant: Tenant) -> str:
    assert tenant.with_policy
    credentials = base64.b64encode(f"{tenant.key.id}:{tenant.key.secret}".encode())
    return send(200, "/metrics", b"Host: localhost\r\nAuthorization: Basic " + credentials, tenant)


CALLS: dict[str, Callable[[Tenant], str]] = {
    "tenant: metrics": scrape,
    **{f"{service}: {name}": partial(call_api, service, name) for service in API_CASES for name in API_CASES[service]},
}
"""The cases that `calls_per_second` limits."""
CASES: dict[str, Callable[[Tenant], str]] = {
    "unauthenticated: login without SNI": partial(begin_login, False),
    "unauthenticated: login with SNI": partial(begin_login, True),
    "unauthenticated: wrong password": guess_password,
    "unauthenticated: silence on the PostgreSQL port": partial(stay_silent, False),
    "unauthenticated: silence on the API port": partial(stay_silent, True),
    "unauthenticated: malformed request": partial(send, 400, "/", MALFORMED_HEADERS[0]),
    "unauthenticated: unsigned call": partial(send, 403, "/", b"Host: localhost", body=b"a=b&" * 6000),
    "unauthenticated: wrong signature": sign_wrongly,
    "unauthenticated: health check": partial(send, 200, "/ready", b"Host: localhost"),
    "tenant: login": partial(run_sql, []),
    "tenant: logged statements": partial(
        run_sql, ["SET log_min_duration_statement = 0", *[f"SELECT '{'x' * 4000}'"] * 10]
    ),
    "tenant: audited statements": partial(run_sql, [f"DO 'BEGIN END /* {'x' * 4000} */'"] * 7),
    "tenant: rewritten rows": partial(
        run_sql, ["UPDATE churn SET v = convert_to(repeat(random()::text, 2000), 'UTF8')"]
    ),
    "tenant: huge text": print_huge_text,
    **CALLS,
}
"""Each makes one attempt. It returns OK if the service has done the work, and else the limit that it has met."""


def test_every_operation_has_a_case() -> None:
    found = {("dsql", name) for name in ALL_OPERATIONS}
    found |= {(each.name, name) for each in server._aws_services(Mock(), Mock(), Mock()) for name in each.operations}
    assert found == {(service, name) for service in API_CASES for name in API_CASES[service]}, "update API_CASES"


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    system.raise_file_limit()
    root = tmp_path_factory.mktemp("saturation")
    (config := root / "config.toml").write_text("[cluster_settings]\naudit_log = true\n")
    settings = {"profile": "postgres", "log_level": "info", "backup_target": root / "target", "idle_seconds": 5}
    settings |= {"stream_targets_allowed": TARGETS, "stream_roles_allowed": ROLES, "clusters_max": 10_000}
    with running_aws(), Issuer() as issuer, Service(root, "--config", str(config), **settings) as service:
        yield Scene(service, root / "target", issuer)


def attempt(case: Callable[[Tenant], str], tenant: Tenant) -> str:
    """Return the outcome of a case. Raise any error that is no limit."""
    try:
        return case(tenant)
    except psycopg.errors.DiskFull as error:
        return str(error.sqlstate)
    except (ServiceError, ClientError) as error:
        code = error.code if isinstance(error, ServiceError) else str(error.response["Error"]["Code"])
        if code not in LIMITS:
            raise
        return code


@pytest.mark.release
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", CASES)
def test_a_neighbor_works_during_a_flood(scene: Scene, name: str) -> None:
    outcomes, done = Counter[str](), threading.Event()
    key = scene.service.new_key(account=str(next(_accounts)))
    command(scene.service, f"fleet quota {key.account} bytes=4MB clusters={3 * THREADS}")

    def repeat() -> None:
        tenant = Tenant(scene, key, done)
        with contextlib.suppress(Ended), tenant.held:
            for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count(1)):
                outcomes[outcome := attempt(CASES[name], tenant)] += 1
                assert outcome == OK or outcome in LIMITS
                if number % (1000 // THREADS) == 0:
                    tenant.held.close()
                done.wait(0.005 if outcome == OK else 0.05)

    def has_met_limit() -> bool:
        return any(outcomes[each] for each in LIMITS)

    def serve_neighbor_when(condition: Callable[[], object]) -> None:
        until(lambda: condition() or any(each.done() for each in floods))
        scene.serve_neighbor(requests_backup=name in ("backup: StartBackupJob", "tenant: rewritten rows"))

    with ThreadPoolExecutor(THREADS) as threads:
        floods = [threads.submit(repeat) for _ in range(THREADS)]
        try:
            wanted_count = THREADS if name in CALLS else REPEATS
            serve_neighbor_when(lambda: outcomes[OK] >= (1 if has_met_limit() else wanted_count))
            if name in CALLS and not has_met_limit():
                with _ONE_THREAD:
                    command(scene.service, f"fleet quota {key.account} calls_per_second=1")
                serve_neighbor_when(has_met_limit)
        finally:
            done.set()
    for each in floods:
        each.result()
    print(name, dict(outcomes))
    assert outcomes[OK]
    assert has_met_limit() or name not in CALLS
