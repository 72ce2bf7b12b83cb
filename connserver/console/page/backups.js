/* The backups page: how recent the backups are, their files, and the moments to which the game can return. */

import { Answer } from "./answer.js";
import { live, notify } from "./cells.js";
import { Job } from "./changes.js";
import { Subscribe, html, Message } from "./html.js";
import { ActionButton } from "./question.js";
import { Table } from "./table.js";
import { age, count, formatTime, size } from "./words.js";

const SHOWN_ROWS = 10;
const NOTABLE_GAP_S = 60;
const MOMENT_NOUNS = { step: "step", hour: "hourly moment", full: "full backup" };

/** Rounds up, because `--at` with an earlier time would select the moment before this one. */
const isoTime = (seconds) => new Date(Math.ceil(seconds) * 1000).toISOString().replace(".000", "");
const localTime = (seconds) => formatTime(isoTime(seconds));
const dataAge = (seconds) => (seconds === null ? "unknown" : `${age(seconds)} old`);

const Ages = ({ ages }) => html`
  <section aria-labelledby="ages">
    <h2 id="ages">Newest saved data</h2>
    <p>Local: <strong>${dataAge(ages.local_age_s)}</strong></p>
    ${ages.has_remote
      ? html`<p>Off-site: <strong>${dataAge(ages.offsite_age_s)}</strong></p>`
      : html`<p>Off-site: <strong>none</strong>, because <code>copy_to</code> is not set</p>`}
    ${ages.offsite_age_s !== null && !ages.is_offsite_continuous && html`
      <p class="hint">Only full backups go off-site. For every change, set <code>copy_mode = "continuous"</code>.</p>`}
    ${ages.expiry_problem && html`<p class="hint">${ages.expiry_problem}</p>`}
  </section>`;

const Command = ({ text }) => {
  const copy = async ({ currentTarget }) => {
    try {
      await navigator.clipboard.writeText(text);
      notify("The command was copied.");
    } catch {  // a page without HTTPS has no clipboard
      getSelection().selectAllChildren(currentTarget.previousElementSibling);
      notify("The command is selected, so that you can copy it.");
    }
  };
  return html`<span><code>${text}</code> <button type="button" aria-label=${`Copy ${text}`} onClick=${copy}>Copy</button></span>`;
};

const NewestFirst = ({ title, head, rows }) => {
  const sorted = [...rows].reverse();
  const earlier = sorted.slice(SHOWN_ROWS);
  return rows.length > 0 && html`
    <section aria-label=${title}>
      <h2>${title}</h2>
      <${Table} caption=${`${title}, newest first`} head=${head} rows=${sorted.slice(0, SHOWN_ROWS)} />
      ${earlier.length > 0 && html`
        <details>
          <summary>${count(earlier.length, "earlier one")}</summary>
          <${Table} caption=${`${title}, continued`} head=${head} rows=${earlier} />
        </details>`}
    </section>`;
};

const quoted = (path) => (/^[\w/.:@+-]+$/.test(path) ? path : `'${path.replaceAll("'", "'\\''")}'`);

const fileRow = ({ file, time, bytes, operator }) => ({
  key: file,
  cells: [localTime(time), operator, bytes !== null && size(bytes), html`<${Command} text=${`cs-cluster restore --from ${quoted(file)}`} />`],
});

const RestorePoints = ({ points: { files, periods, marks, needs_cluster_id: needsId } }) => {
  if (!periods.length && !files.length) {
    return html`<p class="empty"><${Message} text=${"No backups yet. A running game writes them, except under `dev`."} /></p>`;
  }
  const command = (row, option) => {
    const game = needsId ? ` --cluster-id ${row.cluster_id}` : "";
    return html`<${Command} text=${`cs-cluster restore ${option}${game}`} />`;
  };
  const markRow = (mark) => {
    const gap = mark.time - mark.moment > NOTABLE_GAP_S ? ` (restores ${localTime(mark.moment)})` : "";
    const change = mark.code ? `${mark.label}: ${mark.code}` : mark.label;
    return { key: mark.name, cells: [change, localTime(mark.time) + gap, command(mark, `--before ${mark.name}`)] };
  };
  const periodRow = (period) => ({
    key: `${period.cluster_id} ${period.start}`,
    cells: [
      count(period.moments, MOMENT_NOUNS[period.resolution]), localTime(period.start), localTime(period.end),
      command(period, `--at ${isoTime(period.end)}`),
    ],
  });
  return html`
    <${NewestFirst} title="Files" head=${["time", "by", ["size", "number"], "to return to it"]} rows=${files.map(fileRow).reverse()} />
    <${NewestFirst} title="Marks" head=${["change", "time", "to return to just before it"]} rows=${marks.map(markRow)} />
    <${NewestFirst} title="Moments" head=${["kept", "from", "to", "to return to the last one"]} rows=${periods.map(periodRow)} />
    <p class="hint">Times are in ${Intl.DateTimeFormat().resolvedOptions().timeZone}.</p>
    <p class="hint">Run a command on the server, or add <code>USER@HOST</code> after <code>restore</code>. It asks first.</p>`;
};

const BACK_UP = {
  title: "Back up the game data?", button: "Start backup", text: "The cluster stays online during the backup.",
  fields: [{ name: "file", title: "File", hint: "An absolute path on the machine that runs the console. "
    + "An earlier backup in that file is replaced; a directory gets a new file." }],
};

export const Backups = () => html`
  <h1 tabindex="-1">Backups</h1>
  <p class="buttons"><${ActionButton} operation="backup" ask=${BACK_UP} done=${() => "Backup started."}>Back up…<//></p>
  <${Subscribe} cell=${live}>${({ status, jobs }) => html`
    ${jobs.filter(({ operation }) => operation === "backup").slice(-1).map((job) => html`<${Job} job=${job} />`)}
    ${status?.backups && html`<${Ages} ages=${status.backups} />`}`}<//>
  <${Answer} operation="backup.list" isPolled>${(points) => html`<${RestorePoints} points=${points} />`}<//>`;
