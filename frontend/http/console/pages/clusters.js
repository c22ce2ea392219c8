// The first page of `boreal serve`: the account's clusters and, in a fleet, the regions. It wakes no cluster.

import { Badge, Card, Empty, Failure, IconButton, Loaded, Notice, Page, Table } from "../components.js";
import { Connect, Create, Delete, Open, withCluster } from "../fleet/dialogs.js";
import { Problems, Regions, State, nameOf, stateOf, toneOf } from "../fleet/health.js";
import { bytes, count, duration, time } from "../format.js";
import { useAction, usePolling } from "../hooks.js";
import { callApi, site } from "../server.js";
import { html, useState } from "../vendor/preact.js";

const POLL_MS = 2000;

async function load(account, after) {
  const overview = await callApi(account, "GET", "/overview", after && { "next-token": after });
  overview.clusters.sort((one, other) => nameOf(one).localeCompare(nameOf(other)));
  return { ...overview, isPaged: Boolean(after || overview.nextToken), atMs: Date.now() };
}

export function ClustersPage({ account, onAccount }) {
  const [cursors, setCursors] = useState([]);
  const [dialog, setDialog] = useState(null);
  const polled = usePolling(() => load(account, cursors.at(-1)), [account, cursors], POLL_MS);
  const show = (Kind, cluster) => setDialog({ Kind, cluster });
  const shared = { account, overview: polled.data, show, onAccount, onChanged: polled.reload };
  const content = ({ fleet, isPaged, nextToken }) => html`
    <${polled.error ? Outdated : Problems} ...${polled.data} />
    <div class="stack fleet ${polled.error ? "stale" : ""}">
      ${fleet && html`<${Regions} regions=${fleet.regions} />`}
      <${Card} title="Clusters of this account">
        <${Clusters} ...${shared} />
        ${isPaged && html`
          <div class="tools end padded">
            <button disabled=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))}>Previous</button>
            <button disabled=${!nextToken} onClick=${() => setCursors([...cursors, nextToken])}>Next</button>
          </div>`}
      <//>
    </div>`;
  const tools = html`
    <button onClick=${() => show(Open)}>Open by ID</button>
    <button class="primary" disabled=${!polled.data && !polled.error} onClick=${() => show(Create)}>
      Create cluster
    </button>`;
  const subtitle = site.is_fleet ? `As a host in ${site.region} sees it.` : `Region ${site.region}.`;
  // A dialog may have opened the next one by the time it closes.
  const close = () => setDialog((current) => (current === dialog ? null : current));
  return html`
    <${Page} title=${site.is_fleet ? "Fleet" : "Clusters"} subtitle=${subtitle} tools=${tools}>
      <${Loaded} from=${polled}>${content}<//>
      ${dialog && html`<${dialog.Kind} ...${shared} cluster=${dialog.cluster} onClose=${close} />`}
    <//>`;
}

function Outdated({ fleet, atMs }) {
  const others = fleet?.regions.filter(({ name, consoleUrl }) => consoleUrl && name !== site.region) ?? [];
  return html`
    <${Notice} tone="warning">
      This is what the host reported at ${time(atMs)}.${fleet && " Every other host also has a console."}
      <div class="tools">${others.map((each) => html`<a href=${each.consoleUrl}>Continue in ${each.name}</a>`)}</div>
    <//>`;
}

function Clusters({ account, overview: { clusters, fleet, hasBackups }, show, onAccount, onChanged }) {
  const update = useAction();
  function name(cluster) {
    const { source, profile } = cluster;
    const origin = clusters.find(({ regions }) => regions.some(({ identifier }) => identifier === source));
    return html`
      <a href="#cluster" onClick=${() => onAccount(withCluster(account, cluster))}><b>${nameOf(cluster)}</b></a>
      <p class="muted">${source ? `Branch of ${nameOf(origin ?? { identifier: source })}` : profile}</p>`;
  }
  function actions(cluster) {
    const { regions, status, deletionProtectionEnabled: isProtected } = cluster;
    const toggle = () => Promise.all(regions.map(({ identifier, region }) =>
      callApi(account, "POST", `/cluster/${identifier}`, { deletionProtectionEnabled: !isProtected }, region)));
    return html`
      <div class="tools end">
        ${Object.entries({ Open, Connect, Branch: Create }).map(([label, Kind]) => html`
          <button disabled=${status !== "ACTIVE"} onClick=${() => show(Kind, cluster)}>${label}</button>`)}
        <button disabled=${isProtected} onClick=${() => show(Delete, cluster)}
          title="Needs deletion protection to be off">Delete</button>
        <${IconButton} icon=${isProtected ? "lock" : "unlocked"}
          label="Turn ${isProtected ? "off" : "on"} deletion protection"
          onClick=${() => update.run(() => toggle().then(onChanged))} />
      </div>`;
  }
  function lastBackup({ backup }) {
    if (!backup?.at) return hasBackups ? "none known" : html`<span title="Set backup_target for backups">off</span>`;
    const ageMs = Math.max(Math.round(Date.now() / 1000 - backup.at), 1) * 1000;
    return backup.hasFailed ? html`<${State} of="failed" />` : `${duration(ageMs)} ago`;
  }
  const columns = [
    ["Name", name],
    ["State", (cluster) => html`<${State} of=${stateOf(cluster)} />`],
    ...(fleet ? [["Members", membersOf, "wide"], ["Load", loadOf], ["Size", ({ sizeBytes }) => bytes(sizeBytes)]]
      : [["Created", ({ creationTime }) => time(creationTime * 1000), "wide"]]),
    ["Backup", lastBackup],
    ["Actions", actions, "number"],
  ];
  return html`
    <${Failure} error=${update.error} />
    <${Table} label="Clusters" columns=${columns} rows=${clusters} keyOf=${(cluster) => cluster.identifier}>
      <${Empty} title="No clusters yet">A cluster is a database of its own, which sleeps while it is not in use.<//>
    <//>`;
}

function membersOf({ members = [] }) {
  const badge = ({ name, host, role, state }) => html`
    <span title="${name}${host && ` on host ${host}`}: ${state}">
      <${Badge} tone=${toneOf(state)}>
        ${role === "full" ? "replica" : role}${{ up: "", asleep: "", unreachable: " down" }[state] ?? ` ${state}`}
      <//>
    </span>`;
  const byRegion = Map.groupBy(members, ({ region }) => region);
  return [...byRegion.keys()].sort().map((region) => html`
    <div class="placed"><span>${region}</span><div>${byRegion.get(region).map(badge)}</div></div>`);
}

const loadOf = ({ isAwake, members = [] }) => (!isAwake ? "–" : html`
  ${count(members.reduce((sum, { connections }) => sum + connections, 0), "connection")}
  <p class="muted" title="The share of its time in which the busiest node runs or waits for a core">
    ${Math.round(100 * Math.max(0, ...members.map(({ busy }) => busy)))}% busy
  </p>`);
