"""The products that are tried, and how one is.

Each has a program here, written as its documentation has its users write, for as many clients at once as it has in production. The program finds the
server by DATABASE_URL and libpq's variables, raises when a result is wrong, and says in its last line what was right. It knows nothing of
Boreal, and runs on PostgreSQL just as well.
"""

from __future__ import annotations

import hashlib
import json
import os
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
    """A product: the packages that it consists of, itself first, as pip or npm wants them; and the program that uses it.

    `compiled` are those among its npm packages whose binaries come from no registry. `on_path` is the product's
    executable where neither pip nor npm has it, so it must be installed already; `packages` are then the program's.
    """

    name: str
    program: str
    packages: tuple[str, ...]
    compiled: tuple[str, ...] = ()
    on_path: str = ""

    @property
    def is_python(self) -> bool:
        return self.program.endswith(".py")


PRODUCTS = (
    Product("django", "django_site.py", ("django", "psycopg[binary]")),
    Product("optuna", "optuna_study.py", ("optuna", "psycopg[binary]")),
    Product("alembic", "alembic_migrations.py", ("alembic", "psycopg[binary]")),
    # Since 1.12 dbt-core needs a parser that comes from no registry.
    Product("dbt", "dbt_project.py", ("dbt-postgres", "dbt-core<1.12")),
    # PostgreSQL is psycopg 3 to SQLAlchemy 2.1, and Dagster has psycopg2.
    Product("dagster", "dagster_assets.py", ("dagster", "dagster-postgres", "sqlalchemy<2.1")),
    Product("airflow", "airflow_dag.py", ("apache-airflow", "apache-airflow-providers-postgres")),
    Product(
        "langgraph", "langgraph_threads.py", ("langgraph", "langgraph-checkpoint-postgres", "psycopg[binary,pool]")
    ),
    Product("pgadmin", "pgadmin_browser.py", ("pgadmin4",)),
    Product("postgres_exporter", "exporter_scrape.py", ("psycopg[binary]",), on_path="prometheus-postgres-exporter"),
    Product("postgraphile", "postgraphile_api.mjs", ("postgraphile@4", "pg")),
    Product("kysely", "kysely_crud.mjs", ("kysely", "pg")),
    Product("drizzle", "drizzle_crud.mjs", ("drizzle-orm", "drizzle-kit", "pg")),
    Product("typeorm", "typeorm_crud.mjs", ("typeorm", "pg", "reflect-metadata")),
    Product("sequelize", "sequelize_crud.mjs", ("sequelize", "pg", "pg-hstore")),
    Product("knex", "knex_crud.mjs", ("knex", "objection", "pg")),
    Product("prisma", "prisma_crud.mjs", ("prisma@6.19", "@prisma/client@6.19", "@prisma/adapter-pg@6.19")),
    Product("directus", "directus_items.mjs", ("directus@11",), ("isolated-vm",)),
)


@dataclass(frozen=True)
class Outcome:
    """What came of a product: `said` is the last line of its program, or the error that ended it; `output` all that it wrote."""

    version: str
    right: bool
    said: str
    output: str = ""


def environment(product: Product) -> Path:
    """A virtual environment or npm project with the product, in the user's cache; made when it is first asked for.

    Raises subprocess.CalledProcessError if it cannot be installed.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "boreal-tests"
    packages = hashlib.sha256(" ".join(product.packages).encode()).hexdigest()[:8]
    directory = cache / f"{product.name}-{packages}"
    installed = directory / "installed"
    if installed.exists():
        return directory
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    if product.is_python:
        _run([sys.executable, "-m", "venv", directory])
        # pip needs an hour to find versions that go together for the largest of them.
        _run([directory / "bin" / "pip", "install", "-q", "uv"])
        _run([directory / "bin" / "uv", "pip", "install", "-q", "--python", directory, *product.packages])
    else:
        (directory / "package.json").write_text('{"private": true, "type": "module"}')
        # Scripts of packages download programs from elsewhere.
        _run(["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", *product.packages], directory)
        if product.compiled:
            _run(["npm", "rebuild", "--build-from-source", *product.compiled], directory)
    installed.touch()
    return directory


def _run(command: list[str | Path], directory: Path | None = None) -> str:
    done = subprocess.run(
        command, cwd=directory, check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    return done.stdout


def _version(product: Product, directory: Path) -> str:
    if product.on_path:
        return _run([product.on_path, "--version"]).partition("version ")[2].split()[0]
    package = product.packages[0].partition("@")[0]
    if product.is_python:
        ask = f"import importlib.metadata as m; print(m.version({package!r}))"
        return _run([directory / "bin" / "python", "-c", ask]).strip()
    version: str = json.loads((directory / "node_modules" / package / "package.json").read_text())["version"]
    return version


def try_out(product: Product, port: int) -> Outcome:
    """Run the product's program against the server on this port of the loopback, whose database `postgres` is empty."""
    if product.on_path and shutil.which(product.on_path) is None:
        return Outcome("", False, f"not installed: {product.on_path} is not on the PATH")
    try:
        installed = environment(product)
    except (subprocess.CalledProcessError, FileNotFoundError) as error:
        output = getattr(error, "output", None) or str(error)
        return Outcome("", False, f"not installed: {_last_line(output)}", output)
    binaries = installed / ("bin" if product.is_python else "node_modules/.bin")
    variables = {
        "PATH": f"{binaries}{os.pathsep}{os.environ['PATH']}",
        "DATABASE_URL": f"postgresql://postgres:postgres@127.0.0.1:{port}/postgres",
        "PGHOST": "127.0.0.1",
        "PGPORT": str(port),
        "PGUSER": "postgres",
        "PGPASSWORD": "postgres",
        "PGDATABASE": "postgres",
    }
    with tempfile.TemporaryDirectory(prefix=f"boreal-{product.name}-") as scratch:
        program = Path(shutil.copy(PROGRAMS / product.program, scratch))
        if not product.is_python:  # Node.js looks for packages beside the program
            (Path(scratch) / "node_modules").symlink_to(installed / "node_modules")
            shutil.copy(installed / "package.json", scratch)
        done = subprocess.run(
            ["python" if product.is_python else "node", program.name],
            cwd=scratch,
            env={**foreign_environment(), **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
    right = done.returncode == 0
    return Outcome(_version(product, installed), right, _last_line(done.stdout, "" if right else "Error"), done.stdout)


def _last_line(output: str, having: str = "") -> str:
    """The last line that says something, if possible one with this in it: Node.js says more after an error."""
    lines = [line.strip()[:300] for line in output.splitlines() if line.strip()]
    return next((line for line in reversed(lines) if having in line), lines[-1] if lines else "nothing said")
