/* HTML for all views. Invariant: texts reach the page only as text, and without characters that reverse or hide others. */

import htm from "./libraries/htm.mjs";
import { Component, h, render } from "./libraries/preact.mjs";
import { pageForCommand } from "./address.js";
import { parts, visible } from "./words.js";

export { Component, render };

const sanitize = (child) =>
  typeof child === "string" ? visible(child) : Array.isArray(child) ? child.map(sanitize) : child;

export const html = htm.bind((type, props, ...children) => h(type, props, ...children.map(sanitize)));

/** Shows `children(value)` of a cell, and again after each change. */
export class Subscribe extends Component {
  componentDidMount() { this.unsubscribe = this.props.cell.subscribe(() => this.setState({})); }
  componentWillUnmount() { this.unsubscribe(); }
  render({ cell, children }) { return children(cell.value); }
}

/** A message of the cluster. Commands in it are code, and links if a page of the console does the same. */
export const Message = ({ text }) => parts(text).map(([part, isCode]) => {
  if (!isCode) return part;
  const page = pageForCommand(part);
  return page ? html`<a href=${page}><code>${part}</code></a>` : html`<code>${part}</code>`;
});

/** What went wrong, and what to do. `again`: tries it again. */
export const ErrorMessage = ({ text, refresh }) => html`
  <div class="problem" role="alert">
    <p><${Message} text=${text} /></p>
    ${refresh && html`<button type="button" onClick=${refresh}>Try again</button>`}
  </div>`;
