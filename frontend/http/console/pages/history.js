// The History page. It polls sys.journal and sys.schema_changes, because SQL also works under `boreal serve`.

import { Badge, Code, Dialog, Empty, Loaded, Notice, Page } from "../components.js";
import { count, time } from "../format.js";
import { usePolling, useSession } from "../hooks.js";
import { inNewSession } from "../server.js";
import * as sql from "../statements.js";
import { html, useState } from "../vendor/preact.js";

const POLL_MS = 1000;
const CHANGES_MAX = 200;
const COLLAPSED_CHANGES = 5;
const SHOWN_STATEMENTS_MAX = 200;
const TONES = {
  insert: "good", update: "accent", delete: "bad", truncate: "bad", create: "good", alter: "accent", drop: "bad",
};

/** Return microseconds since the Unix epoch as an exact timestamptz literal. */
const timestamp = (us) => new Date(Math.floor(us / 1000)).toISOString().replace("Z", `${us % 1000}Z`.padStart(4, "0"));

/** Parse the `fields` of changes, and sort them like their table's columns, because jsonb orders keys by length. */
async function inColumnOrder(session, changes) {
  const names = [...new Set(changes.map(({ table }) => table))];
  const tables = names.length ? await session.rows(sql.COLUMN_ORDER, [JSON.stringify(names)]) : [];
  return changes.map((change) => {
    const table = tables.find(({ schema, name }) => schema === change.schema && name === change.table);
    const order = JSON.parse(table?.columns ?? "[]");
    const fields = JSON.parse(change.fields ?? "[]").sort(([a], [b]) => order.indexOf(a) - order.indexOf(b));
    return { ...change, fields };
  });
}

/** Add the changes since the previous call. Reading only that range keeps a filter that rarely matches cheap. */
async function load(session, { table, key, untilUs }, previous = { changes: [], untilUs: 0 }) {
  untilUs ??= Number((await session.rows(sql.SNAPSHOT))[0].timestamp_us);
  if (untilUs <= previous.untilUs) return previous;
  const values = [timestamp(previous.untilUs), timestamp(untilUs), key, CHANGES_MAX, ...JSON.parse(table || "[]")];
  const added = await session.rows(table ? sql.TABLE_CHANGES : sql.CHANGES, values);
  // DDL is rare, so a search for it beyond the rows that fill the page could read the whole journal.
  const sinceUs = added.length === CHANGES_MAX ? added.at(-1).timestamp_us - 1 : previous.untilUs;
  const ddlValues = [timestamp(sinceUs), timestamp(untilUs), CHANGES_MAX, ...(table ? JSON.parse(table) : ["", ""])];
  const ddl = key ? [] : await session.rows(sql.SCHEMA_CHANGES, ddlValues);
  const changes = [...ddl, ...(await inColumnOrder(session, added))].sort((a, b) => b.position - a.position);
  return { changes: [...changes, ...previous.changes].slice(0, CHANGES_MAX), untilUs };
}

export function HistoryPage({ account }) {
  const session = useSession(account);
  // `table` is the JSON of [schema, name], or empty. `untilUs` is null while the page follows new commits.
  const [filter, setFilter] = useState({ table: "", key: "", untilUs: null });
  const [undoing, setUndoing] = useState(null);
  const [undone, setUndone] = useState(null);
  const isLive = filter.untilUs === null;
  const tables = usePolling(() => session.rows(sql.HISTORY_TABLES), [session]);
  const history = usePolling((previous) => load(session, filter, previous), [session, filter], isLive ? POLL_MS : null);
  const change = (changes) => setFilter({ ...filter, ...changes });

  const names = new Set((tables.data ?? []).map(({ schema, name }) => JSON.stringify([schema, name])));
  if (filter.table) names.add(filter.table);
  const tools = html`
    <select aria-label="Table" value=${filter.table} onChange=${(event) => change({ table: event.target.value })}>
      <option value="">All tables</option>
      ${[...names].map((each) => html`<option value=${each}>${JSON.parse(each).join(".")}</option>`)}
    </select>
    <input type="search" aria-label="Row" placeholder="Key, as 1 or id=1" key=${filter.key} defaultValue=${filter.key}
      onChange=${(event) => change({ key: event.target.value.trim() })} />
    <button disabled=${isLive && !history.data}
      onClick=${() => change({ untilUs: isLive ? history.data.untilUs : null })}>
      ${isLive ? "Pause" : "Follow new changes"}
    </button>`;

  function list({ changes }) {
    if (!changes.length && tables.data?.length === 0) {
      return html`
        <${Empty} title="No history to show">
          <p>This database has no table on which ${account.role} has the privileges SELECT and HISTORY.</p>
          <p>A table's owner can give them with <code>GRANT SELECT, HISTORY</code>.</p>
        <//>`;
    }
    if (!changes.length) {
      return html`<${Empty} title="No changes found">${isLive && "Changes appear here as they commit."}<//>`;
    }
    const groups = [...Map.groupBy(changes, ({ txid }) => txid)];
    const isFull = changes.length === CHANGES_MAX;
    // The next page begins with the transaction that this one cuts off, unless that fills a page by itself.
    const olderUs = changes.at(-1).timestamp_us - (groups.length > 1 ? 0 : 1);
    const showRow = (row) => change({ table: JSON.stringify([row.schema, row.table]), key: row.key });
    return html`
      ${groups.map(([txid, changes], place) => html`
        <${Transaction} key=${txid} changes=${changes} isCut=${isFull && place === groups.length - 1}
          onUndo=${() => setUndoing(txid)} onRow=${showRow} />`)}
      ${isFull && html`<button onClick=${() => change({ untilUs: olderUs })}>Show older changes</button>`}`;
  }

  return html`
    <${Page} title="History" tools=${tools} subtitle=${isLive
      ? "Changes to rows and definitions as they commit, newest first."
      : `Changes to rows and definitions up to ${time(filter.untilUs / 1000)}.`}>
      ${undone && html`<div role="status"><${Notice} tone="good">Transaction ${undone} was undone.<//></div>`}
      <${Loaded} from=${history}>${list}<//>
      ${undoing && html`
        <${Undo} account=${account} txid=${undoing} onDone=${setUndone} onClose=${() => setUndoing(null)} />`}
    <//>`;
}

function Transaction({ changes, isCut, onUndo, onRow }) {
  const [isOpen, setIsOpen] = useState(false);
  const [{ txid, position, timestamp_us, username, application, metadata }] = changes;
  const shown = isOpen ? changes : changes.slice(0, COLLAPSED_CHANGES);
  const rows = shown.map((change) => html`
    <div class="change">
      <div><${Badge} tone=${TONES[change.operation]}>${change.operation}<//></div>
      <div>
        <strong>${change.schema && `${change.schema}.`}${change.table ?? change.name}</strong>
        ${change.key && html`
          <button class="link" title="Show the history of this row" onClick=${() => onRow(change)}>
            ${change.key}
          </button>`}
      </div>
      ${change.kind ? html`<div class="muted">${change.kind}</div>` : html`<dl>${change.fields.map(field)}</dl>`}
    </div>`);
  return html`
    <article class="card" aria-label="Transaction ${txid}">
      <header>
        <div>
          <h2>${time(timestamp_us / 1000)} · ${username}${application && ` · ${application}`}</h2>
          <p class="muted">
            Position ${position} · transaction ${txid} ${metadata && html`· <code>${metadata}</code>`}
          </p>
        </div>
        <button onClick=${onUndo}>Undo…</button>
      </header>
      ${rows}
      ${shown.length < changes.length && html`
        <button class="link more" onClick=${() => setIsOpen(true)}>
          Show ${isCut ? "more changes" : count(changes.length - shown.length, "more change")}
        </button>`}
      ${isCut && html`
        <p class="muted more">
          This transaction has at least ${count(changes.length, "change")}, and may have many more. Undo reverses all of
          them. Filter by table or row to find the others.
        </p>`}
    </article>`;
}

const field = ([name, before, after, differs]) => html`
  <div>
    <dt>${name}</dt>
    <dd>
      ${!differs ? after : html`
        ${before !== null && html`<del>${before}</del>`}${before !== null && after !== null && " → "}
        ${after !== null && html`<ins>${after}</ins>`}`}
    </dd>
  </div>`;

function Undo({ account, txid, onDone, onClose }) {
  const session = useSession(account);
  const inverse = usePolling(() => session.rows(sql.UNDO, [txid]), [txid]);
  const statements = inverse.data?.map(({ statement }) => statement);
  // Each statement fails if its rows have changed in the meantime, and closing the session then rolls back.
  async function apply(connection) {
    await connection.rows("BEGIN");
    await connection.rows(sql.SET_METADATA, [JSON.stringify({ undo_of: txid })]);
    for (const statement of statements) {
      const { error } = await connection.statement(statement); // unmarked, so that Activity lists its cost
      if (error) throw error;
    }
    await connection.rows("COMMIT");
    onDone(txid);
  }
  const submit = () => inNewSession(account, apply, { keepsSearchPath: true });
  return html`
    <${Dialog} title="Undo transaction ${txid}" action=${statements && "Undo the transaction"} tone="danger"
      onSubmit=${submit} onClose=${onClose}>
      <${Loaded} from=${inverse}>${() => html`
        <p>These statements reverse the whole transaction, including changes that the filter hides.</p>
        <${Code}>${statements.slice(0, SHOWN_STATEMENTS_MAX).join("\n\n")}<//>
        ${statements.length > SHOWN_STATEMENTS_MAX && html`
          <p>The list omits ${count(statements.length - SHOWN_STATEMENTS_MAX, "further statement")}.</p>`}`}
      <//>
    <//>`;
}
