// React hooks: useRoom, useShared and usePrediction. The types are in react.d.ts, the guide is docs/clients.md.
import { useEffect, useMemo, useRef, useState, useSyncExternalStore } from "react";

/**
 * A membership shared by all components that use the same room. It ends shortly after the last one unmounts, so that
 * neither StrictMode nor swapping components leaves the room.
 */
class Membership {
  #subscribers = new Set(); #joined; #room; #forget;

  constructor(joined, forget) {
    this.#joined = joined;
    this.#forget = forget;
    this.#read().finally(forget).catch(error => this.#notify({ error }));
  }

  async #read() {
    this.#room = await this.#joined;
    this.#notify({ room: this.#room });
    for await (const event of this.#room.events()) this.#notify({ event });
  }

  #notify(update) { for (const subscriber of this.#subscribers) subscriber(update); }

  /** Calls `subscriber` with { room }, each { event }, and any { error }. Returns a function that unsubscribes. */
  enter(subscriber) {
    this.#subscribers.add(subscriber);
    if (this.#room) subscriber({ room: this.#room });
    return () => {
      this.#subscribers.delete(subscriber);
      setTimeout(() => {
        if (this.#subscribers.size) return;
        this.#forget();
        this.#joined.then(room => room.leave()).catch(() => {});  // it has ended already
      });
    };
  }
}

const memberships = new WeakMap();  // client → Map: name and fields of the join → Membership

function membership(client, name, { history, ...fields }) {
  if (!memberships.has(client)) memberships.set(client, new Map());
  const all = memberships.get(client), key = JSON.stringify([name, fields]);
  if (!all.has(key)) {
    const created = new Membership(client.join(name, { history, ...fields }),
      () => all.get(key) === created && all.delete(key));
    all.set(key, created);
  }
  return all.get(key);
}

export function useRoom(client, name, options = {}, onEvent) {
  const [result, setResult] = useState({}), latest = useRef(), key = JSON.stringify([name, options]);
  useEffect(() => { latest.current = onEvent; });
  useEffect(() => {
    if (!client) return undefined;
    const leave = membership(client, name, options).enter(({ event, ...result }) => {
      if (event) latest.current?.(event);
      else setResult({ client, key, ...result });
    });
    return () => {
      leave();
      setResult({});  // a later identical join may resolve to another room
    };
  }, [client, key]);
  if (result.client !== client || result.key !== key) return undefined;  // the result of the previous join
  if (result.error) throw result.error;
  return result.room;
}

/** Copies a value, reusing the parts of the previous copy `before` that have not changed. */
function copy(before, value) {
  if (!value || typeof value !== "object") return value;
  const isList = Array.isArray(value), copied = isList ? [] : Object.create(null), names = Object.keys(value);
  const old = before && typeof before === "object" && Array.isArray(before) === isList ? before : copied;
  for (const name of names) copied[name] = copy(old[name], value[name]);
  const isSame = Object.keys(old).length === names.length
    && names.every(name => name in old && old[name] === copied[name]);
  return isSame ? old : copied;
}

export function useShared(place, field) {
  const store = useMemo(() => {
    let value, isWaiting = false;
    const read = () => { value = copy(value, place?.shared[field]); };
    read();
    return {
      get: () => value,
      listen(render) {
        const refresh = () => {  // called for each entry of a map
          if (!isWaiting) queueMicrotask(() => {
            isWaiting = false;
            read();
            render();
          });
          isWaiting = true;
        };
        refresh();
        return place?.on(field, refresh) ?? (() => {});
      },
    };
  }, [place, field]);
  return useSyncExternalStore(store.listen, store.get, store.get);
}

export function usePrediction(room, field, options) {
  const [current, setCurrent] = useState({}), latest = useRef(options), key = JSON.stringify([field, options, !options.read]);
  useEffect(() => { latest.current = options; });
  useEffect(() => {
    if (!room) return undefined;
    const prediction = room.predict(field, {
      ...options,  // its functions are new on every render, which must not restart the prediction
      step: (entry, args) => latest.current.step(entry, args),
      read: options.read && (() => latest.current.read?.()),
    });
    setCurrent({ room, key, prediction });
    return () => prediction.stop();
  }, [room, key]);
  return current.room === room && current.key === key ? current.prediction : undefined;
}
