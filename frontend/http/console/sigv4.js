// AWS Signature Version 4 for the service `dsql`: the counterpart of frontend/wire/auth/sigv4.py.
// A `key` is {keyId, secret}. The secret never leaves the browser.

const ALGORITHM = "AWS4-HMAC-SHA256";
const TOKEN_SECONDS = 900;

const utf8 = (text) => new TextEncoder().encode(text);
const hex = (buffer) => Array.from(new Uint8Array(buffer), (byte) => byte.toString(16).padStart(2, "0")).join("");
const sha256 = async (text) => hex(await crypto.subtle.digest("SHA-256", utf8(text)));
const currentDate = () => new Date().toISOString().replace(/[-:]|\.\d+/g, "");
const scopeOf = (date, region) => `${date.slice(0, 8)}/${region}/dsql/aws4_request`;

function encodeQuery(query) {
  const escape = (text) => encodeURIComponent(text).replace(/[!'()*]/g, (mark) => `%${hex(utf8(mark)).toUpperCase()}`);
  return Object.keys(query).sort().map((name) => `${name}=${escape(query[name])}`).join("&");
}

async function signature(key, date, region, { method, path, query, headers, body }) {
  const lines = Object.entries(headers).map(([name, value]) => `${name}:${value}\n`).join("");
  const request = [method, path, encodeQuery(query), lines, Object.keys(headers).join(";"), await sha256(body)];
  const scope = scopeOf(date, region);
  let derived = utf8(`AWS4${key.secret}`);
  for (const part of [...scope.split("/"), [ALGORITHM, date, scope, await sha256(request.join("\n"))].join("\n")]) {
    const imported = await crypto.subtle.importKey("raw", derived, { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
    derived = await crypto.subtle.sign("HMAC", imported, utf8(part));
  }
  return hex(derived);
}

/** Return the password for a role of the cluster whose endpoint is `host`. */
export async function createToken(key, region, host, role) {
  const date = currentDate();
  const query = {
    Action: role === "admin" ? "DbConnectAdmin" : "DbConnect",
    "X-Amz-Algorithm": ALGORITHM,
    "X-Amz-Credential": `${key.keyId}/${scopeOf(date, region)}`,
    "X-Amz-Date": date,
    "X-Amz-Expires": TOKEN_SECONDS,
    "X-Amz-SignedHeaders": "host",
  };
  const signed = await signature(key, date, region, { method: "GET", path: "/", query, headers: { host }, body: "" });
  return `${host}/?${encodeQuery(query)}&X-Amz-Signature=${signed}`;
}

/** Send a signed request to this page's server, and return the Response. `path` must need no percent-encoding. */
export async function signedFetch(key, region, method, path, query, body, signal) {
  const date = currentDate();
  const headers = { host: location.host, "x-amz-date": date };
  const signed = await signature(key, date, region, { method, path, query, headers, body });
  const credential = `Credential=${key.keyId}/${scopeOf(date, region)}`;
  const authorization = `${ALGORITHM} ${credential}, SignedHeaders=host;x-amz-date, Signature=${signed}`;
  const options = { method, body: body || null, headers: { authorization, "x-amz-date": date }, cache: "no-store" };
  return fetch(`${path}?${encodeQuery(query)}`, { ...options, signal });
}
