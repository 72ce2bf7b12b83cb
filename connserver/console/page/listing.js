/* A list of the cluster, one page at a time, with a search. It costs as much for a million rows as for ten. */

import { call } from "./api.js";
import { setQuery } from "./cells.js";
import { stringify } from "./exact.js";
import { Component, html, Problem } from "./html.js";
import { Table } from "./table.js";
import { count } from "./words.js";

const ROWS = 50;
const TYPING_MS = 250;

/** Props: `does`, `with` and `part`: the operation, its arguments, and where its result has the rows. `search`: what the
 * address says is searched for; without it there is no field. `what`: the rows in one word, and `many`, its plural.
 * `head` and `row(one, again)`: see table.js. `filters`: more fields beside the search. */
export class Listing extends Component {
  state = { rows: null, next: "", former: [], after: "", isBusy: false, problem: "", typed: this.props.search ?? "" };

  componentDidMount() { this.load(); }

  componentDidUpdate(before) {
    const { search } = this.props;
    if (search !== before.search && search !== this.sent) this.setState({ typed: search ?? "" });
    if (search !== before.search || stringify(before.with) !== stringify(this.props.with)) this.load();
  }

  componentWillUnmount() {
    clearTimeout(this.typing);
    this.asking?.abort();
  }

  /** Loads the page after a row; `former`: where the pages before it begin. */
  load = async (after = "", former = []) => {
    this.asking?.abort();
    const { signal } = (this.asking = new AbortController());
    const { does, part, search } = this.props;
    this.setState({ isBusy: true, problem: "" });
    let rows = [], next = after;
    try {
      do {  // a search answers after some thousand objects, even if it has found nothing yet
        const given = { ...this.props.with, ...(search ? { search } : {}), after: next, limit: ROWS - rows.length };
        const answer = await call(does, given, signal);
        if (signal.aborted) return;
        rows = [...rows, ...answer[part]];
        next = answer.next;
        this.setState({ rows, next, after, former, isBusy: Boolean(next && rows.length < ROWS) });
      } while (next && rows.length < ROWS);
    } catch (failure) {
      if (!signal.aborted) this.setState({ isBusy: false, problem: failure.message });
    }
  };

  again = () => this.load(this.state.after, this.state.former);

  stop = () => {
    this.asking.abort();
    this.setState({ isBusy: false });
  };

  type = (event) => {
    const typed = event.target.value;
    this.setState({ typed });
    clearTimeout(this.typing);
    this.typing = setTimeout(this.find, TYPING_MS);
  };

  find = (event) => {
    event?.preventDefault();
    clearTimeout(this.typing);
    this.sent = this.state.typed.trim();
    setQuery({ search: this.sent });
  };

  render({ what, many = `${what}s`, search, head, row, filters, empty }, state) {
    const { rows, next, former, after, isBusy, problem, typed } = state;
    const found = rows?.length ?? 0;
    const said = isBusy ? (rows ? `Searching… ${count(found, what, many)} so far` : "Loading…")
      : `${count(found, what, many)}${next ? ", more on the next page" : former.length ? ", last page" : ""}`;
    return html`
      ${search !== undefined && html`
        <form class="search" role="search" onSubmit=${this.find}>
          <label>Search ${many}
            <input type="search" data-search value=${typed} onInput=${this.type} autocomplete="off" spellcheck="false" />
          </label>
          ${filters}
        </form>`}
      ${problem && html`<${Problem} text=${problem} again=${this.again} />`}
      <p class="count" role="status">${said}
        ${isBusy && rows && html` <button type="button" class="quiet" onClick=${this.stop}>Stop</button>`}
      </p>
      ${found > 0 && html`<${Table} caption=${many} head=${head} rows=${rows.map((one) => row(one, this.again))} />`}
      ${rows && !found && !isBusy && !problem && html`<p class="empty">${search ? `No results for “${search}”.` : empty}</p>`}
      ${(former.length > 0 || (next && !isBusy)) && html`
        <nav class="pager" aria-label="Pagination">
          <button type="button" disabled=${!former.length}
            onClick=${() => this.load(former.at(-1), former.slice(0, -1))}>Previous</button>
          <button type="button" disabled=${!next || isBusy} onClick=${() => this.load(next, [...former, after])}>Next</button>
        </nav>`}`;
  }
}
