/* The undo page. It previews what will be kept, what will change, and what others have changed since. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { setQuery } from "./cells.js";
import { titleOf } from "./fields.js";
import { Changes } from "./history.js";
import { Component, html, Message } from "./html.js";
import { fullNameOf, nameOf } from "./names.js";
import { ActionButton } from "./question.js";
import { Table } from "./table.js";
import { count } from "./words.js";

const TIMES = [["10m", "the last 10 minutes"], ["1h", "the last hour"], ["1d", "the last day"]];

/** The number of actions in a list of changes. */
export const actionsOf = (changes) => new Set(changes.map((change) => change.action)).size;

const Section = ({ id, title, text, children }) => html`
  <section aria-labelledby=${id}><h2 id=${id}>${title}</h2>${text && html`<p>${text}</p>`}${children}</section>`;

const INITIAL_ROWS = 100;

/** Renders the last of many rows with `children(rows)`, and a button that shows more. */
class Abridged extends Component {
  state = { limit: INITIAL_ROWS };

  render({ rows, children }, { limit }) {
    return html`
      ${rows.length > limit && html`
        <p class="hint">Showing the last ${limit} of ${count(rows.length, "row")}.
          <button type="button" class="quiet" onClick=${() => this.setState({ limit: limit * 5 })}>Show more</button></p>`}
      ${children(rows.slice(-limit))}`;
  }
}

/** The items of a list in the address, where they are separated by commas. */
const itemsOf = (text = "") => text.split(",").filter(Boolean);

/** Adds an item to a list in the address, or removes it. */
const toggle = (query, name, item) => {
  const items = itemsOf(query[name]);
  setQuery({ [name]: (items.includes(item) ? items.filter((other) => other !== item) : [...items, item]).join(",") });
};

/** The arguments of `undo.plan` for an address. */
const requestOf = ({ user, since, action, area, world, map, instance, except, include, counters }) => ({
  ...(action ? { action } : area ? { area, since, world, map, instance } : { user, since }),
  ...(except && { [area ? "spared" : "excluded"]: itemsOf(except) }),
  ...(counters && { counters: itemsOf(counters) }),
  ...(itemsOf(include).includes("payments") && { include_payments: true }),
  ...(itemsOf(include).includes("protected") && { include_protected: true }),
  ...(itemsOf(include).includes("staff") && { include_staff: true }),
  ...(itemsOf(include).includes("spent") && { write_off: true }),
});

/** Summarizes what a plan does not revert, or returns "" if it reverts everything. */
const keptOf = ({ stays, skipped, remaining, area }) => {
  const [actions, changes] = area ? [0, stays.length + skipped.length] : [stays.length, skipped.length];
  const counts = [actions && count(actions, "action"), changes && count(changes, "change")];
  return counts.filter(Boolean).join(" and ") || (remaining.length ? "some effects" : "");
};

const RunUndo = ({ plan, whose, then }) => {
  const actions = count(actionsOf(plan.undone), "action");
  const kept = keptOf(plan);
  const ask = {
    title: `Undo ${actions}${whose}?`,
    text: [`${count(plan.objects.length, "object")} will change, as shown here.${kept && ` ${kept} will be kept.`}`,
      ...plan.remaining, "The undo can itself be undone."].join(" "),
    button: `Undo ${actions}`,
    isPlanOnPage: true,
  };
  const done = ({ undo, remaining }) => {
    const left = keptOf({ ...plan, remaining });
    return [`${actions} undone${left && `, ${left} kept`}.`, ["Revert this undo…", to(["undo"], { action: undo })]];
  };
  return html`<${ActionButton} operation="undo.run" with=${{ plan: plan.plan }} variant="main" ask=${ask} done=${done} then=${then}>Undo ${actions}…<//>`;
};

const Option = ({ query, name, item, children }) => html`
  <label><input type="checkbox" checked=${itemsOf(query[name]).includes(item)} onChange=${() => toggle(query, name, item)} />
    <span>${children}</span></label>`;

const Options = ({ plan, query }) => {
  const counters = [...new Set([...itemsOf(query.counters), ...plan.stays.flatMap((staying) => staying.counters)])].sort();
  return html`
    <fieldset class="choice">
      <legend>Also undo</legend>
      <${Option} query=${query} name="include" item="payments">payments <code>--include-payments</code><//>
      <${Option} query=${query} name="include" item="staff">what staff did, and earlier changes of the same fields <code>--include-staff</code><//>
      <${Option} query=${query} name="include" item="protected">changes to credentials, penalties and other protected objects<//>
      ${!plan.area && html`
        <${Option} query=${query} name="include" item="spent">actions whose gains are gone or whose tiles were partly rebuilt, which can duplicate items<//>`}
    </fieldset>
    ${counters.length > 0 && html`
      <fieldset class="choice">
        <legend>Merge these fields with later changes, if they count things and hold no times, maxima, IDs or positions</legend>
        ${counters.map((name) => html`<${Option} key=${name} query=${query} name="counters" item=${name}>${name} <code>--counter ${name}</code><//>`)}
      </fieldset>`}`;
};

const Exclusion = ({ query, action, children }) => html`
  <button type="button" class="quiet" onClick=${() => toggle(query, "except", action)}>${children}</button>`;

/** Offers to undo the actions that later payments protect, without undoing those payments. */
const KeepOnlyPayments = ({ stays, query }) => {
  const payments = stays.filter(({ cause }) => cause === "payment").map(({ action }) => action);
  const replan = () => setQuery({
    include: [...itemsOf(query.include), "payments"].join(","), except: [...itemsOf(query.except), ...payments].join(","),
  });
  return payments.length > 0 && stays.some((kept) => kept.may_be_paid_for) && html`
    <p class="buttons"><button type="button" onClick=${replan}>Include payments, and leave out each one</button></p>`;
};

/** Lists the actions that a plan does not revert. Without `query`, the list is read-only. */
const Kept = ({ plan, query }) => html`
  ${plan.remaining.length > 0 && html`
    <ul class="alerts" role="status">${plan.remaining.map((line) => html`<li key=${line}><${Message} text=${line} /></li>`)}</ul>`}
  ${plan.stays.length > 0 && html`
    <${Section} id="stays" title=${plan.area ? "Tiles and entities that stay" : "Actions that stay"}
      text=${!plan.area && "These actions are kept in full, for all participants."}>
      <${Abridged} rows=${plan.stays}>${(stays) => html`<${Table} caption="Actions that are kept" head=${["method", "reason", ""]}
        rows=${stays.map(({ action, called, reason, cause }) => ({ key: `${action} ${reason}`, cells: [called, reason,
          query && !plan.area && cause === "excluded" && html`<${Exclusion} query=${query} action=${action}>Include again<//>`] }))} />`}<//>
      ${query && !plan.area && html`<${KeepOnlyPayments} stays=${plan.stays} query=${query} />`}
    <//>`}`;

const Skipped = ({ plan }) => plan.skipped.length > 0 && html`
  <${Section} id="skipped" title="Changes that stay" text="These changes are written off, or undo skips their kinds. It reverses the rest of each action.">
    <${Abridged} rows=${plan.skipped}>${(changes) => html`<${Changes} caption="Changes that are kept" changes=${changes} />`}<//>
  <//>`;

const Plan = ({ plan, query, whose, then }) => html`
  <${Options} plan=${plan} query=${query} />
  ${plan.notes.map((note) => html`<p class="hint" key=${note}><${Message} text=${note} /></p>`)}
  ${plan.area && itemsOf(query.except).map((oid) => html`
    <p key=${oid}>${oid} is left out. <${Exclusion} query=${query} action=${oid}>Include again<//></p>`)}
  <${Kept} plan=${plan} query=${query} />
  ${plan.objects.length
    ? html`
      <${Section} id="changes" title="Objects that will change">
        <${Table} caption="Objects after the undo" head=${["object", "change", ...(plan.area ? ["remarks", ""] : [])]}
          rows=${plan.objects.map((object) => ({ key: object.oid, cells: [
            html`<a href=${to(["objects", object.oid])}>${titleOf(object)}</a>`, object.what,
            ...(plan.area ? [object.remark, object.remark && html`<${Exclusion} query=${query} action=${object.oid}>Leave out<//>`] : []),
          ] }))} />
      <//>`
    : html`<p class="empty">${keptOf(plan) ? "Nothing can be undone." : "There is nothing to undo."}</p>`}
  ${plan.others.length > 0 && html`
    <${Section} id="others" title="Later changes by other users" text="These changes are kept.">
      <${Changes} caption="Changes by other users that are kept" changes=${[...plan.others].reverse()} />
    <//>`}
  <${Skipped} plan=${plan} />
  ${plan.objects.length > 0 && html`<p class="buttons"><${RunUndo} plan=${plan} whose=${whose} then=${then} /></p>`}
  ${plan.undone.length > 0 && html`
    <${Section} id="undone" title="Actions to undo">
      <${Abridged} rows=${plan.undone}>${(changes) => html`<${Changes} caption="Actions to undo, oldest first" changes=${changes}
        control=${!plan.area && (({ action }) => html`<${Exclusion} query=${query} action=${action}>Leave out<//>`)} />`}<//>
    <//>`}`;

const SincePicker = ({ since }) => html`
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

const AreaPicker = ({ area = "", instance = "" }) => html`
  <fieldset class="choice">
    <legend>Area</legend>
    <label>Two opposite corners, or all
      <input type="text" placeholder="x1,y1,x2,y2" defaultValue=${area} onChange=${({ target }) => setQuery({ area: target.value.trim() })} />
    </label>
    <label>Instance, if any
      <input type="text" defaultValue=${instance} onChange=${({ target }) => setQuery({ instance: target.value })} />
    </label>
  </fieldset>`;

/** `#/undo?user=alice&since=1h`, `#/undo?world=wilds&map=main&area=0,0,9,9&since=1h` or `#/undo?action=ID`,
 * optionally with the lists `except`, `include` and `counters`. */
export class Undo extends Component {
  state = { finished: null };

  render({ query }, { finished }) {
    const { user, since, action, area, world, map, instance } = query;
    const isArea = Boolean(world || area);
    const request = requestOf(query);
    const requestKey = JSON.stringify(request);
    return html`
      <h1 tabindex="-1">${user ? `Undo actions by ${nameOf(user)}` : isArea ? `Restore an area${map ? ` of ${map}` : ""}` : "Undo one action"}</h1>
      <p>${isArea
        ? "Tiles and entities return to an earlier time. Avatars keep what they have, so items can be duplicated or lost."
        : "Each action is undone for all participants or not at all, so nothing is lost or duplicated."}</p>
      ${isArea && html`<${AreaPicker} area=${area} instance=${instance} />`}
      ${(user || isArea) && html`<${SincePicker} since=${since} />`}
      ${finished?.requestKey === requestKey
        ? html`
          <p class="empty">${keptOf(finished.plan) ? `Partly reversed: ${keptOf(finished.plan)} kept.` : "Undo complete."}
            ${user && html` <a href=${to(["players", user])}>Back to ${nameOf(user)}</a>`}</p>
          <${Kept} plan=${finished.plan} /><${Skipped} plan=${finished.plan} />`
        : (action || (since && (user || area))) && html`
          <${Answer} key=${requestKey} operation="undo.plan" with=${request} isFixed>${(plan) => html`
            <${Plan} plan=${plan} query=${query} whose=${user ? ` by ${fullNameOf(user)}` : area ? " in this area" : ""}
              then=${({ remaining }) => this.setState({ finished: { requestKey, plan: { ...plan, remaining } } })} />`}<//>`}`;
  }
}
