/* Mutes and bans, and the players whom others have reported. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { html } from "./html.js";
import { Act } from "./question.js";
import { count, moment } from "./words.js";

const MOST = 50;
const POLL_MS = 10_000;
const TIMES = [["1800", "30 minutes"], ["7200", "2 hours"], ["86400", "1 day"], ["604800", "7 days"], ["", "permanent"]];
const PENALTIES = {
  mute: { verb: "Mute", past: "muted", text: "The player can keep playing but cannot chat." },
  ban: { verb: "Ban", past: "banned", text: "This ends all of the player's sessions and rejects new logins." },
};

const Penalty = ({ penalty, user, again }) => {
  const { verb, past, text } = PENALTIES[penalty];
  const ask = {
    title: `${verb} ${user}?`, text, button: `${verb} ${user}`,
    fields: [
      { name: "for_s", title: "Duration", kind: TIMES, value: TIMES[0][0] },
      { name: "because", title: "Reason", hint: "Shown to the player." },
    ],
    read: ({ for_s: time, because }) => ({ for_s: time ? Number(time) : null, because: because.trim() }),
  };
  const done = ({ until }) => `${user} is ${past} ${until ? `until ${moment(until)}` : "permanently"}.`;
  return html`<${Act} does=${`user.${penalty}`} with=${{ user }} label=${`${verb} ${user}…`} ask=${ask} done=${done} then=${again}>${verb}…<//>`;
};

const End = ({ penalty, user }) => {
  const { past } = PENALTIES[penalty];
  const done = ({ had }) => (had ? `${user} is no longer ${past}.` : `${user} was not ${past}.`);
  return html`<${Act} does=${`user.un${penalty}`} with=${{ user }} look="quiet" done=${done}>Un${penalty}<//>`;
};

/** The buttons that mute and ban a player, and end that. */
export const Penalties = ({ user, again }) => Object.keys(PENALTIES).map((penalty) => html`
  <${Penalty} penalty=${penalty} user=${user} again=${again} /><${End} penalty=${penalty} user=${user} />`);

const Case = ({ one: { name, count: reporters, reports, said }, again }) => html`
  <article class="card">
    <h2><a href=${to(["players", name])}>${name}</a></h2>
    <p class="hint">reported by ${count(reporters, "player")}</p>
    ${[...reports].reverse().map(({ at, by, because }) => html`
      <div key=${at + by}>
        <p><time datetime=${at}>${moment(at)}</time> <a href=${to(["players", by])}>${by}</a>: ${because}</p>
      </div>`)}
    ${said.length > 0 && html`<blockquote>${said.map((text, line) => html`<p key=${line}>${text}</p>`)}</blockquote>`}
    <p class="buttons">
      ${Object.keys(PENALTIES).map((penalty) => html`<${Penalty} penalty=${penalty} user=${name} again=${again} />`)}
      <${Act} does="user.dismiss" with=${{ user: name }} label=${`Dismiss the reports about ${name}`}
        done=${() => `Dismissed the reports about ${name}.`} then=${again}>Dismiss<//>
    </p>
  </article>`;

export const Reports = () => html`
  <h1 tabindex="-1">Reports</h1>
  <p>Players reported by other players. Muting or banning a player removes them from this list.</p>
  <${Answer} does="user.reports" with=${{ limit: MOST }} every=${POLL_MS}>${({ reports, more }, again) => html`
    ${!reports.length && html`<p class="empty">No open reports.</p>`}
    <div class="cards">${reports.map((one) => html`<${Case} key=${one.name} one=${one} again=${again} />`)}</div>
    ${more && html`<p class="hint">More reports will appear once these are resolved.</p>`}`}<//>`;
