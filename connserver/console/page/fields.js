/* Displays and edits the fields of an object. */

import { Answer } from "./answer.js";
import { stringify, parse } from "./exact.js";
import { html } from "./html.js";
import { nameOf } from "./names.js";
import { ActionButton } from "./question.js";
import { count, excerpt } from "./words.js";

const MAX_LINE_CHARS = 80;
const MAX_INLINE_CHARS = 200;
const PREVIEW_ENTRIES = 4;

/** Returns an object's title: "player ann", or its kind and id if it has no name. */
export const titleOf = ({ kind, name, oid }) => `${kind} ${name ? nameOf(name) : oid}`;

/** Parses the input for a field: verbatim if the current value is a string, otherwise as JSON. */
export const readValue = (typed, current) => {
  if (typeof current === "string") return typed;
  try {
    return parse(typed);
  } catch {
    throw new Error('Enter valid JSON, such as 5, true, "text", [1, 2] or {"x": 1}.');
  }
};

/** Parses input that must be a JSON object. */
export const readFields = (typed) => {
  const fields = readValue(typed || "{}", null);
  if (fields === null || typeof fields !== "object" || Array.isArray(fields)) {
    throw new Error('Enter a JSON object, such as {"gold": 5}.');
  }
  return fields;
};

/** A value as JSON: on one line if it is short. */
const formatJson = (value) => {
  const line = stringify(value);
  return line.length > MAX_LINE_CHARS ? stringify(value, 2) : line;
};

/** The first entries of a list or map, on one line each, so that values that change do not move the page. */
const Preview = ({ value }) => {
  if (typeof value === "string") return html`<code>${excerpt(value)}</code>`;
  const entries = Object.entries(value);
  return html`<small>${count(entries.length, "entry", "entries")}</small>${entries.slice(0, PREVIEW_ENTRIES).map(([key, item]) => html`
    <code class="preview">${key}: ${excerpt(item)}</code>`)}`;
};

/** A value, collapsed if it is long. */
export const Value = ({ value }) => {
  const text = typeof value === "string" ? value : formatJson(value);
  return text.length > MAX_INLINE_CHARS
    ? html`<details><summary><${Preview} value=${value} /></summary><pre>${text}</pre></details>`
    : html`<code>${text}</code>`;
};

const EditButton = ({ object, name, value }) => {
  const isText = typeof value === "string", text = isText ? value : formatJson(value);
  const ask = {
    title: `Edit ${name} of ${titleOf(object)}`,
    text: "The new value takes effect immediately.",
    button: `Save ${name}`,
    fields: [{
      name: "value", title: name, kind: text.length < MAX_INLINE_CHARS && !text.includes("\n") ? "text" : "long",
      value: text, isOptional: isText, autofocus: true, hint: isText ? "" : "JSON, of the same type as the current value.",
    }],
    read: (typed) => ({ fields: { [name]: readValue(typed.value, value) } }),
  };
  return html`
    <${ActionButton} operation="object.put" with=${{ oid: object.oid, kind: object.kind, based_on: { [name]: value } }}
      variant="quiet" label=${`Edit ${name}`} ask=${ask} done=${() => `Updated ${name} of ${titleOf(object)}.`}>Edit<//>`;
};

/** The fields of an object. Sensitive fields arrive masked, so they cannot be edited. */
export const Fields = ({ object, isEditable }) => {
  const fields = Object.entries(object.fields ?? {});
  if (!fields.length) return html`<p class="empty">This object has no fields.</p>`;
  return html`
    <dl class="fields">
      ${fields.map(([name, value]) => html`
        <div key=${name}>
          <dt>${name}</dt>
          <dd><${Value} value=${value} /></dd>
          ${isEditable && !object.sensitive?.includes(name) && html`<${EditButton} object=${object} name=${name} value=${value} />`}
        </div>`)}
    </dl>`;
};

export const FastFields = ({ oid }) => html`
  <${Answer} operation="object.transients" with=${{ oid }}>${(object) => Object.keys(object.fields).length > 0 && html`
    <section aria-labelledby="fast">
      <h2 id="fast">Fast and transient fields</h2>
      <${Fields} object=${object} />
    </section>`}<//>`;
