// The estimate of the server's clock: docs/reference/netcode.md, "Clock". Times are in seconds.
import {
  CLOCK_FIRST_POLL_S, CLOCK_POLL_S, CLOCK_RECHECK_S, CLOCK_RTT_SAMPLES, CLOCK_SAMPLES, CLOCK_SLEW, CLOCK_STEP_S,
} from "./constants.js";
import { abs, clamp, max, min } from "./values.js";

export class Clock {
  #samples = []; #offset; #target; #advancedAt; #polledAt = -Infinity; #pollInterval = CLOCK_FIRST_POLL_S;
  #wallOffset;  // the device's wall clock minus the local time, at the last request
  rtt = 0;
  unixOffset = 0;  // Unix time minus this clock, which shows world time

  /** Adds a sample: a request sent at the local time `sentAt` was answered with `serverTime` at `now`. */
  sample(sentAt, serverTime, now, unixOffset = 0) {
    this.unixOffset = unixOffset;
    const rtt = now - sentAt, offset = serverTime + rtt / 2 - now;
    this.read(now);
    // The round trip cannot explain such a difference: one of the clocks was set, or the device slept.
    if (abs(offset - this.#target) > CLOCK_STEP_S + rtt / 2) this.#samples = [];
    if (this.#samples.push({ rtt, offset }) > CLOCK_SAMPLES) this.#samples.shift();
    const fastestFirst = count => this.#samples.slice(-count).sort((a, b) => a.rtt - b.rtt);
    const recent = fastestFirst(CLOCK_RTT_SAMPLES);
    this.rtt = recent[recent.length - 1 >> 1].rtt;
    this.#target = fastestFirst(CLOCK_SAMPLES)[0].offset;
    if (!(abs(this.#target - this.#offset) <= CLOCK_STEP_S)) this.#offset = this.#target;
    this.#advancedAt = now;
  }

  /** Takes note of an update's timestamp. One from the future suggests that the server's clock has stepped. */
  observe(serverTime, now) {
    if (serverTime - now - this.#target > CLOCK_STEP_S + max(0, this.unixOffset))
      this.#pollInterval = min(this.#pollInterval, CLOCK_RECHECK_S);
  }

  /** The server's time. Before the first sample, the device's own. */
  read(now) {
    if (this.#offset === undefined) return Date.now() / 1000;
    const limit = CLOCK_SLEW * (now - this.#advancedAt);
    this.#offset += clamp(this.#target - this.#offset, -limit, limit);
    this.#advancedAt = now;
    return now + this.#offset;
  }

  /** Whether to request another sample now. If so, the caller must request it. */
  poll(now) {
    // On some systems the local time stands still while the device sleeps, and only the wall clock shows that.
    const wallOffset = Date.now() / 1000 - now, hasSlept = wallOffset - this.#wallOffset > CLOCK_STEP_S;
    if (hasSlept || this.#samples.length < CLOCK_SAMPLES) this.#pollInterval = CLOCK_FIRST_POLL_S;
    if (now - this.#polledAt < this.#pollInterval) return false;
    this.#pollInterval = min(2 * this.#pollInterval, CLOCK_POLL_S);
    this.#polledAt = now;
    this.#wallOffset = wallOffset;
    return true;
  }
}
