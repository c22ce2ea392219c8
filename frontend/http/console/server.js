// Everything that the console asks of its server, with the credentials of the person who has signed in.
//
// An `account` is {role, database} with either {password} or an access key {keyId, secret}. Under `boreal serve` it
// also has the chosen `cluster`: {name, profile, regions}, with the {identifier, region} of one of those regions.

import { Connection, failure } from "./postgres.js";
import { createToken, signedFetch } from "./sigv4.js";

const FETCH_MS_MAX = 5000;
const OVERVIEW_MS_MAX = 15_000;
const CHANGE_MS_MAX = 60_000;

/** The server's description of itself: `Site` in frontend/http/web_console.py. */
export const site = await (await fetch("/console/site.json")).json();
export const isService = site.zone !== "";
export const isStrict = (account) => (account.cluster?.profile ?? site.profile) === "dsql-strict";

async function passwordOf(account) {
  // The password is sent without waiting for the server, whose refusal would come too late.
  if (!isSecureContext) throw failure({ code: "28000", message: "signing in from another machine requires https://" });
  if (!account.keyId) return account.password;
  const { identifier, region = site.region } = account.cluster ?? {};
  const endpoint = isService ? `${identifier}.${site.zone.replace(`.${site.region}.`, `.${region}.`)}` : site.endpoint;
  return createToken(account, region, endpoint, account.role);
}

/**
 * A session that logs in when it is first needed, and again after its connection was lost.
 *
 * Its search path has only pg_catalog, so that objects of other roles cannot take the place of built-in ones in the
 * console's statements (CVE-2018-1058). A session for the user's own SQL passes `keepsSearchPath`.
 */
export class Session {
  /** The latest Connection, or null. */
  connection = null;
  #account;
  #settings;
  #isClosed = false;
  #queue = Promise.resolve();

  constructor(account, { keepsSearchPath = false } = {}) {
    this.#account = account;
    this.#settings = keepsSearchPath ? {} : { search_path: "pg_catalog" };

    // A token implies REPEATABLE READ, whose writes would pass the application's row locks and make its COMMIT fail.
    if (account.cluster?.profile === "postgres") this.#settings.default_transaction_isolation = "read committed";
  }

  /** Call `work` with a Connection after all earlier work has ended, and return its result. */
  use(work) {
    const result = this.#queue.then(() => this.#connect()).then(work);
    this.#queue = Promise.allSettled([result]);
    return result;
  }

  /** Run one statement, and return its rows as objects. */
  rows(sql, values) {
    return this.use((connection) => connection.rows(sql, values));
  }

  close() {
    this.#isClosed = true;
    this.connection?.close();
  }

  async #connect() {
    if (this.connection && !this.connection.isClosed) return this.connection;
    const { role, database, cluster } = this.#account;
    const password = await passwordOf(this.#account);
    if (this.#isClosed) throw failure({ code: "08003", message: "the session is closed" });
    const url = location.origin.replace(/^http/, "ws") + (isService ? `/console/sql/${cluster.identifier}` : "/v2");
    const parameters = { user: role, database, application_name: "boreal console", client_encoding: "UTF8" };
    this.connection = new Connection(url, { ...parameters, ...this.#settings }, password);
    await this.connection.ready;
    return this.connection;
  }
}

/** Call `work` with a new Connection, and close it afterward. */
export async function inNewSession(account, work, options) {
  const session = new Session(account, options);
  try {
    return await session.use(work);
  } finally {
    session.close();
  }
}

/** Return the text at a path of the node's HTTP port. `account` may be null. */
export async function fetchText(account, path) {
  const headers = {};
  if (account) {
    const login = new TextEncoder().encode(`${account.role}:${await passwordOf(account)}`);
    headers.authorization = `Basic ${btoa(String.fromCharCode(...login))}`;
  }
  // Omitting the browser's own credentials keeps it from opening its password dialog after a 401.
  const options = { headers, credentials: "omit", cache: "no-store", signal: AbortSignal.timeout(FETCH_MS_MAX) };
  const response = await fetch(path, options).catch(unreachable);
  if (!response.ok) throw failure((await response.json()).error);
  return response.text();
}

/** Call the `dsql` API with the account's access key, and return the response. Errors have AWS's name as `code`. */
export async function callApi(account, method, path, members = {}, region = site.region) {
  const [query, body] = method === "POST" ? [{}, JSON.stringify(members)] : [members, ""];
  const signal = AbortSignal.timeout(path.startsWith("/overview") ? OVERVIEW_MS_MAX : CHANGE_MS_MAX);
  const response = await signedFetch(account, region, method, path, query, body, signal).catch(unreachable);
  const content = await response.json();
  if (!response.ok) throw failure({ code: response.headers.get("x-amzn-ErrorType"), message: content.message });
  return content;
}

function unreachable(error) {
  if (!["TypeError", "TimeoutError"].includes(error.name)) throw error;
  throw failure({ code: "08001", message: "the server does not respond", hint: "Check that it is running." });
}
