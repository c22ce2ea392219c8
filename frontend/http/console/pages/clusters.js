// The Clusters page of `boreal serve`. It calls the `dsql` API with requests that the browser signs.

import { Badge, Card, Code, Dialog, Empty, Facts, Failure, Field, Loaded, Page, Table } from "../components.js";
import { localInput, time } from "../format.js";
import { useAction, usePolling } from "../hooks.js";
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
  const update = useAction();

  function name({ tags, source }) {
    const identifier = source?.pointInTime.sourceClusterArn.split("/").at(-1);
    const origin = listing.data.clusters.find((each) => each.identifier === identifier) ?? { identifier };
    return html`
      ${tags?.Name ? html`<strong>${tags.Name}</strong>` : html`<span class="muted">No name</span>`}
      ${source && html`<p class="muted">Copy of ${nameOf(origin)}</p>`}`;
  }
  function protection({ identifier, deletionProtectionEnabled: isOn }) {
    const toggle = () => callApi(account, "POST", `/cluster/${identifier}`, { deletionProtectionEnabled: !isOn });
    return isOn === undefined ? "–" : html`
      <div class="tools">
        ${isOn ? "on" : "off"}
        <button class="link" onClick=${() => update.run(() => toggle().then(listing.reload))}>
          Turn ${isOn ? "off" : "on"}
        </button>
      </div>`;
  }

  const actions = (cluster) => html`
    <div class="tools end">
      <button disabled=${cluster.status !== "ACTIVE"} onClick=${show(Open, cluster)}>Open</button>
      <button onClick=${show(Connect, cluster)}>Connect</button>
      <button disabled=${!cluster.recoveryDetails?.earliestRecoverableTime} onClick=${show(Create, cluster)}
        title="Needs an active cluster with a recovery period">Copy</button>
      <button disabled=${cluster.deletionProtectionEnabled} onClick=${show(Delete, cluster)}
        title="Needs deletion protection to be off">Delete</button>
    </div>`;
  const status = (cluster) => html`
    <${Badge} tone=${TONES[cluster.status]}>${cluster.status.toLowerCase()}<//> ${cluster.statusReason?.message}`;
  const columns = [
    ["Name", name],
    ["ID", (cluster) => html`<code>${cluster.identifier}</code>`],
    ["Status", status, "wide"],
    ["Created", (cluster) => time(cluster.creationTime && cluster.creationTime * 1000)],
    ["Deletion protection", protection],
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
      <${Failure} error=${update.error} />
      <${Card} title="Clusters of this account"><${Loaded} from=${listing}>${list}<//><//>
      ${dialog && html`
        <${dialog.Kind} account=${account} cluster=${dialog.cluster} onAccount=${onAccount} onChanged=${listing.reload}
          onClose=${() => setDialog(null)} />`}
    <//>`;
}

/** Create an empty cluster, or a copy of `cluster`. */
function Create({ account, cluster, onChanged, onClose }) {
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
    onChanged();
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

function Delete({ account, cluster, onAccount, onChanged, onClose }) {
  async function remove() {
    await callApi(account, "DELETE", `/cluster/${cluster.identifier}`);
    if (account.cluster?.identifier === cluster.identifier) onAccount({ ...account, cluster: undefined });
    onChanged();
  }
  return html`
    <${Dialog} title="Delete ${nameOf(cluster)}?" action="Delete the cluster" tone="danger"
      onSubmit=${remove} onClose=${onClose}>
      <p>This deletes all data of the cluster <code>${cluster.identifier}</code>. It cannot be undone.</p>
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
  return html`
    <${Dialog} title="Connect to ${nameOf(cluster)}" onClose=${onClose}>
      <${Facts} items=${items} />
      <p>Load the file <code>dsql.env</code>, as <code>boreal serve</code> shows at its start. Then run:</p>
      <${Command} text="boreal service sql ${cluster.identifier}" />
      <p>Or set the variables of psql and other PostgreSQL clients, with a token for 15 minutes:</p>
      <${Command} text=${`eval "$(boreal service env ${cluster.identifier})"; psql`} />
      <p class="muted">AWS's connectors need only that file and the host, and create their own tokens.</p>
    <//>`;
}

function Command({ text }) {
  const { run, error } = useAction();
  const [isCopied, setIsCopied] = useState(false);
  const copy = () => run(() => navigator.clipboard.writeText(text).then(() => setIsCopied(true)));
  return html`
    <div class="tools command">
      <${Code}>${text}<//><button type="button" onClick=${copy}>${isCopied ? "Copied" : "Copy"}</button>
    </div>
    <${Failure} error=${error} />`;
}
