// An overlay at the edge of each page that `cs-cluster dev` serves. It shows plugin output, plugin errors and browser
// errors, and is hidden until there are any. Content is only ever assigned to textContent, never parsed as HTML.

// Games have their buttons in the corners and at the sides, so it hangs from the top edge.
const STYLE = `
  :host { all: initial; position: fixed; top: 0; left: 50%; translate: -50%; width: max-content; z-index: 2147483647; max-width: min(44rem, calc(100vw - 16px)); }
  :host([hidden]) { display: none; }
  * { box-sizing: border-box; font: 12px/1.5 ui-monospace, monospace; }
  button { display: block; max-width: 100%; margin: auto; padding: 0 10px; border: 0; border-radius: 0 0 8px 8px; color: #fff;
    background: #444c; cursor: pointer; overflow: hidden; text-overflow: ellipsis; white-space: nowrap; }
  button.error { background: #b3261e; }
  ol { max-height: 50vh; margin: 6px 0 0; padding: 8px 12px; overflow: auto; list-style: none; border-radius: 8px; color: #eee;
    background: #1d1d20f2; white-space: pre-wrap; overflow-wrap: anywhere; }
  ol[hidden] { display: none; }
  .error { color: #ffb4ab; }
  .warning { color: #ffd98a; }
  .where { color: #aaa; padding-left: 2ch; }
  button, button.error { color: #fff; }
`;

const host = document.createElement("div");
const root = host.attachShadow({ mode: "open" });
const make = (name, text = "", look = "") => {
  const made = document.createElement(name);
  made.textContent = text;
  made.className = look;
  return made;
};
const list = make("ol"), button = make("button");
root.append(make("style", STYLE), button, list);
list.hidden = host.hidden = true;
button.title = "Plugin output and errors (cs-cluster dev)";
button.onclick = () => { list.hidden = !list.hidden; show(); };
document.body.append(host);

let fromServer = [];
const fromPage = new Map();  // text → note

function title({ text, where = [] }) {
  const place = where.length ? `${where.at(-1).split(": ")[0]}: ` : "";  // file:line
  return place + text.split("\n")[0];
}

function show() {
  const notes = [...fromServer, ...fromPage.values()];
  const errors = notes.filter(note => note.level === "error");
  const newest = errors.at(-1);
  host.hidden = notes.length === 0;
  button.className = newest ? "error" : "";
  button.textContent = !list.hidden ? "close" : newest ? title(newest) : `log: ${notes.length}`;
  if (list.hidden) return;
  const atEnd = list.scrollTop + list.clientHeight >= list.scrollHeight - 4;
  list.replaceChildren(...notes.map(({ level, text, where = [], times = 1 }) => {
    const line = make("li", text + (times > 1 ? `  (${times} times)` : ""), level);
    line.append(...where.map(place => make("div", place, "where")));
    return line;
  }));
  if (atEnd) list.scrollTop = list.scrollHeight;
}

function failed(error) {
  const text = `browser error: ${error?.message ?? error}`;
  const times = (fromPage.get(text)?.times ?? 0) + 1;
  fromPage.delete(text);
  fromPage.set(text, { level: "error", text, times });
  if (fromPage.size > 20) fromPage.delete(fromPage.keys().next().value);
  show();
}
addEventListener("error", event => failed(event.error ?? event.message));
addEventListener("unhandledrejection", event => failed(event.reason));

// --- the plugins' notes, which only a browser with the key from unlock.html can read ---

const RETRY_MS = 1000;
const KEY_HINT = { level: "warning", text: "To see plugin output here, open the `output` address that `dev` prints." };
let key, following;
try { key = localStorage["connserver.output.GAME_NAME"]; } catch { /* storage is blocked */ }
const isLoopback = /^(localhost|127\.[\d.]+|\[::1\])$/.test(location.hostname);
if (!key && isLoopback) {  // visitors cannot follow the hint
  fromServer = [KEY_HINT];
  show();
}

async function follow(signal) {
  const headers = { Authorization: `Bearer ${key}` };
  while (!signal.aborted) {
    try {
      const response = await fetch("/.connserver/notes", { headers, signal, cache: "no-store" });
      if (response.status === 304) continue;
      if (response.status === 403) {  // `reset` has deleted the key
        fromServer = [KEY_HINT];
        return show();
      }
      if (!response.ok) throw new Error(response.statusText);
      fromServer = await response.json();
      headers["If-None-Match"] = response.headers.get("ETag");
      show();
    } catch {
      await new Promise(done => setTimeout(done, RETRY_MS));
    }
  }
}

// Browsers open few connections to one server, so only visible pages keep one.
function connect() {
  following?.abort();
  following = new AbortController();
  if (key && !document.hidden) follow(following.signal);
}
document.addEventListener("visibilitychange", connect);
connect();
