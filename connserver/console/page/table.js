/* A table, which becomes a list of cards on a narrow screen. */

import { html } from "./html.js";

/** `head`: a title for each column, or [title, "number"]. `rows`: {key, cells, tone} of each row; the first cell names it.
 *
 * The roles are written out because browsers forget them when a style changes how a table is laid out. */
export const Table = ({ caption, head, rows }) => {
  const columns = head.map((one) => (Array.isArray(one) ? one : [one, ""]));
  return html`
    <table role="table" class="rows">
      <caption class="unseen">${caption}</caption>
      <thead role="rowgroup"><tr role="row">
        ${columns.map(([title, look]) => html`<th role="columnheader" scope="col" class=${look}>${title}</th>`)}
      </tr></thead>
      <tbody role="rowgroup">
        ${rows.map(({ key, cells, tone }) => html`
          <tr role="row" key=${key} class=${tone}>
            ${cells.map((cell, at) => {
              const [title, look] = columns[at];
              return at
                ? html`<td role="cell" class=${look} data-title=${title}>${cell}</td>`
                : html`<th role="rowheader" scope="row" class=${look}>${cell}</th>`;
            })}
          </tr>`)}
      </tbody>
    </table>`;
};
