"""The tools that try, make, find and reverse changes: `try_change`, `execute`, `history` and `undo`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Annotated

from pydantic import Field, JsonValue

from deploy.tools.mcp.database import MESSAGE_BYTES_MAX, Call, Failure, Session, StatementError
from deploy.tools.mcp.queries import Limit, Parameters, Sql, measure, shown
from deploy.tools.sql_scripts import statements

Script = Annotated[Sql, Field(description="SQL statements separated by semicolons, without BEGIN and COMMIT.")]
Txid = Annotated[str, Field(pattern=r"^[0-9]{0,19}$", description="A transaction id, as a string of digits.")]

RETURNED_ROWS_MAX = 20
UNDO_STATEMENTS_MAX = 300_000
CHANGES_MAX = 200_000
"""How many of the latest matching changes `history` groups into transactions."""

_FIRST_WORD = re.compile(r"(?>\s|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)
_TRANSACTION_WORDS = ("abort", "begin", "commit", "end", "rollback", "start")
# A cast to a user-defined type could run its owner's cast function or domain checks as the agent's role.
_KEY_COLUMNS = """
    SELECT attname AS name, CASE WHEN b.oid < 16384 OR b.typtype = 'b' AND b.typelem = 0
                                 THEN format_type(b.oid, -1) ELSE 'text' END AS type
    FROM pg_attribute JOIN pg_constraint ON conrelid = attrelid JOIN pg_type t ON t.oid = atttypid
      JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid)
    WHERE attrelid = $1 AND contype = 'p' AND attnum = ANY (conkey) ORDER BY attnum"""


def first_word(sql: str) -> str:
    """Return the keyword that starts a statement, in lower case."""
    found = _FIRST_WORD.match(sql)
    assert found is not None
    return found[1].lower()


def run_script(call: Call, session: Session, sql: str, parameters: Sequence[JsonValue] = ()) -> list[dict[str, object]]:
    """Run a script in the session's open transaction, and return the result of each statement.

    The check for COMMIT and the like only gives a clear error early. What can be committed is decided by the node.

    Raises:
        Failure: A statement failed. The facts include its number and the results before it.
    """
    texts = list(statements([sql]))
    if parameters and len(texts) > 1:
        raise Failure("Parameters can only be given for a single statement.")
    if any(first_word(text) in _TRANSACTION_WORDS for text in texts):
        raise Failure("Leave out BEGIN, COMMIT and ROLLBACK. The statements run in one transaction anyway.")
    results: list[dict[str, object]] = []
    for number, text in enumerate(texts, 1):
        try:
            result = session.run(
                text, parameters, rows_max=RETURNED_ROWS_MAX, bytes_max=MESSAGE_BYTES_MAX // len(texts)
            )
        except StatementError as error:
            error.facts |= {"statement": number, "before_it": [str(each.get("result", "SELECT")) for each in results]}
            raise
        if not session.in_block or result.tag == "COMMIT":
            raise Failure(f"Statement {number} ended the transaction, so the later ones were not run.")
        results.append(shown(call, result))
    return results


def try_change(
    call: Call,
    sql: Script,
    parameters: Parameters = (),
    compare: Annotated[
        tuple[Sql, ...], Field(max_length=10, description="Queries to explain and measure before and after the change.")
    ] = (),
) -> dict[str, object]:
    """Try DDL and DML on the real data, in a transaction that is always rolled back and blocks no other session.

    Reports the first error, or the rows that each statement touched, and the plans and costs of the `compare` queries
    before and after. Add a SELECT to the statements to see the data after the change.
    """
    with call.session("rollback") as session:
        before = [_measured(session, text) for text in compare]
        with session.rolled_back():
            results = run_script(call, session, sql, parameters)
            session.value("SET CONSTRAINTS ALL IMMEDIATE")  # COMMIT would run the deferred checks
            after = [measure(session, text)._asdict() for text in compare]
        if session.is_strict:
            call.notes.append("Under dsql-strict, each DDL statement must be committed in a transaction of its own.")
    call.notes.append("The change was rolled back.")
    return {
        "statements": results,
        "comparisons": [{"before": first, "after": second} for first, second in zip(before, after, strict=True)],
    }


def _measured(session: Session, sql: str) -> object:
    """Return the plan and cost of a query, or its error: the query may need a table that the change creates."""
    try:
        with session.rolled_back():
            return measure(session, sql)._asdict()
    except StatementError as error:
        return {"error": error.facts}


def execute(
    call: Call,
    sql: Script,
    reason: Annotated[str, Field(min_length=1, max_length=500, description="Why; it is stored with the change.")],
    parameters: Parameters = (),
) -> dict[str, object]:
    """Run statements in one transaction and commit it. Use `try_change` first.

    Returns the transaction's `txid`. The transaction is labeled, so `history` with `own` finds it. `undo` can reverse
    its row changes, but not most DDL. After an error nothing is committed; retry if the sqlstate is 40001.
    """
    with call.session("off", reason=reason) as session:
        session.value("BEGIN")
        try:
            results = run_script(call, session, sql, parameters)
        except StatementError as error:
            if error.facts["sqlstate"] != "25001" or len(list(statements([sql]))) > 1:
                raise
            session.value("ROLLBACK")
            call.notes.append("The statement cannot run in a transaction block, so it ran alone and has no txid.")
            return {"txid": None, "statements": [shown(call, session.run(sql, parameters))]}
        return {"txid": _commit(call, session, reason), "statements": results}


def _commit(call: Call, session: Session, reason: str, **more: str) -> str | None:
    """Label and commit the open transaction. Return its id, or None if it wrote nothing."""
    sql = "SELECT pg_catalog.txid_current_if_assigned(), pg_catalog.set_config('boreal.metadata', $1, true)"
    txid = session.value(sql, call.metadata(reason, **more))  # the statements may have changed the session's label
    try:
        session.value("COMMIT")
    except Failure as failure:
        if not isinstance(failure, StatementError) or failure.facts["sqlstate"] == "40003":
            call.notes.append("The transaction may have committed. Look up its txid with `history` before you retry.")
            failure.facts["txid"] = txid
        raise
    return txid


def history(
    call: Call,
    table: Annotated[str, Field(description="Only changes of this table, written as in SQL.")] = "",
    key: Annotated[
        dict[str, str | bool | int | float] | None,
        Field(description='Only changes of the row of `table` with this primary key: {"id": 7}.'),
    ] = None,
    txid: Txid = "",
    own: Annotated[bool, Field(description="Only transactions that `execute` and `undo` have committed.")] = False,
    minutes: Annotated[float, Field(gt=0, le=1e7, description="How far back to look.")] = 1440,
    limit: Limit = 20,
) -> dict[str, object]:
    """Show who changed what, newest first.

    Lists committed transactions with their txid, position, author and numbers of changed rows. With `txid` or `key`,
    lists the changed rows instead, each before and after. DDL is not listed. Tables need the HISTORY privilege.
    """
    if key and not table:
        raise Failure("Pass `table` together with `key`.")
    values: list[JsonValue] = []

    def parameter(value: JsonValue) -> str:
        values.append(value)
        return f"${len(values)}"

    with call.session() as session:
        conditions = [f"committed_at > now() - {parameter(f'{minutes:f} min')}::interval"]
        if table:
            names = "SELECT c.oid, nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace"
            found = session.relation(names, table)
            conditions += [f"schema = {parameter(found['nspname'])}", f'"table" = {parameter(found["relname"])}']
            types = {each["name"]: each["type"] for each in session.records(_KEY_COLUMNS, found["oid"])}
            for name, value in (key or {}).items():
                if name not in types:
                    raise Failure("`key` names a column outside the primary key.", column=name, primary_key=list(types))
                conditions.append(f"(key ->> {parameter(name)}::text)::{types[name]} = {parameter(value)}")
        if txid:
            conditions.append(f"txid = {parameter(txid)}")
        if own:
            conditions.append(f"metadata ->> 'mcp' = {parameter(call.database.label)}")
        latest = f"FROM sys.journal WHERE {' AND '.join(conditions)} ORDER BY position DESC"
        author = "txid, position, committed_at, username, application, metadata"
        if key or txid:
            sql = f'SELECT {author}, schema, "table", operation, key, before, after {latest} LIMIT {limit + 1}'
            changes = session.records(sql, *values, rows_max=limit)
            if txid and not changes:
                raise Failure(
                    "No transaction with this txid has matching changes that the role may see. Check that it is a txid "
                    "and not a position, or raise `minutes`."
                )
            return {"changes": changes}
        sql = f"""
            SELECT {author}, string_agg(kind || ': ' || n, ', ' ORDER BY kind) AS rows, sum(sum(n)) OVER () AS seen
            FROM (SELECT {author}, kind, count(*) AS n
                  FROM (SELECT {author}, format('%s %I.%I', operation, schema, "table") AS kind
                        {latest} LIMIT {CHANGES_MAX}) changes
                  GROUP BY {author}, kind) kinds
            GROUP BY {author} ORDER BY position DESC"""
        transactions = session.records(sql, *values, rows_max=limit)
    if str(CHANGES_MAX) in [each.pop("seen") for each in transactions]:
        call.cut(f"Only the latest {CHANGES_MAX:,} changes were counted.")
    return {"transactions": transactions}


def undo(
    call: Call,
    txid: Annotated[Txid, Field(min_length=1)],
    apply: Annotated[bool, Field(description="Run the statements and commit. Needs --allow-writes.")] = False,
) -> dict[str, object]:
    """Show the SQL that reverses a committed transaction or, with `apply`, reverse it.

    Fails, with the keys, if later transactions changed the same rows; undo those first. Of DDL, only DROP TABLE and
    TRUNCATE can be undone. If writes are not allowed, a person can run `boreal data undo TXID`.
    """
    reason = f"undo of transaction {txid}"
    with call.session("off" if apply else "on", reason=reason) as session:
        if not apply:
            inverse = session.records("SELECT * FROM sys.undo_sql($1) AS u (sql)", txid, rows_max=RETURNED_ROWS_MAX)
            call.notes.append("Nothing was changed.")
            return {"statements": [each["sql"] for each in inverse]}
        session.value("BEGIN")
        inverse = session.records("SELECT * FROM sys.undo_sql($1) AS u (sql)", txid, rows_max=UNDO_STATEMENTS_MAX)
        if call.is_cut:
            raise Failure(
                "The transaction is too large for this tool, and nothing was changed. Use `boreal data undo`."
            )
        for each in inverse:
            session.value(str(each["sql"]))
        return {"undone": txid, "txid": _commit(call, session, reason, undo_of=txid)}
