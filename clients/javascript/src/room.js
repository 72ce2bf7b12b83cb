// The client's copy of one room.
import { CallError } from "./errors.js";
import { Inputs } from "./inputs.js";
import { Prediction } from "./prediction.js";
import { Shares } from "./shares.js";
import { Stream } from "./stream.js";
import { empty, localTime, max, merge, min } from "./values.js";

/** The client's copy of one room, and the application's interface to it. */
export class Room extends Shares {
  // The seq when the membership began; earlier events are not a gap.
  #call; #link; #inputs; #mirrorsValues; #startSeq = Infinity;
  isMember = false;       // a member, with the full state if the room has one
  wasReturned = false;    // a join has returned it to the application
  wasRequested;           // `Client.room` has returned it
  keptUntil;              // if it has ended before either
  earlyEvents = [];          // events received on this connection before the join reply
  state = new Map();  // key → Map of sender → value
  gone;               // why the membership has ended: closed, removed or left
  message;            // the join request, for rejoining after a new login
  tickHz = 0; sendHz = 0;

  /** `link`: the client's interface for its rooms; see `Client.#link`. */
  constructor(name, link, capacity) {
    super();
    this.name = name;
    this.#link = link;
    this.#inputs = new Inputs(this, link);
    const explain = error => { throw this.gone && error.error === "forbidden" ? this.#ended("forbidden") : error; };
    this.#call = (method, fields) => link.call(method, fields, name).catch(explain);
    this.stream = new Stream(capacity, { kind: "RoomGap", room: name }, -1);
  }

  get last() { return this.stream.last; }
  get ack() { return this.#inputs.ack; }
  get time() { return this.timeline.time; }
  get renderTime() { return this.timeline.time && this.timeline.read(localTime()); }

  /** Mirrors the volatile values only from its first use, because that costs CPU time in rooms that have many. */
  get shared() {
    if (!this.#mirrorsValues) {
      this.#mirrorsValues = true;
      this.change({ set: Object.fromEntries([...this.state].map(([key, by]) => [key, Object.fromEntries(by)])) }, true);
    }
    return super.shared;
  }

  events() { return this.stream; }
  call(method, fields) { return this.#call(method, fields); }
  input(method, args = {}) { return this.#inputs.send(method, args); }
  predict(field, options) { return new Prediction(this, this.#inputs, field, options, this.#link.isDev()); }
  async send(fields) { return (await this.#call("room.send", fields)).seq; }
  update(key, value) { return this.#call("room.update", { key, value }); }

  #ended(error) { return new CallError({ error, reason: `no longer a member of ${this.name}: ${this.gone}` }); }

  async leave() {
    if (this.gone) throw this.#ended("not_found");  // don't end a newer membership of the same room
    return this.#call("room.leave");
  }

  async who() {
    const names = [];
    for (;;) {
      const { members, more } = await this.#call("room.who", { after: names.at(-1) ?? "" });
      names.push(...members);
      if (!more || !members.length) return names;
    }
  }

  /** Applies a join reply. `fresh`: the join was sent only once, so buffered events predate it. */
  joined({ history }, { seq, key }, fresh) {
    this.#begin(seq, history);
    if (key) return this.key = key;  // shared state: the membership starts with the full state
    this.isMember = true;
    for (const message of this.earlyEvents.splice(0)) if (!fresh) this.received(message);
  }

  /** Positions the stream at the start of a membership, allowing for up to `history` replayed events. */
  #begin(seq, history = 0) {
    if (this.last >= 0 && (seq >= this.last || this.isMember)) return;  // a lower seq means a recreated room
    this.stream.last = max(0, seq - history);
    this.#startSeq = seq;
  }

  /** Handles a room event. `history`: the largest that a pending join of this room has requested. */
  received(message, history) {
    if (message.msg === "room.shared") this.#stateReceived(message, history);
    else this.#eventReceived(message);
  }

  #stateReceived(message, history) {
    if (message.all) {
      if (message.seq < this.last) this.stream.last = -1;  // the room was recreated
      this.#begin(message.seq, history);
      this.earlyEvents = [];
      this.key = message.key ?? this.key;
      this.live = message.live;
      this.tickHz = message.tick_hz ?? 0;
      this.sendHz = message.send_hz ?? 0;
      if (this.sendHz) this.timeline.setRates(this.sendHz, this.tickHz);
      this.stale = false;
      this.isMember = true;
    }
    if (this.isMember) this.#inputs.received(message, this.change(message));
  }

  #eventReceived({ msg, room, seq, from: sender, ...fields }) {
    if (msg === "room.message") {
      if (seq <= this.last) return;
      this.stream.last = max(this.last, min(seq - 1, this.#startSeq));
      this.#startSeq = min(seq, this.#startSeq);
      this.stream.number(seq, { kind: "RoomMessage", room, seq, sender, fields });
    } else if (msg === "room.gap" && fields.hidden && fields.to > this.last) {
      this.stream.skip(this.#startSeq + 1, sender - 1, "skipped");
      this.#startSeq = min(sender, this.#startSeq);
      this.stream.last = fields.to;  // silently, because the events are for other members
    } else if (msg === "room.anew") this.stream.last = min(this.last, seq);
    else if (msg === "room.gap" && this.last >= 0) this.stream.skip(sender, fields.to, "gone");
    else if (msg === "room.state") {
      const changes = fields.changes.map(({ from, key, value = null }) => ({ sender: from, key, value }));
      this.#changeValues(fields.t, fields.all ? this.#removedValues().concat(changes) : changes);
    } else if (msg === "room.left") {
      this.stream.put({ kind: "RoomLeft", room, reason: fields.reason });
      return this.end(fields.reason);
    }
    this.isMember = true;
  }

  /** Ends the membership and its event stream. */
  end(reason) {
    this.isMember = false;
    this.gone = reason || "removed";
    this.stream.end();
  }

  /** Resets the room after the session has expired. It is rejoined if the application had joined it. */
  forget() {
    this.isMember = false;
    this.earlyEvents = [];
    this.#changeValues(0, this.#removedValues());
    if (this.message) return;
    this.#startSeq = Infinity;  // a plugin may add the user again; the full state shows if the room was recreated
    if (!this.key) this.stream.last = -1;
  }

  /** Changes that remove all values. */
  #removedValues() {
    return [...this.state].flatMap(([key, by]) => [...by.keys()].map(sender => ({ sender, key, value: null })));
  }

  #changeValues(time, changes) {
    for (const { sender, key, value } of changes) {
      const by = this.state.get(key) ?? new Map();
      if (value === null) by.delete(sender); else by.set(sender, value);
      if (by.size) this.state.set(key, by); else this.state.delete(key);
    }
    if (changes.length) this.stream.put({ kind: "RoomChange", room: this.name, time, changes });
    if (!this.#mirrorsValues) return void this.timeline.receive(time, localTime(), false, true);
    const gone = changes.map(({ key, sender }) => [key, sender]), set = empty();
    for (const { sender, key, value } of changes) if (value !== null) merge(set, { [key]: { [sender]: value } });
    this.change({ gone, set, t: time }, true);
  }
}
