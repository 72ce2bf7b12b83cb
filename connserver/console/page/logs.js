/* The last log lines of this machine. */

import { Answer } from "./answer.js";
import { live, setQuery } from "./cells.js";
import { stringify } from "./exact.js";
import { Follow, html } from "./html.js";
import { Table } from "./table.js";
import { moment } from "./words.js";

const LINES = 200;
const POLL_MS = 2000;
const HEAD = new Set(["time", "level", "process", "node", "event", "message"]);

const factsOf = (line) => Object.entries(line).filter(([name]) => !HEAD.has(name))
  .map(([name, value]) => `${name}=${typeof value === "string" ? value : stringify(value)}`).join("  ");

const rowOf = (line, at) => ({
  key: `${line.time} ${line.process} ${at}`,
  tone: line.level === "error" ? "bad" : line.level === "warning" ? "warn" : "",
  cells: [line.event ?? line.message ?? "", factsOf(line), line.process, line.time ? moment(line.time) : ""],
});

export const Logs = ({ query: { process = "" } }) => html`
  <p class="back"><a href="#/failures">Failures</a></p>
  <h1 tabindex="-1">Logs</h1>
  <${Follow} cell=${live}>${({ status }) => html`
    <label>Process
      <select value=${process} onChange=${({ target }) => setQuery({ process: target.value })}>
        <option value="">all on this machine</option>
        ${(status?.processes ?? []).map(({ name }) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label>`}<//>
  <${Answer} key=${process} does="logs" with=${{ lines: LINES, ...(process ? { process } : {}) }} every=${POLL_MS}>${({ lines }) => html`
    <${Table} caption="Log lines, newest first" head=${["event", "", "process", "time"]} rows=${[...lines].reverse().map(rowOf)} />`}<//>`;
