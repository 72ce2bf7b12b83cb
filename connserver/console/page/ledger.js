/* The ledger: finds a player by an order number, and gives a failed payment to a player. */

import { html, Time } from "./html.js";
import { Listing } from "./listing.js";
import { nameOf, PlayerLink } from "./names.js";
import { ActionButton } from "./question.js";

const Assign = ({ entry }) => {
  const ask = {
    title: `Give ${entry.reference} to a player`,
    text: "The player gets it once, even if its provider sends it again. This cannot be undone.",
    button: "Give",
    fields: [{ name: "user", title: "Login name", hint: "It is on the player's page." }],
    read: ({ user }) => ({ user: user.trim() }),
  };
  const done = ({ user, state }) => (state === "applied" ? `${user} has received it.` : `It is on its way to ${user}.`);
  return html`<${ActionButton} operation="ledger.assign" with=${{ entry: entry.id }} ask=${ask} done=${done}>Give to…<//>`;
};

const isOwed = ({ type, state }) => ["payment", "refund"].includes(type) && ["failed", "dismissed"].includes(state);

const rowOf = (entry) => ({
  key: entry.id,
  cells: [
    html`<${Time} at=${new Date(1000 * entry.at).toISOString()} />`,
    html`${entry.summary}${entry.delivered && html`<br /><small>delivered: ${entry.delivered}</small>`}
      ${entry.problem && html`<br /><small class="bad">${entry.problem}</small>`}`,
    entry.user ? html`<${PlayerLink} user=${entry.user} />` : entry.object_name || entry.object,
    entry.state,
    isOwed(entry) && entry.object && html`<${Assign} entry=${entry} />`,
  ],
});

export const Ledger = ({ query: { search = "", user = "" } }) => html`
  <h1 tabindex="-1">${user ? `Ledger of ${nameOf(user)}` : "Ledger"}</h1>
  <p>Payments, erasures and decisions about access, which outlast a restore. Search for an order number to find its buyer.</p>
  <${Listing} operation="ledger.list" with=${{ user }} part="entries" what="entry" many="entries" search=${search}
    head=${["time", ["what", "prose"], "for", "state", ""]} row=${rowOf} empty="No entries yet." />`;
