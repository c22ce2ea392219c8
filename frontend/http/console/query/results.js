// The outcome of a run: its error and notices, and the rows or the plan of one of its statements.

import { Empty, Failure, Notice } from "../components.js";
import { count, duration, number } from "../format.js";
import { html, useState } from "../vendor/preact.js";
import { downloadCsv } from "./csv.js";
import { Grid } from "./grid.js";
import { Plan } from "./plan.js";

/** `outcome` is a Reply with `elapsedMs`, `isPlan` and a `caption`. */
export function Results({ outcome: { results = [], notices = [], error, elapsedMs, isPlan, caption } }) {
  const lastWithRows = results.findLastIndex(({ columns }) => columns);
  const [place, setPlace] = useState(lastWithRows < 0 ? results.length - 1 : lastWithRows);
  const [escapedCount, setEscapedCount] = useState(0);
  const result = results[place];
  const hasRows = Boolean(result?.columns) && !isPlan;
  const summary = error ? "Failed" : isPlan ? "Plan" : hasRows ? count(result.rows.length, "row") : "Done";
  return html`
    <div class="toolbar">
      <strong role="status">${summary}</strong>
      <span class="muted caption">${[duration(elapsedMs), caption].filter(Boolean).join(" · ")}</span>
      ${results.length > 1 && html`
        <select aria-label="Result" value=${place} onChange=${(event) => setPlace(Number(event.target.value))}>
          ${results.map(({ tag }, each) => html`
            <option value=${each}>${each + 1} of ${results.length}: ${tag}</option>`)}
        </select>`}
      ${hasRows && html`<button onClick=${() => setEscapedCount(downloadCsv(result))}>Download CSV</button>`}
    </div>
    <div class="messages" tabindex=${error || notices.length ? 0 : undefined}>
      <${Failure} error=${error} />
      ${notices.map(({ severity, message, detail }) => html`<${Notice}>${severity}: ${message} ${detail}<//>`)}
      ${result?.isCut && html`
        <${Notice} tone="warning">
          Only the first ${number(result.rows.length)} rows are shown and exported. Narrow the query, or use psql.
        <//>`}
      ${escapedCount > 0 && html`
        <${Notice}>
          ${count(escapedCount, "value")} in the file got a leading apostrophe, so that spreadsheets run no formulas.
        <//>`}
    </div>
    ${hasRows ? html`<${Grid} key=${place} result=${result} />`
      : error ? null
      : isPlan ? html`<${Plan} document=${JSON.parse(result.rows[0][0])[0]} />`
      : html`<${Empty} title=${result?.tag ?? "The text has no statement"} />`}`;
}
