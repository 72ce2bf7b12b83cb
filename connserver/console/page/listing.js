/* A paginated, searchable list. Its cost does not depend on the total number of rows. */

import { Answer } from "./answer.js";
import { call } from "./api.js";
import { setQuery } from "./cells.js";
import { stringify } from "./exact.js";
import { Component, html, ErrorMessage } from "./html.js";
import { Table } from "./table.js";
import { count, number } from "./words.js";

const PAGE_SIZE = 50;
const DEBOUNCE_MS = 250;

/** One page of a list. `cursors` has the start of each page after the first, up to this one. */
class Rows extends Answer {
  get isFixed() { return super.isFixed || this.state.isStopped; }

  async read(signal) {
    const { operation, part, cursors } = this.props;
    let result = { rows: [], next: cursors.at(-1) ?? "" };
    for (;;) {  // a search returns after scanning a few thousand objects, even without a match
      const { rows, next } = result;
      const page = await call(operation, { ...this.props.with, after: next, limit: PAGE_SIZE - rows.length }, signal);
      result = { rows: [...rows, ...page[part]], next: page.next, total: page.total };
      if (!result.next || result.rows.length >= PAGE_SIZE || this.state.isStopped) return result;
      this.setState({ partial: result });
    }
  }

  render({ what, many = `${what}s`, search, head, row, empty, cursors, turn }, { result, partial, failure }) {
    const { rows = [], next, total } = result ?? partial ?? {};
    const pageText = next ? ", more on the next page" : cursors.length ? ", last page" : "";
    return html`
      ${failure && html`<${ErrorMessage} text=${failure.message} refresh=${this.load} />`}
      <p class="count" role="status">
        ${result && `${count(rows.length, what, many)}${total > rows.length && !Object.keys(this.props.with).length ? ` of ${number(total)}` : ""}${pageText}`}
        ${!result && !failure && (partial ? html`Searching… ${count(rows.length, what, many)} so far
          <button type="button" class="quiet" onClick=${() => this.setState({ isStopped: true })}>Stop</button>` : "Loading…")}
      </p>
      ${rows.length > 0 && html`<${Table} caption=${many} head=${head} rows=${rows.map(row)} />`}
      ${result && !rows.length && !next && html`<p class="empty">${search ? `No results for “${search}”.` : empty}</p>`}
      ${(cursors.length > 0 || result?.next) && html`
        <nav class="pager" aria-label="Pagination">
          <button type="button" disabled=${!cursors.length} onClick=${() => turn(cursors.slice(0, -1))}>Previous</button>
          <button type="button" disabled=${!result?.next} onClick=${() => turn([...cursors, next])}>Next</button>
        </nav>`}`;
  }
}

/** Calls `operation` with the arguments `with`, and lists the rows under the key `part` of its result. `search` is the
 * search term from the URL; without it there is no search field. `what` and `many` name a row in the singular and
 * plural. For `head` and `row(item)`, see table.js. `filters` are extra inputs beside the search field. */
export class Listing extends Component {
  state = { typed: this.props.search ?? "" };

  componentDidUpdate(previous) {
    const { search } = this.props;
    if (search !== previous.search && search !== this.sent) this.setState({ typed: search ?? "" });
  }

  componentWillUnmount() { clearTimeout(this.debounce); }

  type = (event) => {
    this.setState({ typed: event.target.value });
    clearTimeout(this.debounce);
    this.debounce = setTimeout(this.find, DEBOUNCE_MS);
  };

  find = (event) => {
    event?.preventDefault();
    clearTimeout(this.debounce);
    this.sent = this.state.typed.trim();
    setQuery({ search: this.sent });
  };

  render({ what, many = `${what}s`, search, filters }, { typed }) {
    const args = { ...this.props.with, ...(search && { search }) }, request = stringify(args);
    // The browser's history keeps the cursors, so that Back returns to the same page of the list.
    const cursors = history.state?.[request] ?? [];
    const turn = (changed) => {
      history.replaceState({ ...history.state, [request]: changed }, "");
      this.setState({});
    };
    return html`
      ${search !== undefined && html`
        <form class="search" role="search" onSubmit=${this.find}>
          <label>Search ${many}
            <input type="search" data-search value=${typed} onInput=${this.type} autocomplete="off" spellcheck="false" />
          </label>
          ${filters}
        </form>`}
      <${Rows} ...${this.props} key=${request + cursors} with=${args} cursors=${cursors} turn=${turn} />`;
  }
}
