"""Generates the reference pages in docs/reference from declarations in the code.

    python -m deploy.tools.cli.reference             write the pages
    python -m deploy.tools.cli.reference --check     only list the pages that are out of date (exit status 1)

Settings, commands, metrics, `sys` relations and errors are each declared once, in code.
tests/deploy/tools/cli/test_reference.py
compares the pages with the declarations, so anything undocumented fails the tests. The only data maintained here is
PostgreSQL's condition name for each SQLSTATE. Using an SQLSTATE that has no name here is an error.
"""

from __future__ import annotations

import argparse
import importlib
import inspect
import json
import re
import sys
import types
import typing
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import click
import msgspec

from deploy.control.service.metrics import SERVICE_GAUGES
from deploy.control.service.settings import CLUSTER_DEFAULTS, CLUSTER_TUNABLE, ServiceSettings
from deploy.server.config import FLEET_SETTINGS, SECTIONS, RangeSettings
from deploy.server.monitoring.alerts import rules_file
from deploy.server.monitoring.dashboard import dashboard_file
from deploy.server.monitoring.metrics import METRICS
from deploy.tools.cli import main as cli
from deploy.tools.cli.serve import serve
from frontend.builtin.procs import SYS_PROCS, signature_of
from frontend.builtin.registry import SCALARS, SET_RETURNING
from frontend.settings.settings import EFFECTIVE, HARMLESS, Definition
from frontend.sql import functions
from frontend.sql.dsql import rules as dsql
from frontend.sql.system_catalog import registry
from frontend.types.registry import type_by_oid
from journal.errors import BorealError
from storage import optimizations

ROOT = Path(__file__).parents[3]
DIRECTORY = ROOT / "docs" / "reference"
PACKAGES = ("journal", "storage", "frontend", "deploy")

STABLE_SETTINGS = (
    "data_directory", "pg_host", "pg_port", "http_host", "http_port", "api_host", "api_port", "profile", "region",
    "authentication", "tls_certificate_file", "tls_key_file", "kms_key", "memory_bytes", "processes", "log_level",
    "archive", "idle_seconds", "backup_target", "fleet_host", "fleet_seeds", "availability_zone",
)  # fmt: skip
"""The settings of a node or a fleet that most installations need. All others are listed as advanced."""

_ERROR_NAMES: dict[str, list[str]] = json.loads((ROOT / "frontend/builtin/conditions.json").read_bytes())
CONDITIONS = {
    **{state: name for name, states in _ERROR_NAMES.items() for state in states},
    "00000": "successful_completion (of a NOTICE)",
    "25P04": "transaction_timeout",
    "XX000": "internal_error (a bug: please report it)",
}
"""PostgreSQL's condition names (Appendix A of its manual) of the SQLSTATEs that Boreal uses."""

_SQLSTATE = re.compile(r"[0-9A-Z]{5}")
_NOT_SQLSTATES = {"256MB", "INT32", "KOI8R", "KOI8U"}
"""String literals in the code that look like SQLSTATEs but are not."""


def _table(heads: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    lines = ["| " + " | ".join(heads) + " |", "|" + " --- |" * len(heads)]
    lines += ["| " + " | ".join(cell.replace("|", "\\|").replace("\n", " ") for cell in row) + " |" for row in rows]
    return "\n".join(lines)


def _code(text: object) -> str:
    return f"`{text}`" if str(text) else '`""`'


# ── settings ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def setting_meanings(settings: type) -> dict[str, str]:
    """Return the description of each field of a settings class, parsed from its docstring's Attributes section."""
    text = inspect.getdoc(settings) or ""
    meanings: dict[str, str] = {}
    for names, meaning in re.findall(
        r"^ {4}([a-z_, ]+): (.*(?:\n {8}.*)*)", text.split("Attributes:")[1], re.MULTILINE
    ):
        for name in names.split(", "):
            meanings[name] = " ".join(meaning.split())
    return meanings


def _kind(hint: object) -> str:
    """Describe a type hint for the documentation, for example `integer ≥ 1` or `one of a, b`."""
    origin = typing.get_origin(hint)

    # msgspec's constraints, `Annotated[int, Meta(ge=1)]`, become a range after the type. An upper bound comes with a
    # lower one.
    if origin is typing.Annotated:
        inner, *metas = typing.get_args(hint)
        low, high = (
            next((getattr(meta, bound) for meta in metas if getattr(meta, bound, None) is not None), None)
            for bound in ("ge", "le")
        )
        if high is not None:
            return f"{_kind(inner)} {low} … {high}"
        return _kind(inner) if low is None else f"{_kind(inner)} ≥ {low}"

    # Containers and unions are described by their parts.
    if origin is typing.Literal:
        return "one of " * (len(typing.get_args(hint)) > 1) + ", ".join(_code(value) for value in typing.get_args(hint))
    if origin is dict:
        return "table"
    if origin is tuple:
        return "list; each " + _kind(typing.get_args(hint)[0])
    if origin in (typing.Union, types.UnionType):
        return " or ".join(_kind(each) for each in typing.get_args(hint))
    return {str: "text", int: "integer", float: "number", bool: "boolean"}[typing.cast("type[object]", hint)]


def optimizations_page() -> str:
    """Generate docs/reference/optimizations.md."""
    meanings = setting_meanings(optimizations.Switches)
    rows = [(_code(name), meanings[name]) for name in optimizations.NAMES]
    return f"""# Optimizations

The names that the setting `optimizations_off` accepts. See [how they are tested](../internals/optimizations.md).

{_table(("name", "what it does, and its precondition"), rows)}
"""


def _settings_table(models: Sequence[type[msgspec.Struct]], command: click.Command, *, stable: bool) -> str:
    """Return the Markdown table of the stable settings in `models`, or of all the others."""
    meanings = {name: meaning for model in models for name, meaning in setting_meanings(model).items()}
    flags = {parameter.name: parameter.opts[0] for parameter in command.params}
    rows = []
    for field in (field for model in models for field in msgspec.structs.fields(model)):
        if (field.name in STABLE_SETTINGS) != stable:
            continue
        if field.name not in meanings:
            raise ValueError(f"describe the setting {field.name} under Attributes in the docstring of its class")
        # Only a fleet gives these to a node, so the node's own reference omits them.
        if field.name in FLEET_SETTINGS and models is SECTIONS:
            continue

        # A mutable default has a factory instead of a value. A setting is also a flag if the command has one of its
        # name.
        name, default = field.name, field.default_factory() if field.default is msgspec.NODEFAULT else field.default
        shown = ", ".join(default) if isinstance(default, tuple | dict) else default
        flag = f" Flag: {_code(flags[name])}." if name in flags else ""
        rows.append((_code(name), f"{meanings[name]}<br>Value: {_kind(field.type)}. Default: {_code(shown)}.{flag}"))
    return _table(("setting", "meaning"), rows)


def _cluster_default(name: str) -> str:
    """Describe the default of a key of `cluster_settings`, and its meaning if a single node lacks the setting."""
    if name in FLEET_SETTINGS:
        return f"{_code(getattr(RangeSettings(), name))}. {setting_meanings(RangeSettings)[name]}"
    return _code(CLUSTER_DEFAULTS[name]) if name in CLUSTER_DEFAULTS else "as for a node"


def settings_page() -> str:
    """Generate docs/reference/settings.md."""
    tunable = [(_code(name), _cluster_default(name)) for name in sorted(CLUSTER_TUNABLE)]
    return f"""# Settings

Most installations need only the stable settings in the first two tables, which keep their meaning from release to
release. The defaults and effects of advanced settings may change, as announced in the changelog.

## Node settings

Settings are read from a TOML file (`boreal start --config FILE`), then environment variables (`BOREAL_` plus the
name in upper case; lists are comma-separated), then flags. Later sources take precedence. An unknown name or an
invalid value prevents startup, with an error that names the setting.

A data directory remembers the flags of `boreal start` and `boreal serve`, in `start-options.json` or
`serve-options.json`. A new flag replaces a remembered value, a variable overrides it while it is set, and deleting the
file forgets all. Nothing is remembered for an encrypted node, or with `--config` unless it comes with `--regions`.

{_settings_table(SECTIONS, cli.start, stable=True)}

## Service settings

[`boreal serve`](../guides/serve.md) reads its own settings from the same three sources.

{_settings_table([ServiceSettings], serve, stable=True)}

## Advanced node settings

{_settings_table(SECTIONS, cli.start, stable=False)}

## Advanced service settings

{_settings_table([ServiceSettings], serve, stable=False)}

The table `[cluster_settings]` accepts these node settings:

{_table(("setting", "default"), tunable)}

## Session parameters

Use `SET`, `SHOW`, `RESET`, `set_config`, startup options or `ALTER ROLE … SET`. These parameters have an effect:

{_table(("parameter", "default", "values", "effect"), [_parameter(each) for each in EFFECTIVE])}

These parameters are accepted but have no effect in Boreal:

{_table(("parameter", "default", "values", "why"), [_parameter(each) for each in HARMLESS])}

A value that PostgreSQL accepts but that is not listed fails with `0A000`. For PostgreSQL 16's server parameters, `SHOW`
returns the value that describes Boreal's behavior, and `SET` fails with `55P02`. Applications may define their own
parameters with a dot in the name, except for the reserved prefix `boreal.`.
"""


def _parameter(definition: Definition) -> tuple[str, str, str, str]:
    values = ", ".join(_code(value) for value in definition.values)
    if not values and definition.unit:
        values = f"amount (default unit: {definition.unit})"
    return _code(definition.name), _code(definition.default), values, definition.effect


# ── commands ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def all_commands(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
    """Yield (full name, command) for a command and, recursively, its subcommands."""
    yield name, command
    if isinstance(command, click.Group):
        for part, child in sorted(command.commands.items()):
            if not child.hidden:
                yield from all_commands(child, f"{name} {part}")


def commands_page() -> str:
    """Generate docs/reference/commands.md."""
    parts = ["# Commands\n\nRun these as `boreal` or as `python -m deploy.cli`.\n"]
    for name, command in all_commands(cli.main, "boreal"):
        context = click.Context(command, info_name=name, terminal_width=110, max_content_width=110)
        parts.append(f"## {context.info_name}\n\n```\n{command.get_help(context)}\n```\n")
    parts.append(
        "The scripts in loadtest/ are run from a checkout: `python -m loadtest.compare --help`, "
        "`python -m loadtest.single_node --help`, `python -m loadtest.regions --help`,\n"
        "`python -m loadtest.noisy_neighbor --help`.\n"
    )
    return "\n".join(parts)


# ── metrics ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def metrics_page() -> str:
    """Generate docs/reference/metrics.md."""
    rows = [
        (
            _code(metric.name if metric.kind == "histogram" else metric.series[0]),
            metric.kind,
            ", ".join([_code(label) for label in metric.labels]),
            metric.help,
        )
        for metric in METRICS
    ]
    return f"""# Metrics

`GET /metrics` on the HTTP listener returns these metrics in the Prometheus text format. Values are read at scrape time,
and counters start at 0 when the node starts. `deploy/server/monitoring/metrics.py` explains how to add a metric.

{_table(("metric", "kind", "labels", "meaning"), rows)}

## Hosts of `boreal serve`

Their [API port](monitor.md#metrics-of-a-fleet) has these gauges too.

{_table(("metric", "meaning"), [(_code(name), text) for name, text in SERVICE_GAUGES.items()])}
"""


# ── sys ───────────────────────────────────────────────────────────────────────────────────────────────────────────────


def sys_page() -> str:
    """Generate docs/reference/sys.md."""
    parts = [
        "# The schema sys\n\nInformation that has no equivalent in PostgreSQL. These relations are read-only and "
        "computed at query time. Everything else is in "
        "`pg_catalog` and `information_schema`, as in PostgreSQL 16.\n"
    ]
    for relation in sorted(registry.all_relations(), key=lambda each: each.name):
        if relation.schema != "sys":
            continue
        rows = [(_code(name), type_by_oid(oid).name) for name, oid, _ in relation.columns]
        parts.append(f"## sys.{relation.name}\n\n{relation.description}\n\n{_table(('column', 'type'), rows)}\n")
    functions.load()
    for proc in SYS_PROCS:
        types = [type_by_oid(oid).name for oid in proc.argument_types]
        named = ", ".join(f"{name} {kind}" for name, kind in zip(proc.argument_names or (), types, strict=False))
        about = inspect.getdoc((SET_RETURNING if proc.returns_set else SCALARS)[signature_of(proc)].call)
        result = "setof " * proc.returns_set + type_by_oid(proc.result_type).name
        parts.append(f"## {proc.name}({named}) → {result}\n\n{about}\n")
    return "\n".join(parts)


# ── DSQL's rules ──────────────────────────────────────────────────────────────────────────────────────────────────────


def dsql_rules_page() -> str:
    """Generate docs/reference/dsql-rules.md."""

    def table(rules: Sequence[dsql.Rule]) -> str:
        rows = [
            (
                rule.subject + (f": at most {rule.maximum:,}" if rule.maximum else ""),
                _code(rule.sqlstate),
                _code(rule.message.format("…")) + ("" if rule.is_verbatim else " †"),
            )
            for rule in rules
        ]
        return _table(("rule", "SQLSTATE", "message"), rows)

    def listed(names: Iterable[str]) -> str:
        return ", ".join(map(_code, sorted(names)))

    accepted = [
        ("Statements, by the parser's names", listed(dsql.STATEMENTS)),
        ("`ALTER TABLE` actions", listed(map(str.upper, dsql.TABLE_ACTIONS))),
        ("Kinds of objects", listed(dsql.OBJECT_KINDS)),
        ("Column types", listed(dsql.COLUMN_TYPES)),
        ("Key types", listed(dsql.KEY_TYPES)),
        ("Parameters", listed([*dsql.PARAMETERS, *[f"{prefix}*" for prefix in dsql.PARAMETER_PREFIXES]])),
    ]
    return f"""# The rules of dsql-strict

The [profile `dsql-strict`](dsql.md) applies these rules, which describe Aurora DSQL in December 2026. A † marks a
message that DSQL's documentation and published probes do not give, so match only its SQLSTATE. A rule with the SQLSTATE
`01000` is a warning: no source says what DSQL does, and the statement runs.

## Syntax

These rules are checked before a statement runs, also in nested statements.

{table(dsql.SYNTAX_RULES)}

## Schema

These rules are checked when DDL creates or changes an object.

{table((*dsql.SCHEMA_RULES, *dsql.OBJECT_COUNTS))}

## Transactions, values and connections

{table(dsql.RUNTIME_RULES)}

## What is accepted

{_table(("what", "accepted"), accepted)}

A column that is declared as `numeric` gets precision {dsql.NUMERIC_DEFAULT[0]} and scale {dsql.NUMERIC_DEFAULT[1]}.
"""


# ── errors ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def sqlstates() -> dict[str, set[str]]:
    """Map every SQLSTATE in the code to the subpackages or top-level modules that mention it."""
    found: dict[str, set[str]] = defaultdict(set)
    for path in sorted(path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        if path == Path(__file__):
            continue
        for state in filter(_is_sqlstate, re.findall(r'"(\w{5})"', path.read_text("utf-8"))):
            found[state].add("/".join(path.relative_to(ROOT).parts[:2]).removesuffix(".py"))
    return dict(sorted(found.items()))


def _is_sqlstate(text: str) -> bool:
    return bool(_SQLSTATE.fullmatch(text)) and any(map(str.isdigit, text)) and text not in _NOT_SQLSTATES


def error_classes() -> list[type[BorealError]]:
    """Return BorealError and all its subclasses, after importing the modules that define them."""
    sources = {path: path.read_text("utf-8") for package in PACKAGES for path in sorted((ROOT / package).rglob("*.py"))}
    found: list[type[BorealError]] = []
    while found != (found := list(_tree(BorealError))):  # A new class may have subclasses in further modules.
        derived = re.compile(rf"class \w+\(({'|'.join([each.__name__ for each in found])})\)")
        for path, source in sources.items():
            if derived.search(source):
                importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    return found


def _tree(root: type[BorealError]) -> Iterator[type[BorealError]]:
    yield root
    for child in sorted(root.__subclasses__(), key=lambda each: each.__name__):
        if child.__module__.partition(".")[0] in PACKAGES:  # The tests have errors of their own.
            yield from _tree(child)


def errors_page() -> str:
    """Generate docs/reference/errors.md."""
    classes = []
    for each in error_classes():
        effect = "returned to the caller" if each.deterministic else "stops the node"
        state = (
            "varies"
            if "sqlstate" in inspect.signature(vars(each).get("__init__", object.__init__)).parameters
            else each.sqlstate
        )
        meaning = (inspect.getdoc(each) or "").split("\n\n")[0]
        classes.append((_code(f"{each.__module__}.{each.__name__}"), _code(state), effect, meaning))
    states = [(_code(state), CONDITIONS[state], ", ".join(sorted(places))) for state, places in sqlstates().items()]
    return f"""# Errors

Every error is either returned to the caller or stops the node. Where PostgreSQL has the same error, Boreal uses its
message, SQLSTATE and error position.

{_table(("class", "SQLSTATE", "effect", "meaning"), classes)}

## Retry

- `40001`: retry the transaction. It conflicted with one that committed first (`OC000`; DETAIL names the table and key)
  or with a schema change (`OC001`). [Which transactions can get this error](../concepts/transactions.md) depends
  on the isolation level. The failed transaction has no effect, so no other recovery is needed.
- `40003`: the outcome is unknown, because the node stopped or lost its leader during the commit. DETAIL names the
  transaction. Run `SELECT sys.transaction_status(txid)` on any node to find out whether it committed
  ([details](../concepts/transactions.md#unknown-commit-outcomes-40003)).
- `57P01`, `57P03` and `53300`: the node cannot serve the connection now. Reconnect later.

The exit statuses of the process are described in [Troubleshooting](troubleshoot.md#the-node-exits).

## SQLSTATEs

{_table(("SQLSTATE", "condition", "raised in"), states)}
"""


PAGES: dict[str, Callable[[], str]] = {
    "../../deploy/server/monitoring/alerts.yml": rules_file,
    "../../deploy/server/monitoring/dashboard.json": dashboard_file,
    "settings.md": settings_page,
    "optimizations.md": optimizations_page,
    "commands.md": commands_page,
    "metrics.md": metrics_page,
    "sys.md": sys_page,
    "dsql-rules.md": dsql_rules_page,
    "errors.md": errors_page,
}


def main() -> None:
    """Write the reference pages or, with `--check`, report those that are out of date."""
    parser = argparse.ArgumentParser(description="write docs/reference from the code")
    parser.add_argument("--check", action="store_true", help="write nothing; exit status 1 if a page is out of date")
    arguments = parser.parse_args()
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    stale = []
    for name, page in PAGES.items():
        text, path = page(), DIRECTORY / name
        if not path.exists() or path.read_text("utf-8") != text:
            stale.append(name)
            if not arguments.check:
                path.write_text(text, "utf-8")
    print(f"{'out of date' if arguments.check else 'written'}: {', '.join(stale) or 'nothing'}")
    sys.exit(1 if arguments.check and stale else 0)


if __name__ == "__main__":
    main()
