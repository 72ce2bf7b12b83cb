/* A paginated, searchable list. Its cost does not depend on the total number of rows. */

import { call } from "./api.js";
import { setQuery } from "./cells.js";
import { stringify } from "./exact.js";
import { Component, html, ErrorMessage } from "./html.js";
import { Table } from "./table.js";
import { count } from "./words.js";

const PAGE_SIZE = 50;
const DEBOUNCE_MS = 250;

/** Calls `operation` with the arguments `with`, and lists the rows under the key `part` of its result. `search` is the
 * search term from the URL; without it there is no search field. `what` and `many` name a row in the singular and
 * plural. For `head` and `row(item, refresh)`, see table.js. `filters` are extra inputs beside the search field. */
export class Listing extends Component {
  state = { rows: null, next: "", previousCursors: [], after: "", isBusy: false, problem: "", typed: this.props.search ?? "" };

  componentDidMount() { this.load(); }

  componentDidUpdate(previous) {
    const { search } = this.props;
    if (search !== previous.search && search !== this.sent) this.setState({ typed: search ?? "" });
    if (search !== previous.search || stringify(previous.with) !== stringify(this.props.with)) this.load();
  }

  componentWillUnmount() {
    clearTimeout(this.debounce);
    this.request?.abort();
  }

  /** Loads the page after the cursor `after`. `previousCursors` has the start of each earlier page. */
  load = async (after = "", previousCursors = []) => {
    this.request?.abort();
    const { signal } = (this.request = new AbortController());
    const { operation, part, search } = this.props;
    this.setState({ isBusy: true, problem: "" });
    let rows = [], next = after;
    try {
      do {  // a search returns after scanning a few thousand objects, even without a match
        const args = { ...this.props.with, ...(search ? { search } : {}), after: next, limit: PAGE_SIZE - rows.length };
        const page = await call(operation, args, signal);
        if (signal.aborted) return;
        rows = [...rows, ...page[part]];
        next = page.next;
        this.setState({ rows, next, after, previousCursors, isBusy: Boolean(next && rows.length < PAGE_SIZE) });
      } while (next && rows.length < PAGE_SIZE);
    } catch (failure) {
      if (!signal.aborted) this.setState({ isBusy: false, problem: failure.message });
    }
  };

  refresh = () => this.load(this.state.after, this.state.previousCursors);

  stop = () => {
    this.request.abort();
    this.setState({ isBusy: false });
  };

  type = (event) => {
    const typed = event.target.value;
    this.setState({ typed });
    clearTimeout(this.debounce);
    this.debounce = setTimeout(this.find, DEBOUNCE_MS);
  };

  find = (event) => {
    event?.preventDefault();
    clearTimeout(this.debounce);
    this.sent = this.state.typed.trim();
    setQuery({ search: this.sent });
  };

  render({ what, many = `${what}s`, search, head, row, filters, empty }, state) {
    const { rows, next, previousCursors, after, isBusy, problem, typed } = state;
    const rowCount = rows?.length ?? 0;
    const statusText = isBusy ? (rows ? `Searching… ${count(rowCount, what, many)} so far` : "Loading…")
      : `${count(rowCount, what, many)}${next ? ", more on the next page" : previousCursors.length ? ", last page" : ""}`;
    return html`
      ${search !== undefined && html`
        <form class="search" role="search" onSubmit=${this.find}>
          <label>Search ${many}
            <input type="search" data-search value=${typed} onInput=${this.type} autocomplete="off" spellcheck="false" />
          </label>
          ${filters}
        </form>`}
      ${problem && html`<${ErrorMessage} text=${problem} refresh=${this.refresh} />`}
      <p class="count" role="status">${statusText}
        ${isBusy && rows && html` <button type="button" class="quiet" onClick=${this.stop}>Stop</button>`}
      </p>
      ${rowCount > 0 && html`<${Table} caption=${many} head=${head} rows=${rows.map((item) => row(item, this.refresh))} />`}
      ${rows && !rowCount && !isBusy && !problem && html`<p class="empty">${search ? `No results for “${search}”.` : empty}</p>`}
      ${(previousCursors.length > 0 || (next && !isBusy)) && html`
        <nav class="pager" aria-label="Pagination">
          <button type="button" disabled=${!previousCursors.length}
            onClick=${() => this.load(previousCursors.at(-1), previousCursors.slice(0, -1))}>Previous</button>
          <button type="button" disabled=${!next || isBusy} onClick=${() => this.load(next, [...previousCursors, after])}>Next</button>
        </nav>`}`;
  }
}
