// Plays the steps PUSHED of world_scenarios.py from the standard input, and prints their results.
import { readFileSync } from "node:fs";
import { enter, hero, settle, whole } from "./world_harness.mjs";

const peer = await enter(whole({ self: hero(99, 0, 10.5, 10.5) })), { world, told, sent } = peer, loaded = [], results = [];
world.on("chunk", ({ x, y }) => loaded.push([x, y]));
world.on("state", state => told.push(["state", state]));
world.on("tracked", tracked =>
  told.push(["tracked", Object.fromEntries([...tracked].map(([id, { map, instance, x, y }]) => [id, [map, instance, x, y]]))]));
for (const { receive, position = [0, 0] } of JSON.parse(readFileSync(0, "utf8"))) {
  told.length = sent.length = 0;
  if (receive) peer.receive(receive);
  await settle();
  const id = world.map.tile(0, ...position);
  results.push({
    sent: [], told: [...told], loaded: loaded.splice(0), asked: sent.filter(({ msg }) => msg === "realm.chunk"),
    tile: id === undefined ? null : [world.map.isFree(...position) ? "free" : "solid", id],
  });
}
await peer.close();
console.log(JSON.stringify(results));
