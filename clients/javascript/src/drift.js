// Warns when the client's step function and the server's disagree: docs/reference/netcode.md, "Drift warning".
import { DRIFT_RECOVERY, DRIFT_S, DRIFT_TOLERANCE } from "./constants.js";
import { abs, empty, max } from "./values.js";

export class DriftDetector {
  #field; #method; #scores = empty(); #wraps = empty(); #hasWarned = false;

  constructor(field, method) {
    this.#field = field;
    this.#method = method;
  }

  /** In `seconds`, the same inputs took `base` to `expected` on the client and to `actual` on the server. */
  compare(base, expected, actual, seconds, path = this.#field) {
    if (expected && typeof expected === "object") {
      for (const name in expected) this.compare(base?.[name], expected[name], actual?.[name], seconds, `${path}.${name}`);
      return;
    }
    // A number that the step has not changed is the server's business, such as hit points.
    if (this.#hasWarned || expected === base || ![base, expected, actual].every(value => typeof value === "number")) return;
    const error = actual - expected, tolerance = DRIFT_TOLERANCE * max(1, abs(base), abs(actual));
    const differs = !(abs(error) <= tolerance);
    this.#scores[path] = max(0, (this.#scores[path] ?? 0) + (differs ? seconds : -DRIFT_RECOVERY * seconds));
    // `%` differs only at the moment when a number falls below zero, but always by the same amount.
    const wraps = differs && base >= 0 && expected < 0 && actual > 0;
    if (this.#scores[path] > DRIFT_S || wraps && abs(error - this.#wraps[path]) <= tolerance) {
      this.#hasWarned = true;
      console.warn(`prediction of ${path} drifts: after the same ${this.#method} inputs, step() gives ${expected} and the `
        + `server ${actual}. Make both do the same arithmetic. Usual causes: % of a negative number, hypot, sin and other `
        + "library functions (+ - * / and sqrt agree), different constants, or movement in the server's tick.");
    }
    if (wraps) this.#wraps[path] = error;
  }
}
