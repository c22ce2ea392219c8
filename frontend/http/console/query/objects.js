// The tree of schemas, tables and columns.

import { Empty, Icon, IconButton, Loaded } from "../components.js";
import { OBJECTS } from "../statements.js";
import { html, useState } from "../vendor/preact.js";

/** Return the tables and views, each with `columns` as a list of [name, type, is in the primary key]. */
export async function loadObjects(connection) {
  const rows = await connection.rows(OBJECTS);
  return rows.map((row) => ({ ...row, readable: row.readable === "t", columns: JSON.parse(row.columns ?? "[]") }));
}

/**
 * Show `objects`, which is a result of `usePolling`. `onChoose` receives the qualified name of a table.
 *
 * With `onPreview`, which receives a query for the first rows, a click on a name shows the columns instead.
 */
export function ObjectTree({ objects, ...choice }) {
  const [filter, setFilter] = useState("");
  function tree(all) {
    const found = all.filter(({ qualified }) => qualified.toLowerCase().includes(filter.toLowerCase()));
    const schemas = [...Map.groupBy(found, ({ schema }) => schema)].map(([schema, members]) => html`
      <details key=${schema} open=${schema !== "sys" || filter !== ""}>
        <summary><${Icon} name="chevron" /><span>${schema}</span></summary>
        <ul>${members.map((each) => html`<${Relation} key=${each.name} ...${each} ...${choice} />`)}</ul>
      </details>`);
    if (filter) return found.length ? schemas : html`<${Empty} title="No table matches" />`;
    const isEmpty = all.every(({ schema }) => schema === "sys");
    return html`${isEmpty && html`<${Empty} title="No tables yet">Run CREATE TABLE to add one.<//>`}${schemas}`;
  }
  return html`
    <aside class="objects" aria-label="Tables">
      <div class="tools">
        <input type="search" placeholder="Find a table" aria-label="Find a table"
          onInput=${(event) => setFilter(event.target.value)} />
        <${IconButton} icon="refresh" label="Reload the tables" onClick=${objects.reload} />
      </div>
      <div class="tree"><${Loaded} from=${objects}>${tree}<//></div>
    </aside>`;
}

function Relation({ name, kind, qualified, readable, columns, chosen, onChoose, onPreview }) {
  const [isOpen, setIsOpen] = useState(false);
  const details = () => columns.map(([column, type, isKey]) => html`
    <li title="${column} ${type}${isKey ? ", primary key" : ""}">
      <span class=${isKey ? "key" : ""}>${column}</span><span class="muted">${type}</span>
    </li>`);
  const choose = () => onChoose(qualified);
  const action = onPreview ? { "aria-expanded": isOpen, onClick: () => setIsOpen(!isOpen) } : { onClick: choose };
  return html`
    <li>
      <div class="relation">
        <button class="plain" aria-current=${qualified === chosen} ...${action}
          title=${readable ? qualified : `Your role may not read ${qualified}`}>
          <${Icon} name=${!readable ? "lock" : kind === "v" ? "view" : "table"} /><span>${name}</span>
        </button>
        ${onPreview && html`<${IconButton} icon="tables" label="Open the page of ${name}" onClick=${choose} />`}
        ${onPreview && readable && html`
          <${IconButton} icon="run" label="Show rows of ${name}"
            onClick=${() => onPreview(`SELECT * FROM ${qualified} LIMIT 100`)} />`}
      </div>
      ${isOpen && html`<ul class="columns">${details()}</ul>`}
    </li>`;
}
