// The inputs of an avatar and their prediction: docs/reference/netcode.md, "Avatar inputs" and "Predicting the avatar".
import { DIAGONAL_RATIO, PENDING_S, STEER_REPEAT_S, STEER_S } from "./constants.js";
import { Route } from "./route.js";
import { slide } from "./slide.js";
import { abs, copy, localTime, max } from "./values.js";

const STEER = "avatar.steer";
export const WALK = "avatar.walk";

const toHundredths = coordinate => Math.floor(coordinate * 100 + 0.000001);

export class AvatarInputs {
  #link; #number = 0; #ack = 0; #pending = []; #needsResend = false;
  #held = { dx: 0, dy: 0 }; #steeredAt = 0; #needsSteer = false;
  #move;  // the last steer or walk; its number is 0 if it was dropped or lost
  zone;  // where inputs go; undefined until the connection's first full snapshot

  constructor(link) { this.#link = link; }

  get #isOpen() { return this.zone && this.#link.isReady(); }
  get #isHeld() { return !!(this.#held.dx || this.#held.dy); }

  /** Returns the input's number, or 0 if it was dropped. `time`: a server time. */
  send(method, args, time) {
    const number = this.#isOpen ? this.#number + 1 : 0;
    const input = { number, method, args: copy(args), time: Math.round(time * 1000) / 1000, sentAt: localTime() };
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

  /** Holds the nearest of the eight directions. Returns whether that is a change. */
  hold(x, y) {
    const axis = (along, across) => abs(along) > DIAGONAL_RATIO * abs(across) ? Math.sign(along) : 0;
    const dx = axis(x, y), dy = axis(y, x);
    if (dx === this.#held.dx && dy === this.#held.dy) return false;
    this.#held = { dx, dy };
    return this.#needsSteer = true;
  }

  /** Forgets the held direction without stopping the avatar. */
  release() {
    this.#held = { dx: 0, dy: 0 };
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
  redirect(zone) {
    this.zone = zone;
    this.#needsResend = true;
    this.steerAgain();
  }

  /** Forgets the inputs that must have been lost, and sends what is due. `time`: the server's. */
  flush(time) {
    const now = localTime(), move = this.#move, isSteer = move?.method === STEER;
    this.#pending = this.#pending.filter(input => now - input.sentAt <= PENDING_S);
    const isPending = this.#pending.includes(move), isLost = move && !isPending && (!move.number || move.number > this.#ack);
    this.#needsSteer ||= isSteer && isLost;
    // While a steer is unacknowledged, as in a failover, repeating it would only add movement to take back.
    if (!(isSteer && isPending) && now - this.#steeredAt >= STEER_REPEAT_S) this.steerAgain();
    if (!this.#isOpen) return;
    this.#resend();
    if (this.#needsSteer) {
      this.send(STEER, this.#held, time);
      this.#needsSteer = false;
      this.#steeredAt = now;
    } else if (isLost) this.send(WALK, move.args, move.time);
  }

  /** The route that the server will have made of `route` after the pending inputs. */
  predict(route, speed, map) {
    const n = map.resolution, isFree = (i, j) => map.isFree(i / n, j / n) !== false;
    for (const { method, args, time } of this.#pending) {
      if (method !== STEER) continue;
      const start = max(time, route.start), [x, y] = route.position(start).map(value => toHundredths(value) / 100);
      const points = slide(isFree, x * n, y * n, args.dx, args.dy, speed * STEER_S * n).map(value => value / n);
      route = new Route([Math.round(start * 1000), Math.round(speed * 100), ...points.map(toHundredths)]);
    }
    return route;
  }
}
