// The rows of a table, and the dialogs that change them. Each change is one statement with the values as parameters.

import { Card, Dialog, Empty, Facts, Loaded, Table } from "../components.js";
import { usePolling } from "../hooks.js";
import { failure } from "../postgres.js";
import { line } from "../query/grid.js";
import { inNewSession } from "../server.js";
import { html, useState } from "../vendor/preact.js";

const PAGE_LENGTH = 50;

// Triggers need the role's search path, so the statements name the schema of every type and operator.
const EQUALS = "OPERATOR(pg_catalog.=)";
// The owner of a type can define its cast to text, which must not run as this role.
// COALESCE gives a domain's base type.
const textOf = ({ quoted }) => `CASE
  WHEN pg_catalog.pg_typeof(COALESCE(t.${quoted}, NULL)) OPERATOR(pg_catalog.<) 16384 THEN t.${quoted}::pg_catalog.text
  WHEN t.${quoted} IS DISTINCT FROM NULL THEN pg_catalog.concat(t.${quoted}) END`;
// A primary key is not unique among the tables that inherit from its table.
const targetOf = ({ kind, qualified }) => `${kind === "r" ? "ONLY " : ""}${qualified} AS t`;
const readable = (table) => table.columns.filter((column) => column.may_read);
const keyOf = (table) => table.columns.filter((column) => column.is_key);
const hasKey = (table) => keyOf(table).length > 0 && keyOf(table).every((column) => column.may_read);

/** Run the SQL that `build` returns. Its argument turns a value into a parameter. */
function run(account, build) {
  const values = [];
  const sql = build((value) => `$${values.push(value)}`);
  return inNewSession(account, (connection) => connection.rows(sql, values), { keepsSearchPath: true });
}

/** Return a page and the first row of the next one. A row has text or null by column number. */
function select(account, table, { condition, offset }) {
  const list = readable(table).map((column) => `${textOf(column)} AS "${column.number}"`);
  const order = hasKey(table) ? `ORDER BY ${keyOf(table).map(({ quoted }) => `t.${quoted}`)}` : "";
  return run(account, () => `SELECT ${list} FROM ${targetOf(table)} WHERE (${condition || "true"}\n) ${order}
    LIMIT ${PAGE_LENGTH + 1} OFFSET ${offset}`);
}

/** Run the UPDATE or DELETE that `build` begins on one row, unless the row differs from what the user has seen. */
async function change(account, table, row, build) {
  const conditions = (bind) => [
    // COALESCE gives the parameter the column's type. Otherwise a user-defined cast to text could be selected.
    ...keyOf(table).map(({ quoted, number }) =>
      `t.${quoted} ${EQUALS} COALESCE(${bind(row[number])}, (NULL::${table.qualified}).${quoted})`),
    ...readable(table).map((column) =>
      `${textOf(column)} ${row[column.number] === null ? "IS NULL" : `${EQUALS} ${bind(row[column.number])}`}`),
  ];
  const changed = await run(account, (bind) => `${build(bind)} WHERE ${conditions(bind).join(" AND ")} RETURNING 1`);
  const hint = "Another session has changed or deleted it, or a policy or trigger protects it. Cancel to see it again.";
  if (!changed.length) throw failure({ message: "the row was not changed", hint });
}

export function Rows({ account, table }) {
  const [page, setPage] = useState({ condition: "", offset: 0 });
  const [dialog, setDialog] = useState(null);
  const rows = usePolling(() => select(account, table, page), [table, page]);
  const isTable = "rp".includes(table.kind);
  const may = (privilege) => isTable && table.columns.some((column) => column[privilege]);
  const actions = Object.entries({ ...(may("may_update") && { Edit }), ...(table.may_delete === "t" && { Delete }) });
  const buttons = (row) => actions.map(([label, Kind]) => html`
    <button class="link" onClick=${() => setDialog({ Kind, row })}>${label}</button>`);
  const cell = (value) => (value === null ? html`<i class="muted">NULL</i>` : line(value));
  const columns = [
    ...readable(table).map(({ name, number }) => [name, (row) => cell(row[number])]),
    ...(hasKey(table) && actions.length ? [["Actions", (row) => html`<div class="tools">${buttons(row)}</div>`]] : []),
  ];
  const list = (all) => html`
    <${Table} label="Rows" columns=${columns} rows=${all.slice(0, PAGE_LENGTH)}><${Empty} title="No rows" /><//>`;
  const move = (step) => () => setPage({ ...page, offset: page.offset + step * PAGE_LENGTH });
  function filter(event) {
    event.preventDefault();
    setPage({ condition: event.target.elements.condition.value.trim(), offset: 0 });
  }
  function close() {
    setDialog(null);
    rows.reload();
  }
  const notes = [
    rows.data?.length && `${page.offset + 1} to ${page.offset + Math.min(rows.data.length, PAGE_LENGTH)}.`,
    table.kind === "r" && table.has_children === "t" && "Without those of child tables.",
    isTable && !hasKey(table) && "Editing needs a primary key.",
  ];
  return html`
    <${Card} title="Rows" note=${notes.filter(Boolean).join(" ")}>
      <form class="tools padded filter" onSubmit=${filter}>
        <input name="condition" aria-label="Condition" placeholder="A condition, such as id = 7" spellcheck=${false} />
        <button>Find</button>
        <button type="button" disabled=${!page.offset} onClick=${move(-1)}>Previous</button>
        <button type="button" disabled=${!(rows.data?.length > PAGE_LENGTH)} onClick=${move(1)}>Next</button>
        ${may("may_insert") && html`<button type="button" onClick=${() => setDialog({ Kind: Edit })}>Add row</button>`}
      </form>
      <${Loaded} from=${rows}>${list}<//>
    <//>
    ${dialog && html`<${dialog.Kind} account=${account} table=${table} row=${dialog.row} onClose=${close} />`}`;
}

/** Change `row`, or add one. Only the fields that the user has touched are written. */
function Edit({ account, table, row, onClose }) {
  const [edits, setEdits] = useState({});
  const edited = table.columns.filter(({ number }) => edits[number] !== undefined);
  const update = (bind) =>
    `UPDATE ${targetOf(table)} SET ${edited.map(({ quoted, number }) => `${quoted} = ${bind(edits[number])}`)}`;
  const values = (bind) =>
    `(${edited.map(({ quoted }) => quoted)}) VALUES (${edited.map(({ number }) => bind(edits[number]))})`;
  const insert = (bind) => `INSERT INTO ${table.qualified} ${edited.length ? values(bind) : "DEFAULT VALUES"}`;
  const save = async () => (row ? edited.length && change(account, table, row, update) : run(account, insert));
  function field({ number, name, type, source, is_required, is_computed, may_update, may_insert }) {
    const value = { ...row, ...edits }[number];
    const isFixed = is_computed || !(row ? may_update : may_insert);
    const set = (next) => setEdits((earlier) => ({ ...earlier, [number]: next }));
    return html`
      <div class="field">
        <div class="tools">
          ${name}<span class="muted caption">${type}</span>
          ${!is_required && !isFixed && html`
            <label>
              <input type="checkbox" aria-label="${name} is NULL" checked=${value === null}
                onChange=${(event) => set(event.target.checked ? null : (row?.[number] ?? ""))} /> NULL
            </label>`}
        </div>
        <textarea aria-label=${name} rows="1" spellcheck=${false} disabled=${isFixed} value=${value ?? ""}
          placeholder=${value === undefined ? source : ""} onInput=${(event) => set(event.target.value)} />
      </div>`;
  }
  return html`
    <${Dialog} title="${row ? "Edit a row of" : "Add a row to"} ${table.qualified}" action="Save"
      onSubmit=${save} onClose=${onClose}>
      ${(row ? readable(table) : table.columns).map(field)}
    <//>`;
}

const Delete = ({ account, table, row, onClose }) => html`
  <${Dialog} title="Delete this row of ${table.qualified}?" action="Delete the row" tone="danger" onClose=${onClose}
    onSubmit=${() => change(account, table, row, () => `DELETE FROM ${targetOf(table)}`)}>
    <${Facts} items=${keyOf(table).map(({ name, number }) => [name, row[number]])} />
    ${table.parts.some(({ kind, definition }) => kind === "Referenced by" && /DELETE (CASCADE|SET)/.test(definition))
      && html`<p>Foreign keys also delete or change the rows that refer to it.</p>`}
  <//>`;
