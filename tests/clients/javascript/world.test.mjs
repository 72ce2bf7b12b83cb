// Worlds in the JavaScript library. Run with node.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { slide } from "../../../clients/javascript/src/slide.js";
import { connect, time, warnings } from "./harness.mjs";
import { OFFSET, OTHER_ZONE, ZONE, chunk, enter, frame, hero, orc, settle, upkeep, whole } from "./world_harness.mjs";

const self = hero(99, 0, 10.5, 10.5), walker = { orc: orc(99.5, 4, 5, 5, 25, 5) };
const near = (actual, expected) => assert.ok(Math.abs(actual - expected) < 0.02, `${actual} is not ${expected}`);
const requests = (peer, msg) => peer.sent.filter(message => message.msg === msg);

function inWorld(name, body, first = whole({ self, near: walker }), options = {}) {
  test(name, async () => {
    const peer = await enter(first, options);
    try { await body(peer, peer.world); } finally { await peer.close(); }
  });
}

/** Advances to a local time at 60 frames per second, and returns the entity's longest step. */
function longestStep(entity, until, events = {}) {
  let { x, y } = entity, longest = 0;
  while ((time.now += 1 / 60) < until) {
    for (const at in events) if (time.now >= at) {
      events[at]();
      delete events[at];
    }
    longest = Math.max(longest, Math.hypot(x - (x = entity.x), y - (y = entity.y)));
  }
  return longest;
}

test("slide equals the server's", () => {
  const { rows, cases } = JSON.parse(readFileSync(new URL("../slide_vectors.json", import.meta.url), "utf8"));
  for (const { x, y, dx, dy, distance, route } of cases)
    assert.deepEqual(slide((i, j) => rows[j]?.[i] === ".", x, y, dx, dy, distance), route);
});

inWorld("listeners get the current contents, then changes", async (peer, world) => {
  assert.deepEqual(peer.told.splice(0), [["map", "land"], ["enter", "orc"], ["enter", "me"]]);
  assert.deepEqual([world.me.kind, world.me.fields], ["hero", { name: "Ann", speed: 4, gold: 100 }]);
  const events = [], stop = world.on("event", event => events.push(event));
  const message = frame({ own: [4, 105] }, { gone: [["near", "orc"], ["near", "me"]], events: [["hit", "orc", 550, 500, { damage: 7 }]] });
  peer.receive(message);
  await settle();
  assert.deepEqual(peer.told, [["leave", "orc"], ["change", "me"], ["event", "hit"]]);
  stop();
  peer.receive(message);
  await settle();
  assert.deepEqual(events, [{ name: "hit", entity: "orc", x: 5.5, y: 5, fields: { damage: 7 } }]);
  assert.throws(() => world.on("moved", () => {}), /no event type moved; use one of/);
});

inWorld("others are drawn two ticks and a round trip in the past", (peer, world) => {
  time.now = 101;
  const { x, y, moving, direction } = world.entities.get("orc");
  near(x, 5 + 4 * 1.2);
  assert.deepEqual([y, moving, direction], [5, true, 0]);
}, undefined, { rtt: 0.1 });

inWorld("a crossing is invisible, and frames of the old zone are ignored", async (peer, world) => {
  peer.told.length = 0;
  near(longestStep(world.entities.get("orc"), 101, {
    100.2: () => peer.receive(whole({ self, near: walker }, { room: OTHER_ZONE, epoch: 2 })),
    100.3: () => peer.receive(frame({}, { gone: [["near", "orc"]] })),
    100.4: () => peer.receive(whole({ self })),
  }), 4 / 60);
  await settle();
  assert.deepEqual(peer.told, []);
  assert.deepEqual([...peer.client.rooms.keys()], ["realm"]);
});

inWorld("a rollback is blended, and a teleport snaps", (peer, world) => {
  const entity = world.entities.get("orc"), moves = (...numbers) => () => peer.receive(frame({ near: { orc: orc(...numbers) } }));
  assert.ok(longestStep(entity, 102, { 100.5: moves(98, 0, 5, 5) }) < 0.6);
  near(entity.x, 5);
  near(longestStep(entity, 103, { 102.1: moves(102.05, 0, 9, 5) }), 4);
});

inWorld("keys move the avatar at once, and the server's route changes nothing", (peer, world) => {
  world.steer(1, 0);
  near(longestStep(world.me, 100.5, {
    100.1: () => world.steer(1, 0.1), 100.2: () => peer.receive(frame({ self: hero(100, 4, 10.5, 10.5, 18.5, 10.5) }, { ack: 1 })),
  }), 4 / 60);
  near(world.me.x, 10.5 + 4 * (time.now - 100));
  assert.deepEqual(peer.takeInputs(), [[ZONE, 1, "avatar.steer", { dx: 1, dy: 0 }, 1800000100]]);
  time.now = 101.1;
  upkeep();
  assert.equal(peer.takeInputs().length, 1);
});

const anyAngle = whole({ self });
anyAngle.world.any_angle = true;

inWorld("a vector of any length is walked at its angle, and one without a direction stops", (peer, world) => {
  world.steer(0.004, -0.003);
  time.now = 101;
  near(world.me.x, 10.5 + 3.2);
  near(world.me.y, 10.5 - 2.4);
  for (const vector of [[NaN, 1], [-7e300, 0], [Infinity, 1]]) world.steer(...vector);
  assert.deepEqual(peer.takeInputs().map(input => Object.values(input[3])), [[100, -75], [0, 0], [-100, 0], [0, 0]]);
}, anyAngle);

for (const [name, angleAt, maxSteers] of [["a turning camera", seconds => seconds * Math.PI / 2, 11], ["a trembling stick", seconds => Math.sin(seconds * 99) / 100, 2]])
  inWorld(`${name} sends few steers, and the avatar follows it`, (peer, world) => {
    for (; time.now < 101; time.now += 1 / 144) {
      const angle = angleAt(time.now - 100);
      world.steer(Math.cos(angle), Math.sin(angle));
      assert.ok(Math.abs(world.me.direction - angle) < 0.2);
    }
    assert.ok(peer.takeInputs().length <= maxSteers);
  }, anyAngle);

inWorld("a refused steer is taken back smoothly", (peer, world) => {
  world.steer(1, 0);
  assert.ok(longestStep(world.me, 101, { 100.3: () => peer.receive(frame({}, { ack: 1 })) }) < 0.25);
  near(world.me.x, 10.5);
  peer.receive({ msg: "room.rejected", room: ZONE, input: 1, method: "avatar.steer", error: "refused", reason: "stunned" });
  assert.match(warnings[0], /avatar.steer was rejected/);
});

inWorld("unacknowledged inputs follow the avatar to its next zone", (peer, world) => {
  assert.deepEqual([world.input("a"), world.input("b")], [1, 2]);
  peer.takeInputs();
  peer.receive(whole({ self }, { room: OTHER_ZONE, epoch: 2, ack: 1 }));
  assert.deepEqual(peer.takeInputs().map(input => input.slice(0, 3)), [[OTHER_ZONE, 2, "b"]]);
});

inWorld("a key that is released while disconnected stops the avatar after the resume", async (peer, world) => {
  world.steer(1, 0);
  peer.receive(frame({ self: hero(100, 4, 10.5, 10.5, 18.5, 10.5) }, { ack: 1 }));
  const resumed = peer.cut();
  world.steer(0, 0);
  assert.equal(world.input("a"), 0);
  await resumed;
  peer.takeInputs();
  peer.receive(whole({ self }, { epoch: 0, ack: 1 }));
  assert.deepEqual(peer.takeInputs().map(input => input[3]), [{ dx: 0, dy: 0 }]);
});

inWorld("a click while disconnected is sent after the resume", async (peer, world) => {
  const resumed = peer.cut();
  world.walkTo(1, 1);
  world.walkTo(3, 4);
  await resumed;
  peer.receive(whole({ self }));
  assert.deepEqual(peer.takeInputs().map(input => input[3]), [{ x: 3, y: 4 }]);
});

inWorld("a stop is repeated if it was lost or rolled back, and only then", (peer, world) => {
  const sentAfter = message => {
    peer.takeInputs();
    peer.receive(message);
    return peer.takeInputs().map(input => input[3]);
  };
  world.steer(1, 0);
  world.steer(0, 0);
  world.input("a");
  assert.deepEqual(sentAfter(frame({}, { ack: 3, lost: [2, 2] })), [{ dx: 0, dy: 0 }]);
  assert.deepEqual(sentAfter(whole({ self }, { ack: 4 })), []);
  assert.deepEqual(sentAfter(whole({ self }, { ack: 1 })), [{ dx: 0, dy: 0 }]);
});

test("hiding the page releases the held direction", async context => {
  const document = globalThis.document = new EventTarget(), peer = await enter(whole({ self }));
  context.after(() => delete globalThis.document && peer.close());
  peer.world.steer(1, 0);
  document.hidden = true;
  document.dispatchEvent(new Event("visibilitychange"));
  assert.deepEqual(peer.takeInputs().map(input => input[3].dx), [1, 0]);
});

inWorld("an arrow is drawn until it has arrived", async (peer, world) => {
  const flown = new Promise(resolve => world.on("leave", arrow => resolve(arrow.x)));
  time.now = 100.5;
  peer.receive(frame({}, { t: OFFSET + 100.5, gone: [["near", "arrow"]] }));
  await settle();
  time.now = 100.701;
  near(await flown, 8);
}, whole({ self, near: { arrow: orc(100, 16, 0, 0, 8, 0) } }));

inWorld("delayed events precede the end of the world", async peer => {
  peer.receive(frame({}, { t: OFFSET + 100, events: [["bite", "orc", 0, 0, {}]] }));
  peer.receive({ msg: "room.left", room: "realm", reason: "removed" });
  await settle();
  assert.deepEqual(peer.told.slice(-2), [["event", "bite"], ["left", "removed"]]);
});

inWorld("a rejoin presents its claim, and accepts that it was replaced", async (peer, world) => {
  await peer.cut({ isExpired: true });
  assert.equal(requests(peer, "room.join")[1].claim, 7);
  peer.replyTo("room.join", { room: "realm", seq: 0 });
  peer.receive({ msg: "room.left", room: "realm", reason: "replaced" });
  await settle();
  assert.equal(world.gone, "replaced");
}, undefined, { clientOptions: { loginAgain: true } });

inWorld("a frame from the future makes the clock follow a step", peer => {
  const answer = step => peer.replyTo("time", { time: OFFSET + time.now + step, unix_offset: -60 });
  for (answer(0); time.now < 300; answer(0)) {
    time.now += 10;
    peer.client.now();
  }
  time.now += 1;
  peer.receive(frame({}, { t: OFFSET + time.now + 300 }));
  answer(300);
  near(peer.client.now(), OFFSET + time.now + 300 - 60);
});

inWorld("setting the device's clock does not end a call's patience", async peer => {
  const wallClock = Date.now, call = peer.client.call("a");
  Date.now = () => wallClock() + 3_600_000;
  peer.replyTo("a", { status: 1, error: "unavailable" });
  Date.now = wallClock;
  peer.replyTo("a");
  await call;
}, undefined, { clientOptions: { patienceMs: 5000 } });

inWorld("chunks load by digest, and walls stop the prediction", (peer, world) => {
  assert.deepEqual([world.map.isFree(12, 3), world.map.tile(0, 0, 0), world.map.isFree(-0.5, 3)], [undefined, undefined, false]);
  peer.replyTo("realm.chunk", chunk(31, "old"));
  upkeep();
  assert.equal(requests(peer, "realm.chunk").length, 1);
  time.now = 101.1;
  upkeep();
  peer.replyTo("realm.chunk", chunk(12));
  assert.deepEqual([world.map.isFree(12.9, 3), world.map.isFree(13, 3)], [false, true]);
  assert.deepEqual([world.map.tile("ground", 0.5, 1.5), world.map.tile(0, 1, 1)], [7, 2 ** 31 + 9]);
  assert.throws(() => world.map.tile("roof", 0, 0), /no layer roof; its layers are ground/);
  world.steer(1, 0);
  time.now = 102;
  near(world.me.x, 11.75);
  peer.receive(whole({ self }, { epoch: 2 }, { instance: "ann" }));
  assert.equal(requests(peer, "realm.chunk").length, 2);
  peer.receive(whole({ self }, { epoch: 2 }, { digest: "d2" }));
  assert.deepEqual([requests(peer, "realm.chunk").length, world.map.isFree(13, 3)], [3, undefined]);
});

inWorld("the chunk cache is bounded", (peer, world) => {
  const answered = new Set(), unanswered = () => requests(peer, "realm.chunk").find(({ id }) => !answered.has(id));
  for (let x = 100; x < 4000; x += 96) {
    peer.receive(frame({ self: hero(100, 0, x, 100) }));
    upkeep();
    for (let request; request = unanswered(); answered.add(request.id)) peer.receive({ ...chunk(0), id: request.id, msg: request.msg, status: 0 });
  }
  assert.deepEqual([world.map.isFree(101, 100), world.map.isFree(world.me.x + 1, 100)], [undefined, true]);
}, whole({ self }, {}, { width: 4096, height: 4096 }));

inWorld("bots load no chunks", peer => assert.deepEqual(requests(peer, "realm.chunk"), []), undefined, { options: { chunks: false } });

inWorld("another session takes over, and the world can be joined again", async (peer, world) => {
  assert.equal(await peer.client.world("realm"), world);
  peer.receive({ msg: "room.left", room: "realm", reason: "replaced" });
  await settle();
  peer.receive(frame({ near: walker }));
  assert.deepEqual([peer.told.at(-1), world.input("a"), peer.client.rooms.size], [["left", "replaced"], 0, 0]);
  const joining = peer.client.world("realm");
  peer.replyTo("room.join", { room: "realm", seq: 0, key: "me" });
  peer.receive(whole({ self }));
  assert.equal((await joining).entities.size, 1);
});

inWorld("a frame that crosses a leave does not start the next membership", async (peer, world) => {
  const leaving = world.leave(), joining = peer.client.world("realm");
  peer.receive(whole({ self, near: walker }, { epoch: 5 }));
  peer.replyTo("room.leave");
  await leaving;
  peer.replyTo("room.join", { room: "realm", seq: 0, key: "me" });
  peer.receive(whole({ self }));
  assert.deepEqual([(await joining).entities.size, peer.told.at(-1)], [1, ["left", "left"]]);
});

test("rooms and worlds are not confused", async () => {
  const peer = await connect(), reply = msg => peer.receive({ msg, id: requests(peer, msg).at(-1).id, status: 0, seq: 0 });
  const asWorld = peer.client.world("lobby");
  reply("room.join");
  await settle();
  reply("room.leave");
  await assert.rejects(asWorld, /lobby is a room, not a world/);
  const asRoom = peer.client.join("realm");
  peer.receive(whole({ self }));
  await assert.rejects(asRoom, /realm is a world: use world/);
  await peer.close();
});

test("a refused join has the server's reason", async () => {
  const peer = await connect(), joining = peer.client.world("realm");
  peer.receive({ msg: "room.join", id: requests(peer, "room.join")[0].id, status: 1, error: "refused", reason: "banned" });
  await assert.rejects(joining, { reason: "banned" });
  await peer.close();
});
