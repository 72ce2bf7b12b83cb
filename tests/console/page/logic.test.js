/* What the console's page decides without a browser. test_logic.py runs this with node, in a copy of the page's folder. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { pageForCommand, read, to } from "./address.js";
import { parse, stringify } from "./exact.js";
import { applyUpdate, applyFailure, INITIAL_STATE } from "./live.js";
import { barsOf, mergeBins, pauseOf } from "./pause.js";
import { readMembers } from "./playground/draft.js";
import { groupByPlugin, describeChange } from "./plugins.js";
import { inProgress } from "./progress.js";
import { sortGroups } from "./squares.js";
import { split, verdict } from "./verdict.js";
import { ago, count, excerpt, formatTime, listed, size, visible } from "./words.js";

const node = (name, more = {}) => ({ name, state: "alive", version: "1.0", turn: "", waits: "", ...more });
const member = (name, ready = true) => ({ node: name, status: "normal", ready, lag: 0, problem: "" });
const group = (id, primary, state = "ready") => ({ id, primary, state, changes_per_s: 5, members: ["n1", "n2"].map((name) => member(name)) });
const status = (leaders, more = {}) => ({
  nodes: [node("n1"), node("n2")],
  operations: [],
  processes: [{ name: "w-n1-0", state: "ready", restarts: 0, crashes: 0, reason: "" }],
  gateways: [{ node: "n1", endpoint: "127.0.0.1:9000", clients: 3, messages_per_s: 10 }],
  groups: leaders.map((leader, id) => group(id, leader, leader ? "ready" : "unavailable")),
  storage: { state: "ok" }, alerts: [], ...more,
});
const after = (...statuses) => statuses.reduce((state, one) => applyUpdate(state, { status: one, jobs: [] }, 0), INITIAL_STATE);
const texts = (state) => state.events.map(({ text }) => text);

test("numbers of 64 bits stay exact, and nothing else changes", () => {
  const text = '{"id":9223372036854775807,"in a text":"9223372036854775807 \\" 1","part":0.1234567890123456,"small":[-5,1.5]}';
  const result = parse(text);
  assert.equal(result.id, 9223372036854775807n);
  assert.equal(result["in a text"], '9223372036854775807 " 1');
  assert.equal(stringify(result), text);
  assert.throws(() => parse("{"), SyntaxError);
});

test("texts and numbers as people read them", () => {
  assert.equal(visible("ann\u202eexe\n"), "ann\\u202eexe\n");
  assert.deepEqual([count(1, "player"), count(10000, "player"), count(0.25, "entry", "entries")], ["1 player", "10,000 players", "0.25 entries"]);
  assert.deepEqual([size(0), size(1536), size(3 * 2 ** 40)], ["0 bytes", "1.5 KiB", "3 TiB"]);
  assert.deepEqual([listed([]), listed(["a"]), listed(["a", "b", "c"])], ["", "a", "a, b and c"]);
  assert.equal(ago("2026-12-22T14:00:00Z", Date.parse("2026-12-22T15:59:00Z")), "1 hour ago");
  assert.equal(excerpt({ id: 9223372036854775807n }, 8), '{"id":92…');
});

test("every name has an address", () => {
  for (const name of ["alice", "a/b?c#d", "match:k3f9", "50 %", "Zoë"]) {
    assert.deepEqual(read(to(["players", name], { search: name, empty: "" })), { path: ["players", name], query: { search: name } });
  }
  assert.deepEqual(read("#/players/%E0%A4%A"), { path: [], query: {} });
  assert.equal(pageForCommand("./cs logs --incident n1-4f"), "#/failures/n1-4f");
  assert.equal(pageForCommand("cs-cluster recover 3"), "");
});

test("the first page says whether all is well", () => {
  assert.equal(verdict(INITIAL_STATE).tone, "wait");
  assert.equal(verdict(after(status(["n1"]))).title, "Cluster is healthy");
  assert.equal(verdict(after(status([""]))).title, "Group 0 is moving");
  const closed = status(["n1"]);
  closed.groups[0].is_closed = true;
  assert.equal(verdict(after(closed)).title, "The game is closed");
  const alerts = [
    { severity: "critical", text: "Node n3 is down. Its process `g-n3` exited: look at its log.", about: "node:n3" },
    { severity: "warning", text: "PostgreSQL is slow.", about: "storage" },
  ];
  const result = verdict(after(status(["n1"], { alerts })));
  assert.deepEqual([result.tone, result.title, result.others.length], ["bad", "Node n3 is down", 1]);
  assert.equal(result.text, "Its process `g-n3` exited: look at its log.");
  assert.deepEqual(split("Calls wait in group 1 at 10.0.0.1:9000."), ["Calls wait in group 1 at 10.0.0.1:9000", ""]);
  const titleAfter = (code, message) => verdict(applyFailure(after(status(["n1"])), { code, message })).title;
  assert.equal(titleAfter("refused", "no answer"), "The cluster is not responding");
  assert.equal(titleAfter("gone", "The console is not responding. Run it again."), "The console is not responding");
});

test("a primary has moved, also if the group had none in between", () => {
  assert.deepEqual(texts(after(status(["n1", "n1"]), status(["", "n1"]), status(["n2", "n1"]))), ["Group 0 moved from n1 to n2"]);
  assert.deepEqual(texts(after(status(["n1", "n1", "n1"]), status(["n2", "n2", "n2"]))), ["3 groups moved from n1 to n2"]);
});

test("what happens to nodes, processes and gateways", () => {
  const later = status(["n1"], {
    nodes: [node("n1"), node("n2", { state: "dead" })], gateways: [],
    processes: [{ name: "w-n1-0", state: "ready", restarts: 1, crashes: 1, reason: "" }],
  });
  assert.deepEqual(texts(after(status(["n1"]), later)).reverse(),
    ["Node n2 is down", "w-n1-0 restarted after a crash", "1 gateway stopped: 127.0.0.1:9000"]);
  const planned = status(["n1"], { processes: [{ name: "w-n1-0", state: "ready", restarts: 1, crashes: 0, reason: "" }] });
  assert.deepEqual(texts(after(status(["n1"]), planned)), ["w-n1-0 restarted"]);
});

test("processes of one name on several machines are told apart", () => {
  const backups = (...counts) => status(["n1"], {
    processes: counts.map((restarts, at) => ({ node: `n${at + 1}`, name: "backup", restarts, crashes: 0 })),
  });
  assert.deepEqual(texts(after(backups(2, 0), backups(2, 0))), []);
  assert.deepEqual(texts(after(backups(0, 2), backups(1, 2))), ["backup on n1 restarted"]);
});

test("changes in progress", () => {
  assert.deepEqual(inProgress(status(["n1"])), []);
  const waits = [{ state: "lent", oid: "7", kind: "player", method: "shop.buy", waits_for_group: 1, seconds: 5, waiters: 2 }];
  assert.deepEqual(inProgress(status(["n1"], { groups: [{ id: 0, waits }] })), [
    { title: "Transactions wait in group 0", lines: ["shop.buy has waited 5 s for group 1 and holds player 7, with 2 calls queued"] },
  ]);
  const operations = [
    { kind: "move", subject: "group 1", step: 1, steps: 1, text: "to n2", problem: "", cancel: "" },
    { kind: "apply", subject: "settings", step: 2, steps: 3, text: "n2 is restarting", problem: "n1 is dead", cancel: "undo" },
  ];
  assert.deepEqual(inProgress(status(["n1"], { operations })), [
    { title: "Move group 1", lines: ["to n2"] },
    { title: "Apply settings, step 2 of 3", lines: ["n2 is restarting", "waiting: n1 is dead", "to cancel, run undo"] },
  ]);
});

test("plugins with several versions", () => {
  const row = (version, group) => ({ name: "chat", version, digest: `d${version}`, node: "n1", group, previous: "0.9" });
  const [chat] = groupByPlugin([row("1.0", 0), row("1.0", 1), row("1.1", 2)]);
  assert.deepEqual(chat.versions.map(({ version, workers }) => [version, workers.length]), [["1.0", 2], ["1.1", 1]]);
  const done = { plugin: "chat", versions: "1.0 → 1.1", groups: [0, 1], same: [2], way_back: "", invisible: [] };
  assert.equal(describeChange(done), "chat: 1.0 → 1.1 in 2 groups. 1 group already runs this version.");
});

test("the pause of a drill is the longest silence after the kill that has ended", () => {
  const course = (acked, killed_ms) => ({ bin_ms: 20, acked, killed_ms });
  assert.equal(pauseOf(course([3, 0, 0, 0, 0, 3], null)), null);
  assert.deepEqual(pauseOf(course([0, 0, 0, 0, 3, 0, 3, 0, 0, 3, 0, 0, 0], 80)), { from_ms: 140, to_ms: 180 });
  assert.deepEqual(mergeBins([1, 2, 3, 4, 5], 2), [3, 7]);
  assert.equal(barsOf([0, 2], 2), "M500.0 100v-100h400.0V100z");
});

test("many groups are sorted by what a node has of them", () => {
  const groups = [group(0, "n1"), group(1, "n2"), { ...group(2, "n2"), members: [member("n1", false)] }, { ...group(3, "n2"), members: [] }];
  assert.deepEqual(sortGroups(groups, "n1"), { primary: [0], copy: [1], late: [2] });
});

test("a draft becomes arguments of the declared types", () => {
  const text = { kind: "text" }, union = { kind: "union", options: [text, { kind: "null" }] };
  const members = [
    { name: "bag", required: true, shape: { kind: "map", item: { kind: "any" } } },
    { name: "owner", required: true, shape: union },
    { name: "note", default: null, shape: union },
    { name: "tags", shape: { kind: "list", item: text } },
  ];
  const readDraft = (draft) => stringify(readMembers(members, draft));
  assert.equal(readDraft({}), '{"bag":{},"owner":""}');
  const bag = { "/bag#length": 2, "/bag/0#key": "__proto__", "/bag/0": "[9007199254740993]", "/bag/1#key": "b", "/bag/1": "word" };
  assert.equal(
    readDraft({ ...bag, "/owner#option": "1", "/note": "7", "/tags#given": true }),
    '{"bag":{"__proto__":[9007199254740993],"b":"word"},"owner":null,"note":"7","tags":[]}');
});

test("a time names its zone, so that a command on any machine reads it alike", () => {
  process.env.TZ = "America/St_Johns";
  assert.equal(formatTime("2026-07-01T01:05:09Z"), "2026-06-30 22:35:09 UTC-02:30");
  process.env.TZ = "UTC";
  assert.equal(formatTime("2026-07-01T01:05:09Z", new Date("2026-07-01T12:00Z")), "01:05:09 UTC");
});
