/* Changes of the cluster that are in progress, from its status. Pure. */

import { count, listed } from "./words.js";

const TURNS = {
  asks: "is waiting to restart", turn: "is restarting", returns: "is rejoining", failed: "failed to start with the new settings",
};
const UNDONE = { starting: "is starting", backoff: "crashed and is being restarted", failed: "is down" };

const byVersion = (nodes) => {
  const found = new Map();
  for (const { name, version } of nodes) if (version) found.set(version, [...(found.get(version) ?? []), name]);
  return [...found];
};

/** Each change as {title, lines}; none if nothing is in progress. */
export const inProgress = ({ nodes, processes }) => {
  const versions = byVersion(nodes);
  const turning = nodes.filter((node) => node.turn);
  const waiting = processes.filter((process) => UNDONE[process.state]);
  return [
    versions.length > 1 && {
      title: "An upgrade is in progress",
      lines: versions.map(([version, names]) => `${listed(names)}: version ${version}`),
    },
    turning.length > 0 && {
      title: `Applying new settings to ${count(turning.length, "node")}`,
      lines: turning.map(({ name, turn, waits }) => `${name} ${TURNS[turn] ?? turn}${waits ? `: ${waits}` : ""}`),
    },
    waiting.length > 0 && {
      title: `${count(waiting.length, "process", "processes")} ${waiting.length === 1 ? "is" : "are"} not ready`,
      lines: waiting.map(({ name, state, reason }) => `${name} ${UNDONE[state]}${reason ? `: ${reason}` : ""}`),
    },
  ].filter(Boolean);
};
