// Arithmetic on the entries of a field: docs/reference/netcode.md, "Mixing values".
import { FORGET } from "./constants.js";
import { abs, empty, isMap, max } from "./values.js";

/** The distance of a step at full speed, after a step of `distance`. */
export const usualDistance = (usual, distance) => distance ? max(distance, usual + FORGET * (distance - usual)) : usual;

/** The same direction as a number from 0 to a full turn, or from `before` turns before that. */
const within = (angle, turn, before = 0) => angle - turn * Math.floor(angle / turn + before);
const isContainer = value => !!value && typeof value === "object";
const isCoordinate = name => name === "x" || name === "y" || name === "z";

export class Mixer {
  #field; #fields; #angles = empty(); #continuous = new Set(); #distance = 0; #hasWarned;

  constructor(field) { this.#field = field; }

  configure({ fields, angles }) {
    this.#fields = fields ?? this.#fields;
    Object.assign(this.#angles, angles);
  }

  /** Learns which properties of the field's entries are not always whole numbers. */
  observe(entry) {
    if (isMap(entry)) for (const name in entry) if (this.#isContinuous(entry[name], name)) this.#continuous.add(name);
  }

  #isContinuous(value, name) {
    if (name in this.#angles) return true;
    if (!isContainer(value)) return typeof value === "number" && !Number.isInteger(value);
    return Object.keys(value).some(inner => this.#isContinuous(value[inner], inner));
  }

  #isInterpolated(entry, name) {
    if (name in this.#angles) return true;
    if (this.#fields) return this.#fields.includes(name);
    return isCoordinate(name) || this.#continuous.has(name) || !("x" in entry || "y" in entry || "z" in entry);
  }

  /** A copy of `value`, with `weight * (to - from)` added to each interpolated number. */
  shift(value, from, to, weight) { return this.#shift(value, from, to, weight, this.#field, 0, isMap(value)); }

  mix(from, to, part) { return this.shift(from, from, to, part); }

  /** The sum of the differences of all interpolated numbers except angles. */
  distance(from, to) {
    this.#distance = 0;
    this.mix(from, to, 0);
    return this.#distance;
  }

  /** How far an entry has moved: the distance of its coordinates, if it has any. */
  travel(from, to) {
    const position = isMap(from) ? Object.entries(from).filter(([name]) => isCoordinate(name)) : [];
    return this.distance(position.length ? Object.fromEntries(position) : from, to);
  }

  /** Warns once if an entry is a map of maps that would move as entries, but does not move as a whole. */
  warnIfNested(from, to, snap) {
    if (this.#hasWarned || !isMap(from) || !Object.values(from).every(isMap)) return;
    const moves = distance => distance > 0 && distance <= (snap ?? Infinity);
    const inner = Object.keys(from).map(key => key in this.#angles ? 0 : this.travel(from[key], to?.[key]));
    this.#hasWarned = moves(inner.reduce((a, b) => max(a, b), 0)) && !moves(this.travel(from, to));
    if (this.#hasWarned) console.warn(`smooth cannot move the maps nested in the entries of ${this.#field}; `
      + "share a flat map with shared(..., seen_by=...), or name them in `fields`");
  }

  #shift(value, from, to, weight, name, turn, isEntry) {
    turn = this.#angles[name] ?? turn;
    if (typeof value === "number") {
      const difference = typeof from === "number" && typeof to === "number" ? to - from : 0;
      if (turn) return within(value + within(difference, turn, 0.5) * weight, turn);
      this.#distance += abs(difference);
      return value + difference * weight;
    }
    if (!isContainer(value)) return value;
    const result = isMap(value) ? empty() : [], canMix = isContainer(from) && isContainer(to);
    for (const inner in value) {
      const mixes = canMix && (!isEntry || this.#isInterpolated(value, inner));
      result[inner] = this.#shift(value[inner], mixes && from[inner], mixes && to[inner], weight, inner, turn);
    }
    return result;
  }
}
