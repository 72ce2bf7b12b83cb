/* Derives the changes in progress from the cluster's status. No side effects. */

import { count, listed } from "./words.js";

const RESTART_STATE_TEXT = {
  asks: "is waiting to restart", turn: "is restarting", returns: "is rejoining", failed: "failed to start with the new settings",
};
const PROCESS_STATE_TEXT = { starting: "is starting", backoff: "crashed and is being restarted", failed: "is down" };

const byVersion = (nodes) => {
  const namesByVersion = new Map();
  for (const { name, version } of nodes) if (version) namesByVersion.set(version, [...(namesByVersion.get(version) ?? []), name]);
  return [...namesByVersion];
};

/** Each change as {title, lines}; none if nothing is in progress. */
export const inProgress = ({ nodes, processes }) => {
  const versions = byVersion(nodes);
  const restarting = nodes.filter((node) => node.turn);
  const waiting = processes.filter((process) => PROCESS_STATE_TEXT[process.state]);
  return [
    versions.length > 1 && {
      title: "An upgrade is in progress",
      lines: versions.map(([version, names]) => `${listed(names)}: version ${version}`),
    },
    restarting.length > 0 && {
      title: `Applying new settings to ${count(restarting.length, "node")}`,
      lines: restarting.map(({ name, turn, waits }) => `${name} ${RESTART_STATE_TEXT[turn] ?? turn}${waits ? `: ${waits}` : ""}`),
    },
    waiting.length > 0 && {
      title: `${count(waiting.length, "process", "processes")} ${waiting.length === 1 ? "is" : "are"} not ready`,
      lines: waiting.map(({ name, state, reason }) => `${name} ${PROCESS_STATE_TEXT[state]}${reason ? `: ${reason}` : ""}`),
    },
  ].filter(Boolean);
};
