/* A sparkline of the last minute. */

import { html } from "./html.js";
import { SAMPLES } from "./live.js";

const HEIGHT = 20;

/** Returns an SVG path through the values, with the newest at the right edge and 0 at the bottom. */
export const lineOf = (values) => {
  const max = Math.max(1, ...values);
  return values.map((value, index) => {
    const x = SAMPLES - values.length + index, y = HEIGHT - 1 - ((HEIGHT - 2) * value) / max;
    return `${index ? "L" : "M"}${x} ${y.toFixed(1)}`;
  }).join("");
};

export const Curve = ({ values }) => html`
  <svg class="curve" viewBox=${`0 0 ${SAMPLES - 1} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
    <path d=${lineOf(values)} />
  </svg>`;
