// The demo's node cards, with a fake page, gateways and timers. test_demo.py copies the page's modules beside this.
import assert from "node:assert/strict";

const cards = [], sockets = [], dead = new Set();
let timers = [], frame, now = 0;
const anything = new Proxy(() => "", { get: () => anything, set: () => true });
const element = () => ({
  children: [], clientWidth: 400, clientHeight: 100, getContext: () => anything,
  append(...children) { this.children = children; },
  appendChild(card) { cards.push(card); return card; },
});
performance.now = () => now;
Object.assign(globalThis, {
  window: { GATEWAYS: ["ws://a:1/", "ws://a:2/"] },
  document: { getElementById: element, createElement: element },
  devicePixelRatio: 1,
  getComputedStyle: () => anything,
  setTimeout: callback => timers.push(callback),
  setInterval: callback => { frame = callback; },
  fetch: async url => !dead.has(url.port),
  WebSocket: class {
    static OPEN = 1;
    readyState = 1;
    constructor(url) {
      this.port = new URL(url).port;
      sockets.push(this);
      queueMicrotask(() => this.onopen());
    }
    close(wasClean = true) {
      if (this.readyState === 1) this.onclose({ wasClean });
      this.readyState = 3;
    }
  },
});

const { recordUpdate, watchNodes } = await import("./nodes.js");
const red = () => cards.filter(card => card.className.includes("down")).map(card => card.children[0].textContent);

async function play(seconds, primary) {
  for (let tick = 0; tick < seconds * 10; tick++) {
    now += 100;
    for (const callback of timers.splice(0)) callback();
    await new Promise(setImmediate);
    if (primary) recordUpdate(now, primary);
    frame();
  }
}

function kill(port) {
  dead.add(port);
  for (const socket of sockets) if (socket.port === port) socket.close(false);
}

watchNodes({ n1: ["a:1"], n2: ["a:2"], n3: ["a:3"] });
await play(1, "n2");
await play(1, "n1");
assert.deepEqual(red(), [], "a planned failover is no crash");

kill("1");
await play(1, "n1");
assert.deepEqual(red(), ["n1"], "its last updates arrive after the crash");
dead.clear();
await play(1, "n1");
assert.deepEqual(red(), ["n1"], "it has restarted and is the primary again");
await play(30, "n1");
assert.deepEqual(red(), []);

document.hidden = true;
kill("1");
dead.clear();
await play(30, "n3");
document.hidden = false;
await play(1, "n3");
assert.deepEqual(red(), ["n1"], "the page was behind the terminal");

await play(30, "n3");
await play(1, "n2");
assert.deepEqual(red(), ["n3"], "the page cannot probe it");
