"""Goal: whatever one tenant or a client without credentials repeats, another account keeps working.

Method: for each operation, threads repeat its most costly request that we know until the service throttles them, and
go on while another account logs in, commits, reads the commit from a stream, and has it backed up. Only the outcomes
count, not their times. A quick test compares the cases with the operations that the service has.
"""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import os
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from botocore import xform_name
from botocore.exceptions import ClientError

from deploy.control.fleet import server
from deploy.control.service.client import ServiceError
from deploy.control.service.model import ALL_OPERATIONS
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import read_listing
from deploy.server.backup.target import DirectoryTarget
from journal import system
from tests.deploy.control.fleet.fleets import until
from tests.deploy.control.service.aws import Service, fetch
from tests.deploy.control.service.test_accounts import command, connect
from tests.deploy.control.service.test_backups import ROLE, back_up, backup_client
from tests.deploy.control.service.test_shares import MALFORMED_HEADERS, costly_stack, http_status, start_login
from tests.frontend.stream.test_large_rows import ROWS

THREADS = 4
CALLS_PER_SECOND = 20
"""The tenant's quota, which a few Python threads can exceed."""
REPEATS = 40
"""The other account starts when an operation has met a limit, or has been repeated this often."""
THROTTLED = {"Throttling", "ThrottlingException", "429"}
Members = dict[str, Any]


class Scene:
    """A service with a hostile tenant and a neighbor."""

    def __init__(self, service: Service, target: Path) -> None:
        self.service, self.target = service, target
        self.key, self.neighbor = service.new_key(account="1" * 12), service.new_key(account="2" * 12)
        command(service, f"fleet quota {self.key.account} bytes=4MB clusters=6 calls_per_second={CALLS_PER_SECOND}")
        self.cluster = service.client(self.key).create_cluster(tags={f"{each:0128}": "x" * 256 for each in range(100)})
        self.named = service.call("CreateNamedCluster", self.key, name="named")
        self.token = service.client(self.key).generate_db_connect_admin_auth_token(
            self.cluster["endpoint"], ExpiresIn=86_400
        )
        self.client = cache(lambda name: service.client(self.key, service_name=name))
        self.sql(f"{ROWS['ranges']}; CREATE TABLE churn AS SELECT ''::bytea AS v")
        self.point = back_up(backup_client(service, self.key), self.cluster)
        self.client("cloudformation").create_stack(StackName="stack", TemplateBody=large_template())

        own = service.call("CreateNamedCluster", self.neighbor, name="own")
        self.own = service.client(self.neighbor).get_cluster(identifier=own["identifier"])
        self.url = service.call("GetClusterUrl", self.neighbor, name="own")["url"]
        fetch(self.url, "CREATE TABLE t (v text); CREATE PUBLICATION p FOR TABLE t")
        fetch(self.url, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")

    def sql(self, *statements: str) -> None:
        with self.service.connect(self.cluster, self.token) as session:
            for statement in statements:
                session.execute(statement.encode())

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


def large_template() -> str:
    return json.dumps(json.loads(TEMPLATE) | {"Metadata": [[[1]]] * 7000})


def large_policy() -> str:
    """Return a policy that the parser's cache does not have, with a thousand spellings of one action."""
    spellings = itertools.product(*[sorted({each, each.upper()}) for each in "getcluster"])
    actions = ["dsql:" + "".join(each) for each in itertools.islice(spellings, 1000)]
    statement = {"Sid": os.urandom(8).hex(), "Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "*"}
    return json.dumps({"Statement": statement})


def unique() -> str:
    return f"n{os.urandom(8).hex()}"


def by_id(scene: Scene) -> Members:
    return {"identifier": scene.cluster["identifier"]}


def by_arn(scene: Scene) -> Members:
    return {"resourceArn": scene.cluster["arn"]}


def by_name(_: Scene) -> Members:
    return {"name": "named"}


def on_streams(scene: Scene) -> Members:
    return {"clusterIdentifier": scene.cluster["identifier"]}


def on_stream(scene: Scene) -> Members:
    return on_streams(scene) | {"streamIdentifier": "a" * 26}


def on_stack(_: Scene) -> Members:
    return {"StackName": "stack"}


def on_change_set(_: Scene) -> Members:
    return {"StackName": "stack", "ChangeSetName": "change"}


def nothing(_: Scene) -> Members:
    return {}


KINESIS = {"streamArn": f"arn:aws:kinesis:us-east-1:{'1' * 12}:stream/s", "roleArn": ROLE}
API_CASES: dict[str, dict[str, Callable[[Scene], Members]]] = {
    "dsql": {
        **dict.fromkeys(("ListClusters", "ListNamedClusters", "GetOverview"), nothing),
        **dict.fromkeys(("GetCluster", "GetVpcEndpointServiceName", "GetClusterStatus", "DeleteCluster"), by_id),
        "CreateCluster": lambda _: {"policy": large_policy()},
        "UpdateCluster": lambda scene: by_id(scene) | {"recoveryPeriodInDays": 1 + os.urandom(1)[0] % 7},
        "PutClusterPolicy": lambda scene: by_id(scene) | {"policy": large_policy()},
        **dict.fromkeys(("GetClusterPolicy", "DeleteClusterPolicy"), by_id),
        "ListTagsForResource": by_arn,
        "TagResource": lambda scene: by_arn(scene) | {"tags": {f"{each:0128}": unique() for each in range(100)}},
        "UntagResource": lambda scene: by_arn(scene) | {"tagKeys": [f"{0:0128}"]},
        "CreateStream": lambda scene: (
            on_streams(scene) | {"targetDefinition": {"kinesis": KINESIS}, "ordering": "UNORDERED", "format": "JSON"}
        ),
        "ListStreams": on_streams,
        **dict.fromkeys(("GetStream", "DeleteStream"), on_stream),
        "CreateNamedCluster": lambda _: {"name": unique(), "source": "named"},
        **dict.fromkeys(("GetNamedCluster", "GetClusterUrl", "ResetClusterPassword", "DeleteNamedCluster"), by_name),
        "GetBill": lambda _: {"hourly": "true"},
    },
    "cloudformation": {
        "CreateStack": lambda _: {"StackName": unique(), **costly_stack()},
        "UpdateStack": lambda scene: on_stack(scene) | costly_stack(),
        "CreateChangeSet": lambda scene: on_stack(scene) | {"ChangeSetName": unique(), "TemplateBody": TEMPLATE},
        **dict.fromkeys(("DescribeChangeSet", "ExecuteChangeSet", "DeleteChangeSet"), on_change_set),
        **dict.fromkeys(("DescribeStacks", "ListStacks"), nothing),
        **dict.fromkeys(("DescribeStackEvents", "DescribeStackResources", "ListStackResources"), on_stack),
        **dict.fromkeys(("GetTemplate", "GetTemplateSummary", "ContinueUpdateRollback", "DeleteStack"), on_stack),
        "ValidateTemplate": lambda _: {"TemplateBody": large_template()},
    },
    "sts": {
        "GetCallerIdentity": nothing,
        "AssumeRoleWithWebIdentity": lambda _: {
            "RoleArn": ROLE,
            "RoleSessionName": "me",
            "WebIdentityToken": "e30." * 4000,
        },
    },
    "cloudtrail": {
        "LookupEvents": lambda _: {"LookupAttributes": [{"AttributeKey": "ResourceType", "AttributeValue": "none"}]},
    },
    "backup": {
        "CreateBackupVault": lambda _: {"BackupVaultName": unique()},
        "StartBackupJob": lambda scene: {
            "BackupVaultName": "mine",
            "ResourceArn": scene.cluster["arn"],
            "IamRoleArn": ROLE,
        },
        "DescribeBackupJob": lambda scene: {"BackupJobId": scene.point["RecoveryPointArn"].rpartition(":")[2]},
        **dict.fromkeys(("ListBackupJobs", "ListRestoreJobs"), nothing),
        "ListRecoveryPointsByBackupVault": lambda _: {"BackupVaultName": "mine"},
        "ListRecoveryPointsByResource": lambda scene: {"ResourceArn": scene.cluster["arn"]},
        "StartRestoreJob": lambda scene: {"RecoveryPointArn": scene.point["RecoveryPointArn"], "Metadata": {}},
        "DescribeRestoreJob": lambda _: {"RestoreJobId": "none"},
        **dict.fromkeys(("DescribeRecoveryPoint", "DeleteRecoveryPoint"), lambda scene: scene.point),
    },
}
"""The members of each operation's request, by service."""


def call_api(service: str, operation: str, scene: Scene, _: contextlib.ExitStack) -> str:
    members = API_CASES[service][operation](scene)
    try:
        if service == "dsql":
            scene.service.call(operation, scene.key, **members)
        else:
            getattr(scene.client(service), xform_name(operation))(**members)
    except ServiceError as error:
        return error.code
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "ok"


def run_sql(statements: list[str], scene: Scene, _: contextlib.ExitStack) -> str:
    try:
        scene.sql(*statements)
    except (psycopg.errors.ProgramLimitExceeded, psycopg.errors.DiskFull, psycopg.errors.SerializationFailure) as error:
        return str(error.sqlstate)
    return "ok"


def begin_login(has_sni: bool, scene: Scene, held: contextlib.ExitStack) -> str:
    address, name = ("127.0.0.1", scene.service.addresses.pg_port), scene.own["endpoint"] if has_sni else None
    held.enter_context(start_login(address, scene.own["identifier"], name))
    return "ok"


def guess_password(scene: Scene, _: contextlib.ExitStack) -> str:
    with pytest.raises(psycopg.OperationalError):
        scene.service.connect(scene.own, "guessed")
    return "ok"


def stay_silent(is_api: bool, scene: Scene, held: contextlib.ExitStack) -> str:
    addresses = scene.service.addresses
    port = int(addresses.api_url.rpartition(":")[2]) if is_api else addresses.pg_port
    held.enter_context(socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.2", 0)))
    return "ok"


def get(path: str, headers: bytes, scene: Scene, _: contextlib.ExitStack) -> str:
    return str(http_status(scene.service, path, headers))


def scrape(scene: Scene, held: contextlib.ExitStack) -> str:
    credentials = base64.b64encode(f"{scene.key.id}:{scene.key.secret}".encode())
    return get("/metrics", b"Host: localhost\r\nAuthorization: Basic " + credentials, scene, held)


CASES: dict[str, Callable[[Scene, contextlib.ExitStack], str]] = {
    "unauthenticated: login without SNI": partial(begin_login, False),
    "unauthenticated: login with SNI": partial(begin_login, True),
    "unauthenticated: wrong password": guess_password,
    "unauthenticated: silence on the PostgreSQL port": partial(stay_silent, False),
    "unauthenticated: silence on the API port": partial(stay_silent, True),
    "unauthenticated: malformed request": partial(get, "/", MALFORMED_HEADERS[0]),
    "unauthenticated: unsigned call": partial(get, "/cluster", b"Host: localhost"),
    "tenant: metrics": scrape,
    "tenant: login": partial(run_sql, []),
    "tenant: logged statements": partial(
        run_sql, ["SET log_min_duration_statement = 0", *[f"SELECT '{'x' * 4000}'"] * 10]
    ),
    "tenant: rewritten rows": partial(
        run_sql, ["UPDATE churn SET v = convert_to(repeat(random()::text, 2000), 'UTF8')"]
    ),
    **{f"{service}: {name}": partial(call_api, service, name) for service in API_CASES for name in API_CASES[service]},
    "tenant: huge text": partial(run_sql, ["DO 'BEGIN PERFORM v::text FROM t; END'"]),
}
"""Each makes one attempt and returns its outcome. What it adds to the stack stays open for a thousand attempts."""


def test_every_operation_has_a_case() -> None:
    found = {("dsql", name) for name in ALL_OPERATIONS}
    found |= {(each.name, name) for each in server._aws_services(Mock(), Mock(), Mock()) for name in each.operations}
    assert found == {(service, name) for service in API_CASES for name in API_CASES[service]}, "update API_CASES"


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    system.raise_file_limit()
    root = tmp_path_factory.mktemp("saturation")
    with Service(root, profile="postgres", log_level="info", backup_target=root / "target") as service:
        yield Scene(service, root / "target")


@pytest.mark.release
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", CASES)
def test_a_neighbor_works_during_a_flood(scene: Scene, name: str) -> None:
    outcomes, done = Counter[str](), threading.Event()

    def repeat() -> None:
        while not done.is_set():
            with contextlib.ExitStack() as held:
                for _ in itertools.takewhile(lambda _: not done.is_set(), range(1000 // THREADS)):
                    outcomes[outcome := CASES[name](scene, held)] += 1
                    done.wait(0.05 if outcome in THROTTLED else 0.005)

    def is_saturated() -> bool:
        """Check that calls have reached the operation, and are not only throttled for an earlier case."""
        served = sum(count for outcome, count in outcomes.copy().items() if outcome not in THROTTLED)
        return served >= (THREADS if {*THROTTLED, "54000"} & outcomes.keys() else REPEATS)

    with ThreadPoolExecutor(THREADS) as threads:
        floods = [threads.submit(repeat) for _ in range(THREADS)]
        try:
            until(lambda: is_saturated() or any(each.done() for each in floods))
            scene.serve_neighbor(requests_backup=name in ("backup: StartBackupJob", "tenant: rewritten rows"))
        finally:
            done.set()
    for each in floods:
        each.result()
    print(name, dict(outcomes))
    assert not outcomes.keys() & {"", "500", "InternalServerException", "InternalFailure"}, outcomes
