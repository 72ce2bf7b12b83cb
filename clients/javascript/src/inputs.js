// The numbered inputs of one room: docs/reference/netcode.md, "Inputs". Times are in seconds.
import { FALLBACK_IN_FLIGHT, PENDING_S, STALL_S } from "./constants.js";
import { checkFields } from "./messages.js";
import { copy, localTime, max, min } from "./values.js";

export class Inputs {
  #room; #link; #methods = []; #number = 0; #inFlight = 0; #ackedAt = 0;
  ack = 0;
  pending = [];  // the unacknowledged inputs that a prediction may replay: { number, method, args, sentAt, isPredicted }
  predictions = new Set();

  constructor(room, link) {
    this.#room = room;
    this.#link = link;
  }

  /** Returns the input's number, or 0 if it was dropped. */
  send(method, args) {
    checkFields(method, args, this.#room.name);
    const room = this.#room, link = this.#link, isStream = this.#methods.includes(method);
    if (!room.isMember || room.stale || !link.isReady() || !isStream && this.#inFlight >= FALLBACK_IN_FLIGHT) return 0;
    const { timeline } = room, now = localTime(), number = this.#number + 1;
    if (isStream) {
      const frame = [room.name, number, method, args];
      // When updates are late, the screen shows the newest state rather than the one at the render time.
      if (timeline.time) frame.push(Math.round(min(timeline.read(now), timeline.time) * 1000) / 1000);
      link.sendInput(frame, now);
    } else this.#sendAsCall(number, method, args);
    this.#number = number;
    if (this.predictions.size) this.#predict(number, method, args, now);
    return number;
  }

  #sendAsCall(number, method, args) {
    this.#link.request({ ...args, msg: method, room: this.#room.name }, reply => {
      this.#inFlight--;
      if (!reply) return;  // the connection has ended
      if (reply.status) this.#link.warnRejected({ ...reply, method });
      // Earlier inputs of other methods may have been streamed, and this reply says nothing about those.
      this.pending = this.pending.filter(input => input.number !== number);
      this.ack = max(this.ack, number);
      this.#ackedAt = localTime();
    });
    this.#inFlight++;
  }

  #predict(number, method, args, now) {
    if (![...this.predictions].some(prediction => prediction.method === method)) return;
    this.expire(now);
    const input = { number, method, args: copy(args), sentAt: now, isPredicted: !this.isStalled(now) };
    this.pending.push(input);
    if (input.isPredicted) for (const prediction of this.predictions) prediction.apply(input);
  }

  /** Whether acknowledgements have stopped, as in a failover. Further movement would only be taken back. */
  isStalled(now) {
    const room = this.#room, [oldest] = this.pending;
    if (!room.isMember || room.stale || !this.#link.isReady()) return true;
    return !!oldest && now - max(oldest.sentAt, this.#ackedAt) > STALL_S + room.timeline.step;
  }

  /** Forgets the inputs that must have been lost. */
  expire(now) {
    if (this.#dropLost(now)) for (const prediction of this.predictions) prediction.reconcile(now);
  }

  #dropLost(now) { return this.#take(input => now - input.sentAt > PENDING_S).length; }

  #take(isOver) {
    const kept = this.pending.findIndex(input => !isOver(input));
    return this.pending.splice(0, kept < 0 ? Infinity : kept);
  }

  /** A `room.shared` has been applied. `update`: its timing. */
  received({ all, ack, inputs }, update) {
    const { now } = update, hasAck = ack !== undefined;
    if (all) this.#methods = inputs ?? [];
    if (all || hasAck) this.#ackedAt = now;
    if (hasAck) {
      this.ack = ack;
      this.#number = max(this.#number, ack);  // the session was in this room before
    } else if (all) this.pending = [];
    if (!this.predictions.size) return;
    const acked = this.#take(input => input.number <= ack);
    this.#dropLost(now);
    for (const prediction of this.predictions) prediction.reconcile(now, update, acked);
  }
}
