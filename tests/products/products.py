"""The list of tested products, and the code that installs and runs them.

Each product has a program in this directory that uses it as its documentation recommends, with production-like
concurrency. The program finds the server through DATABASE_URL and libpq's environment variables, raises an exception on
a wrong result, and prints a summary of what it verified as its last line. It contains nothing specific to Boreal and
also runs on PostgreSQL, unless it needs the HTTP port, whose address is in HTTP_ADDRESS.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from loadtest.target import foreign_environment

PROGRAMS = Path(__file__).parent
SECONDS_MAX = 1200.0


@dataclass(frozen=True)
class Product:
    """A third-party product and the test program that uses it.

    Attributes:
        packages: pip or npm requirements, with the product's own package first.
        overrides: Names and versions of npm packages that replace those which the product asks for.
        on_path: The product's executable, if neither pip nor npm provides it and it must already be installed.
            `packages` then lists only the dependencies of the test program.
        needs_http: The program uses SQL over HTTP, which PostgreSQL does not have.
        python: The version of Python that the product needs, which uv finds or downloads. By default that of the tests.
        released_before: A date that limits all packages, if the product fails with later versions of its dependencies.
        node_min: The oldest major version of Node.js that the product supports.
    """

    name: str
    program: str
    packages: tuple[str, ...]
    overrides: tuple[tuple[str, str], ...] = ()
    on_path: str = ""
    needs_http: bool = False
    python: str = ""
    released_before: str = ""
    node_min: int = 0

    @property
    def is_python(self) -> bool:
        return self.program.endswith(".py")


PRODUCTS = (
    Product("django", "django_site.py", ("django", "psycopg[binary]")),
    Product("optuna", "optuna_study.py", ("optuna", "psycopg[binary]")),
    Product("alembic", "alembic_migrations.py", ("alembic", "psycopg[binary]")),
    # From version 1.12, dbt-core needs a parser that no package registry provides. Earlier ones fail on Python 3.14.
    Product("dbt", "dbt_project.py", ("dbt-postgres", "dbt-core<1.12"), python="3.12"),
    # SQLAlchemy 2.1 defaults to psycopg 3 for PostgreSQL, but Dagster installs psycopg2.
    Product("dagster", "dagster_assets.py", ("dagster", "dagster-postgres", "sqlalchemy<2.1")),
    Product("airflow", "airflow_dag.py", ("apache-airflow", "apache-airflow-providers-postgres")),
    Product(
        "langgraph", "langgraph_threads.py", ("langgraph", "langgraph-checkpoint-postgres", "psycopg[binary,pool]")
    ),
    Product("langchain", "langchain_vectors.py", ("langchain-postgres", "psycopg[binary]")),
    Product("llamaindex", "llamaindex_vectors.py", ("llama-index-vector-stores-postgres",)),
    Product("wagtail", "wagtail_search.py", ("wagtail", "psycopg[binary]")),
    Product("miniflux", "miniflux_feeds.py", ("miniflux",), on_path="miniflux"),
    Product("gitea", "gitea_issues.py", ("requests",), on_path="gitea"),
    # Liquibase's own npm package contains its jars. The program also needs Java.
    Product("liquibase", "liquibase_changes.mjs", ("liquibase@4.28.1", "pg")),
    Product("synapse", "synapse_rooms.py", ("matrix-synapse", "psycopg2-binary")),
    Product(
        "homeassistant",
        "homeassistant_recorder.py",
        ("homeassistant", "sqlalchemy==2.0.36", "fnv-hash-fast", "psutil-home-assistant", "psycopg2-binary"),
        python="3.12",
        released_before="2025-02-01",
    ),
    Product("mlflow", "mlflow_tracking.py", ("mlflow", "psycopg2-binary")),
    Product("pgboss", "pgboss_jobs.mjs", ("pg-boss",)),
    Product("bullmq", "bullmq_jobs.mjs", ("bullmq", "pg")),
    Product("vendure", "vendure_shop.mjs", ("@vendure/core@3", "pg")),
    Product("procrastinate", "procrastinate_jobs.py", ("procrastinate", "psycopg[binary]")),
    Product("walflux", "walflux_views.py", ("walflux", "psycopg[binary]")),
    Product("pgadmin", "pgadmin_browser.py", ("pgadmin4",)),
    Product("postgres_exporter", "exporter_scrape.py", ("psycopg[binary]",), on_path="prometheus-postgres-exporter"),
    Product("postgraphile", "postgraphile_api.mjs", ("postgraphile@4", "pg")),
    Product("graphile_worker", "graphile_worker_jobs.mjs", ("graphile-worker", "pg")),
    Product("kysely", "kysely_crud.mjs", ("kysely", "pg")),
    Product("drizzle", "drizzle_crud.mjs", ("drizzle-orm", "drizzle-kit", "pg")),
    Product("neon", "neon_driver.mjs", ("@neondatabase/serverless", "ws"), needs_http=True),
    Product("drizzle_neon", "drizzle_neon.mjs", ("drizzle-orm", "@neondatabase/serverless", "ws"), needs_http=True),
    Product("typeorm", "typeorm_crud.mjs", ("typeorm", "pg", "reflect-metadata")),
    Product("sequelize", "sequelize_crud.mjs", ("sequelize", "pg", "pg-hstore")),
    Product("knex", "knex_crud.mjs", ("knex", "objection", "pg")),
    Product("prisma", "prisma_crud.mjs", ("prisma@6.19", "@prisma/client@6.19", "@prisma/adapter-pg@6.19")),
    # Directus asks for isolated-vm 5, which has no build for Node.js 26.
    Product("directus", "directus_items.mjs", ("directus@11",), overrides=(("isolated-vm", "7"),), node_min=24),
    Product("emmett", "emmett_events.mjs", ("@event-driven-io/emmett-postgresql", "pg")),
    Product("zero", "zero_sync.mjs", ("@rocicorp/zero", "pg"), node_min=22),
)


@dataclass(frozen=True)
class Outcome:
    """The result of running one product.

    Attributes:
        right: Whether the program succeeded.
        said: The last line that the program printed, or the error that ended it.
        output: The complete output.
    """

    version: str
    right: bool
    said: str
    output: str = ""


def environment(product: Product) -> Path:
    """Return the product's virtual environment or npm project, creating it in the user's cache if needed.

    Raises:
        subprocess.CalledProcessError: The installation failed.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "boreal-tests"
    packages = hashlib.sha256(" ".join(product.packages).encode()).hexdigest()[:8] + product.python
    directory = cache / f"{product.name}-{packages}"
    installed = directory / "installed"
    if installed.exists():
        return directory
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    if product.is_python:
        # Use uv, because pip takes an hour to resolve the dependencies of the largest product.
        uv = sys.executable, "-m", "uv", "-q"
        _run([*uv, "venv", "--seed", "--python", product.python or sys.executable, directory])
        limit = ["--exclude-newer", product.released_before] if product.released_before else []
        _run([*uv, "pip", "install", "--python", directory, *limit, *product.packages])
    else:
        project = {"private": True, "type": "module", "overrides": dict(product.overrides)}
        (directory / "package.json").write_text(json.dumps(project))
        # Skip install scripts, which download binaries from outside the registry.
        _run(["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", *product.packages], directory)
    installed.touch()
    return directory


def _run(command: list[str | Path], directory: Path | None = None) -> str:
    done = subprocess.run(
        command, cwd=directory, check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    return done.stdout


def _version(product: Product, directory: Path) -> str:
    if product.on_path:
        return str(re.findall(r"\d+\.\d[\w.+-]*", _run([product.on_path, "--version"]))[0])
    package = re.sub(r"(?<=.)@.*", "", product.packages[0])  # a scoped npm package starts with @
    if product.is_python:
        ask = f"import importlib.metadata as m; print(m.version({package!r}))"
        return _run([directory / "bin" / "python", "-c", ask]).strip()
    version: str = json.loads((directory / "node_modules" / package / "package.json").read_text())["version"]
    return version


def missing_program(product: Product) -> str:
    """Return the name of a program that the product needs and this machine lacks, or ""."""
    if not product.is_python and shutil.which("npm") is None:
        return "Node.js with npm"
    if product.node_min and int(_run(["node", "--version"])[1:].partition(".")[0]) < product.node_min:
        return f"Node.js {product.node_min} or later"
    if product.name == "liquibase" and shutil.which("java") is None:
        return "Java"
    return "" if shutil.which(product.on_path) else product.on_path


def try_out(product: Product, port: int, http_port: int = 0) -> Outcome:
    """Run the product's program against 127.0.0.1:`port`, whose database `postgres` must be empty."""
    variables = {
        "DATABASE_URL": f"postgresql://postgres:postgres@127.0.0.1:{port}/postgres",
        "HTTP_ADDRESS": f"127.0.0.1:{http_port}",
        "PGHOST": "127.0.0.1",
        "PGPORT": str(port),
        "PGUSER": "postgres",
        "PGPASSWORD": "postgres",
        "PGDATABASE": "postgres",
    }
    return run_program(product, variables)


def run_program(product: Product, variables: dict[str, str]) -> Outcome:
    """Install the product if needed, and run its program with these additional environment variables."""
    if missing := missing_program(product):
        return Outcome("", False, f"not installed: {missing} is not on the PATH")
    try:
        installed = environment(product)
    except (subprocess.CalledProcessError, FileNotFoundError) as error:
        output = getattr(error, "output", None) or str(error)
        return Outcome("", False, f"not installed: {_last_line(output)}", output)
    binaries = installed / ("bin" if product.is_python else "node_modules/.bin")
    with tempfile.TemporaryDirectory(prefix=f"boreal-{product.name}-") as scratch:
        program = Path(shutil.copy(PROGRAMS / product.program, scratch))
        if not product.is_python:  # Node.js looks for packages next to the program.
            (Path(scratch) / "node_modules").symlink_to(installed / "node_modules")
            shutil.copy(installed / "package.json", scratch)
        done = subprocess.run(
            ["python" if product.is_python else "node", program.name],
            cwd=scratch,
            env={**foreign_environment(), **variables, "PATH": f"{binaries}{os.pathsep}{os.environ['PATH']}"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
    right = done.returncode == 0
    return Outcome(_version(product, installed), right, _last_line(done.stdout, "" if right else "Error"), done.stdout)


def _last_line(output: str, having: str = "") -> str:
    """Return the last non-empty line that contains `having`, or else the last non-empty line.

    The filter is needed because Node.js prints more lines after an error message.
    """
    lines = [line.strip()[:300] for line in output.splitlines() if line.strip()]
    return next((line for line in reversed(lines) if having in line), lines[-1] if lines else "nothing said")
