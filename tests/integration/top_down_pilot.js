// Plays the page of a new `world` or `survival` game with taps and keys, and reports the result or the first error.
import { pointOf } from "./stage.js";

const report = result => fetch("/told", { method: "POST", body: JSON.stringify(result) });
const frame = () => new Promise(requestAnimationFrame);
const press = code => document.body.dispatchEvent(new KeyboardEvent("keydown", { code, bubbles: true }));

async function until(condition) {
  do await frame(); while (!condition());
}

function tap(x, y) {
  const corner = pointOf({ clientX: 0, clientY: 0 }), pixel = pointOf({ clientX: 1, clientY: 0 }).x - corner.x;
  const options = { clientX: (x - corner.x) / pixel, clientY: (y - corner.y) / pixel, bubbles: true };
  for (const type of ["pointerdown", "pointerup"]) document.getElementById("scene").dispatchEvent(new PointerEvent(type, options));
}

async function buyPotion({ me, entities }) {
  const merchant = () => [...entities.values()].find(({ fields }) => fields.name === "merchant");
  const buy = () => [...document.querySelectorAll("#panel button")].find(button => button.textContent === "Buy 10");
  await until(merchant);
  tap(merchant().x, merchant().y - 0.5);
  await until(buy);
  buy().click();
  await until(() => me.fields.bag.potion > 2);
  return me.fields.bag;
}

/** Chops a far tree, builds a fence, and holds a key against it. */
async function runIntoFence(world) {
  const { me } = world;
  await until(() => world.map.tile("props", 488, 500));
  tap(488.5, 500.5);
  await until(() => me.fields.bag.wood);
  tap(491.5, 501.5);
  await until(() => !me.moving && me.x > 491);
  press("Digit2");
  tap(493.5, 501.5);
  await until(() => world.map.isFree(493, 501) === false);
  press("KeyD");
  let farthest = 0;
  for (let framesAtFence = 0; framesAtFence < 40; framesAtFence += me.x > 492.7) {
    await frame();
    farthest = Math.max(farthest, me.x);
  }
  return { wood: me.fields.bag.wood, farthestTile: Math.floor(farthest) };
}

addEventListener("error", ({ message }) => report(message));
import("./game.js").then(({ world }) => ({ realm: buyPotion, wilds: runIntoFence })[world.name](world)).catch(String).then(report);
