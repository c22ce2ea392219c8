"""AWS's unmodified CLI, CDK and boto3 use the services around DSQL. The test installs the first two."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import boto3
import pytest

from loadtest.service import sourced
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import Service, refused
from tests.deploy.control.service.oidc import Issuer, access_key_command
from tests.deploy.control.service.test_aws_services import SHOP, cluster, ended, events, identifiers, template
from tests.products.products import Product, environment

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("aws-clients"), pytest.mark.timeout(1800)]
APP = """
const cdk = require("aws-cdk-lib");
const stack = new cdk.Stack(new cdk.App(), "Shop");
const stage = new cdk.CfnParameter(stack, "Stage", {default: "test"});
const tags = [{key: stage.valueAsString, value: "yes"}];
const cluster = new cdk.aws_dsql.CfnCluster(stack, "Shop", {deletionProtectionEnabled: false, tags});
new cdk.CfnOutput(stack, "Endpoint", {value: cluster.attrEndpoint});
"""


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    directory = tmp_path_factory.mktemp("fleet")
    with Fleet(directory, EAST, EAST, EAST, EAST, backup_target=str(directory / "backups")) as started:
        yield started


def run(directory: Path, variables: dict[str, str], *command: object) -> str:
    variables = variables | {"PATH": os.environ["PATH"], "HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true"}
    result = subprocess.run(list(map(str, command)), cwd=directory, env=variables, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.parametrize("source", ["yaml", "cdk"])
def test_the_cli_deploys_updates_and_deletes(fleet: Fleet, source: str, tmp_path: Path) -> None:
    (file := tmp_path / "source").write_text(SHOP if source == "yaml" else APP)
    if source == "cdk":
        modules = environment(Product("cdk", ".mjs", ("aws-cdk", "aws-cdk-lib", "constructs"))) / "node_modules"
        variables = {"NODE_PATH": str(modules), "CDK_DISABLE_CLI_TELEMETRY": "true"}
        run(tmp_path, variables, modules / ".bin/cdk", "synth", "--no-notices", "--app", "node source")
        file = tmp_path / "cdk.out/Shop.template.json"
        assert all(each in file.read_text() for each in ("CDKMetadataAvailable", "CheckBootstrapVersion"))
    program, dsql = environment(Product("awscli", ".py", ("awscli",))) / "bin/aws", fleet.client()
    before, variables = identifiers(dsql), sourced(fleet.data(0) / "dsql.env")

    def aws(*words: object) -> str:
        return run(tmp_path, variables, program, "cloudformation", *words, "--stack-name", source)

    for stage in ("test", "live"):
        aws("deploy", "--template-file", file, "--parameter-overrides", f"Stage={stage}")
        [stack] = json.loads(aws("describe-stacks"))["Stacks"]
        assert list(dsql.get_cluster(identifier=stack["Outputs"][0]["OutputValue"][:26])["tags"]) == [stage]
    assert "No changes to deploy" in aws("deploy", "--template-file", file, "--no-fail-on-empty-changeset")
    aws("delete-stack")
    ended(stacks := fleet.client(service_name="cloudformation"), stack["StackId"], "DELETE_COMPLETE")
    aws("wait", "stack-delete-complete")
    assert identifiers(dsql) == before
    found = stacks.describe_stack_events(StackName=stack["StackId"])["StackEvents"]
    times = {
        each["ResourceStatus"]: each["Timestamp"].timestamp() for each in found if each["LogicalResourceId"] == source
    }
    for verb in ("CREATE", "UPDATE", "DELETE"):
        print(f"{source}: {verb} took {times[f'{verb}_COMPLETE'] - times[f'{verb}_IN_PROGRESS']:.1f} s")


def test_a_workload_needs_no_key(fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Issuer() as issuer:
        role = issuer.create_role(fleet.data(1), "shop")
        (tmp_path / "token").write_text(issuer.token() + "\n")
        variables = {name: text for name, text in sourced(fleet.data(2) / "dsql.env").items() if "KEY" not in name}
        variables |= {"AWS_ROLE_ARN": role["principal"], "AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token")}
        with monkeypatch.context() as patch:
            patch.setattr(os, "environ", variables)
            dsql, backup, trail = map(boto3.Session().client, ("dsql", "backup", "cloudtrail"))
            created = dsql.create_cluster()
    fleet.run(0, created, "CREATE TABLE t (i int PRIMARY KEY)")
    for number, host in fleet.services.items():
        with host.connect(created, dsql.generate_db_connect_admin_auth_token(created["endpoint"])) as session:
            session.execute("INSERT INTO t VALUES (%s)", [number])
    began, as_role = time.monotonic(), {"IamRoleArn": role["principal"]}
    job = backup.start_backup_job(BackupVaultName="Default", ResourceArn=created["arn"], **as_role)
    until(lambda: backup.describe_backup_job(BackupJobId=job["BackupJobId"])["State"] == "COMPLETED")
    job = backup.start_restore_job(RecoveryPointArn=job["RecoveryPointArn"], Metadata={}, **as_role)["RestoreJobId"]
    until(lambda: backup.describe_restore_job(RestoreJobId=job)["Status"] == "COMPLETED")
    restored = dsql.get_cluster(identifier=backup.describe_restore_job(RestoreJobId=job)["CreatedResourceArn"][-26:])
    assert fleet.run(0, restored, "SELECT count(*) FROM t") == [(len(fleet.services),)]
    print(f"backup and restore took {time.monotonic() - began:.1f} s")
    names = {each["EventName"] for each in events(trail, Username="shop")}
    assert names >= {"AssumeRoleWithWebIdentity", "DbConnectAdmin", "StartBackupJob", "StartRestoreJob"}
    access_key_command(fleet.data(0), "revoke", role["id"])
    refused("UnrecognizedClientException", "", dsql.list_clusters)


def test_a_stack_and_its_events_outlive_their_host(fleet: Fleet) -> None:
    dsql, stacks, trail = (fleet.client(service_name=name) for name in ("dsql", "cloudformation", "cloudtrail"))
    before, body = identifiers(dsql), template(**{f"C{number}": cluster() for number in range(10)})
    fleet.drain(fleet.name(3))
    fleet.client(number=3, service_name="cloudformation").create_stack(StackName="ten", TemplateBody=body)
    until(lambda: identifiers(dsql) != before)
    fleet.destroy(3)
    began, count = time.monotonic(), len(identifiers(dsql) - before)
    made = ended(stacks, "ten", "CREATE_COMPLETE")
    print(f"the host was destroyed after {count} of 10 clusters; the rest took {time.monotonic() - began:.1f} s")
    assert (len(made), identifiers(dsql) - before) == (10, set(made.values()))
    assert len(events(trail, EventName="CreateStack")) == 1
    assert {each["EventName"] for each in events(trail, EventSource="boreal")} >= {"JoinHost", "DrainHost"}
    assert events(trail, ResourceName="system") == []


def test_a_role_survives_a_rotation(fleet: Fleet) -> None:
    with Issuer() as issuer:
        role, sts = issuer.create_role(fleet.data(0), "rotated"), fleet.client(service_name="sts")

        def assume() -> str:
            request = {"RoleArn": role["principal"], "RoleSessionName": "web", "WebIdentityToken": issuer.token()}
            return sts.assume_role_with_web_identity(**request)["Credentials"]["AccessKeyId"]

        old = assume()
        boreal("fleet", "rotate", "--data", fleet.data(0))
        new = assume()
    boreal("fleet", "rotate", "--finish", "--yes", "--data", fleet.data(0))
    assert [fleet.services[1].keys.find(each) is not None for each in (old, new)] == [False, True]


def test_stacks_peer_their_clusters_and_survive_the_joining_of_their_service(tmp_path: Path) -> None:
    with Service(tmp_path / "1", region=OHIO) as plain:
        (ohio := plain.client(service_name="cloudformation")).create_stack(StackName="old", TemplateBody=SHOP)
        [shop] = ended(ohio, "old", "CREATE_COMPLETE").values()
        point = {"SourceClusterIdentifier": shop, "Target": {"Timestamp": datetime.now(UTC).isoformat()}}
        ohio.create_stack(StackName="copy", TemplateBody=template(C=cluster(Source={"PointInTime": point})))
        assert plain.client().get_cluster(identifier=ended(ohio, "copy", "CREATE_COMPLETE")["C"])["status"] == "ACTIVE"
    with contextlib.ExitStack() as closing:
        closing.push(fleet := Fleet(tmp_path, EAST, OHIO, WEST))  # the old clusters lack the hosts to settle
        fleet.start(0, 1, 2)
        until(lambda: [each.state for each in fleet.status().hosts] == ["up"] * 3)
        stacks, arns = {region: fleet.client(region, service_name="cloudformation") for region in (EAST, OHIO)}, []
        assert ended(stacks[OHIO], "old", "CREATE_COMPLETE") == {"Shop": shop}
        for region, verb in ((EAST, "create"), (OHIO, "create"), (EAST, "update")):
            body = template(C=cluster(MultiRegionProperties={"WitnessRegion": WEST, "Clusters": arns}))
            getattr(stacks[region], f"{verb}_stack")(StackName="pair", TemplateBody=body)
            [made] = ended(stacks[region], "pair", f"{verb.upper()}_COMPLETE").values()
            arns = [fleet.client(region).get_cluster(identifier=made)["arn"]]
        assert fleet.client().get_cluster(identifier=made)["status"] == "ACTIVE"
        for each in stacks.values():
            each.delete_stack(StackName=(arn := each.describe_stacks(StackName="pair")["Stacks"][0]["StackId"]))
            ended(each, arn, "DELETE_COMPLETE")
        assert identifiers(fleet.client()) == set()
