// Sliding along walls, exactly as the server computes it; see docs/reference/netcode.md.
import { leadsAlong, shorten, straighten, tileOf, wayAroundStep } from "./staircases.js";
import { abs, max, min } from "./values.js";

const AXES = [0, 1];

/** Returns the points [x0, y0, x1, y1, …] in tiles. `isFree(i, j)` says whether a tile is walkable. */
export function slide(isFree, x, y, dx, dy, length) {
  const { ceil, floor } = Math;
  if (!isFree(floor(x), floor(y))) return [x, y];
  const sizes = [abs(dx), abs(dy)], signs = [dx < 0 ? -1 : 1, dy < 0 ? -1 : 1], longer = max(...sizes);
  const total = floor(length * 100000 + 0.5), corners = [];
  let point = [x, y].map(value => min(floor(value * 100 + 0.5), floor(value) * 100 + 99));
  let points = [], budget = total, leg, carries;
  const isOpen = (axis, ahead, aside) =>
    isFree(tileOf(point[0]) + signs[0] * (axis ? aside : ahead), tileOf(point[1]) + signs[1] * (axis ? ahead : aside));

  while (budget >= 1000) {
    const exits = AXES.map(axis => sizes[axis] ? signs[axis] > 0 ? 100 - point[axis] % 100 : point[axis] % 100 + 1 : 0);
    const walls = AXES.filter(axis => sizes[axis] && !isOpen(axis, 1, 0));
    const isCorner = dx && dy && !walls.length && !isOpen(0, 1, 1);  // pass it along the axis that leaves this tile first
    const closed = isCorner ? [exits[0] * sizes[1] <= exits[1] * sizes[0] ? 1 : 0] : walls;
    const rooms = exits.map((exit, axis) => closed.includes(axis) ? max(0, exit - (signs[axis] > 0 ? 25 : 26)) : exit);
    const moving = AXES.filter(axis => rooms[axis]);

    const touched = walls.filter(axis => longer > 1 && !rooms[axis]);
    const around = touched.map(axis => wayAroundStep(isOpen, point, signs, sizes, axis)).find(Boolean);
    if (around) {
      if (!corners.length) budget += floor(budget / 2) + 200000;  // because straightening shortens the route
      corners.push(points.push(point, around[0]) - 1);
      budget -= 1000 * (abs(around[1][0] - point[0]) + abs(around[1][1] - point[1]));
      point = around[1];
      leg = undefined;
      continue;
    }
    const isSlanted = moving.length > 1, cost = isSlanted ? ceil(1000 * Math.sqrt(dx * dx + dy * dy) / longer) : 1000;
    if (!moving.length || budget < cost || touched.some(axis => !leadsAlong(0, 1, sizes[axis], sizes[1 - axis]))) break;

    // Rounding could move a shallow leg into a solid tile of the row or column that it has just left.
    const grazes = axis =>
      3 * sizes[axis] < longer && exits[axis] > 92 && tileOf(points.at(-1)[axis]) !== tileOf(point[axis]) && !isOpen(axis, -1, 1);
    if (`${moving}` !== leg || AXES.some(grazes)) {
      points.push(point);
      leg = `${moving}`;
      carries = [0, 0];
    }
    const rates = AXES.map(axis => isSlanted ? sizes[axis] : rooms[axis] && longer);
    const count = min(floor(budget / cost), ...moving.map(axis => ceil((rooms[axis] * longer - carries[axis]) / rates[axis])));
    budget -= count * cost;
    point = AXES.map(axis => {
      const progress = carries[axis] + count * rates[axis];
      carries[axis] = progress % longer;
      return point[axis] + signs[axis] * floor(progress / longer);
    });
  }
  points.push(point);
  if (corners.length) points = shorten(straighten(isFree, points, corners), floor(total / 1000));
  return points.filter((each, index) => `${each}` !== `${points[index - 1]}`).flat().map(value => value / 100);
}
