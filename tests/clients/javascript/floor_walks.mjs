// Predicts the walks of floor_cases.py from the standard input, and prints the avatar's scene positions.
import { readFileSync } from "node:fs";
import { time } from "./harness.mjs";
import { OFFSET, enter, settle, whole } from "./world_harness.mjs";

const { map, chunk, times, walks } = JSON.parse(readFileSync(0, "utf8")), positions = [];
let click;
for (const { standing, heading } of walks) {
  const first = whole({ self: [0, [(99 + OFFSET) * 1000, ...standing], "Ann"] }, {}, map);
  first.world.any_angle = true;
  const peer = await enter(first), { world } = peer;
  peer.replyTo("realm.chunk", chunk);
  await settle();
  world.steer(...heading);
  positions.push(times.map(seconds => {
    time.now = 100 + seconds;
    return [world.me.x, world.me.elevation, world.me.y];
  }));
  world.walkTo(1, 2, 3);
  click = peer.takeInputs().at(-1)[3];
  await peer.close();
}
console.log(JSON.stringify({ positions, click }));
