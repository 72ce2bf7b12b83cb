/* The client of the console's HTTP API, and the operator's session. */

import { parse, stringify } from "./exact.js";

const UNREACHABLE = "The console is not responding. The game may still be running. Unless `apply` or an upgrade is restarting the console, "
  + "run `cs-cluster console` again and open the URL it prints.";

/** A failed call. `message` says what to do; the values of `code` are in connserver/console/server.py. */
export class Failure extends Error {
  constructor(text, code, consents = []) {
    super(text);
    this.code = code;
    this.consents = consents;  // the arguments with which the operator can allow a refused change
  }
}

/* The operator's pass is kept in localStorage, which pages on other ports cannot read. If the browser blocks
 * localStorage, the pass is lost on reload. */
const storage = (use) => {
  try {
    return use(localStorage);
  } catch {
    return null;
  }
};
let pass = storage((store) => store.getItem("pass")) ?? "";

const savePass = (newPass) => {
  pass = newPass;
  storage((store) => store.setItem("pass", newPass));
};

const parseResponse = (text) => {
  try {
    return parse(text);
  } catch {
    throw new Failure(UNREACHABLE, "gone");  // another program is listening on the port
  }
};

/** Runs an operation and returns its result. Throws a Failure, also when `signal` aborts it. */
export const call = async (name, args = {}, signal = undefined) => {
  let response, text;
  try {
    const headers = { "Content-Type": "application/json", Authorization: `Bearer ${pass}` };
    response = await fetch(`api/${name}`, { method: "POST", headers, body: stringify(args), signal });
    text = await response.text();
  } catch {
    throw new Failure(UNREACHABLE, "gone");
  }
  const reply = parseResponse(text);
  if (response.ok) return reply.result;
  if (response.status === 401) session.onExpired();
  throw new Failure(reply.error ?? `The console returned HTTP status ${response.status}.`, reply.code ?? "failed", reply.consents);
};

/** The logged-in operator. `operations` describes the operations that the role may use, by name. */
export const session = { operator: "", role: "", cluster: "", operations: new Map(), onExpired: () => {} };

export const may = (name) => session.operations.has(name);

export const tokenInUrl = () => new URLSearchParams(location.hash.slice(1)).get("token");

/** Logs in with the token in the URL, and removes it from the URL. Without a token, uses the stored pass. */
export const logIn = async () => {
  const token = tokenInUrl();
  let loginFailure;
  if (token) {
    history.replaceState(null, "", location.pathname);
    await call("login", { token }).then((reply) => savePass(reply.pass), (failure) => { loginFailure = failure; });
  }
  try {
    const { operations, ...identity } = await call("operations");
    Object.assign(session, identity, { operations: new Map(operations.map((operation) => [operation.name, operation])) });
  } catch (failure) {
    throw loginFailure ?? failure;  // a reused login URL is only an error if the stored pass is invalid too
  }
};
