// The result of EXPLAIN (FORMAT JSON) as a tree, with each node's share of the cost or of the measured time.

import { Facts } from "../components.js";
import { count, duration, number } from "../format.js";
import { html } from "../vendor/preact.js";

const DETAIL = /(Cond|Filter|Key|Subplan Name|Sort Method)$/;

const childrenOf = (node) => node.Plans ?? [];
const isMeasured = (node) => "Actual Loops" in node;
const timeOf = (node) => (node["Actual Total Time"] ?? 0) * node["Actual Loops"];
const totalOf = (node) => (isMeasured(node) ? timeOf(node) : node["Total Cost"]);
const ownOf = (node) => Math.max(0, childrenOf(node).reduce((rest, child) => rest - totalOf(child), totalOf(node)));
const sumOfOwn = (node) => childrenOf(node).reduce((sum, child) => sum + sumOfOwn(child), ownOf(node));

export function Plan({ document }) {
  const root = document.Plan;
  const times = ["Planning", "Execution"].filter((name) => `${name} Time` in document);
  const items = [
    ["Planner cost", number(root["Total Cost"])],
    ...times.map((name) => [name, duration(document[`${name} Time`])]),
    ...Object.entries(document["Region Waits"] ?? {}).filter(([, ms]) => ms > 0)
      .map(([cause, ms]) => [`Region wait: ${cause.replaceAll("_", " ")}`, duration(ms)]),
    ...Object.entries(document["Statement DPU Estimate"] ?? {}).map(([name, dpus]) => [`${name} DPU`, number(dpus)]),
  ];
  return html`
    <div class="plan" tabindex="0" role="group" aria-label="Plan">
      <${Facts} kind="summary" items=${items} />
      <ul><${PlanNode} node=${root} whole=${sumOfOwn(root)} /></ul>
    </div>`;
}

function PlanNode({ node, whole }) {
  const variant = node.Operation ?? node["Join Type"] ?? node.Strategy;
  const source = node["Relation Name"] ?? node["CTE Name"] ?? node["Function Name"];
  const index = node["Index Name"];
  const target = [variant && `(${variant})`, source && `on ${source}`, index && `using ${index}`];
  const details = Object.entries(node).filter(([name]) => DETAIL.test(name));
  const figures = isMeasured(node)
    ? `${count(node["Actual Rows"], "row")} (${number(node["Plan Rows"])} expected)` +
      `${node["Actual Loops"] === 1 ? "" : ` × ${count(node["Actual Loops"], "loop")}`} · ${duration(totalOf(node))}`
    : count(node["Plan Rows"], "row");
  const percent = Math.round((100 * ownOf(node)) / (whole || 1));
  return html`
    <li>
      <div class="node">
        <div>
          <strong>${node["Node Type"]}</strong> ${target.filter(Boolean).join(" ")}
          ${details.map(([name, value]) => html`
            <p class="muted">${name}: <code>${[value].flat().join(", ")}</code></p>`)}
        </div>
        <span class="muted">${figures} · cost ${number(node["Total Cost"])}</span>
        <span class="share" title="The share of this node, without its children">
          <progress max="100" value=${percent} aria-label="Share of this node"></progress>${percent}%
        </span>
      </div>
      ${node.Plans && html`<ul>${node.Plans.map((child) => html`<${PlanNode} node=${child} whole=${whole} />`)}</ul>`}
    </li>`;
}
