/* Takes back what a player has done. The page shows first what changes, what others have done since, and what stays. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { setQuery } from "./cells.js";
import { titleOf } from "./fields.js";
import { Changes } from "./history.js";
import { Component, html, Message } from "./html.js";
import { Act } from "./question.js";
import { Table } from "./table.js";
import { count } from "./words.js";

const TIMES = [["10m", "the last 10 minutes"], ["1h", "the last hour"], ["1d", "the last day"]];

/** The number of actions in a list of changes. */
export const actionsOf = (changes) => new Set(changes.map((change) => change.action)).size;

const Part = ({ id, title, text, children }) => html`
  <section aria-labelledby=${id}><h2 id=${id}>${title}</h2>${text && html`<p>${text}</p>`}${children}</section>`;

const Carry = ({ plan, whose, then }) => {
  const actions = count(actionsOf(plan.undone), "action");
  const ask = {
    title: `Undo ${actions}${whose}?`,
    text: `${count(plan.objects.length, "object")} will change, as shown here. The undo can itself be undone.`,
    button: `Undo ${actions}`,
  };
  const done = ({ undo }) => [`${actions} undone.`, ["Revert this undo…", to(["undo"], { action: undo })]];
  return html`<${Act} does="undo.run" with=${{ plan: plan.plan }} look="main" ask=${ask} done=${done} then=${then}>Undo ${actions}…<//>`;
};

const Plan = ({ plan, whose, then }) => html`
  ${plan.notes.map((note) => html`<p class="hint" key=${note}><${Message} text=${note} /></p>`)}
  ${plan.objects.length
    ? html`
      <${Part} id="changes" title="Objects that will change">
        <${Table} caption="Objects after the undo" head=${["object", "change"]} rows=${plan.objects.map((one) => ({
          key: one.oid, cells: [html`<a href=${to(["objects", one.oid])}>${titleOf(one)}</a>`, one.what] }))} />
      <//>`
    : html`<p class="empty">There is nothing to undo.</p>`}
  ${plan.others.length > 0 && html`
    <${Part} id="others" title="Later changes by other users" text="These changes are kept.">
      <${Changes} caption="Changes by other users that are kept" changes=${[...plan.others].reverse()} />
    <//>`}
  ${plan.stays.length > 0 && html`
    <${Part} id="stays" title="Actions that cannot be undone" text="These actions are kept in full, for all participants.">
      <${Table} caption="Actions that are kept" head=${["method", "reason"]}
        rows=${plan.stays.map((one) => ({ key: one.action, cells: [one.called, one.reason] }))} />
    <//>`}
  ${plan.objects.length > 0 && html`<p class="buttons"><${Carry} plan=${plan} whose=${whose} then=${then} /></p>`}
  ${plan.undone.length > 0 && html`
    <${Part} id="undone" title="Actions to undo">
      <${Changes} caption="Actions to undo, newest first" changes=${plan.undone} />
    <//>`}`;

const When = ({ since }) => html`
  <fieldset class="choice">
    <legend>Undo actions from</legend>
    ${TIMES.map(([value, title]) => html`
      <label key=${value}>
        <input type="radio" name="since" checked=${since === value} onChange=${() => setQuery({ since: value })} /> ${title}
      </label>`)}
    <label>or since
      <input type="datetime-local" step="1" aria-label="Since this time"
        onChange=${({ target }) => target.value && setQuery({ since: new Date(target.value).toISOString() })} />
    </label>
  </fieldset>`;

/** `#/undo?user=alice&since=1h` or `#/undo?action=ID`. */
export class Undo extends Component {
  state = { isDone: false };

  render({ query: { user, since, action } }, { isDone }) {
    const asked = `${user} ${since} ${action}`;
    return html`
      <h1 tabindex="-1">${user ? `Undo actions by ${user}` : "Undo one action"}</h1>
      <p>Each action is undone for all participants or not at all, so nothing is lost or duplicated.</p>
      ${user && html`<${When} since=${since} />`}
      ${isDone === asked
        ? html`<p class="empty">Undo complete.${user && html` <a href=${to(["players", user])}>Back to ${user}</a>`}</p>`
        : (action || since) && html`
          <${Answer} key=${asked} does="undo.plan" with=${action ? { action } : { user, since }}>${(plan) => html`
            <${Plan} plan=${plan} whose=${user ? ` by ${user}` : ""} then=${() => this.setState({ isDone: asked })} />`}<//>`}`;
  }
}
