/* HTML for all views. Invariant: texts reach the page only as text, and without characters that reverse or hide others. */

import htm from "./libraries/htm.mjs";
import { Component, h, render } from "./libraries/preact.mjs";
import { pageOf } from "./address.js";
import { parts, visible } from "./words.js";

export { Component, render };

const shown = (child) =>
  typeof child === "string" ? visible(child) : Array.isArray(child) ? child.map(shown) : child;

export const html = htm.bind((type, props, ...children) => h(type, props, ...children.map(shown)));

/** Shows `children(value)` of a cell, and again after each change. */
export class Follow extends Component {
  componentDidMount() { this.end = this.props.cell.follow(() => this.setState({})); }
  componentWillUnmount() { this.end(); }
  render({ cell, children }) { return children(cell.value); }
}

/** A message of the cluster. Commands in it are code, and links if a page of the console does the same. */
export const Message = ({ text }) => parts(text).map(([part, isCode]) => {
  if (!isCode) return part;
  const page = pageOf(part);
  return page ? html`<a href=${page}><code>${part}</code></a>` : html`<code>${part}</code>`;
});

/** What went wrong, and what to do. `again`: tries it again. */
export const Problem = ({ text, again }) => html`
  <div class="problem" role="alert">
    <p><${Message} text=${text} /></p>
    ${again && html`<button type="button" onClick=${again}>Try again</button>`}
  </div>`;
