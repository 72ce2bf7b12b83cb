/* What has failed in plugins: incidents with their tracebacks, and parked calls. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { live } from "./cells.js";
import { Follow, html, Message } from "./html.js";
import { Act } from "./question.js";
import { Table } from "./table.js";
import { listed, moment } from "./words.js";

const MOST = 100;
const POLL_MS = 5000;

const Time = ({ at }) => html`<time datetime=${at} title=${at}>${moment(at)}</time>`;

const Present = ({ alerts }) => alerts.length > 0 && html`
  <section aria-labelledby="present">
    <h2 id="present">Currently failing</h2>
    <ul class="alerts">${alerts.map(({ about, name, text, severity }) => html`
      <li key=${about + name + text} class=${severity}><${Message} text=${text} /></li>`)}</ul>
  </section>`;

const Parked = ({ calls, again }) => calls.length > 0 && html`
  <section aria-labelledby="parked">
    <h2 id="parked">Parked calls</h2>
    <p>The <code>then</code> handler of these calls failed. They are kept until a retry succeeds, so fix the plugin first.</p>
    <${Table} caption="Parked calls" head=${["handler", "user", "incident", ""]} rows=${calls.map((one) => ({
      key: one.call,
      cells: [
        one.then, one.user || "server", html`<a href=${to(["failures", one.incident])}>${one.incident}</a>`,
        html`<${Act} does="call.retry" with=${{ call: one.call }} label=${`Retry ${one.then} for ${one.user || "server"}`}
          done=${() => "The call succeeded."} then=${again}>Retry<//>`,
      ] }))} />
  </section>`;

const rowOf = ({ incident, time, process, what }) =>
  ({ key: incident, cells: [html`<a href=${to(["failures", incident])}>${what}</a>`, html`<${Time} at=${time} />`, process] });

export const Failures = () => html`
  <h1 tabindex="-1">Failures</h1>
  <${Follow} cell=${live}>${({ status }) => html`
    <${Present} alerts=${(status?.alerts ?? []).filter(({ about }) => about.startsWith("plugin:"))} />`}<//>
  ${may("call.list") && html`
    <${Answer} does="call.list" every=${POLL_MS}>${({ calls }, again) => html`<${Parked} calls=${calls} again=${again} />`}<//>`}
  <section aria-labelledby="incidents">
    <h2 id="incidents">Incidents</h2>
    <${Answer} does="incident.list" with=${{ limit: MOST }} every=${POLL_MS}>${({ incidents }) => (incidents.length
      ? html`<${Table} caption="Incidents, newest first" head=${["error", "time", "process"]} rows=${incidents.map(rowOf)} />`
      : html`<p class="empty">No incidents.</p>`)}<//>
  </section>
  ${may("logs") && html`<p><a href="#/logs">View logs</a></p>`}`;

const Release = ({ incident }) => {
  const ask = {
    title: "Release this method from quarantine?",
    text: "The method was quarantined after crashing its worker twice. Fix and reload the plugin first.",
    button: "Release",
  };
  const done = ({ released }) => `${listed(released.map(({ method }) => method))} can run again.`;
  const isHeld = (status) =>
    status?.alerts.some(({ name, text }) => name === "plugin-quarantined" && text.includes(incident));
  return html`
    <${Follow} cell=${live}>${({ status }) => isHeld(status) && html`
      <p class="buttons"><${Act} does="plugin.release" with=${{ incident }} ask=${ask} done=${done}>Release from quarantine…<//></p>`}<//>`;
};

export const Incident = ({ name }) => html`
  <p class="back"><a href="#/failures">Failures</a></p>
  <h1 tabindex="-1">Incident ${name}</h1>
  <${Answer} does="logs.incident" with=${{ incident: name }}>${({ what, time, process, traceback }) => html`
    <p class="lead"><${Message} text=${what} /></p>
    <p class="facts"><${Time} at=${time} /><span>${process}</span></p>
    <${Release} incident=${name} />
    ${traceback ? html`<pre class="traceback" tabindex="0" aria-label="Traceback">${traceback}</pre>`
      : html`<p class="empty">The process logged no traceback.</p>`}`}<//>`;
