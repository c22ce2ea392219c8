// The Usage page: sys.usage, priced as `boreal data usage` prices it.

import { Chart } from "../chart.js";
import { Card, Empty, Facts, Field, Loaded, Notice, Page, Table } from "../components.js";
import { bytes, number } from "../format.js";
import { usePolling, useSession, useStored } from "../hooks.js";
import * as sql from "../statements.js";
import { html, useState } from "../vendor/preact.js";

const POLL_MS = 15_000;
const ACCOUNTS_MAX = 200;
const HOUR_MS = 3_600_000;
const DEFAULT_PRICES = { currency: "USD", million_dpus: 8, gigabyte_month: 0.33 };
const KINDS = { compute: "Compute", read: "Read", write: "Write" };

/** Each function returns the first hour of a period that ends with the hour `last`. */
const PERIODS = {
  "Last 24 hours": (last) => last - 23 * HOUR_MS,
  "Last 7 days": (last) => last - 167 * HOUR_MS,
  "This month (UTC)": (last) => Date.parse(new Date(last).toISOString().slice(0, 7)),
};

async function load(session, period) {
  const lastMs = Math.floor(Date.now() / HOUR_MS) * HOUR_MS;
  const firstMs = PERIODS[period](lastMs);
  const since = [new Date(firstMs).toISOString()];
  const [{ sees_all }] = await session.rows(sql.PRIVILEGES);
  const rows = await session.rows(sql.USAGE, since);
  const hours = rows.filter((row) => row.at_ms !== null);
  const accounts = rows.filter((row) => row.role !== null).slice(0, ACCOUNTS_MAX);
  const byHour = new Map(hours.map((row) => [Number(row.at_ms), row]));
  const points = [];
  for (let atMs = firstMs; atMs <= lastMs; atMs += HOUR_MS) {
    points.push([atMs, ...Object.keys(KINDS).map((kind) => Number(byHour.get(atMs)?.[kind] ?? 0))]);
  }
  return { hours, accounts, points, range: [firstMs - HOUR_MS / 2, lastMs + HOUR_MS / 2], seesAll: sees_all === "t" };
}

export function UsagePage({ account }) {
  const session = useSession(account);
  const [period, setPeriod] = useState(Object.keys(PERIODS)[0]);
  const [prices, setPrices] = useStored(localStorage, "prices", DEFAULT_PRICES);
  const usage = usePolling(() => load(session, period), [session, period], POLL_MS);

  const money = (amount) => `${amount < 1 ? number(amount) : amount.toFixed(2)} ${prices.currency}`;
  const costOf = (dpus) => money((dpus * prices.million_dpus) / 1e6);
  const columns = [
    ["Role", (row) => row.role],
    ["Database", (row) => row.database],
    ["Application", (row) => row.application, "wide"],
    ["Transactions", (row) => number(row.transactions), "number"],
    ...Object.entries(KINDS).map(([kind, label]) => [label, (row) => number(row[kind]), "number"]),
    ["Total DPUs", (row) => number(row.total), "number"],
    ["Cost", (row) => costOf(row.total), "number"],
  ];

  function report({ hours, accounts, points, range, seesAll }) {
    const sum = (name) => hours.reduce((total, row) => total + Number(row[name]), 0);
    const storedBytes = Number(hours.findLast((row) => row.stored_bytes !== null)?.stored_bytes ?? 0);
    const totals = [
      ["Transactions", number(sum("transactions"))],
      ["DPUs", number(sum("total"))],
      ["Cost of DPUs", costOf(sum("total"))],
      ["Stored now", bytes(storedBytes)],
      ["Storage per month", money((storedBytes / 2 ** 30) * prices.gigabyte_month)],
    ];
    return html`
      ${!seesAll && html`
        <${Notice}>The role ${account.role} sees only its own usage. Members of <code>pg_monitor</code> see all.<//>`}
      <${Facts} kind="tiles" items=${totals} />
      <${Card} title="DPUs by hour">
        <${Chart} title="DPUs by hour" labels=${Object.values(KINDS)} points=${points} range=${range} isStacked />
      <//>
      <${Card} title="By role and application" note="The top ${ACCOUNTS_MAX}">
        <${Table} label="Usage" columns=${columns} rows=${accounts}><${Empty} title="No usage in this period" /><//>
      <//>`;
  }

  const price = (name, label, type) => html`
    <${Field} label=${label} type=${type} min="0" step="any" value=${prices[name]}
      onInput=${(event) => setPrices({ ...prices, [name]: event.target.value })} />`;
  const tools = html`
    <select aria-label="Period" value=${period} onChange=${(event) => setPeriod(event.target.value)}>
      ${Object.keys(PERIODS).map((name) => html`<option>${name}</option>`)}
    </select>`;
  return html`
    <${Page} title="Usage" subtitle="The work of all nodes, in distributed processing units (DPUs)." tools=${tools}>
      <${Loaded} from=${usage}>${report}<//>
      <${Card} title="Prices" note="Kept in this browser. The defaults are those of Aurora DSQL in us-east-1.">
        <div class="tools padded">
          ${price("million_dpus", "One million DPUs", "number")}
          ${price("gigabyte_month", "One GiB for a month", "number")}
          ${price("currency", "Currency", "text")}
        </div>
      <//>
    <//>`;
}
