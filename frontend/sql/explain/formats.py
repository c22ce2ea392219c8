"""Rendering of EXPLAIN output as text, JSON, YAML and XML, in PostgreSQL's layout."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any
from xml.etree import ElementTree

from frontend.errors import SqlError, unsupported
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.transaction import dpu

if TYPE_CHECKING:
    from frontend.sql.parser import ast

Node = dict[str, Any]

_BOOLEAN_OPTIONS = ("analyze", "verbose", "costs", "timing", "summary", "buffers", "settings", "wal", "generic_plan")


class Options:
    """The parsed and validated options of an EXPLAIN statement."""

    def __init__(self, node: ast.Explain) -> None:
        self.format = "text"
        chosen: dict[str, bool] = {}
        for option in node.options:
            if option.name == "format":
                if option.value is None:
                    raise SqlError("42601", "format requires a parameter")
                self.format = str(option.value)
                if self.format not in ("text", "json", "xml", "yaml"):
                    raise SqlError("22023", f'unrecognized value for EXPLAIN option "format": "{option.value}"')
            elif option.name in _BOOLEAN_OPTIONS:
                chosen[option.name] = boolean_option(option.name, option.value)
            elif option.name in (
                "memory",
                "serialize",
            ):  # Tools write the options of PostgreSQL 17 even if they are off.
                if str(option.value or "on").lower() not in ("off", "false", "0", "none"):
                    raise unsupported(f"EXPLAIN option {option.name.upper()}", position=option.position)
            else:
                raise SqlError("42601", f'unrecognized EXPLAIN option "{option.name}"')
        self.analyze = chosen.get("analyze", False)
        self.verbose = chosen.get("verbose", False)
        self.costs = chosen.get("costs", True)
        self.timing = chosen.get("timing", True)
        self.summary = chosen.get("summary", self.analyze)
        for name in ("wal", "timing"):
            if chosen.get(name) and not self.analyze:
                raise SqlError("22023", f"EXPLAIN option {name.upper()} requires ANALYZE")
        self.buffers = chosen.get("buffers", False)
        self.settings = chosen.get("settings", False)
        self.wal = chosen.get("wal", False)
        self.generic_plan = chosen.get("generic_plan", False)
        if self.analyze and self.generic_plan:
            raise SqlError("22023", "EXPLAIN options ANALYZE and GENERIC_PLAN cannot be used together")


# ── structured formats ────────────────────────────────────────────────────────────────────────────────────────────────

_COSTS = frozenset(("Startup Cost", "Total Cost", "Plan Rows", "Plan Width"))
_TIMES = frozenset(("Actual Startup Time", "Actual Total Time", "DuckDB Time"))
_BLOCKS = (
    "Shared Hit Blocks", "Shared Read Blocks", "Shared Dirtied Blocks", "Shared Written Blocks", "Local Hit Blocks",
    "Local Read Blocks", "Local Dirtied Blocks", "Local Written Blocks", "Temp Read Blocks", "Temp Written Blocks",
)  # fmt: skip
"""Keys that tools expect with BUFFERS.

Only the Temp counters can be nonzero, because there are no shared buffers and temporary tables are in memory. For
temporary files, only the amount written is measured; it is read back once.
"""

_FIRST = (
    "Node Type", "Strategy", "Partial Mode", "Operation", "Command", "Parent Relationship", "Subplan Name",
    "Parallel Aware", "Async Capable", "Join Type", "Scan Direction", "Index Name", "Relation Name", "Schema",
    "CTE Name", "Function Name", "Alias", "Startup Cost", "Total Cost", "Plan Rows", "Plan Width",
    "Actual Startup Time", "Actual Total Time", "Actual Rows", "Actual Loops", "Output",
)  # fmt: skip
"""Keys that are output first, in this order. Other keys follow, and the node's children come last."""


def structured_node(node: Node, options: Options) -> Node:
    """Return a plan node as JSON, YAML and XML show it, without the statistics that were not requested."""
    left_out = (frozenset() if options.costs else _COSTS) | (frozenset() if options.timing else _TIMES)
    all_of_it = {**node, "Parallel Aware": False, "Async Capable": False}

    # The keys are in PostgreSQL's order: the common ones, the node's own, the buffer counts, and the children.
    result = {key: all_of_it[key] for key in _FIRST if key in all_of_it and key not in left_out}
    for key, value in node.items():
        if key not in result and key not in left_out and key not in ("Plans", *_BLOCKS):
            result[key] = value
    if options.buffers:
        # Only temporary files are counted, and each of their blocks is taken to be read once.
        written = node.get("Temp Written Blocks", 0)
        result.update({key: written if key.startswith("Temp") else 0 for key in _BLOCKS})
    if "Plans" in node:
        result["Plans"] = [structured_node(child, options) for child in node["Plans"]]
    return result


# ── text format ───────────────────────────────────────────────────────────────────────────────────────────────────────

_SHOWN = (
    "Output", "One-Time Filter", "Recheck Cond", "Index Cond", "TID Cond", "Order By", "Hash Cond", "Join Filter",
    "Rows Removed by Join Filter", "Sort Key", "Presorted Key", "Group Key", "Rows Removed by Index Recheck", "Filter",
    "Rows Removed by Filter", "Conflict Resolution", "Conflict Arbiter Indexes", "Storage Filter", "Storage Group Key",
    "Storage Aggregates", "Storage Sort Key", "Storage Limit",
)  # fmt: skip


def render(document: dict[str, Any], options: Options) -> list[str]:
    """Return the lines of an EXPLAIN document in FORMAT TEXT."""
    lines = render_node(document["Plan"], options)
    if document.get("Settings"):
        lines.append("Settings: " + ", ".join([f"{name} = '{value}'" for name, value in document["Settings"].items()]))
    lines += [f"{key}: {document[key]:.3f} ms" for key in ("Planning Time", "Execution Time") if key in document]
    if "Storage Round Trips" in document:
        lines.append(f"Storage Round Trips: {document['Storage Round Trips']}")
    if waits := document.get("Region Waits"):
        lines.append("Region Waits: " + ", ".join([f"{cause}={each:.3f} ms" for cause, each in waits.items()]))
    if dpu.ESTIMATE_KEY in document:
        lines += dpu.estimate_lines(document[dpu.ESTIMATE_KEY])
    return lines


def render_node(node: Node, options: Options, indent: int = 0) -> list[str]:
    """Return the text lines of a node and its children. `indent` is in units of two spaces."""
    lines: list[str] = []
    if "Subplan Name" in node:
        lines.append("  " * indent + str(node["Subplan Name"]))
        indent += 1

    # Every node but the root has an arrow, and its details align two columns right of its title.
    lead = "  " * indent + "->  " if indent else ""
    indent += 3 if indent else 1
    inner = "  " * indent
    lines.append(lead + _title(node) + _figures(node, options))

    # Most details print as "key: value". Those after the loop combine several values, or have a unit.
    for key in _SHOWN:
        value = node.get(key)
        if value is not None and value != 0:
            lines.append(f"{inner}{key}: {', '.join(value) if isinstance(value, list) else value}")
    if options.timing and "DuckDB Time" in node:
        lines.append(f"{inner}DuckDB Time: {node['DuckDB Time']:.3f} ms")
    if "Sort Method" in node:
        space = f"{node['Sort Space Type']}: {node['Sort Space Used']}kB"
        lines.append(f"{inner}Sort Method: {node['Sort Method']}  {space}")
    if "Peak Memory Usage" in node:
        disk = f"  Disk Usage: {node['Disk Usage']}kB" if node["Disk Usage"] else ""
        lines.append(f"{inner}Memory Usage: {node['Peak Memory Usage']}kB{disk}")
    if options.buffers and node.get("Temp Written Blocks"):
        blocks = node["Temp Written Blocks"]
        lines.append(f"{inner}Buffers: temp read={blocks} written={blocks}")
    if node.get("WAL Records"):
        lines.append(f"{inner}WAL: records={node['WAL Records']} bytes={node['WAL Bytes']}")

    for child in node.get("Plans", ()):
        lines.extend(render_node(child, options, indent))
    return lines


_AGGREGATES = {"Plain": "Aggregate", "Sorted": "GroupAggregate", "Hashed": "HashAggregate"}


def _title(node: Node) -> str:
    """Return a node's heading in the text format, such as "Index Scan Backward using i on t"."""
    # The structured formats have a general node type and separate properties. The text format merges them in a name.
    kind = str(node["Node Type"])
    if kind == "Aggregate":
        kind = _AGGREGATES[node["Strategy"]]
    elif kind == "SetOp":
        kind = f"HashSetOp {node['Command']}"
    elif kind == "Custom Scan":
        kind += f" ({node['Custom Plan Provider']})"
    elif kind == "ModifyTable":
        return f"{node['Operation']} on {node['Relation Name']}"
    elif "Join Type" in node:
        joined = node["Join Type"]
        if joined != "Inner":  # "Hash Join" becomes "Hash Left Join", and "Nested Loop" "Nested Loop Left Join".
            kind = f"{kind.removesuffix(' Join')} {joined} Join"

    if node.get("Scan Direction") == "Backward":
        kind += " Backward"
    if kind == "Bitmap Index Scan":
        kind += f" on {node['Index Name']}"
    elif "Index Name" in node:
        kind += f" using {node['Index Name']}"

    # The alias is shown only if it differs from the name, or if there is no name, as for VALUES.
    named = node.get("Relation Name") or node.get("CTE Name") or node.get("Function Name")
    alias = node.get("Alias")
    if named is not None:
        schema = f"{node['Schema']}." if "Schema" in node else ""
        kind += f" on {schema}{named}" + (f" {alias}" if alias and alias != named else "")
    elif alias:
        kind += f' on "{alias}"'
    return kind


def _figures(node: Node, options: Options) -> str:
    text = ""
    if options.costs:
        text += (
            f"  (cost={node['Startup Cost']:.2f}..{node['Total Cost']:.2f} rows={node['Plan Rows']}"
            f" width={node['Plan Width']})"
        )
    if "Actual Loops" in node:
        if node["Actual Loops"] == 0:
            return text + " (never executed)"
        timing = ""
        if options.timing:
            timing = f"time={node['Actual Startup Time']:.3f}..{node['Actual Total Time']:.3f} "
        text += f" (actual {timing}rows={node['Actual Rows']} loops={node['Actual Loops']})"
    return text


# ── JSON, YAML and XML serialization ──────────────────────────────────────────────────────────────────────────────────

NAMESPACE = "http://www.postgresql.org/2009/explain"


def as_json(document: dict[str, Any]) -> str:
    """Serialize the document as a JSON array with one element."""
    return f"[\n  {_json(document, '  ')}\n]"


def _json(value: Any, margin: str) -> str:
    inner = margin + "  "
    if isinstance(value, dict):
        members = [f"{inner}{json.dumps(key)}: {_json(member, inner)}" for key, member in value.items()]
        return "{\n" + ",\n".join(members) + f"\n{margin}}}"
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return "[\n" + ",\n".join([inner + _json(item, inner) for item in value]) + f"\n{margin}]"
    return json.dumps(value, ensure_ascii=False)


def as_yaml(document: dict[str, Any]) -> str:
    """Serialize the document as a YAML list with one item."""
    return "\n".join(_item(document, ""))


def _item(node: dict[str, Any], margin: str) -> Iterator[str]:
    lines = _members(node, margin + "  ")
    yield f"{margin}- {next(lines).lstrip()}"
    yield from lines


def _members(node: dict[str, Any], margin: str) -> Iterator[str]:
    for key, value in node.items():
        if isinstance(value, dict):
            yield f"{margin}{key}: "
            yield from _members(value, margin + "  ")
        elif isinstance(value, list):
            yield f"{margin}{key}: "
            for item in value:
                if isinstance(item, dict):
                    yield from _item(item, margin + "  ")
                else:
                    yield f"{margin}  - {json.dumps(item, ensure_ascii=False)}"
        else:
            yield f"{margin}{key}: {json.dumps(value, ensure_ascii=False)}"


def as_xml(document: dict[str, Any]) -> str:
    """Serialize the document as an XML `explain` element that contains one `Query`."""
    root = ElementTree.Element("explain", xmlns=NAMESPACE)
    _add(ElementTree.SubElement(root, "Query"), document)
    ElementTree.indent(root)
    return ElementTree.tostring(root, encoding="unicode")


def _add(parent: ElementTree.Element, node: dict[str, Any]) -> None:
    for key, value in node.items():
        element = ElementTree.SubElement(parent, key.replace(" ", "-"))
        if isinstance(value, dict):
            _add(element, value)
        elif isinstance(value, list):
            for item in value:
                if isinstance(item, dict):
                    _add(ElementTree.SubElement(element, key.removesuffix("s")), item)
                else:
                    ElementTree.SubElement(element, "Item").text = str(item)
        else:
            element.text = json.dumps(value) if isinstance(value, bool) else str(value)


FORMATS = {"json": as_json, "yaml": as_yaml, "xml": as_xml}
