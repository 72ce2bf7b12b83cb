/* Rendering helpers. Invariant: strings are inserted only as text, with control and bidirectional characters
 * escaped. */

import htm from "./libraries/htm.mjs";
import { Component, h, render } from "./libraries/preact.mjs";
import { pageForCommand } from "./address.js";
import { formatTime, parts, visible } from "./words.js";

export { Component, render };

const sanitize = (child) =>
  typeof child === "string" ? visible(child) : Array.isArray(child) ? child.map(sanitize) : child;

export const html = htm.bind((type, props, ...children) => h(type, props, ...children.map(sanitize)));

/** Renders `children(value)` for a cell, and re-renders whenever it changes. */
export class Subscribe extends Component {
  componentDidMount() { this.unsubscribe = this.props.cell.subscribe(() => this.setState({})); }
  componentWillUnmount() { this.unsubscribe(); }
  render({ cell, children }) { return children(cell.value); }
}

/** A message from the cluster. Commands in it are formatted as code, and link to an equivalent page if there is one. */
export const Message = ({ text }) => parts(text).map(([part, isCode]) => {
  if (!isCode) return part;
  const page = pageForCommand(part);
  return page ? html`<a href=${page}><code>${part}</code></a>` : html`<code>${part}</code>`;
});

export const Time = ({ at }) => html`<time datetime=${at} title=${at}>${formatTime(at)}</time>`;

/** An error message, with a retry button if `refresh` is given. */
export const ErrorMessage = ({ text, refresh }) => html`
  <div class="problem" role="alert">
    <p><${Message} text=${text} /></p>
    ${refresh && html`<button type="button" onClick=${refresh}>Try again</button>`}
  </div>`;
