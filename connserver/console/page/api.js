/* Calls of the console's server, and who the operator is. */

import { parse, stringify } from "./exact.js";

const UNREACHABLE = "The console is not responding. Run `cs-cluster console` again and open the URL it prints.";

/** Why a call was not carried out. `message` says what to do; `code`: see connserver/console. */
export class Failure extends Error {
  constructor(text, code) {
    super(text);
    this.code = code;
  }
}

/* The pass of the operator, in the storage of this page: pages at other ports cannot read that. A browser that blocks it
   forgets the pass when the page is loaded again. */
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
    throw new Failure(UNREACHABLE, "gone");  // another program answers
  }
};

/** Carries out an operation and returns its result. Throws a Failure, or AbortError after `signal`. */
export const call = async (name, args = {}, signal = undefined) => {
  let response, text;
  try {
    const headers = { "Content-Type": "application/json", Authorization: `Bearer ${pass}` };
    response = await fetch(`api/${name}`, { method: "POST", headers, body: stringify(args), signal });
    text = await response.text();
  } catch (error) {
    throw signal?.aborted ? error : new Failure(UNREACHABLE, "gone");
  }
  const reply = parseResponse(text);
  if (response.ok) return reply.result;
  if (response.status === 401) session.onExpired();
  throw new Failure(reply.error ?? `The console returned HTTP status ${response.status}.`, reply.code ?? "failed");
};

/** The operator at this page. `operations`: name → what it needs, only those that the role may use. */
export const session = { operator: "", role: "", cluster: "", operations: new Map(), onExpired: () => {} };

export const may = (name) => session.operations.has(name);

/** Logs in with the token in the address, which then leaves the address; without one, the pass from before counts. */
export const logIn = async () => {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  let loginFailure;
  if (token) {
    history.replaceState(null, "", location.pathname);
    await call("login", { token }).then((reply) => savePass(reply.pass), (failure) => { loginFailure = failure; });
  }
  try {
    const { operations, ...identity } = await call("operations");
    Object.assign(session, identity, { operations: new Map(operations.map((operation) => [operation.name, operation])) });
  } catch (failure) {
    throw loginFailure ?? failure;  // a link that was opened twice is no problem while the pass is valid
  }
};
