/* Draws a node's groups as small squares, using three SVG paths however many groups there are. */

import { html } from "./html.js";
import { count } from "./words.js";

const STEP = 10;
const SIDE = 7;

/** Returns the indexes of the groups for which a node is the primary, a ready backup, or a backup that is not ready. */
export const sortGroups = (groups, node) => {
  const positions = { primary: [], copy: [], late: [] };
  groups.forEach(({ state, primary, members }, index) => {
    const member = members.find((replica) => replica.node === node);
    if (state === "ready" && primary === node) positions.primary.push(index);
    else if (member) positions[member.ready ? "copy" : "late"].push(index);
  });
  return positions;
};

const shape = (places, columns) =>
  places.map((index) => `M${(index % columns) * STEP} ${Math.floor(index / columns) * STEP}h${SIDE}v${SIDE}h-${SIDE}z`).join("");

export const Squares = ({ groups, node }) => {
  const columns = groups.length > 256 ? 32 : groups.length > 64 ? 16 : 8;
  const positions = sortGroups(groups, node);
  const text = `${count(positions.primary.length, "primary", "primaries")}, ${count(positions.copy.length, "backup")}`;
  return html`
    <svg class="squares" viewBox=${`0 0 ${columns * STEP} ${Math.ceil(groups.length / columns) * STEP}`} role="img" aria-label=${text}>
      ${Object.entries(positions).map(([variant, places]) => html`<path class=${variant} d=${shape(places, columns)} />`)}
    </svg>
    <small aria-hidden="true">${text}</small>`;
};
