/* Many groups of one node as small squares: three shapes, however many groups there are. */

import { html } from "./html.js";
import { count } from "./words.js";

const STEP = 10;
const SIDE = 7;

/** Which of the groups a node leads, has a copy of, or has a copy of that is not ready: as their places. */
export const sortGroups = (groups, node) => {
  const found = { primary: [], copy: [], late: [] };
  groups.forEach(({ state, primary, members }, at) => {
    const member = members.find((one) => one.node === node);
    if (state === "ready" && primary === node) found.primary.push(at);
    else if (member) found[member.ready ? "copy" : "late"].push(at);
  });
  return found;
};

const shape = (places, columns) =>
  places.map((at) => `M${(at % columns) * STEP} ${Math.floor(at / columns) * STEP}h${SIDE}v${SIDE}h-${SIDE}z`).join("");

export const Squares = ({ groups, node }) => {
  const columns = groups.length > 256 ? 32 : groups.length > 64 ? 16 : 8;
  const found = sortGroups(groups, node);
  const text = `${count(found.primary.length, "primary", "primaries")}, ${count(found.copy.length, "backup")}`;
  return html`
    <svg class="squares" viewBox=${`0 0 ${columns * STEP} ${Math.ceil(groups.length / columns) * STEP}`} role="img" aria-label=${text}>
      ${Object.entries(found).map(([look, places]) => html`<path class=${look} d=${shape(places, columns)} />`)}
    </svg>
    <small aria-hidden="true">${text}</small>`;
};
