// Plays the page of a new `world` or `survival` game with taps, keys and the stick, and reports the result or the first error.
// The page is in a frame, which it resizes to the screens of phones.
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
  document.body.dispatchEvent(new KeyboardEvent("keyup", { code: "KeyD", bubbles: true }));
  return { wood: me.fields.bag.wood, farthestTile: Math.floor(farthest) };
}

/** Returns what the stick passes to the library: near its middle, tilted, after another finger's tap, and after its release. */
async function useStick(world) {
  const stick = document.getElementById("stick"), { x, y, width, height } = stick.getBoundingClientRect();
  const touch = (type, dx, dy, pointerId = 1) => stick.dispatchEvent(
    new PointerEvent(type, { clientX: x + width / 2 + dx, clientY: y + height / 2 + dy, pointerId, bubbles: true }));
  const vectors = [], steer = world.steer.bind(world), start = world.me.y;
  world.steer = (...vector) => {
    vectors.push(vector);
    steer(...vector);
  };
  touch("pointerdown", 4, -3);
  touch("pointermove", -10, 30);
  touch("pointerup", 0, 0, 2);
  await until(() => world.me.y > start + 0.5);
  touch("pointerup", -10, 30);
  await until(() => !world.me.moving);
  return vectors;
}

/** Lists the controls that are too small for a finger, off the screen or covered, and says if they hide too much of it. */
async function findLayoutFaults(width, height) {
  Object.assign(frameElement, { width, height });
  await until(() => innerWidth === width && innerHeight === height);
  const faults = [], select = selector => [...document.querySelectorAll(selector)];
  const check = control => {
    control.scrollIntoView({ block: "nearest" });
    const box = control.getBoundingClientRect(), name = `${width}x${height}: ${control.id || control.ariaLabel || control.textContent}`;
    if (Math.min(box.width, box.height) < 44) faults.push(`${name} is too small`);
    const edges = [[0.05, 0.5], [0.95, 0.5], [0.5, 0.05], [0.5, 0.95]];
    if (!edges.every(([x, y]) => control.contains(document.elementFromPoint(box.x + x * box.width, box.y + y * box.height)))) faults.push(`${name} is covered`);
  };
  select("footer :is(button, input, #stick)").forEach(check);
  press("KeyB");
  select("#panel :is(button, input)").forEach(check);
  press("KeyB");
  const boxes = select("header, #minimap, #stick, #say, #tools, .round").map(part => part.getBoundingClientRect());
  const share = boxes.reduce((sum, box) => sum + box.width * box.height, 0) / (width * height);
  if (width > height && share > 0.25) faults.push(`${width}x${height}: the controls cover ${share}`);
  return faults;
}

async function play({ world }) {
  const result = { ...await { realm: buyPotion, wilds: runIntoFence }[world.name](world) }, faults = [];
  press("Escape");
  for (const size of [[375, 667], [844, 390], [667, 375]]) faults.push(...await findLayoutFaults(...size));
  return { result, faults, stick: await useStick(world) };
}

addEventListener("error", ({ message }) => report(message));
import("./game.js").then(play).catch(String).then(report);
