// The Query page. The editor has one session, so settings and transactions last from one run to the next.

import { Badge, Dialog, Empty, Icon } from "../components.js";
import { time } from "../format.js";
import { usePolling, useSession, useStored } from "../hooks.js";
import { failure } from "../postgres.js";
import { Editor } from "../query/editor.js";
import { ObjectTree, loadObjects } from "../query/objects.js";
import { Results } from "../query/results.js";
import { TimeTravel, asOfClause } from "../query/time_travel.js";
import { inNewSession, isStrict } from "../server.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { showTable } from "./tables.js";

const ROWS_MAX = 100_000;
const RECENT_MAX = 50;
const SAVED_CHARACTERS_MAX = 20_000;
const MENTIONS_SECRET = /password|secret|token|webhook|crypt|pgp_|hmac|connection/i;
const KEEPS_OBJECTS = /^($|SELECT|INSERT|UPDATE|DELETE|EXPLAIN|SHOW|BEGIN)/;
const PREFIXES = { explain: "EXPLAIN (VERBOSE, FORMAT JSON) ", analyze: "EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) " };
const MODIFIER = navigator.platform.startsWith("Mac") ? "⌘" : "Ctrl";

/**
 * Send SQL, and return the Reply.
 *
 * With `begin`, the SQL runs in a transaction block that is rolled back. It must then be a single statement, like one
 * that is explained, because a second statement could commit or write.
 */
async function execute(connection, sql, { begin, isPlan }) {
  // A semicolon in a string also selects the simple protocol, whose only drawback is that it cannot stop at ROWS_MAX.
  if (!begin && !isPlan && /;\s*\S/.test(sql)) return connection.script(sql, ROWS_MAX);
  if (!begin) return connection.statement(sql, [], ROWS_MAX);
  if (connection.status !== "I") throw failure({ code: "25001", message: "end the open transaction first" });
  try {
    await connection.rows(begin);
    return await connection.statement(sql, [], ROWS_MAX);
  } finally {
    if (connection.status !== "I") await connection.script("ROLLBACK");
  }
}

export function QueryPage({ account, hidden }) {
  const session = useSession(account, { keepsSearchPath: true });
  const host = useRef();
  const editor = useRef();
  // State that must be current between renders. `connection` is that of the last run, unless it was closed by then.
  const current = useRef({ isRunning: false, runCount: 0, connection: null, lastQuery: null, next: null }).current;
  const [outcome, setOutcome] = useState(null);
  const [isRunning, setIsRunning] = useState(false);
  const [asOf, setAsOf] = useState(null);
  const [showsRecent, setShowsRecent] = useState(false);
  const [recent, setRecent] = useStored(localStorage, `recent ${account.role}`, []);
  const [status, setStatus] = useState("I");
  const inTransaction = status !== "I";
  const objects = usePolling(() => inNewSession(account, loadObjects), [account]);

  /** `mode` is "run", "explain", "analyze", or "repeat" for a query that must not write again. */
  async function run(mode, source = editor.current.source(), at = asOf) {
    if (current.isRunning || !source.sql.trim()) return;
    const prefix = PREFIXES[mode] ?? "";
    const isPlan = prefix !== "";
    const begin = at ? `BEGIN ${asOfClause(at)}` : { analyze: "BEGIN", repeat: "BEGIN READ ONLY" }[mode];
    setIsRunning((current.isRunning = true));
    editor.current.clearMarks();
    if (source.doc && mode !== "repeat") remember(source.sql);
    const startMs = performance.now();
    const reply = await session.use((connection) => {
      if (!current.connection?.isClosed) return execute(connection, prefix + source.sql, { begin, isPlan });
      const hint = "Its settings, temporary tables and uncommitted changes are gone. Run again to use a new session.";
      throw failure({ code: "08006", message: "nothing was run, because the session has ended", hint });
    }).catch((error) => ({ results: [], error, isOwn: true }));
    const caption = [at && asOfClause(at), mode === "analyze" && "rolled back", !source.doc && source.sql];
    const elapsedMs = performance.now() - startMs;
    setOutcome({ ...reply, isPlan, elapsedMs, caption: caption.filter(Boolean).join(" · ") });
    if (reply.error && !reply.isOwn) {
      editor.current.markError(source, reply.error.position - prefix.length, reply.error.message);
    }
    if (mode !== "repeat") current.lastQuery = !isPlan && isQuery(reply) ? source : null;
    current.connection = session.connection?.isClosed ? null : session.connection;
    setStatus(current.connection?.status ?? "I");
    current.runCount += 1;
    setIsRunning((current.isRunning = false));
    if (reply.results.some(({ tag }) => !KEEPS_OBJECTS.test(tag))) objects.reload();
    const { next } = current;
    current.next = null;
    next?.();
  }

  function remember(sql) {
    if (sql.length > SAVED_CHARACTERS_MAX || MENTIONS_SECRET.test(sql)) return;
    setRecent([{ sql, atMs: Date.now() }, ...recent.filter((each) => each.sql !== sql)].slice(0, RECENT_MAX));
  }

  function travel(at) {
    setAsOf(at);
    const repeat = () => current.lastQuery && run("repeat", current.lastQuery, at);
    if (current.isRunning) current.next = repeat;
    else repeat();
  }

  function cancel() {
    if (!isStrict(account)) return session.connection?.cancel();
    const hint = "The profile dsql-strict ignores cancel requests, so the console ended the session.";
    session.connection?.close(failure({ code: "57014", message: "the statement was canceled", hint }));
  }

  current.run = run;
  useLayoutEffect(() => {
    const keys = { "Mod-Enter": () => current.run("run"), "Mod-Shift-Enter": () => current.run("explain") };
    const saveDraft = (text) => (sessionStorage.draft = text.length > SAVED_CHARACTERS_MAX ? "" : text);
    editor.current = new Editor(host.current, sessionStorage.draft ?? "", keys, saveDraft);
    return () => editor.current.destroy();
  }, []);
  useEffect(() => objects.data && editor.current.complete(objects.data), [objects.data]);

  return html`
    <div class="query" hidden=${hidden}>
      <h1 class="unseen">Query</h1>
      <${ObjectTree} objects=${objects} onChoose=${showTable} onPreview=${(sql) => run("run", { sql })} />
      <div class="workspace">
        <div class="toolbar">
          <button class="primary" aria-disabled=${isRunning} title="${MODIFIER}+Enter" onClick=${() => run("run")}>
            <${Icon} name="run" />Run
          </button>
          <button aria-disabled=${isRunning} title="Show the plan without running it (${MODIFIER}+Shift+Enter)"
            onClick=${() => run("explain")}>Explain</button>
          <button aria-disabled=${isRunning} disabled=${inTransaction} title="Run and measure the plan, then roll back"
            onClick=${() => run("analyze")}>Analyze</button>
          <button onClick=${() => setShowsRecent(true)}>Recent</button>
          <button disabled=${!isRunning} onClick=${cancel}>Cancel</button>
          ${inTransaction && html`
            <${Badge} tone="warning">${status === "E" ? "Failed transaction" : "In transaction"}<//>
            ${status === "T" && html`<button onClick=${() => run("run", { sql: "COMMIT" })}>Commit</button>`}
            <button onClick=${() => run("run", { sql: "ROLLBACK" })}>Roll back</button>`}
          ${!isStrict(account) && !inTransaction && html`
            <${TimeTravel} account=${account} asOf=${asOf} onChange=${travel} />`}
        </div>
        <div class="editor" ref=${host}></div>
        <section class="results" aria-label="Result" aria-busy=${isRunning}>
          ${outcome ? html`<${Results} key=${current.runCount} outcome=${outcome} />` : html`
            <${Empty} title=${isRunning ? "Running…" : "Run a query"}>
              <p><kbd>${MODIFIER}</kbd> <kbd>Enter</kbd> runs the selection, or else the whole text.</p>
              <p><kbd>Ctrl</kbd> <kbd>Space</kbd> completes names.</p>
            <//>`}
        </section>
      </div>
      ${showsRecent && html`
        <${Recent} recent=${recent} onClear=${() => setRecent([])} onClose=${() => setShowsRecent(false)}
          onChoose=${(sql) => editor.current.replace(sql)} />`}
    </div>`;
}

const isQuery = ({ results, error }) => !error && results.length === 1 && /^($|SELECT)/.test(results[0].tag);

function Recent({ recent, onChoose, onClear, onClose }) {
  function choose(event, sql) {
    event.target.closest("dialog").close();
    onChoose(sql);
  }
  const items = recent.map(({ sql, atMs }) => html`
    <button type="button" class="plain" onClick=${(event) => choose(event, sql)}>
      <code>${sql.slice(0, 200)}</code><span class="muted">${time(atMs)}</span>
    </button>`);
  return html`
    <${Dialog} title="Recent statements" onClose=${onClose} tone="" action=${recent.length > 0 && "Clear the list"}
      onSubmit=${async () => onClear()}>
      ${recent.length ? html`<div class="recent">${items}</div>` : html`<${Empty} title="Nothing has run yet" />`}
      <p class="muted">This browser keeps the list. It omits statements that mention passwords or other secrets.</p>
    <//>`;
}
