/* The ledger: finds a player by an order number, and gives a failed payment to a player. */

import { to } from "./address.js";
import { html } from "./html.js";
import { Listing } from "./listing.js";
import { ActionButton } from "./question.js";
import { formatTime } from "./words.js";

const Assign = ({ entry, refresh }) => {
  const ask = {
    title: `Give ${entry.reference} to a player`,
    text: "The player gets it once, even if its provider sends it again. This cannot be undone.",
    button: "Give",
    fields: [{ name: "user", title: "Login name", hint: "The first column of the list of players." }],
    read: ({ user }) => ({ user: user.trim() }),
  };
  const done = ({ user, state }) => (state === "applied" ? `${user} has received it.` : `It is on its way to ${user}.`);
  return html`<${ActionButton} operation="ledger.assign" with=${{ entry: entry.id }} ask=${ask} done=${done} then=${refresh}>Give to…<//>`;
};

const isOwed = ({ type, state }) => ["payment", "refund"].includes(type) && ["failed", "dismissed"].includes(state);

const rowOf = (entry, refresh) => ({
  key: entry.id,
  cells: [
    formatTime(1000 * entry.at),
    `${entry.type}:${entry.source}`,
    entry.user ? html`<a href=${to(["players", entry.user])}>${entry.user}</a>` : entry.object_name || entry.object,
    entry.reference,
    entry.delivered,
    entry.problem ? `${entry.state}: ${entry.problem}` : entry.state,
    isOwed(entry) && entry.object && html`<${Assign} entry=${entry} refresh=${refresh} />`,
  ],
});

export const Ledger = ({ query: { search = "", user = "" } }) => html`
  <h1 tabindex="-1">${user ? `Ledger of ${user}` : "Ledger"}</h1>
  <p>Payments, erasures and decisions about access, which outlast a restore. Search for an order number to find its buyer.</p>
  <${Listing} operation="ledger.list" with=${{ user }} part="entries" what="entry" many="entries" search=${search}
    head=${["time", "type", "for", "reference", "delivered", "state", ""]} row=${rowOf} empty="No entries yet." />`;
