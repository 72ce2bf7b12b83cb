// Prediction on a map with floors above each other: docs/reference/netcode.md, "Floors".
import { Route } from "./route.js";
import { abs } from "./values.js";

/** A flat view of the floors around an avatar. A tile gets its level when it is first asked for. */
export class Sheet {
  #map; #levels = new Map(); #last;

  /** Starts in the tile (`column`, `row`), at the ground that is nearest to `elevation`. */
  constructor(map, column, row, elevation) {
    this.#map = map;
    this.#last = (elevation - map.origin[1]) * 100;
    this.isFree(column, row);
  }

  #levelOf(column, row) { return this.#levels.get(`${column} ${row}`); }

  isFree(column, row) {
    const key = `${column} ${row}`;
    if (!this.#levels.has(key)) {
      const map = this.#map, around = [[column + 1, row], [column, row + 1], [column - 1, row], [column, row - 1]]
        .map(tile => [...tile, this.#levelOf(...tile)]).filter(tile => tile[2]);
      const [level, isFree] = map.ground(column, row, around[0]?.[2] ?? this.#last);
      const isLinked = ([i, j, other]) => abs(level - other) <= 50 + 175 / map.resolution
        && map.ground(i, j, level)[0] === other && map.ground(column, row, other)[0] === level;
      this.#levels.set(key, isFree !== false && around.every(isLinked) ? this.#last = level : 0);
    }
    return !!this.#levels.get(key);
  }

  /** Returns a route over this sheet with its elevations, sampled a tile apart. */
  lift(route, elevation) {
    const { resolution: n, origin } = this.#map, speed = route.numbers[1] / 100, profile = [elevation * 100];
    for (let step = 1; step - 1 < (route.end - route.start) * speed * n; step++) {
      const level = this.#levelOf(...route.position(route.start + step / n / speed).map(value => Math.floor(value * n)));
      if (level) profile.push(step * 100 / n, origin[1] * 100 + level);
    }
    return new Route([...route.numbers, profile]);
  }
}
