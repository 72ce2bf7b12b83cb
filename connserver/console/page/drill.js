/* The drill page: kills a process under load, and charts how long clients wait. */

import { live } from "./cells.js";
import { Component, Subscribe, html, Message } from "./html.js";
import { LiveMap } from "./map.js";
import { barsOf, between, BOX, mergeBins, pauseOf } from "./pause.js";
import { ActionButton } from "./question.js";
import { count, duration, listed, number } from "./words.js";

const VICTIMS = {
  worker: ["a worker", "runs a group's plugins"],
  gossip: ["a gossip process", "replicates a node's write-ahead logs"],
  gateway: ["a gateway", "holds client connections"],
  node: ["a node", "all of its processes, as if its machine had failed"],
};
const BINS_PER_BAR = 5;
const ZOOM_LEAD_MS = 300;
const ZOOM_SPAN_MS = 1500;

/** A bar chart that is revealed in real time. Each `live` update adds about one second of bins. */
const Bars = ({ bins, places, marks, title }) => html`
  <div class="chart" role="img" aria-label=${title}>
    ${marks.map(({ variant, from, to, text }) => html`
      <span key=${variant} class=${variant} style=${{ left: `${100 * from}%`, width: to ? `${100 * (to - from)}%` : "0" }}><small>${text}</small></span>`)}
    <div class="drawn" style=${{ clipPath: `inset(0 ${100 - (100 * bins.length) / places}% 0 0)` }}>
      <svg viewBox=${BOX} preserveAspectRatio="none"><path d=${barsOf(bins, places)} /></svg>
    </div>
  </div>`;

const Charts = ({ progress }) => {
  const { acked, bin_ms: bin, killed_ms: killed, seconds } = progress;
  const totalMs = Math.max(1000 * seconds, acked.length * bin), pause = pauseOf(progress);
  const isKilled = killed !== null && killed !== undefined;
  const from = isKilled ? Math.max(0, killed - ZOOM_LEAD_MS) : 0, zoomPosition = (ms) => (ms - from) / ZOOM_SPAN_MS;
  return html`
    <figure>
      <figcaption>Acknowledged messages over the whole drill</figcaption>
      <${Bars} bins=${mergeBins(acked, BINS_PER_BAR)} places=${Math.ceil(totalMs / bin / BINS_PER_BAR)} title="Acknowledged messages over time"
        marks=${isKilled ? [{ variant: "kill", from: killed / totalMs, text: "killed" }] : []} />
    </figure>
    ${isKilled && html`
      <figure>
        <figcaption>The second after the kill</figcaption>
        <${Bars} bins=${between(progress, from, from + ZOOM_SPAN_MS)} places=${Math.ceil(ZOOM_SPAN_MS / bin)}
          title=${pause ? `No acknowledgements for about ${duration(pause.to_ms - pause.from_ms)}` : "No pause in acknowledgements"}
          marks=${[
            ...(pause && zoomPosition(pause.from_ms) < 1 ? [{ variant: "pause", from: zoomPosition(pause.from_ms), to: Math.min(1, zoomPosition(pause.to_ms)), text: "pause" }] : []),
            { variant: "kill", from: zoomPosition(killed), text: "killed" },
          ]} />
      </figure>`}`;
};

const Result = ({ result: { acked, lost, duplicated, pause_ms: pause, examples = [], complete = true } }) => {
  const isGood = acked > 0 && !lost && !duplicated;
  const summary = isGood ? "None were lost or duplicated."
    : `${count(lost, "message was", "messages were")} lost and ${number(duplicated)} duplicated. Please report this as a bug.`;
  return html`
    <p class=${`outcome ${isGood ? "good" : "bad"}`}><strong>The longest pause was ${duration(pause.max)}.</strong>
      ${count(acked, "message was", "messages were")} acknowledged. ${summary}
      ${complete ? "" : " Some were still unacknowledged when the drill ended."}</p>
    ${examples.length > 0 && html`<ul>${examples.map((text) => html`<li key=${text}>${text}</li>`)}</ul>`}`;
};

const DrillRun = ({ job: { state, progress, result, error, lines } }) => html`
  <section aria-labelledby="course">
    <h2 id="course">${progress?.killed_ms ? `Killed ${listed(progress.killed)}` : state === "running" ? "Starting the load" : "Drill result"}</h2>
    <div role="status">
      ${result && html`<${Result} result=${result} />`}
      ${error && html`<p class="outcome bad"><${Message} text=${error} /></p>`}
      ${state === "running" && html`<p>${lines.at(-1) ?? "Logging in test clients…"}</p>`}
    </div>
    ${progress?.acked && html`<${Charts} progress=${progress} />`}
  </section>`;

const VictimPicker = ({ kill, group, groups, change }) => html`
  <fieldset class="choice">
    <legend>What to kill</legend>
    ${Object.entries(VICTIMS).map(([value, [title, text]]) => html`
      <label key=${value}><input type="radio" name="kill" checked=${kill === value} onChange=${() => change({ kill: value })} />
        <span><strong>${title}</strong> ${text}</span></label>`)}
  </fieldset>
  ${groups.length > 1 && html`
    <label>On the primary node of
      <select value=${group} onChange=${({ target }) => change({ group: Number(target.value) })}>
        ${groups.map(({ id, primary }) => html`<option key=${id} value=${id}>group ${id} (${primary})</option>`)}
      </select>
    </label>`}`;

export class Drill extends Component {
  state = { kill: "worker", group: 0 };

  render(_, { kill, group }) {
    return html`
      <h1 tabindex="-1">Drill</h1>
      <p>Test failover on the live cluster. The drill sends messages from its own clients, kills a process, and checks that
        no message is lost or duplicated. The supervisor then restarts the process.</p>
      <${Subscribe} cell=${live}>${(state) => {
        const groups = state.status?.groups ?? [], node = groups.find(({ id }) => id === group)?.primary ?? "";
        const job = state.jobs.filter(({ operation }) => operation === "drill").at(-1);
        const ask = {
          title: `Kill ${VICTIMS[kill][0]} on the primary node of group ${group}, now ${node}?`,
          text: "Real players on that node will also see a short pause. No acknowledged operation is lost.",
          button: `Kill ${VICTIMS[kill][0]}`,
        };
        return html`
          ${job?.state !== "running" && html`
            <div class="start">
              <${VictimPicker} kill=${kill} group=${group} groups=${groups} change=${(changed) => this.setState(changed)} />
              <p class="buttons"><${ActionButton} operation="drill" with=${{ kill, group }} variant="main" ask=${ask} done=${() => ""}>Start drill…<//></p>
            </div>`}
          ${job && html`<${DrillRun} key=${job.id} job=${job} />`}
          ${state.status && html`<${LiveMap} live=${state} />`}`;
      }}<//>`;
  }
}
