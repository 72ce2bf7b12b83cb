/* The health headline of the overview page. No side effects. */

import { count } from "./words.js";

const LABELS = { critical: "Critical", warning: "Warning" };
const TONES = { critical: "bad", warning: "warn" };

/** Splits an alert into its headline and its advice. */
export const split = (text) => {
  const end = /[.:] (?=\S)/.exec(text);
  if (!end) return [text.replace(/\.$/, ""), ""];
  const rest = text.slice(end.index + 2);
  return [text.slice(0, end.index), rest[0].toUpperCase() + rest.slice(1)];
};

/** Summarizes a healthy cluster, such as "3 nodes are serving 12 connections through 3 gateways." */
const inventory = ({ nodes, gateways, storage }) => {
  const clients = gateways.reduce((sum, row) => sum + row.clients, 0);
  const served = `${count(nodes.length, "node")} ${nodes.length === 1 ? "is serving" : "are serving"} ${count(clients, "connection")}`;
  return `${served} through ${count(gateways.length, "gateway")}.${storage.state === "ok" ? " PostgreSQL is keeping up." : ""}`;
};

/** Takes the state from live.js. In the result, `tone` is good, wait, warn or bad, and `others` has the remaining
 * alerts. */
export const verdict = ({ status, problem }) => {
  if (problem) {
    const [title, text] = problem.code === "gone" ? split(problem.message) : ["The cluster is not responding", problem.message];
    return { tone: "bad", label: "No connection", title, text, others: [] };
  }
  if (!status) return { tone: "wait", label: "", title: "Loading cluster status…", text: "", others: [] };
  const [worst, ...others] = status.alerts;
  if (worst) {
    const [title, text] = split(worst.text);
    return { tone: TONES[worst.severity] ?? "warn", label: LABELS[worst.severity] ?? "", title, text, others };
  }
  const moving = status.groups.filter((group) => group.state !== "ready").map((group) => group.id);
  if (moving.length) {
    const title = moving.length === 1 ? `Group ${moving[0]} is moving` : `${moving.length} groups are moving`;
    return { tone: "wait", label: "Please wait", title, text: "Requests are held until another node takes over.", others };
  }
  if (status.groups.some((group) => group.is_closed)) {
    return { tone: "wait", label: "Maintenance", title: "The game is closed", text: inventory(status), others };
  }
  return { tone: "good", label: "", title: "Cluster is healthy", text: inventory(status), others };
};
