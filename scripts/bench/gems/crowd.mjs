// A crowd that waits in line for the gems template, and plays one match after another. Usage: node crowd.mjs LIBRARY PORT...
// Each line of input adds that many players, and prints the counts since the previous one, as JSON.
import { createInterface } from "node:readline";

const [library, ...ports] = process.argv.slice(2);
const { Client } = await import(library);
const STEER_MS = 250, CALL_MS = 2000, ARRIVAL_MS = 2000, SAMPLE_MS = 100;
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const newCounts = () => ({ updates: 0, matchSeconds: 0, repliesMs: [], errors: 0 });
const matches = new Set();
let counts = newCounts(), started = 0, playing = 0;

async function call(session) {
  const began = performance.now();
  await session.call("best.top");
  counts.repliesMs.push(performance.now() - began);
}

function fail(error) {
  console.error(`${error}`);
  counts.errors++;
}

async function playMatch(session, number) {
  const room = await session.join("match");
  room.on("pawns", ({ key }) => {
    if (key !== room.key) return;
    matches.add(room);
    counts.updates++;
  });
  const steering = setInterval(() => {
    const angle = Date.now() / 500 + number;  // faster than a pawn, so that it moves in every tick
    if (!room.gone) room.input("match.go", { x: 50 + 45 * Math.sin(angle), y: 50 + 45 * Math.cos(angle) });
  }, STEER_MS);
  for await (const _ of room.events());
  clearInterval(steering);
  matches.delete(room);
}

async function play(number) {
  await sleep(Math.random() * ARRIVAL_MS);
  const gateways = ports.map((_, at) => `127.0.0.1:${ports[(number + at) % ports.length]}`);
  const session = await Client.open(gateways, { user: `player${number}`, onwaiting() {} });
  playing++;
  await session.join("lobby");
  setInterval(() => call(session).catch(fail), CALL_MS);
  for (;;) await playMatch(session, number);
}

let sampledAt = performance.now();
setInterval(() => {
  counts.matchSeconds += matches.size * (performance.now() - sampledAt) / 1000;
  sampledAt = performance.now();
}, SAMPLE_MS);

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify({ ...counts, playing, waiting: started - playing }));
  counts = newCounts();
  for (let left = +line; left > 0; left--) play(started++).catch(fail);
}
process.exit();
