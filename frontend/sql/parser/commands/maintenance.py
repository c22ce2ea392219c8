"""Parser for VACUUM, ANALYZE, REINDEX, CLUSTER and CHECKPOINT."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.sql.parser.commands.clauses import parse_utility_options
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES


@production("vacuum, analyze, analyse")
def parse_vacuum(parser: Parser) -> ast.Vacuum:
    """Parse VACUUM or ANALYZE."""
    position = parser.position
    analyze_only = parser.type != "vacuum"
    parser.advance()
    result = ast.Vacuum(analyze_only=analyze_only, position=position)
    if parser.type == "(":
        result.options = parse_utility_options(parser)
    else:
        for word in ("verbose",) if analyze_only else ("full", "freeze", "verbose", "analyze"):
            start = parser.position
            if parser.type == word or (word == "analyze" and parser.type == "analyse"):
                parser.advance()
                result.options.append(Option(word, position=start))
    if parser.type in COLUMN_NAMES or parser.type == "only":
        result.targets = parser.list_of(_parse_vacuum_target, parser)
    return result


def _parse_vacuum_target(parser: Parser) -> ast.VacuumTarget:
    position = parser.position
    table = parser.table_item_bare()
    result = ast.VacuumTarget(table.relation, only=table.only, position=position)
    if parser.type == "(":
        result.columns = parser.names_in_parentheses()
    return result


@production("reindex")
def parse_reindex(parser: Parser) -> ast.Reindex:
    """Parse REINDEX."""
    position = parser.begin("reindex")
    options = parse_utility_options(parser) if parser.type == "(" else []
    kind: ast.ReindexKind = parser.one_of("index", "table", "schema", "database", "system")
    result = ast.Reindex(kind, options=options, position=position)
    chosen = {option.name: "on" if option.value is None else str(option.value).lower() for option in options}
    result.concurrently = parser.accept("concurrently") or chosen.get("concurrently") in ("true", "on", "1")
    if result.kind in ("index", "table"):
        result.relation = parser.relation()
    elif result.kind == "schema" or parser.type in COLUMN_NAMES:
        result.name = parser.name()
    return result


@production("cluster")
def parse_cluster(parser: Parser) -> ast.Cluster:
    """Parse CLUSTER, including the old form `CLUSTER index ON table`."""
    position = parser.begin("cluster")
    result = ast.Cluster(position=position)
    if parser.type == "(":
        result.options = parse_utility_options(parser)
    elif parser.type == "verbose":
        result.options = [Option("verbose", position=parser.position)]
        parser.advance()
    if parser.type not in COLUMN_NAMES:
        return result
    relation = parser.relation()
    if parser.type == "on" and relation.schema is None:
        parser.advance()
        result.index, relation = relation.name, parser.relation()
    elif parser.accept("using"):
        result.index = parser.name()
    result.relation = relation
    return result


@production("checkpoint")
def parse_checkpoint(parser: Parser) -> ast.Checkpoint:
    """Parse CHECKPOINT."""
    position = parser.begin("checkpoint")
    return ast.Checkpoint(position=position)
