// Connections, the session and calls.
import { Clock } from "./clock.js";
import { CompactDecoder } from "./compact.js";
import {
  CALLS_IN_FLIGHT, CLOSE_KICKED, CLOSE_REPLACED, CONNECTIONS_PER_CALL, FIRST_PAUSE_MS, LINE_SILENCE_MS, LIVE_SILENCE_MS,
  LIVE_TICK_HZ, LONGEST_PAUSE_MS, MAX_INPUT_BYTES, MAX_RTT_S, REMEASURE_S, ROOMS, RTT_DECAY, SAY_OPEN_EVERY_IDS,
  SILENCE_MS, SLOW_RTT_S, SLOW_TOKEN_MS, TLS_RECORD_BYTES, TOKEN_WAIT_MS, UNREAD_EVENTS, UPLOAD_BYTES_PER_S,
} from "./constants.js";
import { CallError, SessionOver, errorOf, forCall } from "./errors.js";
import { checkFields, toJson } from "./messages.js";
import { Room } from "./room.js";
import { Shares } from "./shares.js";
import { Stream } from "./stream.js";
import { base64, localTime, max, min } from "./values.js";
import { World } from "./world.js";

const RETRYABLE = ["unavailable", "overloaded", "rate_limited", "timeout"];
const SLOW_NETWORK_MS = 10000, OPEN_MS = 5000;  // see docs/reference/clients.md
const MAX_HISTORY = 256;
const UNCLAIMED_ROOM_S = 5;
const MAX_RESUME_BYTES = 3072, ID_BYTES = 22;
const PADDING_S = 2;  // for this long after an input, the gateway may read the connection only once per tick
const now = () => performance.now();
const bytes = text => new TextEncoder().encode(text).length;

function some(map, test) {
  for (const value of map.values()) if (test(value)) return true;
  return false;
}

const isStale = room => room.stale, isLive = room => room.isMember && (room.live || room.tickHz >= LIVE_TICK_HZ);
const joins = call => call.message.msg === "room.join", leaves = call => call.message.msg === "room.leave";
const isMove = call => joins(call) || leaves(call);
/** Whether the call addresses this room, by its name or by its kind. */
const covers = (call, room) => room === call.room || `${room}`.startsWith(`${call.room}:`);
/** Joins and leaves of a room are serialized, and other calls to that room wait behind them. */
const waitsFor = (call, earlier) => isMove(call)
  ? covers(call, earlier.room) || covers(earlier, call.room) : call.room === earlier.room;

const unsaved = new Map();  // name → a login that localStorage has not taken, because it is missing, blocked or full

function newKey() {
  // The key is the player's only credential, so Math.random is no substitute.
  const random = globalThis.crypto?.getRandomValues?.(new Uint8Array(32));
  if (!random) throw new TypeError("keep: needs crypto.getRandomValues; in React Native, import react-native-get-random-values");
  return `key-${base64(random).replace(/[+/=]/g, sign => ({ "+": "-", "/": "_" })[sign] ?? "")}`;
}

/**
 * Returns the persistent guest login stored under `name`: a device key, generated on first use, and the user name once
 * it is known. If `user` is given, it is stored for future logins.
 */
function storedLogin(name, user) {
  let text = unsaved.get(name);
  try { text ??= localStorage[name]; } catch {}
  let login;
  try {
    login = { ...JSON.parse(text ?? "{}"), ...user && { user } };
  } catch {
    throw new SyntaxError(`keep: localStorage.${name} is not a login; choose another name, or remove it`);
  }
  login.token ??= newKey();
  text = JSON.stringify(login);
  try {
    localStorage[name] = text;
    unsaved.delete(name);
  } catch {
    if (!unsaved.has(name)) console.warn("keep: cannot write to localStorage; this guest account will be lost");
    unsaved.set(name, text);
  }
  return login;
}

/** A user's session with a cluster, through any of its gateways. */
export class Client extends Shares {
  #options; #urls; #socket; #timer; #failures = 0; #readySince = 0; #lastError;
  #token = ""; #nextId = 1; #calls = new Map(); #waiting = [];
  #hello = { keepalive_ms: 30000, limits: { message_bytes: 65536 } };
  #silentGateways = 0; #renewal; #lastTrafficAt; #stream; #opened; #error; #close;
  #closed = new Promise(done => { this.#close = done; });
  #refusal; #decoder; #clock = new Clock(); #helloAt; #warned = new Set();
  #requests = new Map(); #requestCount = 0;  // id → callback, for requests that end with their connection
  #timerDueAt = Infinity; #silentAt; #silenceStepMs; #pings;  // see #scheduleSilenceCheck
  #roundTripS = 0; #measuredAt = 0;  // see #measureRoundTrip
  #pingTimes;  // when the unanswered pings of this connection were sent
  #awaitsToken; #lateToken; #lateTokenUntil = 0;  // see #fetchToken
  #retryAt = 0;  // no connection is made before this time
  #reachable = new Set(); #isPatient;  // see #fetchRefusal
  #parts;  // of a long message
  #openMs; #openTimer;
  #isInLine;  // whether the gateway has sent `login.waiting` for the pending login or resume
  #place;  // the last one that was reported; like the place itself, it outlasts a connection
  #passesSlots;  // whether this gateway accepts `next` in a logout
  #inputAt = -Infinity; #wakeBytes = 0; #needsPadding = false;
  #link = {
    call: (method, fields, room) => this.#startCall(method, fields, room),
    request: (message, done) => this.#request(message, done),
    sendInput: (frame, time) => this.#sendInput(frame, time),
    warnRejected: rejection => this.#warnRejected(rejection),
    isReady: () => this.#isReady,
    isDev: () => !!this.#hello.dev,
    now: () => this.#worldTime(),
    rtt: () => this.#clock.rtt,
  };
  #worlds = new Map();  // name → { world, joining }. One that has ended stays, to absorb its late frames.
  #gameStates = new Map();
  #unclaimed = new Map();  // name → a room that has ended before the application asked for it
  rooms = new Map();
  state = "new";

  constructor(gateways, options = {}) {
    super();
    const build = options?.build ?? 0;
    if (!Number.isSafeInteger(build) || build < 0) throw new TypeError("build: must be a whole number, such as 10203 for 1.2.3");
    this.#urls = [gateways].flat().map(url => /^(ws|http)s?:\/\//.test(url) ? url.replace(/^http/, "ws")
      : `${globalThis.location?.protocol === "https:" ? "wss" : "ws"}://${url}/`);
    this.#options = {
      patienceMs: 0, inFlight: CALLS_IN_FLIGHT, events: UNREAD_EVENTS, compact: true, WebSocket: globalThis.WebSocket,
      ...options,
    };
    this.#stream = new Stream(this.#options.events, { kind: "EventsLost" });
  }

  static open(gateways, options) { return new Client(gateways, options).open(options?.openMs); }

  /** Log in. */
  async open(openMs = OPEN_MS * max(2, this.#urls.length)) {
    this.#openMs = openMs;
    this.#connect();
    const { document } = globalThis;
    const onVisibilityChange = () => {
      if (this.#isReady && this.#isLive) this.#scheduleSilenceCheck();
      // A hidden page gets neither key events nor animation frames, so it would never notice the release.
      if (document.hidden) for (const { world } of this.#worlds.values()) world.steer(0, 0);
    };
    const onOnline = () => {
      if (!/waiting|connecting/.test(this.state) || now() < this.#retryAt) return;
      this.#disconnect();
      this.#connect();
    };
    for (const [source, ...listener] of [[document, "visibilitychange", onVisibilityChange], [globalThis, "online", onOnline]]) {
      source?.addEventListener?.(...listener);
      this.#closed.then(() => source?.removeEventListener?.(...listener));
    }
    return new Promise((resolve, reject) => { this.#opened = { resolve, reject }; });
  }

  #stopOpenTimer() {
    clearTimeout(this.#openTimer);
    this.#openTimer = undefined;
  }

  /** Calls a method that returns `user`. If that is another player, logs in as them. */
  async signIn(method, fields) {
    const result = await this.call(method, fields), { user } = result;
    if (!user || user === this.user) return result;
    if (!this.#isReady) throw new SessionOver("closed");
    this.#send({ msg: "logout", next: this.#passesSlots ? user : undefined });
    for (const room of this.#allRooms) room.end("left");
    this.#abandonSession(new SessionOver("closed", "the client has signed in as another player"));
    this.rooms.clear();
    this.#unclaimed.clear();
    this.#token = this.oid = "";
    this.#stream.last = 0;
    this.#options.user = user;
    await this.open(this.#options.openMs);
    return result;
  }

  /** Log out and close. */
  close() {
    if (this.#isReady) {
      this.#setState("leaving");
      this.#send({ msg: "logout" });
      this.#setTimer(2000, () => this.#end("closed"));
    } else if (this.state !== "leaving") this.#end("closed");
    return this.#closed;
  }

  /** Calls a method and returns the fields of its result. It runs exactly once, even if connections drop. */
  call(method, fields) { return this.#startCall(method, fields); }

  /** Resolves to the result, or with `wantsRoom` to the joined room. `room`: the room that the call addresses. */
  #startCall(method, fields, room, wantsRoom) {
    return new Promise((resolve, reject) => {
      checkFields(method, fields ?? {}, room);
      const message = { ...fields };
      message.msg = `${method}`;
      message.id = undefined;
      if (room) message.room = room;
      // Events use the normalized name.
      if (message.msg.startsWith("room.")) message.room = message.room?.normalize?.();
      const text = this.#encode(message), retryUntil = now() + this.#options.patienceMs;
      if (this.#error) throw forCall(this.#error);
      const call = {
        message, text, room: message.room, wantsRoom, resolve, reject, retryUntil, sends: 0, connections: 0, id: 0,
      };
      if (leaves(call)) this.#leave(call);
      this.#waiting.push(call);
      this.#startWaiting();
    });
  }

  /** Checks the size locally: the gateway replies to other invalid messages, but disconnects after an oversized one. */
  #encode(message, limit = this.#hello.limits.message_bytes - ID_BYTES) {
    const text = toJson(message);
    if (text.length * 3 > limit && bytes(text) > limit)
      throw new CallError({ error: "too_large", reason: `the message is longer than the limit of ${limit} bytes` });
    return text;
  }

  /** The server's clock, in Unix seconds. */
  now() { return this.#worldTime() + this.#clock.unixOffset; }

  #worldTime() {
    this.#pollClock();
    return this.#clock.read(localTime());
  }

  /** The round-trip time, in seconds. */
  get rtt() {
    this.#pollClock();
    return this.#clock.rtt;
  }

  /** The clock is sampled only while the program reads it, so that an idle client sends nothing. */
  #pollClock() {
    const sentAt = localTime();
    if (this.#isReady && this.#clock.poll(sentAt))
      this.#request({ msg: "time" }, reply => reply?.time && this.#sampleClock(sentAt, reply.time, reply));
  }

  #sampleClock(sentAt, serverTime, reply) {
    this.#measureRoundTrip(sentAt);
    this.#clock.sample(sentAt, serverTime, localTime(), reply.unix_offset);
  }

  /** Joins a room by name, or by kind through matchmaking. Its last `history` messages are replayed first. */
  async join(name, { history, ...fields } = {}) {
    for (;;) {
      const room = await this.#startCall("room.join", { ...fields, history }, name, true);
      // If an earlier join returned the room and it was left since, that leave ended the earlier membership. This join
      // needs a new one.
      if (room.gone === "left" && room.wasReturned) continue;
      room.wasReturned = !room.gone;
      return room;
    }
  }

  /** Watches an object, given as `KIND:NAME` or by its ID. Resolves to a read-only room with its shared fields. */
  watch(target) { return this.join(`cs.watch:${target}`); }

  /** Joins a world. Resolves when the avatar and its surroundings have arrived. */
  world(name, { chunks = true } = {}) {
    name = name.normalize();
    const current = this.#worlds.get(name);
    if (current && !current.world.gone) return current.joining;
    const entry = { world: new World(name, this.#link, chunks) };
    this.#worlds.set(name, entry);
    return entry.joining = this.#joinWorld(entry.world, !!chunks);
  }

  async #joinWorld(world, chunks) {
    const { name } = world, wasMember = this.rooms.get(name)?.isMember;
    try {
      const room = await this.join(name, { chunks, floors: true });
      if (!world.me) {
        if (room.gone) throw new CallError({ error: "forbidden", reason: `no longer a member of ${name}: ${room.gone}` });
        if (!wasMember) await room.leave();
        throw new CallError({ error: "not_found", reason: `${name} is a room, not a world: use join, or check the name` });
      }
      world.attach(room);
      return world;
    } catch (error) {
      world.end("lost");
      this.#worlds.delete(name);
      throw error;
    }
  }

  /** Returns a room that the client is in, or that a plugin is about to add the user to. */
  room(name) {
    name = name.normalize();
    // A resume can replay a whole match before the application has read the event that names its room.
    const ended = this.#unclaimed.get(name);
    if (this.#unclaimed.delete(name) && localTime() < ended.keptUntil) return ended;
    const isNew = !this.rooms.has(name), room = this.#room(name);
    room.wasRequested = true;
    if (isNew) this.#waitForMembership(room);
    return room;
  }

  #room(name) {
    this.#unclaimed.delete(name);
    if (!this.rooms.has(name))
      this.rooms.set(name, new Room(name, this.#link, this.#options.events));
    return this.rooms.get(name);
  }

  /** If the user is never added to the room, logs a warning, and eventually ends its event stream. */
  async #waitForMembership(room) {
    const reason = `room ${room.name}: this client has not joined it, and no plugin has put its user there`;
    for (const wait of [5000, 595000]) {
      await new Promise(done => { room.timer = setTimeout(done, wait); });
      if (room.isMember || room.gone) return;
      try { return await this.call("room.who", { room: room.name, limit: 1 }); }
      catch ({ error }) { if (error === "forbidden") console.warn(reason); }
    }
    room.stream.end(new CallError({ error: "not_found", reason }));
    this.rooms.delete(room.name);
  }

  /** The shared fields of one of the game's states. They are empty until the server has sent them. */
  gameState(name) {
    if (!this.#gameStates.has(name)) this.#gameStates.set(name, new Shares());
    return this.#gameStates.get(name);
  }

  /** Events for this user only. */
  events() { return this.#stream; }

  // --- connections ---

  get #isReady() { return this.state === "ready"; }

  #setState(state) {
    this.state = state;
    // Deferred, so that the callback cannot interrupt a transition by throwing or by closing the client.
    queueMicrotask(() => this.#options.onstate?.(state));
  }

  #setTimer(ms, callback, dueAt = Infinity) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(callback, ms);
    this.#timerDueAt = dueAt;
  }

  #connect() {
    // After a wait in line, the timeout of `open` restarts here, and not when the connection is lost: a hidden tab may
    // run its timers only once a minute, and would give up in the moment in which it reconnects.
    if (!this.oid) this.#openTimer ??= setTimeout(() =>
      this.#end("unreachable", `no session at ${this.#urls}: ${this.#refusal || this.failure}`), this.#openMs);
    this.#setState("connecting");
    this.#lastError = undefined;
    this.#pingTimes = [];
    this.#parts = "";
    const [url] = this.#urls, socket = new this.#options.WebSocket(url, "connserver.v1.json");
    const ifCurrent = callback => event => { if (socket === this.#socket) callback(event); };
    this.#socket = socket;
    this.#isPatient = this.#reachable.delete(url);
    this.#decoder = new CompactDecoder(name =>
      this.rooms.get(name)?.time || this.#clock.read(localTime()) + this.#clock.unixOffset);
    socket.binaryType = "arraybuffer";
    this.#scheduleSilenceCheck();
    socket.onopen = ifCurrent(() => {
      this.#setState("entering");
      this.#reachable = new Set();
      this.#scheduleSilenceCheck();
      this.#helloAt = localTime();
      const { compact, build, onwaiting } = this.#options;
      const line = onwaiting ? true : undefined;
      this.#send({ msg: "hello", protocol: 1, waiting_ms: 1000, padding: true, parts: true, compact: !!compact, build, line });
      this.#sendLogin();
    });
    socket.onmessage = ifCurrent(({ data }) => this.#received(data));
    // in some browsers no close event follows if connecting fails
    socket.onerror = ifCurrent(() => { if (this.state === "connecting") this.#lost(url); });
    socket.onclose = ifCurrent(({ code, reason }) => this.#lost(`${url}: ${reason || code}`, 0, code));
  }

  #disconnect() {
    const socket = this.#socket;
    this.#socket = undefined;
    this.#isInLine = false;
    this.#inputAt = -Infinity;
    socket?.close();
    for (const done of this.#requests.values()) done();
    this.#requests.clear();
  }

  /**
   * Browsers hide why a WebSocket failed to connect, so ask the gateway over HTTP. An answer also shows that the
   * network works, so the next attempt gets the time that a browser needs to get past a dead IP address of the name.
   */
  async #fetchRefusal(url) {
    const reachable = this.#reachable;
    try {
      const reply = await fetch(new URL("refusal", url.replace(/^ws/, "http")), { cache: "no-store" });
      this.#refusal = (await reply.json()).refused;
      reachable.add(url);
      if (this.#refusal) console.error(this.#refusal);
    } catch {}  // the gateway is unreachable
  }

  /** Handles a lost or abandoned connection: backs off, then tries the next gateway. */
  #lost(reason, waitMs = 0, code) {
    if (this.state === "connecting" && (this.#pings > 1 || this.#refusal === undefined && !this.oid)) {
      this.#refusal ??= "";
      this.#fetchRefusal(this.#urls[0]);
    }
    this.failure = this.#lastError ?? reason;
    this.#disconnect();
    if (this.state === "leaving") return this.#end("closed");
    if (this.#isReady) {
      const final = { [CLOSE_REPLACED]: this.#failures < 2 && "replaced", [CLOSE_KICKED]: "kicked" }[code];
      if (final) return this.#end(final);
      if (now() - this.#readySince >= LONGEST_PAUSE_MS) this.#failures = 0;
    }
    this.#setState("waiting");
    if (this.#awaitsToken) {
      this.failure = "the token has not arrived";
      waitMs = TOKEN_WAIT_MS;
    } else this.#urls.push(this.#urls.shift());
    this.#retryAt = now() + waitMs;
    const rounds = ++this.#failures / this.#urls.length;
    // A timeout has been pause enough.
    const longest = min(LONGEST_PAUSE_MS, FIRST_PAUSE_MS * 2 ** (rounds % 1 || this.#pings > 1 ? 0 : rounds - 1));
    this.#setTimer(max(waitMs, longest * Math.random()), () => this.#connect());
  }

  /**
   * Whether a large state may be downloading. That looks like silence unless it comes in parts, since a WebSocket
   * reports only complete frames.
   */
  get #isLoading() {
    return this.#isReady && (some(this.#calls, joins) || some(this.rooms, isStale));
  }

  /**
   * Whether the shorter silence timeout of real-time rooms applies. Not in a hidden page, so that a phone can sleep.
   */
  get #isLive() {
    return !globalThis.document?.hidden && some(this.rooms, isLive);
  }

  /** Schedules the next silence check. A gateway that stays silent is pinged twice, then abandoned for the next one. */
  #scheduleSilenceCheck(pings = 0) {
    const { silenceMs } = this.#options, live = this.#isLive;
    const idle = this.#isReady && !this.#calls.size && !pings && !silenceMs && !live;
    // if every gateway timed out, the network may be slow
    const slow = this.#silentGateways - (this.#isLoading && !silenceMs ? 0 : this.#urls.length);
    const doublings = this.state !== "connecting" ? min(slow, 3) : this.#isPatient ? 4 : 0;
    // On a slow line, each check waits for a round trip, or no ping could be answered in time.
    const usualMs = max(live ? LIVE_SILENCE_MS : SILENCE_MS, 3 * 1000 * this.#roundTripS);
    const lineMs = this.#isInLine ? LINE_SILENCE_MS : 0;
    const limit = max(silenceMs ?? usualMs, lineMs, slow < 0 ? 0 : SLOW_NETWORK_MS * 2 ** doublings);
    // an idle client delays the ping by the time it has been idle, up to the keepalive interval
    const time = now();
    const ms = limit / 3 + (idle && min(SILENCE_MS + time - this.#lastTrafficAt, this.#hello.keepalive_ms));
    this.#pings = pings;
    this.#silenceStepMs = ms;
    this.#silentAt = time + ms;
    // This runs for every message, so a timer that is due earlier is left alone, and finds the new deadline when it fires.
    if (this.#silentAt < this.#timerDueAt) this.#setTimer(ms, this.#checkSilence, this.#silentAt);
  }

  #checkSilence = () => {
    const left = this.#silentAt > this.#timerDueAt && min(this.#silentAt - now(), this.#silenceStepMs);
    if (left > 0) return this.#setTimer(left, this.#checkSilence, this.#silentAt);
    this.#timerDueAt = Infinity;
    // pings are counted, not time: in a hidden tab this timer may be a minute late
    if (this.#pings > 1 && !this.#mayBeUploading) {
      // Only a connection that has opened may have needed more time for a download.
      if (this.state !== "connecting" || this.#silentGateways < this.#urls.length) this.#silentGateways++;
      return this.#lost(`no answer for ${Math.round((this.#pings + 1) * this.#silenceStepMs)} ms`);
    }
    this.#ping();
    this.#scheduleSilenceCheck(this.#pings + 1);
  };

  /** Whether a slow line could need more time until the gateway sees a part of an unanswered call. */
  get #mayBeUploading() {
    if (!this.#isReady || this.#options.silenceMs) return false;
    const uploadedBytes = (this.#pings - 1) * this.#silenceStepMs * (UPLOAD_BYTES_PER_S / 1000);
    // Only a failed attempt suggests a proxy that holds back whole messages.
    return some(this.#calls, call => uploadedBytes < bytes(call.text) && (call.sends > 1 || uploadedBytes < TLS_RECORD_BYTES));
  }

  #ping() {
    if (!this.#isReady) return;
    this.#pingTimes.push(localTime());
    this.#send({ msg: "ping" });
  }

  /**
   * Updates the round trip that the silence timeout allows for: docs/reference/protocol.md, "Slow lines". It rises at
   * once and falls slowly, because a congested line is fast now and then.
   */
  #measureRoundTrip(sentAt) {
    const time = localTime();
    const decayed = this.#roundTripS - RTT_DECAY * (time - this.#measuredAt);
    this.#roundTripS = min(max(time - sentAt, decayed), MAX_RTT_S);
    this.#measuredAt = time;
  }

  #write(text) { if (this.#socket?.readyState === 1) this.#socket.send(text); }

  #send(message) { this.#sendText(JSON.stringify(message)); }

  /** Sends anything but an input. After recent inputs, padding follows so that the gateway reads it at once. */
  #sendText(text) {
    this.#write(text);
    if (!this.#wakeBytes || localTime() - this.#inputAt > PADDING_S) return;
    if (!this.#needsPadding) queueMicrotask(() => {
      if (this.#needsPadding) this.#write(`["${" ".repeat(this.#wakeBytes)}"]`);
      this.#needsPadding = false;
    });
    this.#needsPadding = text.length < this.#wakeBytes;
  }

  #sendInput(frame, time) {
    this.#write(this.#encode(frame, min(MAX_INPUT_BYTES, this.#hello.limits.message_bytes)));
    this.#inputAt = time;
  }

  /** Sends a request once. `done` gets the reply, or nothing if the connection ends first. */
  #request(message, done) {
    const id = message.id = `r${++this.#requestCount}`;  // the server keeps no reply for an id that is not an integer
    this.#sendText(this.#encode(message));
    this.#requests.set(id, done);
  }

  #warnRejected({ method, error, reason }) {
    const kind = `${method} ${error}`;
    if (!this.#warned.has(kind)) console.warn(`input ${method} was rejected: ${error}: ${reason}`);
    this.#warned.add(kind);
  }

  #end(why, reason) {
    if (this.state === "over") return;
    const error = why instanceof Error ? why : new SessionOver(why, reason);
    const streamError = error.why === "closed" ? undefined : error;
    this.#error = error;
    this.#stopOpenTimer();
    this.#abandonSession(error, streamError);
    this.#setState("over");
    this.#stream.end(streamError);
    this.#opened?.reject(error);
    this.#close();
  }

  /** Disconnects, fails the unanswered calls, and ends the rooms' events. */
  #abandonSession(error, streamError) {
    clearTimeout(this.#timer);
    this.#timerDueAt = Infinity;
    clearTimeout(this.#renewal);
    this.#awaitsToken = false;
    this.#disconnect();
    for (const call of this.#unanswered) {
      clearTimeout(call.timer);
      call.reject?.(forCall(error, call.sends > 0));
    }
    this.#calls.clear();
    this.#waiting = [];
    for (const room of this.#allRooms) {
      clearTimeout(room.timer);
      room.stream.end(streamError);
    }
  }

  // --- sessions ---

  #sendLogin() {
    for (const { world } of this.#worlds.values()) world.restart(!this.#token);
    if (this.#token) {
      let size = 0;
      const rooms = this.#allRooms.filter(room => {
        room.earlyEvents = [];
        room.stale = room.isMember && room.key;
        // Messages before login have a small size limit. Unlisted rooms are replayed from the join.
        return room.isMember && room.last >= 0 && (size += bytes(room.name) + 40) <= MAX_RESUME_BYTES;
      }).map(({ name, last }) => ({ room: name, seq: last }));
      return this.#send({ msg: "session.resume", resume: this.#token, n: this.#stream.last, rooms });
    }
    if (now() < this.#lateTokenUntil) this.#send(this.#lateToken);
    else this.#fetchToken();
    this.#lateTokenUntil = 0;
  }

  /** Logs in with a new token. A slow one is sent on a new connection, because the gateway waits only a few seconds. */
  async #fetchToken() {
    const { user, token, keep } = this.#options, slowAt = now() + SLOW_TOKEN_MS;
    let login;
    this.#awaitsToken = true;
    try {
      login = keep ? { msg: "login", ...storedLogin(keep), ...user && { user } }
        : { msg: "login", user, token: await (token?.call ? token() : token) };
    } catch (error) { if (this.#awaitsToken) this.#end(error ?? new Error("`token` has failed")); }
    if (!this.#awaitsToken) return;
    this.#awaitsToken = false;
    if (this.state === "entering" && now() < slowAt) {
      this.#scheduleSilenceCheck();
      return this.#send(login);
    }
    this.#lateToken = login;
    this.#lateTokenUntil = now() + TOKEN_WAIT_MS;
    this.#disconnect();
    this.#connect();
  }

  /** Schedules a renewal of the login, which expires in `remainingS` seconds. Jitter spreads clients out. */
  #renew(remainingS, minDelayMs = 0) {
    const { keep, token = keep && (() => storedLogin(keep).token) } = this.#options;
    clearTimeout(this.#renewal);
    if (remainingS >= 0 && !this.#error && (!token || token.call)) this.#renewal = setTimeout(async () => {
      try { remainingS = (await this.call("login", { user: this.user, token: await token?.() })).login_again_s; }
      catch (error) {
        remainingS = 0;
        if (!this.#error) console.warn("login refresh failed:", error);
      }
      this.#renew(remainingS, 30000);
    }, min(max(minDelayMs, remainingS * (700 + 100 * Math.random())), 2 ** 31 - 1));
  }

  /** Handles a new place in the waiting line, or a heartbeat, which has none. */
  #waitInLine(place = this.#place ?? 0) {
    if (this.state !== "entering") return;
    this.#isInLine = true;
    this.#stopOpenTimer();
    if (place !== this.#place) queueMicrotask(() => this.#options.onwaiting?.(place));
    this.#place = place;
  }

  #loginReply(reply) {
    this.#isInLine = false;
    if (reply.status === 0) return this.#sessionReady(reply);
    if (reply.gate) return this.#turnAway(reply);
    const error = errorOf(reply);
    if (RETRYABLE.includes(error.error)) this.#lost(error.message, error.retry_after_ms);
    else if (!this.#token) this.#end(error);
    else if (!this.#options.loginAgain) this.#end("expired", error.reason);
    else {
      this.#token = "";
      this.#stream.last = 0;
      const calls = this.#inFlight, rooms = this.#allRooms;
      this.#calls.clear();
      for (const room of rooms) room.forget();
      for (const call of calls) {
        clearTimeout(call.timer);
        call.reply = undefined;
        if (joins(call)) call.target = call.candidates = undefined;  // its rejoin may fail, which ends that room
        else if (call.sends) call.reject?.(new SessionOver("expired", error.reason, true));
      }
      // rejoins go ahead of the calls that carry over
      this.#waiting.unshift(...rooms.filter(room => room.message)
        .map(({ message, name: room }) => ({
          message: { ...message, room, history: MAX_HISTORY }, room, retryUntil: Infinity,
        })),
      ...calls.filter(call => call.reject && (joins(call) || !call.sends)));
      this.#sendLogin();
    }
  }

  /** Handles a refusal by the game's gate. The server has added jitter to `retry_after_ms`. */
  #turnAway(refusal) {
    if (this.state === "leaving") return;
    const { code, reason, retry_after_ms: waitMs } = refusal, retries = !!this.oid && waitMs > 0;
    this.#place = undefined;
    queueMicrotask(() => this.#options.onturnedaway?.({ code, reason, retries }));
    if (retries) this.#lost(reason, waitMs);
    else this.#end(this.oid ? "kicked" : errorOf(refusal), reason);
  }

  #sessionReady(reply) {
    const again = !this.#token && this.oid;
    ({ user: this.user, oid: this.oid, resume: this.#token } = reply);
    const { keep } = this.#options;
    if (keep) {
      storedLogin(keep, this.user);
      this.kept = !unsaved.has(keep);
    }
    this.#readySince = now();
    this.#place = undefined;
    this.#stopOpenTimer();
    this.#renew(reply.login_again_s);
    this.#setState("ready");
    if (again) this.#stream.put({ kind: "LoggedInAgain" });
    for (const call of this.#inFlight) {
      if (call.sends && ++call.connections > CONNECTIONS_PER_CALL) {
        this.#forget(call);
        this.#fail(call, new CallError({ error: "timeout", reason: "no reply", mayHaveRun: true }));
      } else this.#sendCall(call);
    }
    this.#startWaiting();
    this.#opened.resolve(this);
  }

  // --- calls ---

  get #inFlight() { return [...this.#calls.values()]; }
  get #unanswered() { return [...this.#inFlight, ...this.#waiting]; }

  #startWaiting() {
    const { inFlight } = this.#options, waiting = this.#waiting;
    if (!waiting.length) return;
    if (waiting.length === 1 && this.#calls.size < inFlight && !some(this.#calls, isMove)) return this.#begin(waiting.pop());
    const moves = this.#inFlight.filter(isMove);
    for (const call of this.#waiting.slice(0, inFlight)) {
      if (this.#calls.size < inFlight && !moves.some(move => waitsFor(call, move))) {
        this.#waiting.splice(this.#waiting.indexOf(call), 1);
        this.#begin(call);
      }
      if (isMove(call)) moves.push(call);
    }
  }

  #begin(call) {
    call.id = this.#nextId++;
    call.sends = call.connections = 0;
    this.#calls.set(call.id, call);
    // the server caches recent replies, and older ones only for ids reported as pending
    if (this.#isReady && call.id % SAY_OPEN_EVERY_IDS === 0) this.#send({ msg: "hello", open: [...this.#calls.keys()] });
    this.#sendCall(call);
  }

  /** Repeats a join under a new id, because its cached reply may be stale. */
  #repeat(call) {
    this.#calls.delete(call.id);
    this.#begin(call);
    this.#startWaiting();
  }

  #sendCall(call) {
    if (!this.#isReady) return;  // it is sent when the session is resumed
    clearTimeout(call.timer);
    call.sends++;
    if (this.#calls.size < 2 && !this.#pings) this.#scheduleSilenceCheck();
    this.#sendText(`${(call.text ?? toJson(call.message)).slice(0, -1)},"id":${call.id}}`);
  }

  #forget(call) {
    clearTimeout(call.timer);
    this.#calls.delete(call.id);
    if (!this.#isLoading) this.#silentGateways = 0;
    this.#startWaiting();
  }

  #callReply(call, reply) {
    const error = reply.status === 0 ? undefined : errorOf(reply), wait = max(100, error?.retry_after_ms ?? 0);
    // The only attempt was rejected.
    if (error && call.sends < 2 && /^(rate_limit|overload)ed$/.test(error.error)) call.sends = 0;
    const isRetryable = RETRYABLE.includes(error?.error);
    if (isRetryable && now() + wait <= call.retryUntil) call.timer = setTimeout(() => this.#sendCall(call), wait);
    else if (!error && joins(call)) this.#joined(call, reply);
    else {
      this.#forget(call);
      if (error) {
        const isParked = error.code === "parked" && error.error !== "refused";
        error.mayHaveRun = call.sends > 0 && (isRetryable || isParked || error.error === "id_expired");
        this.#fail(call, error);
      } else this.#answer(call, reply);
    }
  }

  #answer({ resolve, wantsRoom }, { msg, id, status, ...fields }, room) {
    resolve?.(wantsRoom ? room : fields.code === "nested" ? fields.result : fields);
  }

  #fail(call, error) {
    const room = !call.reject && this.rooms.get(call.room);
    if (room) {
      room.stream.put({ kind: "RoomLost", room: room.name, error });
      room.stream.end();
      this.rooms.delete(room.name);
    }
    call.reject?.(error);
  }

  // --- rooms ---

  get #allRooms() { return [...this.rooms.values()]; }

  /** Handles a successful join reply. The join completes once the room's initial state has arrived. */
  #joined(call, reply) {
    const { room: name = call.room, key } = reply;
    const left = this.#unanswered
      .filter(other => leaves(other) && (other.room === call.room || other.target.name === name)).at(-1);
    let room = left?.target ?? call.candidates?.get(name) ?? call.target;
    if (room?.name !== name) room = this.#room(name);
    if (left && !room.gone) (left.target = room).end("left");  // the kind was left before matchmaking chose this room
    if (call.reply && call.target !== room) call.target.message = undefined;  // removed from the earlier room
    Object.assign(call, { target: room, reply, candidates: undefined });
    room.message = reply.claim ? { ...call.message, claim: reply.claim } : call.message;
    // This may be a cached reply from an earlier connection, and a plugin may have removed the user since. Join again
    // if the state does not arrive.
    if (key && call.sends > 1 && !room.isMember && !room.gone)
      call.timer = setTimeout(() => this.#repeat(call), SLOW_NETWORK_MS);
    else if (!room.gone) room.joined(call.message, reply, call.sends < 2);
    this.#completeJoins(room);
  }

  /**
   * Ends the membership of a room, addressed by its name or by the kind that was joined. Pending joins resolve to the
   * ended room, and are not retried.
   */
  #leave(call) {
    const { room: name } = call;
    const target = this.#allRooms.filter(room => room.message?.room === name).at(-1) ?? this.#room(name);
    call.target = target;
    target.end("left");
    for (const other of this.#unanswered) if (joins(other) && covers(other, name)) other.retryUntil = 0;
    this.#completeJoins(target);
  }

  /** Whether a leave is unanswered. Until then, events belong to the membership that is being left. */
  #isLeaving(name) { return this.#unanswered.some(call => leaves(call) && call.target.name === name); }

  /** Handles a frame from a zone of a world. To the session, the world is a room whose state is a full snapshot. */
  #worldFrame(name, frame) {
    if (frame.all && this.#isLeaving(name)) return;
    const isFull = this.#worlds.get(name)?.world.receive(frame) && frame.all;
    if (isFull) this.#roomEvent({ msg: frame.msg, room: name, all: true, key: frame.avatar, seq: 0, live: true });
    else if (frame.all && !this.#worlds.has(name)) for (const call of this.#inFlight) if (joins(call) && call.room === name) {
      this.#forget(call);
      this.#fail(call, new CallError({ error: "bad_argument", reason: `${name} is a world: use world("${name}"), not join` }));
      this.call("room.leave", { room: name }).catch(() => {});
    }
  }

  #roomEvent(message) {
    const { msg, room: name } = message, [kind] = name.split(":", 1);
    let room = this.rooms.get(name), pendingJoins = [];
    if (msg === "room.rejected") {
      // An input that was in flight when its membership ended is no mistake of the program.
      if (room || this.#worlds.has(kind)) this.#warnRejected(message);
      return;
    }
    if (msg === "room.shared" || msg === "room.state") this.#clock.observe(message.t, localTime());
    // Only the whole state of an ordinary room has a `key`.
    if (msg === "room.shared" && (message.world || this.#worlds.has(kind) && !message.key && !room?.isMember))
      return this.#worldFrame(kind, message);
    if (!room?.isMember) {
      if (this.#isLeaving(name) || !room && this.rooms.size >= ROOMS) return;
      room = this.#room(name);
      pendingJoins = this.#inFlight.filter(call => joins(call) && covers(call, name));
      // A world can remove the player between the join's reply and its first frame.
      const isEarly = call => call.room === name && !(call.reply && msg === "room.left");
      if (msg !== "room.shared" && pendingJoins.some(isEarly)) {
        if (room.earlyEvents.push(message) > 1024) room.earlyEvents.shift();
        return;
      }
    }
    const wasMember = room.isMember;
    room.received(message, max(0, ...pendingJoins.map(call => call.message.history ?? 0)));
    // A join may have resolved to this room, which can end before the reply says so.
    for (const call of pendingJoins) if (!call.reply) (call.candidates ??= new Map()).set(name, room);
    if (room.gone && wasMember && !(room.message || room.wasReturned || room.wasRequested)) this.#keepUnclaimed(room);
    if (pendingJoins.length || room.gone) this.#completeJoins(room);
  }

  #keepUnclaimed(room) {
    for (const [name, kept] of this.#unclaimed) if (kept.keptUntil <= localTime()) this.#unclaimed.delete(name);
    room.keptUntil = localTime() + UNCLAIMED_ROOM_S;
    this.#unclaimed.set(room.name, room);
  }

  /** Completes the joins that resolved to a room, if its state has arrived or the membership has ended. */
  #completeJoins(room) {
    if (room.gone && this.rooms.get(room.name) === room) this.rooms.delete(room.name);
    if (room.isMember || room.gone) for (const call of this.#inFlight) if (call.target === room && call.reply) {
      this.#forget(call);
      this.#answer(call, call.reply, room);
    }
  }

  // --- received messages ---

  #received(data) {
    if (data[0] === "+" || data[0] === "=") {
      this.#parts += data.slice(1);
      if (data[0] === "+") return this.state === "leaving" || this.#scheduleSilenceCheck();
      data = this.#parts;
      this.#parts = "";
    }
    let message;
    try { message = typeof data === "string" ? JSON.parse(data) : this.#decoder.decode(data); }
    catch (error) { return this.#lost(`unreadable message: ${error.message}`); }
    if ("status" in message) this.#reply(message);
    else if (message.msg === "session.gap") this.#stream.skip(message.from, message.to, "gone");
    else if (message.room && message.msg.startsWith("room.")) this.#roomEvent(message);
    else if (message.msg !== "keepalive") this.#directEvent(message);
    if (message.msg !== "ping" && message.msg !== "keepalive") this.#lastTrafficAt = now();
    const hasCaughtUp = message.msg === "ping" || message.msg === "room.shared" && !message.all;
    if (hasCaughtUp && !this.#calls.size && !this.#isLoading) this.#silentGateways = 0;
    // A slow line may have recovered, and in a busy room no silence causes a ping.
    if (this.#roundTripS > SLOW_RTT_S && !this.#pingTimes.length && localTime() - this.#measuredAt >= REMEASURE_S) this.#ping();
    if (this.#socket && this.state !== "leaving") this.#scheduleSilenceCheck();
  }

  #reply(reply) {
    const call = this.#calls.get(reply.id);
    if (call && this.#isReady) this.#callReply(call, reply);
    else if (this.#requests.has(reply.id)) {
      const done = this.#requests.get(reply.id);
      this.#requests.delete(reply.id);
      done(reply);
    } else if (reply.limits) this.#helloReply(reply);
    else if (this.state === "entering" && /login|resume/.test(reply.msg)) this.#loginReply(reply);
    else if (reply.msg === "ping" && this.#pingTimes.length) this.#measureRoundTrip(this.#pingTimes.shift());
    else if (reply.msg === "logout") this.#end("closed");
    else if (reply.msg === "error") this.#lastError = errorOf(reply).message;
  }

  #helloReply(reply) {
    Object.assign(this.#hello, reply);
    if (this.#helloAt === undefined) return;  // it answers a later hello, which only lists the open calls
    this.#wakeBytes = reply.wake_bytes ?? 0;
    this.#passesSlots = reply.line;
    if (reply.time_ms) this.#sampleClock(this.#helloAt, reply.time_ms / 1000, reply);
    this.#helloAt = undefined;
  }

  #directEvent({ msg, n = 0, ...fields }) {
    const event = { kind: "DirectEvent", name: msg, number: n, fields };
    if (msg === "session.shared") this.change(fields);
    else if (n) this.#stream.number(n, event);
    else if (msg === "session.state") this.gameState(fields.state).change(fields);
    else if (msg === "session.refused") this.#turnAway(fields);
    else if (msg === "login.waiting") this.#waitInLine(fields.place);
    else this.#stream.put(event);
  }
}
