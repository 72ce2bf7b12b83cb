/* The capacity page: load, memory, disk and WAL usage against their limits, and the methods that take the most time. */

import { Answer } from "./answer.js";
import { live } from "./cells.js";
import { Subscribe, html } from "./html.js";
import { Table } from "./table.js";
import { count, duration, number, size } from "./words.js";

const BUSY_SHARE = 0.7;
const WARNING_SHARE = 0.75;
const CRITICAL_SHARE = 0.9;
const MAX_ROWS = 50;

/** Returns the colour class for a used share of a limit. */
export const toneOf = (share, warningShare = WARNING_SHARE) => {
  if (share >= CRITICAL_SHARE) return "bad";
  return share >= warningShare ? "warn" : "good";
};

const Bar = ({ name, share, text, tone = toneOf(share) }) => html`
  <span class=${`meter ${tone}`} role="meter" aria-label=${name} aria-valuemin="0" aria-valuemax="100"
    aria-valuenow=${Math.round(100 * share)} aria-valuetext=${text}>
    <span style=${{ width: `${100 * share}%` }}></span>
  </span>
  <small>${text}</small>`;

const Meter = ({ name, used, limit }) => {
  if (!limit) return html`${size(used)}<small> no limit</small>`;
  return html`<${Bar} name=${name} share=${Math.min(1, used / limit)} text=${`${size(used)} of ${size(limit)}`} />`;
};

const Busy = ({ percent }) => {
  if (!Number.isFinite(percent)) return html`<small>unknown</small>`;
  const share = percent / 100;
  return html`<${Bar} name="Busy" share=${share} text=${`${percent}%`} tone=${toneOf(share, BUSY_SHARE)} />`;
};

/** The utilization of groups and gateways, the busiest first. */
const Load = ({ status: { groups, gateways } }) => {
  const processes = [
    ...groups.map((row) => ({ name: `group ${row.id}`, node: row.primary, percent: row.busy_percent })),
    ...gateways.map((row) => ({ name: `gateway ${row.endpoint}`, node: row.node, percent: row.busy_percent })),
  ].sort((row, other) => (other.percent ?? 0) - (row.percent ?? 0));
  const rows = processes.slice(0, MAX_ROWS).map(({ name, node, percent }) => ({
    key: `${name} ${node}`,
    cells: [name, node, html`<${Busy} percent=${percent} />`],
  }));
  return html`
    <section aria-labelledby="load">
      <h2 id="load">Load</h2>
      <p>Each group and gateway can use one CPU core. If one stays above 70%, an alert says what helps.</p>
      <${Table} caption="How busy each group and gateway is" head=${["process", "node", "busy"]} rows=${rows} />
      ${processes.length > MAX_ROWS && html`<p class="hint">${number(processes.length - MAX_ROWS)} more with less load not shown.</p>`}
    </section>`;
};

const nodeRow = (row) => ({
  key: row.node,
  cells: row.error ? [row.node, row.error, "", ""] : [
    row.node,
    html`<${Meter} name="Memory" used=${row.memory_bytes - row.memory_free_bytes} limit=${row.memory_bytes} />`,
    html`<${Meter} name="Disk" used=${row.disk_bytes - row.disk_free_bytes} limit=${row.disk_bytes} />`,
    html`<${Meter} name="WAL" used=${row.log_bytes} limit=${row.log_limit_bytes} />`,
  ],
});

/** The workers nearest to their limits first; without limits, those with the most memory. */
const fullest = (workers) => {
  const share = (row) => row.memory_bytes / (row.limit_bytes || Number.MAX_SAFE_INTEGER);
  return [...workers].sort((row, other) => share(other) - share(row)).slice(0, MAX_ROWS);
};

const workerRow = (row) => ({
  key: `${row.group} ${row.node}`,
  cells: [
    `group ${row.group} on ${row.node}`,
    row.error || html`<${Meter} name="Memory" used=${row.memory_bytes} limit=${row.limit_bytes} />`,
    ...["objects", "sessions", "rooms"].map((name) => (row.error ? "" : number(row[name]))),
  ],
});

/** Returns a row for each method, with its share of the total time. */
const methodRows = (methods) => {
  const totalMs = methods.reduce((sum, row) => sum + row.total_ms, 0);
  return methods.slice(0, MAX_ROWS).map((row) => ({
    key: row.method,
    cells: [
      html`<code>${row.method}</code>`,
      html`<span class="meter plain" aria-hidden="true"><span style=${{ width: `${(100 * row.total_ms) / (totalMs || 1)}%` }}></span></span>
        <small>${duration(row.total_ms)}</small>`,
      number(row.calls), duration(row.mean_ms), row.p99_ms === null ? "more than 1 s" : duration(row.p99_ms),
    ],
  }));
};

export const Capacity = () => html`
  <h1 tabindex="-1">Capacity</h1>
  <${Subscribe} cell=${live}>${({ status }) => status && html`<${Load} status=${status} />`}<//>
  <${Answer} operation="resources" isPolled>${({ nodes, workers }) => html`
    <section aria-labelledby="nodes">
      <h2 id="nodes">Nodes</h2>
      <${Table} caption="Memory, disk and WAL usage per node" head=${["node", "memory", "disk", "WAL"]} rows=${nodes.map(nodeRow)} />
    </section>
    <section aria-labelledby="workers">
      <h2 id="workers">Workers</h2>
      <${Table} caption="Memory usage and contents per worker" rows=${fullest(workers).map(workerRow)}
        head=${["worker", "memory", ...["objects", "sessions", "rooms"].map((title) => [title, "number"])]} />
      ${workers.length > MAX_ROWS && html`<p class="hint">${count(workers.length - MAX_ROWS, "more worker")} with lower usage not shown.</p>`}
    </section>`}<//>
  <section aria-labelledby="methods">
    <h2 id="methods">Time per method</h2>
    <p>Time spent in plugin methods since each worker started. A group runs one method at a time, so a slow one delays the rest.</p>
    <${Answer} operation="method.list" isPolled>${({ methods }) => (methods.length
      ? html`<${Table} caption="Methods by total time" rows=${methodRows(methods)}
          head=${["method", "total time", ["calls", "number"], ["mean", "number"], ["p99", "number"]]} />`
      : html`<p class="empty">No method has run yet.</p>`)}<//>
  </section>`;
