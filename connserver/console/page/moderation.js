/* Mutes, bans, and the page of reported players. */

import { Answer } from "./answer.js";
import { call } from "./api.js";
import { html, Time } from "./html.js";
import { fullNameOf, nameOf, PlayerLink } from "./names.js";
import { ActionButton } from "./question.js";
import { count, formatTime } from "./words.js";

const MAX_REPORTS = 50;
const DURATIONS = [["1800", "30 minutes"], ["7200", "2 hours"], ["86400", "1 day"], ["604800", "7 days"], ["permanent", "permanent"]];
const DURATION = { name: "for_s", title: "Duration", kind: DURATIONS, value: DURATIONS[0][0] };
const REASON = { name: "because", title: "Reason", hint: "Shown to the player.", isOptional: true };
const PENALTIES = {
  mute: { verb: "Mute", past: "muted", text: "The player can keep playing but cannot chat." },
  ban: { verb: "Ban", past: "banned", text: "This ends all of the player's sessions and rejects new logins." },
};

const describeEnd = ({ until }) => (until ? `until ${formatTime(until)}` : "permanently");

/** Returns the longest active penalty among the rows of `user.show`, as a value for `based_on`. */
const activePenalty = (rows, penalty) => {
  const end = ({ until }) => (until ? Date.parse(until) : Number.MAX_VALUE);
  const [row] = rows.filter((each) => each.penalty === penalty && each.is_active).sort((one, other) => end(other) - end(one));
  return row ? { until: row.until, because: row.because, by: row.by } : null;
};

const Penalty = ({ penalty, user }) => {
  const { verb, past, text } = PENALTIES[penalty], name = nameOf(user);
  const prepare = async () => {
    // The server knows the penalties of an erased player, and refuses if there is one.
    const { penalties } = await call("user.show", { user }).catch(() => ({ penalties: [] }));
    const existing = activePenalty(penalties, penalty);
    return {
      args: { based_on: existing },
      fields: [DURATION, REASON],
      ...(existing && {
        preview: `${name} is already ${past} ${describeEnd(existing)}, by ${existing.by}. The new duration replaces that, even if it is shorter.`,
        fields: [{ ...DURATION, kind: [["", "Choose…"], ...DURATIONS], value: "" }, { ...REASON, value: existing.because }],
      }),
    };
  };
  const ask = {
    title: `${verb} ${fullNameOf(user)}?`, text, button: `${verb} ${name}`, prepare,
    read: ({ for_s: time, because }) => ({ for_s: time === "permanent" ? null : Number(time), because: because.trim() }),
  };
  const done = (result) => `${name} is ${past} ${describeEnd(result)}.`;
  return html`<${ActionButton} operation=${`user.${penalty}`} with=${{ user }} label=${`${verb} ${name}…`} ask=${ask} done=${done}>${verb}…<//>`;
};

const LiftPenalty = ({ penalty, user, existing }) => existing && html`
  <${ActionButton} operation=${`user.un${penalty}`} with=${{ user, based_on: existing }}
    done=${() => `${nameOf(user)} is no longer ${PENALTIES[penalty].past}.`}>Un${penalty}<//>`;

/** The buttons that mute or ban a player, and lift the active ones of `penalties`. */
export const Penalties = ({ user, penalties = [] }) => Object.keys(PENALTIES).map((penalty) => html`
  <${Penalty} penalty=${penalty} user=${user} />
  <${LiftPenalty} penalty=${penalty} user=${user} existing=${activePenalty(penalties, penalty)} />`);

const Dismiss = ({ user, reporters }) => {
  const reports = `the reports about ${nameOf(user)}`;
  const ask = { title: `Dismiss the reports about ${fullNameOf(user)}?`, text: `They are from ${count(reporters, "player")}.`, button: "Dismiss" };
  return html`
    <${ActionButton} operation="user.dismiss" with=${{ user, based_on: reporters }} label=${`Dismiss ${reports}…`} ask=${ask}
      done=${() => `Dismissed ${reports}.`}>Dismiss…<//>`;
};

const ReportCard = ({ entry: { name, count: reporters, reports, said } }) => html`
  <article class="card">
    <h2><${PlayerLink} user=${name} /></h2>
    <p class="hint">reported by ${count(reporters, "player")}</p>
    ${[...reports].reverse().map(({ at, by, because }) => html`
      <div key=${at + by}>
        <p><${Time} at=${at} /> <${PlayerLink} user=${by} />: ${because}</p>
      </div>`)}
    ${said.length > 0 && html`<blockquote>${said.map((text, line) => html`<p key=${line}>${text}</p>`)}</blockquote>`}
    <p class="buttons"><${Penalties} user=${name} /><${Dismiss} user=${name} reporters=${reporters} /></p>
  </article>`;

export const Reports = () => html`
  <h1 tabindex="-1">Reports</h1>
  <p>Players reported by other players. Muting or banning a player removes them from this list.</p>
  <${Answer} operation="user.reports" with=${{ limit: MAX_REPORTS }}>${({ reports, more }) => html`
    ${!reports.length && html`<p class="empty">No open reports.</p>`}
    <div class="cards">${reports.map((report) => html`<${ReportCard} key=${report.name} entry=${report} />`)}</div>
    ${more && html`<p class="hint">More reports will appear once these are resolved.</p>`}`}<//>`;
