// The driver of tests/clients/slow_lines.py. It needs --expose-gc.
import { createInterface } from "node:readline";
import { Client } from "./harness.mjs";

const sent = [], events = [], timers = new Set();
let now = 0, connections = 0, socket;

performance.now = () => now;
globalThis.fetch = () => Promise.reject();
globalThis.clearTimeout = timer => timers.delete(timer);
globalThis.setTimeout = (callback, ms) => {
  const timer = { callback, dueAt: now + ms };
  timers.add(timer);
  return timer;
};

class WebSocket {
  readyState = 0;
  number = ++connections;
  constructor() { socket = this; }
  send(text) { sent.push(text); }
  close() { this.readyState = 3; }
}

const client = new Client("gateway:1", { WebSocket, user: "ann", loginAgain: true });
client.open().then(async () => {
  for await (const event of (await client.join("table")).events()) events.push(event.reason ?? event.fields.text);
});

for await (const line of createInterface({ input: process.stdin })) {
  const frame = JSON.parse(line);
  now = frame.ms;
  if (socket.number === frame.open && socket.readyState === 0) {
    socket.readyState = 1;
    socket.onopen();
  }
  if (line.includes("room.message")) globalThis.gc();
  for (const data of frame.receive) socket.onmessage({ data });
  for (const timer of [...timers]) if (timer.dueAt <= now && timers.delete(timer)) timer.callback();
  if (frame.upload) client.call("save", { text: frame.upload });
  await new Promise(setImmediate);
  console.log(JSON.stringify({ connections, sent: sent.splice(0), events: events.splice(0) }));
}
