/* The page's model of the running cluster, which main.js updates with each result of `live`. No side effects. `traffic`
 * has the recent rates of each gateway and group, for sparklines. `events` is newest first. `primaries` has each
 * group's last known primary, even while the group has none. `revision` changes with the game data. */

import { count, listed } from "./words.js";

export const SAMPLES = 60;
const MAX_EVENTS = 30;
const MIN_MOVES_TO_SUMMARIZE = 3;
/* When this many groups move between the same two nodes, they are reported as one event. */
const NODE_STATE_TEXT = {
  alive: "is back up", suspect: "is not responding", dead: "is down", stopped: "was stopped",
  refused: "was rejected by the other nodes", unreachable: "is unreachable",
};

export const INITIAL_STATE = { status: null, jobs: [], problem: null, updatedAt: Date.now(), traffic: {}, events: [], primaries: {} };

const byName = (rows, name) => Object.fromEntries(rows.map((row) => [row[name], row]));

/* Some names, such as "backup", occur on every machine. */
const titleOf = ({ name, node }) => (node ? `${name} on ${node}` : name);
const byTitle = (processes) => Object.fromEntries(processes.map((row) => [titleOf(row), row]));

const samples = (previous, values) => Object.fromEntries(
  Object.entries(values).map(([name, value]) => [name, [...(previous[name] ?? []), value].slice(-SAMPLES)]));

const primariesOf = (previous, groups) =>
  Object.fromEntries(groups.map(({ id, primary, state }) => [id, (state === "ready" && primary) || previous[id] || ""]));

const moves = (before, after) => {
  const groupsByRoute = new Map();
  for (const [id, node] of Object.entries(after)) {
    const from = before[id];
    if (from && node && from !== node) groupsByRoute.set(`${from} to ${node}`, [...(groupsByRoute.get(`${from} to ${node}`) ?? []), id]);
  }
  return [...groupsByRoute].flatMap(([route, ids]) =>
    ids.length < MIN_MOVES_TO_SUMMARIZE ? ids.map((id) => `Group ${id} moved from ${route}`) : [`${ids.length} groups moved from ${route}`]);
};

/** Describes the differences between two statuses, as sentences. */
export const describeChanges = (before, after) => {
  const nodes = byName(before.nodes, "name"), processes = byTitle(before.processes);
  const gateways = byName(before.gateways, "endpoint"), currentGateways = byName(after.gateways, "endpoint");
  const changed = after.nodes.filter(({ name, state }) => nodes[name] && nodes[name].state !== state);
  const withMore = (key) => after.processes.filter((row) => row[key] > processes[titleOf(row)]?.[key]).map(titleOf);
  const crashed = withMore("crashes"), restarted = withMore("restarts").filter((name) => !crashed.includes(name));
  const stopped = Object.keys(gateways).filter((endpoint) => !currentGateways[endpoint]);
  const started = Object.keys(currentGateways).filter((endpoint) => !gateways[endpoint]);
  return [
    ...changed.map(({ name, state }) => `Node ${name} ${NODE_STATE_TEXT[state] ?? `is ${state}`}`),
    ...(crashed.length ? [`${listed(crashed)} restarted after a crash`] : []),
    ...(restarted.length ? [`${listed(restarted)} restarted`] : []),
    ...(stopped.length ? [`${count(stopped.length, "gateway")} stopped: ${listed(stopped)}`] : []),
    ...(started.length ? [`${count(started.length, "gateway")} started: ${listed(started)}`] : []),
  ];
};

/** Returns the state after a successful `live` call. */
export const applyUpdate = (state, { status, jobs }, now) => {
  const primaries = primariesOf(state.primaries, status.groups);
  const newEvents = state.status ? [...describeChanges(state.status, status), ...moves(state.primaries, primaries)] : [];
  return {
    status,
    jobs,
    problem: null,
    updatedAt: now,
    revision: status.groups.map(({ commit, archived, players_online: players }) => `${commit} ${archived} ${players}`).join(),
    primaries,
    traffic: samples(state.traffic, {
      ...Object.fromEntries(status.gateways.map((row) => [row.endpoint, row.messages_per_s ?? 0])),
      ...Object.fromEntries(status.groups.map((row) => [`group ${row.id}`, row.changes_per_s ?? 0])),
    }),
    events: [...newEvents.map((text) => ({ at: new Date(now).toISOString(), text })).reverse(), ...state.events].slice(0, MAX_EVENTS),
  };
};

/** Returns the state after a failed `live` call, which keeps the last status. `problem` is a Failure. */
export const applyFailure = (state, problem) => ({ ...state, problem });

/** Returns a sentence about the players online, or "" while a group does not report them. */
export const describeOnline = ({ groups }) => {
  if (!groups.every(({ players_online: players }) => Number.isInteger(players))) return "";
  return `${count(groups.reduce((sum, group) => sum + group.players_online, 0), "player is", "players are")} online.`;
};
