// The states of regions, hosts and clusters, and the problems that follow from them (deploy/control/fleet/monitor.py).

import { Badge, Facts, Notice, withCode } from "../components.js";
import { count, duration, sentence } from "../format.js";
import { html } from "../vendor/preact.js";

const NAMES_MAX = 5;
const TONES = {
  up: "good", active: "good", asleep: "", creating: "accent", joining: "accent",
  unreachable: "bad", unavailable: "bad", failing: "bad", failed: "bad", "without its key": "bad",
};

export const toneOf = (state) => TONES[state] ?? "warning";
export const State = ({ of }) => html`<${Badge} tone=${toneOf(of)}>${of}<//>`;
export const nameOf = (cluster) => cluster.name || cluster.identifier;

export function stateOf({ status, regions, isAwake, health = "healthy", members = [] }) {
  if (status !== "ACTIVE") return status.toLowerCase().replace("_", " ");
  if (!regions.some(({ isAvailable }) => isAvailable)) return "unavailable";
  if (health !== "healthy") return health;
  const voters = members.filter(({ role }) => ["full", "journal"].includes(role));
  if (voters.some(({ state }) => state === "not ready")) return "not ready";
  return isAwake ? "active" : "asleep";
}

export function Problems({ clusters, fleet, isPaged }) {
  const regionsIn = (state) => (fleet?.regions ?? []).filter((each) => each.state === state);
  const clustersIn = (state) => clusters.filter((each) => stateOf(each) === state);
  const more = ({ length }) => (length > NAMES_MAX ? ` and ${length - NAMES_MAX} more` : "");
  const about = (found, text) =>
    found.length > 0 && text(found.slice(0, NAMES_MAX).map(nameOf).join(", ") + more(found));
  const bad = [
    ...regionsIn("unreachable").map(({ name }) => `Region ${name} is unreachable.`),
    about(clustersIn("unavailable"), (names) => `Too few members are up to serve ${names}.`),
    fleet?.hasQuorum === false && "This host reaches no quorum, so it cannot create or change clusters.",
    ...clustersIn("failed").map((each) => `${nameOf(each)} could not be created: ${each.statusReason}`),
  ].filter(Boolean);
  const warning = [
    about(regionsIn("degraded"), (names) => `Some hosts in ${names} do not respond.`),
    about(clustersIn("degraded"), (names) => `Still available, but not after one more failure: ${names}.`),
    about(clustersIn("not ready"), (names) => `Members of ${names} are starting or catching up.`),
    about(clusters.filter(({ backup }) => backup?.hasFailed), (names) => `The last backup of ${names} has failed.`),
    ...(fleet?.problems ?? []).map((text) => withCode(sentence(text).replace(/\.?$/, "."))),
  ].filter(Boolean);
  const notices = Object.entries({ bad, warning }).filter(([, texts]) => texts.length).map(([tone, texts]) => html`
    <${Notice} tone=${tone}><ul class="problems">${texts.map((text) => html`<li>${text}</li>`)}</ul><//>`);
  return html`
    <div class="stack" role="status">
      ${notices.length ? notices : fleet && html`
        <${Notice} tone="good">
          <strong>Healthy.</strong> All regions are up, and no cluster${isPaged && " on this page"} has a problem.
        <//>`}
    </div>`;
}

export function Regions({ regions }) {
  const host = ({ name, zone, state, nodeCount }) => html`
    <div class="member ${state === "unreachable" ? "down" : ""}" role="group" aria-label="Host ${name}" key=${name}>
      ${name}
      <span class="muted caption" title=${zone}>${count(nodeCount, "node")}${zone === name ? "" : `, ${zone}`}</span>
      <${State} of=${state} />
    </div>`;
  const region = ({ name, state, hosts, roundTripsMs }) => html`
    <div class="region ${state === "unreachable" ? "lost" : ""}" role="group" aria-label="Region ${name}" key=${name}>
      <header><h3>${name}</h3><${State} of=${state} /></header>
      <${Facts} items=${regions.filter((other) => other.name !== name).map(
        (other) => [`Round trip to ${other.name}`, duration(roundTripsMs[other.name])],
      )} />
      ${hosts.map(host)}
    </div>`;
  return html`<section class="card regions" aria-label="Regions">${regions.map(region)}</section>`;
}
