// Helpers for the JSON values of shared state.

export const { abs, max, min } = Math;

export const isMap = value => value && typeof value === "object" && !Array.isArray(value);
export const empty = () => Object.create(null);  // no prototype, so keys such as "constructor" are safe
export const at = (state, path) => path.reduce((value, name) => isMap(value) ? value[name] : undefined, state);

export const copy = value => isMap(value) ? merge(empty(), value) : Array.isArray(value) ? value.map(copy) : value;
export const same = (value, other) => value === other || (Array.isArray(value)
  ? Array.isArray(other) && value.length === other.length && value.every((item, index) => same(item, other[index]))
  : !!isMap(value) && !!isMap(other)
  && Object.keys(value).length === Object.keys(other).length
  && Object.keys(value).every(name => same(value[name], other[name])));

/** Deep-merges changed values into a map, in place. `copyOther` copies those that are not maps. */
export function merge(into, changed, copyOther = copy) {
  for (const name of Object.keys(changed)) {
    const value = changed[name];
    into[name] = isMap(value) ? merge(isMap(into[name]) ? into[name] : empty(), value, copyOther) : copyOther(value);
  }
  return into;
}

/** Every map entry of a state as [field, key], and every other field as [field]. */
export const places = state => Object.entries(state).flatMap(([field, value]) =>
  isMap(value) ? Object.keys(value).map(key => [field, key]) : [[field]]);

export const base64 = bytes => btoa(Array.from(bytes, byte => String.fromCharCode(byte)).join(""));

/** The base of the objects that applications hold. Vue leaves tagged objects alone; its proxy would hide private fields. */
export class Unproxied {
  get [Symbol.toStringTag]() { return "ConnServer"; }
}

/** A steady local clock, in seconds. */
export const localTime = () => performance.now() / 1000;

export const clamp = (value, low, high) => max(low, min(high, value));
