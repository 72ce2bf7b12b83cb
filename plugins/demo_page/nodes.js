// The nodes as this page observes them. A node is down while its first gateway does not answer, and it is the primary
// while the game's updates name it.

const SPAN_MS = 15000, PROBE_MS = 2000, RETRY_MS = 200, REPLICAS = 3;
const CHART_MS = 80;
const OUTAGE_SHOWN_MS = 5000;  // a node restarts too quickly for the eye, so its card reports the outage for this long
const PAUSE_MS = 100;  // two ticks; a longer wait for an update is highlighted
const chart = document.getElementById("chart"), pen = chart.getContext("2d"), style = getComputedStyle(chart);
const sleep = ms => new Promise(done => setTimeout(done, ms));
const portOf = url => new URL(url).port;
const updates = [];  // arrival times
let nodes = [], primary, ownGateway;

/** `gateways`: the name of each node → the addresses of its gateways. */
export function watchNodes(gateways) {
  nodes = Object.entries(gateways).map(([name, addresses]) => {
    const card = document.getElementById("nodes").appendChild(document.createElement("li"));
    card.append(...["b", "span", "small"].map(tag => document.createElement(tag)));
    // The demo runs on one machine, where the port identifies a gateway.
    const urls = addresses.flatMap(address => window.GATEWAYS.filter(url => portOf(url) === portOf(`ws://${address}`)));
    return { name, card, urls, isDown: false, history: [] };
  });
  for (const node of nodes) if (node.urls.length) probe(node, node.urls[0]);
  showNodes();
  setInterval(drawChart, CHART_MS);
}

export function useGateway(url) {
  ownGateway = url;
  showNodes();
}

export function recordUpdate(at, node) {
  updates.push(at);
  while (updates[1] < at - SPAN_MS) updates.shift();
  primary = node;
  showNodes();
}

// --- probes ---

async function probe(node, url) {
  const health = new URL("healthz", url.replace(/^ws/, "http"));
  function setDown(isDown) {
    if (isDown && !node.isDown && primary === node.name) primary = undefined;  // until the next update names one
    if (isDown !== node.isDown) node[isDown ? "downAt" : "upAt"] = performance.now();
    node.isDown = isDown;
    showNodes();
  }
  for (;;) {
    // Browsers delay WebSockets after failed attempts, which would slow down the game's own reconnect. So try HTTP first.
    const answer = await fetch(health, { method: "HEAD", mode: "no-cors", signal: AbortSignal.timeout(PROBE_MS) }).catch(() => {});
    setDown(!answer);
    if (answer && await staysOpen(url, () => setDown(true))) continue;
    setDown(true);
    await sleep(RETRY_MS);
  }
}

/**
 * Holds an idle connection, which breaks at the moment when its gateway dies. It ends before the login is due, but
 * overlaps the next one, because a node can restart while a busy browser is between two probes.
 */
function staysOpen(url, onBreak) {
  const socket = new WebSocket(url, "connserver.v1.json");
  setTimeout(() => socket.close(), 2 * PROBE_MS);
  socket.onopen = () => socket.addEventListener("close", event => { if (!event.wasClean) onBreak(); });
  return new Promise(resolve => {
    socket.onclose = event => resolve(event.wasClean);
    setTimeout(resolve, PROBE_MS, true);
  });
}

// --- drawing ---

function showNodes() {
  const now = performance.now();
  for (const { name, card, urls, isDown, downAt, upAt, history } of nodes) {
    const role = name === primary ? "primary" : isDown ? "down" : "up";
    if (history.at(-1)?.role !== role) history.push({ role, since: now });
    while (history[1]?.since < now - SPAN_MS) history.shift();
    const wasDown = role === "up" && now - upAt < OUTAGE_SHOWN_MS;
    const texts = wasDown ? [name, "was down", `for ${((upAt - downAt) / 1000).toFixed(1)} s`] : [
      name,
      role === "up" && nodes.length <= REPLICAS ? "backup" : role,
      !urls.length ? "not probed" : isDown ? "no gateway" : urls.includes(ownGateway) ? "your gateway" : "",
    ];
    card.className = wasDown ? "down" : role;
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
