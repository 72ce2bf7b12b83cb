// The nodes as this page observes them. A node is down while its first gateway does not answer, and it is the primary
// while the game's updates name it.

import { Probe } from "./probe.js";

const SPAN_MS = 15000, REPLICAS = 3;
const CHART_MS = 80;
const OUTAGE_SHOWN_MS = 8000;  // a node restarts too quickly for the eye, so its card stays red for this much visible play
const MIN_LANE_MS = 200;  // the chart shows an outage for at least this long
const PAUSE_MS = 100;  // two ticks; a longer wait for an update is highlighted
const chart = document.getElementById("chart"), pen = chart.getContext("2d"), style = getComputedStyle(chart);
const portOf = url => new URL(url).port;
const isRed = node => node.isDown || node.redMs > 0;
const updates = [];  // arrival times
let nodes = [], primary, lastPrimary, ownGateway;

/** `gateways`: the name of each node → the addresses of its gateways. */
export function watchNodes(gateways) {
  nodes = Object.entries(gateways).map(([name, addresses]) => {
    const card = document.getElementById("nodes").appendChild(document.createElement("li"));
    card.append(...["b", "span", "small"].map(tag => document.createElement(tag)));
    // The demo runs on one machine, where the port identifies a gateway.
    const urls = addresses.flatMap(address => window.GATEWAYS.filter(url => portOf(url) === portOf(`ws://${address}`)));
    return { name, card, urls, isDown: false, redMs: 0, history: [] };
  });
  for (const node of nodes) if (node.urls.length) node.probe = new Probe(node.urls[0], isDown => setDown(node, isDown));
  showNodes();
  setInterval(() => {
    if (primary && !document.hidden) for (const node of nodes) node.redMs -= CHART_MS;
    drawChart();
  }, CHART_MS);
}

export function useGateway(url) {
  ownGateway = url;
  showNodes();
}

export function recordUpdate(at, node) {
  updates.push(at);
  while (updates[1] < at - SPAN_MS) updates.shift();
  const former = nodes.find(({ name }) => name === lastPrimary && name !== node);
  if (former && !former.probe?.isWatching && !isRed(former)) {
    // No probe could have seen it crash, because this page was frozen or is behind a proxy.
    Object.assign(former, { redMs: OUTAGE_SHOWN_MS, outage: "or replaced" });
    former.history.push({ role: "down", since: at });
  }
  primary = lastPrimary = node;
  showNodes();
}

function setDown(node, isDown) {
  if (isDown === node.isDown) return;
  node.isDown = isDown;
  if (isDown) {
    node.downAt = performance.now();
    if (primary === node.name) primary = undefined;  // until the next update names one
  } else {
    node.redMs = OUTAGE_SHOWN_MS;
    node.outage = `for ${((performance.now() - node.downAt) / 1000).toFixed(1)} s`;
  }
  showNodes();
}

// --- drawing ---

function roleOf({ name, isDown }) {
  if (name === primary) return "primary";
  return isDown ? "down" : "up";
}

/** The two lines below a node's name. */
function describe(node, role) {
  if (node.isDown) return [role, "no gateway"];
  if (isRed(node)) return role === "primary" ? [role, "was down"] : ["was down", node.outage];
  const title = role === "up" && nodes.length <= REPLICAS ? "backup" : role;
  if (!node.probe) return [title, "not probed"];
  return [title, node.urls.includes(ownGateway) ? "your gateway" : ""];
}

function showNodes() {
  const now = performance.now();
  for (const node of nodes) {
    const { name, card, history } = node;
    const role = roleOf(node), last = history.at(-1);
    if (last?.role !== role) history.push({ role, since: last?.role === "down" ? Math.max(now, last.since + MIN_LANE_MS) : now });
    while (history[1]?.since < now - SPAN_MS) history.shift();
    const texts = [name, ...describe(node, role)];
    card.className = isRed(node) ? `${role} down` : role;
    texts.forEach((text, index) => { if (card.children[index].textContent !== text) card.children[index].textContent = text; });
  }
}

/** One lane per node, and below them one bar per game update, as high as the wait for it. */
function drawChart() {
  const { clientWidth: width, clientHeight: height } = chart, now = performance.now();
  const left = 30, lane = Math.min(34, Math.floor(height / 2 / nodes.length)), top = lane * nodes.length + 22;
  const pixel = time => Math.round(time * (width - left) / SPAN_MS);
  const x = time => Math.max(left, width - pixel(now) + pixel(time));
  const use = colour => { pen.fillStyle = style.getPropertyValue(`--${colour}`); };
  [chart.width, chart.height] = [width * devicePixelRatio, height * devicePixelRatio];
  pen.scale(devicePixelRatio, devicePixelRatio);
  pen.font = "12px system-ui, sans-serif";
  pen.textBaseline = "middle";
  nodes.forEach(({ name, history }, row) => {
    use("quiet");
    pen.fillText(name, 0, (row + .5) * lane - 2, left - 4);
    use("night");
    pen.fillRect(left, row * lane, width, lane - 5);
    for (const { role, since } of history) {
      use(role);
      pen.fillRect(x(since), row * lane, width, lane - 5);
    }
  });
  const waits = updates.map((at, index) => (updates[index + 1] ?? now) - at), longest = Math.max(0, ...waits);
  use("quiet");
  pen.fillText(`Time between game updates: up to ${Math.round(longest)} ms`, left, top - 12);
  waits.forEach((wait, index) => {
    const from = x(updates[index]), bar = Math.round((height - top) * wait / Math.max(2 * PAUSE_MS, longest));
    use(wait > PAUSE_MS ? "pause" : "good");
    pen.fillRect(from, height - bar, x(updates[index] + wait) - from, bar);
  });
}
