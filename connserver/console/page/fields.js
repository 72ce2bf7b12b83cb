/* The fields of an object, and questions that change them. */

import { stringify, parse } from "./exact.js";
import { html } from "./html.js";
import { Act } from "./question.js";
import { excerpt } from "./words.js";

const SHORT = 80;
const LONG = 200;

/** How people call an object: "player ann", or its kind and id if it has no name. */
export const titleOf = ({ kind, name, oid }) => `${kind} ${name || oid}`;

/** The value that was typed for a field: a text stays one, everything else is JSON. */
export const readValue = (typed, former) => {
  if (typeof former === "string") return typed;
  try {
    return parse(typed);
  } catch {
    throw new Error('Enter valid JSON, such as 5, true, "text", [1, 2] or {"x": 1}.');
  }
};

/** The JSON object that was typed. */
export const readFields = (typed) => {
  const found = readValue(typed || "{}", null);
  if (found === null || typeof found !== "object" || Array.isArray(found)) {
    throw new Error('Enter a JSON object, such as {"gold": 5}.');
  }
  return found;
};

/** A value as JSON: on one line if it is short. */
const written = (value) => {
  const line = stringify(value);
  return line.length > SHORT ? stringify(value, 2) : line;
};

const Value = ({ value }) => {
  const text = typeof value === "string" ? value : written(value);
  return text.length > LONG
    ? html`<details><summary><code>${excerpt(value)}</code></summary><pre>${text}</pre></details>`
    : html`<code>${text}</code>`;
};

const Change = ({ object, name, value, again }) => {
  const isText = typeof value === "string";
  const ask = {
    title: `Edit ${name} of ${titleOf(object)}`,
    text: "The new value takes effect immediately.",
    button: `Save ${name}`,
    fields: [{
      name: "value", title: name, kind: isText && value.length < LONG ? "text" : "long",
      value: isText ? value : written(value), hint: isText ? "" : "JSON, of the same type as the current value.",
    }],
    read: (typed) => ({ fields: { [name]: readValue(typed.value, value) } }),
  };
  return html`
    <${Act} does="object.put" with=${{ oid: object.oid, kind: object.kind }} look="quiet" label=${`Edit ${name}`} ask=${ask}
      done=${() => `Updated ${name} of ${titleOf(object)}.`} then=${again}>Edit<//>`;
};

/** The fields of an object. `again`: what loads it after a change; without it, nothing can be changed.
 *
 * Sensitive fields arrive masked, so there is no value to edit. */
export const Fields = ({ object, again }) => {
  const fields = Object.entries(object.fields ?? {});
  if (!fields.length) return html`<p class="empty">This object has no fields.</p>`;
  return html`
    <dl class="fields">
      ${fields.map(([name, value]) => html`
        <div key=${name}>
          <dt>${name}</dt>
          <dd><${Value} value=${value} /></dd>
          ${again && !object.sensitive?.includes(name) && html`<${Change} object=${object} name=${name} value=${value} again=${again} />`}
        </div>`)}
    </dl>`;
};
