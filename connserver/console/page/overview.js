/* The overview page: the cluster's health and current activity. */

import { live } from "./cells.js";
import { Subscribe, html, Message } from "./html.js";
import { describeOnline } from "./live.js";
import { LiveMap } from "./map.js";
import { inProgress } from "./progress.js";
import { split, verdict } from "./verdict.js";
import { ago, count, formatTime, number } from "./words.js";

const SHOWN_EVENTS = 6;

const Headline = ({ tone, label, title, text }) => html`
  <header class=${`verdict ${tone}`}>
    <div role="status">
      ${label && html`<p class="label">${label}</p>`}
      <h1 tabindex="-1"><${Message} text=${title} /></h1>
    </div>
    <p><${Message} text=${text} /></p>
  </header>`;

const Occupancy = ({ limit, players, waiting }) => html`
  ${" "}${number(players)} of ${count(limit, "slot")} taken, ${number(waiting)} in line.
  ${waiting > 0 && " A player who has gone offline keeps a slot until their session expires."}`;

const OtherAlerts = ({ alerts }) => alerts.length > 0 && html`
  <section aria-labelledby="others">
    <h2 id="others">${count(alerts.length, "more alert")}</h2>
    <ul class="alerts">
      ${alerts.map(({ text, about, name, severity, since }) => {
        const [title, rest] = split(text);
        return html`
          <li key=${`${about} ${name}`} class=${severity}>
            <details>
              <summary><${Message} text=${title} /> <small>${ago(since)}</small></summary>
              <p><${Message} text=${rest || title} /></p>
            </details>
          </li>`;
      })}
    </ul>
  </section>`;

const Progress = ({ changes, jobs }) => (changes.length > 0 || jobs.length > 0) && html`
  <section class="progress" aria-label="In progress">
    ${changes.map(({ title, lines }) => html`<p key=${title}><strong>${title}.</strong> ${lines.join("; ")}</p>`)}
    ${jobs.map(({ id, operation, operator }) => html`
      <p key=${id}><strong>${operator} is running ${operation}.</strong> <a href="#/changes">View progress</a></p>`)}
  </section>`;

const Events = ({ events }) => html`
  <section aria-labelledby="events">
    <h2 id="events">Recent events</h2>
    ${events.length ? "" : html`<p class="empty">No events since you opened this page.</p>`}
    <ol class="events" aria-live="polite">
      ${events.slice(0, SHOWN_EVENTS).map(({ at, text }) => html`
        <li key=${at + text}><time datetime=${at}>${formatTime(at)}</time> ${text}</li>`)}
    </ol>
  </section>`;

export const Overview = () => html`
  <${Subscribe} cell=${live}>${(state) => {
    const summary = verdict(state), { status, jobs, events, problem } = state;
    return html`
      <${Headline} ...${summary} />
      ${status && !problem && html`
        <p class="occupancy">
          ${summary.label !== "Maintenance" && status.groups.some((group) => group.is_closed) && html`
            <strong>The game is closed for maintenance.</strong>${" "}`}
          <a href="#/players?online=1"><strong>${describeOnline(status)}</strong></a>
          ${status.occupancy && html`<${Occupancy} ...${status.occupancy} />`}
        </p>`}
      <${OtherAlerts} alerts=${summary.others} />
      ${status && html`
        <div class=${problem ? "old" : ""}>
          <${Progress} changes=${inProgress(status)} jobs=${jobs.filter((job) => job.state === "running")} />
          <${LiveMap} live=${state} />
          <${Events} events=${events} />
        </div>`}`;
  }}<//>`;
