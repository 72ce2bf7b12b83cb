// Prints tests/clients/netcode_vectors.json: what the JavaScript library makes of the scenarios below.
// docs/reference/netcode.md describes the format. netcode.test.mjs checks independently that this behavior is right.
// After changing an algorithm, run scripts/generate/minify, and save this script's output as tests/clients/netcode_vectors.json.
import { connect, random, time, warnings } from "./harness.mjs";
import { Clock } from "../../../clients/javascript/src/clock.js";

const round = value => Math.round(value * 1e6) / 1e6;
const range = (count, make) => Array.from({ length: count }, (_, index) => make(index)).flat();
const whole = (at, set, more) => ({ at, receive: { all: true, t: at + 4900, send_hz: 20, inputs: ["move"], set, ...more } });
const update = (at, set, more, late = 0) => ({ at: at + late, receive: { t: round(at + 4900), set, ...more } });
/** Updates at 20 Hz after `from`, of the entry `ann` in `ships`. */
const updates = (from, count, entry, more = () => {}) =>
  range(count, index => update(from + (index + 1) * 0.05, { ships: { ann: entry(index + 1) } }, more(index + 1)));
/** Frames that never coincide with an update, or with the moment at which one is reached. */
const frames = (from, count, step, interval = 0.031) => range(count, index => ({ at: from + 0.0013 + index * interval, ...step }));
const draws = (from, count, options, field = "ships") => frames(from, count, { smooth: field, options });
const ship = entry => ({ ships: { ann: entry } });
const predict = (at, options) => ({ at, predict: "ships", options: { method: "move", ...options } });
const moves = (from, count, dx) => range(count, index => ({ at: from + 0.0107 + index * 0.05, input: "move", args: { dx } }));
const jitter = random(7);

const ROOMS = {
  "steady movement": [whole(100, ship({ x: 0, name: "A" })), ...draws(100, 14), ...updates(100, 6, n => ({ x: 10 * n, name: `A${n}` }))],
  "jitter adds delay": [whole(100, ship({ x: 0 })), ...frames(100, 20, { smooth: "ships" }, 0.103),
    ...range(40, n => update(100.05 + n * 0.05, ship({ x: n + 1 }), {}, round(jitter() * 0.045)))],
  "a server without send_hz": [{ at: 100, receive: { all: true, set: ship({ x: 0 }) } }, ...frames(100, 16, { smooth: "ships" }, 0.103),
    ...updates(100, 30, n => ({ x: n }))],
  "a slower tick than send_hz": [whole(100, ship({ x: 0 }), { tick_hz: 5 }), ...frames(100, 30, { smooth: "ships" }, 0.103),
    ...range(15, n => update(100.2 + n * 0.2, ship({ x: n + 1 })))],
  "whole numbers beside a position": [
    whole(100, { ships: { ann: { x: 0, hp: 3, fuel: 2, bag: { ore: 1 } }, bob: { hp: 3 } } }), ...draws(100, 8),
    update(100.05, { ships: { ann: { x: 10, hp: 2, fuel: 1.5, bag: { ore: 5 } }, bob: { hp: 2 } } }), update(100.1, ship({ x: 20, fuel: 1 }))],
  "fields": [whole(100, ship({ x: 0, y: 0, hp: 3, heading: 350 })), ...draws(100, 6, { fields: ["x", "hp"], angles: { heading: 360 } }),
    update(100.05, ship({ x: 10, y: 10, hp: 2, heading: 10 }))],
  "angles": [whole(100, { ships: { ann: { x: 350, heading: 350, turret: { yaw: -30 } } }, aims: { ann: [350, 3] }, bows: { ann: 10 } }),
    ...draws(100, 6, { angles: { heading: 360, turret: 360 } }), ...draws(100, 6, { angles: { 1: 2 * Math.PI } }, "aims"),
    ...draws(100, 6, { angles: { bows: 360 } }, "bows"),
    update(100.05, { ships: { ann: { x: 10, heading: 10, turret: { yaw: 30 } } }, aims: { ann: [10, -3] }, bows: { ann: -90 } })],
  "entries appear and disappear on the timeline": [whole(100, { ships: { rock: { x: 5 } } }), ...draws(100, 14),
    update(100.05, { ships: { shot: { x: 0 }, flash: { x: 1 } } }), update(100.1, { ships: { shot: { x: 10 } } }, { gone: [["ships", "flash"]] }),
    update(100.15, { ships: { shot: { x: 20 } } }), update(100.2, {}, { gone: [["ships", "shot"], ["ships", "rock"]] }),
    update(100.25, { ships: { shot: { x: 500 } } })],
  "a teleport jumps": [whole(100, ship({ x: 0 })), ...draws(100, 14), ...updates(100, 6, n => ({ x: 10 * n + (n > 3 ? 1000 : 0) }))],
  "teleports with a rest between them all jump": [whole(100, ship({ x: 0 })), ...draws(100, 1), ...draws(100.2, 6), ...draws(101, 12),
    ...range(26, n => update(100.05 + n * 0.05, n < 3 ? ship({ x: n + 1 }) : { 4: ship({ x: 400 }), 20: ship({ x: -400 }), 24: ship({ x: 400 }) }[n] ?? {}))],
  "a teleport in a quiet room jumps": [whole(100, ship({ x: 0 })), ...draws(100, 1), ...updates(100, 3, n => ({ x: n })), ...draws(102, 6),
    update(102, ship({ x: 400 }))],
  "a first move is judged by the other entries": [whole(100, { ships: { ann: { x: 0 }, bob: { x: 0 }, cy: { x: 0, fuel: 0.5 } } }), ...draws(100, 12),
    ...updates(100, 3, n => ({ x: 10 * n })), update(100.2, { ships: { bob: { x: 800 }, cy: { x: 20, fuel: 900 } } })],
  "a sudden speed is confirmed by its second step": [whole(100, ship({ x: 0 })), ...draws(100, 14), ...updates(100, 6, n => ({ x: n > 3 ? 100 * (n - 3) : n }))],
  "snap decides what a teleport is": [whole(100, ship({ x: 0 })), ...draws(100, 14, { fields: ["x"], snap: 100 }),
    ...updates(100, 6, n => ({ x: [1, 2, 102, 203, 304, 305][n - 1] }))],
  "an entry rests and then moves": [whole(100, ship({ x: 0 })), ...draws(100, 2), ...updates(100, 2, n => ({ x: 10 * n })),
    ...draws(105, 9), ...updates(105, 3, n => ({ x: 20 + 10 * n }))],
  "late updates": [whole(100, ship({ x: 0 })), ...draws(100, 26), ...updates(100, 14, n => ({ x: 10 * n }))
    .map((step, index) => index > 2 && index < 7 ? { ...step, at: 100.36 } : step)],
  "a failover glides": [whole(100, ship({ x: 0 })), ...draws(100, 2), ...updates(100, 10, n => ({ x: 10 * n })),
    whole(102, ship({ x: 10 })), ...draws(101.95, 16), ...updates(102, 8, n => ({ x: 10 + 10 * n }))],
  "a fast failover glides": [whole(100, ship({ x: 0 })), ...draws(100, 2), ...draws(100.4, 18),
    ...updates(100, 20, n => ({ x: 10 * n - (n > 10 ? 90 : 0) }), n => n === 11 && { gone: [["ships"]] })],
  "a reload changes nothing": [whole(100, ship({ x: 0 })), ...draws(100, 14),
    ...updates(100, 8, n => ({ x: 10 * n }), n => n === 4 && { gone: [["ships"]] }).filter((_, index) => index !== 2)],
  "a slow field has a delay of its own": [whole(100, { ...ship({ x: 0 }), orcs: { grok: { x: 0 } } }),
    ...frames(100, 40, { smooth: "orcs" }, 0.103), ...frames(100, 4, { smooth: "ships" }, 1.03),
    ...range(80, n => update(100.05 + n * 0.05, {
      ...ship({ x: n }), ...(n % 4 === 3 || n > 63) && { orcs: { grok: { x: n + (n > 50 ? 500 : 0) } } },
    }))],
  "a slow field becomes fast": [whole(100, ship({ x: 0 })), ...draws(100, 1), ...draws(104.5, 18),
    ...range(102, n => update(100.05 + n * 0.05, n % 10 === 9 || n > 89 ? ship({ x: n }) : {}))],
  "a slow volatile value": [whole(100, ship({ x: 0 })), ...frames(100, 24, { smooth: "pos" }, 0.103), ...updates(100, 48, n => ({ x: n })),
    ...range(12, n => ({
      at: 100.01 + n * 0.2, receive: { msg: "room.state", t: round(5000.01 + n * 0.2), changes: [{ from: "bob", key: "pos", value: [4 * n, 8] }] },
    }))],
  "another clock": [whole(100, ship({ x: 0 })), ...draws(100, 2), ...updates(100, 3, n => ({ x: 10 * n })),
    whole(101, ship({ x: 50 }), { t: 4000 }), ...draws(100.95, 14), update(101.05, ship({ x: 60 }), { t: 4000.05 })],
  "a tab that slept": [whole(100, ship({ x: 0 })), ...draws(100, 2), ...updates(100, 2, n => ({ x: 10 * n })),
    ...updates(100.1, 38, n => ({ x: 20 + 10 * n })).map(step => ({ ...step, at: 102.01 })), ...draws(102.01, 14),
    ...updates(102, 8, n => ({ x: 400 + 10 * n }))],
  "a field without t": [{ at: 100, receive: { all: true, set: ship({ x: 0 }) } }, ...draws(100, 12),
    { at: 100.05, receive: { set: { ships: { ann: { x: 10 }, bob: { x: 1 } } } } },
    { at: 100.12, receive: { set: ship({ x: 30 }), gone: [["ships", "bob"]] } }],
  "volatile values": [{ at: 100, receive: { all: true, set: {} } }, ...draws(100, 24, undefined, "pos"), ...range(6, n => ({
    at: 100.01 + n * 0.1, receive: { msg: "room.state", t: round(5000 + n * 0.1), changes: [{ from: "bob", key: "pos", value: n < 5 ? [4 * n, 8] : null }] },
  }))],
  "prediction without an error": [whole(100, ship({ x: 0, hp: 3 })), predict(100), ...moves(100, 6, 10), ...frames(100, 14, { update: true }),
    ...range(6, n => update(100.15 + n * 0.05, ship({ x: 10 * (n + 1) }), { ack: n + 1 }))],
  "a correction fades": [whole(100, ship({ x: 0, hp: 3 })), predict(100), ...moves(100, 3, 10), ...frames(100, 14, { update: true }),
    update(100.05, {}), update(100.1, ship({ x: 4, hp: 2 }), { ack: 1 }), update(100.15, ship({ x: 24 }), { ack: 3 })],
  "a respawn snaps": [whole(100, ship({ x: 0 })), predict(100), ...moves(100, 3, 10), ...frames(100, 10, { update: true }),
    update(100.05, ship({ x: 10 }), { ack: 1 }), update(100.1, ship({ x: 500 }), { ack: 2 }), update(100.15, {}, { ack: 3, gone: [["ships", "ann"]] }),
    update(100.2, ship({ x: 7 }))],
  "a fast failover is blended": [whole(100, ship({ x: 0 })), predict(100), ...moves(100, 3, 10), ...frames(100, 10, { update: true }),
    update(100.05, ship({ x: 10 }), { ack: 1 }), update(100.1, ship({ x: -90 }), { gone: [["ships"]] }), update(100.15, ship({ x: -80 }), { ack: 3 })],
  "the snap option": [whole(100, ship({ x: 0 })), predict(100, { snap: 20 }), ...frames(100, 8, { update: true }),
    update(100.05, ship({ x: 15 })), update(100.15, ship({ x: 40 }))],
  "prediction stalls in a failover": [whole(100, ship({ x: 0 })), predict(100), ...moves(100, 2, 10), update(100.05, ship({ x: 10 }), { ack: 1 }),
    ...range(8, n => ({ at: 100.12 + n * 0.07, input: "move", args: { dx: 10 } })), ...frames(100, 14, { update: true }, 0.103),
    whole(101, ship({ x: 0 })), ...moves(101, 2, 10), update(101.15, ship({ x: 10 }), { ack: 11 })],
  "lost inputs are forgotten": [whole(100, ship({ x: 0 })), predict(100), ...moves(100, 2, 10), ...frames(100.1, 1, { update: true }),
    ...frames(101.95, 10, { update: true })],
  "the input loop": [whole(100, ship({ x: 0 })), predict(100, { hz: 20 }), ...frames(100, 5, { update: true, controls: { dx: 0 } }, 0.017),
    ...frames(100.085, 9, { update: true, controls: { dx: 10 } }, 0.017), ...frames(100.238, 6, { update: true, controls: null }, 0.017),
    update(100.15, {}, { ack: 2 }), update(100.2, ship({ x: 8 }), { ack: 3 }), update(100.35, ship({ x: 28 }), { ack: 5 }),
    ...frames(110, 5, { update: true, controls: { dx: -10 } }, 0.017)],
  "steady drift warns": [whole(100, ship({ x: 0 })), predict(100), ...moves(100, 45, 10), ...updates(100, 45, n => ({ x: 9 * n }), n => ({ ack: n })),
    ...frames(101.9, 2, { update: true }, 0.3)],
  "a remainder warns": [whole(100, ship({ x: 5 })), predict(100), ...moves(100, 4, -60), ...frames(100.06, 4, { update: true }, 0.05),
    ...updates(100, 4, n => ({ x: (605 - 60 * n) % 100 }), n => ({ ack: n }))],
};

async function recordRoom(steps) {
  time.now = 0;
  const peer = await connect({ dev: true });
  let prediction, controls;
  const recorded = steps.map(step => ({ ...step, at: round(step.at) })).sort((a, b) => a.at - b.at).map(step => {
    time.now = step.at;
    const { room } = peer;
    if (step.receive) {
      step.receive = { msg: "room.shared", room: "match:a", ...step.receive.all && { key: "ann", seq: 0 }, ...step.receive };
      peer.receive(step.receive);
    } else if (step.smooth) return { ...step, expect: room.smooth(step.smooth, step.options), render_time: room.renderTime };
    else if (step.predict) prediction = room.predict(step.predict, {
      ...step.options, step(entry, { dx }) { entry.x += dx; }, read: step.options.hz && (() => controls),
    });
    else if (step.input) return { ...step, number: room.input(step.input, step.args), render_time: peer.inputs().at(-1)[4] };
    else {
      controls = step.controls;
      const expect = prediction.update() ?? null;
      return { ...step, expect, state: prediction.state ?? null, sent: peer.inputs().length, warnings: warnings.length };
    }
    return step;
  });
  await peer.close();
  return recorded;
}

const sample = (at, rtt, offset) => ({ at, sent_at: round(at - rtt), time: round(at - rtt / 2 + offset) });
const reads = (...times) => times.map(at => ({ at }));
const CLOCKS = {
  "the fastest round trip counts, and corrections are gradual": [sample(10, 0.3, 5000.1), ...reads(10, 10.1), sample(10.2, 0.04, 5000),
    ...reads(10.2, 10.3), sample(10.4, 0.1, 5000.03), ...reads(11, 12, 13)],
  "old samples are forgotten": [sample(10, 0.02, 5000), ...range(9, n => [sample(11 + n, 0.1 + n / 100, 5000.04), ...reads(11.5 + n)])],
  "the clock is set": [sample(10, 0.02, 5000), ...reads(11), sample(12, 0.1, 4000), ...reads(12, 13), sample(14, 0.2, 9000), ...reads(14)],
};

function recordClock(steps) {
  const clock = new Clock();
  return steps.map(step => {
    if (!step.time) return { ...step, now: clock.read(step.at), rtt: clock.rtt };
    clock.sample(step.sent_at, step.time, step.at);
    return step;
  });
}

async function section(scenarios, record) {
  const texts = [], line = step => `   ${JSON.stringify(step, (_, value) => typeof value === "number" ? round(value) : value)}`;
  for (const [name, steps] of Object.entries(scenarios))
    texts.push(`  {"name": "${name}", "steps": [\n${(await record(steps)).map(line).join(",\n")}\n  ]}`);
  return texts.join(",\n");
}
console.log(`{\n "clock": [\n${await section(CLOCKS, recordClock)}\n ],\n "rooms": [\n${await section(ROOMS, recordRoom)}\n ]\n}`);
