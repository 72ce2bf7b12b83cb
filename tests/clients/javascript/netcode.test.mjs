// Interpolation and prediction against a simulated server and network. Run with `node --test`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, random, time, warnings } from "./harness.mjs";
import { Clock } from "../../../clients/javascript/src/clock.js";

const EPOCH = 1_790_000_000, HZ = 30, SPEED = 10;  // SPEED: per input
const step = (ship, { dx }) => { ship.x += SPEED * dx; };
const near = (actual, expected, tolerance = 1e-3) => assert.ok(Math.abs(actual - expected) <= tolerance, `${actual} ≠ ${expected}`);
const differences = values => values.slice(1).map((value, index) => value - values[index]);

/** A room with the ship `ann`, at HZ, behind an ordered connection. `onTick` changes `ships` after the inputs. */
async function simulate(context, { seed = 1, latency = 0.05, jitter = 0, serverStep = step, onTick, dev = true } = {}) {
  time.now = 100;
  const peer = await connect({ dev }), draw = random(seed), up = [], down = [];
  context.after(peer.close);
  let forwarded = 0, nextTick = time.now, ack;
  const post = (queue, message) => queue.push({ message, at: Math.max(queue.at(-1)?.at ?? 0, time.now + latency + jitter * draw()) });
  const arrived = queue => queue.splice(0, queue.filter(({ at }) => at <= time.now).length).map(({ message }) => message);
  const publish = fields => {
    const message = { t: EPOCH + nextTick, ack, set: structuredClone({ ships: world.ships }), ...fields };
    world.published.push(message);
    post(down, message);
  };
  const world = {
    peer, ships: { ann: { x: 0, hp: 3 } }, published: [], isDown: false,
    sendWhole() {
      ack = undefined;
      publish({ all: true, send_hz: HZ, tick_hz: HZ, inputs: ["move"] });
    },
    /** Returns the results of `frame`, which is called `fps` times a second. */
    run(seconds, frame = () => {}, fps = 60) {
      const results = [], start = time.now;
      for (let count = 1; count <= seconds * fps; count++) {
        const frameAt = start + count / fps;
        while (time.now < frameAt) {
          time.now = Math.min(frameAt, time.now + 0.001);
          if (time.now >= nextTick) tick();
          arrived(down).forEach(peer.shared);
        }
        results.push(frame());
        for (; forwarded < peer.sent.length; forwarded++) if (Array.isArray(peer.sent[forwarded])) post(up, peer.sent[forwarded]);
      }
      return results;
    },
  };
  function tick() {
    const inputs = arrived(up);
    if (!world.isDown) {
      for (const [, number, , args] of inputs) {
        serverStep(world.ships.ann, args);
        ack = number;
      }
      onTick?.(world.ships, nextTick - 100);
      publish();
    }
    nextTick += 1 / HZ;
  }
  world.sendWhole();
  world.run(0.5);
  return world;
}

const predict = (world, read, options) => world.peer.room.predict("ships", { method: "move", step, read, ...options });

for (const seed of [1, 2, 3]) test(`the screen shows the published states at the render time (seed ${seed})`, async context => {
  const world = await simulate(context, { seed, jitter: 0.03, onTick: (ships, at) => { ships.ann.x = 300 * Math.sin(3 * at); } });
  const { room } = world.peer, frame = () => [room.smooth("ships").ann.x, room.renderTime];
  world.run(2, frame);
  const frames = world.run(5, frame);
  for (const [x, renderTime] of frames) {
    const index = world.published.findIndex(({ t }) => t > renderTime), [from, to] = world.published.slice(index - 1);
    const [a, b] = [from, to].map(({ set }) => set.ships.ann.x);
    near(x, a + (b - a) * (renderTime - from.t) / (to.t - from.t));
  }
  for (const elapsed of differences(frames.map(([, renderTime]) => renderTime))) near(elapsed * 60, 1, 0.101);
  near(EPOCH + time.now - room.renderTime, 0.05 + 0.03 + 1.5 / HZ, 0.02);
});

for (const fps of [24, 60, 75, 144]) test(`the own ship answers in one frame and moves evenly at ${fps} fps`, async context => {
  const world = await simulate(context, { jitter: 0.03 });
  let dx = 0;
  const prediction = predict(world, () => ({ dx })), frame = () => prediction.update().x;
  world.run(0.52, frame, fps);
  dx = 1;
  assert.ok(world.run(1.001 / fps, frame, fps)[0] > 0.9 * SPEED * HZ / fps);
  world.run(1, frame, fps);
  const sent = world.peer.inputs().length;
  for (const distance of differences(world.run(2, frame, fps))) near(distance, SPEED * HZ / fps);
  near(world.peer.inputs().length - sent, 2 * HZ, 1);
  dx = 0;
  near(world.run(2, frame, fps).at(-1), world.ships.ann.x);
  assert.deepEqual(warnings, []);
});

test("an entry whose key is reused at once is absent in between", async context => {
  const { peer: { room, shared } } = await simulate(context), { time: t } = room;
  room.smooth("ships");
  shared({ t: t + 1 / HZ, gone: [["ships", "ann"]] });
  shared({ t: t + 2 / HZ, set: { ships: { ann: { x: 50 } } } });
  const drawn = new Set();
  for (let count = 0; count < 50; count++, time.now += 0.005) drawn.add(room.smooth("ships").ann?.x);
  assert.deepEqual([...drawn], [0, undefined, 50]);
});

test("a hidden tab causes no burst of inputs", async context => {
  const world = await simulate(context), prediction = predict(world, () => ({ dx: 1 }));
  world.run(1, () => prediction.update());
  world.run(5);
  const sent = world.peer.inputs().length;
  prediction.update();
  assert.equal(world.peer.inputs().length, sent + 1);
});

test("a failover is blended out, and does not take back the whole outage", async context => {
  const world = await simulate(context), prediction = predict(world, () => ({ dx: 1 })), frame = () => prediction.update().x;
  const drawn = world.run(2, frame), before = drawn.at(-1);
  world.isDown = true;
  drawn.push(...world.run(1.5, frame));
  assert.ok(drawn.at(-1) - before < 0.35 * SPEED * HZ);
  world.isDown = false;
  world.ships.ann.x -= 0.5 * SPEED * HZ;
  world.sendWhole();
  drawn.push(...world.run(2, frame));
  assert.ok(Math.min(...differences(drawn)) > -5 * SPEED);
  near(differences(drawn).at(-1), SPEED * HZ / 60);
  near(prediction.state.x - world.ships.ann.x, 2 * SPEED, 1.5 * SPEED);
  assert.deepEqual(warnings, []);
});

test("across a reconnect nothing is resent, and the prediction continues", async context => {
  const world = await simulate(context), prediction = predict(world, () => ({ dx: 1 })), frame = () => prediction.update().x;
  const before = world.run(1, frame).at(-1), sent = world.peer.inputs().length;
  world.isDown = true;
  await world.peer.cut();
  near(world.run(0.5, frame).at(-1), before, 2 * SPEED);
  assert.equal(world.peer.inputs().length, sent);
  world.isDown = false;
  world.sendWhole();
  near(differences(world.run(2, frame)).at(-1), SPEED * HZ / 60);
  assert.ok(differences(world.peer.inputs().map(([, number]) => number)).every(difference => difference === 1));
});

test("a respawn snaps", async context => {
  const world = await simulate(context), prediction = predict(world, () => ({ dx: 1 })), frame = () => prediction.update().x;
  world.run(1, frame);
  world.ships.ann.x = -5000;
  assert.ok(world.run(0.5, frame).every(x => x > 0 || x < -4800));
});

async function driftWarnings(context, simulation, clientStep = step) {
  const world = await simulate(context, { jitter: 0.03, ...simulation });
  const prediction = predict(world, () => ({ dx: -0.37 }), { step: clientStep });
  world.run(10, () => prediction.update());
  return warnings;
}

test("a different step warns once under dev, and names the field", async context => {
  const serverStep = (ship, { dx }) => { ship.x += 1.01 * SPEED * dx; };
  const [warning, ...others] = await driftWarnings(context, { serverStep });
  assert.match(warning, /ships\.x drifts.*%.*hypot, sin/);
  assert.deepEqual(others, []);
  assert.deepEqual(await driftWarnings(context, { serverStep, dev: false }), []);
});

test("a remainder with another sign warns", async context => {
  const serverStep = (ship, { dx }) => { ship.x = (ship.x + SPEED * dx + 400) % 400; };
  assert.equal((await driftWarnings(context, { serverStep }, (ship, { dx }) => { ship.x = (ship.x + SPEED * dx) % 400; })).length, 1);
});

test("32-bit floats, knock-backs, damage and respawns do not warn", async context => {
  const onTick = ({ ann }, at) => {
    ann.x = Math.fround(ann.x + (at % 3 < 0.8 ? 25 : 0));
    ann.hp -= 0.1;
    if (at % 2 < 1 / HZ) ann.x = 5000;
  };
  assert.deepEqual(await driftWarnings(context, { onTick }), []);
});

const units = x => ({ u1: { x: 2 * x, y: 0 }, u2: { x: 2 * x, y: 0 } });
for (const [name, entryAt, options, count] of [
  ["a map of units with fields", units, { fields: ["x", "y"] }, 1],
  ["a map of units with snap", units, { snap: 3 }, 1],
  ["a map of units without options", units, {}, 0],
  ["a teleport", x => ({ position: { x: 50 * x }, velocity: { x } }), { snap: 3 }, 0],
  ["a turn", x => ({ position: { x: 0 }, rotation: { x } }), { angles: { rotation: 360 } }, 0],
  ["a new target", x => ({ x: 0, target: { x } }), { fields: ["x"] }, 0],
]) {
  test(`smooth ${count ? "warns once" : "does not warn"} about ${name}`, async context => {
    const peer = await connect();
    context.after(peer.close);
    for (let x = 0; x < 4; x++) {
      peer.shared({ all: !x, t: EPOCH + x / HZ, set: { seen: { ann: entryAt(x) } } });
      peer.room.smooth("seen", options);
    }
    assert.equal(warnings.filter(text => /entries of seen; .*seen_by/.test(text)).length, count);
  });
}

test("predict names the option that is missing", async context => {
  const { peer: { room } } = await simulate(context);
  assert.throws(() => room.predict("ships", { step }), /needs the options method/);
  assert.throws(() => room.predict("ships", { method: "move", step, read() {}, hz: 0 }), /needs hz/);
});

for (const [name, walks] of [["has walked", true], ["has never moved", false]]) {
  test(`repeated teleports of an entry that ${name} are never drawn along the way`, async context => {
    const world = await simulate(context), frame = () => world.peer.room?.smooth("ships").ann?.x;
    world.run(0.5, frame);
    if (walks) world.run(0.5, () => { world.ships.ann.x += 1; frame(); });
    world.run(0.5, frame);
    for (const x of [400, -400, 400]) {
      const from = world.ships.ann.x;
      world.ships.ann.x = x;
      assert.deepEqual([...new Set(world.run(0.8, frame))], [from, x]);
    }
  });
}

test("smooth keeps null entries, and a map that becomes a list is a change", async context => {
  const peer = await connect(), changes = [];
  context.after(peer.close);
  peer.shared({ all: true, set: { things: { a: null, b: {} } } });
  peer.room.smooth("things");
  peer.room.on("things", ({ key }) => changes.push(key));
  peer.shared({ set: { things: { b: [] } } });
  time.now += 1;
  await null;
  assert.equal(JSON.stringify(peer.room.smooth("things")), '{"a":null,"b":[]}');
  assert.deepEqual(changes, ["a", "b", "b"]);
});

test("the clock is sampled at once after the device has slept", () => {
  const clock = new Clock(), wallClock = Date.now;
  for (let now = 0; now < 60; now += 0.25) if (clock.poll(now)) clock.sample(now, EPOCH + now, now);
  assert.equal(clock.poll(60), false);
  Date.now = () => wallClock() + 600_000;
  const polls = clock.poll(60);
  Date.now = wallClock;
  assert.equal(polls, true);
});

test("a whole state removes the fields that it lacks, and keeps the identity of the others", async context => {
  const peer = await connect();
  context.after(peer.close);
  peer.shared({ all: true, set: { pawns: { a: 1 }, rocks: { b: 2 } } });
  const { rocks } = peer.room.shared;
  peer.shared({ all: true, set: { snails: { a: 1 }, rocks: {} } });
  assert.equal(JSON.stringify(peer.room.shared), '{"rocks":{},"snails":{"a":1}}');
  peer.shared({ all: true, set: {} });
  assert.equal(peer.room.shared.rocks, rocks);
});
