/* The last log lines of this machine. */

import { Answer } from "./answer.js";
import { live, setQuery } from "./cells.js";
import { stringify } from "./exact.js";
import { Subscribe, html, Time } from "./html.js";
import { Table } from "./table.js";

const LINES = 200;
const COMMON_FIELDS = new Set(["time", "level", "process", "node", "event", "message"]);

const formatFields = (line) => Object.entries(line).filter(([name]) => !COMMON_FIELDS.has(name))
  .map(([name, value]) => `${name}=${typeof value === "string" ? value : stringify(value)}`).join("  ");

const rowOf = (line, index) => ({
  key: `${line.time} ${line.process} ${index}`,
  tone: line.level === "error" ? "bad" : line.level === "warning" ? "warn" : "",
  cells: [line.event ?? line.message ?? "", formatFields(line), line.process, line.time && html`<${Time} at=${line.time} />`],
});

export const Logs = ({ query: { process = "" } }) => html`
  <p class="back"><a href="#/failures">Failures</a></p>
  <h1 tabindex="-1">Logs</h1>
  <${Subscribe} cell=${live}>${({ status }) => html`
    <label>Process
      <select value=${process} onChange=${({ target }) => setQuery({ process: target.value })}>
        <option value="">all on this machine</option>
        ${(status?.processes ?? []).map(({ name }) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label>`}<//>
  <${Answer} key=${process} operation="logs" with=${{ lines: LINES, ...(process ? { process } : {}) }} isPolled>${({ lines }) => html`
    <${Table} caption="Log lines, newest first" head=${["event", ["", "prose"], "process", "time"]} rows=${[...lines].reverse().map(rowOf)} />`}<//>`;
