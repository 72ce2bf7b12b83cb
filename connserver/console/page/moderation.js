/* Mutes, bans, and the page of reported players. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { html } from "./html.js";
import { ActionButton } from "./question.js";
import { count, formatTime } from "./words.js";

const MAX_REPORTS = 50;
const POLL_MS = 10_000;
const DURATIONS = [["1800", "30 minutes"], ["7200", "2 hours"], ["86400", "1 day"], ["604800", "7 days"], ["", "permanent"]];
const PENALTIES = {
  mute: { verb: "Mute", past: "muted", text: "The player can keep playing but cannot chat." },
  ban: { verb: "Ban", past: "banned", text: "This ends all of the player's sessions and rejects new logins." },
};

const Penalty = ({ penalty, user, refresh }) => {
  const { verb, past, text } = PENALTIES[penalty];
  const ask = {
    title: `${verb} ${user}?`, text, button: `${verb} ${user}`,
    fields: [
      { name: "for_s", title: "Duration", kind: DURATIONS, value: DURATIONS[0][0] },
      { name: "because", title: "Reason", hint: "Shown to the player." },
    ],
    read: ({ for_s: time, because }) => ({ for_s: time ? Number(time) : null, because: because.trim() }),
  };
  const done = ({ until }) => `${user} is ${past} ${until ? `until ${formatTime(until)}` : "permanently"}.`;
  return html`<${ActionButton} operation=${`user.${penalty}`} with=${{ user }} label=${`${verb} ${user}…`} ask=${ask} done=${done} then=${refresh}>${verb}…<//>`;
};

const LiftPenalty = ({ penalty, user, refresh }) => {
  const { past } = PENALTIES[penalty];
  const done = ({ had }) => (had ? `${user} is no longer ${past}.` : `${user} was not ${past}.`);
  return html`<${ActionButton} operation=${`user.un${penalty}`} with=${{ user }} variant="quiet" done=${done} then=${refresh}>Un${penalty}<//>`;
};

/** The buttons that mute or ban a player, and lift those penalties. */
export const Penalties = ({ user, refresh }) => Object.keys(PENALTIES).map((penalty) => html`
  <${Penalty} penalty=${penalty} user=${user} refresh=${refresh} /><${LiftPenalty} penalty=${penalty} user=${user} refresh=${refresh} />`);

const ReportCard = ({ entry: { name, count: reporters, reports, said }, refresh }) => html`
  <article class="card">
    <h2><a href=${to(["players", name])}>${name}</a></h2>
    <p class="hint">reported by ${count(reporters, "player")}</p>
    ${[...reports].reverse().map(({ at, by, because }) => html`
      <div key=${at + by}>
        <p><time datetime=${at}>${formatTime(at)}</time> <a href=${to(["players", by])}>${by}</a>: ${because}</p>
      </div>`)}
    ${said.length > 0 && html`<blockquote>${said.map((text, line) => html`<p key=${line}>${text}</p>`)}</blockquote>`}
    <p class="buttons">
      ${Object.keys(PENALTIES).map((penalty) => html`<${Penalty} penalty=${penalty} user=${name} refresh=${refresh} />`)}
      <${ActionButton} operation="user.dismiss" with=${{ user: name }} label=${`Dismiss the reports about ${name}`}
        done=${() => `Dismissed the reports about ${name}.`} then=${refresh}>Dismiss<//>
    </p>
  </article>`;

export const Reports = () => html`
  <h1 tabindex="-1">Reports</h1>
  <p>Players reported by other players. Muting or banning a player removes them from this list.</p>
  <${Answer} operation="user.reports" with=${{ limit: MAX_REPORTS }} every=${POLL_MS}>${({ reports, more }, refresh) => html`
    ${!reports.length && html`<p class="empty">No open reports.</p>`}
    <div class="cards">${reports.map((report) => html`<${ReportCard} key=${report.name} entry=${report} refresh=${refresh} />`)}</div>
    ${more && html`<p class="hint">More reports will appear once these are resolved.</p>`}`}<//>`;
