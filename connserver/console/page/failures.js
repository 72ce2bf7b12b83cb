/* The failures page: the plugin incidents of all machines with their tracebacks, parked calls and waiting jobs. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { live } from "./cells.js";
import { Subscribe, html, Message, Time } from "./html.js";
import { Listing } from "./listing.js";
import { fullNameOf, PlayerLink } from "./names.js";
import { ActionButton } from "./question.js";
import { Table } from "./table.js";
import { listed } from "./words.js";

const MAX_INCIDENTS = 100;
const MAX_ROWS = 200;

const ActiveAlerts = ({ alerts }) => alerts.length > 0 && html`
  <section aria-labelledby="present">
    <h2 id="present">Currently failing</h2>
    <ul class="alerts">${alerts.map(({ about, name, text, severity }) => html`
      <li key=${about + name + text} class=${severity}><${Message} text=${text} /></li>`)}</ul>
  </section>`;

const abandonQuestion = ({ kind, job, method, arguments: given, user, object_name, reason }) => {
  const whose = user ? fullNameOf(user) : object_name || "server";
  return ["payment", "refund"].includes(kind)
    ? {
      title: `Abandon this ${kind} for ${whose}?`,
      text: `${method}(${given}): ${reason}. Abandoning it delivers nothing and takes nothing back, so settle it by hand if necessary.`,
      button: "Abandon",
    }
    : {
      title: `Abandon ${job || method} for ${whose}?`,
      text: "It will not run, and whatever awaits it receives the error. A repeating timer skips only this run.",
      button: "Abandon",
    };
};

const More = ({ calls }) => calls.length > MAX_ROWS && html`
  <p>This page shows ${MAX_ROWS} of ${calls.length} entries. <code>cs-cluster parked list</code> prints all.</p>`;

/* Every handler gets rows, and a paused `ctx.each` is not hidden by its failed runs. */
const shown = (calls) => {
  if (calls.length <= MAX_ROWS) return calls;
  const counts = new Map();
  const ranked = calls.map((call) => {
    const key = `${call.kind} ${call.method}`;
    counts.set(key, (counts.get(key) ?? 0) + 1);
    return { call, rank: counts.get(key) };
  });
  return ranked.sort((a, b) => a.rank - b.rank).slice(0, MAX_ROWS).map(({ call }) => call);
};

const parkedRow = (parked) => {
  const { call, kind, job, job_id, method, then, arguments: given, object, object_name, user, incident, reason } = parked;
  const handler = (method || then) + (given ? `(${given})` : "");
  const retried = parked.borrows || kind === "deletion" ? "The call is queued." : "The call succeeded.";
  const what = `${job || method || then} for ${user || "server"}`;
  return {
    key: call,
    cells: [
      job ? html`${job}<br /><code>${job_id}</code>` : handler, object_name || object, html`<${PlayerLink} user=${user} />`, parked.waiting || "",
      incident ? html`<a href=${to(["failures", incident])}>${incident}</a>` : reason,
      html`<${ActionButton} operation="call.retry" with=${{ call }} label=${`Retry ${what}`} ask=${parked.needs_decision && { text: `${handler}: ${reason}.` }}
        done=${() => (job ? "The job is queued." : retried)}>Retry<//>
        ${(job || method) && html`${" "}<${ActionButton} operation="call.abandon" with=${{ call }} label=${`Abandon ${what}`} ask=${abandonQuestion(parked)}
          done=${() => `The ${job ? "job" : "call"} was abandoned.`}>Abandon…<//>`}`,
    ],
  };
};

const Parked = ({ calls }) => calls.length > 0 && html`
  <section aria-labelledby="parked">
    <h2 id="parked">Parked calls</h2>
    <p>This work has failed. Fix the cause first. Timers, calls and hooks run again when you deploy new code.
      Payments, webhooks and jobs do not, so retry or abandon each of them.</p>
    <${Table} caption="Parked calls" head=${["handler or job", "object", "caused by", "waiting behind it", ["error", "prose"], ""]} rows=${shown(calls).map(parkedRow)} />
    <${More} calls=${calls} />
  </section>`;

const REMOVE = { title: "Remove this entry?", text: "Nothing else says what the player is owed.", button: "Remove" };

const discardedRow = ({ call, method, arguments: given, object, object_name, user, discarded }) => ({
  key: call,
  cells: [
    `${method}(${given})`, object_name || object, html`<${PlayerLink} user=${user} />`, discarded,
    html`<${ActionButton} operation="call.abandon" with=${{ call }} label=${`Remove ${method} for ${user || "server"}`} ask=${REMOVE}
      done=${() => "The entry was removed."}>Remove…<//>`,
  ],
});

const Omitted = ({ calls }) => {
  const count = calls.reduce((sum, { omitted = 0 }) => sum + omitted, 0);
  return count > 0 && html`<p>Earlier losses for which the list has no room: ${count}.</p>`;
};

const Discarded = ({ calls }) => calls.length > 0 && html`
  <section aria-labelledby="discarded">
    <h2 id="discarded">Discarded work</h2>
    <p>This work has failed or was refused, and can no longer run. Compensate the players, and then remove it.</p>
    <${Table} caption="Discarded work" head=${["handler", "object", "caused by", "because", ""]} rows=${shown(calls).map(discardedRow)} />
    <${More} calls=${calls} /><${Omitted} calls=${calls} />
  </section>`;

const CANCELLED = "The game receives the error code “cancelled”. Running jobs are not affected.";

const waitingRow = ({ call, job, job_id, user, state }) => {
  const one = { title: "Abandon this job?", text: CANCELLED, button: "Abandon" };
  const all = {
    title: `Abandon all waiting jobs of ${job}?`, text: CANCELLED, button: "Abandon all",
    fields: [{ name: "user", title: "User", value: user, isOptional: true, hint: "Leave this empty for the jobs of all users." }],
  };
  return {
    key: call,
    cells: [
      html`${job}<br /><code>${job_id}</code>`, html`<${PlayerLink} user=${user} />`, state,
      state !== "running" && html`
        <${ActionButton} operation="call.abandon" with=${{ call }} label=${`Abandon ${job} for ${user || "server"}`} ask=${one}
          done=${() => "The job was abandoned."}>Abandon…<//>${" "}
        <${ActionButton} operation="call.abandon_waiting" with=${{ job }} label=${`Abandon all jobs of ${job}`} ask=${all}
          done=${() => ["The jobs are being abandoned.", ["View progress", to(["changes"])]]}>Abandon all…<//>`,
    ],
  };
};

const rowOf = ({ incident, time, process, what, exception }) => ({
  key: incident,
  cells: [
    html`<a href=${to(["failures", incident])}>${what}</a>${exception && html`<br /><code>${exception}</code>`}`,
    html`<${Time} at=${time} />`, process,
  ],
});

export const Failures = () => html`
  <h1 tabindex="-1">Failures</h1>
  <${Subscribe} cell=${live}>${({ status }) => html`
    <${ActiveAlerts} alerts=${(status?.alerts ?? []).filter(({ about }) => about.startsWith("plugin:"))} />`}<//>
  ${may("call.list") && html`
    <${Answer} operation="call.list" isPolled>${({ calls, discarded = [] }) => html`
      <${Parked} calls=${calls} /><${Discarded} calls=${discarded} />`}<//>`}
  <section aria-labelledby="incidents">
    <h2 id="incidents">Incidents</h2>
    <${Answer} operation="incident.list" with=${{ limit: MAX_INCIDENTS }} isPolled>${({ incidents, missing = [] }) => html`
      ${missing.length > 0 && html`
        <ul class="alerts">${missing.map((reason) => html`<li key=${reason}>This list is incomplete: <${Message} text=${reason} /></li>`)}</ul>`}
      ${incidents.length
        ? html`<${Table} caption="Incidents, newest first" head=${[["error", "prose"], "time", "process"]} rows=${incidents.map(rowOf)} />`
        : html`<p class="empty">No incidents.</p>`}`}<//>
  </section>
  ${may("call.list_waiting") && html`
    <section aria-labelledby="waiting">
      <h2 id="waiting">Waiting jobs</h2>
      <${Listing} operation="call.list_waiting" part="jobs" what="job" head=${["job", "user", "state", ""]} row=${waitingRow}
        empty="No jobs are waiting." />
    </section>`}
  ${may("logs") && html`<p><a href="#/logs">View logs</a></p>`}`;

const Release = ({ incident }) => {
  const ask = {
    title: "Release this method from quarantine?",
    text: "The method was quarantined after crashing its worker repeatedly. Unless the cause is gone, it will crash again.",
    button: "Release",
  };
  const done = ({ released }) => `${listed(released.map(({ method }) => method))} can run again.`;
  const isQuarantined = (status) =>
    status?.alerts.some(({ name, text }) => name === "plugin-quarantined" && text.includes(incident));
  return html`
    <${Subscribe} cell=${live}>${({ status }) => isQuarantined(status) && html`
      <p class="buttons"><${ActionButton} operation="plugin.release" with=${{ incident }} ask=${ask} done=${done}>Release from quarantine…<//></p>`}<//>`;
};

export const Incident = ({ name }) => html`
  <p class="back"><a href="#/failures">Failures</a></p>
  <h1 tabindex="-1">Incident ${name}</h1>
  <${Answer} operation="logs.incident" with=${{ incident: name }} isPolled>${({ what, time, process, traceback }) => html`
    <p class="lead"><${Message} text=${what} /></p>
    <p class="facts"><${Time} at=${time} /><span>${process}</span></p>
    <${Release} incident=${name} />
    ${traceback ? html`<pre class="traceback" tabindex="0" aria-label="Traceback">${traceback}</pre>`
      : html`<p class="empty">The process logged no traceback.</p>`}`}<//>`;
