// Entity interpolation: docs/reference/netcode.md, "Interpolation". Times are in seconds.
import { FAR, GLIDE_S, LATE_FACTOR, PAUSE_S, TIMELY_STEPS } from "./constants.js";
import { Mixer, usualDistance } from "./mixer.js";
import { Cadence } from "./timeline.js";
import { empty, max, min } from "./values.js";

/** What the tracks of a field share to recognize teleports. */
class Pace {
  snap;  // the game's distance, if it has given one
  usual = 0;  // the distance of a step of the field's fast entries, before the current message
  longest = 0;  // the longest step in the current message
}

/** The values of one entry on the room's timeline. A point without a value means that the entry does not exist. */
class Track {
  #mixer; #points; #usual = 0; #glideFrom; #glideStart = 0; #glideEnd = 0;
  #farDistance = 0; #farAt = 0;  // the last move, if it was far and unconfirmed

  constructor(mixer, time, value) {
    this.#mixer = mixer;
    this.#points = [{ time, value, isFirst: true }];
  }

  get exists() { return this.#points.at(-1).value !== undefined; }

  /** Forgets the points that are no longer needed. Returns false once the entry has disappeared. */
  prune(renderTime) {
    const points = this.#points;
    while (points.length > 1 && points[1].time <= renderTime) points.shift();
    return points.length > 1 || points[0].value !== undefined;
  }

  draw(renderTime, now) {
    this.prune(renderTime);
    const [from, to] = this.#points, mixer = this.#mixer;
    if (from.value === undefined || renderTime < from.time) return undefined;
    const part = !to || to.jumps ? 0 : (renderTime - from.time) / (to.time - from.time);
    const value = mixer.mix(from.value, to?.value, part);
    if (now >= this.#glideEnd) return value;
    return mixer.mix(value, this.#glideFrom, (this.#glideEnd - now) / (this.#glideEnd - this.#glideStart));
  }

  /** The timeline has jumped: glides from what was drawn to the newest value. */
  restart({ before, renderTime, now }) {
    this.#glide(this.draw(before, now), now, GLIDE_S);
    this.#points = [{ time: renderTime, value: this.#points.at(-1).value }];
  }

  add(value, { now, renderTime, start, end, isTimely, isExact, isReset }, pace) {
    this.prune(renderTime);
    const points = this.#points, last = points.at(-1), time = max(end, last.time);
    if (last.value === undefined) {
      this.#usual = this.#farDistance = 0;
      points.push({ time: isExact ? time : last.time, value, isFirst: true });
      return;
    }
    this.#mixer.warnIfNested(last.value, value, pace.snap);
    const distance = this.#mixer.travel(last.value, value), usual = this.#usual || pace.usual, late = renderTime - start;
    let jumps = false;
    if (pace.snap != null) jumps = distance > pace.snap;
    else if (isTimely || isExact && !isReset) jumps = this.#isTeleport(distance, usual, start, end, pace) && (isExact || usual > 0);
    else if (usual > 0 && distance > FAR * usual) {
      this.#glide(this.draw(renderTime, now), now, GLIDE_S);
      this.#points = [{ time: renderTime, value }];
      return;
    }
    if (jumps) this.#glideEnd = 0;
    else if (late > 0) this.#glide(this.draw(renderTime, now), now, min(PAUSE_S, LATE_FACTOR * late));
    if (last.time < start) points.push({ time: start, value: last.value });
    points.push({ time, value, jumps });
  }

  /** An entry that was moving disappears on reaching its last position, instead of hanging there for a step. */
  remove({ start, end }) {
    const last = this.#points.at(-1);
    this.#points.push({ time: last.time >= start && !last.isFirst ? last.time : max(end, last.time) });
  }

  /** A far move is a teleport, unless it directly follows a similar one. Learns from all other moves. */
  #isTeleport(distance, usual, start, end, pace) {
    if (!distance) return false;
    const previous = end - this.#farAt < TIMELY_STEPS * (end - start) ? this.#farDistance : 0;
    const isTeleport = distance > FAR * usual && (distance > FAR * previous || previous > FAR * distance);
    this.#farDistance = isTeleport ? distance : 0;
    this.#farAt = end;
    if (isTeleport) return true;
    this.#usual = usualDistance(this.#usual, distance);
    pace.longest = max(pace.longest, distance);
    return false;
  }

  #glide(from, now, duration) {
    this.#glideFrom = from;
    this.#glideStart = now;
    this.#glideEnd = max(this.#glideEnd, now + duration);
  }
}

/** The tracks of all entries of one field. */
export class Smoother {
  #tracks = new Map(); #cadence = new Cadence(); #pace = new Pace(); #update;

  constructor(field) { this.mixer = new Mixer(field); }

  configure(options) {
    this.mixer.configure(options);
    this.#pace.snap = options.snap ?? this.#pace.snap;
  }

  /** Call for every message before its changes, with the result of `Timeline.receive`. */
  begin(roomUpdate) {
    const update = this.#update = this.#cadence.adjust(roomUpdate), pace = this.#pace;
    pace.usual = usualDistance(pace.usual, pace.longest);
    pace.longest = 0;
    for (const [key, track] of this.#tracks) {
      if (update.jumped) track.restart(update);
      if (!track.prune(update.renderTime)) this.#tracks.delete(key);
    }
  }

  /** An entry has a new value, which the smoother keeps; undefined if it was removed. */
  change(key, value) {
    const track = this.#tracks.get(key), update = this.#update;
    this.mixer.observe(value);
    if (value === undefined) {
      if (update.isExact) track?.remove(update);
      else this.#tracks.delete(key);
    } else if (track) {
      if (track.exists) this.#cadence.changed(update.t);
      track.add(value, update, this.#pace);
    } else this.#tracks.set(key, new Track(this.mixer, update.isExact ? update.end : update.renderTime, value));
  }

  draw(renderTime, now) {
    const entries = empty();
    renderTime -= this.#cadence.delay(now);
    for (const [key, track] of this.#tracks) {
      const value = track.draw(renderTime, now);
      if (value !== undefined) entries[key] = value;
    }
    return entries;
  }
}
