/* Who has changed what, and a way back for each action. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { stringify } from "./exact.js";
import { Fields, titleOf } from "./fields.js";
import { Component, html } from "./html.js";
import { Table } from "./table.js";
import { count, moment } from "./words.js";

const FIRST = 20;
const MOST = 1000;

const What = ({ change }) => change.erased ? "erased" : html`
  <details>
    <summary>${change.what || "no change"}</summary>
    <pre>${`before: ${stringify(change.before, 2)}\nafter: ${stringify(change.after, 2)}`}</pre>
  </details>`;

const undoLink = (change) =>
  !change.erased && html`<a class="button quiet" href=${to(["undo"], { action: change.action })}>Undo…</a>`;

const rowOf = (change, control) => ({
  key: `${change.action} ${change.oid} ${change.at}`,
  cells: [
    html`<time datetime=${change.at} title=${change.at}>${moment(change.at)}</time>`,
    change.by ? html`<a href=${to(["players", change.by])}>${change.by}</a>` : "server",
    change.called,
    html`<a href=${to(["objects", change.oid])}>${titleOf(change)}</a>`,
    html`<${What} change=${change} />`,
    ...(control ? [control(change)] : []),
  ],
});

/** A table of changes, in their order. `control` makes the last cell of a row from its change. */
export const Changes = ({ changes, caption, control = null }) => html`
  <${Table} caption=${caption} rows=${changes.map((change) => rowOf(change, control))}
    head=${["time", "user", "method", "object", "change", ...(control ? [""] : [])]} />`;

/** The newest changes of an object or of a player, and the state at an earlier time.
 *
 * `does`, `with`: the operation and what it is about. */
export class History extends Component {
  state = { limit: FIRST, at: "" };

  render({ does, with: given }, { limit, at }) {
    if (!may(does)) return null;
    const look = (event) => {
      const typed = event.target.value;
      this.setState({ at: typed && new Date(typed).toISOString() });
    };
    return html`
      <section aria-labelledby="history">
        <h2 id="history">History</h2>
        <${Answer} does=${does} with=${{ ...given, limit }}>${({ changes, more }) => html`
          ${changes.length
            ? html`<${Changes} caption="Changes, newest first" changes=${[...changes].reverse()} control=${may("undo.run") && undoLink} />`
            : html`<p class="empty">No changes within the history's retention period.</p>`}
          ${more && limit < MOST && html`
            <button type="button" onClick=${() => this.setState({ limit: Math.min(MOST, limit * 5) })}>Show earlier changes</button>`}
          ${more && limit >= MOST && html`<p class="hint">Showing the latest ${count(MOST, "change")}.</p>`}
          <label class="at">View as of <input type="datetime-local" step="1" onChange=${look} /></label>
          ${at && html`
            <${Answer} key=${at} does=${does} with=${{ ...given, at }}>${(object) => html`
              <div class="past"><h3>${titleOf(object)} at ${moment(at)}</h3><${Fields} object=${object} /></div>`}<//>`}`}<//>
      </section>`;
  }
}
