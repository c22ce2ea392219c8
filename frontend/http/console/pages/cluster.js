// The Cluster page: what GET /status and GET /metrics?history of this node report, or the service for it.

import { Chart } from "../chart.js";
import { Badge, Card, Empty, Facts, Failure, Notice, Page, Table, withCode } from "../components.js";
import { bytes, count, duration, number, time } from "../format.js";
import { usePolling } from "../hooks.js";
import { failure } from "../postgres.js";
import { callApi, fetchText, isService, site } from "../server.js";
import { SignIn } from "../sign_in.js";
import { html, useMemo } from "../vendor/preact.js";

const POLL_MS = isService ? 2500 : 1000;
const CHARTS_POLL_MS = 5000;
const HOUR_MS = 3_600_000;
const OUTAGE = /has no leader|is not ready|cannot accept writes|cannot be read/;

// Each series is a field of `Point` in deploy/server/monitoring/metric_history.py.
const WRITES = { "Writes of all nodes": "writes" };
const CHARTS = site.is_witness ? [["Throughput", "transactions per second", WRITES]] : [
  ["Throughput", "transactions per second", { "This node": "transactions", ...WRITES }],
  ["Commit latency", "milliseconds, on this node", { Median: "median_ms", "99th percentile": "p99_ms" }],
  ["Conflicts", "per second, on this node", { "Errors 40001": "conflicts", "New lock waits": "lock_waits" }],
];

// In a fleet, a node's address begins with the name by which its host finds it.
const withoutServerName = (text) => text.replace(/\w+-\d+@/, "");
const hasJournal = ({ kind }) => kind !== "gateway" && kind !== "storage node";

/** Return {status, history, atMs}. A cluster that is asleep has no status. */
async function load(account, earlier) {
  if (isService) {
    const { problem, ...report } = await callApi(account, "GET", `/overview/${account.cluster.identifier}`);
    if (problem) throw failure({ message: `the cluster cannot report its state: ${problem}` });
    return { ...report, atMs: Date.now() };
  }
  const status = JSON.parse(await fetchText(account, "/status"));
  const charts = Date.now() - earlier?.historyAtMs < CHARTS_POLL_MS ? earlier
    : { history: JSON.parse(await fetchText(account, "/metrics?history")), historyAtMs: Date.now() };
  return { ...charts, status, atMs: Date.now() };
}

export function ClusterPage({ account, onAccount }) {
  const { data, error } = usePolling((earlier) => load(account, earlier), [account], POLL_MS);
  if (!account && error?.code === "28P01") return html`<${SignIn} onSignIn=${onAccount} />`;
  const status = data?.status;
  const place = isService ? ` in ${status?.region}` : "";
  const subtitle = status && `As ${status.name}${place} sees it. Version ${status.version}.`;
  return html`
    <${Page} title=${isService ? account.cluster.name : "Cluster"} subtitle=${subtitle}>
      <${Failure} error=${error} />
      ${!data && !error && html`<${Empty} title="Loading…" />`}
      ${data && !status && !error && html`
        <${Empty} title="The cluster is asleep">It wakes when a client connects. Its charts begin then.<//>`}
      ${status && error && html`
        <${Notice} tone="warning">
          This is what ${status.name} reported at ${time(data.atMs)}. The console keeps trying.
          ${status.cluster && " The other members may still be serving: open the console of one of them."}
        <//>`}
      ${status && html`
        <div class="stack ${error ? "stale" : ""}">
          ${!error && html`<${Health} status=${status} history=${data.history} />`}
          <${Charts} history=${data.history} />
          <${Regions} status=${status} />
          ${status.storage && html`<${Ranges} ranges=${status.storage.ranges} />`}
          <${Figures} status=${status} />
        </div>`}
    <//>`;
}

function Health({ status: { problems = [], draining, cluster, member, member_cluster }, history }) {
  // Short waits are normal, so only those of two points in a row count.
  const waiting = Math.min(...[-2, -1].map((place) => history.at(place)?.lock_waiting ?? 0));
  const lost = member_cluster?.members.filter((each) => each.voter && !each.connected && each.name !== member) ?? [];
  const all = [
    ...(cluster && !cluster.leader ? ["The cluster has no leader. Writes wait until one is elected."] : []),
    ...(draining ? ["This node is shutting down."] : []),
    ...problems.map(withoutServerName),
    ...lost.map(({ name }) => `Member ${name} cannot be reached from ${member}.`),
    ...(waiting ? [`Sessions of this node that wait for a lock: ${waiting}. Activity shows who blocks them.`] : []),
  ];
  return html`
    <div class="stack" role="status">
      ${all.map((text) => html`<${Notice} tone=${OUTAGE.test(text) ? "bad" : "warning"}>${withCode(text)}<//>`)}
      ${!all.length && html`<${Notice} tone="good"><strong>Healthy.</strong> This node reports no problems.<//>`}
    </div>`;
}

/** Draw a column for each region, with a row for each role that the cluster has. */
function Regions({ status }) {
  const { name, region, storage, stateless_gateways: gateways = [] } = status;
  const cluster = status.cluster ?? status.member_cluster;
  const isMember = hasJournal(status);
  const members = cluster?.members ?? (isMember ? [{ name, region, role: "single node", runs_sql: true }] : []);
  const hasTables = members.some((member) => member.runs_sql);
  // A node that reaches no member still knows itself.
  const itself = (kind) => (status.kind === kind ? [{ name, region, is_reachable: true }] : []);
  const rows = [
    ["SQL", Gateway, gateways.length ? gateways : itself("gateway")],
    [hasTables ? "Members" : "Journal", Member, members],
    ["Storage", StorageNode, storage?.nodes ?? itself("storage node")],
  ].filter(([, , nodes]) => nodes.length);
  const regionOf = (node) => (node.name === name ? region : node.region) || "Unknown region";
  const byName = (one, other) => one.name.localeCompare(other.name, "en", { numeric: true });
  const names = new Set([...members.toSorted(byName), ...rows.flatMap(([, , nodes]) => nodes)].map(regionOf));
  const regions = [...names].map((each) => html`
    <div class="region" key=${each} role="group" aria-label="Region ${each}">
      <h3>${each}</h3>
      ${rows.map(([role, Kind, all]) => {
        const nodes = all.filter((node) => regionOf(node) === each).sort(byName);
        return html`
          <div class="role">
            ${nodes.length > 0 && rows.length > 1 && html`<h4>${role}</h4>`}
            ${nodes.map((node) => html`<${Kind} key=${node.name} node=${node} status=${status} cluster=${cluster} />`)}
          </div>`;
      })}
    </div>`);
  const notes = [
    cluster ? `Term ${cluster.term}.` : isMember ? "One node, without replicas." : "No member has reported its state.",
    status.member && `Connected to member ${status.member}.`,
    cluster && cluster.leader !== (status.member ?? name) && "Only the leader knows the lag of the other members.",
  ];
  return html`
    <${Card} title="Regions" note=${notes.filter(Boolean).join(" ")}>
      <div class="regions ${cluster && !cluster.leader ? "leaderless" : ""}">${regions}</div>
    <//>`;
}

function NodeBox({ name, status, state, children }) {
  return html`
    <div class="member ${{ unreachable: "down", leader: "leader" }[state] ?? ""}" role="group" aria-label=${name}>
      <header>
        <span><strong>${name}</strong>${name === status.name && html`<span class="muted"> (this node)</span>`}</span>
        <${Badge} tone=${TONES[state]}>${state}<//>
      </header>
      ${children}
    </div>`;
}

const Gateway = ({ node: { name }, status }) => html`
  <${NodeBox} name=${name} status=${status} state="gateway">
    <${Facts} items=${[["State", name !== status.name ? "not monitored" : status.ready ? "ready" : "not ready"]]} />
  <//>`;

function Member({ node, status, cluster }) {
  const isOwn = node.name === status.name;
  const isReporter = node.name === (status.member ?? status.name);
  const isUp = isReporter || node.connected;
  const behind = isReporter && cluster ? cluster.committed_index - cluster.applied_index : node.entries_behind;
  const items = [
    isUp ? ["State", !isOwn ? "connected" : status.ready ? "ready" : "not ready"] : ["Last state", node.role],
    ...(node.runs_sql ? [["Roles", "SQL, journal, all tables"]] : []),
    ["Disk fsync", duration(isOwn ? (status.disk_ms ?? 0) : isUp ? node.disk_ms : null)],
    ...(cluster ? [
      ["Lag", behind === null ? "–" : `${number(behind)} ${behind === 1 ? "entry" : "entries"}`],
      ["Clock offset", duration(isReporter || node.clock_offset_us === null ? null : node.clock_offset_us / 1000)],
      ["Address", `${withoutServerName(node.host)}:${node.port}`],
    ] : []),
  ];
  return html`
    <${NodeBox} name=${node.name} status=${status} state=${isUp ? node.role : "unreachable"}>
      <${Facts} items=${items} />
    <//>`;
}

/** Draw a storage node with a bar of all ranges in key order, in which those with a replica here are filled. */
function StorageNode({ node, status }) {
  const ranges = status.storage?.ranges ?? [];
  const replicas = ranges.flatMap((range, place) => range.replicas.filter((each) => each.node === node.name).map(
    ({ state }) => html`
      <rect class=${TONES[state]} x=${place + 0.04} width="0.92" height="1">
        <title>${range.name} ${range.begins_in}: ${size(range.size_bytes)}, ${state}</title>
      </rect>`,
  ));
  const share = `${number(replicas.length)} of ${count(ranges.length, "range")}`;
  const sizes = node.size_bytes === null ? "–" : `${bytes(node.size_bytes)} used, ${bytes(node.disk_free_bytes)} free`;
  const state = !node.is_reachable ? "unreachable" : node.is_draining ? "draining" : "storage node";
  return html`
    <${NodeBox} name=${node.name} status=${status} state=${state}>
      ${ranges.length > 0 && html`
        <svg class="ranges" role="img" aria-label=${share} viewBox="0 0 ${ranges.length} 1" preserveAspectRatio="none">
          ${replicas}
        </svg>
        <${Facts} items=${[[share, sizes]]} />`}
    <//>`;
}

const RANGES_MAX = 100;
const TONES = { unreachable: "bad", leader: "accent", building: "warning", leaving: "warning", draining: "warning" };
const size = (value) => (value === null ? "unknown" : bytes(value));

function Ranges({ ranges }) {
  const replica = ({ node, state }) => html`
    <${Badge} tone=${TONES[state]}>${state === "serving" ? node : `${node} ${state}`}<//>${" "}`;
  const rangeColumns = [
    ["Range", (range) => range.name],
    ["Begins in", (range) => range.begins_in || (range === ranges[0] ? "(first range)" : "(dropped table)")],
    ["Size", (range) => size(range.size_bytes), "number"],
    ["Replicas", (range) => range.replicas.map(replica)],
  ];
  const isAtRest = (range) => range.replicas.every(({ state }) => state === "serving");
  const shown = ranges.toSorted((one, other) => isAtRest(one) - isAtRest(other)).slice(0, RANGES_MAX);
  const note = `${count(ranges.length, "range")}${shown.length < ranges.length ? ". sys.ranges lists them all." : ""}`;
  return html`
    <${Card} title="Ranges" note=${note}>
      <${Table} label="Ranges" columns=${rangeColumns} rows=${shown} keyOf=${(range) => range.name} />
    <//>`;
}

/** Draw the last hour, or the time since the node started. */
function Charts({ history }) {
  const pointsOf = (fields) => history.map((point) => [point.at_ms, ...fields.map((field) => point[field])]);
  const points = useMemo(() => CHARTS.map(([, , series]) => pointsOf(Object.values(series))), [history]);
  const endMs = history.at(-1)?.at_ms ?? Date.now();
  const range = [Math.max(endMs - HOUR_MS, Math.min(history[0]?.at_ms ?? endMs, endMs - 60_000)), endMs];
  const cards = CHARTS.map(([title, unit, series], place) => html`
    <${Card} title=${title} note=${unit}>
      <${Chart} title=${title} labels=${Object.keys(series)} points=${points[place]} range=${range} />
    <//>`);
  return html`<div class="cards">${cards}</div>`;
}

function fullIn(seconds) {
  if (seconds === undefined) return "not expected";
  return seconds ? `in ${duration(seconds * 1000)}` : "now";
}

function Figures({ status }) {
  const node = [
    ["Sessions", `${number(status.sessions)} (${count(status.transactions_open, "open transaction")})`],
    ["Memory", bytes(status.resident_bytes)],
    ["Disk space", `${bytes(status.disk_free_bytes ?? 0)} free of ${bytes(status.disk_total_bytes)}`],
    ["Disk full", fullIn(status.disk_full_in_seconds)],
    ["Uptime", duration(status.uptime_seconds * 1000)],
  ];
  const journal = [
    ["Position", number(status.journal_position)],
    ["Size on disk", bytes(status.journal_bytes ?? 0)],
    ["Oldest event", status.journal_begins_at ?? "–"],
  ];
  return html`
    <div class="cards">
      <${Card} title="This node"><${Facts} items=${node} /><//>
      ${hasJournal(status) && html`
        <${Card} title="Journal"><${Facts} items=${journal} /><//>`}
      ${hasJournal(status) && !isService && html`
        <${Card} title="Backups">
          ${status.backup_at ? html`<${Facts} items=${[["Complete up to", status.backup_at]]} />` : html`
            <${Empty} title="None from this node"><p>Start one with <code>boreal data backup</code>.</p><//>`}
        <//>`}
    </div>`;
}
