// The result grid. Only the visible rows are in the document, so its speed does not depend on the number of rows.

import { html, useLayoutEffect, useMemo, useRef, useState } from "../vendor/preact.js";

const ROW_PIXELS = 28; // the height of .grid [role="row"] in console.css
const SPARE_ROWS = 8;
const CELL_CHARACTERS_MAX = 200;
const NUMERIC_TYPES = new Set([20, 21, 23, 26, 700, 701, 1700]);
const CONTROL = /([\p{Cc}\u2028\u2029])/u;
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

const escape = (character) => ESCAPES[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;

/** Return the start of a text as one line, in pieces. Those at odd places are escapes of control characters. */
function piecesOf(text) {
  const start = text.length > CELL_CHARACTERS_MAX ? `${text.slice(0, CELL_CHARACTERS_MAX)}…` : text;
  return start.split(CONTROL).map((piece, place) => (place % 2 ? escape(piece) : piece));
}

/** Show the start of a text on one line. */
export const line = (text) =>
  piecesOf(text).map((piece, place) => (place % 2 ? html`<mark>${piece}</mark>` : piece));

/** Return CSS column widths that fit a sample of the rows. */
function columnWidths({ columns, rows }) {
  const sample = [...rows.slice(0, 100), ...rows.slice(-100)];
  const lengthOf = (text) => piecesOf(text ?? "NULL").join("").length;
  const longest = (place) => Math.max(...sample.map((row) => lengthOf(row[place])));
  const lengths = columns.map(({ name }, place) => Math.max(lengthOf(name), longest(place)));
  const maximum = columns.length === 1 ? CELL_CHARACTERS_MAX : 50;
  return [String(rows.length).length, ...lengths].map((length) => `${Math.min(length, maximum) + 4}ch`).join(" ");
}

/** Show a result. Arrow keys and clicks choose a cell, whose whole value then appears below the grid. */
export function Grid({ result }) {
  const { columns, rows } = result;
  const box = useRef();
  const [top, setTop] = useState(0);
  const [chosen, setChosen] = useState(null);
  const gridTemplateColumns = useMemo(() => columnWidths(result), [result]);
  useLayoutEffect(() => {
    box.current.querySelector("#chosen-cell")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  }, [chosen]);

  function move(event) {
    const page = Math.floor(box.current.clientHeight / ROW_PIXELS) - 1;
    const step = {
      ArrowUp: [-1, 0], ArrowDown: [1, 0], ArrowLeft: [0, -1], ArrowRight: [0, 1],
      PageUp: [-page, 0], PageDown: [page, 0], Home: [-Infinity, 0], End: [Infinity, 0],
    }[event.key];
    if (event.key === "Escape") setChosen(null);
    if (!step || !rows.length || !columns.length) return;
    event.preventDefault();
    const within = (place, list) => Math.max(0, Math.min(place, list.length - 1));
    const [row, column] = chosen ?? [-1, 0];
    setChosen([within(row + step[0], rows), within(column + step[1], columns)]);
  }

  const kindOf = (column) => (NUMERIC_TYPES.has(columns[column].type) ? "number" : "");
  function cell(value, row, column) {
    const isChosen = chosen?.[0] === row && chosen[1] === column;
    return html`
      <div role="gridcell" id=${isChosen ? "chosen-cell" : undefined} aria-selected=${isChosen}
        class="${kindOf(column)} ${value === null ? "null" : ""}" onClick=${() => setChosen([row, column])}
        title="Click to see the whole value">
        ${line(value ?? "NULL")}
      </div>`;
  }
  const first = Math.max(0, Math.floor(top / ROW_PIXELS) - SPARE_ROWS);
  const length = Math.min(rows.length - first, Math.ceil(screen.height / ROW_PIXELS) + 2 * SPARE_ROWS);
  const shown = new Set([...Array.from({ length }, (_, place) => first + place), ...(chosen ? [chosen[0]] : [])]);
  return html`
    <div class="grid" role="grid" aria-label="Rows" aria-rowcount=${rows.length + 1} tabindex="0" ref=${box}
      aria-activedescendant=${chosen ? "chosen-cell" : undefined}
      onScroll=${() => setTop(box.current.scrollTop)} onKeyDown=${move}>
      <div role="row" aria-rowindex="1" style=${{ gridTemplateColumns }}>
        <div role="columnheader">#</div>
        ${columns.map(({ name }, column) => html`
          <div role="columnheader" class=${kindOf(column)}>${line(name)}</div>`)}
      </div>
      <div role="rowgroup" style=${{ height: `${rows.length * ROW_PIXELS}px` }}>
        ${[...shown].map((row) => html`
          <div role="row" key=${row} aria-rowindex=${row + 2}
            style=${{ gridTemplateColumns, top: `${row * ROW_PIXELS}px` }}>
            <div role="rowheader">${row + 1}</div>
            ${rows[row].map((value, column) => cell(value, row, column))}
          </div>`)}
      </div>
    </div>
    ${chosen && html`
      <pre class="value" tabindex="0" role="group" aria-label="Value">${rows[chosen[0]][chosen[1]] ?? "NULL"}</pre>`}`;
}
