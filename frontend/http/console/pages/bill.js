// The month's bill of the account that has signed in, or of all accounts for the operator. It wakes no cluster.

import { Card, Empty, Facts, Failure, Loaded, Notice, Page, Table } from "../components.js";
import { bytes, count, number } from "../format.js";
import { useAction, usePolling } from "../hooks.js";
import { downloadCsv } from "../query/csv.js";
import { callApi } from "../server.js";
import { html, useState } from "../vendor/preact.js";

const POLL_MS = 60_000;
const MONTHS_SHOWN = 13;
const KINDS = {
  compute_dpu: "Compute", read_dpu: "Read", write_dpu: "Write",
  multi_region_write_dpu: "Replication", stream_dpu: "CDC", total_dpu: "Total DPUs",
};

function monthBefore(age) {
  const now = new Date();
  return new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - age)).toISOString().slice(0, 7);
}

function save(lines, file) {
  const columns = Object.keys(lines[0] ?? {}).map((name) => ({ name }));
  downloadCsv({ columns, rows: lines.map((line) => Object.values(line).map(String)), file });
}

export function BillPage({ account }) {
  const [month, setMonth] = useState(monthBefore(0));
  const load = (members) => callApi(account, "GET", "/bill", { month, ...members });
  const bill = usePolling(() => load(), [account, month], POLL_MS);
  const download = useAction();
  const saveHours = (name) => download.run(async () =>
    save((await load({ account: name, hourly: "true" })).hours, `bill-${month}-${name}.csv`));

  function report({ accounts, clusters, prices, until, silent_hosts: silentCount }) {
    const digits = { minimumFractionDigits: 2, maximumFractionDigits: 2 };
    const money = (amount) => `${amount.toLocaleString("en-US", digits)} ${prices.currency}`;
    const sum = (name) => accounts.reduce((total, line) => total + line[name], 0);
    const amounts = [
      ["DPUs", "total_dpu", number], ["GiB-months", "gigabyte_months", (value) => value.toFixed(3)],
      ["List price", "list_price", money], ["Free tier", "free_tier", money], ["To pay", "cost", money],
    ];
    const byAccount = [
      ["Account", (line) => line.account, "wide"],
      ...amounts.map(([label, name, format]) => [label, (line) => format(line[name]), "number"]),
      ["By hour", (line) => html`<button onClick=${() => saveHours(line.account)}>CSV</button>`, "number"],
    ];
    const byCluster = [
      ["Cluster", (line) => line.name || line.cluster, "wide"],
      ["Account", (line) => line.account],
      ...Object.entries(KINDS).map(([name, label]) => [label, (line) => number(line[name]), "number"]),
      ["Stored now", (line) => bytes(line.stored_bytes), "number"],
    ];
    const terms = `${money(prices.million_dpus)} per million DPUs, ${money(prices.gigabyte_month)} per GiB-month. ` +
      `Free each month: ${count(prices.free_dpus, "DPU")} and ${count(prices.free_gigabyte_months, "GiB-month")}.`;
    const empty = html`<${Empty} title="No usage in this month" />`;
    return html`
      ${silentCount > 0 && html`
        <${Notice} tone="warning">The last minutes of ${count(silentCount, "silent host")} are missing.<//>`}
      <${Facts} kind="tiles" items=${amounts.map(([label, name, format]) => [label, format(sum(name))])} />
      <${Card} title="By account" note=${terms}>
        <${Table} label="Accounts" columns=${byAccount} rows=${accounts}>${empty}<//>
      <//>
      <${Card} title="By cluster" note="Until ${until}, including sleeping and deleted clusters">
        <${Table} label="Clusters" columns=${byCluster} rows=${clusters}>${empty}<//>
      <//>`;
  }

  const tools = html`
    <select aria-label="Month" value=${month} onChange=${(event) => setMonth(event.target.value)}>
      ${Array.from({ length: MONTHS_SHOWN }, (_, age) => html`<option>${monthBefore(age)}</option>`)}
    </select>
    <button disabled=${!bill.data} onClick=${() => save(bill.data.accounts, `bill-${month}.csv`)}>
      Download CSV
    </button>`;
  return html`
    <${Page} title="Bill" subtitle="Work and storage in all regions, by calendar month in UTC." tools=${tools}>
      <${Failure} error=${download.error} />
      <${Loaded} from=${bill}>${report}<//>
    <//>`;
}
