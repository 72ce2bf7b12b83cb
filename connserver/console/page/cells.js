/* Shared observable state: the cluster's status, the route, display names, the open dialog and the notices. */

import { read, to } from "./address.js";
import { INITIAL_STATE } from "./live.js";

const NOTICE_MS = 10_000;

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
export const names = new Cell(new Map());
/** The ActionButton whose dialog is open. */
export const question = new Cell(null);
export const notices = new Cell([]);

export const dismiss = (notice) => notices.set(notices.value.filter((other) => other !== notice));

/** Shows a notice. One with a `link`, which is [text, URL] for a next step, stays until the operator closes it or
 * goes to another page. Any other gives way to the next notice, and disappears after a while unless it is an error. */
export const notify = (text, { tone = "good", link = null } = {}) => {
  const notice = { text, tone, link };
  notices.set([...notices.value.filter((other) => other.link), notice]);
  if (tone === "good" && !link) setTimeout(dismiss, NOTICE_MS, notice);
};

/** Keeps `address` in sync with the browser's URL. */
export const watchAddress = () => {
  const update = () => address.set(read(location.hash));
  addEventListener("hashchange", () => {
    // The delay keeps a notice readable if its action has led here, or if a click was a mistake.
    for (const notice of notices.value.filter((each) => each.link)) setTimeout(dismiss, NOTICE_MS, notice);
    update();
  });
  update();
};

/** Updates the current page's query without adding a history entry. */
export const setQuery = (changed) => {
  const { path, query } = address.value;
  history.replaceState(null, "", to(path, { ...query, ...changed }));
  address.set(read(location.hash));
};
