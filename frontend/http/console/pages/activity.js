// The Activity page: the whole cluster's sessions, lock waits, statements, conflicts and jobs, and its lock moves.

import { Badge, Card, Dialog, Empty, Failure, Loaded, Notice, Page, Table } from "../components.js";
import { bytes, count, duration, number, time } from "../format.js";
import { useAction, usePolling, useSession } from "../hooks.js";
import { isStrict } from "../server.js";
import * as sql from "../statements.js";
import { html, useState } from "../vendor/preact.js";

const SESSIONS_POLL_MS = 1500;
const OTHER_POLL_MS = 4000;
const TONES = {
  active: "good", completed: "good", processing: "accent", failed: "bad",
  "idle in transaction": "warning", "idle in transaction (aborted)": "bad",
};
const COSTLIEST_COUNT = 50;
const SLOWEST_COUNT = 10;
const HOLDERS_SHOWN_MAX = 3;
const NO_REGION = "local";

const statement = ({ query }) => html`<code class="clipped" title=${query}>${query}</code>`;

// A node that is not part of a cluster with regions has this region. Its page has no such columns.
const hasRegions = (rows) => rows.some((row) => ![null, NO_REGION].includes(row.region ?? row.regions ?? null));
const regions = (row) => row.regions?.split(" ").map((region) => html`<div>${region}</div>`);

// Return the columns that say where each row is from. The node is shown only if the region does not imply it.
function placeColumns(rows) {
  const distinct = (name) => new Set(rows.map((row) => row[name])).size;
  return [
    ...(hasRegions(rows) ? [["Region", (row) => row.region]] : []),
    ...(distinct("node") > distinct("region") ? [["Node", (row) => row.node]] : []),
  ];
}

const slowestColumns = (rows) => [
  ["Statement", statement, "wide"],
  ["Role", (row) => row.role],
  ["Longest", (row) => duration(row.max_ms), "number"],
  ...placeColumns(rows),
  ["Mean time", (row) => duration(row.mean_ms), "number"],
  ["Calls", (row) => number(row.calls), "number"],
];

const COST_COLUMNS = [
  ["DPUs", (row) => number(row.total_dpu), "number"],
  ["Calls", (row) => number(row.calls), "number"],
  ["Total time", (row) => duration(row.total_ms), "number"],
  ["Mean time", (row) => duration(row.mean_ms), "number"],
  ["Read", (row) => bytes(row.bytes_read), "number"],
  ["Written", (row) => bytes(row.bytes_written), "number"],
];

const REGION_CAUSES = ["read_barrier", "commit_in_flight", "lock", "sequence", "transaction_id", "commit", "request"];

// The waits of a statement for other regions, the longest first.
const regionWaits = (row) => REGION_CAUSES
  .map((cause) => [cause.replaceAll("_", " "), Number(row[`${cause}_ms`])])
  .filter(([, ms]) => ms >= 1)
  .sort((first, second) => second[1] - first[1]);

const WAITS_COLUMN = [
  "Waits for other regions",
  (row) => regionWaits(row).map(([cause, ms]) => html`<div>${duration(ms)} <span class="muted">${cause}</span></div>`),
];

const costliestColumns = (rows) => [
  ["Statement", statement, "wide"],
  ["Role", (row) => row.role],
  ...(hasRegions(rows) ? [["Regions", regions]] : []),
  ...COST_COLUMNS,
  ...(rows.some((row) => regionWaits(row).length > 0) ? [WAITS_COLUMN] : []),
];

const MOVE_COLUMNS = [
  ["Table", (row) => row.relation, "wide"],
  ["Moves", (row) => number(row.moves), "number"],
];

const conflictColumns = (rows) => [
  ["Table", (row) => row.relation],
  ["Key", (row) => (row.key ? html`<code>${row.key}</code>` : `${row.kind} conflict`), "wide"],
  ["Conflicts", (row) => number(row.count), "number"],
  ["Failed", (row) => row.failed],
  ...(hasRegions(rows) ? [["Failed in", regions]] : []),
  ["Committed first", (row) => row.committed],
  ["Latest", (row) => time(row.at_ms)],
];

const JOB_COLUMNS = [
  ["Object", (row) => row.object_name],
  ["Type", (row) => row.job_type],
  ["Status", (row) => html`<${Badge} tone=${TONES[row.status]}>${row.status}<//>`],
  ["Details", (row) => row.details, "wide"],
  ["Started", (row) => time(row.at_ms)],
];

export function ActivityPage({ account }) {
  const session = useSession(account);
  const privileges = usePolling(() => session.rows(sql.PRIVILEGES), [session]);
  const sessions = usePolling(() => session.rows(sql.SESSIONS), [session], SESSIONS_POLL_MS);
  const statements = usePolling(() => session.rows(sql.STATEMENTS), [session], OTHER_POLL_MS);
  const moves = usePolling(() => session.rows(sql.LOCK_MOVES), [session], OTHER_POLL_MS);
  const conflicts = usePolling(() => session.rows(sql.CONFLICTS), [session], OTHER_POLL_MS);
  const jobs = usePolling(() => session.rows(sql.JOBS), [session], OTHER_POLL_MS);
  return html`
    <${Page} title="Activity" subtitle="What the whole cluster is doing now, and what has cost the most.">
      ${privileges.data?.[0].sees_all === "f" && html`
        <${Notice}>
          The role ${account.role} sees the details of only its own work. Members of <code>pg_monitor</code> see all.
        <//>`}
      <${MissingNodes} lists=${[sessions, statements, conflicts]} />
      <${Sessions} account=${account} session=${session} sessions=${sessions} />
      <${Statements} statements=${statements} />
      <${Failure} error=${moves.error} />
      ${moves.data?.length > 0 && html`
        <${Card} title="Lock moves" note="How often this region has waited for row locks that another one used last">
          <${Table} label="Lock moves" columns=${MOVE_COLUMNS} rows=${moves.data} />
        <//>`}
      <${Card} title="Conflicts" note="Transactions that lost to another commit, by table and key">
        <${Loaded} from=${conflicts}>${(rows) => html`
          <${Table} label="Conflicts" columns=${conflictColumns(rows)} rows=${rows}>
            <${Empty} title="No conflicts">This role sees none since the nodes started.<//>
          <//>`}
        <//>
      <//>
      <${Card} title="Jobs" note="Index builds and constraint validations">
        <${Loaded} from=${jobs}>${(rows) => html`
          <${Table} label="Jobs" columns=${JOB_COLUMNS} rows=${rows}>
            <${Empty} title="No jobs">CREATE INDEX ASYNC starts one.<//>
          <//>`}
        <//>
      <//>
    <//>`;
}

function MissingNodes({ lists }) {
  const messages = new Set(lists.flatMap(({ data }) => data?.warnings ?? []).map(({ message }) => message));
  return messages.size > 0 && html`
    <${Notice} tone="warning"><strong>This page is incomplete:</strong> ${[...messages].join(", ")}.<//>`;
}

function Statements({ statements }) {
  const all = statements.data ?? [];
  const slowest = all.filter((row) => row.by_time <= SLOWEST_COUNT).sort((one, other) => one.by_time - other.by_time);
  const costliest = all.filter((row) => row.by_cost <= COSTLIEST_COUNT);
  return html`
    ${slowest.length > 0 && html`
      <${Card} title="Slowest statements" note="Each one's longest completed execution, and where it ran">
        <${Table} label="Slowest statements" columns=${slowestColumns(slowest)} rows=${slowest} />
      <//>`}
    <${Card} title="Statements by cost" note="The top ${COSTLIEST_COUNT} in sys.statements, summed over all nodes">
      <${Loaded} from=${statements}>${() => html`
        <${Table} label="Statements" columns=${costliestColumns(costliest)} rows=${costliest}>
          <${Empty} title="No statements are recorded">
            Statements appear here when they complete, unless <code>pg_stat_statements.track</code> is none.
          <//>
        <//>`}
      <//>
    <//>`;
}

function LockWaits({ rows, waiting }) {
  const byProcess = new Map(rows.map((row) => [row.pid, row]));
  const isSpread = placeColumns(rows).length > 0;
  const where = (row) => (hasRegions(rows) ? row.region : row.node);
  const describe = (row) => html`
    <div>
      <strong>${row.pid}</strong> ${row.application || row.role}${isSpread && row.node && ` in ${where(row)}`}
      ${row.state?.startsWith("idle") && html` <${Badge} tone=${TONES[row.state]}>${row.state}<//>`}
    </div>
    ${row.query === undefined ? html`<div class="muted">This session is not listed.</div>` : statement(row)}`;

  // The sessions that wait for nothing themselves are the cause. The others are only ahead in the queue.
  function blockers(row) {
    const all = row.blockers.split(" ").map((pid) => byProcess.get(pid) ?? { pid });
    const holders = all.filter((each) => !each.blockers);
    const shown = (holders.length > 0 ? holders : all).slice(0, HOLDERS_SHOWN_MAX);
    const othersCount = all.length - shown.length;
    return html`
      ${shown.map(describe)}
      ${othersCount > 0 && html`<div class="muted">and ${count(othersCount, "other session")}</div>`}`;
  }
  const columns = [
    ["Waiting session", describe, "half"],
    ["Lock", (row) => ({ transactionid: "row", relation: row.relation ?? "table" })[row.locktype] ?? row.locktype],
    ["For", (row) => duration(row.state_ms), "number"],
    ["Blocked by, with its latest statement", blockers, "half"],
  ];
  return html`
    <${Card} title="Lock waits" note="Who blocks whom">
      <${Table} label="Lock waits" columns=${columns} rows=${waiting} keyOf=${(row) => row.pid} />
    <//>`;
}

function Sessions({ account, session, sessions }) {
  const [ending, setEnding] = useState(null);
  const { run, error } = useAction();
  const signal = (text, { pid }) => session.rows(text, [pid]).then(sessions.reload);
  const actions = (row) => row.state && html`
    <div class="tools end">
      ${row.state === "active" && html`
        <button aria-label="Cancel the statement of ${row.pid}" onClick=${() => run(() => signal(sql.CANCEL, row))}>
          Cancel
        </button>`}
      <button aria-label="End session ${row.pid}" onClick=${() => setEnding(row)}>End</button>
    </div>`;
  const state = (row) => (row.blockers ? html`<${Badge} tone="bad">waiting for a lock<//>`
    : row.wait_event === "DpuBudget" ? html`<${Badge} tone="warning">over budget<//>`
    : html`<${Badge} tone=${TONES[row.state]}>${row.state ?? "hidden"}<//>`);
  const rows = sessions.data ?? [];
  const columns = [
    ["Process", (row) => row.pid],
    ...placeColumns(rows),
    ["Role", (row) => row.role],
    ["Application", (row) => row.application],
    ["State", state],
    ["For", (row) => duration(row.state_ms), "number"],
    ["Transaction", (row) => duration(row.transaction_ms), "number"],
    ["Latest statement", statement, "wide"],
    ...(isStrict(account) ? [] : [["Actions", actions, "number"]]),
  ];
  const waiting = rows.filter((row) => row.blockers);
  const note = `${count(rows.length, "session")}, ${waiting.length || "none"} waiting for a lock`;
  return html`
    <${Failure} error=${error} />
    ${waiting.length > 0 && html`<${LockWaits} rows=${rows} waiting=${waiting} />`}
    <${Card} title="Sessions" note=${sessions.data && note}>
      <${Loaded} from=${sessions}>${() => html`
        <${Table} label="Sessions" columns=${columns} rows=${rows} keyOf=${(row) => row.pid}>
          <${Empty} title="No other sessions">Clients appear here when they connect.<//>
        <//>`}
      <//>
    <//>
    ${ending && html`
      <${Dialog} title="End session ${ending.pid}?" action="End the session" tone="danger"
        onSubmit=${() => signal(sql.TERMINATE, ending)} onClose=${() => setEnding(null)}>
        <p>This disconnects the client of ${ending.role}, and rolls back its open transaction.</p>
      <//>`}`;
}
