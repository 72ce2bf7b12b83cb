// The client's copy of a world: docs/reference/protocol.md and docs/reference/netcode.md, "Worlds".
import { AvatarInputs, WALK } from "./avatar.js";
import { DELAY_TICKS, MAX_STEER_DELAY_S, UPKEEP_S } from "./constants.js";
import { checkFields } from "./messages.js";
import { Route, Trajectory } from "./route.js";
import { notify } from "./shares.js";
import { ChunkLoader, WorldMap, applyPatch, keepWindow } from "./tiles.js";
import { ease } from "./timeline.js";
import { Unproxied, localTime, max, min, same } from "./values.js";

const WORLD_EVENTS = ["map", "chunk", "state", "tracked", "enter", "change", "leave", "event", "left"];

/** An entity in view. Its position is computed whenever it is read. */
class Entity extends Unproxied {
  #view;
  fields = {};

  /** `view`: the world's record of it, with its `trajectory` and the function `time` that says when that is drawn. */
  constructor(id, view) {
    super();
    this.id = id;
    this.#view = view;
  }

  get x() { return this.#view.trajectory.position(this.#view.time())[0]; }
  get y() { return this.#view.trajectory.position(this.#view.time())[1]; }
  get elevation() { return this.#view.trajectory.elevation(this.#view.time()); }
  get moving() { return this.#view.trajectory.isMoving(this.#view.time()); }
  get direction() { return this.#view.trajectory.direction(this.#view.time()); }
}

/** Sets fields, and returns whether any has changed. */
function setFields({ fields }, names, values) {
  const differing = names.filter((name, index) => !same(fields[name], values[index]));
  for (const name of differing) fields[name] = values[names.indexOf(name)];
  return differing.length > 0;
}

/** The client's copy of a world, and the application's interface to it. */
export class World extends Unproxied {
  #link; #room; #inputs; #loader; #loadsChunks; #upkeep; #listeners = new Map(); #calls = [];
  #views = new Map();  // id → { entity, route: the server's, trajectory, time, departure }
  #delayed = []; #delayTimer;  // { dueAt, leaving, events } of the frames that the render time has not reached
  #description; #epoch = -1; #delay; #easedAt;
  #editableChunks; #trackedRows = {};
  entities = new Map();
  state = {};
  tracked = new Map();
  me; map;
  gone;  // why the client is no longer in the world

  /** `link`: the client's interface for its rooms; see `Client.#link`. */
  constructor(name, link, chunks) {
    super();
    this.name = name;
    this.#link = link;
    this.#loadsChunks = chunks;
    this.#inputs = new AvatarInputs(link);
    this.#loader = new ChunkLoader((fields, done) => link.request({ msg: `${name}.chunk`, ...fields }, done), (map, area) => {
      if (map.digest === this.map.digest && !this.gone) this.#emit("chunk", area);
      this.#update();
    });
  }

  /** Calls `listener` for each event of this type, and at once for what the world has now. Returns a function that unsubscribes. */
  on(type, listener) {
    if (!WORLD_EVENTS.includes(type))
      throw new RangeError(`a world has no event type ${type}; use one of ${WORLD_EVENTS.join(", ")}`);
    const listeners = this.#listeners, others = () => listeners.get(type)?.filter(other => other !== listener) ?? [];
    listeners.set(type, [...others(), listener]);  // a new list, because `notify` may be waiting with the old one
    if (["map", "state", "tracked"].includes(type)) listener(this[type]);
    if (type === "enter") for (const entity of this.entities.values()) listener(entity);
    if (type === "left" && this.gone) listener(this.gone);
    return () => { listeners.set(type, others()); };
  }

  /** The server time at which other entities are drawn. */
  get renderTime() {
    const now = localTime(), rtt = this.#link.rtt();
    const goal = rtt / 2 + min(rtt / 2, MAX_STEER_DELAY_S) + DELAY_TICKS / this.#description.hz;
    this.#delay = this.#delay === undefined ? goal : ease(this.#delay, goal, now - this.#easedAt);
    this.#easedAt = now;
    return this.#link.now() - this.#delay;
  }

  steer(dx, dy) { if (this.#inputs.hold(dx, dy)) this.#update(); }

  walkTo(x, y, elevation) {
    this.#inputs.release();
    return this.input(WALK, this.map.floors && elevation != null ? { x, y, elevation } : { x, y });
  }

  input(method, args = {}) {
    checkFields(method, args);
    return this.#inputs.send(method, args, this.renderTime);
  }

  call(method, fields) { return this.#room.call(method, fields); }

  leave() {
    this.end("left");
    return this.#room.leave();
  }

  // --- the client's side ---

  /** Takes over the room that stands for the membership, and ends when that does. */
  async attach(room) {
    this.#room = room;
    if (!this.gone) this.#upkeep = setInterval(() => this.#update(), UPKEEP_S * 1000);
    try {
      for await (const event of room.events()) if (event.kind === "RoomLost") this.end("lost");
      this.end(room.gone ?? "closed");
    } catch (error) { this.end(error.why ?? "lost"); }
  }

  end(reason) {
    if (this.gone) return;
    this.#showDelayed(Infinity);
    this.gone = reason;
    this.#inputs.zone = undefined;
    clearInterval(this.#upkeep);
    this.#emit("left", reason);
  }

  /** A new connection begins, on which frames of any epoch are accepted. */
  restart(isNewSession) {
    this.#epoch = -1;
    this.#inputs.zone = undefined;
    if (isNewSession) this.#inputs.forget();
  }

  /** Applies a frame. Returns false if it is from a zone that the avatar has left. */
  receive(frame) {
    const { room: zone, t = 0, all, epoch, avatar = this.me?.id, world, ack, lost, gone = [], set = {}, events = [] } = frame;
    if (this.gone || (all ? epoch < this.#epoch : zone !== this.#inputs.zone)) return false;
    const rows = { ...set.near, [avatar]: set.self }, speed = this.me?.fields.speed;
    const hasMoved = all && this.#describe(world);
    this.#setTiles(frame);
    this.#setWorldWide(frame);
    this.#inputs.acknowledge(all ? ack ?? 0 : ack, lost);
    if (hasMoved) this.#inputs.teleported();
    if (all) {
      this.#epoch = epoch;
      this.#inputs.redirect(zone, world.any_angle);
    }
    const { renderTime } = this, modified = new Set(), wait = hasMoved ? 0 : min(t - renderTime, this.#delay);
    const later = { dueAt: localTime() + wait, leaving: [], events: [] }, isDelayed = wait > 0 || this.#delayed.length;
    for (const id of all ? this.#views.keys() : gone.map(path => path[1])) {
      const view = this.#views.get(id);
      if (!view || view.departure || id === avatar || all && rows[id]) continue;
      view.departure = later;
      later.leaving.push(view);
    }
    if (!isDelayed) this.#show(later);
    for (const id in rows) if (rows[id] && this.#setRow(id, rows[id], id === avatar, hasMoved, renderTime)) modified.add(id);
    const me = this.me = this.entities.get(avatar);
    if (set.own && setFields(me, this.#description.own, set.own) && speed !== undefined) modified.add(avatar);
    if (me.fields.speed !== speed) this.#inputs.steerAgain();
    for (const id of modified) this.#emit("change", this.entities.get(id));
    for (const [name, entity, x, y, fields] of events) {
      const event = { name, entity, x: x / 100, y: y / 100, fields };
      if (isDelayed && entity !== avatar) later.events.push(event);
      else this.#emit("event", event);
    }
    if (isDelayed && later.leaving.length + later.events.length) this.#delayed.push(later);
    this.#update(all);
    return true;
  }

  /** Takes the description of a full snapshot. Returns whether the avatar is on another map or instance now. */
  #describe(description) {
    const { map } = this.#description = description, hasMoved = map.name !== this.map?.name || map.instance !== this.map.instance;
    if (hasMoved) this.#showDelayed(Infinity);
    const keepsTiles = !hasMoved && same(map.layers, this.map.layers) && !!map.editable === this.map.editable;
    if (!keepsTiles) this.#editableChunks = new Map();
    if (!keepsTiles || map.digest !== this.map.digest)
      this.#emit("map", this.map = new WorldMap(map, map.editable ? this.#editableChunks : this.#loader.chunks));
    return hasMoved;
  }

  #setTiles({ window, tiles = [] }) {
    if (window) keepWindow(this.#editableChunks, window);
    for (const patch of tiles) {
      const square = applyPatch(this.map, this.#editableChunks, patch);
      if (square) this.#emit("chunk", square);
    }
  }

  /** Takes a frame's `state` and `tracked`, which are empty if a full snapshot lacks them. */
  #setWorldWide({ all, state = all && {}, tracked = all && {} }) {
    if (state && !same(state, this.state)) this.#emit("state", this.state = state);
    if (!tracked || same(tracked, this.#trackedRows)) return;
    const rows = Object.entries(this.#trackedRows = tracked);
    this.tracked = new Map(rows.map(([id, [map, instance, x, y]]) => [id, { map, instance, x: x / 100, y: y / 100 }]));
    this.#emit("tracked", this.tracked);
  }

  /** Shows the removals and events that are due at the local time `now`, and sets a timer for the next. */
  #showDelayed(now = localTime()) {
    const delayed = this.#delayed;
    while (delayed[0]?.dueAt <= now) this.#show(delayed.shift());
    clearTimeout(this.#delayTimer);
    if (delayed.length) this.#delayTimer = setTimeout(() => this.#showDelayed(), (delayed[0].dueAt - now) * 1000);
  }

  #show(frame) {
    for (const { entity, departure } of frame.leaving) if (departure === frame) {  // otherwise it has returned
      this.#views.delete(entity.id);
      this.entities.delete(entity.id);
      this.#emit("leave", entity);
    }
    for (const event of frame.events) this.#emit("event", event);
  }

  /** Returns whether an entity that was in view has changed. */
  #setRow(id, [kindIndex, numbers, ...values], isAvatar, hasMoved, renderTime) {
    const kind = this.#description.kinds[kindIndex], known = this.#views.get(id);
    const view = known ?? { time: isAvatar ? this.#link.now : () => this.renderTime };
    const entity = view.entity ??= new Entity(id, view), previous = view.route;
    const isNewRoute = hasMoved || !same(numbers, previous?.numbers), hasNewFields = setFields(entity, kind.fields, values);
    entity.kind = kind.name;
    view.departure = undefined;
    if (isNewRoute) {
      const route = view.route = new Route(numbers);
      if (!known || hasMoved) view.trajectory = new Trajectory(route);
      else if (!isAvatar) view.trajectory.add(route, max(route.start, renderTime), renderTime, route.isTeleportFrom(previous));
      else view.hasTeleported = route.isTeleportFrom(previous);
      if (view.hasTeleported) this.#inputs.teleported();
    }
    if (known) return isNewRoute || hasNewFields;
    this.#views.set(id, view);
    this.entities.set(id, entity);
    this.#emit("enter", entity);
    return false;
  }

  /** Shows and sends what is due, predicts the avatar, and loads the chunks around it. */
  #update(loadsChunks = true) {
    if (this.gone) return;
    const view = this.#views.get(this.me.id), time = this.#link.now();
    this.#showDelayed();
    this.#inputs.flush(time);
    const route = this.#inputs.predict(view.route, this.me.fields.speed, this.map);
    if (view.hasTeleported || !same(route.numbers, view.trajectory.route.numbers)) view.trajectory.add(route, time, time, view.hasTeleported);
    view.hasTeleported = false;
    if (loadsChunks && this.#loadsChunks && !this.map.editable && this.#link.isReady())
      this.#loader.loadAround(this.map, route.position(time), this.#description.sight);
  }

  /** Listeners run after the whole frame has been applied. */
  #emit(type, value) {
    const listeners = this.#listeners.get(type);
    if (listeners?.length && this.#calls.push([listeners, value]) === 1) queueMicrotask(() => notify(this.#calls.splice(0)));
  }
}
