// The SQL editor. CodeMirror runs in a shadow root, where the content security policy permits its styles.

import * as cm from "../vendor/codemirror.js";

const THEME = cm.EditorView.theme({
  "&": { height: "100%", fontSize: "13px" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.6" },
  ".cm-content": { padding: "10px 0", caretColor: "var(--text)" },
  ".cm-placeholder": { color: "var(--muted)" },
  ".cm-gutters": { background: "var(--surface)", color: "var(--muted)", border: "none", padding: "0 4px 0 8px" },
  ".cm-tooltip": { background: "var(--surface)", border: "1px solid var(--border)", borderRadius: "6px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": { background: "var(--accent-tint)", color: "var(--text)" },
  ".cm-lintRange-error": { background: "var(--bad-tint)", textDecoration: "underline wavy var(--bad)" },
});

const COLORS = cm.HighlightStyle.define([
  { tag: cm.tags.keyword, color: "var(--keyword)" },
  { tag: cm.tags.string, color: "var(--good)" },
  { tag: [cm.tags.number, cm.tags.bool, cm.tags.null, cm.tags.typeName], color: "var(--warning)" },
  { tag: cm.tags.comment, color: "var(--muted)", fontStyle: "italic" },
]);

export class Editor {
  #view;
  #language = new cm.Compartment();

  /** Create the editor in the element `host`. `keys` maps key names such as "Mod-Enter" to functions. */
  constructor(host, text, keys, onChange) {
    const bindings = Object.entries(keys).map(([key, action]) => ({ key, run: () => (action(), true) }));
    // Tab only accepts a completion, so that it can still move the focus.
    bindings.push({ key: "Tab", run: acceptCompletion }, ...cm.defaultKeymap, ...cm.historyKeymap);
    const root = host.attachShadow({ mode: "open" });
    const extensions = [
      cm.keymap.of(bindings),
      this.#language.of(cm.sql({ dialect: cm.PostgreSQL })),
      cm.autocompletion({ icons: false, selectOnOpen: false }), // so that Enter still starts a new line
      cm.bracketMatching(),
      cm.history(),
      cm.lineNumbers(),
      cm.placeholder("SELECT …"),
      cm.syntaxHighlighting(COLORS),
      cm.EditorView.lineWrapping,
      cm.EditorView.contentAttributes.of({ "aria-label": "SQL", tabindex: "0" }),
      cm.EditorView.updateListener.of((update) => update.docChanged && onChange(update.state.doc.toString())),
      cm.EditorView.domEventHandlers({ beforeinput: typeOverSelection }),
      THEME,
    ];
    this.#view = new cm.EditorView({ doc: text, extensions, root, parent: root });
    this.#view.focus();
  }

  /** Return the selected text, or else all of it, as `sql`, together with what `markError` needs to find it. */
  source() {
    const { doc, selection } = this.#view.state;
    const { from, to } = selection.main.empty ? { from: 0, to: doc.length } : selection.main;
    return { sql: doc.sliceString(from, to), from, doc };
  }

  /** Replace the text. The user can undo this. */
  replace(text) {
    this.#view.dispatch({ changes: { from: 0, to: this.#view.state.doc.length, insert: text } });
    this.#view.focus();
  }

  /** Complete the names of `objects`, which have `schema`, `name` and `columns`. */
  complete(objects) {
    const escape = (name) => name.replaceAll(".", "\\.");
    // CodeMirror does not double the quotes inside a name, so completing one would insert its owner's SQL.
    const isSafe = (name) => !name.includes('"');
    const tables = objects.filter(({ schema, name }) => isSafe(schema + name)).map(({ schema, name, columns }) => [
      `${escape(schema)}.${escape(name)}`,
      columns.map(([column]) => column).filter(isSafe),
    ]);
    const sql = cm.sql({
      dialect: cm.PostgreSQL, schema: Object.fromEntries(tables), defaultSchema: "public", upperCaseKeywords: true,
    });
    const columns = sql.language.data.of({ autocomplete: (context) => completeColumns(context, objects) });
    this.#view.dispatch({ effects: this.#language.reconfigure([sql, columns]) });
  }

  /** Remove the error mark and the list of completions. */
  clearMarks() {
    cm.closeCompletion(this.#view);
    this.#view.dispatch(cm.setDiagnostics(this.#view.state, []));
  }

  /** Underline the word at `position` of a `source`, counted in characters from 1, unless the text has changed. */
  markError({ sql, from, doc }, position, message) {
    if (doc !== this.#view.state.doc || !(position > 0)) return;
    const offset = Math.min([...sql].slice(0, position - 1).join("").length, sql.trimEnd().length - 1);
    const [word] = sql.slice(offset).match(/^("[^"]*"|[\p{L}\p{N}_$]+|[^])/u);
    const mark = { from: from + offset, to: from + offset + word.length, severity: "error", message };
    const scroll = { effects: cm.EditorView.scrollIntoView(mark.from) };
    this.#view.dispatch(cm.setDiagnostics(this.#view.state, [mark]), scroll);
  }

  destroy() {
    this.#view.destroy();
  }
}

/** Accept the selected completion, or else the first one. */
function acceptCompletion(view) {
  if (!cm.selectedCompletion(view.state)) cm.moveCompletionSelection(true)(view);
  return cm.acceptCompletion(view);
}

/** Replace a selection without the browser, which would add style attributes that the security policy forbids. */
function typeOverSelection({ inputType, data }, view) {
  if (inputType !== "insertText" || !data || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

/** Offer the columns of the tables that the text mentions. CodeMirror itself offers columns only after a dot. */
function completeColumns(context, objects) {
  const word = context.matchBefore(/[\w.]+/);
  if (!word || word.text.includes(".") || context.tokenBefore(["String", "LineComment", "BlockComment"])) return null;
  const words = new Set(context.state.doc.toString().toLowerCase().match(/\w+/g));
  const columns = objects.filter(({ name }) => words.has(name)).flatMap((object) => object.columns);
  const unquoted = columns.filter(([name]) => /^[a-z_][a-z0-9_]*$/.test(name));
  const options = unquoted.map(([label, detail]) => ({ label, detail, boost: 1 }));
  return { from: word.from, options, validFor: /^\w*$/ };
}
