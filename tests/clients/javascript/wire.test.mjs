// What inputs, padding, the clock and compact updates look like on the wire. Run with `node --test`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { CallError, Client, ROOM, connect, random, time, warnings } from "./harness.mjs";

const T = 1_790_000_000;
const plain = value => JSON.parse(JSON.stringify(value));
const settle = () => new Promise(setImmediate);

async function enter(context, whole, hello, options) {
  time.now = 100;
  const peer = await connect(hello, options);
  context.after(peer.close);
  peer.shared({ all: true, t: T, send_hz: 20, tick_hz: 60, inputs: ["move"], set: { ships: {} }, ...whole });
  peer.hello = peer.sent.splice(0)[0];
  return peer;
}

test("inputs are numbered, and carry the time that the player sees", async context => {
  const { room, sent, shared } = await enter(context);
  assert.equal(room.input("move", { dx: 1 }), 1);
  time.now += 1;  // no update has come, so the screen shows the newest state
  assert.equal(room.input("move"), 2);
  assert.deepEqual(sent, [[ROOM, 1, "move", { dx: 1 }, T - 0.075], [ROOM, 2, "move", {}, T]]);
  shared({ t: T + 1, ack: 2 });
  assert.deepEqual([room.ack, room.time, room.tickHz, room.sendHz], [2, T + 1, 60, 20]);
});

test("a join does not replace a field of the caller", async context => {
  const { client, sent } = await enter(context);
  await assert.rejects(client.join("match", { room: "kitchen" }), /room is set by the client/);
  assert.deepEqual(sent, []);
});

test("numbering continues after an earlier membership", async context => {
  assert.equal((await enter(context, { ack: 41 })).room.input("move"), 42);
});

test("an input that the gateway could not read throws, and takes no number", async context => {
  const { room } = await enter(context);
  assert.throws(() => room.input("move", { text: "é".repeat(2100) }), error => error instanceof CallError && error.error === "too_large");
  assert.throws(() => room.input("move", [1]), /must be an object/);
  assert.equal(room.input("move"), 1);
});

test("inputs of a method that is not streamed become a bounded number of calls, which are never resent", async context => {
  const peer = await enter(context, { inputs: undefined }), { room, sent } = peer;
  const numbers = Array.from({ length: 40 }, () => room.input("move", { dx: 1 }));
  assert.deepEqual([sent.length, numbers[31], numbers[32]], [32, 32, 0]);
  assert.deepEqual(sent[0], { msg: "move", room: ROOM, dx: 1, id: sent[0].id });
  peer.receive({ msg: "move", id: sent[0].id, status: 0 });
  peer.receive({ msg: "move", id: sent[1].id, status: 1, error: "overloaded", reason: "busy" });
  assert.deepEqual([room.ack, room.input("move"), warnings.length], [2, 33, 1]);
  sent.length = 0;
  await peer.cut();
  assert.equal(room.input("move"), 0);
  assert.deepEqual(sent.map(({ msg }) => msg), ["hello", "session.resume"]);
  peer.shared({ all: true, set: {} });
  assert.equal(Array.from({ length: 40 }, () => room.input("move")).filter(Boolean).length, 32);
});

test("a rejection warns once for each method and error", async context => {
  const { receive } = await enter(context);
  for (const error of ["bad_argument", "bad_argument", "forbidden"])
    receive({ msg: "room.rejected", room: ROOM, input: 1, method: "move", error, reason: "why" });
  assert.deepEqual(warnings, ["input move was rejected: bad_argument: why", "input move was rejected: forbidden: why"]);
});

test("an input that was in flight at the end of its room causes no warning", async context => {
  const { receive } = await enter(context);
  receive({ msg: "room.left", room: ROOM, reason: "closed" });
  receive({ msg: "room.rejected", room: ROOM, input: 1, method: "move", error: "forbidden", reason: "not a member" });
  assert.deepEqual(warnings, []);
});

test("a match that has just ended unseen is returned once", async context => {
  const { client, receive } = await enter(context);
  function play(room) {
    receive({ msg: "room.shared", room, key: "bob", seq: 0, all: true, set: { winner: "ann" } });
    receive({ msg: "room.left", room, reason: "closed" });
  }
  client.room("duel:known");
  for (const name of ["duel:known", "duel:late", "duel:unseen"]) play(name);
  const room = client.room("duel:unseen");
  assert.deepEqual([room.shared.winner, room.gone], ["ann", "closed"]);
  assert.equal(client.room("duel:unseen").gone, undefined);
  assert.equal(client.room("duel:known").gone, undefined);
  time.now += 6;
  assert.equal(client.room("duel:late").gone, undefined);
});

test("a join that outlives its session and a failed rejoin returns a live room", async context => {
  const { client, sent, receive, shared, cut, close } = await connect({}, { loginAgain: true });
  context.after(close);
  async function answer(fields) {
    await settle();
    receive({ msg: "room.join", id: sent.findLast(message => message.msg === "room.join").id, ...fields });
  }
  const joined = { status: 0, room: ROOM, seq: 0, key: "ann" };
  const joining = client.join(ROOM);
  await answer(joined);
  await cut({ isExpired: true });
  await answer({ status: 1, error: "refused" });
  await answer(joined);
  shared({ all: true, set: { score: 1 } });
  assert.equal((await Promise.race([joining, settle()]))?.shared.score, 1);
});

test("a burst of short messages is padded once, and only after a recent input", async context => {
  const { client, room, sent } = await enter(context, {}, { wake_bytes: 512 });
  async function paddings(...texts) {
    sent.length = 0;
    for (const text of texts) client.call("say", { text }).catch(() => {});
    await settle();
    return sent.slice(texts.length);
  }
  assert.deepEqual(await paddings("a"), []);
  room.input("move");
  assert.deepEqual(await paddings("a", "b"), [[" ".repeat(512)]]);
  assert.deepEqual(await paddings("a".repeat(512)), []);
  time.now += 2.1;
  assert.deepEqual(await paddings("a"), []);
});

test("the clock is sampled only while it is read", async context => {
  const { client, sent, receive } = await enter(context, {}, { time_ms: T * 1000 });
  time.now += 60;
  await settle();
  assert.deepEqual(sent, []);
  assert.deepEqual([client.now(), client.now(), sent.length], [T + 60, T + 60, 1]);
  time.now += 0.125;
  receive({ msg: "time", id: sent[0].id, status: 0, time: T + 1000 });
  assert.deepEqual([client.now(), client.rtt], [T + 1000.0625, 0.125]);
});

test("updates do not restart the silence timer", async context => {
  const { shared } = await enter(context), timers = context.mock.method(globalThis, "setTimeout");
  for (let count = 1; count <= 100; count++) shared({ t: T + count / 20, set: { ships: { ann: { x: count } } } });
  assert.equal(timers.mock.callCount(), 0);
});

const frame = (...parts) => Uint8Array.from(Buffer.from(parts.join("").replaceAll(" ", ""), "hex")).buffer;
const text = value => (0xa0 + Buffer.byteLength(value)).toString(16) + Buffer.from(value).toString("hex");
const stamp = seconds => `ce${(Math.round(seconds * 1000) % 2 ** 32).toString(16).padStart(8, "0")}`;
const names = (...all) => `8${all.length}${all.map((name, number) => `0${number}${text(name)}`).join("")}`;
const float = value => `ca${Buffer.from(Float32Array.of(value).buffer).reverse().toString("hex")}`;

test("compact updates are applied like JSON", async context => {
  const { room, receive, hello } = await enter(context);
  assert.equal(hello.compact, true);
  const values = `9c c0 c3 ff d0 80 d1 8000 d2 80000000 cd 0100 cf 001fffffffffffff cb 41daac4ee007df3b c4 02 00ff d9 02 c3a9 ${float(0.1)}`;
  receive(frame("96 07", stamp(T + 0.05), "81 01 81 02 81 03", values, "90", names(ROOM, "ships", "__proto__", "x"), "11"));
  assert.deepEqual(plain(room.shared.ships["__proto__"].x),
    [null, true, -1, -128, -32768, -(2 ** 31), 256, 2 ** 53 - 1, 1790000000.123, "AP8=", "é", 0.1]);
  assert.deepEqual([room.time, room.ack, {}.x], [T + 0.05, 17, undefined]);
  receive(frame("95 07", stamp(T + 0.1), "81 01 81 04 05", "91 92 01 02", "81 04", text("bob")));
  receive(frame("94 07", stamp(T + 0.15), "80 12"));
  assert.deepEqual([plain(room.shared.ships), room.ack], [{ bob: 5 }, 18]);
  assert.equal((await enter(context, {}, {}, { compact: false })).hello.compact, false);
});

test("the time of compact updates continues when its 32 bits wrap", async context => {
  const wrap = 417 * 2 ** 32 / 1000, { room, receive } = await enter(context, { t: wrap - 0.02 });
  receive(frame("95 00", stamp(wrap + 0.03), "80 90", names(ROOM)));
  assert.equal(room.time.toFixed(3), (wrap + 0.03).toFixed(3));
});

test("32-bit floats get six or seven significant digits", async context => {
  const { room, receive } = await enter(context), draw = random(5);
  for (let count = 0; count < 2000; count++) {
    const value = +((draw() - 0.5) * 10 ** Math.floor(30 * draw() - 24)).toPrecision(count % 2 ? 6 : 12);
    receive(frame("95 00", stamp(T), "81 01", float(value), "90", names(ROOM, "x")));
    if (count % 2) assert.equal(room.shared.x, value);
    else assert.ok(Math.abs(room.shared.x / value - 1) < 6e-7 && room.shared.x === +room.shared.x.toPrecision(7));
  }
});

for (const [problem, bytes] of Object.entries({ truncated: "93 07 ce 00", "of a dropped table": "93 07 00 80", "huge": "93 08 00 dd ffffffff" }))
  test(`a compact update that is ${problem} ends the connection`, async context => {
    const { client, receive } = await enter(context);
    for (const number of ["07", "08"]) receive(frame("95", number, stamp(T), "80 90", names(ROOM)));
    assert.equal(client.state, "ready");
    receive(frame(bytes));
    assert.equal(client.state, "waiting");
  });

test("the pause before a reconnect doubles once all addresses have failed", async context => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  context.mock.method(Math, "random", () => 1);
  const attempts = [];
  let elapsedMs = 0;
  class Refused {
    constructor() { attempts.push(elapsedMs); queueMicrotask(() => this.onclose({ code: 1006, reason: "" })); }
    close() {}
  }
  const opened = assert.rejects(Client.open(["a:1", "b:1", "c:1"], { WebSocket: Refused }));
  for (; attempts.length < 8; context.mock.timers.tick(50)) {
    await settle();
    elapsedMs += 50;
  }
  assert.deepEqual(attempts, [0, 50, 100, 150, 200, 250, 350, 400]);
  context.mock.timers.tick(60_000);
  await opened;
});

test("a build that the server would take for 0 is an error", () => {
  for (const build of ["1.2.3", "7", 1.5, -1, 2 ** 53]) assert.throws(() => new Client("gateway:1", { build }), /10203 for 1.2.3/);
});
