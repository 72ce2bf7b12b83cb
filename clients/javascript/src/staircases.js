// Slanted walls, which are staircases on a grid; see docs/reference/netcode.md, "Sliding along walls".
// Points are [x, y] in hundredths of a tile, and an axis is an index into them.
import { abs, max, min } from "./values.js";

const MAX_STEP_TILES = 8, LEAD = 300, MAX_SHORTCUT = 1600, MAX_DEVIATION = 150, CLEARANCE = 6;

export const tileOf = coordinate => Math.floor(coordinate / 100);

/** Whether a direction is within about 68° of a wall's. */
export function leadsAlong(wallX, wallY, dx, dy) {
  const dot = wallX * dx + wallY * dy;
  return dot > 0 && 7 * dot * dot > (wallX * wallX + wallY * wallY) * (dx * dx + dy * dy);
}

/**
 * If the solid tile ahead on an axis is in a step that the direction leads along, returns two points around its corner.
 * `isOpen(axis, ahead, aside)`: whether a tile is free, counted from the point's in the direction's quadrant.
 */
export function wayAroundStep(isOpen, point, signs, sizes, axis) {
  const faceTiles = side => {  // positive if the face ends at an outer corner
    let count = 1;
    for (; count <= MAX_STEP_TILES && isOpen(axis, 0, side * count); count++) if (isOpen(axis, 1, side * count)) return count;
    return -count;
  };
  const other = 1 - axis, side = faceTiles(1) > 0 ? 1 : -1, outer = faceTiles(side), inner = faceTiles(-side);
  const width = outer - inner - 1;
  if (outer < 0 || inner > 0 || width > MAX_STEP_TILES) return;
  // One tile against a straight wall, such as a chest that the player walks up to, is no step.
  if (width === 1 && isOpen(axis, 2, 0) && ![-2, -1, 0, 1, 2, 3, 4].some(ahead => isOpen(axis, ahead, -side))) return;
  let depth = 1;
  while (depth < MAX_STEP_TILES && isOpen(axis, depth + 1, side * outer)) depth++;
  if (min(width, depth) > 1 || !leadsAlong(depth, side * width, sizes[axis], sizes[other])) return;
  const corner = [...point];
  corner[other] = tileOf(point[other]) * 100 + 50 + side * signs[other] * (100 * outer - 25);
  const beyond = [...corner];
  beyond[axis] = tileOf(point[axis]) * 100 + (signs[axis] > 0 ? 100 : -1);
  return [corner, beyond];
}

/** Returns the first part of a route, of at most `length`. */
export function shorten([first, ...rest], length) {
  const route = [first];
  for (const point of rest) {
    const [x, y] = route.at(-1), dx = point[0] - x, dy = point[1] - y, leg = Math.ceil(Math.sqrt(dx * dx + dy * dy));
    if (leg > length) return [...route, [x + Math.trunc(dx * length / leg), y + Math.trunc(dy * length / leg)]];
    route.push(point);
    length -= leg;
  }
  return route;
}

/** Whether a straight leg from (x, y) to the point `last` can replace those from `first` on. */
function isShortcut(isFree, [x, y], points, first, last) {
  const [endX, endY] = points[last], dx = endX - x, dy = endY - y, longer = max(abs(dx), abs(dy));
  const offset = (px, py) => abs(dx * (py - y) - dy * (px - x));
  if (longer > MAX_SHORTCUT || points.slice(first, last).some(point => offset(...point) > MAX_DEVIATION * longer)) return false;
  for (let j = tileOf(min(y, endY)); j <= tileOf(max(y, endY)); j++)
    for (let i = tileOf(min(x, endX)); i <= tileOf(max(x, endX)); i++)
      if (offset(i * 100 + 50, j * 100 + 50) <= (50 + CLEARANCE) * (abs(dx) + abs(dy)) && !isFree(i, j)) return false;
  return true;
}

/** Replaces the zigzag along steps with shortcuts. `corners` are the indexes of their outer corners. */
export function straighten(isFree, points, corners) {
  const lead = shorten(points.slice(0, corners[0]).reverse(), LEAD);
  let index = corners[0] - lead.length;
  const route = [...points.slice(0, index + 1), lead.at(-1)];
  while (++index < points.length) {
    index = corners.filter(corner => corner > index && isShortcut(isFree, route.at(-1), points, index, corner)).pop() ?? index;
    route.push(points[index]);
  }
  return route;
}
