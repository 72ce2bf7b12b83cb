/* What a test player has received: state, replies and events. */

import { to } from "../address.js";
import { Value } from "../fields.js";
import { html } from "../html.js";
import { count, duration, formatTime } from "../words.js";
import { Tree } from "./tree.js";

const MAX_ENTITIES = 100;

const fieldsOf = ({ x, y, fields }) => ({ x, y, ...fields });
const hasFields = (fields) => Object.keys(fields ?? {}).length > 0;

const nearest = ({ entities, me }) => [...entities.values()].filter((entity) => entity !== me)
  .map((entity) => [Math.hypot(entity.x - me.x, entity.y - me.y), entity])
  .sort(([distance], [other]) => distance - other).slice(0, MAX_ENTITIES).map(([, entity]) => entity);

const Shared = ({ title, path, fields }) => html`
  <h3>${path ? html`<a href=${to(path)}>${title}</a>` : title}</h3>
  ${hasFields(fields) ? html`<${Tree} value=${fields} />` : html`<p class="empty">No shared fields.</p>`}`;

const World = ({ world }) => {
  const rows = nearest(world).map((entity) => [`${entity.kind} ${entity.id}`, fieldsOf(entity)]);
  rows.sort(([title], [other]) => title.localeCompare(other));  // so that rows stay in place while entities move
  return html`
    <${Shared} title=${`Avatar in ${world.name}`} path=${["objects", world.me.id]} fields=${fieldsOf(world.me)} />
    ${rows.length > 0 && html`
      <details>
        <summary class="hint">${count(rows.length, "entity", "entities")} nearby</summary>
        <${Tree} value=${Object.fromEntries(rows)} />
      </details>`}
    ${hasFields(world.state) && html`<${Shared} title=${`World ${world.name}`} fields=${world.state} />`}`;
};

export const State = ({ player: { client, rooms, worlds }, states }) => html`
  <section id="state">
    <h2>State</h2>
    ${[...worlds.values()].map((world) => html`<${World} key=${world.name} world=${world} />`)}
    ${rooms.map(({ name, shared }) => html`<${Shared} key=${name} title=${`Room ${name}`} path=${["rooms", name]} fields=${shared} />`)}
    <${Shared} title=${`Player ${client.user}`} path=${["players", client.user]} fields=${client.shared} />
    ${states.map((name) => html`<${Shared} key=${name} title=${`Game state ${name}`} fields=${client.gameState(name).shared} />`)}
  </section>`;

/** Returns [id, description] of the objects that the form suggests for a reference. */
export const knownObjects = (player, players) => [
  ...[...player.worlds.values()].flatMap(nearest).map(({ id, kind }) => [id, kind]),
  ...players.map(({ client }) => [client.oid, `player ${client.user}`]),
];

const Outcome = ({ result = {}, error, ms }) => {
  if (ms === undefined) return html`<div class="off">Waiting for the reply…</div>`;
  if (!error) return html`<div><span class="on">OK</span> <small>${duration(ms)}</small> ${hasFields(result) && html`<${Value} value=${result} />`}</div>`;
  return html`
    <div class="bad">${error.message}${error.code && ` (${error.code})`}
      ${error.incident && html` <a href=${to(["failures", error.incident])}>Traceback</a>`}</div>`;
};

const Entries = ({ title, entries, hasOutcomes }) => html`
  <ol class="entries" tabindex="0" aria-label=${`${title}, newest first`}>${entries.map((entry) => html`
    <li key=${entry.key}>
      <small><time datetime=${entry.at}>${formatTime(entry.at)}</time></small> <strong>${entry.title}</strong>
      ${hasFields(entry.fields) && html` <${Value} value=${entry.fields} />`}
      ${hasOutcomes && html`<${Outcome} ...${entry} />`}
    </li>`)}
  </ol>`;

/** The entries beyond `limit` are collapsed. */
export const Log = ({ entries, limit = Infinity, ...list }) => html`
  <section id=${list.title.toLowerCase()}>
    <h2>${list.title}</h2>
    ${entries.length ? html`<${Entries} ...${list} entries=${entries.slice(0, limit)} />` : html`<p class="empty">None yet.</p>`}
    ${entries.length > limit && html`
      <details>
        <summary class="hint">${entries.length - limit} earlier</summary>
        <${Entries} ...${list} entries=${entries.slice(limit)} />
      </details>`}
  </section>`;
