/* What the console knows of the running cluster, from one answer of `live` to the next. Pure; main.js asks.
 *
 * `traffic`: the last values of each gateway and group, for small charts. `events`: what has happened, the newest
 * first. `leaders`: the last primary of each group, also while it has none.
 */

import { count, listed } from "./words.js";

export const SAMPLES = 60;
const EVENTS = 30;
const MANY = 3;
/* So many groups that move the same way are one event. */
const NODE_WORDS = {
  alive: "is back up", suspect: "is not responding", dead: "is down", stopped: "was stopped",
  refused: "was rejected by the other nodes", unreachable: "is unreachable",
};

export const START = { status: null, jobs: [], problem: "", traffic: {}, events: [], leaders: {} };

const byName = (rows, name) => Object.fromEntries(rows.map((row) => [row[name], row]));

const samples = (former, values) => Object.fromEntries(
  Object.entries(values).map(([name, value]) => [name, [...(former[name] ?? []), value].slice(-SAMPLES)]));

const leadersOf = (former, groups) =>
  Object.fromEntries(groups.map(({ id, primary, state }) => [id, (state === "ready" && primary) || former[id] || ""]));

const moves = (before, after) => {
  const ways = new Map();
  for (const [id, node] of Object.entries(after)) {
    const from = before[id];
    if (from && node && from !== node) ways.set(`${from} to ${node}`, [...(ways.get(`${from} to ${node}`) ?? []), id]);
  }
  return [...ways].flatMap(([way, ids]) =>
    ids.length < MANY ? ids.map((id) => `Group ${id} moved from ${way}`) : [`${ids.length} groups moved from ${way}`]);
};

/** What has happened between two statuses, as sentences. */
export const happened = (before, after) => {
  const nodes = byName(before.nodes, "name"), processes = byName(before.processes, "name");
  const gateways = byName(before.gateways, "endpoint"), present = byName(after.gateways, "endpoint");
  const changed = after.nodes.filter(({ name, state }) => nodes[name] && nodes[name].state !== state);
  const restarted = after.processes.filter(({ name, restarts }) => restarts > (processes[name]?.restarts ?? restarts));
  const gone = Object.keys(gateways).filter((endpoint) => !present[endpoint]);
  const come = Object.keys(present).filter((endpoint) => !gateways[endpoint]);
  return [
    ...changed.map(({ name, state }) => `Node ${name} ${NODE_WORDS[state] ?? `is ${state}`}`),
    ...(restarted.length ? [`${listed(restarted.map(({ name }) => name))} restarted after a crash`] : []),
    ...(gone.length ? [`${count(gone.length, "gateway")} stopped: ${listed(gone)}`] : []),
    ...(come.length ? [`${count(come.length, "gateway")} started: ${listed(come)}`] : []),
  ];
};

/** The state after an answer of `live`. */
export const answered = (state, { status, jobs }, now) => {
  const leaders = leadersOf(state.leaders, status.groups);
  const said = state.status ? [...happened(state.status, status), ...moves(state.leaders, leaders)] : [];
  return {
    status,
    jobs,
    problem: "",
    leaders,
    traffic: samples(state.traffic, {
      ...Object.fromEntries(status.gateways.map((row) => [row.endpoint, row.messages_per_s ?? 0])),
      ...Object.fromEntries(status.groups.map((row) => [`group ${row.id}`, row.changes_per_s ?? 0])),
    }),
    events: [...said.map((text) => ({ at: new Date(now).toISOString(), text })).reverse(), ...state.events].slice(0, EVENTS),
  };
};

/** The state after `live` has failed: the last status stays, with the problem. */
export const failed = (state, problem) => ({ ...state, problem });
