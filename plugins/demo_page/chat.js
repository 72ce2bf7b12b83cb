// The chat of the demo cluster. Messages go through plugins/chat. Each window also publishes its gateway and partition
// as a volatile value in a plain room, which needs no plugin.
import { Client, Refused } from "/.connserver/connserver.min.js";

const CHANNEL = "lobby", PRESENCE_ROOM = "demo-presence";
const ANIMALS = ["badger", "crane", "fox", "gecko", "heron", "koala", "lynx", "otter", "panda", "raven", "seal", "wolf"];
const MAX_LINES = 500, ANNOUNCE_MS = 2000, COUNT_MS = 250;

const byId = id => document.getElementById(id);
const random = limit => Math.floor(Math.random() * limit);

/** Creates an element. Strings become text nodes, so that what users send is never parsed as HTML. */
function element(tag, className, ...children) {
  const node = Object.assign(document.createElement(tag), { className });
  node.append(...children);
  return node;
}

function addLine(className, ...children) {
  const log = byId("log"), isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40;
  log.append(element("p", className, ...children));
  if (log.children.length > MAX_LINES) log.firstChild.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

const note = text => addLine("note", text);
const explain = error => error instanceof Refused ? error.reason : "the chat is not available";

function showState(text, className = "") {
  Object.assign(byId("state"), { textContent: text, className });
}

// --- the connection ---

let socket, presence, isChatting = false, onReady;
const gateway = () => new URL(socket.url).host.replace(/^localhost:/, "127.0.0.1:");  // one name in all windows

const me = new Client(window.GATEWAYS, {
  user: `${ANIMALS[random(ANIMALS.length)]}-${1000 + random(9000)}`,
  loginAgain: true,
  patienceMs: 30000,
  WebSocket: function (url, protocol) { return socket = new WebSocket(url, protocol); },
  onstate(state) {
    if (state !== "ready") return showState(isChatting ? "Reconnecting…" : "Connecting…");
    showState(`You are ${me.user}, connected to ${gateway()}`, "ready");
    if (isChatting) note(`Lost the connection, and continued on ${gateway()}`);
    queueMicrotask(announce);  // after the client has resent its unanswered calls
    onReady?.();
  },
});

/** Moves to a gateway that no other window uses, if there is one. The client resumes on the next one in its list. */
async function findFreeGateway() {
  const taken = routes().filter(([user]) => user !== me.user).map(([, route]) => route.gateway);
  for (let tried = 1; tried < window.GATEWAYS.length && taken.includes(gateway()); tried++) {
    socket.close();
    await new Promise(resolve => { onReady = resolve; });
  }
}

// --- who is where ---

const routes = () => [...presence.state.get("route") ?? []].sort(([a], [b]) => a.localeCompare(b));

function announce() {
  if (me.state !== "ready") return;
  const partition = parseInt(me.oid.slice(0, 4), 16);  // the upper 16 bits of an object ID
  presence?.update("route", { gateway: gateway(), partition }).catch(() => {});  // repeated every ANNOUNCE_MS
}

/** Keeps the table of users current. Calls `onListed` whenever it includes this window. */
async function showUsers(onListed) {
  const cell = value => element("td", "", typeof value === "object" ? "" : value ?? "");  // any client can send any value
  for await (const _ of presence.events()) {
    byId("users").replaceChildren(...routes().map(([user, route]) =>
      element("tr", user === me.user ? "own" : "", ...[user, route.gateway, route.partition].map(cell))));
    if (presence.state.get("route")?.has(me.user)) onListed();
  }
}

// --- the chat ---

const joinChannel = () => me.call("chat.join", { room: CHANNEL });
const say = text => me.call("chat.say", { room: CHANNEL, text }).catch(error => {
  note(`${error.mayHaveRun ? "Not confirmed" : "Not sent"}: ${explain(error)}.`);
  byId("text").value = `${text} ${byId("text").value}`.trim();
});

async function showMessages() {
  for await (const { kind, fields } of me.room(`chat:${CHANNEL}`).events()) {
    if (kind === "RoomGap") note("Missed some messages while disconnected");
    else if (fields?.event === "said") addLine(fields.nick === me.user ? "own" : "", element("b", "", fields.nick), fields.text);
    else if (["joined", "left"].includes(fields?.event)) note(`${fields.name} ${fields.event}`);
  }
}

/** The chat plugin removes a user whose session has expired, such as after a laptop's sleep, from all channels. */
async function rejoinAfterExpiry() {
  for await (const { kind } of me.events()) if (kind === "LoggedInAgain") await joinChannel();
}

function enableChat(isEnabled) {
  isChatting = isEnabled;
  for (const control of document.querySelectorAll("input, button")) control.disabled = !isEnabled;
  byId("text").focus();
}

document.forms[0].onsubmit = event => {
  event.preventDefault();
  if (byId("text").value.trim()) say(byId("text").value);
  byId("text").value = "";
};

async function count() {
  for (let number = 1; isChatting;) {
    if (byId("count").checked) await say(`${number++}`);
    await new Promise(resolve => setTimeout(resolve, COUNT_MS));
  }
}

// --- startup ---

addEventListener("pagehide", () => me.close());
addEventListener("pageshow", event => { if (event.persisted) location.reload(); });

try {
  await me.open();
  presence = await me.join(PRESENCE_ROOM);
  announce();
  setInterval(announce, ANNOUNCE_MS);  // volatile values do not survive a failover
  await new Promise((resolve, reject) => showUsers(resolve).catch(reject));
  await findFreeGateway();
  await joinChannel();
  enableChat(true);
  await Promise.all([showMessages(), rejoinAfterExpiry(), count()]);
} catch (error) {
  enableChat(false);
  await me.close();
  showState(`Disconnected: ${explain(error)}. Reload the page to try again.`);
}
