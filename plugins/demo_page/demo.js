// The demo's game. Its server side is plugins/demo, and field.js is a copy of that file in the `gems` template.
import { Client } from "/.connserver/connserver.min.js";
import { showField } from "./field.js";
import { recordUpdate, useGateway, watchNodes } from "./nodes.js";
import { PauseMeter } from "./pauses.js";

const NAMES = ["Fox", "Lynx", "Newt", "Wren", "Ibex", "Moth", "Seal", "Wolf"];
const NOT_ATTACHED = "This cluster lacks the game. Run `./cs plugin attach plugins/demo`";
const byId = id => document.getElementById(id);
const random = limit => Math.floor(Math.random() * limit);
const showState = (textContent, className = "") => Object.assign(byId("state"), { textContent, className });

// Each window is a separate player, who keeps the score across reloads unless the browser blocks storage.
let user = `${NAMES[random(NAMES.length)]} ${10 + random(90)}`;
try { user = sessionStorage.player ??= user; } catch { /* storage is blocked */ }

let gateway, connection = 0;
const me = new Client(window.GATEWAYS, {
  user,
  patienceMs: 30000,
  WebSocket: function (url, protocol) { return new WebSocket(gateway = url, protocol); },
  onstate(state) {
    useGateway(state === "ready" ? gateway : undefined);
    if (state !== "ready") return showState(connection ? "Reconnecting…" : "Connecting…");
    connection++;
    showState(`You are ${user}`, "ready");
  },
});

function showReport({ before, after, pauseMs, lost }, ownKey) {
  const hasMoved = before.primary !== after.primary;
  byId("report").className = lost ? "lost" : "intact";
  byId("headline").textContent =
    `${hasMoved ? `${after.primary} took over` : "Reconnected"}. ${lost ? `Gems lost: ${lost}` : "Every score is intact"}.`;
  byId("moved").textContent = hasMoved ? `${before.primary} → ${after.primary}` : after.primary;
  byId("pause").textContent = `${Math.round(pauseMs)} ms`;
  byId("score").textContent = `${before.scores[ownKey]} → ${after.scores[ownKey]}`;
}

export let room;

async function play() {
  await me.open();
  const { room: name, gateways } = await me.call("demo.describe");
  watchNodes(gateways);
  room = await me.join(name);
  showField(room, "demo.go");
  const meter = new PauseMeter();
  room.on("clock", ({ value, old }) => {
    if (!(value > old)) return;  // the initial state, or one that a failover has rolled back
    const { primary, players } = room.shared, at = performance.now();
    const scores = Object.fromEntries(Object.entries(players).map(([key, { gems }]) => [key, gems]));
    const report = meter.add({ at, primary, connection, scores });
    recordUpdate(at, primary);
    if (report) showReport(report, room.key);
  });
  for await (const _ of room.events());
  throw new Error("the room was closed");
}

play().catch(async error => {
  if (error.why === "expired") return location.reload();  // as after a laptop's sleep
  await me.close();
  console.warn(error);
  showState(`${error.error === "unknown_method" ? NOT_ATTACHED : error.error === "refused" ? error.reason : "Disconnected"}. Reload the page to play.`);
});
