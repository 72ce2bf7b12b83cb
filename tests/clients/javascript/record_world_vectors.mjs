// Prints tests/clients/world_vectors.json: what the JavaScript library makes of the scenarios below.
// docs/reference/netcode.md describes the format. world.test.mjs checks independently that this behavior is right.
// After changing an algorithm, run scripts/generate/minify, and save this script's output as tests/clients/world_vectors.json.
import { time } from "./harness.mjs";
import { OFFSET, OTHER_ZONE, chunk, enter, frame, hero, orc, settle, upkeep, whole } from "./world_harness.mjs";

const round = value => Math.round(value * 1e6) / 1e6;
const draws = (from, count, interval = 0.071) => Array.from({ length: count }, (_, index) => ({ at: from + 0.0013 + index * interval, draw: true }));
const upkeeps = (from, count) => Array.from({ length: count }, (_, index) => ({ at: from + 0.0107 + index * 0.25, upkeep: true }));
const receive = (at, message) => ({ at, receive: message });
const steer = (at, dx, dy) => ({ at, steer: [dx, dy] });
const self = hero(99, 0, 10.5, 10.5), first = near => receive(100, whole({ self, near }));
const orcMoves = (at, ...numbers) => receive(at, frame({ near: { orc: orc(...numbers) } }));
const heroMoves = (at, ack, ...numbers) => receive(at, frame({ self: hero(...numbers) }, { ack }));
const hit = at => ({ at, input: "realm.hit", args: {} });
const orcDies = (at, t = at) =>
  receive(at, frame({}, { t: OFFSET + t, gone: [["near", "orc"]], events: [["died", "orc", 900, 500, {}], ["swing", "me", 1050, 1050, {}]] }));
const walker = { orc: orc(99.5, 4, 5, 5, 25, 5) };
/** The first frame of a zone that takes headings. */
const anyAngle = (more, map) => {
  const message = whole({ self }, more, map);
  return { ...message, world: { ...message.world, any_angle: true } };
};
const slantedWall = { ...chunk(0), solid: Array.from({ length: 32 }, (_, row) => row < 22 ? 0 : 2 ** Math.min(32, 3 * row - 42) - 1) };

const SCENARIOS = {
  "a route is played back": [first({ orc: orc(100, 4, 5, 5, 6, 5, 6, 5, 7, 6) }), ...draws(100, 14)],
  "a timely route joins exactly": [first(walker), orcMoves(100.6, 100.5, 4, 9, 5, 9, 15), orcMoves(100.7, 100.6, 0, 9, 5.4), ...draws(100.5, 9)],
  "a late route is blended": [first(walker), orcMoves(101, 100.5, 4, 9, 5, 9, 15), ...draws(100.9, 9)],
  "a teleport snaps when it is due": [first(walker), orcMoves(100.5, 100.45, 0, 14, 5), ...draws(100.5, 6)],
  "a rollback is blended, unless it is far": [first(walker), orcMoves(100.5, 98, 0, 4, 5), orcMoves(101, 97, 0, 20, 5), ...draws(100.4, 12)],
  "entities enter, change and leave": [first({ orc: orc(99, 0, 5, 5) }), ...draws(100, 4, 0.1),
    receive(100.1, frame({ near: { orc: [1, orc(99, 0, 5, 5)[1], 3], imp: orc(99, 0, 6, 6), me: hero(0, 0, 1, 1) } }, { events: [["hit", "orc", 500, 500, { damage: 7 }]] })),
    receive(100.2, frame({ own: [4, 105] }, { gone: [["near", "orc"], ["near", "me"], ["near", "unknown"]] }))],
  "a crossing changes nothing, and late frames are ignored": [first({ ...walker, imp: orc(99, 0, 6, 6) }), ...draws(100.1, 6),
    receive(100.2, whole({ self, near: walker }, { room: OTHER_ZONE, epoch: 2 })), orcMoves(100.3, 100.2, 0, 1, 1), receive(100.4, whole({ self }))],
  "another map, instance or digest": [first(walker), ...draws(100, 8), receive(100.1, whole({ self, near: walker }, {}, { digest: "d2" })),
    receive(100.2, whole({ self: hero(100.1, 0, 11, 11) }, { epoch: 2 }, { name: "cave" })),
    receive(100.4, whole({ self: hero(100.3, 0, 12, 11) }, { epoch: 3 }, { name: "cave", instance: "ann" }))],
  "a click is not predicted": [first(), { at: 100.1, walk_to: [12.5, 10.5] }, heroMoves(100.3, 1, 100.15, 4, 10.5, 10.5, 12.5, 10.5),
    { at: 100.4, input: "realm.hit", args: { target: "orc" } }, ...draws(100.1, 10)],
  "steering without an error": [first(), steer(100.1, 1, 0), steer(100.2, 0.9, 0.2), steer(100.35, 0.5, -0.5), heroMoves(100.4, 1, 100.1, 4, 10.5, 10.5, 18.5, 10.5),
    steer(100.6, 0, 0), heroMoves(100.65, 2, 100.35, 4, 11.49, 10.5, 17.14, 4.85), ...draws(100, 12)],
  "a held key is repeated": [first(), steer(100.1, 1, 0), heroMoves(100.3, 1, 100.1, 4, 10.5, 10.5, 18.5, 10.5), ...upkeeps(100.2, 5), ...draws(101, 6),
    { at: 101.3, walk_to: [1, 1] }, ...upkeeps(102.2, 2)],
  "a lost stop is sent again": [first(), steer(100.1, 1, 0), heroMoves(100.3, 1, 100.1, 4, 10.5, 10.5, 18.5, 10.5), steer(100.4, 0, 0), ...upkeeps(102, 4),
    ...draws(102.4, 4)],
  "a wall that loads late": [first(), steer(100.1, 1, 1), { at: 100.6, chunk: chunk(12) }, ...draws(100.4, 9)],
  "the server refuses to move": [first(), steer(100.1, 1, 0), receive(100.3, frame({}, { ack: 1 })), ...draws(100.1, 9)],
  "the speed changes": [first(), steer(100.1, 1, 0), heroMoves(100.2, 1, 100.1, 4, 10.5, 10.5, 18.5, 10.5), receive(100.4, frame({ own: [0, 100] })),
    ...draws(100.3, 4)],
  "a teleport with a key held": [first(), steer(100.1, 1, 0), heroMoves(100.2, 1, 100.1, 4, 10.5, 10.5, 18.5, 10.5), heroMoves(100.4, 1, 100.3, 0, 15, 15),
    ...draws(100.3, 4)],
  "inputs follow a crossing": [first(), steer(100.1, 1, 0), { at: 100.15, input: "realm.hit", args: {} }, ...draws(100.1, 6),
    receive(100.3, whole({ self: hero(100.1, 4, 10.5, 10.5, 18.5, 10.5) }, { room: OTHER_ZONE, epoch: 2, ack: 1 }))],
  "a failover takes movement back": [first(), steer(100.1, 1, 0), heroMoves(100.2, 1, 100.1, 4, 10.5, 10.5, 18.5, 10.5),
    receive(100.9, whole({ self }, { ack: 7 })), ...draws(100.8, 8)],
  "a stop that a failover takes back is sent again": [first(), steer(100.1, 1, 0), steer(100.2, 0, 0), heroMoves(100.3, 2, 100.2, 0, 10.9, 10.5),
    receive(100.5, whole({ self }, { ack: 2 })), receive(100.9, whole({ self: hero(100.1, 4, 10.5, 10.5, 18.5, 10.5) }, { ack: 1 }))],
  "a lost stop is not hidden by a later input": [first(), steer(100.1, 1, 0), steer(100.2, 0, 0), hit(100.25),
    receive(100.3, frame({}, { ack: 3, lost: [2, 2] })), hit(100.4), hit(100.45), receive(100.5, frame({}, { ack: 6, lost: [5, 5] }))],
  "a lost click is sent again until it is acknowledged": [first(), { at: 100.1, walk_to: [12.5, 10.5] }, ...upkeeps(102, 2),
    receive(102.4, frame({}, { ack: 2 })), receive(102.5, frame({})), ...upkeeps(105, 1), receive(106, whole({ self }))],
  "a lost click ends with a teleport or another map": [first(), { at: 100.1, walk_to: [12.5, 10.5] }, heroMoves(100.4, 0, 100.3, 0, 20, 20), ...upkeeps(103, 1),
    { at: 104, walk_to: [1, 1] }, receive(106.1, whole({ self: hero(106, 0, 20, 20) }, { epoch: 2 }, { name: "cave" }))],
  "removals and others' events wait for the render time": [first(walker), orcDies(100.5), ...upkeeps(100.6, 2), ...draws(100.62, 2, 0.25)],
  "an entity that returns in time never leaves": [first(walker), orcDies(100.5), orcMoves(100.6, 100.5, 0, 9, 5), ...upkeeps(100.9, 1), ...draws(101, 1)],
  "a full snapshot delays removals too": [first(walker), receive(100.5, whole({ self }, { t: OFFSET + 100.5 })), ...upkeeps(100.6, 2)],
  "nothing is delayed onto another map": [first({ ...walker, imp: orc(99, 0, 6, 6) }), orcDies(100.5),
    receive(100.6, whole({ self: hero(100.6, 0, 2, 2) }, { t: OFFSET + 100.6, epoch: 2 }, { name: "cave" }))],
  "a frame from the future waits no longer than others": [first(walker), orcDies(100.5, 400), ...upkeeps(100.6, 2)],
  "a wall is built ahead of a pending steer": [
    receive(100, whole({ self }, { tiles: [[0, 0, 32, chunk(31).solid, chunk(31).layers]] }, { editable: true })), steer(100.1, 1, 0),
    receive(100.25, frame({}, { tiles: [[12, 10, 1, [1], [[5, 1]]]] })), ...draws(100.2, 7)],
  "a wall on a 3D map": [receive(100, whole({ self }, {}, { scene: { origin: [-16, -2, 32], resolution: 2 } })),
    { at: 100.05, chunk: chunk(24) }, steer(100.1, 1, 1), ...draws(100.2, 9, 0.2)],
  "steering at any angle": [receive(100, anyAngle()), steer(100.1, 3, 1), steer(100.333, -0.002, -0.007), steer(100.577, 1, 1), steer(100.8, 0, 0),
    ...draws(100, 14)],
  "slight turns wait, and sharp ones do not": [receive(100, anyAngle()), steer(100.1, 1, 0), steer(100.12, 1, 0.1), steer(100.28, 1, 0.1), steer(100.32, 1, 0.1),
    steer(100.33, 1, 0.7), steer(100.34, 1, 0.5), ...upkeeps(100.5, 1), steer(100.6, 1, 0.51), ...upkeeps(101.3, 1), steer(101.35, 0, 0), ...draws(100.1, 9, 0.15)],
  "a heading starts in its own tile": [receive(100, anyAngle({}, { scene: { origin: [0, 0, 0], resolution: 2 } })), steer(100.1, 1, 0), steer(100.349, 0, 1),
    ...draws(100.4, 4, 0.2)],
  "a slanted wall on a 3D map": [receive(100, anyAngle({}, { scene: { origin: [0, 0, 0], resolution: 2 } })), { at: 100.05, chunk: slantedWall },
    steer(100.1, 1, 0.75), ...draws(100.2, 9, 0.2)],
  "a held direction follows what each zone takes": [first(), steer(100.1, 1, 0.3), steer(100.15, 1, 0.2), receive(100.2, anyAngle({ epoch: 2, ack: 1 })),
    receive(100.4, whole({ self }, { epoch: 3, ack: 2 })), ...draws(100.1, 8)],
};

async function record([start, ...steps], rtt) {
  const peer = await enter(start.receive, { rtt }), { world } = peer, recorded = [{ ...start, told: peer.told.splice(0) }];
  for (const step of steps.map(step => ({ ...step, at: round(step.at) })).sort((a, b) => a.at - b.at)) {
    time.now = step.at;
    if (step.receive) peer.receive(step.receive);
    else if (step.steer) world.steer(...step.steer);
    else if (step.walk_to) world.walkTo(...step.walk_to);
    else if (step.input) world.input(step.input, step.args);
    else if (step.chunk) peer.replyTo("realm.chunk", step.chunk);
    else if (step.upkeep) upkeep();
    else step.draw = Object.fromEntries([...world.entities].map(([id, { x, y, moving, direction, fields }]) => [id, { x, y, moving, direction, fields: { ...fields } }]));
    await settle();
    const sent = peer.takeInputs(), told = peer.told.splice(0);
    recorded.push({ ...step, ...sent.length && { sent }, ...told.length && { told } });
  }
  await peer.close();
  return recorded;
}

const texts = [], line = step => `   ${JSON.stringify(step, (_, value) => typeof value === "number" && Math.abs(value) < 1e6 ? round(value) : value)}`;
for (const [name, steps] of Object.entries(SCENARIOS)) {
  const rtt = texts.length % 2 ? 0.1 : 0.02;
  texts.push(`  {"name": "${name}", "rtt": ${rtt}, "steps": [\n${(await record(steps, rtt)).map(line).join(",\n")}\n  ]}`);
}
console.log(`{\n "offset": ${OFFSET},\n "worlds": [\n${texts.join(",\n")}\n ]\n}`);
