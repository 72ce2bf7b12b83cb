// What a page rarely does, against a played WebSocket: test_client_corners.py copies connserver.js beside it.
import assert from "node:assert/strict";
import { Client } from "./connserver.mjs";

const soon = () => new Promise(done => setTimeout(done, 5));
const message = seq => ({ msg: "room.message", room: "hall", seq, from: "bob" });
const expired = { status: 1, error: "session_expired", reason: "" };

let socketActivity = 0;
const opened = [];

async function play(options) {
  const sockets = [];
  const played = { sockets, login: { status: 0, user: "ann", oid: "0a", resume: "t" } };
  class Socket {
    readyState = 1; sent = [];
    constructor() { sockets.push(this); if (!played.inTunnel) setTimeout(() => this.onopen()); }
    say(...messages) { for (const one of messages) this.onmessage({ data: JSON.stringify(one) }); }
    cut(code = 1006) { this.readyState = 3; this.onclose({ code, reason: "" }); }
    close() { this.readyState = 3; socketActivity++; }
    send(text) {
      socketActivity++;
      const asked = JSON.parse(text), answer = asked.msg === "login" ? played.login : played.resume ?? played.login;
      this.sent.push(asked);
      if (/login|resume/.test(asked.msg) && !played.deaf) queueMicrotask(() => this.say({ msg: asked.msg, ...answer }));
    }
  }
  played.me = new Client(["a:1", "b:1"], { WebSocket: Socket, ...options });
  played.back = async () => { while (played.me.state !== "ready") await soon(); await soon(); return sockets.at(-1); };
  opened.push(played);
  await played.me.open();
  const joined = played.me.join("hall");
  sockets[0].say({ msg: "room.join", id: 1, status: 0, seq: 5 });
  played.room = await joined;
  return played;
}

/**
 * Timers of a second and more fire when the story calls `next`, which returns the milliseconds until then. A timer that
 * only postpones itself does not count.
 */
async function clock(story) {
  const { setTimeout, clearTimeout, performance: { now } } = globalThis, timers = new Map();
  let time = Math.ceil(performance.now());
  globalThis.setTimeout = (what, ms) => {
    const timer = ms >= 1000 ? {} : setTimeout(what, ms);
    if (ms >= 1000) timers.set(timer, { what, at: time + ms });
    return timer;
  };
  globalThis.clearTimeout = timer => { if (!timers.delete(timer)) clearTimeout(timer); };
  performance.now = () => time;
  const next = (late = 0) => {
    const [timer, { what, at }] = [...timers].sort(([, one], [, other]) => one.at - other.at)[0], before = time;
    timers.delete(timer);
    time = at + late;
    const activity = socketActivity;
    what();
    const isPostponed = activity === socketActivity && [...timers.values()].some(other => other.what === what);
    return time - before + (isPostponed ? next(late) : 0);
  };
  try { await story(next); }
  finally { Object.assign(globalThis, { setTimeout, clearTimeout }); performance.now = now; }
}

const stories = {
  async "a hidden tab, whose timers are a minute late, returns to the waiting line"() {
    await clock(async next => {
      const sockets = [], places = [];
      class Socket {
        constructor() { sockets.push(this); }
        close() { socketActivity++; }
        async tell(place) {
          this.onopen();
          await soon();
          this.onmessage({ data: JSON.stringify({ msg: "login.waiting", place }) });
          await soon();
        }
      }
      const me = new Client("a:1", { WebSocket: Socket, onwaiting: place => places.push(place) });
      const opening = me.open();
      await sockets[0].tell(9);
      next(60_000);
      assert.equal(me.state, "waiting");
      assert.throws(next, TypeError, "no timeout may run before the next connection");
      while (sockets.length < 2) await soon();
      await sockets[1].tell(8);
      assert.deepEqual(places, [9, 8]);
      assert.equal(Math.round(next()), 30_000);
      me.close();
      await assert.rejects(opening, { why: "closed" });
    });
  },
  async "onstate can close the client"() {
    const played = await play({ onstate: state => state === "waiting" && played.me.close() });
    played.sockets[0].cut();
    await new Promise(done => setTimeout(done, 60));  // fires after the longest first pause
    assert.deepEqual([played.me.state, played.sockets.length], ["over", 1]);
  },
  async "an exception in onstate is reported, and the client reconnects"() {
    const reported = new Promise(done => process.once("uncaughtException", done));
    const { sockets, back } = await play({ onstate(state) { if (state === "waiting") throw new Error("a bug"); } });
    sockets[0].cut();
    assert.equal((await reported).message, "a bug");
    await back();
  },
  async "Vue, which proxies what looks like a plain object, leaves the library's objects alone"() {
    const { me, room } = await play();
    for (const held of [me, room, room.events(), me.gameState("live")]) assert.notEqual({}.toString.call(held), "[object Object]");
  },
  async "bytes are sent in base64"() {
    const { me, sockets: [socket] } = await play(), bytes = new Uint8Array([97, 98, 99]);
    me.call("save", { slots: [bytes, bytes.buffer] });
    assert.deepEqual(socket.sent.at(-1).slots, ["YWJj", "YWJj"]);
    socket.say({ msg: "save", id: 2, status: 0 });
  },
  async "a game can tell that storage is blocked, and only a new key needs crypto"() {
    const { crypto } = globalThis, define = (name, get) => Object.defineProperty(globalThis, name, { get, configurable: true });
    const { warn } = console, store = {}, logins = [];
    console.warn = () => {};
    for (const storage of [() => { throw new Error("denied"); }, () => Object.freeze({}), () => store]) {
      define("localStorage", storage);
      const { me, sockets } = await play({ keep: "gems" });
      logins.push([me.kept, sockets[0].sent[1].token]);
      define("crypto", () => undefined);
    }
    assert.deepEqual(logins, [false, false, true].map(kept => [kept, JSON.parse(store.gems).token]));
    await assert.rejects(play({ keep: "other" }), /react-native-get-random-values/);
    define("crypto", () => crypto);
    console.warn = warn;
  },
  "each part of a long reply shows that the connection is alive": () => clock(async next => {
    const { me, sockets: [socket] } = await play(), result = me.call("load");
    for (const data of ['+{"msg":"load",', '+"id":2,', '+"status":0,', '="size":3}']) {
      next();
      socket.onmessage({ data });
    }
    assert.deepEqual([socket.sent[0].parts, await result], [true, { size: 3 }]);
  }),
  "attempts in a tunnel stay short until HTTP gets through, and `online` begins one at once": () => clock(async next => {
    const { fetch } = globalThis;
    globalThis.fetch = async () => ({ json: () => JSON.parse(waits.length < 12 ? "a captive portal" : "{}") });
    let goOnline;
    globalThis.addEventListener = (_, listener) => { goOnline = listener; };
    const played = await play(), { me, sockets } = played, waits = [];
    delete globalThis.addEventListener;
    sockets[0].say({ msg: "room.shared", room: "race", all: true, tick_hz: 20, seq: 0, key: "ann", set: {} });
    played.inTunnel = true;
    sockets[0].cut();
    while (waits.length < 14) {
      while (me.state !== "connecting") await soon();
      let waited = 0;
      while (me.state === "connecting") waited += next();
      waits.push(Math.round(waited));
    }
    assert.deepEqual(waits, [3000, 3000, ...Array(11).fill(10_000), 160_000]);
    globalThis.fetch = fetch;
    goOnline();
    assert.equal(me.state, "connecting");
    await me.close();
  }),
  "in a hidden tab a connection is given up only if it was asked and says nothing": () => clock(async next => {
    const { me, sockets: [socket] } = await play();
    for (let count = 0; count < 10; count++) {
      next(60_000);
      assert.equal(socket.sent.at(-1).msg, "ping");
      assert.equal(me.state, "ready");
      socket.say({ msg: "ping", status: 0 });
    }
    for (const state of ["ready", "ready", "waiting"]) {
      next(60_000);
      assert.equal(me.state, state);
    }
    await me.close();  // or it would reconnect during a later story, on that story's clock
  }),
  "calls go on at the next gateway that answers": () => clock(async next => {
    const played = await play(), { me, sockets } = played;
    const silence = state => {
      let waited = 0;
      while (me.state === state) waited += next();
      assert.equal(me.state, "waiting");
      return Math.round(waited);
    };
    const result = me.call("add", { x: 1 });
    played.deaf = true;
    assert.equal(silence("ready"), 4500);
    while (me.state !== "entering") await soon();
    assert.equal(silence("entering"), 4500);
    while (me.state !== "entering") await soon();
    assert.equal(silence("entering"), 10_000, "all were silent: the network may be slow");
    played.deaf = false;
    const socket = await played.back();
    assert.equal(sockets.length, 4);
    for (const one of [sockets[0], socket])
      assert.deepEqual(one.sent.filter(({ msg }) => msg === "add"), [{ msg: "add", x: 1, id: 2 }]);
    socket.say({ msg: "add", id: 2, status: 0, sum: 3 });
    assert.deepEqual(await result, { sum: 3 });
  }),
  "a slow call does no harm, and an idle client rarely sends a ping": () => clock(async next => {
    const { me, sockets: [socket] } = await play();
    const pings = () => socket.sent.filter(({ msg }) => msg === "ping").length;
    const result = me.call("slow");
    for (let waited = 0; waited < 30_000;) {
      waited += next();
      assert.equal(me.state, "ready");
      socket.say({ msg: "ping", status: 0 });
    }
    assert.equal(pings(), 20);
    socket.say({ msg: "slow", id: 2, status: 0 });
    await result;
    for (const silence of [6000, 12_000, 24_000, 31_500, 31_500]) {
      assert.equal(next(), silence);
      socket.say({ msg: "ping", status: 0 });
    }
    assert.equal(pings(), 25);
  }),
  async "what would end the connection is refused here, and the gateway answers the rest"() {
    const { me, sockets: [socket] } = await play();
    await assert.rejects(me.call("order", { text: "é".repeat(32_768) }), { error: "too_large" });
    const wrong = me.call("no name", { "7 seas": 1 });
    assert.deepEqual(socket.sent.at(-1), { msg: "no name", "7 seas": 1, id: 2 });
    socket.say({ msg: "error", id: 2, status: 1, error: "bad_message", reason: "" });
    await assert.rejects(wrong, { error: "bad_message" });
  },
  async "a call that is never answered holds up no others, and the session learns that it is open"() {
    const { me, sockets: [socket] } = await play(), asked = [], sent = name => socket.sent.filter(({ msg }) => msg === name);
    const slow = me.call("slow");
    for (let count = 0; count < 130; count++) {
      const quick = me.call("quick", { count });
      asked.push(socket.sent.at(-1).id);
      socket.say({ msg: "quick", id: asked.at(-1), status: 0 });
      await quick;
    }
    assert.deepEqual(asked, Array.from({ length: 130 }, (_, index) => index + 3));
    assert.deepEqual(sent("slow"), [{ msg: "slow", id: 2 }]);
    assert.deepEqual(sent("hello").slice(1), [32, 64, 96, 128].map(id => ({ msg: "hello", open: [2, id] })));
    socket.say({ msg: "slow", id: 2, status: 0, sum: 3 });
    assert.deepEqual(await slow, { sum: 3 });
  },
  async "who was too fast asks again with the same id, and nobody after id_expired"() {
    const { me, sockets: [socket] } = await play({ patienceMs: 1000 }), pay = me.call("pay");
    const refuse = error => socket.say({ msg: "pay", id: 2, status: 1, error, reason: "", retry_after_ms: 1 });
    refuse("rate_limited");
    while (socket.sent.length < 5) await soon();
    refuse("id_expired");
    await assert.rejects(pay, { error: "id_expired" });
    await new Promise(done => setTimeout(done, 150));
    assert.deepEqual(socket.sent.slice(3), Array(2).fill({ msg: "pay", id: 2 }));
  },
  "in a live room silence is noticed soon, except in a hidden page": () => clock(async next => {
    const document = Object.assign(new EventTarget(), { hidden: false });
    globalThis.document = document;
    const played = await play(), { me, sockets } = played;
    const state = { msg: "room.shared", room: "quiz", all: true, live: true, seq: 0, key: "ann", set: {} };
    const show = hidden => { document.hidden = hidden; document.dispatchEvent(new Event("visibilitychange")); };
    const silence = state => {
      let waited = 0;
      while (me.state === state) waited += next();
      return Math.round(waited);
    };
    sockets[0].say(state);
    for (let count = 0; count < 3; count++) {
      assert.equal(next(), 1000);
      sockets[0].say({ msg: "ping", status: 0 });
    }
    show(true);
    sockets[0].say({ msg: "ping", status: 0 });
    assert.ok(next() > 6000);
    sockets[0].say({ msg: "ping", status: 0 });
    show(false);
    played.deaf = true;
    assert.equal(silence("ready"), 3000);
    while (me.state !== "entering") await soon();
    assert.equal(silence("entering"), 3000);
    played.deaf = false;
    const socket = await played.back();
    socket.say(state, { msg: "room.left", room: "quiz", reason: "closed" });
    assert.ok(next() > 6000);
    delete globalThis.document;
  }),
  async "leave and join in one breath, cut before the answer"() {
    const { me, room, sockets, back } = await play();
    room.leave();
    const joined = me.join("hall");
    sockets[0].say(message(6));  // it belongs to the membership that ends
    sockets[0].cut();
    const socket = await back();
    assert.deepEqual(socket.sent.find(one => one.rooms).rooms, []);
    socket.say({ msg: "room.leave", id: 2, status: 0 }, { msg: "room.join", id: 3, status: 0, seq: 7 }, message(8));
    assert.equal((await (await joined).events().next()).value.seq, 8);
  },
  async "mount, unmount and mount at once, as React does in StrictMode"() {
    const { me, sockets: [socket] } = await play(), moves = () => socket.sent.slice(3).map(({ msg }) => msg);
    const mount = () => { const room = me.join("chat"); return () => room.then(room => room.leave()); };
    mount()();
    const second = me.join("chat");
    for (const msg of ["room.join", "room.join", "room.leave", "room.join"]) {
      await soon();
      assert.equal(moves().at(-1), msg);
      socket.say({ msg, id: socket.sent.at(-1).id, status: 0, seq: 0 });
    }
    assert.equal((await second).gone, undefined);
    assert.equal(moves().length, 4);
  },
  async "a leave while joining ends the join, and two joins need one leave"() {
    const { me, sockets: [socket] } = await play();
    const answer = () => socket.say({ msg: "any", id: socket.sent.at(-1).id, status: 0, seq: 0 });
    const joined = me.join("chat"), left = me.call("room.leave", { room: "chat" });
    answer();
    assert.equal((await (await joined).events().next()).done, true);
    answer();
    await left;
    const both = Promise.all([me.join("chat"), me.join("chat")]);
    answer();
    answer();
    const [one, other] = await both;
    assert.equal(one, other);
    one.leave();
    answer();
    assert.equal((await other.events().next()).done, true);
    await assert.rejects(other.leave(), { error: "not_found" });
    assert.equal(socket.sent.length, 8);
  },
  async "past events that a member does not get again are no gap"() {
    const { me, room, sockets: [socket] } = await play();
    const again = me.join("hall", { history: 20 });
    socket.say({ msg: "room.join", id: 2, status: 0, seq: 5 }, message(6));
    assert.equal(await again, room);
    assert.equal((await room.events().next()).value.kind, "RoomMessage");
    socket.say({ msg: "room.state", room: "den", t: 1, changes: [{ from: "bob", key: "pos", value: 1 }] });
    const joined = me.join("den", { history: 3 });  // a plugin has put the user there, where nothing was said
    socket.say({ msg: "room.join", id: 3, status: 0, seq: 9 }, { ...message(10), room: "den" });
    const events = (await joined).events();
    assert.equal((await events.next()).value.seq, 10);
  },
  "a large state on a slow line gets more time with each connection": () => clock(async next => {
    const played = await play(), { me, sockets } = played, joined = me.join("island");
    const waits = [];
    for (let count = 0; count < 3; count++) {
      let waited = 0;
      while (me.state === "ready") waited += next();
      waits.push(Math.round(waited));
      await played.back();
    }
    assert.deepEqual(waits, [10_000, 20_000, 40_000]);
    sockets.at(-1).say({ msg: "room.shared", room: "island", all: true, seq: 0, key: "ann", set: {} },
      { msg: "room.join", id: 2, status: 0, room: "island", key: "ann", seq: 0 });
    await joined;
    me.call("add");
    let waited = 0;
    while (me.state === "ready") waited += next();
    assert.equal(Math.round(waited), 4500);
  }),
  async "a leave that is refused leaves no deaf room"() {
    const { me, room, sockets } = await play();
    const left = assert.rejects(room.leave());
    sockets[0].say({ msg: "room.leave", id: 2, status: 1, error: "unavailable", reason: "" }, message(6));
    await left;
    assert.equal((await room.events().next()).done, true);
    assert.equal((await me.room("hall").events().next()).value.seq, 6);
  },
  "keys of maps are any text, and harmless": async () => {
    const { me, room, sockets: [socket] } = await play(), heard = [];
    room.on("scores", ({ key, value }) => heard.push([key, value]));
    const all = JSON.parse('{"set":{"scores":{"__proto__":{"x":1},"7 seas":1,"a,b.c":2,"constructor":3,"":4}}}');
    const say = change => socket.onmessage({ data: JSON.stringify({ msg: "room.shared", room: "hall", ...change }) });
    say({ all: true, seq: 5, ...all });
    say({ gone: [["scores", "7 seas"]], set: JSON.parse('{"scores":{"__proto__":{"y":2}}}') });
    await soon();
    assert.deepEqual(Object.keys(room.shared.scores), ["__proto__", "a,b.c", "constructor", ""]);
    assert.deepEqual({ ...room.shared.scores.__proto__ }, { x: 1, y: 2 });
    assert.equal({}.x, undefined);
    assert.equal(heard.length, 7);
    me.call("vote", { by: { "ann smith": 1, ["x".repeat(256)]: [{ "": 2 }] } });
    assert.equal(socket.sent.at(-1).by["ann smith"], 1);
  },
  "a room in which the user is not": () => clock(async next => {
    const { me, sockets: [socket] } = await play(), { warn } = console, warned = [];
    console.warn = text => warned.push(text);
    let waited = 0;
    const answer = async asked => {
      while (socket.sent.at(-1).msg !== "room.who" || socket.sent.length === asked) {
        waited += next();
        await soon();
        socket.say({ msg: "ping", status: 0 });
      }
      socket.say({ ...socket.sent.at(-1), status: 1, error: "forbidden", reason: "not a member" });
      return socket.sent.length;
    };
    const ended = assert.rejects(me.room("typo").events().next(), { error: "not_found", message: /room typo/ });
    const asked = await answer();
    await soon();
    assert.match(warned[0], /room typo/);
    assert.equal(waited, 5000);
    await answer(asked);
    await ended;
    assert.equal(waited, 600_000);
    console.warn = warn;
  }),
  async "a page that is refused learns why"() {
    const { fetch } = globalThis, { error } = console, asked = [], told = [];
    class Refusing { constructor() { setTimeout(() => this.onerror()); } close() {} }
    console.error = text => told.push(text);
    globalThis.fetch = async url => { asked.push(`${url}`); return { json: async () => ({ refused: "add the origin" }) }; };
    const opened = new Client("wss://play/game/", { WebSocket: Refusing }).open(100);
    await assert.rejects(opened, { why: "unreachable", message: /add the origin/ });
    Object.assign(globalThis, { fetch });
    console.error = error;
    assert.deepEqual([asked, told], [["https://play/game/refusal"], ["add the origin"]]);
  },
  async "two expiries"() {
    const played = await play({ loginAgain: true });
    played.resume = expired;
    for (const _ of [1, 2]) {
      played.sockets.at(-1).cut();
      assert.equal((await played.back()).sent.at(-1).msg, "room.join");
    }
  },
  async "a resume that was given up runs late"() {
    const played = await play();
    played.deaf = true;
    played.sockets[0].cut();
    while (played.me.state !== "entering") await soon();
    played.deaf = false;
    played.sockets[1].cut();
    (await played.back()).cut(4002);
    assert.equal(played.me.state, "waiting");
  },
};
let failed = 0;
process.on("unhandledRejection", error => { if (error.why !== "closed") throw error; });
for (const [name, story] of Object.entries(stories)) {
  const late = new Promise((_, no) => setTimeout(() => no(new Error("it hangs")), 2000));
  await Promise.race([story(), late]).catch(error => { failed = 1; console.log(`${name}: ${error.message}`); });
  // or they would time out during a later story
  for (const { me, sockets } of opened.splice(0)) {
    me.close();
    sockets.at(-1).cut();
  }
}
process.exit(failed);
