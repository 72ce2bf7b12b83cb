/* Shared observable state: the cluster's status, the route, the open dialog and the latest notice. */

import { read, to } from "./address.js";
import { INITIAL_STATE } from "./live.js";

/** A value that views can subscribe to. */
export class Cell {
  #subscribers = new Set();

  constructor(value) { this.value = value; }

  set(value) {
    this.value = value;
    for (const notify of [...this.#subscribers]) notify();
  }

  /** Calls `notify` after each change. Returns a function that unsubscribes. */
  subscribe(notify) {
    this.#subscribers.add(notify);
    return () => this.#subscribers.delete(notify);
  }
}

export const live = new Cell(INITIAL_STATE);
export const address = new Cell({ path: [], query: {} });
export const question = new Cell(null);
export const notice = new Cell(null);

/** Shows a notice. `link` is an optional [text, URL] for a next step. */
export const notify = (text, { tone = "good", link = null } = {}) => notice.set({ text, tone, link });

/** Keeps `address` in sync with the browser's URL. */
export const watchAddress = () => {
  const update = () => address.set(read(location.hash));
  addEventListener("hashchange", update);
  update();
};

/** Updates the current page's query without adding a history entry. */
export const setQuery = (changed) => {
  const { path, query } = address.value;
  history.replaceState(null, "", to(path, { ...query, ...changed }));
  address.set(read(location.hash));
};
