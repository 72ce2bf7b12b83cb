// An entity's position as a function of time: docs/reference/netcode.md, "Routes" and "Drawing an entity".
import { BLEND_S, MAX_BLEND_TILES, TELEPORT_TILES } from "./constants.js";
import { max, min } from "./values.js";

/** A polyline that is walked at constant speed. The arithmetic is the server's, in the same order. */
export class Route {
  #legs = []; #profile;

  /** `numbers`: the route as it is sent, [start, speed, x0, y0, x1, y1, …], and with floors a list of elevations. */
  constructor(numbers) {
    this.numbers = numbers;
    if (numbers.length % 2) this.#profile = numbers.at(-1);
    const speed = numbers[1] / 100;
    let end = this.start = numbers[0] / 1000, [x, y] = this.origin = [numbers[2] / 100, numbers[3] / 100];
    for (let index = 4; speed && index + 1 < numbers.length; index += 2) {
      const dx = numbers[index] / 100 - x, dy = numbers[index + 1] / 100 - y;
      const duration = Math.sqrt(dx * dx + dy * dy) / speed;
      if (!duration) continue;
      x = numbers[index] / 100;
      y = numbers[index + 1] / 100;
      this.#legs.push({ end: end += duration, x, y, vx: dx / duration, vy: dy / duration });
    }
    this.end = end;
  }

  #legAt(time) { return this.#legs.find(leg => time < leg.end) ?? this.#legs.at(-1); }

  position(time) {
    const leg = time > this.start && this.#legAt(time);
    if (!leg) return this.origin;
    const remaining = max(0, leg.end - time);
    return [leg.x - leg.vx * remaining, leg.y - leg.vy * remaining];
  }

  /** The y in the scene, or undefined on a map without floors. */
  elevation(time) {
    const profile = this.#profile, walked = max(0, min(time, this.end) - this.start) * this.numbers[1];
    if (!profile) return undefined;
    let index = 1;
    while (profile[index] <= walked) index += 2;
    const before = profile[index - 2] ?? 0, from = profile[index - 1], to = profile[index + 1];  // none after the last
    return (from + ((to - from) * (walked - before) / (profile[index] - before) || 0)) / 100;
  }

  /** The direction of the current or last leg, or undefined if there are no legs. */
  direction(time) {
    const leg = this.#legAt(time);
    return leg && Math.atan2(leg.vy, leg.vx);
  }

  /** Whether getting here from `previous` takes a teleport. An older route is a failover's rollback, not a teleport. */
  isTeleportFrom(previous) {
    const [x, y] = previous.position(this.start);
    return this.start >= previous.start && Math.hypot(x - this.origin[0], y - this.origin[1]) > TELEPORT_TILES;
  }
}

/** The routes of one entity as they are drawn, each from its own time and with an error that fades. */
export class Trajectory {
  #segments;

  constructor(route) { this.#segments = [{ route, from: -Infinity, errorX: 0, errorY: 0, direction: 0 }]; }

  get route() { return this.#segments.at(-1).route; }

  #segmentAt(time) { return this.#segments.findLast(segment => segment.from <= time) ?? this.#segments[0]; }

  position(time) {
    const { route, from, errorX, errorY } = this.#segmentAt(time), [x, y] = route.position(time);
    const weight = Math.exp(min(0, from - time) / BLEND_S);
    return [x + errorX * weight, y + errorY * weight];
  }

  elevation(time) { return this.#segmentAt(time).route.elevation(time); }

  direction(time) {
    const { route, direction } = this.#segmentAt(time);
    return route.direction(time) ?? direction;
  }

  isMoving(time) {
    const { route } = this.#segmentAt(time);
    return time >= route.start && time < route.end;
  }

  /** Continues with `route` at the time `from`. `time`: the time that is being drawn. */
  add(route, from, time, isTeleport) {
    const [drawnX, drawnY] = this.position(from), [x, y] = route.position(from), current = this.#segmentAt(time);
    const weight = isTeleport || Math.hypot(drawnX - x, drawnY - y) > MAX_BLEND_TILES ? 0 : 1;
    const segment = { route, from, errorX: (drawnX - x) * weight, errorY: (drawnY - y) * weight, direction: this.direction(from) };
    this.#segments = [...this.#segments.filter(other => other.from >= current.from && other.from < from), segment];
  }
}
