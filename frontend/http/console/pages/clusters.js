// The Clusters page of `boreal serve`. It calls the `dsql` API with requests that the browser signs.

import { Badge, Card, Code, Dialog, Empty, Facts, Field, Loaded, Page, Table } from "../components.js";
import { localInput, time } from "../format.js";
import { usePolling } from "../hooks.js";
import { callApi, endpointOf, inNewSession, site } from "../server.js";
import { html, useMemo, useState } from "../vendor/preact.js";

const PAGE_LENGTH = 20;
const POLL_MS = 1000;
const TONES = { ACTIVE: "good", CREATING: "accent", DELETING: "warning", FAILED: "bad" };

const nameOf = (cluster) => cluster.tags?.Name || cluster.identifier;

async function load(account, after) {
  const query = { "max-results": PAGE_LENGTH, ...(after && { "next-token": after }) };
  const { clusters, nextToken } = await callApi(account, "GET", "/cluster", query);
  const describe = ({ identifier }) => callApi(account, "GET", `/cluster/${identifier}`).catch((error) => {
    if (error.code === "ResourceNotFoundException") return [];
    if (error.code === "AccessDeniedException") return { identifier, status: "UNKNOWN", statusReason: error };
    throw error;
  });
  return { clusters: (await Promise.all(clusters.map(describe))).flat(), nextToken };
}

// Every call goes to the audit log, so the page polls only while a cluster is changing.
const pollInterval = (data) => (data?.clusters.some(({ status }) => status.endsWith("ING")) ? POLL_MS : null);

export function ClustersPage({ account, onAccount }) {
  const [cursors, setCursors] = useState([]);
  const [dialog, setDialog] = useState(null);
  const listing = usePolling(() => load(account, cursors.at(-1)), [account, cursors], pollInterval);
  const show = (Kind, cluster) => () => setDialog({ Kind, cluster });

  const actions = (cluster) => html`
    <div class="tools end">
      <button disabled=${cluster.status !== "ACTIVE"} onClick=${show(Open, cluster)}>Open</button>
      <button onClick=${show(Connect, cluster)}>Connect</button>
      <button disabled=${!cluster.recoveryDetails?.earliestRecoverableTime} onClick=${show(Create, cluster)}
        title="Needs an active cluster with a recovery period">Copy</button>
    </div>`;
  const status = (cluster) => html`
    <${Badge} tone=${TONES[cluster.status]}>${cluster.status.toLowerCase()}<//> ${cluster.statusReason?.message}`;
  const columns = [
    ["Name", (cluster) => html`<strong>${cluster.tags?.Name}</strong>`],
    ["ID", (cluster) => html`<code>${cluster.identifier}</code>`],
    ["Status", status, "wide"],
    ["Created", (cluster) => time(cluster.creationTime && cluster.creationTime * 1000)],
    ["Deletion protection", ({ deletionProtectionEnabled: isOn }) => (isOn === undefined ? "–" : isOn ? "on" : "off")],
    ["Actions", actions, "number"],
  ];
  const list = ({ clusters, nextToken }) => html`
    <${Table} label="Clusters" columns=${columns} rows=${clusters} keyOf=${(cluster) => cluster.identifier}>
      <${Empty} title="No clusters yet">A cluster is a database of its own, which sleeps while it is not in use.<//>
    <//>
    ${(nextToken || cursors.length > 0) && html`
      <div class="tools end padded">
        <button disabled=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))}>Previous</button>
        <button disabled=${!nextToken} onClick=${() => setCursors([...cursors, nextToken])}>Next</button>
      </div>`}`;
  const tools = html`
    <button onClick=${listing.reload}>Refresh</button>
    <button onClick=${show(Open, null)}>Open by ID</button>
    <button class="primary" onClick=${show(Create, null)}>Create cluster</button>`;
  return html`
    <${Page} title="Clusters" subtitle="Region ${site.region}, profile ${site.profile}." tools=${tools}>
      <${Card} title="Clusters of this account"><${Loaded} from=${listing}>${list}<//><//>
      ${dialog && html`
        <${dialog.Kind} account=${account} cluster=${dialog.cluster} onAccount=${onAccount} onCreated=${listing.reload}
          onClose=${() => setDialog(null)} />`}
    <//>`;
}

/** Create an empty cluster, or a copy of `cluster`. */
function Create({ account, cluster, onCreated, onClose }) {
  // With the same token, submitting again after a lost response creates no second cluster.
  const [clientToken, openedMs] = useMemo(() => [crypto.randomUUID(), Date.now()], []);
  async function create({ name, point, isProtected }) {
    const target = { timestamp: new Date(point).getTime() / 1000 };
    await callApi(account, "POST", "/cluster", {
      clientToken,
      deletionProtectionEnabled: Boolean(isProtected),
      ...(name && { tags: { Name: name } }),
      ...(cluster && { source: { pointInTime: { sourceClusterIdentifier: cluster.identifier, target } } }),
    });
    onCreated();
  }
  const earliestMs = cluster && Math.ceil(cluster.recoveryDetails.earliestRecoverableTime) * 1000;
  return html`
    <${Dialog} title=${cluster ? `Copy ${nameOf(cluster)}` : "Create a cluster"} action=${cluster ? "Copy" : "Create"}
      onSubmit=${create} onClose=${onClose}>
      <${Field} label="Name (optional)" name="name" maxlength="256" />
      ${cluster && html`
        <${Field} label="Point in time" name="point" type="datetime-local" step="1" required
          min=${localInput(earliestMs)} defaultValue=${localInput(openedMs)} />
        <p class="muted">The copy has the data of this time, which can be as early as ${time(earliestMs)}.</p>`}
      <label><input type="checkbox" name="isProtected" defaultChecked /> Protect the cluster from deletion</label>
    <//>`;
}

/** Choose the cluster and the role for the other pages. Without `cluster`, ask for its ID. */
function Open({ account, cluster, onAccount, onClose }) {
  async function open({ role, identifier = cluster.identifier }) {
    const chosen = { ...account, role, cluster: { identifier, name: nameOf(cluster ?? { identifier }) } };
    await inNewSession(chosen, () => null);
    location.hash = "query";
    onAccount(chosen);
  }
  return html`
    <${Dialog} title="Open ${cluster ? nameOf(cluster) : "a cluster"}" action="Open"
      onSubmit=${open} onClose=${onClose}>
      ${!cluster && html`<${Field} label="Cluster ID" name="identifier" required pattern="[a-z0-9]{26}" />`}
      <${Field} label="Role" name="role" required defaultValue=${account.role} />
      <p class="muted">Any role but admin needs an AWS IAM GRANT to the principal of your access key.</p>
    <//>`;
}

function Connect({ cluster, onClose }) {
  const endpoint = endpointOf(cluster);
  const items = [
    ["Host", endpoint], ["Port", site.pg_port], ["Database", "postgres"], ["Role", "admin"],
    ["Password", "an IAM token"], ["TLS", "required, with the host name (SNI)"],
  ];
  const commands = [
    ". boreal-service/dsql.env",
    `export PGHOST=${endpoint}`,
    "export PGPASSWORD=$(aws dsql generate-db-connect-admin-auth-token \\\n  --hostname $PGHOST)",
    "psql",
  ];
  return html`
    <${Dialog} title="Connect to ${nameOf(cluster)}" onClose=${onClose}>
      <${Facts} items=${items} />
      <p>On the service's machine, load the variables in its data directory, and start psql:</p>
      <${Code}>${commands.join("\n")}<//>
      <p class="muted">AWS's connectors need the same variables, and create their own tokens.</p>
    <//>`;
}
