"""OpenTofu manages clusters with AWS's unmodified provider.

This test is part of `make release-check`, because it installs both from conda-forge (1 GB) and the provider waits a
minute after each deletion.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.deploy.control.service.aws import QUICKLY, Service

PROVIDER_VERSION = "6.46.0"
CONFIGURATION = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
}

variable "stage" { default = "test" }

resource "aws_dsql_cluster" "shop" {
  deletion_protection_enabled = var.stage == "live"
  force_destroy               = true
  tags                        = { (var.stage) = "yes", team = var.stage }
}

output "identifier" { value = aws_dsql_cluster.shop.identifier }
"""
PEERING = """
locals {
  peers = { us-east-1 = "us-east-2", us-east-2 = "us-east-1" }
}

resource "aws_dsql_cluster" "shop" {
  for_each = local.peers
  region   = each.key
  multi_region_properties { witness_region = "us-west-2" }
}

resource "aws_dsql_cluster_peering" "shop" {
  for_each       = local.peers
  region         = each.key
  identifier     = aws_dsql_cluster.shop[each.key].identifier
  clusters       = [aws_dsql_cluster.shop[each.value].arn]
  witness_region = "us-west-2"
}
"""


def install() -> Path:
    """Return the directory with OpenTofu and the provider, which is kept for later runs."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "boreal-tests"
    directory = cache / f"opentofu-aws-{PROVIDER_VERSION}"
    if not (directory / "installed").exists():
        if shutil.which("micromamba") is None:
            pytest.skip("needs micromamba")
        shutil.rmtree(directory, ignore_errors=True)
        packages = ["opentofu", f"terraform-provider-aws={PROVIDER_VERSION}"]
        subprocess.run(["micromamba", "create", "-qy", "-p", directory, "-c", "conda-forge", *packages], check=True)
        (directory / "installed").touch()
    return directory


def run_tofu(service: Service, *words: str) -> str:
    directory = service.directory.parent
    environment = {
        "HOME": str(directory),
        "AWS_ACCESS_KEY_ID": service.key.id,
        "AWS_SECRET_ACCESS_KEY": service.key.secret,
        "AWS_REGION": service.addresses.region,
        "AWS_ENDPOINT_URL_DSQL": service.addresses.api_url,
    }
    command = [install() / "bin/tofu", *words, "-no-color"]
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.release
@pytest.mark.timeout(3600)
def test_peering(tmp_path: Path) -> None:
    regions, plugins = ("us-east-1", "us-east-2"), install() / "plugins"
    (tmp_path / "main.tf").write_text(CONFIGURATION.partition("variable")[0] + PEERING)
    with Service(tmp_path, "--regions", ",".join([*regions, "us-west-2"]), "--zones", "1") as service:
        run_tofu(service, "init", f"-plugin-dir={plugins}")
        assert "4 added" in run_tofu(service, "apply", "-auto-approve")
        run_tofu(service, "plan", "-detailed-exitcode")
        clients = [service.client(region_name=region) for region in regions]
        for dsql, statement in zip(clients, ("CREATE TABLE t AS SELECT 1", "TABLE t"), strict=True):
            cluster = dsql.get_cluster(identifier=dsql.list_clusters()["clusters"][0]["identifier"])
            with service.connect(cluster, dsql.generate_db_connect_admin_auth_token(cluster["endpoint"])) as connection:
                assert connection.execute(statement).rowcount == 1
        assert "4 destroyed" in run_tofu(service, "destroy", "-auto-approve")
        assert not any(dsql.list_clusters()["clusters"] for dsql in clients)


@pytest.mark.release
@pytest.mark.timeout(3600)
def test_opentofu(tmp_path: Path) -> None:
    installed = install()
    (tmp_path / "main.tf").write_text(CONFIGURATION)
    with Service(tmp_path) as service:
        dsql = service.client()
        tofu = partial(run_tofu, service)

        def apply(stage: str, summary: str) -> str:
            assert summary in tofu("apply", "-auto-approve", f"-var=stage={stage}")
            tofu("plan", "-detailed-exitcode", f"-var=stage={stage}")
            return str(json.loads(tofu("output", "-json"))["identifier"]["value"])

        tofu("init", f"-plugin-dir={installed / 'plugins'}")
        first = apply("test", "1 added, 0 changed, 0 destroyed")
        assert apply("live", "0 added, 1 changed, 0 destroyed") == first
        cluster = dsql.get_cluster(identifier=first)
        assert (cluster["deletionProtectionEnabled"], cluster["tags"]) == (True, {"live": "yes", "team": "live"})
        service.connect(cluster).close()
        dsql.update_cluster(identifier=first, deletionProtectionEnabled=False)
        dsql.delete_cluster(identifier=first)
        dsql.get_waiter("cluster_not_exists").wait(identifier=first, WaiterConfig=QUICKLY)
        assert apply("live", "1 added, 0 changed, 0 destroyed") != first
        assert "1 destroyed" in tofu("destroy", "-auto-approve", "-var=stage=live")
        assert dsql.list_clusters()["clusters"] == []
