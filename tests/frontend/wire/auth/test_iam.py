"""Signatures, access keys and cluster policies, without a node.

Goal: we accept what AWS's signer signs and nothing that was altered, and policies decide as AWS documents.

Method: botocore signs the requests. The expected decisions come from "Policy evaluation logic" in the IAM User Guide.
Tokens are tested against a real node in tests/deploy/server/node/test_iam.py.
"""

from __future__ import annotations

import json
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from hypothesis import given, settings
from hypothesis import strategies as st

from frontend.wire.auth import access_keys
from frontend.wire.auth.access_keys import AccessKey, AccessKeyError, AccessKeys
from frontend.wire.auth.policies import InvalidPolicy, is_allowed, parse_policy
from frontend.wire.auth.sigv4 import InvalidSignature, create_token, sign_request, verify_request, verify_token
from tests.tiers import examples

ID, SECRET = "TESTKEY", "0123456789abcdef/+"
OWN, OTHER = "000000000000", "111111111111"
CLUSTER = f"arn:aws:dsql:us-east-1:{OWN}:cluster/abc"
PATH = "/tags/arn%3Aaws%3Adsql%3Aus-east-1%3A0%3Acluster%2Fabc?tagKeys=b%20%C3%A4&tagKeys=a"


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> AccessKeys:
    found = AccessKeys(tmp_path_factory.mktemp("keys") / "keys.json")
    found.create("mona", key_id=ID, secret=SECRET)
    return found


def test_a_request_is_accepted_only_as_it_was_signed(keys: AccessKeys, monkeypatch: pytest.MonkeyPatch) -> None:
    request = AWSRequest("POST", f"http://localhost:9{PATH}", {"Content-Type": "application/json"}, b"{}")
    SigV4Auth(Credentials(ID, SECRET, "session+/="), "dsql", "us-east-1").add_auth(request)
    headers = {**request.headers, "Host": "localhost:9"}
    right: dict[str, Any] = {"method": "POST", "raw_path": PATH, "headers": headers, "body": b"{}"}
    right |= {"keys": keys, "region": "us-east-1"}
    assert verify_request(**right).key.id == ID
    ours = sign_request(ID, SECRET, "us-east-1", "POST", f"http://localhost:9{PATH}", b"{}")
    assert verify_request(**{**right, "headers": ours}).key.id == ID
    changes: list[dict[str, Any]] = [
        {"method": "DELETE"},
        {"raw_path": PATH + "&tagKeys=c"},
        {"raw_path": PATH.replace("abc", "abd")},
        {"body": b"{ }"},
        {"region": "us-east-2"},
        {"headers": {**headers, "Host": "localhost:10"}},
        {"headers": {}},
    ]
    for change in changes:
        with pytest.raises(InvalidSignature):
            verify_request(**right | change)
    later = time.time() + 400
    monkeypatch.setattr(time, "time", lambda: later)
    with pytest.raises(InvalidSignature, match="Signature expired"):
        verify_request(**right)


@settings(max_examples=examples(200), deadline=None)
@given(st.integers(len("host/"), 300), st.text(st.characters(exclude_characters="&%"), min_size=1, max_size=4))
def test_an_altered_token_is_refused(keys: AccessKeys, place: int, insertion: str) -> None:
    token = create_token(ID, SECRET, "us-east-1", "host", "DbConnect")
    with pytest.raises(InvalidSignature):
        verify_token(token[:place] + insertion + token[place:], keys, "us-east-1")


def test_concurrent_changes_of_keys_are_all_kept(tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    with ThreadPoolExecutor(4) as pool:
        created = set(pool.map(lambda number: AccessKeys(file).create(f"user{number}"), range(12)))
    assert set(AccessKeys(file).all()) == created
    assert list(tmp_path.iterdir()) == [file]
    assert file.stat().st_mode & 0o777 == 0o600


def test_import_and_revocation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_keys, "KEYS_MAX", 2)
    keys = AccessKeys(tmp_path / "keys.json")
    key = keys.create("ci", key_id=ID, secret=SECRET)
    assert keys.create("ci", key_id=ID, secret=SECRET) == key
    assert SECRET not in repr(key)
    with pytest.raises(AccessKeyError, match="already exists"):
        keys.create("ci", key_id=ID, secret=SECRET + "x")
    with pytest.raises(AccessKeyError, match="invalid secret"):
        keys.create("ci", secret="test")
    keys.create("second")
    with pytest.raises(AccessKeyError, match="revoke one first"):
        keys.create("third")
    AccessKeys(keys.path).revoke(ID)
    assert keys.find(ID) is None
    assert SECRET not in keys.path.read_text()
    with pytest.raises(AccessKeyError, match="was revoked"):
        keys.create("ci", key_id=ID, secret=SECRET)
    assert keys.create("role/third").principal == f"arn:aws:iam::{OWN}:role/third"
    assert len(keys.all()) == 2


def statement(effect: str = "Allow", principal: object = "*", **elements: object) -> dict[str, object]:
    named = principal if principal == "*" else {"AWS": principal}
    return {"Effect": effect, "Principal": named, "Action": "dsql:*", "Resource": "*", **elements}


OFFICE = {"aws:SourceIp": ["10.0.0.0/8", "2001:db8::/32"]}


@pytest.mark.parametrize(
    ("account", "action", "address", "statements", "expected"),
    [
        (OWN, "dsql:dbconnect", "10.0.0.1", [], True),
        (OWN, "dsql:Get*", "10.0.0.1", [], False),
        (OWN, "dsql:Get*", "10.0.0.1", [statement("Allow", f"arn:aws:iam::{OWN}:user/mona")], True),
        (OWN, "dsql:Get*", "10.0.0.1", [statement("Allow", f"arn:aws:iam::{OWN}:user/paul")], False),
        (OWN, "dsql:Get*", "10.0.0.1", [statement("Allow", f"arn:aws:iam::{OWN}:root")], False),
        (OWN, "*", "10.0.0.1", [statement(), statement("Deny", OWN)], False),
        (OWN, "*", "10.0.0.1", [statement("Deny", Action="dsql:DbConnectAdmin")], True),
        (OWN, "*", "10.0.0.1", [statement("Deny", Resource=CLUSTER + "d")], True),
        (OWN, "*", "10.0.0.1", [statement("Deny", Resource=["arn:aws:dsql:*:*:cluster/a?c"])], False),
        (OWN, "*", "::ffff:10.0.0.1", [statement("Deny", Condition={"NotIpAddress": OFFICE})], True),
        (OWN, "*", "2001:db8::1", [statement("Deny", Condition={"IpAddress": OFFICE})], False),
        (OWN, "*", "11.0.0.1", [statement("Deny", Condition={"NotIpAddress": OFFICE})], False),
        (OWN, "*", None, [statement("Deny", Condition={"NotIpAddress": OFFICE})], False),
        (OTHER, "*", "10.0.0.1", [], False),
        (OTHER, "*", "10.0.0.1", [statement("Allow", f"arn:aws:iam::{OTHER}:root")], True),
        (OTHER, "dsql:Get*", "10.0.0.1", [statement()], False),
        (OTHER, "*", None, [statement(Condition={"IpAddress": OFFICE})], False),
    ],
)
def test_decisions(account: str, action: str, address: str | None, statements: list[object], expected: bool) -> None:
    key = AccessKey(ID, SECRET, f"arn:aws:iam::{account}:user/mona", (action,), 0)
    policy = parse_policy(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    assert is_allowed(key, "dsql:DbConnect", CLUSTER, address, policy) is expected


@pytest.mark.parametrize(
    ("refused", "named"),
    [
        (statement(NotAction="dsql:GetCluster"), "NotAction"),
        (statement("allow"), "Effect"),
        (statement(Principal={"Service": "lambda.amazonaws.com"}), "Service"),
        (statement("Deny", f"arn:aws:iam::{OWN}:user/*"), "user/"),
        (statement(Action="s3:GetObject"), "s3:GetObject"),
        (statement(Action="dsql:DbConect"), "did you mean dsql:DbConnect"),
        (statement(Action=["dsql:Get*", "dsql:Connect*"]), "matches no action"),
        (statement(Resource="a" * 26), "the cluster's ARN"),
        (statement(Action=[]), "Action is empty"),
        (statement(Resource="arn:aws:dsql:*:*:cluster/${aws:username}"), "aws:username"),
        (statement(Condition={"Null": {"aws:SourceVpce": "true"}}), "aws:SourceVpce"),
        (statement(Condition={"Null": {"aws:SourceVpc": "yes"}}), "yes"),
        (statement(Condition={"StringLike": {"aws:SourceVpc": "vpc-*"}}), "StringLike"),
        (statement(Condition={"StringEquals": {"aws:PrincipalOrgID": "${aws:ResourceOrgID}"}}), "ResourceOrgID"),
        (statement(Condition={"IpAddress": {**OFFICE, "aws:VpcSourceIp": "10.0.0.0/8"}}), "aws:VpcSourceIp"),
        (statement(Condition={"IpAddress": {"aws:SourceIp": "office"}}), "office"),
        (statement(Sid="x" * 30_000), "larger than"),
    ],
)
def test_what_is_not_evaluated_is_refused_by_name(refused: object, named: str) -> None:
    with pytest.raises(InvalidPolicy, match=named):
        parse_policy(json.dumps({"Statement": refused}))


@pytest.mark.parametrize("text", ["", "[" * 20_000, '{"Statement": [], "Statement": []}', "\ud800"], ids=range(4))
def test_malformed_policies(text: str) -> None:
    with pytest.raises(InvalidPolicy):
        parse_policy(text)


@settings(max_examples=examples(1500), deadline=None)
@given(st.text("ab", max_size=6), st.text("abc*?", max_size=6))
def test_wildcards_match_like_those_of_a_shell(text: str, pattern: str) -> None:
    assert access_keys.matches(text, pattern) == fnmatchcase(text, pattern)


def test_the_patterns_of_a_policy_are_not_kept() -> None:
    """The service evaluates the policies of all tenants. A compiled pattern of this size took a megabyte."""
    key = AccessKey("id", "secret", f"arn:aws:iam::{'0' * 12}:user/a", (), 0)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "arn:" + "*a" * 10_000}
    policy = parse_policy(json.dumps({"Statement": statement}))
    tracemalloc.start()
    try:
        assert not is_allowed(key, "dsql:GetCluster", f"arn:aws:dsql:us-east-1:{'0' * 12}:cluster/a", None, policy)
        assert tracemalloc.get_traced_memory()[1] < 200_000
    finally:
        tracemalloc.stop()
