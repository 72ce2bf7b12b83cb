/* What several parts of the page share: the state of the cluster, the address, the open question, the last notice. */

import { read, to } from "./address.js";
import { START } from "./live.js";

/** A value that views can follow. */
export class Cell {
  #followers = new Set();

  constructor(value) { this.value = value; }

  set(value) {
    this.value = value;
    for (const tell of [...this.#followers]) tell();
  }

  /** Calls `tell` after each change, until the returned function is called. */
  follow(tell) {
    this.#followers.add(tell);
    return () => this.#followers.delete(tell);
  }
}

export const live = new Cell(START);
export const address = new Cell({ path: [], query: {} });
export const question = new Cell(null);
export const notice = new Cell(null);

/** Tells the operator something. `link`: [text, address] of what can be done next. */
export const tell = (text, { tone = "good", link = null } = {}) => notice.set({ text, tone, link });

/** Follows the address in the browser. */
export const followAddress = () => {
  const look = () => address.set(read(location.hash));
  addEventListener("hashchange", look);
  look();
};

/** Changes the query of the present page, without a step in the browser's history. */
export const setQuery = (changed) => {
  const { path, query } = address.value;
  history.replaceState(null, "", to(path, { ...query, ...changed }));
  address.set(read(location.hash));
};
