"""AWS's sample programs for Aurora DSQL, run unmodified against a node with the profile dsql-strict.

Usage: `python -m tests.products.dsql_samples SAMPLE`, inside the command `UNSHARE`, after `install`.

The samples are downloaded, and each runs the commands with which AWS tests it on a cluster of DSQL.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from loadtest.target import foreign_environment
from tests.products.dsql import dsql_variables
from tests.products.products import SECONDS_MAX
from tests.suites.suites import Suite, download

_NPM_TEST = ("npm test",)
SAMPLES = {
    "typescript/type-orm": (
        "npm run build",
        *[f"npm run migrations-{step}" for step in ("drop-table", "create-table", "run")],
        *_NPM_TEST,
    ),
    **dict.fromkeys(["javascript/sequelize", "javascript/node-postgres", "javascript/postgres-js"], _NPM_TEST),
    **{
        f"python/{name}": (".venv/bin/python -m pytest -q",)
        for name in ("psycopg", "psycopg2", "asyncpg", "sqlalchemy", "tortoise-orm")
    },
}
"""The commands of each sample, by its directory in the repository."""

_SOURCE = Suite(
    "https://github.com/aws-samples/aurora-dsql-samples",
    "cdb093bb7d3255b7d05ffa7ad9d014d876abc5de",
    ("javascript", "python", "typescript"),
    packages=(),
    arguments=(),
    passes_min=0,
    sample=tuple(SAMPLES),
)


def install(sample: str) -> Path:
    """Download a sample into the user's cache, install its dependencies, and return its directory.

    Raises:
        Unobtainable: The repository cannot be downloaded.
        subprocess.CalledProcessError: The installation failed.
    """
    directory = download(_SOURCE) / sample
    if (directory / "installed").exists():
        return directory

    if sample.startswith("python/"):
        uv = sys.executable, "-m", "uv", "-q"
        subprocess.run([*uv, "venv", "--clear", "--python", sys.executable], cwd=directory, check=True)
        subprocess.run(
            [*uv, "pip", "install", "--python", ".venv", "-r", "requirements.txt"], cwd=directory, check=True
        )
    else:
        options = "--no-package-lock", "--ignore-scripts", "--no-audit", "--no-fund"  # The latest releases are tested.
        subprocess.run(["npm", "install", *options], cwd=directory, check=True)
    (directory / "installed").touch()
    return directory


def main(sample: str) -> None:
    """Run a sample's commands on a new node. Raise CalledProcessError if one fails."""
    directory = install(sample)
    with dsql_variables("dsql-strict") as variables:
        region = variables["AWS_REGION"]
        variables |= {"CLUSTER_USER": "admin", "REGION": region, "CLUSTER_REGION": region}
        shutil.copy(
            variables["SSL_CERT_FILE"], directory / "root.pem"
        )  # AWS's tests download Amazon's CA to this file.

        inherited = {name: value for name, value in foreign_environment().items() if not name.startswith("PYTEST")}
        for command in SAMPLES[sample]:
            subprocess.run(command.split(), cwd=directory, env=inherited | variables, timeout=SECONDS_MAX, check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
