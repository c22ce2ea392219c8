"""The abstract syntax tree (AST) of an SQL statement: the statement as written, before any catalog lookup.

Only the parser and code that rewrites trees build these nodes. The binder, the DDL executor and `frontend.sql.deparse`
read them. The structure follows PostgreSQL's raw parse tree, because PostgreSQL's rules for names, types, column labels
and error positions are defined on that tree, but the node names are spelled out. Nothing is resolved yet: a
`ColumnReference` is a dotted name that can be a column, a field or a whole row, and a `Constant` has no type.

The nodes are defined in one module per statement family, and this package exports all of them: write `ast.Select`.
A statement that only its own kind of object uses may instead be defined next to its production, in `commands`.
Every PostgreSQL statement that Boreal does not support at all is represented by `UnsupportedStatement`.

Conventions:

- `position` is the node's 1-based character offset in the statement text, as the protocol's ErrorResponse
  requires, or 0 if unknown. `same()` ignores it when comparing trees.
- Identifiers are already folded to lower case (unless quoted) and truncated to 63 bytes.
- A qualified name is a list of its parts, outermost first: `pg_catalog.int4` is ["pg_catalog", "int4"]. Names
  that the grammar resolves itself (INTEGER, EXTRACT, TRIM) start with "pg_catalog", as in PostgreSQL.
- An absent optional part is None and an absent list is []. None and [] have different meanings in one field
  only where that field's documentation says so.
- Nodes are mutable msgspec structs: slotted, cheap to create (about 0.1 µs) and unhashable. Use `id()` as the
  key of side tables.
"""

from frontend.sql.parser.ast.base import (
    EmptyStatement,
    Expression,
    FromItem,
    FunctionSignature,
    Node,
    OperatorName,
    Option,
    Persistence,
    RelationName,
    RoleName,
    Statement,
    TypeName,
    UnsupportedStatement,
    nodes,
    same,
)
from frontend.sql.parser.ast.databases import AlterDatabase, CreateDatabase, DropDatabase
from frontend.sql.parser.ast.dml import (
    Assignment,
    ConflictTarget,
    Copy,
    Delete,
    IndexElement,
    Insert,
    InsertColumn,
    Merge,
    MergeWhen,
    OnConflict,
    RowAlias,
    Truncate,
    Update,
)
from frontend.sql.parser.ast.expressions import (
    JSON_FUNCTIONS,
    ArrayConstructor,
    Between,
    BooleanExpression,
    Case,
    Cast,
    Coalesce,
    Collate,
    ColumnReference,
    Constant,
    ConstantKind,
    CurrentOf,
    FieldSelection,
    Frame,
    FrameBound,
    FrameBoundKind,
    FunctionCall,
    Grouping,
    In,
    Index,
    IsTest,
    JsonBehavior,
    JsonClauses,
    JsonColumn,
    JsonConstructor,
    JsonFormat,
    JsonFormatClause,
    JsonFunction,
    JsonTable,
    JsonTest,
    JsonVariable,
    LiftedKind,
    Like,
    MinMax,
    NamedArgument,
    NullIf,
    Operator,
    Parameter,
    Quantified,
    Row,
    SetToDefault,
    SortItem,
    SqlValue,
    SqlValueName,
    SubqueryExpression,
    Subscript,
    When,
    WindowDefinition,
    has_star,
    is_star,
)
from frontend.sql.parser.ast.maintenance import Checkpoint, Cluster, Reindex, ReindexKind, Vacuum, VacuumTarget
from frontend.sql.parser.ast.objects import (
    AlterExtension,
    AlterExtensionMember,
    Comment,
    CreateExtension,
    CreateSchema,
    Drop,
    Rename,
    SecurityLabel,
    SetOwner,
    SetSchema,
)
from frontend.sql.parser.ast.publications import AlterPublication, CreatePublication, PublicationTable
from frontend.sql.parser.ast.queries import (
    Alias,
    AsOf,
    AsOfQuery,
    CommonTable,
    FunctionItem,
    FunctionItemCall,
    GroupingSet,
    IntoTable,
    JoinItem,
    Locking,
    RecordColumn,
    Select,
    SubqueryItem,
    TableItem,
    TableSample,
    Target,
    Traversal,
    With,
    collation_of,
)
from frontend.sql.parser.ast.roles import (
    AlterDefaultPrivileges,
    AlterPolicy,
    AlterRole,
    AlterRoleSetting,
    CreatePolicy,
    CreateRole,
    DropOwned,
    DropRole,
    Grant,
    GrantRole,
    IamGrant,
    Privilege,
    ReassignOwned,
)
from frontend.sql.parser.ast.routines import (
    AggregateOption,
    AlterRoutine,
    CreateAggregate,
    CreateRoutine,
    ProcedureArguments,
    RoutineOptions,
    RoutineParameter,
    SetFromCurrent,
    is_job_wait,
    query_of_call,
)
from frontend.sql.parser.ast.session import (
    Call,
    CloseCursor,
    Deallocate,
    DeclareCursor,
    Discard,
    Do,
    Execute,
    Explain,
    Fetch,
    Listen,
    Notify,
    Prepare,
    Reset,
    Set,
    Show,
    Unlisten,
)
from frontend.sql.parser.ast.tables import (
    AlterSequence,
    AlterTable,
    AlterTableAction,
    AlterTableKind,
    ColumnDefinition,
    Constraint,
    ConstraintKind,
    CreateIndex,
    CreateMaterializedView,
    CreateSequence,
    CreateTable,
    CreateView,
    ForeignKey,
    PartitionBound,
    PartitionBy,
    PartitionElement,
    ReferentialAction,
    RefreshMaterializedView,
    RelationKind,
    SequenceOption,
    TableLike,
)
from frontend.sql.parser.ast.text_search import AlterTextSearchDictionary, AlterTextSearchMapping, CreateTextSearch
from frontend.sql.parser.ast.transactions import (
    Lock,
    SetConstraints,
    SetTransaction,
    Transaction,
    TransactionModes,
    is_transaction_exit,
)
from frontend.sql.parser.ast.triggers import CreateTrigger
from frontend.sql.parser.ast.types import (
    AlterComposite,
    AlterDomain,
    AlterEnum,
    AttributeAction,
    CreateCollation,
    CreateComposite,
    CreateDomain,
    CreateEnum,
    CreateRange,
    RangeOption,
    RefreshCollation,
)

__all__ = [
    "AggregateOption", "Alias", "AlterComposite", "AlterDatabase", "AlterDefaultPrivileges", "AlterDomain", "AlterEnum",
    "AlterExtension", "AlterExtensionMember",
    "AlterPolicy", "AlterPublication", "AlterRole", "AlterRoleSetting", "AlterRoutine",
    "AlterSequence", "AlterTable", "AlterTableAction", "AlterTableKind", "AlterTextSearchDictionary",
    "AlterTextSearchMapping", "ArrayConstructor", "AsOf", "AsOfQuery", "Assignment", "AttributeAction", "Between",
    "BooleanExpression", "Call", "Case", "Cast", "Checkpoint", "CloseCursor", "Cluster", "Coalesce", "Collate",
    "ColumnDefinition", "ColumnReference", "Comment", "CommonTable", "ConflictTarget", "Constant", "ConstantKind",
    "Constraint", "ConstraintKind", "Copy", "CreateAggregate", "CreateCollation", "CreateComposite", "CreateDatabase",
    "CreateDomain", "CreateEnum", "CreateExtension", "CreateIndex", "CreateMaterializedView", "CreatePolicy",
    "CreatePublication", "CreateRange", "CreateRole", "CreateRoutine", "CreateSchema", "CreateSequence",
    "CreateTable", "CreateTextSearch", "CreateTrigger", "CreateView", "CurrentOf", "Deallocate",
    "DeclareCursor", "Delete", "Discard", "Do", "Drop", "DropDatabase", "DropOwned", "DropRole", "EmptyStatement",
    "Execute", "Explain", "Expression", "Fetch", "FieldSelection", "ForeignKey", "Frame", "FrameBound",
    "FrameBoundKind", "FromItem", "FunctionCall", "FunctionItem", "FunctionItemCall", "FunctionSignature", "Grant",
    "GrantRole", "Grouping", "GroupingSet", "IamGrant", "In", "Index", "IndexElement", "Insert", "InsertColumn",
    "IntoTable", "IsTest", "JoinItem", "JsonConstructor", "JsonFormat", "JsonFormatClause", "JsonTest",
    "RowAlias",

    "JSON_FUNCTIONS", "JsonBehavior", "JsonClauses", "JsonColumn", "JsonFunction", "JsonTable", "JsonVariable",
    "LiftedKind", "Like", "Listen",
    "Lock", "Locking", "Merge", "MergeWhen", "MinMax", "NamedArgument", "Node", "Notify", "NullIf", "OnConflict",
    "Operator", "OperatorName", "Option", "Parameter", "PartitionBound", "PartitionBy", "PartitionElement",
    "Persistence", "Prepare", "Privilege", "ProcedureArguments", "PublicationTable", "Quantified", "RangeOption",
    "ReassignOwned", "RecordColumn", "ReferentialAction", "RefreshCollation", "RefreshMaterializedView", "Reindex",
    "ReindexKind", "RelationKind", "RelationName", "Rename", "Reset", "RoleName", "RoutineOptions", "RoutineParameter",
    "Row", "SecurityLabel", "Select", "SequenceOption", "Set", "SetConstraints", "SetFromCurrent", "SetOwner",
    "SetSchema", "SetToDefault", "SetTransaction", "Show", "SortItem", "SqlValue", "SqlValueName", "Statement",
    "SubqueryExpression", "SubqueryItem", "Subscript", "TableItem", "TableLike", "TableSample", "Target", "Transaction",
    "TransactionModes", "Traversal", "Truncate", "TypeName", "Unlisten", "UnsupportedStatement", "Update", "Vacuum",
    "VacuumTarget",
    "When", "WindowDefinition", "With", "collation_of", "has_star", "is_job_wait", "is_star", "is_transaction_exit",
    "nodes", "query_of_call", "same",
]  # fmt: skip
