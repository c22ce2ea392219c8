// The form that asks for credentials, and checks them with the server.

import { Failure, Field } from "./components.js";
import { useAction } from "./hooks.js";
import { callApi, inNewSession, isService, site } from "./server.js";
import { html, useState } from "./vendor/preact.js";

const usesIam = site.region !== "";

async function verify(account) {
  if (!isService) return inNewSession(account, () => null);
  // A key that may only connect is valid too.
  await callApi(account, "GET", "/overview").catch((error) => {
    if (error.code !== "AccessDeniedException") throw error;
  });
}

export function SignIn({ onSignIn }) {
  const [usesKey, setUsesKey] = useState(usesIam);
  const { run, isBusy, error } = useAction();
  function submit(event) {
    event.preventDefault();
    const account = { role: "admin", database: "postgres", ...Object.fromEntries(new FormData(event.target)) };
    const pasted = usesKey ? ["keyId", "secret"] : usesIam ? ["password"] : [];
    for (const name of pasted) account[name] = account[name].trim();
    run(() => verify(account).then(() => onSignIn(account)));
  }
  const secret = { type: "password", autocomplete: usesIam ? "off" : "current-password" };
  return html`
    <form class="card stack sign-in" onSubmit=${submit}>
      <h1>Sign in</h1>
      <p class="muted">
        ${isService ? "Use an access key of this service." : "The console can do only what your role can do."}
      </p>
      ${!isService && html`
        <${Field} label="Role" name="role" required defaultValue=${usesIam ? "admin" : "postgres"} />
        <${Field} label="Database" name="database" required defaultValue="postgres" />`}
      ${usesKey ? html`
        <${Field} key="id" label="Access key ID" name="keyId" required autocomplete="off" />
        <${Field} key="secret" label="Secret access key" name="secret" required ...${secret} />
        <p class="muted">
          Your file <code>dsql.env</code> has a key.
          ${isService && html` Or run <code>boreal fleet console</code> for a new link that signs you in.`}
        </p>` : html`
        <${Field} key="password" label=${usesIam ? "Token" : "Password or token"} name="password" ...${secret} />`}
      <${Failure} error=${error} />
      <button class="primary" disabled=${isBusy}>Sign in</button>
      ${usesIam && !isService && html`
        <button type="button" class="plain" onClick=${() => setUsesKey(!usesKey)}>
          ${usesKey ? "Paste a token instead" : "Use an access key instead"}
        </button>`}
    </form>`;
}
