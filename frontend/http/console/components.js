// The parts that all pages are built from. Preact inserts every value as text, never as markup.

import { sentence } from "./format.js";
import { useAction } from "./hooks.js";
import { html, useLayoutEffect, useRef } from "./vendor/preact.js";

const ICONS = {
  query: "M4 6l6 6-6 6M13 18h7",
  cluster: "M9 3h6v6H9zM2 15h6v6H2zM16 15h6v6h-6zM12 9v3M5 15v-3h14v3",
  clusters: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  fleet: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0h18M12 3q-8 9 0 18 8-9 0-18",
  activity: "M2 12h4l3-8 6 16 3-8h4",
  history: "M3 12a9 9 0 1 0 3-6.7L3 8M3 3v5h5M12 7v5l3 2",
  bill: "M6 3h12v18l-3-2-3 2-3-2-3 2zM9 8h6M9 12h6",
  usage: "M5 20v-8M12 20V4M19 20V9",
  run: "M7 4l13 8-13 8z",
  table: "M3 5h18v14H3zM3 10h18M9 10v9",
  tables: "M4 4h16v16H4zM8 9h8M8 15h8",
  view: "M2 12q10-14 20 0-10 14-20 0M10 12a2 2 0 1 0 4 0 2 2 0 1 0-4 0",
  lock: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  unlocked: "M5 11h14v10H5zM8 11V6a4 4 0 0 1 8-1",
  chevron: "M9 6l6 6-6 6",
  refresh: "M21 12a9 9 0 1 1-3-6.7L21 8M21 3v5h-5",
  theme: "M20 14a8 8 0 1 1-10-10 7 7 0 0 0 10 10",
  leave: "M10 4H4v16h6M15 7l5 5-5 5M20 12H9",
};

export const Icon = ({ name }) => html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
  <path d=${ICONS[name]} />
</svg>`;

export const IconButton = ({ icon, label, ...attributes }) => html`
  <button type="button" class="plain" aria-label=${label} title=${label} ...${attributes}>
    <${Icon} name=${icon} />
  </button>`;

export const Page = ({ title, subtitle, tools, children }) => html`
  <div class="page">
    <header class="heading">
      <div><h1>${title}</h1><p class="muted">${subtitle}</p></div>
      <div class="tools">${tools}</div>
    </header>
    ${children}
  </div>`;

export const Card = ({ title, note, children }) => html`
  <section class="card" aria-label=${title}>
    <header><h2>${title}</h2><span class="muted">${note}</span></header>
    ${children}
  </section>`;

/** `tone` is "good", "warning", "bad", "accent" or "". */
export const Badge = ({ tone = "", children }) => html`<span class="badge ${tone}">${children}</span>`;

export const Notice = ({ tone = "", children }) => html`<div class="notice ${tone}">${children}</div>`;

export const Empty = ({ title, children }) => html`<div class="empty"><strong>${title}</strong>${children}</div>`;

export const Code = ({ children }) => html`<pre class="code" tabindex="0">${children}</pre>`;

export const Field = ({ label, ...attributes }) => html`
  <label class="field">${label}<input spellcheck=${false} autocapitalize="off" ...${attributes} /></label>`;

/** `options` is a list of [value, text]. */
export const Choice = ({ label, options, value, onChange }) => html`
  <label class="field">
    ${label}
    <select aria-label=${label} value=${value} onChange=${(event) => onChange(event.target.value)}>
      ${options.map(([each, text = each]) => html`<option key=${each} value=${each}>${text}</option>`)}
    </select>
  </label>`;

/** Show the parts of a message that are in backticks as code. */
export const withCode = (text) => text.split("`").map((part, place) => (place % 2 ? html`<code>${part}</code>` : part));

/** `items` is a list of [label, value]. */
export const Facts = ({ items, kind = "facts" }) => html`
  <dl class=${kind}>${items.map(([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>`;

/** Errors whose wording is meant for other clients: [pattern of the message, function that returns new fields]. */
const REWORDINGS = [
  [/^cannot insert multiple commands/, () => ({
    message: "Explain, Analyze and As of take one statement at a time",
    hint: "Select one statement in the editor, and try again.",
  })],
  [/^bind message supplies/, () => ({
    message: "the console cannot supply parameters such as $1",
    code: null,
    hint: "Write the values into the statement, or use PREPARE and EXECUTE.",
  })],
  [/^The request signature we calculated/, () => ({
    message: "the secret access key is wrong",
    code: null,
    hint: "If it is right, check that no proxy changes the Host header.",
  })],
  [/^The security token included/, () => ({ message: "the access key ID is unknown", code: null })],
  [/^cannot undo .* changed later/, ({ detail }) => ({
    detail: html`<${Code}>${detail}<//>`,
    hint: "Click a row's key on this page to see its later transactions, and undo those first.",
  })],
];

export function Failure({ error }) {
  if (!error) return null;
  const reworded = REWORDINGS.find(([pattern]) => pattern.test(error.message))?.[1](error);
  const { message = error.message, code, detail, hint, context } = { ...error, ...reworded };
  return html`
    <div class="notice bad" role="alert">
      <strong>${sentence(message)}</strong> ${code && html`<code>${code}</code>`}
      ${[detail, hint, context].map((text) => text && html`<div class="note">${text}</div>`)}
    </div>`;
}

/** Show the error of a `usePolling` result, and pass its data to the function in `children` once there is any. */
export function Loaded({ from: { data, error }, children }) {
  if (data === undefined && !error) return html`<div class="empty" role="status">Loading…</div>`;
  return html`<${Failure} error=${error} />${data !== undefined && children(data)}`;
}

/**
 * Show `rows`, or the children if there are none.
 *
 * Each column is [heading, function from a row to its content, class]. `keyOf` identifies a row, so that a refresh
 * does not move a button with the keyboard focus to another row.
 */
export function Table({ label, columns, rows, keyOf, children }) {
  if (!rows.length) return children;
  const headings = columns.map(([heading, , kind]) => html`<th scope="col" class=${kind}>${heading}</th>`);
  const cells = (row) => columns.map(([, content, kind]) => html`<td class=${kind}>${content(row)}</td>`);
  return html`
    <div class="scroll" tabindex="0" role="group" aria-label=${label}>
      <table>
        <thead><tr>${headings}</tr></thead>
        <tbody>${rows.map((row) => html`<tr key=${keyOf?.(row)}>${cells(row)}</tr>`)}</tbody>
      </table>
    </div>`;
}

/** A modal dialog. If `action` names a button, that calls `onSubmit` with the form's values and then closes. */
export function Dialog({ title, action, tone = "primary", onSubmit, onClose, children }) {
  const dialog = useRef();
  const { run, isBusy, error } = useAction();
  useLayoutEffect(() => dialog.current.showModal(), []);
  const close = () => dialog.current?.close();
  function submit(event) {
    event.preventDefault();
    if (action) run(() => onSubmit(Object.fromEntries(new FormData(event.target))).then(close));
  }
  return html`
    <dialog ref=${dialog} aria-label=${title} onClose=${onClose}
      onCancel=${(event) => isBusy && event.preventDefault()}>
      <form class="stack" onSubmit=${submit}>
        <h2>${title}</h2>
        ${children}
        <${Failure} error=${error} />
        <div class="tools end">
          <button type="button" disabled=${isBusy} onClick=${close}>${action ? "Cancel" : "Close"}</button>
          ${action && html`<button class=${tone} disabled=${isBusy}>${action}</button>`}
        </div>
      </form>
    </dialog>`;
}
