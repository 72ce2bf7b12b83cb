/* Calls of the console's server, and who the operator is. */

import { parse, stringify } from "./exact.js";

const GONE = "The console is not responding. Run `cs-cluster console` again and open the URL it prints.";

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
let pass = storage((kept) => kept.getItem("pass")) ?? "";

const keep = (made) => {
  pass = made;
  storage((kept) => kept.setItem("pass", made));
};

const read = (text) => {
  try {
    return parse(text);
  } catch {
    throw new Failure(GONE, "gone");  // another program answers
  }
};

/** Carries out an operation and returns its result. Throws a Failure, or AbortError after `signal`. */
export const call = async (name, given = {}, signal = undefined) => {
  let response, text;
  try {
    const headers = { "Content-Type": "application/json", Authorization: `Bearer ${pass}` };
    response = await fetch(`api/${name}`, { method: "POST", headers, body: stringify(given), signal });
    text = await response.text();
  } catch (error) {
    throw signal?.aborted ? error : new Failure(GONE, "gone");
  }
  const answer = read(text);
  if (response.ok) return answer.result;
  if (response.status === 401) session.whenOver();
  throw new Failure(answer.error ?? `The console returned HTTP status ${response.status}.`, answer.code ?? "failed");
};

/** The operator at this page. `operations`: name → what it needs, only those that the role may use. */
export const session = { operator: "", role: "", cluster: "", operations: new Map(), whenOver: () => {} };

export const may = (name) => session.operations.has(name);

/** Logs in with the token in the address, which then leaves the address; without one, the pass from before counts. */
export const enter = async () => {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  let refused;
  if (token) {
    history.replaceState(null, "", location.pathname);
    await call("login", { token }).then((answer) => keep(answer.pass), (failure) => { refused = failure; });
  }
  try {
    const { operations, ...who } = await call("operations");
    Object.assign(session, who, { operations: new Map(operations.map((one) => [one.name, one])) });
  } catch (failure) {
    throw refused ?? failure;  // a link that was opened twice is no problem while the pass is valid
  }
};
