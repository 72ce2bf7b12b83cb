/* Live state as nested rows. The layout follows a value's shape and not its length, so it stays still while numbers change. */

import { stringify } from "../exact.js";
import { Value } from "../fields.js";
import { Component, html } from "../html.js";

const FIRST_ROWS = 6;
const MORE_ROWS = 50;
const MAX_INLINE_ENTRIES = 12;

const isNested = (value) => value !== null && typeof value === "object";

/** Two decimals, or two significant digits of a small number. */
const rounded = (number) => Number(Math.abs(number) < 1 ? number.toPrecision(2) : number.toFixed(2));

const inline = (value) => {
  if (typeof value === "number") return String(rounded(value));
  if (!isNested(value)) return stringify(value);
  if (Array.isArray(value)) return `[${value.map(inline).join(", ")}]`;
  return Object.entries(value).map(([key, item]) => `${key}:\u00a0${inline(item)}`).join(", ") || "{}";
};

const needsRows = (value) => {
  const items = isNested(value) ? Object.values(value) : [];
  return items.length > MAX_INLINE_ENTRIES || items.some(isNested);
};

const Item = ({ value }) => {
  if (needsRows(value)) return html`<${Tree} value=${value} limit=${FIRST_ROWS} />`;
  if (typeof value === "string" && value) return html`<${Value} value=${value} />`;
  return html`<code title=${stringify(value)}>${inline(value)}</code>`;
};

/** One row for each entry of a map or list. A button adds those beyond `limit`. */
export class Tree extends Component {
  render({ value, limit = Infinity }, { added = 0 }) {
    const entries = Object.entries(value);
    const shown = entries.slice(0, limit + added);
    const showMore = () => this.setState({ added: added + MORE_ROWS });
    return html`
      <dl class="tree">${shown.map(([key, item]) => html`
        <div key=${key} class=${needsRows(item) ? "branch" : ""}><dt>${key}</dt><dd><${Item} value=${item} /></dd></div>`)}
      </dl>
      ${shown.length < entries.length && html`
        <button type="button" class="quiet" onClick=${showMore}>${entries.length - shown.length} more</button>`}`;
  }
}
