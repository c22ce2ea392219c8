// The Tables page: the rows, the structure and the definition of one table or view.

import { Badge, Card, Code, Empty, Loaded, Page, Table } from "../components.js";
import { usePolling, useStored } from "../hooks.js";
import { failure } from "../postgres.js";
import { ObjectTree, loadObjects } from "../query/objects.js";
import { inNewSession } from "../server.js";
import { TABLE, TABLE_COLUMNS, TABLE_PARTS } from "../statements.js";
import { Rows } from "../tables/rows.js";
import { html } from "../vendor/preact.js";

const KINDS = { r: "Table", p: "Partitioned table", v: "View", m: "Materialized view" };
const PARTS = ["Indexes", "Foreign keys", "Referenced by", "Constraints", "Triggers"];

/** Go to the page of a table. Its name is not in the URL, because reading a view can run any function. */
export function showTable(qualified) {
  sessionStorage.table = JSON.stringify(qualified);
  location.hash = "tables";
}

export function TablesPage({ account }) {
  const objects = usePolling(() => inNewSession(account, loadObjects), [account]);
  const [chosen, choose] = useStored(sessionStorage, "table", null);
  const relation = objects.data?.find(({ qualified }) => qualified === chosen);
  return html`
    <div class="query">
      <${ObjectTree} objects=${objects} chosen=${chosen} onChoose=${choose} />
      <div class="details">
        ${relation ? html`<${Details} key=${chosen} account=${account} relation=${relation} onChoose=${choose} />`
          : html`<${Page} title="Tables"><${Empty} title="Choose a table">See its structure, and edit rows.<//><//>`}
      </div>
    </div>`;
}

async function load(connection, relation) {
  const [table] = await connection.rows(TABLE, [relation.oid]);
  if (!table) throw failure({ code: "42P01", message: "the table no longer exists", hint: "Reload the tables." });
  const columns = (await connection.rows(TABLE_COLUMNS, [relation.oid])).map(({ json }) => JSON.parse(json));
  return { ...relation, ...table, columns, parts: await connection.rows(TABLE_PARTS, [relation.oid]) };
}

function Details({ account, relation, onChoose }) {
  const details = usePolling(() => inNewSession(account, (connection) => load(connection, relation)), [relation]);
  const { owner, comment } = details.data ?? {};
  const columns = [
    ["Name", ({ name, is_key }) => html`${name} ${is_key && html`<${Badge} tone="accent">key<//>`}`],
    ["Type", ({ type }) => html`<code>${type}</code>`],
    ["Nullable", ({ is_required }) => (is_required ? "no" : "yes")],
    ["Default", ({ source }) => html`<code>${source?.replace(/^DEFAULT /, "")}</code>`, "half"],
    ["Comment", (column) => column.comment, "half"],
  ];
  const link = ({ other }) => html`<button class="link" onClick=${() => onChoose(other)}>${other}</button>`;
  function card(title, parts) {
    const headings = [
      ["Name", ({ name, is_valid }) => html`${name} ${is_valid === "f" && html`<${Badge} tone="bad">not valid<//>`}`],
      ["Definition", ({ definition }) => html`<code>${definition}</code>`, "wide"],
      ...(parts[0]?.other ? [["Table", link]] : []),
    ];
    return parts.length > 0 && html`
      <${Card} title=${title}><${Table} label=${title} columns=${headings} rows=${parts} /><//>`;
  }
  const cards = (table) => html`
    ${table.readable ? html`<${Rows} account=${account} table=${table} />` : html`
      <${Card} title="Rows"><${Empty} title="Your role may not read them" /><//>`}
    <${Card} title="Columns"><${Table} label="Columns" columns=${columns} rows=${table.columns} /><//>
    ${PARTS.map((title) => card(title, table.parts.filter(({ kind }) => kind === title)))}
    <${Card} title="Definition" note="Without privileges, policies and options, which pg_dump also writes.">
      <div class="padded"><${Code}>${definitionOf(table)}<//></div>
    <//>`;
  const subtitle = owner && `${KINDS[relation.kind]}, owned by ${owner}. ${comment ?? ""}`;
  return html`<${Page} title=${relation.qualified} subtitle=${subtitle}><${Loaded} from=${details}>${cards}<//><//>`;
}

function definitionOf({ qualified, kind, query, parents, bound, partition_key: key, columns, parts }) {
  const words = (...all) => all.filter(Boolean).join(" ");
  const lines = [
    ...columns.map((each) => words(each.quoted, each.type, each.collate, each.source, each.is_required && "NOT NULL")),
    ...parts.filter(({ form }) => form === "clause").map(({ name, definition }) => `CONSTRAINT ${name} ${definition}`),
  ];
  const table = `CREATE TABLE ${qualified} (\n    ${lines.join(",\n    ")}\n)`;
  return [
    "vm".includes(kind) ? `CREATE ${KINDS[kind].toUpperCase()} ${qualified} AS\n${query ?? "-- built in"}`
      : words(table, parents && !bound && `INHERITS (${parents})`, key && `PARTITION BY ${key}`),
    ...parts.filter(({ form }) => form === "statement").map(({ definition }) => definition),
    ...(bound ? [`ALTER TABLE ${parents} ATTACH PARTITION ${qualified} ${bound}`] : []),
  ].map((statement) => statement.replace(/;?$/, ";")).join("\n");
}
