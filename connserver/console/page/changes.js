/* The changes page: cluster changes in progress, background jobs and the audit log. */

import { Answer } from "./answer.js";
import { may } from "./api.js";
import { live } from "./cells.js";
import { stringify } from "./exact.js";
import { Subscribe, html, Message, Time } from "./html.js";
import { inProgress } from "./progress.js";
import { ActionButton } from "./question.js";
import { Table } from "./table.js";
import { ago } from "./words.js";

const MAX_ENTRIES = 50;

export const Job = ({ job: { operation, operator, state, since, lines, progress, result, error } }) => html`
  <article class="card">
    <h3>${operation} <span class=${{ done: "on", failed: "bad" }[state] ?? "off"}>${state}</span></h3>
    <p class="hint">${operator}, ${ago(since)}</p>
    ${error && html`<p class="bad"><${Message} text=${error} /></p>`}
    ${state === "running" && progress?.text && html`<p>${progress.text}</p>`}
    ${result?.file && html`<p>Written to <code>${result.file}</code></p>`}
    ${lines.length > 0 && html`<pre>${lines.join("\n")}</pre>`}
    ${operation === "drill" && html`<p><a href="#/drill">View the charts</a></p>`}
  </article>`;

const CurrentChanges = ({ changes, jobs }) => html`
  <section aria-labelledby="now">
    <h2 id="now">In progress</h2>
    ${changes.map(({ title, lines }) => html`
      <div key=${title}><h3>${title}</h3><ul>${lines.map((line) => html`<li key=${line}><${Message} text=${line} /></li>`)}</ul></div>`)}
    ${!changes.length && !jobs.some((job) => job.state === "running") && html`<p class="empty">No changes in progress.</p>`}
    <div class="cards">${[...jobs].reverse().map((job) => html`<${Job} key=${job.id} job=${job} />`)}</div>
  </section>`;

const BALANCE = {
  title: "Rebalance the groups?", button: "Rebalance",
  text: "A failover can leave one node with more primaries than the others. This moves them back without data loss.",
};

const rowOf = ({ time, operator, operation, arguments: args, error }, index) => ({
  key: `${time} ${index}`,
  tone: error ? "bad" : "",
  cells: [operation, html`<code>${stringify(args)}</code>${error && html`<small> ${error}</small>`}`, operator, html`<${Time} at=${time} />`],
});

export const Progress = () => html`
  <h1 tabindex="-1">Changes</h1>
  <p class="buttons"><${ActionButton} operation="balance" ask=${BALANCE} done=${() => "Rebalancing started."}>Rebalance groups…<//></p>
  <${Subscribe} cell=${live}>${({ status, jobs }) => status && html`<${CurrentChanges} changes=${inProgress(status)} jobs=${jobs} />`}<//>
  ${may("operator.history") && html`
    <section aria-labelledby="operators">
      <h2 id="operators">Audit log</h2>
      <${Answer} operation="operator.history" with=${{ limit: MAX_ENTRIES }} isPolled>${({ operations }) => (operations.length
        ? html`<${Table} caption="Operations, newest first" head=${["operation", ["arguments", "prose"], "operator", "time"]} rows=${operations.map(rowOf)} />`
        : html`<p class="empty">No operator actions yet.</p>`)}<//>
    </section>`}`;
