// Sliding along walls, exactly as the server computes it; see docs/reference/netcode.md.
import { max, min } from "./values.js";

/** The steps along one axis into the next tile if that is open, and otherwise to 0.25 tiles before it. */
function stepsAlong(position, direction, isOpen) {
  const inTile = position % 100;
  if (direction > 0) return isOpen ? 100 - inTile : max(0, 75 - inTile);
  if (direction < 0) return isOpen ? inTile + 1 : max(0, inTile - 25);
  return 0;
}

/** Returns the points [x0, y0, x1, y1, …] in tiles. `isFree(i, j)` says whether a tile is walkable. */
export function slide(isFree, x, y, dx, dy, length) {
  const { floor } = Math;
  if (!isFree(floor(x), floor(y))) return [x, y];
  let px = min(floor(x * 100 + 0.5), floor(x) * 100 + 99), py = min(floor(y * 100 + 0.5), floor(y) * 100 + 99);
  let budget = floor(length * 100000 + 0.5), heading;
  const points = [px / 100, py / 100];
  for (;;) {
    const i = floor(px / 100), j = floor(py / 100);
    let openX = isFree(i + dx, j), openY = isFree(i, j + dy);
    if (openX && openY && !isFree(i + dx, j + dy)) {  // a corner: pass it on the nearer side
      openX = stepsAlong(px, dx, true) <= stepsAlong(py, dy, true);
      openY = !openX;
    }
    const nx = stepsAlong(px, dx, openX), ny = stepsAlong(py, dy, openY), isDiagonal = nx > 0 && ny > 0;
    const cost = isDiagonal ? 1415 : 1000, steps = min(isDiagonal ? min(nx, ny) : nx + ny, floor(budget / cost));
    if (!(steps > 0)) return points;
    budget -= steps * cost;
    const mx = nx && dx, my = ny && dy;
    px += mx * steps;
    py += my * steps;
    if (heading === 3 * mx + my) points.length -= 2;  // extend the last leg
    heading = 3 * mx + my;
    points.push(px / 100, py / 100);
  }
}
