"""Syntax tree nodes for VACUUM, ANALYZE, REINDEX, CLUSTER and CHECKPOINT."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Node, Option, RelationName, Statement


class VacuumTarget(Node):
    relation: RelationName
    columns: list[str] = []
    only: bool = False


class Vacuum(Statement):
    """VACUUM, or ANALYZE if `analyze_only` is set.

    Keywords in the syntax without parentheses become options without a value.
    """

    targets: list[VacuumTarget] = []
    options: list[Option] = []
    analyze_only: bool = False


ReindexKind = Literal["index", "table", "schema", "database", "system"]


class Reindex(Statement):
    """REINDEX.

    `relation` identifies an index or table. `name` identifies a schema or database, and is None for the current
    database. The parser leaves `index` and `copy` 0. They are OIDs, in the later transactions of a statement that
    rebuilds indexes one at a time: the index to rebuild, and the finished copy whose entries it takes over.
    """

    kind: ReindexKind
    relation: RelationName | None = None
    name: str | None = None
    concurrently: bool = False
    options: list[Option] = []
    index: int = 0
    copy: int = 0


class Cluster(Statement):
    """CLUSTER. Without a relation, it applies to all previously clustered tables."""

    relation: RelationName | None = None
    index: str | None = None
    options: list[Option] = []


class Checkpoint(Statement):
    pass
