// State that several pages need: a session, data that is refreshed, and values that the browser keeps.

import { Session } from "./server.js";
import { useEffect, useMemo, useRef, useState } from "./vendor/preact.js";

/** Return a Session that is closed when the component is removed. */
export function useSession(account, options) {
  const session = useMemo(() => new Session(account, options), [account]);
  useEffect(() => () => session.close(), [session]);
  return session;
}

/**
 * Load data, and again `intervalMs` after each attempt while the browser tab is visible.
 *
 * `load` receives the previous data, which is undefined at first and after `dependencies` have changed. Return
 * {data, error, reload}; an error leaves the previous data in place. `intervalMs` is a number or a function of the
 * data, and null stops the polling. A refused login also stops it, so that the role is not throttled.
 */
export function usePolling(load, dependencies, intervalMs = null) {
  const state = useMemo(() => ({ data: undefined, error: null }), dependencies);
  const [, redraw] = useState();
  const [round, setRound] = useState(0);
  useEffect(() => {
    let timer;
    let isCurrent = true;
    async function poll() {
      const outcome = await load(state.data).then((data) => ({ data, error: null }), (error) => ({ error }));
      if (!isCurrent) return;
      redraw({ ...Object.assign(state, outcome) });
      if (!isRefusal(state.error)) schedule();
    }
    function schedule() {
      const delayMs = typeof intervalMs === "function" ? intervalMs(state.data) : intervalMs;
      if (delayMs !== null) timer = setTimeout(() => (document.hidden ? schedule() : poll()), delayMs);
    }
    poll();
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [state, round]);
  return { ...state, reload: () => setRound((round) => round + 1) };
}

const isRefusal = (error) =>
  /^(28|AccessDenied|UnrecognizedClient)/.test(error?.code) || /access denied/.test(error?.message);

/** Return {run, isBusy, error} for an action of the user. `run(work)` calls `work` unless it is already running. */
export function useAction() {
  const [state, setState] = useState({ isBusy: false, error: null });
  const isRunning = useRef(false);
  async function run(work) {
    if (isRunning.current) return;
    isRunning.current = true;
    setState({ isBusy: true, error: null });
    const error = await work().then(() => null, (error) => error);
    isRunning.current = false;
    setState({ isBusy: false, error });
  }
  return { ...state, run };
}

/** Return [value, setValue] like `useState`, and keep the value in `storage` (localStorage or sessionStorage). */
export function useStored(storage, key, initial) {
  const [value, setValue] = useState(() => (key in storage ? JSON.parse(storage[key]) : initial));
  function store(next) {
    setValue(next);
    storage[key] = JSON.stringify(next);
  }
  return [value, store];
}
