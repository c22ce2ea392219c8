// The dialogs for a cluster. They call the same operations as `boreal cluster`.

import { Choice, Code, Dialog, Facts, Failure, Field, Loaded } from "../components.js";
import { count } from "../format.js";
import { useAction, usePolling } from "../hooks.js";
import { callApi, inNewSession, site } from "../server.js";
import { html, useMemo, useState } from "../vendor/preact.js";
import { nameOf } from "./health.js";

const PROFILES = [["postgres", "PostgreSQL"], ["dsql", "Aurora DSQL"], ["dsql-strict", "Aurora DSQL, strictly"]];
const LAYOUTS = {
  "One region, in three zones": ["Region"],
  "Two regions and a witness": ["First region", "Second region", "Witness region"],
  "Three regions": ["First region", "Second region", "Third region"],
};

/** Return the account with a cluster chosen for the other pages, in a working region, and if possible in this one. */
export function withCluster(account, cluster) {
  const { profile, regions } = cluster;
  const working = regions.filter(({ isAvailable }) => isAvailable);
  const chosen = working.find(({ region }) => region === site.region) ?? working[0] ?? regions[0];
  return { ...account, database: "postgres", cluster: { name: nameOf(cluster), profile, regions, ...chosen } };
}

/** Create an empty cluster, or a branch of `cluster`, which has the same regions by default. */
export function Create({ account, cluster, overview, show, onChanged, onClose }) {
  const known = overview?.regions ?? [site.region];
  const inherited = cluster ? [...cluster.regions.map(({ region }) => region), cluster.witnessRegion] : [];
  const [regions, setRegions] = useState([...new Set([...inherited, site.region, ...known])].filter(Boolean));
  const [regionCount, setRegionCount] = useState(cluster?.regions.length ?? (known.length < 3 ? 1 : 2));
  const [profile, setProfile] = useState(cluster?.profile ?? "postgres");
  // With the same token, submitting again after a lost response creates no second cluster.
  const clientToken = useMemo(() => crypto.randomUUID(), []);
  async function create({ name, point, isProtected }) {
    const created = await callApi(account, "POST", "/named-cluster", {
      name, profile, clientToken,
      regions: regions.slice(0, regionCount),
      witnessRegion: regionCount === 2 ? regions[2] : "",
      deletionProtectionEnabled: Boolean(isProtected),
      source: cluster?.identifier,
      target: point ? { timestamp: new Date(point).getTime() / 1000 } : null,
    });
    onChanged();
    if (!cluster) show(Connect, created);
  }
  // Choosing a region that another field has swaps the two.
  const choose = (place) => (region) =>
    setRegions(regions.map((each) => (each === region ? regions[place] : each)).with(place, region));
  const layouts = Object.keys(LAYOUTS).map((text, place) => [place + 1, text]).slice(0, known.length < 3 ? 1 : 3);
  return html`
    <${Dialog} title=${cluster ? `Branch ${nameOf(cluster)}` : "Create a cluster"} action="Create"
      onSubmit=${create} onClose=${onClose}>
      <${Field} label="Name" name="name" required maxlength="63" />
      ${cluster ? html`
        <${Field} label="Point in time" name="point" type="datetime-local" step="1" />
        <p class="muted">Leave the time empty for the current data. Later changes affect only one of the two.</p>`
        : html`<${Choice} label="Compatible with" options=${PROFILES} value=${profile} onChange=${setProfile} />`}
      ${site.is_fleet && html`
        <${Choice} label="Layout" options=${layouts} value=${regionCount}
          onChange=${(value) => setRegionCount(Number(value))} />
        <div class="choices">
          ${Object.values(LAYOUTS)[regionCount - 1].map((label, place) => html`
            <${Choice} label=${label} options=${known.map((each) => [each])} value=${regions[place]}
              onChange=${choose(place)} />`)}
        </div>
        <p class="muted">
          The cluster survives the loss of any one ${regionCount > 1 ? "region" : "zone"}.
          ${regionCount === 2 && " The witness stores only the journal."}
        </p>`}
      <label><input type="checkbox" name="isProtected" defaultChecked /> Protect the cluster from deletion</label>
    <//>`;
}

export function Delete({ account, cluster, onAccount, onChanged, onClose }) {
  async function remove() {
    await callApi(account, "DELETE", `/named-cluster/${cluster.identifier}`);
    const isOpen = cluster.regions.some(({ identifier }) => identifier === account.cluster?.identifier);
    if (isOpen) onAccount({ ...account, cluster: undefined });
    onChanged();
  }
  return html`
    <${Dialog} title="Delete ${nameOf(cluster)}?" action="Delete the cluster" tone="danger"
      onSubmit=${remove} onClose=${onClose}>
      <p>This deletes all its data in ${cluster.regions.map(({ region }) => region).join(" and ")}, for good.</p>
    <//>`;
}

/** Choose the cluster, the role and the database for the other pages. Without `cluster`, ask for its ID. */
export function Open({ account, cluster, onAccount, onClose }) {
  async function open({ role, database, identifier, region }) {
    const target = cluster ?? { identifier, regions: [{ identifier, region }] };
    const chosen = { ...withCluster(account, target), role, database };
    await inNewSession(chosen, () => null);
    location.hash = "query";
    onAccount(chosen);
  }
  return html`
    <${Dialog} title="Open ${cluster ? nameOf(cluster) : "a cluster"}" action="Open"
      onSubmit=${open} onClose=${onClose}>
      ${!cluster && html`
        <${Field} label="Cluster ID" name="identifier" required pattern="[a-z0-9]{26}" />
        <${Field} label="Region" name="region" required defaultValue=${site.region} />`}
      <${Field} label="Role" name="role" required defaultValue=${account.role} />
      <${Field} label="Database" name="database" required defaultValue="postgres" />
      <p class="muted">Any role but admin needs an AWS IAM GRANT to the principal of your access key.</p>
    <//>`;
}

export function Connect({ account, cluster, onClose }) {
  const urls = usePolling(() => callApi(account, "GET", `/named-cluster/${cluster.identifier}/url`), []);
  const forms = ({ url, singleHostUrl, jdbcUrl, expiresInSeconds: seconds, endsWithRotation }) => html`
    <${Url} label="URL" url=${url} />
    ${url !== singleHostUrl && html`<${Url} label="URL with one host, without failover" url=${singleHostUrl} />`}
    <${Url} label="JDBC URL" url=${jdbcUrl} />
    <p class="muted">
      The copied text includes ${seconds ? `a token for ${count(seconds / 60, "minute")}` : "the owner's password"}.
      ${endsWithRotation && "It ends with the fleet's rotation, like your access key. A new key gets a new URL."}
    </p>`;
  return html`
    <${Dialog} title="Connect to ${nameOf(cluster)}" onClose=${onClose}>
      <${Loaded} from=${urls}>${forms}<//>
      <div class="field">Endpoints for AWS's connectors</div>
      <${Facts} items=${cluster.regions.map(({ region, endpoint }) => [region, endpoint])} />
    <//>`;
}

function Url({ label, url }) {
  const { run, error } = useAction();
  const [isCopied, setIsCopied] = useState(false);
  const copy = () => run(() => navigator.clipboard.writeText(url).then(() => setIsCopied(true)));
  return html`
    <div class="field" role="group" aria-label=${label}>
      ${label}
      <div class="tools command">
        <${Code}>${url.replace(/[^:]*(?=@)|(?<=password=)[^&]*/, "•••••")}<//>
        <button type="button" onClick=${copy}>${isCopied ? "Copied" : "Copy"}</button>
      </div>
      <${Failure} error=${error} />
    </div>`;
}
