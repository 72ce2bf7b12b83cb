/* Read-only SQL queries over the game data, with CSV export. */

import { Answer } from "./answer.js";
import { call } from "./api.js";
import { stringify } from "./exact.js";
import { Component, ErrorMessage, html } from "./html.js";
import { count, excerpt, formatTime } from "./words.js";

const CELL_CHARS = 500;
const BYTE_ORDER_MARK = "\ufeff";  // without it, Excel does not read the file as UTF-8

/* The query survives a visit to another page. It is not in the URL, where a link could supply one. */
let draft = "";

const isNumber = (value) => typeof value === "number" || typeof value === "bigint";

const download = (lines) => {
  const href = URL.createObjectURL(new Blob([BYTE_ORDER_MARK, lines.join("")], { type: "text/csv" }));
  Object.assign(document.createElement("a"), { href, download: "query.csv" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
};

const summaryOf = ({ rows, truncated, snapshot }) => [
  `${count(rows.length, "row")}, as of ${formatTime(snapshot.as_of)}.`,
  truncated && "There are more; export them as CSV.",
  snapshot.calls_in_flight > 0 && `${count(snapshot.calls_in_flight, "call")} in flight; see cs_in_flight.`,
  snapshot.unreadable_objects > 0 && `${count(snapshot.unreadable_objects, "unreadable object")} with NULL values.`,
].filter(Boolean).join(" ");

const Cell = ({ value }) => (value === null
  ? html`<td class="null">NULL</td>`
  : html`<td class=${isNumber(value) ? "number" : ""}>${isNumber(value) ? stringify(value) : excerpt(value, CELL_CHARS)}</td>`);

const Result = ({ columns, rows }) => html`
  <div class="result" role="region" aria-label="Result" tabindex="0"><table>
    <thead><tr>${columns.map((name, index) => html`
      <th scope="col" class=${rows.some((row) => isNumber(row[index])) ? "number" : ""}>${name}</th>`)}</tr></thead>
    <tbody>${rows.map((row) => html`<tr>${row.map((value) => html`<${Cell} value=${value} />`)}</tr>`)}</tbody>
  </table></div>`;

const Views = ({ views, choose }) => html`
  <section aria-labelledby="views"><h2 id="views">Views</h2>
    <dl class="views">${views.map(({ name, columns }) => html`
      <dt><button type="button" class="link" onClick=${() => choose(`select * from ${name} limit 100`)}>${name}</button></dt>
      <dd>${columns.map((column) => html`<span><code>${column.name}</code> ${column.type}</span>`)}</dd>`)}
    </dl>
  </section>`;

class Editor extends Component {
  state = { query: draft, isBusy: false, problem: "", result: null, summary: "" };

  edit(query) {
    draft = query;
    this.setState({ query });
  }

  /** Calls an operation with the query. `use` turns its result into the new state. */
  async send(operation, use) {
    if (this.state.isBusy || !draft.trim()) return;
    this.setState({ isBusy: true, problem: "" });
    try {
      this.setState({ ...use(await call(operation, { query: draft })), isBusy: false });
    } catch (failure) {
      this.setState({ isBusy: false, problem: failure.message, result: null, summary: "" });
    }
  }

  run = () => this.send("sql.query", (result) => ({ result, summary: summaryOf(result) }));

  export = () => this.send("sql.export", ({ lines }) => {
    download(lines);
    return { summary: `Exported ${count(lines.length - 1, "row")}.` };
  });

  choose = (query) => {
    this.edit(query);
    scrollTo(0, 0);
    void this.run();
  };

  render({ views }, { query, isBusy, problem, result, summary }) {
    const onKeyDown = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && this.run();
    const isDisabled = isBusy || !query.trim();
    return html`
      <label>Query (read-only; Ctrl+Enter runs it)
        <textarea rows="5" spellcheck=${false} autocapitalize="off" data-search value=${query}
          onInput=${({ target }) => this.edit(target.value)} onKeyDown=${onKeyDown} />
      </label>
      <p class="buttons">
        <button type="button" class="main" disabled=${isDisabled} onClick=${this.run}>Run</button>
        <button type="button" disabled=${isDisabled} onClick=${this.export}>Export CSV</button>
      </p>
      ${problem && html`<${ErrorMessage} text=${problem} />`}
      <p class="count" role="status">${isBusy ? "Running…" : summary}</p>
      ${result && html`<${Result} ...${result} />`}
      <${Views} views=${views} choose=${this.choose} />`;
  }
}

export const Sql = () => html`
  <h1 tabindex="-1">SQL</h1>
  <${Answer} operation="sql.views">${({ views }) => html`<${Editor} views=${views} />`}<//>`;
