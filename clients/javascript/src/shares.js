// State sync.
import { Smoother } from "./smoothing.js";
import { Timeline } from "./timeline.js";
import { Unproxied, at, copy, empty, isMap, localTime, merge, places, same } from "./values.js";

const NONE = [];
const entryOf = (value, key) => key === undefined ? value : isMap(value) ? value[key] : undefined;

// A message replaces the items of a list, and never changes one. They are frozen, so that snapshots can share them.
function freeze(value) {
  if (typeof value === "object") for (const name in value) freeze(value[name]);
  return Object.freeze(value);
}
const withFrozenItems = value => Array.isArray(value) ? value.map(item => freeze(copy(item))) : value;
const snapshot = value => isMap(value) ? merge(empty(), value, snapshot) : Array.isArray(value) ? value.slice() : value;

/** Calls listeners with their changes. An exception in one is reported, and stops neither the others nor the client. */
export function notify(calls) {
  for (const [listeners, change] of calls) for (const listener of listeners) {
    try { listener(change); } catch (error) { queueMicrotask(() => { throw error; }); }
  }
}

/** State sync: the client's copy of the shared state of a room, the user or the game. */
export class Shares extends Unproxied {
  #shared = empty(); #listeners = new Map(); #smoothers = new Map();
  timeline = new Timeline();

  get shared() { return this.#shared; }

  /** Calls `tell` for each entry of a field, immediately and on every change. Returns a function that unsubscribes. */
  on(field, tell) {
    const { shared } = this, listeners = this.#listeners, others = () => listeners.get(field)?.filter(other => other !== tell) ?? [];
    listeners.set(field, [...others(), tell]);  // a new list, because `notify` may be waiting with the old one
    if (field in shared)
      for (const place of places({ [field]: shared[field] })) tell({ field, key: place[1], value: snapshot(at(shared, place)) });
    return () => { listeners.set(field, others()); };
  }

  /** The entries of a field, interpolated for the current frame. */
  smooth(field, options) {
    const entries = this.shared[field], now = localTime(), renderTime = this.timeline.read(now);
    const isNew = !this.#smoothers.has(field);
    if (isNew) this.#smoothers.set(field, new Smoother(field));
    const smoother = this.#smoothers.get(field);
    if (options) smoother.configure(options);
    if (isNew) smoother.begin({ now, renderTime });
    if (isNew && isMap(entries)) for (const key in entries) smoother.change(key, copy(entries[key]));
    return smoother.draw(renderTime, now);
  }

  /**
   * Applies a `room.shared` or `session.shared` message, notifies listeners of what changed, and returns its timing.
   */
  change({ all, gone = NONE, set, splice = NONE, t: time }, isVolatile) {
    const shared = this.#shared, replacesFields = gone.some(path => path.length === 1);
    const update = this.timeline.receive(time, localTime(), all, isVolatile, replacesFields);
    if (all) gone = places(shared);  // top-level maps keep their identity
    const before = new Map();  // field → key → the old value, for the fields that anything observes
    for (const field in set) this.#remember(before, field, set[field]);
    for (const [field, key] of gone) this.#remember(before, field, shared[field], key);
    for (const [[field, key]] of splice) this.#remember(before, field, shared[field], key);
    for (const path of gone) delete (at(shared, path.slice(0, -1)) ?? {})[path.at(-1)];
    if (set) merge(shared, set, withFrozenItems);
    // A whole state removes the fields that it lacks, unless it is empty because the plugin is detached.
    if (all && Object.keys(set ?? NONE).length) for (const field in shared) if (!Object.hasOwn(set, field)) delete shared[field];
    for (const [path, from, dropped, added] of splice) at(shared, path)?.splice?.(from, dropped, ...withFrozenItems(added));
    for (const smoother of this.#smoothers.values()) smoother.begin(update);
    const calls = [];
    for (const [field, entries] of before) {
      const listeners = this.#listeners.get(field), smoother = this.#smoothers.get(field);
      for (const [key, old] of entries) {
        const value = entryOf(shared[field], key);
        if (same(value, old)) continue;
        if (key !== undefined) smoother?.change(key, copy(value));
        if (listeners?.length) calls.push([listeners, { field, key, value: snapshot(value), old, time }]);
      }
    }
    if (calls.length) queueMicrotask(() => notify(calls));
    return update;
  }

  /** Copies what a message is about to change in a field: the entry `key`, or else the entries that `value` has. */
  #remember(before, field, value, key) {
    if (!this.#listeners.get(field)?.length && !this.#smoothers.has(field)) return;
    if (!before.has(field)) before.set(field, new Map());
    const entries = before.get(field), current = this.#shared[field];
    for (const name of key === undefined && isMap(value) ? Object.keys(value) : [key])
      if (!entries.has(name)) entries.set(name, snapshot(entryOf(current, name)));
  }
}
