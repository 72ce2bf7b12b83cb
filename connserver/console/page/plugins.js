/* The plugins page: running versions, reloads with a preview, and rollbacks. */

import { Answer } from "./answer.js";
import { call } from "./api.js";
import { html, Message } from "./html.js";
import { ActionButton } from "./question.js";
import { count, duration, listed } from "./words.js";

const MAX_NAMED_WORKERS = 24;
const MAX_NAMED_AFFECTED = 20;
const consents = [
  { title: "Delete this data", name: "yes" },
  { title: "Allow this harm", name: "allow_harm" },
];

/** Groups the rows of `plugin.list` by plugin, and then by version with the workers that run it. */
export const groupByPlugin = (rows) => {
  const plugins = new Map();
  for (const row of rows.filter(({ name }) => name)) {
    const plugin = plugins.get(row.name) ?? { name: row.name, folder: row.folder, previous: new Map(), versions: new Map() };
    plugin.previous.set(row.previous_digest ?? "", row.previous);
    const key = `${row.version} ${row.digest} ${row.state ?? ""}`;
    const version = plugin.versions.get(key) ?? { version: row.version, digest: row.digest, state: row.state ?? "attached", workers: [] };
    version.workers.push(`group ${row.group} on ${row.node}`);
    plugin.versions.set(key, version);
    plugins.set(row.name, plugin);
  }
  return [...plugins.values()].map((plugin) => ({ ...plugin, versions: [...plugin.versions.values()] }))
    .sort((item, other) => item.name.localeCompare(other.name));
};

/** What `plugin.check`, `plugin.reload` and the like report, as a sentence. */
export const describeChange = ({
  plugin, versions, groups, same, way_back: noWayBack, invisible, deletes = [], warnings = [], resets = [], harms = [], client_breaks: clientBreaks = [],
}) => [
  groups.length ? `${plugin}: ${versions} in ${count(groups.length, "group")}.` : "",
  same.length ? `${count(same.length, "group")} already ${same.length === 1 ? "runs" : "run"} this version.` : "",
  noWayBack ? `Rollback is impossible once this version has written objects: ${noWayBack}.` : "",
  ...warnings,
  describeAffected([...new Set(harms.flatMap(({ affected }) => affected))]),
  ...resets.map(({ text }) => `${text}.`),
  ...clientBreaks,
  invisible?.length ? `Stored data that the new version does not declare is kept but hidden: ${invisible.map(nameOf).join(", ")}.` : "",
  ...deletes,
].filter(Boolean).join(" ");

const abridged = (names, limit) => listed(names.length > limit ? [...names.slice(0, limit), `${names.length - limit} more`] : names);

const describeAffected = (names) => (names.length ? `Affected: ${abridged(names, MAX_NAMED_AFFECTED)}.` : "");

const nameOf = (item) => (typeof item === "string" ? item : Object.values(item).filter((part) => typeof part === "string").join(" "));

const done = (result) => `${describeChange(result)} Took ${duration(result.took_ms)}.`;

const Buttons = ({ plugin: { name, previous, versions } }) => {
  // During and after a canary, the cluster's record decides which version returns.
  const [digest, version] = previous.size === 1 ? [...previous][0] : ["", ""];
  const isAmbiguous = digest && versions.some((running) => running.version === version);
  const target = version && ` to ${version}${isAmbiguous ? ` (${digest.slice(0, 8)})` : ""}`;
  const args = (to) => ({ name, based_on: { running: [...new Set(versions.map((running) => running.digest))], target: to } });
  const check = async () => {
    const report = await call("plugin.check", { name, complete: false });
    return { preview: describeChange(report), args: args(report.digest) };
  };
  const reload = {
    title: `Reload ${name}?`, button: `Reload ${name}`, consents,
    text: "Clients stay connected. If the new version cannot be loaded, the old one keeps running.",
    prepare: check,
  };
  const rollback = {
    title: `Roll ${name} back${target}?`, button: `Roll back${target}`, consents,
    text: `This restores the version from before the last reload.${target ? " A second rollback switches forward again." : ""}`,
  };
  const detach = {
    title: `Detach ${name}?`, button: `Detach ${name}`,
    text: "Its methods will be unavailable to all players until it is attached again. Its objects are kept.",
  };
  return html`
    <p class="buttons">
      <${ActionButton} operation="plugin.reload" label=${`Reload ${name}…`} ask=${reload} done=${done}>Reload…<//>
      ${[...previous.values()].some(Boolean) && html`
        <${ActionButton} operation="plugin.rollback" label=${`Roll ${name} back${target}…`} with=${args(digest)} ask=${rollback} done=${done}>Roll back${target}…<//>`}
      <${ActionButton} operation="plugin.detach" label=${`Detach ${name}…`} with=${args("")} ask=${detach} done=${() => `Detached ${name}.`}>Detach…<//>
    </p>`;
};

const Attach = () => {
  const ask = {
    title: "Attach a plugin", button: "Attach", consents,
    text: "Every node validates the plugin first. If any node rejects it, nothing changes.",
    fields: [{ name: "path", title: "Directory", hint: "A path on the machine that runs the console." }],
  };
  return html`<p class="buttons"><${ActionButton} operation="plugin.attach" ask=${ask} done=${done}>Attach plugin…<//></p>`;
};

const Version = ({ entry: { version, digest, state, workers }, isOnly }) => html`
  <li>
    <strong>${version}</strong> <code title="digest of the plugin's files">${digest.slice(0, 8)}</code>
    ${state === "attached" ? "" : html` <span class="off">${state}</span>`}
    <details><summary>${isOnly ? "on all its workers" : `on ${count(workers.length, "worker")}`}</summary>
      ${abridged(workers, MAX_NAMED_WORKERS)}</details>
  </li>`;

const Plugin = ({ plugin }) => html`
  <article class="card">
    <h2>${plugin.name}</h2>
    ${plugin.versions.length > 1 && html`<p class="warn">Multiple versions are running.</p>`}
    <ul>${plugin.versions.map((item) => html`
      <${Version} key=${item.digest + item.state} entry=${item} isOnly=${plugin.versions.length === 1} />`)}</ul>
    ${plugin.folder && html`<p class="hint">from <code>${plugin.folder}</code></p>`}
    <${Buttons} plugin=${plugin} />
  </article>`;

export const Plugins = () => html`
  <h1 tabindex="-1">Plugins</h1>
  <${Answer} operation="plugin.list">${({ plugins, notes = [] }) => html`
    ${notes.map((note) => html`<p class="warn" key=${note}><${Message} text=${note} /></p>`)}
    ${!plugins.length && html`<p class="empty">No plugins are attached. Attach one with <code>cs-cluster plugin attach PATH</code>.</p>`}
    <div class="cards">${groupByPlugin(plugins).map((plugin) => html`<${Plugin} key=${plugin.name} plugin=${plugin} />`)}</div>
    <${Attach} />`}<//>`;
