// The inputs of an avatar and their prediction: docs/reference/netcode.md, "Avatar inputs" and "Predicting the avatar".
import { DIAGONAL_RATIO, HEADING_SCALE, PENDING_S, SHARP_TURN, STEER_REPEAT_S, STEER_S, TURN_LAG } from "./constants.js";
import { Sheet } from "./floors.js";
import { toJson } from "./messages.js";
import { Route } from "./route.js";
import { slide } from "./slide.js";
import { abs, localTime, max } from "./values.js";

const STEER = "avatar.steer";
export const WALK = "avatar.walk";

const toHundredths = coordinate => Math.floor(coordinate * 100 + 0.000001);

/** The hundredth at which a heading starts: the nearest one, unless that is in the next tile. */
function nearestInTile(coordinate, resolution) {
  const below = toHundredths(coordinate);
  return coordinate * 100 - below >= 0.5 && (below + 1) * resolution % 100 ? below + 1 : below;
}

const signOf = (along, across) => abs(along) > DIAGONAL_RATIO * abs(across) ? Math.sign(along) : 0;

export class AvatarInputs {
  #link; #number = 0; #ack = 0; #pending = []; #needsResend = false;
  #held = [0, 0]; #steered = [0, 0];  // the heading that the player holds, and that of the last steer
  #steeredAt = 0; #needsSteer = false; #anyAngle;
  #move;  // the last steer or walk; its number is 0 if it was dropped or lost
  zone;  // where inputs go; undefined until the connection's first full snapshot

  constructor(link) { this.#link = link; }

  get #isOpen() { return this.zone && this.#link.isReady(); }
  get #isHeld() { return this.#held.some(Boolean); }

  /** What the zone takes for a heading: itself, or the nearest of eight directions. */
  #direction([dx, dy]) { return this.#anyAngle ? [dx, dy] : [signOf(dx, dy), signOf(dy, dx)]; }

  /** A slight turn waits, so that a stick or a camera does not send a steer on every frame. */
  get #isTurnDue() {
    const [dx, dy] = this.#direction(this.#held), [sentX, sentY] = this.#direction(this.#steered);
    const turn = max(abs(dx - sentX), abs(dy - sentY));
    return turn >= (this.#anyAngle ? SHARP_TURN : 1) || turn * (localTime() - this.#steeredAt) >= TURN_LAG;
  }

  /** Returns the input's number, or 0 if it was dropped. `time`: a server time. */
  send(method, args, time) {
    const number = this.#isOpen ? this.#number + 1 : 0;
    const input = { number, method, args: JSON.parse(toJson(args)), time: Math.round(time * 1000) / 1000, sentAt: localTime() };
    if (number) {
      this.#resend();
      this.#write(input);
      this.#pending.push(input);
      this.#number = number;
    }
    if (method === STEER || method === WALK) this.#move = input;
    return number;
  }

  #write({ number, method, args, time }) { this.#link.sendInput([this.zone, number, method, args, time], localTime()); }

  #resend() {
    if (this.#needsResend) for (const input of this.#pending) this.#write(input);
    this.#needsResend = false;
  }

  /** Holds the direction of a vector. Returns whether a steer is due for it. */
  hold(x, y) {
    const longer = max(abs(x), abs(y));
    this.#held = [x, y].map(value => longer < Infinity && Math.floor(value / longer * HEADING_SCALE + 0.5) || 0);
    return this.#isTurnDue;
  }

  /** Forgets the held direction without stopping the avatar. */
  release() {
    this.#held = this.#steered = [0, 0];
    this.#needsSteer = false;
  }

  /** The avatar's route may no longer follow the held direction. */
  steerAgain() { this.#needsSteer ||= this.#isHeld; }

  /** The avatar has left the place that its player last clicked on. */
  teleported() {
    if (this.#move?.method === WALK) this.#move = undefined;
    this.steerAgain();
  }

  /** Forgets the inputs of an earlier session, whose acknowledgements have ended with it. */
  forget() {
    this.#pending = [];
    this.#move = undefined;
  }

  /** Takes a frame's `ack` and `lost`. After a failover, `ack` can be lower than before. */
  acknowledge(ack = this.#ack, [firstLost, lastLost] = []) {
    this.#ack = ack;
    this.#number = max(this.#number, ack);
    this.#pending = this.#pending.filter(input => input.number > ack);
    if (this.#move?.number >= firstLost && this.#move.number <= lastLost) this.#move.number = 0;
  }

  /** A full snapshot has arrived from `zone`, which may lack the inputs that went elsewhere. */
  redirect(zone, anyAngle) {
    this.zone = zone;
    this.#anyAngle = anyAngle;
    this.#needsResend = true;
    this.steerAgain();
  }

  /** Forgets the inputs that must have been lost, and sends what is due. `time`: the server's. */
  flush(time) {
    const now = localTime(), move = this.#move, isSteer = move?.method === STEER;
    this.#pending = this.#pending.filter(input => now - input.sentAt <= PENDING_S);
    const isPending = this.#pending.includes(move), isLost = move && !isPending && (!move.number || move.number > this.#ack);
    this.#needsSteer ||= isSteer && isLost || this.#isTurnDue;
    // While a steer is unacknowledged, as in a failover, repeating it would only add movement to take back.
    if (!(isSteer && isPending) && now - this.#steeredAt >= STEER_REPEAT_S) this.steerAgain();
    if (!this.#isOpen) return;
    this.#resend();
    if (this.#needsSteer) {
      const [dx, dy] = this.#direction(this.#steered = this.#held);
      this.send(STEER, { dx, dy }, time);
      this.#needsSteer = false;
      this.#steeredAt = now;
    } else if (isLost) this.send(WALK, move.args, move.time);
  }

  /** The route that the server will have made of `route` after the pending inputs. */
  predict(route, speed, map) {
    const n = map.resolution;
    for (const { method, args, time } of this.#pending) {
      if (method !== STEER) continue;
      const start = max(time, route.start), round = max(abs(args.dx), abs(args.dy)) > 1 ? nearestInTile : toHundredths;
      const [x, y] = route.position(start).map(value => round(value, n) / 100);
      const elevation = route.elevation(start), sheet = map.floors && new Sheet(map, Math.floor(x * n), Math.floor(y * n), elevation);
      const isFree = (i, j) => sheet ? sheet.isFree(i, j) : map.isFree(i / n, j / n) !== false;
      const points = slide(isFree, x * n, y * n, args.dx, args.dy, speed * STEER_S * n).map(value => value / n);
      route = new Route([Math.round(start * 1000), Math.round(speed * 100), ...points.map(toHundredths)]);
      if (sheet) route = sheet.lift(route, elevation);
    }
    return route;
  }
}
