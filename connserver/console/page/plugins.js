/* Plugins: which versions run, what a reload would do, and the way back. */

import { Answer } from "./answer.js";
import { call, may } from "./api.js";
import { html, Message } from "./html.js";
import { Act } from "./question.js";
import { count, duration, listed } from "./words.js";

const MOST = 24;
/* So many workers are named. */

/** The rows of `plugin.list` by plugin: its versions, each with the workers that run it, the newest rows of all. */
export const grouped = (rows) => {
  const found = new Map();
  for (const row of rows.filter(({ name }) => name)) {
    const plugin = found.get(row.name) ?? { name: row.name, folder: row.folder, previous: row.previous, versions: new Map() };
    const key = `${row.version} ${row.digest} ${row.state ?? ""}`;
    const version = plugin.versions.get(key) ?? { version: row.version, digest: row.digest, state: row.state ?? "attached", workers: [] };
    version.workers.push(`group ${row.group} on ${row.node}`);
    plugin.versions.set(key, version);
    found.set(row.name, plugin);
  }
  return [...found.values()].map((plugin) => ({ ...plugin, versions: [...plugin.versions.values()] }))
    .sort((one, other) => one.name.localeCompare(other.name));
};

/** What `plugin.check`, `plugin.reload` and the like report, as a sentence. */
export const said = ({ plugin, was, now, groups, same, way_back: noWayBack, invisible, deletes = [] }) => [
  groups.length ? `${plugin}: ${listed(was) || "none"} → ${now || "none"} in ${count(groups.length, "group")}.` : "",
  same.length ? `${count(same.length, "group")} already ${same.length === 1 ? "runs" : "run"} this version.` : "",
  noWayBack ? `Rollback is impossible once this version has written objects: ${noWayBack}.` : "",
  invisible?.length ? `Stored data that the new version does not declare is kept but hidden: ${invisible.map(nameOf).join(", ")}.` : "",
  ...deletes,
].filter(Boolean).join(" ");

const nameOf = (one) => (typeof one === "string" ? one : Object.values(one).filter((part) => typeof part === "string").join(" "));

const done = (result) => `${said(result)} Took ${duration(result.took_ms)}.`;

const Buttons = ({ plugin: { name, previous }, again }) => {
  const reload = {
    title: `Reload ${name}?`, button: `Reload ${name}`,
    text: "Clients stay connected. If the new version cannot be loaded, the old one keeps running.",
    prepare: may("plugin.check") ? async () => said(await call("plugin.check", { name })) : undefined,
  };
  const rollback = {
    title: `Roll ${name} back to ${previous}?`, button: `Roll back to ${previous}`,
    text: "This restores the version from before the last reload. A second rollback switches forward again.",
  };
  const detach = {
    title: `Detach ${name}?`, button: `Detach ${name}`,
    text: "Its methods will be unavailable to all players until it is attached again. Its objects are kept.",
  };
  return html`
    <p class="buttons">
      <${Act} does="plugin.reload" label=${`Reload ${name}…`} with=${{ name }} ask=${reload} done=${done} then=${again}>Reload…<//>
      ${previous && html`<${Act} does="plugin.rollback" label=${`Roll ${name} back to ${previous}…`} with=${{ name }} ask=${rollback} done=${done} then=${again}>Roll back to ${previous}…<//>`}
      <${Act} does="plugin.detach" label=${`Detach ${name}…`} with=${{ name }} ask=${detach} done=${() => `Detached ${name}.`} then=${again}>Detach…<//>
    </p>`;
};

const Attach = ({ again }) => {
  const ask = {
    title: "Attach a plugin", button: "Attach",
    text: "Every node validates the plugin first. If any node rejects it, nothing changes.",
    fields: [{ name: "path", title: "Directory", hint: "A path on the machine that runs the console." }],
  };
  return html`<p class="buttons"><${Act} does="plugin.attach" ask=${ask} done=${done} then=${again}>Attach plugin…<//></p>`;
};

const Version = ({ one: { version, digest, state, workers }, isOnly }) => html`
  <li>
    <strong>${version}</strong> <code title="digest of the plugin's files">${digest.slice(0, 8)}</code>
    ${state === "attached" ? "" : html` <span class="off">${state}</span>`}
    <details><summary>${isOnly ? "on all its workers" : `on ${count(workers.length, "worker")}`}</summary>
      ${listed(workers.length > MOST ? [...workers.slice(0, MOST), `${workers.length - MOST} more`] : workers)}</details>
  </li>`;

const Plugin = ({ plugin, again }) => html`
  <article class="card">
    <h2>${plugin.name}</h2>
    ${plugin.versions.length > 1 && html`<p class="warn">Multiple versions are running.</p>`}
    <ul>${plugin.versions.map((one) => html`
      <${Version} key=${one.digest + one.state} one=${one} isOnly=${plugin.versions.length === 1} />`)}</ul>
    ${plugin.folder && html`<p class="hint">from <code>${plugin.folder}</code></p>`}
    <${Buttons} plugin=${plugin} again=${again} />
  </article>`;

export const Plugins = () => html`
  <h1 tabindex="-1">Plugins</h1>
  <${Answer} does="plugin.list">${({ plugins, notes = [] }, again) => html`
    ${notes.map((note) => html`<p class="warn" key=${note}><${Message} text=${note} /></p>`)}
    ${!plugins.length && html`<p class="empty">No plugins are attached. Attach one with <code>cs-cluster plugin attach PATH</code>.</p>`}
    <div class="cards">${grouped(plugins).map((plugin) => html`<${Plugin} key=${plugin.name} plugin=${plugin} again=${again} />`)}</div>
    <${Attach} again=${again} />`}<//>`;
