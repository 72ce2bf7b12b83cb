/* The change history, with an undo link for each action. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { stringify } from "./exact.js";
import { Fields, titleOf } from "./fields.js";
import { Component, html, Time } from "./html.js";
import { PlayerLink } from "./names.js";
import { Table } from "./table.js";
import { count, formatTime } from "./words.js";

const INITIAL_LIMIT = 20;
const MAX_LIMIT = 1000;

const ChangeDetails = ({ change }) => change.erased ? "erased" : html`
  <details>
    <summary>${change.what || "no change"}</summary>
    <pre>${`before: ${stringify(change.before, 2)}\nafter: ${stringify(change.after, 2)}`}</pre>
  </details>`;

const undoLink = (change) =>
  !change.erased && html`<a class="button quiet" href=${to(["undo"], { action: change.action })}>Undo…</a>`;

const rowOf = (change, control) => ({
  key: `${change.action} ${change.oid} ${change.at}`,
  cells: [
    html`<${Time} at=${change.at} />`,
    change.is_operator ? change.by : html`<${PlayerLink} user=${change.by} />`,
    change.called,
    html`<a href=${to(["objects", change.oid])}>${titleOf(change)}</a>`,
    html`<${ChangeDetails} change=${change} />`,
    ...(control ? [control(change)] : []),
  ],
});

/** A table of changes. `control(change)` renders an optional last column. */
export const Changes = ({ changes, caption, control = null }) => html`
  <${Table} caption=${caption} rows=${changes.map((change) => rowOf(change, control))}
    head=${["time", "user", "method", "object", ["change", "prose"], ...(control ? [""] : [])]} />`;

/** The latest changes of an object or a player, and its state at an earlier time. `operation` and `with` select it. */
export class History extends Component {
  state = { limit: INITIAL_LIMIT, at: "", showsAll: false };

  render({ operation, with: args }, { limit, at, showsAll }) {
    if (!may(operation)) return null;
    const onTimeChange = (event) => {
      const typed = event.target.value;
      this.setState({ at: typed && new Date(typed).toISOString() });
    };
    const table = (changes, skippedKinds = []) => {
      const main = changes.filter(({ kind }) => !skippedKinds.includes(kind)), hidden = changes.length - main.length;
      return html`
        ${hidden > 0 && html`
          <label><input type="checkbox" checked=${showsAll} onChange=${() => this.setState({ showsAll: !showsAll })} />
            ${" "}Also show ${count(hidden, "change")} of rankings, chats and other records that undo skips</label>`}
        <${Changes} caption="Changes, newest first" changes=${(showsAll ? changes : main).toReversed()} control=${may("undo.run") && undoLink} />`;
    };
    return html`
      <section aria-labelledby="history">
        <h2 id="history">History</h2>
        <${Answer} operation=${operation} with=${{ ...args, limit }}>${({ changes, more, complete_since, skipped_kinds }) => html`
          ${changes.length ? table(changes, skipped_kinds) : html`<p class="empty">No changes in the history.</p>`}
          ${!more && complete_since && html`<p class="hint">The history begins at ${formatTime(complete_since)}.</p>`}
          ${more && limit < MAX_LIMIT && html`
            <button type="button" onClick=${() => this.setState({ limit: Math.min(MAX_LIMIT, limit * 5) })}>Show earlier changes</button>`}
          ${more && limit >= MAX_LIMIT && html`<p class="hint">Showing the latest ${count(MAX_LIMIT, "change")}.</p>`}
          <label class="at">View as of <input type="datetime-local" step="1" onChange=${onTimeChange} /></label>
          ${at && html`
            <${Answer} key=${at} operation=${operation} with=${{ ...args, at }}>${(object) => html`
              <div class="past"><h3>${titleOf(object)} at ${formatTime(at)}</h3><${Fields} object=${object} /></div>`}<//>`}`}<//>
      </section>`;
  }
}
