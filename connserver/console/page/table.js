/* A table, which becomes a list of cards on a narrow screen. */

import { html } from "./html.js";

/** `head` has a title, or [title, "number" or "prose"], for each column. Each row is {key, cells, tone}, and its first
 * cell is its header. The ARIA roles are explicit because browsers drop a table's implicit roles when CSS changes its
 * display type. */
export const Table = ({ caption, head, rows }) => {
  const columns = head.map((column) => (Array.isArray(column) ? column : [column, ""]));
  return html`
    <table role="table" class="rows" style=${{ "--columns": columns.length }}>
      <caption class="unseen">${caption}</caption>
      <thead role="rowgroup"><tr role="row">
        ${columns.map(([title, variant]) => html`<th role="columnheader" scope="col" class=${variant}>${title}</th>`)}
      </tr></thead>
      <tbody role="rowgroup">
        ${rows.map(({ key, cells, tone }) => html`
          <tr role="row" key=${key} class=${tone}>
            ${cells.map((cell, index) => {
              const [title, variant] = columns[index];
              return index
                ? html`<td role="cell" class=${variant} data-title=${title}>${cell}</td>`
                : html`<th role="rowheader" scope="row" class=${variant}>${cell}</th>`;
            })}
          </tr>`)}
      </tbody>
    </table>`;
};
