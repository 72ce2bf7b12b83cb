/* What several parts of the page share: the state of the cluster, the address, the open question, the last notice. */

import { read, to } from "./address.js";
import { INITIAL_STATE } from "./live.js";

/** A value that views can follow. */
export class Cell {
  #subscribers = new Set();

  constructor(value) { this.value = value; }

  set(value) {
    this.value = value;
    for (const notify of [...this.#subscribers]) notify();
  }

  /** Calls `tell` after each change, until the returned function is called. */
  subscribe(notify) {
    this.#subscribers.add(notify);
    return () => this.#subscribers.delete(notify);
  }
}

export const live = new Cell(INITIAL_STATE);
export const address = new Cell({ path: [], query: {} });
export const question = new Cell(null);
export const notice = new Cell(null);

/** Tells the operator something. `link`: [text, address] of what can be done next. */
export const notify = (text, { tone = "good", link = null } = {}) => notice.set({ text, tone, link });

/** Follows the address in the browser. */
export const watchAddress = () => {
  const update = () => address.set(read(location.hash));
  addEventListener("hashchange", update);
  update();
};

/** Changes the query of the present page, without a step in the browser's history. */
export const setQuery = (changed) => {
  const { path, query } = address.value;
  history.replaceState(null, "", to(path, { ...query, ...changed }));
  address.set(read(location.hash));
};
