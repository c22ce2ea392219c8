"""Templates are evaluated as in AWS's reference, hostile ones are refused, and steps survive the loss of their host.

The runner works on real records in this process. A lost host is a call that takes effect but never returns.
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from deploy.control.service.cloudformation import runner
from deploy.control.service.cloudformation.api import CloudFormation, CreateStack, DeleteStack, _check
from deploy.control.service.cloudformation.stacks import STACKS, Plan, Stack
from deploy.control.service.clusters import ClusterStore
from deploy.control.service.model import ApiError
from deploy.control.service.operations import Caller, Operations
from deploy.control.service.settings import ServiceSettings
from tests.deploy.control.service.aws import MemoryTables

ONE = "Resources: {A: {Type: AWS::DSQL::Cluster, Properties: {DeletionProtectionEnabled: no}}}\n"


def planned(body: str) -> Plan:
    stack = Stack("arn:aws:cloudformation:us-east-1:000000000000:stack/s/1", "s", 0)
    return _check(CreateStack(template_body=body), stack, None)[1]


def output(value: str) -> str:
    return f"{ONE}Mappings: {{M: {{us-east-1: {{k: [1, 02]}}}}}}\nOutputs:\n  O:\n    Value: {value}"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ('!Join ["-", !FindInMap [M, !Ref "AWS::Region", k]]', "1-02"),
        ('!Select [2, !Split ["|", "a||c"]]', "c"),
        ('!Sub ["${a}${!b}${AWS::AccountId}", {a: !Base64 x}]', "eA==${b}000000000000"),
        ('{"Fn::Select":[2,{"Fn::Split":[":",{"Fn::Sub":"${A.ResourceArn}"}]}]}', "dsql"),
    ],
)
def test_functions(value: str, expected: str) -> None:
    assert planned(output(value)).outputs[0]["OutputValue"] == expected


def test_json_may_have_tabs_and_escapes() -> None:
    body = {"Resources": {"A": {"Type": "AWS::DSQL::Cluster"}}, "Outputs": {"O": {"Value": "é\N{SNAKE}"}}}
    assert planned(json.dumps(body, indent="\t")).outputs[0]["OutputValue"] == "é\N{SNAKE}"


REFUSED = {
    "aliases": "a: &a [1]\nb: [*a, *a]",
    "levels deep": "- " * 25_000,
    "larger than": ONE + "#" * 52_000,
    "python/object": "a: !!python/object/apply:os.system [id]",
    "repeated": ONE + ONE,
    "Expected object": "",
    "format error": "a: [\0",
    "too large": output('!Sub ["${a}${a}${a}${a}${a}", {a: ' * 15 + "x" + "}]" * 15),
    "evaluated": output(f"!Join [{'x' * 20_000}, !Split [a, {'a' * 100}]]"),
    "circular": ONE + "Conditions: {C: !Not [!Condition C]}",
    "Circular": "Resources: {A: {Type: AWS::DSQL::Cluster, DependsOn: A}}",
    "AWS::S3::Bucket": "Resources: {A: {Type: AWS::S3::Bucket}}",
    "Snapshot": "Resources: {A: {Type: AWS::DSQL::Cluster, DeletionPolicy: Snapshot}}",
    "MetricGroups": ONE.replace("DeletionProtectionEnabled", "MetricGroups"),
    "Transform": ONE + "Transform: AWS::Serverless-2016-10-31",
    "Fn::ImportValue": output("!ImportValue x"),
    "dynamic references": output("'{{resolve:ssm:x}}'"),
    "no attribute Port": output("!GetAtt A.Port"),
    "Unresolved": output("!Ref B"),
    "Outputs": output("[a]"),
    "must have values": ONE + "Parameters: {P: {Type: String}}",
    "MaxValue": ONE + "Parameters: {P: {Type: Number, Default: 10, MaxValue: 9}}",
    "AllowedPattern": ONE + f"Parameters: {{P: {{Type: String, Default: {'a' * 99}, AllowedPattern: (a+)+b}}}}",
    "rule R": ONE + "Rules: {R: {Assertions: [{Assert: !Contains [[a], b]}]}}",
}


@pytest.mark.parametrize("message", REFUSED)
def test_refusals(message: str) -> None:
    with pytest.raises(ApiError, match=message):
        planned(REFUSED[message])


@pytest.mark.parametrize("fault", ["dies after its call", "dies, and the key is revoked", "pauses before its call"])
def test_another_host_continues(fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "TAKEOVER_SECONDS", 0.01)
    settings, stopped, resumed = ServiceSettings(data_directory=str(tmp_path)), asyncio.Event(), asyncio.Event()
    store, tables = ClusterStore(settings), MemoryTables()
    operations = Operations(settings, store)

    async def faulty(*call: Any) -> object:
        if "dies" in fault:
            await operations.call(*call)
        stopped.set()
        await resumed.wait()
        return await operations.call(*call)

    async def ended() -> Stack:
        while (stack := next(iter(tables.read(STACKS).values()))).is_running:
            for each in store.all():
                if each.status == "DELETING":
                    await store.erase(each.identifier)
            await asyncio.sleep(0.01)
        return stack

    async def run() -> None:
        first, second = (
            runner.Runner(settings, each, store, tables, AsyncMock()) for each in (Mock(call=faulty), operations)
        )
        caller, other = (Caller(first.keys.create(name), "::1", settings.region) for name in "ab")
        await CloudFormation(first).service.call(CreateStack("s", template_body=ONE), caller)
        await stopped.wait()
        if "revoked" in fault:
            first.keys.revoke(caller.key.id)
        watching = asyncio.create_task(second.run())
        stack = await ended()
        assert stack.status == ("ROLLBACK_FAILED" if "revoked" in fault else "CREATE_COMPLETE")
        assert [stack.resources[0].physical_id] == [each.identifier for each in store.all()]
        await CloudFormation(second).service.call(DeleteStack("s"), other)
        assert (await ended()).status == "DELETE_COMPLETE"
        resumed.set()
        await asyncio.gather(*first._tasks.values())
        assert store.all() == []
        watching.cancel()

    asyncio.run(run())
