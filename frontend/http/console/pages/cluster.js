// The Cluster page: what GET /status and GET /metrics of this node report.

import { Chart } from "../chart.js";
import { Badge, Card, Empty, Facts, Failure, Notice, Page, Table } from "../components.js";
import { bytes, count, duration, number, time } from "../format.js";
import { usePolling } from "../hooks.js";
import { fetchText, site } from "../server.js";
import { SignIn } from "../sign_in.js";
import { html, useMemo } from "../vendor/preact.js";

const POLL_MS = 1000;
const WINDOW_MS = 180_000;
const GAP_MS = 5000;
const OUTAGE = /has no leader|is not ready|cannot accept writes|cannot be read/;

const rate = (name) => (increase, seconds) => increase(name) / seconds;

/** Return a function that estimates a quantile of commit latency in milliseconds, as histogram_quantile does. */
const latency = (quantile) => (increase, _seconds, names) => {
  const rank = quantile * increase("boreal_commit_seconds_count");
  let [low, below] = [0, 0];
  for (const name of rank ? names.filter((each) => each.startsWith("boreal_commit_seconds_bucket")) : []) {
    const [high, within] = [Number(name.split('"')[1]) || low, increase(name)];
    if (within >= rank) return 1000 * (low + ((high - low) * (rank - below)) / (within - below));
    [low, below] = [high, within];
  }
  return null;
};

const CHARTS = [
  ["Throughput", "transactions per second", {
    "This node": rate('boreal_transactions_total{outcome="committed"}'),
    "Writes of all nodes": rate("boreal_view_position_total"),
  }],
  ["Commit latency", "milliseconds", { Median: latency(0.5), "99th percentile": latency(0.99) }],
  ["Conflicts", "per second", {
    "Errors 40001": rate('boreal_errors_total{sqlstate="40001"}'),
    "Lock waits": rate("boreal_lock_waits_total"),
  }],
];

async function load(account, previous) {
  const [status, metrics] = await Promise.all(["/status", "/metrics"].map((path) => fetchText(account, path)));
  const lines = [...metrics.matchAll(/^(boreal_.*) (\S+)$/gm)];
  const values = new Map(lines.map(([, name, value]) => [name, Number(value)]));
  const atMs = Date.now();
  const kept = previous?.samples.filter((sample) => sample.atMs > atMs - WINDOW_MS) ?? [];
  return { status: JSON.parse(status), atMs, samples: [...kept, { atMs, values }] };
}

/** Return a chart's points. The line has a gap where the node did not respond, and none falls below 0 at a restart. */
function pointsOf(samples, series) {
  return samples.slice(1).map(({ atMs, values }, place) => {
    const before = samples[place];
    const increase = (name) => Math.max(0, (values.get(name) ?? 0) - (before.values.get(name) ?? 0));
    const elapsedMs = atMs - before.atMs;
    const measure = (each) => (elapsedMs > GAP_MS ? null : each(increase, elapsedMs / 1000, [...values.keys()]));
    return [atMs, ...series.map(measure)];
  });
}

export function ClusterPage({ account, onAccount }) {
  const { data, error } = usePolling((previous) => load(account, previous), [account], POLL_MS);
  if (!account && error?.code === "28P01") return html`<${SignIn} onSignIn=${onAccount} />`;
  const status = data?.status;
  const subtitle = status && `As ${status.name} sees it. Version ${status.version}.`;
  return html`
    <${Page} title="Cluster" subtitle=${subtitle}>
      <${Failure} error=${error} />
      ${!data && !error && html`<${Empty} title="Loading…" />`}
      ${data && error && html`
        <${Notice} tone="warning">
          This is what ${status.name} reported at ${time(data.atMs)}. The console keeps trying.
          ${status.cluster && " The other members may still be serving: open the console of one of them."}
        <//>`}
      ${data && html`
        <div class="stack ${error ? "stale" : ""}">
          ${!error && html`<${Health} status=${status} />`}
          <${Members} status=${status} />
          ${status.storage && html`<${Storage} ...${status.storage} />`}
          ${!site.is_witness && html`<${Charts} ...${data} />`}
          <${Figures} status=${status} />
        </div>`}
    <//>`;
}

function Health({ status: { problems = [], draining, cluster } }) {
  const all = [
    ...(cluster && !cluster.leader ? ["The cluster has no leader. Writes wait until one is elected."] : []),
    ...(draining ? ["This node is shutting down."] : []),
    ...problems,
  ];
  return html`
    <div class="stack" role="status">
      ${all.map((problem) => html`<${Notice} tone=${OUTAGE.test(problem) ? "bad" : "warning"}>${problem}<//>`)}
      ${!all.length && html`<${Notice} tone="good"><strong>Healthy.</strong> This node reports no problems.<//>`}
    </div>`;
}

function Members({ status }) {
  const { cluster } = status;
  const role = { frontend: "gateway", storage: "storage node" }[status.roles.join()];
  const members = cluster?.members ?? [{ name: status.name, role: role ?? "single node" }];
  const note = cluster
    ? `Term ${cluster.term}. ${status.leader ? "" : "Only the leader knows the lag of the other members."}`
    : role
      ? `Connected to member ${status.member ?? "–"}. The leader is ${status.leader_name ?? "not known"}.`
      : "One node, without replicas.";
  const regionOf = (member) => (member.name === status.name ? status.region : member.region) || "Unknown region";
  const regions = [...Map.groupBy(members, regionOf)].map(([region, members]) => html`
    <div class="region" key=${region}>
      <h3>${region}</h3>
      ${members.map((member) => html`<${Member} key=${member.name} member=${member} status=${status} />`)}
    </div>`);
  return html`
    <${Card} title="Regions" note=${note}>
      <div class="regions ${cluster && !cluster.leader ? "leaderless" : ""}">${regions}</div>
    <//>`;
}

function Member({ member, status }) {
  const { cluster } = status;
  const isOwn = member.name === status.name;
  const isUp = isOwn || member.connected;
  const isLeader = member.role === "leader";
  const behind = isOwn && cluster ? cluster.committed_index - cluster.applied_index : member.entries_behind;
  const items = [
    isUp ? ["State", !isOwn ? "connected" : status.ready ? "ready (this node)" : "not ready"] : ["Role", member.role],
    ["Disk fsync", duration(isOwn ? (status.disk_ms ?? 0) : isUp ? member.disk_ms : null)],
    ...(cluster ? [
      ["Lag", behind === null ? "–" : `${number(behind)} ${behind === 1 ? "entry" : "entries"}`],
      ["Clock offset", duration(isOwn || member.clock_offset_us === null ? null : member.clock_offset_us / 1000)],
      ["Address", `${member.host}:${member.port}`],
    ] : []),
  ];
  return html`
    <div class="member ${!isUp ? "down" : isLeader ? "leader" : ""}" role="group" aria-label=${member.name}>
      <header>
        <strong>${member.name}</strong>
        <${Badge} tone=${!isUp ? "bad" : isLeader ? "accent" : ""}>${isUp ? member.role : "unreachable"}<//>
      </header>
      <${Facts} items=${items} />
    </div>`;
}

const RANGES_MAX = 100;
const TONES = { unreachable: "bad", building: "accent", leaving: "accent", draining: "accent" };
const size = (value) => (value === null ? "unknown" : bytes(value));

function Storage({ nodes, ranges }) {
  const stateOf = (node) => (!node.is_reachable ? "unreachable" : node.is_draining ? "draining" : "up");
  const nodeColumns = [
    ["Node", (node) => node.name],
    ["Region", (node) => node.region],
    ["State", (node) => html`<${Badge} tone=${TONES[stateOf(node)]}>${stateOf(node)}<//>`],
    ["Replicas", (node) => number(node.replicas), "number"],
    ["Size", (node) => size(node.size_bytes), "number"],
    ["Disk free", (node) => size(node.disk_free_bytes), "number"],
  ];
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
    <${Card} title="Storage nodes">
      <${Table} label="Storage nodes" columns=${nodeColumns} rows=${nodes} keyOf=${(node) => node.name} />
    <//>
    <${Card} title="Ranges" note=${note}>
      <${Table} label="Ranges" columns=${rangeColumns} rows=${shown} keyOf=${(range) => range.name} />
    <//>`;
}

function Charts({ samples, atMs }) {
  const points = useMemo(() => CHARTS.map(([, , series]) => pointsOf(samples, Object.values(series))), [samples]);
  const range = [Math.min(samples[0].atMs, atMs - 30_000), atMs];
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
      <${Card} title="Journal"><${Facts} items=${journal} /><//>
      <${Card} title="Backups">
        ${status.backup_at ? html`<${Facts} items=${[["Complete up to", status.backup_at]]} />` : html`
          <${Empty} title="None from this node"><p>Start one with <code>boreal backup</code>.</p><//>`}
      <//>
    </div>`;
}
