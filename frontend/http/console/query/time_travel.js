// The slider that chooses the time at which queries read (AS OF).

import { duration, localInput } from "../format.js";
import { usePolling } from "../hooks.js";
import { inNewSession } from "../server.js";
import { READABLE_AGE } from "../statements.js";
import { html, useState } from "../vendor/preact.js";

const MINUTES = [1440, 720, 360, 180, 120, 60, 45, 30, 20, 15, 10, 7, 5, 3, 2, 1];
const AGES_MS = [...MINUTES.map((minutes) => minutes * 60_000), 30_000, 20_000, 10_000, 5000, 2000, 1000, 0];

/** Return the clause for a time: {ageMs}, which is relative to the server's clock, or {atMs}. */
export function asOfClause({ ageMs, atMs }) {
  return `AS OF SYSTEM TIME ${ageMs ? `interval '-${ageMs / 1000} s'` : `'${new Date(atMs).toISOString()}'`}`;
}

async function loadRange(connection) {
  const ageMs = Number((await connection.rows(READABLE_AGE))[0].age_ms);
  return { firstStep: AGES_MS.findIndex((each) => each <= ageMs), earliest: localInput(Date.now() - ageMs) };
}

/** `asOf` is null for the present. */
export function TimeTravel({ account, asOf, onChange }) {
  // The range changes with time, so it is loaded again before each use. Without it, the server still checks the time.
  const { data: range, reload } = usePolling(() => inNewSession(account, loadRange), [account]);
  const [dragged, setDragged] = useState(null);
  const ageMs = dragged ?? (asOf ? (asOf.ageMs ?? Date.now() - asOf.atMs) : 0);
  const label = ageMs > 0 ? `${duration(ageMs)} ago` : "Now";
  function slide(event) {
    const chosen = AGES_MS[event.target.value];
    setDragged(null);
    onChange(chosen ? { ageMs: chosen } : null);
  }
  return html`
    <fieldset class="time-travel ${asOf ? "past" : ""}" aria-label="Time travel"
      onPointerEnter=${reload} onFocusIn=${reload}>
      <label for="as-of">As of</label>
      <input id="as-of" type="range" min=${range?.firstStep} max=${AGES_MS.length - 1} aria-valuetext=${label}
        value=${AGES_MS.findIndex((each) => each <= Math.max(ageMs, 0))}
        onInput=${(event) => setDragged(AGES_MS[event.target.value])} onChange=${slide} />
      <output>${label}</output>
      <input type="datetime-local" step="1" aria-label="Exact time" value=${asOf?.atMs ? localInput(asOf.atMs) : ""}
        min=${range?.earliest}
        onChange=${({ target }) => onChange(target.value ? { atMs: new Date(target.value).getTime() } : null)} />
    </fieldset>`;
}
