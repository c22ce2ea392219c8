"""CloudFormation, STS and CloudTrail on one service, through boto3. The expected statuses are those of AWS's guides."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from frontend.wire.auth.access_keys import AccessKey
from tests.deploy.control.fleet.fleets import until
from tests.deploy.control.service.aws import Service, denying, refused
from tests.deploy.control.service.oidc import Issuer, access_key_command

pytestmark = [pytest.mark.xdist_group("aws-services"), pytest.mark.long]
INVALID = "ValidationError"
SHOP = """
AWSTemplateFormatVersion: 2010-09-09
Parameters:
  Stage: {Type: String, Default: test, AllowedValues: [test, live]}
  Secret: {Type: String, NoEcho: true, Default: ""}
Conditions:
  IsLive: !Equals [!Ref Stage, live]
Resources:
  Reports:
    Type: AWS::DSQL::Cluster
    Condition: IsLive
    Properties:
      DeletionProtectionEnabled: false
      Tags: [{Key: of, Value: !Ref Shop}]
  Shop:
    Type: AWS::DSQL::Cluster
    Properties:
      DeletionProtectionEnabled: false
      RecoveryPeriodInDays: !If [IsLive, 7, !Ref "AWS::NoValue"]
      Tags: [{Key: !Ref Stage, Value: !Sub "${AWS::StackName}-${AWS::Region}"}]
Outputs:
  Endpoint: {Value: !GetAtt Shop.Endpoint}
"""


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("aws")) as running:
        yield running


def clients(service: Service, digit: int, **attributes: Any) -> list[Any]:
    key = service.new_key(account=str(digit) * 12, **attributes)
    return [service.client(key, service_name=name) for name in ("cloudformation", "dsql", "cloudtrail")]


def cluster(**properties: object) -> dict[str, Any]:
    return {"Type": "AWS::DSQL::Cluster", "Properties": {"DeletionProtectionEnabled": False, **properties}}


def template(**resources: object) -> str:
    return json.dumps({"Resources": resources})


def ended(stacks: Any, name: str, status: str) -> dict[str, str]:
    """Wait for a stack's operation, check its result, and return the IDs of the resources."""
    while (found := stacks.describe_stacks(StackName=name)["Stacks"][0])["StackStatus"].endswith("_IN_PROGRESS"):
        time.sleep(0.1)
    assert found["StackStatus"] == status, found.get("StackStatusReason")
    resources = stacks.describe_stack_resources(StackName=name)["StackResources"]
    return {each["LogicalResourceId"]: each["PhysicalResourceId"] for each in resources}


def identifiers(dsql: Any) -> set[str]:
    return {each["identifier"] for each in dsql.list_clusters()["clusters"]}


def events(trail: Any, **attribute: str) -> list[dict[str, Any]]:
    wanted = [{"AttributeKey": key, "AttributeValue": value} for key, value in attribute.items()]
    pages = trail.get_paginator("lookup_events").paginate(LookupAttributes=wanted, PaginationConfig={"PageSize": 3})
    return pages.build_full_result()["Events"]


def test_a_stack_from_creation_to_deletion(service: Service) -> None:
    stacks, dsql, trail = clients(service, 1)
    secret = [{"ParameterKey": "Secret", "ParameterValue": "hunter2"}]
    request = {"StackName": "shop", "TemplateBody": SHOP, "Parameters": secret}
    arn = stacks.create_stack(**request, ClientRequestToken="1")["StackId"]
    assert stacks.create_stack(**request, ClientRequestToken="1")["StackId"] == arn
    refused("AlreadyExistsException", "shop", stacks.create_stack, **request)
    [shop] = ended(stacks, "shop", "CREATE_COMPLETE").values()
    [described] = stacks.describe_stacks()["Stacks"]
    assert described["Outputs"][0]["OutputValue"] == dsql.get_cluster(identifier=shop)["endpoint"]
    assert "hunter2" not in str(described) + (service.directory / "audit.log").read_text()
    refused(INVALID, "No updates", stacks.update_stack, **request)
    refused(INVALID, "RoleARN", stacks.update_stack, **request, RoleARN="arn:aws:iam::111111111111:role/r")
    refused(INVALID, "DetectStackDrift", stacks.detect_stack_drift, StackName="shop")
    refused(INVALID, "does not exist", clients(service, 2)[0].describe_stacks, StackName=arn)

    live = [{"ParameterKey": "Stage", "ParameterValue": "live"}]
    change = stacks.create_change_set(StackName="shop", ChangeSetName="c", UsePreviousTemplate=True, Parameters=live)
    changes = stacks.describe_change_set(ChangeSetName=change["Id"])["Changes"]
    assert [each["ResourceChange"]["Action"] for each in changes] == ["Modify", "Add"]
    stacks.execute_change_set(ChangeSetName=change["Id"])
    assert dsql.get_cluster(identifier=ended(stacks, "shop", "UPDATE_COMPLETE")["Reports"])["tags"] == {"of": shop}
    found = dsql.get_cluster(identifier=shop)
    assert (found["tags"], found["recoveryDetails"]["recoveryPeriodInDays"]) == ({"live": "shop-us-east-1"}, 7)

    stacks.delete_stack(StackName="shop")
    assert (ended(stacks, arn, "DELETE_COMPLETE"), identifiers(dsql)) == ({}, set())
    names = [each["EventName"] for each in events(trail, ResourceName=shop) if each["ReadOnly"] == "false"]
    assert names == ["DeleteCluster", "UpdateCluster", "CreateCluster"]


def test_failures_are_rolled_back(service: Service) -> None:
    stacks, dsql, _ = clients(service, 3)
    bad = cluster(PolicyDocument="{}") | {"DependsOn": ["A", "B"]}
    stacks.create_stack(StackName="bad", TemplateBody=template(A=cluster(), B=cluster(), C=bad))
    assert (ended(stacks, "bad", "ROLLBACK_COMPLETE"), identifiers(dsql)) == ({}, set())
    stacks.create_stack(StackName="s", TemplateBody=template(A=cluster(), Removed=cluster()))
    before = ended(stacks, "s", "CREATE_COMPLETE")
    changed = cluster(Tags=[{"Key": "k", "Value": "v"}], PolicyDocument=denying("DbConnect"), RecoveryPeriodInDays=9)
    stacks.update_stack(StackName="s", TemplateBody=template(A=changed, B=cluster(), C=bad))
    assert (ended(stacks, "s", "UPDATE_ROLLBACK_COMPLETE"), identifiers(dsql)) == (before, {*before.values()})
    found = dsql.get_cluster(identifier=before["A"])
    assert (found["tags"], found["recoveryDetails"]["recoveryPeriodInDays"]) == ({}, 1)
    refused("ResourceNotFoundException", "no policy", dsql.get_cluster_policy, identifier=before["A"])


def test_a_stack_overrides_no_privilege_and_no_protection(service: Service) -> None:
    stacks, dsql, _ = clients(service, 4)
    body = template(Kept=cluster() | {"DeletionPolicy": "Retain"}, Protected={"Type": "AWS::DSQL::Cluster"})
    reader, _, trail = clients(service, 4, actions=["dsql:Get*"])
    refused("AccessDenied", "dsql:UpdateStack", reader.create_stack, StackName="s", TemplateBody=body)
    with pytest.raises(trail.exceptions.ClientError, match="AccessDenied.*dsql:LookupEvents"):
        trail.lookup_events()
    clients(service, 4, actions=["dsql:*Stack"])[0].create_stack(StackName="weak", TemplateBody=body)
    assert (ended(reader, "weak", "ROLLBACK_COMPLETE"), identifiers(dsql)) == ({}, set())
    assert "dsql:CreateCluster" in str(reader.describe_stack_events(StackName="weak"))
    arn = stacks.create_stack(StackName="s", TemplateBody=body)["StackId"]
    made = ended(stacks, arn, "CREATE_COMPLETE")
    stacks.delete_stack(StackName="s")
    assert list(ended(stacks, arn, "DELETE_FAILED")) == ["Protected"]
    dsql.update_cluster(identifier=made["Protected"], deletionProtectionEnabled=False)
    stacks.delete_stack(StackName="s")
    assert (ended(stacks, arn, "DELETE_COMPLETE"), identifiers(dsql)) == ({}, {made["Kept"]})


def test_a_role_is_assumed_used_and_revoked(service: Service) -> None:
    sts, trail = service.client(service_name="sts"), service.client(service_name="cloudtrail")
    with Issuer() as issuer:
        role, token = issuer.create_role(service.directory, "shop"), issuer.token()
        assume, request = sts.assume_role_with_web_identity, {"RoleArn": role["principal"], "RoleSessionName": "web"}
        for code, wrong in (
            ("AccessDenied", issuer.token(sub="other:shop:web")),
            ("AccessDenied", issuer.token(aud="not-sts.amazonaws.com")),
            ("ExpiredTokenException", issuer.token(exp=1)),
            ("InvalidIdentityToken", issuer.token(exp=None)),
            ("InvalidIdentityToken", issuer.token(iss=f"{issuer.url}/other")),
            ("InvalidIdentityToken", issuer.token(ec.generate_private_key(ec.SECP256R1()))),
            ("InvalidIdentityToken", issuer.token("s" * 32, "HS256")),
            ("InvalidIdentityToken", issuer.token("", "none")),
        ):
            refused(code, "", assume, **request, WebIdentityToken=wrong)
        refused(INVALID, "Policy", assume, **request, WebIdentityToken=token, Policy="{}")
        given = [assume(**request, WebIdentityToken=token)["Credentials"] for _ in range(2)]
    first, second = (AccessKey(each["AccessKeyId"], each["SecretAccessKey"], "", (), 0) for each in given)
    identity = service.client(first, service_name="sts").get_caller_identity()
    assert identity["Arn"] == "arn:aws:sts::000000000000:assumed-role/shop/web"
    stored = service.keys.find(role["id"])
    expired = stored.new_session("web", -1)
    refused("UnrecognizedClientException", "", service.client(stored).list_clusters)
    refused("ExpiredTokenException", "", service.client(expired).list_clusters)
    prolonged = AccessKey(first.id, expired.secret, "", (), 0)
    refused("InvalidSignatureException", "", service.client(prolonged).list_clusters)

    dsql = service.client(second, aws_session_token=given[1]["SessionToken"])
    created = dsql.create_cluster()
    with pytest.raises(psycopg.OperationalError, match="expired"):
        service.connect(created, service.client(expired).generate_db_connect_admin_auth_token(created["endpoint"]))
    access_key_command(service.directory, "revoke", first.id)
    refused("UnrecognizedClientException", "", service.client(first).list_clusters)
    with service.connect(created, dsql.generate_db_connect_admin_auth_token(created["endpoint"])) as session:
        access_key_command(service.directory, "revoke", role["id"])
        with pytest.raises(psycopg.OperationalError):
            until(lambda: not session.execute("SELECT 1"))
    refused("UnrecognizedClientException", "", dsql.list_clusters)
    refused("InvalidIdentityToken", "", assume, **request, WebIdentityToken=token)

    names = [
        each["EventName"] for each in events(trail, AccessKeyId=second.id) + events(trail, ResourceName=role["id"])
    ]
    assert names == ["CreateCluster", "AssumeRoleWithWebIdentity", "RevokeAccessKey", "CreateAccessKey"]
    assert events(clients(service, 5)[2]) == []
    shown = (service.directory / "audit.log").read_text() + str(role)
    assert not any(each in shown for each in (token, stored.secret, second.secret, given[1]["SessionToken"]))


def test_a_cluster_s_account_sees_the_calls_of_others(service: Service) -> None:
    (_, dsql, trail), (stacks, foreign, foreign_trail) = clients(service, 6), clients(service, 7)
    allow = {"Effect": "Allow", "Principal": "*", "Action": ["dsql:GetCluster", "dsql:UpdateCluster"], "Resource": "*"}
    name = dsql.create_cluster(policy=json.dumps({"Statement": allow}))["identifier"]
    foreign.get_cluster(identifier=name)
    foreign.update_cluster(identifier=name, deletionProtectionEnabled=False)
    refused("AccessDeniedException", "", foreign.delete_cluster, identifier=name)
    clone = cluster(Source={"PointInTime": {"SourceClusterIdentifier": name}})
    stacks.create_stack(StackName="s", TemplateBody=template(A=clone))
    ended(stacks, "s", "ROLLBACK_COMPLETE")
    for each in (trail, foreign_trail):
        found = [one for one in events(each, EventSource="dsql.amazonaws.com") if "7" * 12 in one["CloudTrailEvent"]]
        assert [one["EventName"] for one in found] == [
            f"{verb}Cluster" for verb in ("Create", "Delete", "Update", "Get")
        ]


@pytest.mark.parametrize(
    ("member", "values"), [("deletionProtectionEnabled", (False, True)), ("recoveryPeriodInDays", (1, 9))]
)
def test_the_retry_of_a_call_without_effect_undoes_nothing(service: Service, member: str, values: Any) -> None:
    dsql, (first, later) = service.client(), values
    name = dsql.create_cluster(**{member: first})["identifier"]
    for token, value in (("first", first), ("later", later), ("first", first)):
        dsql.update_cluster(identifier=name, clientToken=token, **{member: value})
    assert ((found := dsql.get_cluster(identifier=name)) | found["recoveryDetails"])[member] == later
