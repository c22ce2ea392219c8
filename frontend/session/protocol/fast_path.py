"""Prepared statements as drivers run them: Bind, [Describe,] Execute and Sync in one packet, answered in one step.

A `PreparedSegment` is everything that running one statement so takes, gathered once: how its parameters are read from the bytes of
Bind, its compiled function, the encoder of its rows, its replies. It is found by the *head* of the Bind message (portal and
statement name, formats and number of parameters), which is the same every time, so that nothing of it is parsed again.

    "\\0" name "\\0"  formats  count   length value …   result formats
    └─────────── head ────────────┘   └─ read() ─┘    └─── tail ───┘

HOT PATH. The reader is generated source, unrolled over the parameters: 0.6 µs for two integers, a third of a loop's cost. Guarded by
tests/frontend/bench_transactions.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from struct import Struct
from typing import TYPE_CHECKING, Any

from frontend.gateway.plan_cache import PlannedStatement
from frontend.session.state.prepared import PreparedStatement, expand_formats
from frontend.sql.parser import syntax, syntax_commands
from frontend.types.integers import SURE_BYTES, SURE_DIGITS
from frontend.wire.codec import messages
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.gateway.plan_cache import BoundedCache
    from frontend.session.state.client import Client
    from frontend.wire.codec.row_encoder import RowEncoder
    from storage.catalog.objects import Catalog

PARAMETERS_MAX = 100
"""A statement with more parameters goes the ordinary way."""

_FORMATS = frozenset((0, 1))
_BINARY_INTEGERS = {f"integer{packer.size}": packer.unpack for packer in map(Struct, ("!h", "!i", "!q"))}
_TAGS_MAX = 16
_FACTORIES_MAX = 1000

BindReader = Callable[[bytes, int], list[Any] | None]
"""(body of Bind, where the parameters begin) → their values; None where the message is another than the one expected.

Raises struct.error where it ends too early, and what the types' input functions raise.
"""


class PreparedSegment:
    """See the module's text.

    Attributes:
        prepared: the statement it belongs to; None of the other is valid for another one of the same name.
        head_bytes: length of the head.
        node: BEGIN, COMMIT or ROLLBACK; then nothing else counts.
        catalog, authority, settings_version: what it holds for (names and types, rights, settings); with anything else it is gathered
            anew.
        read: the parameters of a Bind message with the expected result formats.
        formats: of the result columns, one each.
        described: BindComplete and RowDescription or NoData.
        run: the compiled statement.
        is_brief: it is no bounded statement, and run as one while it turns out to be short; the next attempt is left out after one that was not.
        encode: rows to DataRow messages; None where there are no rows.
        tags: CommandComplete of small row counts.
        counts_rows: whether that counts the rows sent or the rows changed.
        runs: seconds of the latest runs, where the session has a timer.
    """

    __slots__ = (
        "authority", "catalog", "counts_rows", "described", "encode", "formats", "head_bytes", "is_brief", "lasting", "node", "planned", "prepared",
        "read", "relations", "run", "runs", "settings_version", "tags", "was_long",
    )  # fmt: skip

    catalog: Catalog
    authority: Catalog
    read: BindReader
    formats: tuple[int, ...]
    run: Callable[..., Any]
    planned: PlannedStatement

    def __init__(self, prepared: PreparedStatement, head_bytes: int) -> None:
        self.prepared = prepared
        self.head_bytes = head_bytes
        self.node: syntax_commands.Transaction | None = None
        self.settings_version = -1
        self.described = messages.BIND_COMPLETE + messages.NO_DATA
        self.encode: RowEncoder | None = None
        self.relations: tuple[tuple[int, int], ...] = ()
        self.lasting = self.is_brief = self.was_long = False
        self.tags: list[bytes] = []
        self.counts_rows = False
        self.runs: list[float] = []

    def take_plan(
        self,
        planned: PlannedStatement,
        read: BindReader,
        formats: tuple[int, ...],
        encode: RowEncoder | None,
        settings_version: int,
        catalog: Catalog,
        authority: Catalog,
    ) -> None:
        """Hold what running a planned statement takes."""
        self.planned = planned
        self.read = read
        self.formats = formats
        self.encode = encode
        self.settings_version = settings_version
        self.catalog = catalog
        self.authority = authority
        self.described = messages.BIND_COMPLETE + planned.description(formats)
        self.run = planned.compiled.run_inline
        self.is_brief = not planned.compiled.inline
        self.relations = planned.relations
        self.lasting = planned.lasting
        self.tags = [messages.command_complete(f"{planned.tag} {count}") for count in range(_TAGS_MAX)]
        self.counts_rows = planned.tag == "SELECT"

    def may_run(self, in_block: bool) -> bool:
        """Whether a brief statement is run as a bounded one."""
        if self.was_long:
            self.was_long = False  # this is the same message again
            return False
        return (in_block or not self.lasting) and (self.planned.tries > 0 or self.planned.may_retry())

    def complete(self, count: int) -> bytes:
        """CommandComplete, for more rows than there are `tags`."""
        return messages.command_complete(f"{self.planned.tag} {count}")


def gather(client: Client, segments: BoundedCache[bytes, PreparedSegment], body: bytes) -> PreparedSegment | None:
    """What the hot path needs for such a Bind message, kept for the next; None where it is not for the hot path."""
    head = messages.bind_head(body)
    if head is None or client.replies.untold or client.block.must_plan_again or not ENABLED.extended_fast_path:
        return None
    if client.block.is_past:  # other privileges apply there
        return None
    bind = messages.parse_bind(body)
    prepared = client.statements.by_name.get(bind.statement)
    if prepared is None or isinstance(prepared.node, syntax.AsOfQuery):
        return None
    segment = PreparedSegment(prepared, len(head))
    if client.timer is not None:
        segment.runs = client.timer.runs_of(prepared.sql)
    planned = prepared.planned
    node = prepared.node
    if planned is None:
        if (
            not isinstance(node, syntax_commands.Transaction)
            or bind.parameters
            or bind.result_formats not in ((), (0,))
        ):
            return None
        segment.node = node
    else:
        count = len(prepared.parameters)
        tail = body[-2 - 2 * len(bind.result_formats) :]
        if (
            prepared.validity != client.context.scope()
            or len(bind.parameters) != count
            or count > PARAMETERS_MAX
            or not _FORMATS.issuperset(bind.parameter_formats)
            or tail not in messages.USUAL_RESULT_FORMATS
        ):
            return None
        formats = planned.text_formats
        if planned.columns:
            formats = expand_formats(bind.result_formats, len(planned.columns), "result")
        segment.take_plan(
            planned,
            bind_reader(client.statements.decoders(prepared, bind.parameter_formats), tail),
            formats,
            client.replies.encoder(planned.columns, formats, planned) if planned.returns_rows else None,
            client.settings.version,
            client.block.catalog,
            client.block.authority,
        )
        if segment.is_brief:
            segment.run = partial(client.runner.briefly, planned)
    segments.put(head, segment)
    return segment


def bind_reader(decoders: list[Callable[[bytes], Any]], tail: bytes) -> BindReader:
    """The reader of parameters.

    Args:
        decoders: one a parameter, for the format that it is sent in.
        tail: what follows them in the message, result formats as they were sent.
    """
    kinds = [(SURE_DIGITS.get(decode, 0), SURE_BYTES.get(decode, 0)) for decode in decoders]
    return _factory(tuple(kinds))(*decoders, tail)


@lru_cache(_FACTORIES_MAX)
def _factory(kinds: tuple[tuple[int, int], ...]) -> Callable[..., BindReader]:
    """Of one reader for each kind of parameters.

    Args:
        kinds: of each parameter, how many plain digits it may have for `int` to be all that it takes, and with how many bytes it is a binary
            integer; 0: never.
    """
    count = len(kinds)
    names = ", ".join([f"d{place}" for place in range(count)])
    lines = [f"def make({names}{', ' if count else ''}tail):", " def read(body, p):"]
    for place in range(count):
        lines += [
            "  (n,) = length(body, p); p += 4",
            f"  if n >= 0: r{place} = body[p:p + n]; p += n",
            f"  elif n == -1: r{place} = None",
            "  else: return None",
        ]
    lines.append("  if body[p:] != tail: return None")
    values = ", ".join(
        [
            f"None if r{place} is None else "
            + (f"int(r{place}) if len(r{place}) <= {digits} and r{place}.isdigit() else " if digits else "")
            + (f"integer{size}(r{place})[0] if len(r{place}) == {size} else " if size else "")
            + f"d{place}(r{place})"
            for place, (digits, size) in enumerate(kinds)
        ]
    )
    lines += [f"  return [{values}]", " return read"]
    names_of_module: dict[str, Any] = {"length": Struct("!i").unpack_from, **_BINARY_INTEGERS}
    exec(compile("\n".join(lines), f"<bind reader of {count} parameters>", "exec"), names_of_module)
    made: Callable[..., BindReader] = names_of_module["make"]
    return made
