/* Game objects: a list with a search, and a page for each. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { setQuery } from "./cells.js";
import { FastFields, Fields, readFields, titleOf } from "./fields.js";
import { History } from "./history.js";
import { html } from "./html.js";
import { Listing } from "./listing.js";
import { nameOf } from "./names.js";
import { ActionButton } from "./question.js";
import { count, excerpt } from "./words.js";

const ID = /^(?:[0-9a-f]{16}|[\w-]+:.+)$/i;

const rowOf = ({ oid, kind, name, fields }) => ({
  key: oid,
  cells: [html`<a href=${to(["objects", oid])}>${name ? nameOf(name) : oid}</a>`, kind, html`<code>${excerpt(fields)}</code>`],
});

const Kinds = ({ kind }) => html`
  <${Answer} operation="kind.list">${({ kinds, states }) => html`
    <label>Kind
      <select value=${kind} onChange=${({ target }) => setQuery({ kind: target.value })}>
        <option value="">all kinds</option>
        ${kinds.map((row) => html`<option key=${row.kind} value=${row.kind}>${row.kind} (${count(row.objects, "object")})</option>`)}
      </select>
    </label>
    ${states.length > 0 && html`<p class="facts"><span>Game state</span>
      ${states.map((name) => html`<a key=${name} href=${to(["objects", name])}>${name}</a>`)}</p>`}`}<//>`;

const Create = () => {
  const ask = {
    title: "Create an object",
    button: "Create",
    fields: [
      { name: "kind", title: "Kind", hint: "A kind declared by a plugin, such as thing." },
      { name: "fields", title: "Fields", kind: "long", value: "{}", isOptional: true, hint: "A JSON object." },
    ],
    read: ({ kind, fields }) => ({ kind: kind.trim(), fields: readFields(fields) }),
  };
  const then = ({ oid }) => { location.hash = to(["objects", oid]); };
  return html`<${ActionButton} operation="object.put" with=${{ oid: "new" }} ask=${ask} done=${() => "Object created."} then=${then}>Create object…<//>`;
};

export const Objects = ({ query: { search = "", kind = "" } }) => html`
  <h1 tabindex="-1">Objects</h1>
  <${Listing} operation="object.list" part="objects" what="object" search=${search} with=${kind ? { kind } : {}}
    filters=${html`<${Kinds} kind=${kind} />`} head=${["name or id", "kind", ["fields", "prose"]]} row=${rowOf}
    empty="No objects yet." />
  ${ID.test(search) && html`<p><a href=${to(["objects", search])}>Open object ${search}</a></p>`}
  <p class="buttons"><${Create} /></p>`;

const Delete = ({ object }) => {
  const title = titleOf(object);
  const ask = {
    title: `Delete ${title}?`,
    text: "This deletes the object for all players. You can undo it only if history is enabled.",
    button: `Delete ${title}`,
  };
  const then = () => { location.hash = to(["objects"], { kind: object.kind }); };
  return html`<${ActionButton} operation="object.delete" with=${{ oid: object.oid }} ask=${ask} done=${() => `Deleted ${title}.`} then=${then}>Delete…<//>`;
};

const Call = ({ object }) => {
  const ask = {
    title: `Call a method on ${titleOf(object)}`,
    text: "Only internal methods can be called. The method may modify this object and others.",
    button: "Call",
    fields: [
      { name: "method", title: "Method", hint: "The full name, such as gems.reward." },
      { name: "fields", title: "Arguments", kind: "long", value: "{}", isOptional: true, hint: "A JSON object." },
    ],
    read: ({ method, fields }) => ({ method: method.trim(), fields: readFields(fields) }),
  };
  const done = (result) => `The method returned ${excerpt(result)}`;
  return html`<${ActionButton} operation="object.call" with=${{ object: object.oid }} ask=${ask} done=${done}>Call method…<//>`;
};

const ObjectPage = ({ object }) => html`
  <h1 tabindex="-1">${object.name || object.oid}</h1>
  <p class="facts"><span>${object.kind}</span><code>${object.oid}</code>
    ${object.body && html`<span>stored in its zone's partition as <code>${object.body}</code></span>`}</p>
  <p class="buttons"><${Call} object=${object} /><${Delete} object=${object} /></p>
  ${object.damaged
    ? html`<p class="problem">This object is damaged and cannot be read. Delete it, or restore a backup that contains it.</p>`
    : html`<section aria-labelledby="fields"><h2 id="fields">Fields</h2><${Fields} object=${object} isEditable /></section>`}
  <${FastFields} oid=${object.body ?? object.oid} />
  <${History} operation="object.history" with=${{ oid: object.oid }} />`;

export const ObjectView = ({ name }) => html`
  <p class="back"><a href="#/objects">Objects</a></p>
  <${Answer} operation="object.get" with=${{ oid: name }}>${(object) => html`<${ObjectPage} object=${object} />`}<//>`;
