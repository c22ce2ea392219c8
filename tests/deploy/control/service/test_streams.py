"""A stream delivers every commit to Kinesis in DSQL's format, and only where the operator and the policy allow it.

Method: boto3 and psycopg against a real service or fleet, with moto as AWS. The expected records follow the Aurora DSQL
User Guide.
"""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from deploy.server.admin.api import keep_awake
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import QUICKLY, Service, refused
from tests.deploy.control.service.kinesis import (
    ROLES,
    TARGETS,
    Aws,
    Described,
    Target,
    await_status,
    ids,
    running_aws,
    stream_request,
)
from tests.deploy.control.service.test_accounts import command
from tests.deploy.control.service.test_api import policy
from tests.deploy.control.service.test_aws_services import cluster as cluster_resource
from tests.deploy.control.service.test_aws_services import ended, template
from tests.deploy.control.service.test_clones import source, wait
from tests.frontend.http.webhook_receiver import Receiver

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800), pytest.mark.usefixtures("aws")]

ALLOWED = {"stream_targets_allowed": TARGETS, "stream_roles_allowed": ROLES}
ALLOWED_IN_FLEET = {name: [pattern] for name, pattern in ALLOWED.items()}
TABLE = "CREATE TABLE t (id int PRIMARY KEY, note text)"
SLOTS = "SELECT slot_name FROM pg_replication_slots"


@pytest.fixture(scope="module")
def aws() -> Iterator[Aws]:
    with running_aws() as running:
        yield running


@pytest.fixture(scope="module")
def service(aws: Aws, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("streams"), webhook_destinations_allowed="localhost", **ALLOWED) as running:
        yield running


def run(service: Service, cluster: Described, statement: str) -> list[tuple[object, ...]]:
    with service.connect(cluster) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def test_a_stream_from_creation_to_deletion(service: Service, aws: Aws) -> None:
    dsql = service.client()
    target = Target(cluster := dsql.create_cluster())
    with service.connect(cluster) as connection:
        connection.execute(TABLE)
        connection.execute("INSERT INTO t VALUES (0)")
        stream = target.attach(dsql, tags={"a": "1"}, clientToken="once")
        assert dsql.create_stream(**target.request, tags={"a": "1"}, clientToken="once")["arn"] == stream["arn"]
        refused("ConflictException", "clientToken", dsql.create_stream, **target.request, clientToken="once")
        dsql.tag_resource(resourceArn=stream["arn"], tags={"b": "2"})
        dsql.untag_resource(resourceArn=stream["arn"], tagKeys=["a"])
        tags = [dsql.list_tags_for_resource(resourceArn=each["arn"])["tags"] for each in (stream, cluster)]
        assert tags == [{"b": "2"}, {}]
        assert dsql.get_stream(**ids(stream))["targetDefinition"] == target.request["targetDefinition"]

        [(slot,)] = connection.execute(SLOTS)
        for call, message in {
            "pg_drop_replication_slot(%s)": "belongs to a stream",
            "pg_replication_slot_advance(%s, pg_current_wal_lsn())": "belongs to a stream",
            "sys.drop_webhook(%s)": "does not exist",
            "sys.create_webhook(%s || '0', 'http://localhost')": "invalid character",
        }.items():
            with pytest.raises(psycopg.Error, match=message):
                connection.execute(f"SELECT {call}".encode(), [slot])

        for statement in ("INSERT INTO t VALUES (1, 'x')", "DELETE FROM t WHERE id = 0", "UPDATE t SET note = 'y'"):
            connection.execute(statement)
        connection.execute("UPDATE t SET id = 2")
        target.await_rows(2)
        records = target.records()
        assert [(each["op"], each["before"], each["after"]) for each in records] == [
            ("c", None, {"id": 1, "note": "x"}),
            ("d", {"id": 0}, None),
            ("u", None, {"id": 1, "note": "y"}),
            ("d", {"id": 1}, None),
            ("c", None, {"id": 2, "note": "y"}),
        ]
        assert list(records[0]) == ["type", "op", "before", "after", "source", "ts_ms", "ts_ns"]
        fixed = {"version": "1.0", "schema": "public", "table": "t", "db": "postgres", "cluster": cluster["identifier"]}
        assert {name for name, _ in records[0]["source"].items() ^ fixed.items()} == {"ts_ms", "ts_ns", "txId"}
        assumed = next(each for each in aws.assumed if each["ExternalId"] == cluster["arn"])
        assert json.loads(assumed["Policy"])["Statement"][0]["Resource"] == target.arn

        assert dsql.delete_stream(**ids(stream))["status"] == "DELETING"
        dsql.get_waiter("stream_not_exists").wait(**ids(stream), WaiterConfig=QUICKLY)
        assert not connection.execute(SLOTS).fetchall()


@pytest.mark.release
def test_the_debug_log_has_no_credentials(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with Service(tmp_path, log_level="debug", **ALLOWED) as service:
        Target(service.client().create_cluster()).attach(service.client())
    log = capfd.readouterr().err
    assert ("DEBUG" in log, "SecretAccessKey" in log) == (True, False)


def test_permissions_and_limits(service: Service) -> None:
    dsql, foreign = service.client(), service.client(service.new_key(account="7" * 12))
    cluster = dsql.create_cluster(deletionProtectionEnabled=False, policy=policy("Allow", "*", "dsql:*"))
    on, request = {"identifier": cluster["identifier"]}, stream_request(cluster, "a")
    for member, arn in stream_request(foreign.create_cluster(), "a")["targetDefinition"]["kinesis"].items():
        refused("ValidationException", "_allowed", dsql.create_stream, **stream_request(cluster, "a", **{member: arn}))
    far = stream_request(cluster | {"arn": cluster["arn"].replace(EAST, WEST)}, "a")
    refused("ValidationException", "region", dsql.create_stream, **far)
    refused("ValidationException", "streamArn", dsql.create_stream, **stream_request(cluster, "*"))
    refused("AccessDeniedException", "own account", foreign.create_stream, **request)

    limited = service.client(service.new_key(actions=["dsql:CreateStream"]))
    dsql.put_cluster_policy(**on, policy=policy("Deny", "*", "dsql:DbConnect*"))
    refused("AccessDeniedException", "dsql:DeleteClusterPolicy", limited.create_stream, **request)
    dsql.delete_cluster_policy(**on)
    refused("AccessDeniedException", "dsql:TagResource", limited.create_stream, **request, tags={"a": "1"})
    streams = [limited.create_stream(**request) for _ in range(5)]
    refused("ServiceQuotaExceededException", "at most 5", limited.create_stream, **request)
    paginator = dsql.get_paginator("list_streams")
    pages = paginator.paginate(clusterIdentifier=cluster["identifier"], PaginationConfig={"PageSize": 2})
    assert list(pages.search("streams[].arn")) == sorted(each["arn"] for each in streams)
    for resource in (cluster, streams[0]):
        dsql.put_cluster_policy(**on, policy=policy("Deny", "*", "dsql:DeleteStream", Resource=resource["arn"]))
        refused("AccessDeniedException", streams[0]["arn"], dsql.delete_stream, **ids(streams[0]))
    dsql.delete_stream(**ids(streams[1]))
    dsql.delete_cluster(**on)
    dsql.get_waiter("stream_not_exists").wait(**ids(streams[0]), WaiterConfig=QUICKLY)


@pytest.mark.release
def test_the_record_with_the_highest_timestamp_is_the_row(service: Service) -> None:
    dsql = service.client()
    target = Target(cluster := dsql.create_cluster())
    target.attach(dsql)
    for statement in (
        "CREATE TABLE t (id int, place int UNIQUE)",
        "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)",
        "ALTER TABLE t ADD PRIMARY KEY (id)",
        "UPDATE t SET place = -place WHERE id < 3; UPDATE t SET place = 3 + place WHERE id < 3",
        "UPDATE t SET id = 4 WHERE id = 3",
    ):
        run(service, cluster, statement)
    target.await_rows(4)
    ordered = sorted(target.records(), key=lambda each: (each["source"]["ts_ns"], each["op"] == "d"))
    rows = {(each["after"] or each["before"])["id"]: each["after"] for each in ordered}
    assert {key: row["place"] for key, row in rows.items() if row} == {1: 2, 2: 1, 4: 3}


@pytest.mark.release
def test_no_sql_hides_a_change_from_the_stream(service: Service, aws: Aws) -> None:
    dsql = service.client()
    target = Target(cluster := dsql.create_cluster())
    stream = target.attach(dsql)
    aws.failure = "KMSAccessDeniedException"
    for statement in (TABLE, "INSERT INTO t VALUES (1)", "ALTER ROLE postgres NOLOGIN", "CREATE DATABASE other"):
        run(service, cluster, statement)
    with service.connect(cluster, database="other") as connection:
        for statement in ("CREATE TABLE keyless AS SELECT 2 AS id", "UPDATE keyless SET id = 3", "TRUNCATE keyless"):
            connection.execute(statement)
    await_status(dsql, stream, "IMPAIRED", "KINESIS_KMS_ACCESS_DENIED")
    run(service, cluster, "DROP DATABASE other WITH (FORCE)")
    run(service, cluster, "INSERT INTO t VALUES (4)")
    aws.failure = ""
    target.await_rows(4)
    found = [f"{each['op']} {each['source']['db']}" for each in target.records()]
    assert found == ["c postgres", "c other", "u other", "t other", "c postgres"]
    run(service, cluster, "INSERT INTO t VALUES (5, repeat(chr(1), 2000000))")
    run(service, cluster, "INSERT INTO t VALUES (6)")
    target.await_rows(6)
    main, *fragments, _ = target.records()[len(found) :]
    assert main["chunked"]["after"]["total_fragments"] == len(fragments)
    assert [*json.loads("".join([each["data"] for each in fragments])).values()][:2] == [5, "\1" * 2000000]
    dsql.delete_stream(**ids(stream))


@pytest.mark.release
def test_commands_and_a_target_that_appears_late(service: Service) -> None:
    dsql = service.client()
    cluster = dsql.create_cluster()
    command, name = ("service", "--data", service.directory), cluster["identifier"]
    arn, role = stream_request(cluster, name)["targetDefinition"]["kinesis"].values()
    creation = (*command, "create-stream", cluster["arn"], "--target", arn, "--role", role)
    assert "IMPAIRED: KINESIS_STREAM_NOT_FOUND" in boreal(*creation, status=1)
    first = boreal(*command, "list-streams", name).strip()
    Target(cluster)
    until(lambda: "status: ACTIVE" in boreal(*command, "get-stream", name, first))
    assert "DELETING" in boreal(*command, "delete-stream", name, boreal(*creation).strip())


@pytest.mark.release
def test_failures_sleep_and_crashes_lose_nothing_and_a_clone_sends_nothing(tmp_path: Path, aws: Aws) -> None:
    with Service(tmp_path, idle_seconds=0.5, **ALLOWED) as service:
        dsql = service.client()
        target = Target(cluster := dsql.create_cluster())
        directory = service.directory / "clusters" / cluster["identifier"]
        stream = target.attach(dsql)
        run(service, cluster, TABLE)
        until(lambda: not (directory / "wake-at").exists())
        aws.failure = "AccessDeniedException"
        run(service, cluster, "INSERT INTO t SELECT generate_series(1, 1200)")
        await_status(dsql, stream, "IMPAIRED", "KINESIS_ACCESS_DENIED")
        service.kill()
    aws.failure, aws.accepted_max = "", 300
    with Service(tmp_path, stream_targets_allowed=TARGETS) as service:
        await_status(service.client(), stream, "IMPAIRED", "ROLE_ACCESS_DENIED")
        assert not target.records()
    with Service(tmp_path, idle_seconds=0.5, **ALLOWED) as service:
        await_status(dsql := service.client(), stream, "ACTIVE")
        target.await_rows(*range(1, 1201))
        branch = {"pointInTime": {"sourceClusterIdentifier": cluster["identifier"]}}
        for origin in (source(cluster, datetime.now(UTC)), branch):
            clone = wait(dsql, service.client(parameter_validation=False).create_cluster(source=origin))
            assert not dsql.list_streams(clusterIdentifier=clone["identifier"])["streams"]
            until(lambda clone=clone: not run(service, clone, SLOTS))
            (other := Target(clone)).attach(dsql)
            run(service, clone, "INSERT INTO t VALUES (-1)")
            assert other.await_rows(-1) == {-1}
        run(service, cluster, "INSERT INTO t VALUES (0)")
        assert -1 not in target.await_rows(0)
        until(lambda: not (directory / "wake-at").exists())
    shutil.rmtree(directory / "data")  # like a restore from before the stream
    with Service(tmp_path, **ALLOWED) as service:
        run(service, cluster, TABLE)
        await_status(service.client(), stream, "FAILED", "INTERNAL_ERROR")


@pytest.mark.release
def test_undelivered_commits_outlive_all_members(tmp_path: Path, aws: Aws) -> None:
    with Fleet(tmp_path, *[EAST] * 4, idle_seconds=1, host_lost_seconds=3, **ALLOWED_IN_FLEET) as fleet:
        target = Target(cluster := fleet.client().create_cluster())
        stream = target.attach(fleet.client())
        fleet.run(0, cluster, TABLE)
        fleet.sleep()
        aws.failure = "ProvisionedThroughputExceededException"
        for number in (founders := fleet.hosts_of(cluster["identifier"])):
            fleet.run(number, cluster, f"INSERT INTO t VALUES ({number})")
            fleet.destroy(number)
            fleet.settle()
            fleet.start(number)
        await_status(fleet.client(), stream, "IMPAIRED", "KINESIS_THROUGHPUT_EXCEEDED")
        aws.failure = ""
        assert target.await_rows(*founders) == founders
        await_status(fleet.client(), stream, "ACTIVE")


@pytest.mark.release
@pytest.mark.parametrize("standbys", [(), (EAST,)])
def test_a_stream_has_the_commits_of_all_regions(tmp_path: Path, standbys: tuple[str, ...]) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, *standbys, idle_seconds=1, **ALLOWED_IN_FLEET) as fleet:
        east, ohio = fleet.pair()
        fleet.settle()
        targets = Target(east), Target(ohio)
        targets[0].attach(fleet.client(EAST))
        stream = targets[1].attach(fleet.client(OHIO))
        fleet.run(0, east, TABLE)
        fleet.sleep()
        fleet.run(0, east, "INSERT INTO t VALUES (1)")
        fleet.kill(fleet.voter_of(east))
        fleet.run(1, ohio, "INSERT INTO t VALUES (2)")
        for cluster, target in zip((east, ohio), targets, strict=True):
            target.await_rows(1, 2)
            assert {each["source"]["cluster"] for each in target.records()} == {cluster["identifier"]}
        fleet.client(OHIO).delete_stream(**ids(stream))
        fleet.client(OHIO).get_waiter("stream_not_exists").wait(**ids(stream), WaiterConfig=QUICKLY)
        assert len(fleet.run(1, ohio, SLOTS)) == 1


@pytest.mark.release
def test_a_stack_tags_replaces_and_deletes_a_stream(service: Service) -> None:
    dsql, stacks = service.client(), service.client(service_name="cloudformation")
    kinesis = Target(dsql.create_cluster()).request["targetDefinition"]["kinesis"]
    target = {"Kinesis": {"StreamArn": kinesis["streamArn"], "RoleArn": kinesis["roleArn"]}}

    def body(of: str) -> str:
        properties = {
            "ClusterIdentifier": {"Ref": of},
            "TargetDefinition": target,
            "Ordering": "UNORDERED",
            "Format": "JSON",
        }
        return template(
            S={"Type": "AWS::DSQL::Stream", "Properties": properties}, A=cluster_resource(), B=cluster_resource()
        )

    arn = stacks.create_stack(StackName="s", TemplateBody=body("A"))["StackId"]
    made = ended(stacks, arn, "CREATE_COMPLETE")
    stacks.update_stack(StackName="s", UsePreviousTemplate=True, Tags=[{"Key": "k", "Value": "v"}])
    assert ended(stacks, arn, "UPDATE_COMPLETE") == made
    assert dsql.list_tags_for_resource(resourceArn=made["S"])["tags"] == {"k": "v"}
    stacks.update_stack(StackName="s", TemplateBody=body("B"))
    assert made["B"] in ended(stacks, arn, "UPDATE_COMPLETE")["S"]
    assert [len(dsql.list_streams(clusterIdentifier=made[name])["streams"]) for name in "AB"] == [0, 1]
    stacks.delete_stack(StackName="s")
    assert ended(stacks, arn, "DELETE_COMPLETE") == {}


@pytest.mark.release
def test_a_suspended_cluster_sends_nothing_and_loses_nothing(tmp_path: Path, aws: Aws) -> None:
    with Service(tmp_path, webhook_destinations_allowed="127.0.0.1", **ALLOWED) as service, closing(Receiver()) as hook:
        target = Target(cluster := service.client().create_cluster())
        target.attach(service.client())
        aws.failure, hook.status = "KMSAccessDeniedException", 503
        for statement in (TABLE, f"SELECT sys.create_webhook('w', '{hook.url}', 't')", "INSERT INTO t VALUES (1)"):
            run(service, cluster, statement)
        command(service, f"fleet suspend {cluster['identifier']}")
        with keep_awake(service.directory / "clusters" / cluster["identifier"] / "data"):  # as a backup does
            aws.failure, hook.status = "", 200
            time.sleep(5)
            assert (target.records(), hook.bodies) == ([], [])
            command(service, f"fleet resume {cluster['identifier']}")
            target.await_rows(1)
            until(lambda: hook.bodies)
