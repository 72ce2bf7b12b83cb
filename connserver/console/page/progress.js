/* Derives the changes in progress from the cluster's status. No side effects. */

import { count } from "./words.js";

const PROCESS_STATE_TEXT = { starting: "is starting", backoff: "crashed and is being restarted", failed: "is down" };

const describeOperation = ({ kind, subject, step, steps, text, problem, cancel }) => ({
  title: `${kind[0].toUpperCase()}${kind.slice(1)} ${subject}${steps > 1 ? `, step ${step} of ${steps}` : ""}`,
  lines: [text, problem && `waiting: ${problem}`, cancel && `to cancel, run ${cancel}`].filter(Boolean),
});

const describeWait = ({ state, oid, kind, method, waits_for_group, seconds, waiters }) =>
  `${method} has waited ${seconds} s for group ${waits_for_group} and ${state === "lent"
    ? `holds ${kind} ${oid}, with ${count(waiters, "call")} queued`
    : `cannot use ${oid}, with ${count(waiters, "call")} postponed`}`;

/** Each change as {title, lines}; none if nothing is in progress. */
export const inProgress = ({ operations, processes, groups }) => {
  const waiting = processes.filter((process) => PROCESS_STATE_TEXT[process.state]);
  return [
    ...operations.map(describeOperation),
    ...groups.map(({ id, waits }) => waits?.length > 0 && { title: `Transactions wait in group ${id}`, lines: waits.map(describeWait) }),
    waiting.length > 0 && {
      title: `${count(waiting.length, "process", "processes")} ${waiting.length === 1 ? "is" : "are"} not ready`,
      lines: waiting.map(({ name, state, reason }) => `${name} ${PROCESS_STATE_TEXT[state]}${reason ? `: ${reason}` : ""}`),
    },
  ].filter(Boolean);
};
