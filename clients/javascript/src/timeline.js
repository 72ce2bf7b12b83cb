// The render time of a room and its fields: docs/reference/netcode.md, "Timeline" and "Slow fields". Times are in
// seconds.
import {
  BEHIND_STEPS, CADENCE_GAPS, EASE_S, FIRST_STEP_S, JITTER_FACTOR, MAX_JITTER_S, PAUSE_S, RESYNC_S, SLEW, SLOW_STEPS,
  TIMELY_STEPS, WEIGHT,
} from "./constants.js";
import { abs, clamp, max, min } from "./values.js";

/** Approaches `target` at a rate that is proportional to the distance, up to SLEW. */
export function ease(value, target, elapsed) {
  elapsed = max(0, elapsed);
  return value + clamp((target - value) * (1 - Math.exp(-elapsed / EASE_S)), -SLEW * elapsed, SLEW * elapsed);
}

export class Timeline {
  #offset; #jitter = 0; #minStep = 0; #previous = [0, 0];
  #behind = BEHIND_STEPS * FIRST_STEP_S; #target = this.#behind; #advancedAt = 0;
  step = FIRST_STEP_S;  // the usual time between updates
  time = 0;  // the newest `t`

  setRates(sendHz, tickHz) {
    this.#minStep = 1 / sendHz;
    this.step = max(this.#minStep, tickHz && min(1 / tickHz, FIRST_STEP_S));
  }

  /** The room's time to draw at the local time `now`. */
  read(now) {
    this.#behind = ease(this.#behind, this.#target, now - this.#advancedAt);
    this.#advancedAt = now;
    return now - this.#behind;
  }

  /** Takes note of a message, whose `t` may be missing. Returns how its changes are placed on the timeline. */
  receive(t, now, isFull, isVolatile, replacesFields) {
    const before = this.read(now), source = +!!isVolatile, previous = this.#previous[source], gap = t - previous;
    const follows = gap > 0 && gap < TIMELY_STEPS * this.step, isReset = isFull || replacesFields;
    let jumped = false;
    if (t) {
      const sample = now - t, isNewClock = !(abs(sample - this.#offset) <= PAUSE_S);
      if (isNewClock) this.#offset = sample;
      else if (gap > 0) this.#measure(sample, isFull ? Infinity : gap);
      this.#target = this.#offset + BEHIND_STEPS * this.step + JITTER_FACTOR * this.#jitter;
      jumped = isNewClock || this.#behind - this.#target > RESYNC_S;
      if (jumped) this.#behind = this.#target;
      this.time = isNewClock ? t : max(this.time, t);
      this.#previous[source] = t;
    }
    const { step } = this, renderTime = now - this.#behind, isExact = !!t && !isFull && !isVolatile;
    const start = !isExact ? renderTime : follows ? previous : t - step;
    const end = isExact ? t : t ? max(t, renderTime + step / 2) : renderTime + BEHIND_STEPS * step;
    return { t, step, now, before, renderTime, jumped, isExact, isReset, isTimely: follows && !isReset, start, end };
  }

  #measure(sample, gap) {
    if (gap < PAUSE_S) this.step += WEIGHT * (clamp(gap, this.#minStep, TIMELY_STEPS * this.step) - this.step);
    this.#offset = min(sample, this.#offset + WEIGHT * (sample - this.#offset));
    this.#jitter += WEIGHT * (min(sample - this.#offset, MAX_JITTER_S) - this.#jitter);
  }
}

/** How often one field changes, and how far behind the room's render time it must therefore be drawn. */
export class Cadence {
  #gaps = Array(CADENCE_GAPS).fill(0); #interval = 0; #changedAt = 0; #delay = 0; #target = 0; #easedAt = 0;

  delay(now) {
    this.#delay = ease(this.#delay, this.#target, now - this.#easedAt);
    this.#easedAt = now;
    return this.#delay;
  }

  /** A message with this `t`, which may be missing, has given an existing entry a new value. */
  changed(t) {
    if (!t) return;
    const gap = t - this.#changedAt;
    this.#changedAt = t;
    if (gap <= 0 || gap >= PAUSE_S) return;
    this.#gaps = [...this.#gaps.slice(1), gap];
    this.#interval = [...this.#gaps].sort((a, b) => a - b)[CADENCE_GAPS >> 1];
  }

  /** The result of `Timeline.receive` as it applies to this field. */
  adjust(update) {
    const { t, step, isExact } = update, interval = this.#interval, isSlow = interval > SLOW_STEPS * step;
    const own = { ...update };
    own.before -= this.delay(update.now);
    this.#target = isSlow ? interval - step : 0;
    if (this.#delay - this.#target > RESYNC_S) {
      this.#delay = this.#target;
      own.jumped = true;
    }
    own.renderTime -= this.#delay;
    if (!isExact) own.start = own.renderTime;
    if (isSlow) {
      const gap = t - this.#changedAt, follows = gap > 0 && gap < TIMELY_STEPS * interval;
      own.isTimely = follows && !update.isReset;
      if (isExact) own.start = follows ? this.#changedAt : t - interval;
    }
    return own;
  }
}
