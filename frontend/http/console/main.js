// The frame of the console: navigation, theme and the account that has signed in.
//
// The URL names only the page. Any site can link to the console, so nothing in a link may run SQL or fill in a form.

import { Empty, Failure, Icon, IconButton } from "./components.js";
import { usePolling, useStored } from "./hooks.js";
import { ActivityPage } from "./pages/activity.js";
import { BillPage } from "./pages/bill.js";
import { ClusterPage } from "./pages/cluster.js";
import { ClustersPage } from "./pages/clusters.js";
import { HistoryPage } from "./pages/history.js";
import { QueryPage } from "./pages/query.js";
import { TablesPage } from "./pages/tables.js";
import { UsagePage } from "./pages/usage.js";
import { inNewSession, isService, site } from "./server.js";
import { SignIn } from "./sign_in.js";
import { DATABASES } from "./statements.js";
import { html, render, useEffect, useErrorBoundary, useLayoutEffect, useState } from "./vendor/preact.js";

const HOME = site.is_fleet ? "Fleet" : "Clusters";
const PAGES = site.is_witness ? { Cluster: ClusterPage } : {
  ...(isService && { [HOME]: ClustersPage }),
  Query: QueryPage, Tables: TablesPage, Cluster: ClusterPage,
  Activity: ActivityPage, History: HistoryPage, Usage: UsagePage,
  ...(isService && { Bill: BillPage }),
};
const TRUSTED_ACCOUNT = site.trusts ? { role: "postgres", database: "postgres", password: "" } : null;

const pageInUrl = () => Object.keys(PAGES).find((name) => location.hash === `#${name.toLowerCase()}`);

function Console() {
  const [account, setAccount] = useStored(sessionStorage, "account", TRUSTED_ACCOUNT);
  const [theme, setTheme] = useStored(localStorage, "theme", null);
  const [named, setNamed] = useState(pageInUrl);
  const page = named ?? Object.keys(PAGES)[0];
  const isDark = theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  useEffect(() => addEventListener("hashchange", () => setNamed(pageInUrl())), []);
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = isDark ? "dark" : "light";
    document.title = `${page} – Boreal`;
  }, [isDark, page]);

  function signOut() {
    sessionStorage.clear();
    localStorage.removeItem(`recent ${account.role}`);
    setAccount(null);
  }
  const links = Object.keys(PAGES).map((name) => html`
    <a href="#${name.toLowerCase()}" aria-current=${name === page && "page"}>
      <${Icon} name=${name.toLowerCase()} />${name}
    </a>`);
  return html`
    <header class="bar">
      <span class="brand"><img src="/console/icon.svg" alt="" />Boreal</span>
      <nav aria-label="Pages">${links}</nav>
      <div class="tools">
        ${account && !site.is_witness && html`<${Identity} account=${account} onChange=${setAccount} />`}
        <${IconButton} icon="theme" label="Use the ${isDark ? "light" : "dark"} theme"
          onClick=${() => setTheme(isDark ? "light" : "dark")} />
        ${account && html`<${IconButton} icon="leave" label="Sign out" onClick=${signOut} />`}
      </div>
    </header>
    <main tabindex="0">
      <${Content} key=${JSON.stringify(account)} page=${page} account=${account} onAccount=${setAccount} />
    </main>`;
}

function Identity({ account, onChange }) {
  const load = async () => (isService ? [] : inNewSession(account, (connection) => connection.rows(DATABASES)));
  const { data = [] } = usePolling(load, [account]); // the page reports the same errors
  if (isService) {
    const { cluster } = account;
    const move = ({ target }) =>
      onChange({ ...account, cluster: { ...cluster, ...cluster.regions[target.selectedIndex] } });
    return cluster && html`
      <span class="identity">${account.role} on <b>${cluster.name}</b></span>
      ${cluster.regions?.length > 1 && html`
        <select aria-label="Region" value=${cluster.region} onChange=${move}>
          ${cluster.regions.map(({ region }) => html`<option key=${region} value=${region}>${region}</option>`)}
        </select>`}`;
  }
  const names = [...new Set([account.database, ...data.map(({ name }) => name)])].sort();
  return html`
    <span class="identity">${account.role} on</span>
    <select aria-label="Database" value=${account.database}
      onChange=${(event) => onChange({ ...account, database: event.target.value })}>
      ${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
    </select>`;
}

function Content({ page, account, onAccount }) {
  const [bug] = useErrorBoundary((error) => console.error(error));
  const [hasQueried, setHasQueried] = useState(false);
  const Shown = PAGES[page];
  if (bug) return html`<div class="page"><${Failure} error=${bug} /><p>Reload the page to continue.</p></div>`;
  // The Cluster page needs no session, so it also works on a node that cannot run SQL.
  if (!account && (isService || page !== "Cluster")) return html`<${SignIn} onSignIn=${onAccount} />`;
  if (isService && !account.cluster && page !== HOME && page !== "Bill") {
    return html`<${Empty} title="No cluster is open"><a href="#${HOME.toLowerCase()}">Choose a cluster</a><//>`;
  }
  // The Query page stays in the document, which keeps its results and its transaction.
  if (page === "Query" && !hasQueried) setHasQueried(true);
  return html`
    ${hasQueried && html`<${QueryPage} account=${account} hidden=${page !== "Query"} />`}
    ${page !== "Query" && html`<${Shown} account=${account} onAccount=${onAccount} />`}`;
}

render(html`<${Console} />`, document.body);
