/* Worlds: a live map with each zone's group, players and load, and a list of the busiest zones. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { html } from "./html.js";
import { Table } from "./table.js";
import { count, listed, number } from "./words.js";

const MAX_ROWS = 50;
const MAX_LABELLED_COLUMNS = 8;
/* A zone with this load has its group's full colour. */
const FULL_LOAD = 0.25;

const percent = (load) => `${number(100 * load)} %`;

/** The golden angle keeps the colours of any number of groups apart. */
const colourOf = (group) => `hsl(${(215 + 137.5 * group) % 360} 70% 50%)`;

const summary = (zone) => (zone.is_awake
  ? `${count(zone.players, "player")}, ${count(zone.entities, "entity", "entities")}, load ${percent(zone.load)}`
  : "asleep");

/** One SVG path with a rectangle for each run of samples that a pattern matches. */
const runsPath = (rows, pattern) => rows.flatMap((row, y) =>
  [...row.matchAll(pattern)].map(({ index, 0: { length } }) => `M${index} ${y}h${length}v1h-${length}z`)).join("");

const Walls = ({ rows }) => html`
  <svg class="walls" viewBox=${`0 0 ${rows[0].length} ${rows.length}`} preserveAspectRatio="none" aria-hidden="true">
    <pattern id="hatching" width="2" height="2" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">
      <path d="M0 0h0.3v2H0z" />
    </pattern>
    <path d=${runsPath(rows, /#+/g)} />
    <path d=${runsPath(rows, /\?+/g)} fill="url(#hatching)" />
  </svg>
  ${rows.some((row) => row.includes("?")) && html`<p class="unloaded">Hatched areas are not loaded.</p>`}`;

const Square = ({ zone, map, isLabelled }) => {
  const size = map.zone_size, x = zone.column * size, y = zone.row * size;
  const unit = Math.max(map.width, map.height) / 45;
  const opacity = zone.is_awake ? 0.25 + 0.5 * Math.min(1, zone.load / FULL_LOAD) : 0.1;
  const lines = [`group ${zone.group}`, count(zone.players, "player"), percent(zone.load)];
  return html`
    <g>
      <title>Zone ${zone.column},${zone.row} in group ${zone.group}: ${summary(zone)}</title>
      <rect x=${x} y=${y} width=${Math.min(size, map.width - x)} height=${Math.min(size, map.height - y)}
        fill=${colourOf(zone.group)} fill-opacity=${opacity} />
      ${isLabelled && zone.is_awake && lines.map((line, index) => html`
        <text x=${x + unit / 2} y=${y + unit * (1.3 + 1.2 * index)} font-size=${unit}>${line}</text>`)}
    </g>`;
};

const Zones = ({ map, zones }) => html`
  <svg viewBox=${`0 0 ${map.width} ${map.height}`} role="img" aria-label=${`The zones of ${map.map}`}>
    ${zones.map((zone) => html`
      <${Square} key=${`${zone.column},${zone.row}`} zone=${zone} map=${map}
        isLabelled=${Math.max(map.width, map.height) <= MAX_LABELLED_COLUMNS * map.zone_size} />`)}
    <path class="players" d=${zones.flatMap((zone) => zone.positions).map(([x, y]) => `M${x} ${y}h0`).join("")} />
  </svg>`;

const Legend = ({ zones }) => {
  const groups = [...new Set(zones.map((zone) => zone.group))].sort((one, other) => one - other);
  const total = (group, name) => zones.reduce((sum, zone) => sum + (zone.group === group ? zone[name] : 0), 0);
  return html`<ul class="world-legend">${groups.map((group) => html`
    <li key=${group}>
      <span style=${{ background: colourOf(group) }}></span>
      Group ${group}: ${count(total(group, "players"), "player")}, ${percent(total(group, "load"))} of a core
    </li>`)}</ul>`;
};

const WorldMap = ({ map }) => {
  const names = { world: map.world, map: map.map };
  return html`
    <${Answer} operation="zone.list" with=${names}>${({ zones }) => html`
      <div class="world-map" style=${{ aspectRatio: `${map.width} / ${map.height}`, maxWidth: `${70 * map.width / map.height}vh` }}>
        <${Answer} operation="map.outline" with=${names}>${({ rows }) => html`<${Walls} rows=${rows} />`}<//>
        <${Zones} map=${map} zones=${zones} />
      </div>
      <${Legend} zones=${zones} />`}<//>`;
};

const rowOf = (zone) => ({
  key: [zone.world, zone.map, zone.instance, zone.column, zone.row].join(" "),
  cells: [
    `${zone.map} ${zone.instance ? `instance ${zone.instance}` : `${zone.column},${zone.row}`}`,
    number(zone.group), number(zone.players), number(zone.entities), number(zone.ghosts),
    zone.is_awake ? percent(zone.load) : "asleep",
  ],
});

const HEAD = ["zone", ...["group", "players", "entities", "ghosts", "load"].map((title) => [title, "number"])];

const WorldsPage = ({ maps, zones, unavailable, query }) => {
  if (!maps.length) return html`<p>No attached plugin has a world.</p>`;
  const shown = maps.find(({ world, map }) => world === query.world && map === (query.map ?? map)) ?? maps[0];
  return html`
    <p class="facts">${maps.map((each) => (each === shown
      ? html`<strong>${each.world}: ${each.map}</strong>`
      : html`<a href=${to(["worlds"], { world: each.world, map: each.map })}>${each.world}: ${each.map}</a>`))}</p>
    ${unavailable.length > 0 && html`<p role="status">No answer from group ${listed(unavailable.map(String))}.</p>`}
    <${WorldMap} key=${`${shown.world} ${shown.map}`} map=${shown} />
    ${may("undo.run") && html`
      <p class="buttons"><a class="button" href=${to(["undo"], { world: shown.world, map: shown.map })}>Restore an area…</a></p>`}
    <section aria-labelledby="busiest">
      <h2 id="busiest">Busiest zones</h2>
      ${zones.length ? html`<${Table} caption="Zones" head=${HEAD} rows=${zones.slice(0, MAX_ROWS).map(rowOf)} />` : html`<p>No zone is in use.</p>`}
    </section>`;
};

export const Worlds = ({ query }) => html`
  <h1 tabindex="-1">Worlds</h1>
  <${Answer} operation="zone.list">${(listing) => html`<${WorldsPage} ...${listing} query=${query} />`}<//>`;
