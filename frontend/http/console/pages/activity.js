// The Activity page: the sessions, lock waits, statements, conflicts and jobs, and the tables whose locks move.

import { Badge, Card, Code, Dialog, Empty, Failure, Loaded, Notice, Page, Table } from "../components.js";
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
const ENABLE_TRACKING = "ALTER ROLE ALL SET pg_stat_statements.track = 'top';";

const statement = ({ query }) => html`<code class="clipped" title=${query}>${query}</code>`;

const STATEMENT_COLUMNS = [
  ["Statement", statement, "wide"],
  ["Role", (row) => row.role],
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

const REGION_COLUMN = [
  "Waits for other regions",
  (row) => regionWaits(row).map(([cause, ms]) => html`<div>${cause} ${duration(ms)}</div>`),
];

const statementColumns = (rows) =>
  (rows.some((row) => regionWaits(row).length > 0) ? [...STATEMENT_COLUMNS, REGION_COLUMN] : STATEMENT_COLUMNS);

const MOVE_COLUMNS = [
  ["Table", (row) => row.relation, "wide"],
  ["Moves", (row) => number(row.moves), "number"],
];

const CONFLICT_COLUMNS = [
  ["Table", (row) => row.relation],
  ["Key", (row) => (row.key ? html`<code>${row.key}</code>` : `${row.kind} conflict`), "wide"],
  ["Conflicts", (row) => number(row.count), "number"],
  ["Failed", (row) => row.failed],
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
    <${Page} title="Activity" subtitle="What this node is doing now, and what has cost the most.">
      ${privileges.data?.[0].sees_all === "f" && html`
        <${Notice}>
          The role ${account.role} sees the details of only its own work. Members of <code>pg_monitor</code> see all.
        <//>`}
      <${Sessions} account=${account} session=${session} sessions=${sessions} />
      <${Card} title="Statements by cost" note="The top 50 in sys.statements">
        <${Loaded} from=${statements}>${(rows) => html`
          <${Table} label="Statements" columns=${statementColumns(rows)} rows=${rows}>
            <${Empty} title="No statements are recorded">
              ${isStrict(account) ? "The profile dsql-strict records none. The Usage page shows cost by role." : html`
                <p>A superuser can start recording, for sessions that begin afterward:</p>
                <${Code}>${ENABLE_TRACKING}<//>`}
            <//>
          <//>`}
        <//>
      <//>
      <${Failure} error=${moves.error} />
      ${moves.data?.length > 0 && html`
        <${Card} title="Lock moves" note="How often this region has waited for row locks that another one used last">
          <${Table} label="Lock moves" columns=${MOVE_COLUMNS} rows=${moves.data} />
        <//>`}
      <${Card} title="Conflicts" note="Transactions that lost to another commit, by table and key">
        <${Loaded} from=${conflicts}>${(rows) => html`
          <${Table} label="Conflicts" columns=${CONFLICT_COLUMNS} rows=${rows}>
            <${Empty} title="No conflicts">This role sees none since the node started.<//>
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
  const columns = [
    ["Process", (row) => row.pid],
    ["Role", (row) => row.role],
    ["Application", (row) => row.application],
    ["State", state],
    ["For", (row) => duration(row.state_ms), "number"],
    ["Transaction", (row) => duration(row.transaction_ms), "number"],
    ["Latest statement", statement, "wide"],
    ...(isStrict(account) ? [] : [["Actions", actions, "number"]]),
  ];
  const rows = sessions.data ?? [];
  const waiting = rows.filter((row) => row.blockers);
  const holderStatement = (row) => {
    const holder = rows.find(({ pid }) => row.blockers.split(", ").includes(pid));
    return holder ? statement(holder) : html`<span class="muted">Not listed here. Look in the other region.</span>`;
  };
  const waitColumns = [
    ["Process", (row) => row.pid],
    ["Waits for", (row) => row.blockers],
    ["For", (row) => duration(row.state_ms), "number"],
    ["Waiting statement", statement, "half"],
    ["Latest statement of the holder", holderStatement, "half"],
  ];
  const note = `${count(rows.length, "session")}, ${waiting.length || "none"} waiting for a lock`;
  return html`
    <${Failure} error=${error} />
    ${waiting.length > 0 && html`
      <${Card} title="Lock waits"><${Table} label="Lock waits" columns=${waitColumns} rows=${waiting} /><//>`}
    <${Card} title="Sessions" note=${sessions.data && note}>
      <${Loaded} from=${sessions}>${() => html`
        <${Table} label="Sessions" columns=${columns} rows=${rows} keyOf=${(row) => row.pid}>
          <${Empty} title="No other sessions">Clients of this node appear here when they connect.<//>
        <//>`}
      <//>
    <//>
    ${ending && html`
      <${Dialog} title="End session ${ending.pid}?" action="End the session" tone="danger"
        onSubmit=${() => signal(sql.TERMINATE, ending)} onClose=${() => setEnding(null)}>
        <p>This disconnects the client of ${ending.role}, and rolls back its open transaction.</p>
      <//>`}`;
}
