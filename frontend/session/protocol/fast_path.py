"""Fast path for prepared statements as drivers run them: Bind, [Describe,] Execute and Sync in one packet.

A `PreparedBatch` caches everything needed to answer such an extended-query batch in one step: the parameter reader, the
compiled function, the row encoder and the reply messages. The cache key is the *head* of the Bind message (portal name,
statement name, parameter formats and parameter count). The head is identical for each execution, so it is never parsed
again.

    "\\0" name "\\0"  formats  count   length value …   result formats
    └─────────── head ────────────┘   └─ read() ─┘    └─── tail ───┘

Hot path: the parameter reader is generated code, unrolled over the parameters. It takes 0.6 µs for two integers, a
third of the cost of a loop. Guarded by tests/frontend/bench_transactions.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from struct import Struct
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError
from frontend.services.plans.plan_cache import PlannedStatement
from frontend.services.statement_statistics import NO_TIMINGS
from frontend.session.state.prepared import LONG, PreparedStatement, expand_formats
from frontend.session.state.replies import CommandTags, command_tags
from frontend.sql.parser import ast
from frontend.types.integers import SURE_BYTES, SURE_DIGITS
from frontend.wire.codec import messages
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.services.plans.plan_cache import BoundedCache
    from frontend.session.state.client import Client
    from frontend.sql.parser.parameter_lists import ParameterLists
    from storage.catalog.catalog import Catalog

PARAMETERS_MAX = 100
"""Statements with more parameters do not use the fast path."""

_FORMATS = frozenset((0, 1))
_BINARY_INTEGERS = {f"integer{packer.size}": packer.unpack_from for packer in map(Struct, ("!h", "!i", "!q"))}
_FACTORIES_MAX = 1000
_NULL_LENGTH = 2**32 - 1  # Lengths are read as unsigned, so any other negative one leads past the end of the message.

BindReader = Callable[[bytes], list[Any] | None]
"""A function from the body of a Bind message to the values, or None if the layout is not as expected.

It raises struct.error if the message is truncated, and propagates errors from the types' input functions.
"""


class PreparedBatch:
    """The cached state for answering Bind, [Describe,] Execute and Sync of one prepared statement in one call.

    Attributes:
        prepared: The statement. The entry is not valid for a later statement with the same name.
        name, sql: The statement's name and text.
        head_bytes: Length of the part of the Bind message that precedes the parameter values.
        node: The BEGIN, COMMIT or ROLLBACK statement, in which case the plan attributes are unused; otherwise None.
        catalog, authority, settings_version: The schema, privileges and settings that the entry is valid for. If one of
            them changes, the entry is rebuilt.
        read: Decodes the parameters of a Bind message that has the expected result formats.
        formats: Result format codes, one per column.
        prefixes: The start of the reply without and with Describe: BindComplete, and RowDescription or NoData.
        run: The compiled statement.
        is_short: The plan's work has no fixed bound, so it is run optimistically and abandoned unless it finishes
            quickly.
        was_long: The last optimistic run was abandoned, so the next one is skipped.
        encode: Encodes rows as DataRow messages, or as nothing if the statement returns no rows.
        tags: CommandComplete messages by row count.
        counts_rows: True if the tag counts rows returned, False if it counts rows changed.
        timings: The statement's entry in pg_stat_statements, once the session's timer has looked it up.
    """

    __slots__ = (
        "authority", "catalog", "counts_rows", "encode", "formats", "has_side_effects", "head_bytes", "is_short",
        "name", "node", "planned", "prefixes", "prepared", "read", "run", "settings_version", "sql", "tags",
        "timings", "was_long",
    )  # fmt: skip

    catalog: Catalog
    authority: Catalog
    read: BindReader
    formats: tuple[int, ...]
    run: Callable[..., Any]
    planned: PlannedStatement
    tags: CommandTags

    def __init__(self, prepared: PreparedStatement, head_bytes: int) -> None:
        self.prepared, self.name, self.sql = prepared, prepared.name, prepared.sql
        self.head_bytes = head_bytes
        self.node: ast.Transaction | None = None
        self.settings_version = -1
        self.prefixes = messages.BIND_COMPLETE, messages.BIND_COMPLETE + messages.NO_DATA
        self.encode: Callable[[Any], bytes] = _omit_rows
        self.has_side_effects = self.is_short = self.was_long = False
        self.counts_rows = False
        self.timings = NO_TIMINGS

    def take_plan(self, client: Client, planned: PlannedStatement, read: BindReader, formats: tuple[int, ...]) -> None:
        """Store a plan and precompute the replies needed to run it."""
        self.planned = planned
        self.read = read
        self.formats = formats
        if planned.returns_rows:
            self.encode = client.replies.encoder(planned.columns, formats, planned)
        self.settings_version = client.settings.version
        self.catalog = client.block.catalog
        self.authority = client.block.authority
        self.prefixes = messages.BIND_COMPLETE, messages.BIND_COMPLETE + planned.description(formats)
        self.is_short = not planned.compiled.inline
        self.run = partial(client.runner.run_short, planned) if self.is_short else planned.compiled.run_inline
        self.has_side_effects = planned.has_side_effects
        self.tags = command_tags(planned.tag)
        self.counts_rows = planned.tag == "SELECT"

    def may_run(self) -> bool:
        """Check whether to try the fast path for a statement whose amount of work has no fixed bound.

        Return False if it has just proved too slow or does so repeatedly.
        """
        if self.was_long:
            self.was_long = False  # this is the same message, delivered again
            return False
        return self.planned.tries > 0 or self.planned.may_retry()


def _omit_rows(rows: object) -> bytes:
    return b""


NO_BATCH = PreparedBatch(PreparedStatement("", "", None, (), 0), 0)
"""Stands for a missing entry. It fails the checks of a cached entry, so the hot path needs no check for it."""


def build_batch(client: Client, batches: BoundedCache[bytes, PreparedBatch], body: bytes) -> PreparedBatch:
    """Build and cache the fast path entry for a Bind message. Return `NO_BATCH` if the fast path does not apply."""
    head = messages.bind_head(body)
    if head is None or client.replies.held_reply or client.block.must_plan_again or not ENABLED.extended_fast_path:
        return NO_BATCH
    if client.block.is_historical:  # historical reads need different privileges
        return NO_BATCH
    bind = messages.parse_bind(body)
    prepared = client.statements.by_name.get(bind.statement)
    if prepared is None or prepared.node is LONG or isinstance(prepared.node, ast.AsOfQuery):
        return NO_BATCH
    batch = PreparedBatch(prepared, len(head))
    planned = prepared.planned
    node = prepared.node
    if planned is None:
        if not isinstance(node, ast.Transaction) or bind.parameters or bind.result_formats not in ((), (0,)):
            return NO_BATCH
        batch.node = node
    else:
        count = len(prepared.parameters)
        tail = body[-2 - 2 * len(bind.result_formats) :]
        if (
            prepared.validity != client.context.scope()
            or len(bind.parameters) != count
            or count > PARAMETERS_MAX
            or planned.bound.unused_domain_parameters
            or not _FORMATS.issuperset(bind.parameter_formats)
            or tail not in messages.USUAL_RESULT_FORMATS
        ):
            return NO_BATCH
        formats = planned.text_formats
        if planned.columns:
            formats = expand_formats(bind.result_formats, len(planned.columns), "result")
        read = bind_reader(client.statements.decoders(prepared, bind.parameter_formats), len(head), tail)
        if prepared.lists is not None:
            read = partial(_read_lists, read, prepared.lists)
        batch.take_plan(client, planned, read, formats)
    batches.put(head, batch)
    return batch


def _read_lists(read: BindReader, lists: ParameterLists, body: bytes) -> list[Any] | None:
    values = read(body)
    return None if values is None else lists.gathered(values)


def bind_reader(decoders: list[Callable[[bytes], Any]], head_bytes: int, tail: bytes) -> BindReader:
    """Return a generated function that decodes the parameters of a Bind message.

    Args:
        decoders: One decoder per parameter, for the format in which it is sent.
        head_bytes: The offset of the parameters.
        tail: The bytes expected after the parameters (the result format codes).
    """
    kinds = tuple([(SURE_DIGITS.get(decode, 0), SURE_BYTES.get(decode, 0)) for decode in decoders])

    def read_slowly(body: bytes) -> list[Any] | None:
        return _factory(((0, 0),) * len(decoders))(*decoders, head_bytes, tail, None)(body)

    return _factory(kinds)(*decoders, head_bytes, tail, read_slowly)


@lru_cache(_FACTORIES_MAX)
def _factory(kinds: tuple[tuple[int, int], ...]) -> Callable[..., BindReader]:
    """Generate a factory of Bind readers for one combination of parameter kinds.

    Integers are decoded where they are found. Other decoders may have side effects, and run only once the message has
    proved well-formed. That must also precede any error, so an invalid integer starts over without the shortcuts.

    Args:
        kinds: For each parameter, the maximum number of characters that plain `int` can decode, and the size in bytes
            of its binary integer form. 0 disables that shortcut.
    """
    count = len(kinds)
    lines, values = [], []
    for place, (digits, size) in enumerate(kinds):
        raw = "body[p + 4:(p := p + 4 + n)]"
        usual = f"d{place}({raw})" if digits or size else raw
        lines += [
            "(n,) = length(body, p)",
            *[f"if n <= {digits}: v{place} = int({raw})"] * bool(digits),
            *[f"if n == {size}: (v{place},) = integer{size}(body, p + 4); p += {4 + size}"] * bool(size),
            f"{'elif' if digits or size else 'if'} n == {_NULL_LENGTH}: v{place} = None; p += 4",
            f"else: v{place} = {usual}",
        ]
        values.append(f"v{place}" if digits or size else f"None if v{place} is None else d{place}(v{place})")
    lines = [
        f"def make({''.join([f'd{place}, ' for place in range(count)])}offset, tail, read_slowly):",
        " def read(body):",
        "  try:",
        *map("   ".__add__, ["p = offset", *lines]),
        "  except (ValueError, SqlError): return read_slowly(body)",
        f"  return [{', '.join(values)}] if body[p:] == tail else None",
        " return read",
    ]
    names_of_module: dict[str, Any] = {"length": Struct("!I").unpack_from, "SqlError": SqlError, **_BINARY_INTEGERS}
    exec(compile("\n".join(lines), f"<bind reader of {count} parameters>", "exec"), names_of_module)
    made: Callable[..., BindReader] = names_of_module["make"]
    return made
