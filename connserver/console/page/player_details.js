/* The sections of a player's page that support staff ask about: penalties, identities, payments and avatars. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { Changes } from "./history.js";
import { html, Time } from "./html.js";
import { Table } from "./table.js";
import { excerpt } from "./words.js";

const MAX_PAYMENTS = 50;

const Section = ({ id, title, head, rows, empty, children }) => html`
  <section aria-labelledby=${id}>
    <h2 id=${id}>${title}</h2>
    ${rows.length > 0
      ? html`<${Table} caption=${title} head=${head} rows=${rows.map((cells, key) => ({ key, cells }))} />`
      : empty && html`<p class="empty">${empty}</p>`}
    ${children}
  </section>`;

const penaltyCells = ({ penalty, is_active: isActive, until, because, by }) => [
  isActive ? penalty : `${penalty} (ended)`, until ? html`<${Time} at=${until} />` : "permanent", because, by,
];

const identityCells = ({ provider, subject, linked_at: at }) => [provider, subject, at ? html`<${Time} at=${at} />` : "unknown"];

const purchaseCells = ({ at, purchase, state, remarks }) => [
  html`<${Time} at=${at} />`, html`<code>${excerpt(purchase, 400)}</code>`, remarks ? `${state} (${remarks})` : state,
];

const avatarCells = ({ world, oid, zone }) => [html`<a href=${to(["objects", oid])}>Avatar in ${world}</a>`, zone || "offline"];

/** Only the history has the effects of webhooks. It may be switched off, and a restore can empty it. */
const RecentPayments = ({ user, hasPaid }) => html`
  <${Answer} operation="user.payments" with=${{ user, limit: MAX_PAYMENTS }}>${({ changes, more, is_recorded: isRecorded, undone = [] }) => html`
    ${changes.length > 0
      ? html`<${Changes} caption="Payments, newest first" changes=${[...changes].reverse()}
        control=${undone.length > 0 && (({ action }) => undone.includes(action) && html`<strong class="bad">undone</strong>`)} />`
      : html`<p class="empty">${hasPaid && "This player has paid. "}${isRecorded
        ? "The history, which a restore can empty, has no payments."
        : html`For the effects of payments, set <code>history_days</code> under [storage].`}</p>`}
    ${more && html`<p class="hint">Showing the latest ${MAX_PAYMENTS} payments.</p>`}
    ${may("ledger.list") && html`<p><a href=${to(["ledger"], { user })}>All payments in the ledger</a></p>`}`}<//>`;

/** `details`: the result of `user.show`. */
export const PlayerDetails = ({
  details: { player, penalties, identities, purchases, refusals, avatars, has_paid: hasPaid },
}) => html`
  <${Section} id="penalties" title="Bans and mutes" head=${["penalty", "until", "reason", "by"]}
    rows=${penalties.map(penaltyCells)} empty="Not banned or muted." />
  <${Section} id="identities" title="Linked identities" head=${["provider", "subject", "linked"]}
    rows=${identities.map(identityCells)} empty="No linked identities." />
  <${Section} id="payments" title="Payments" head=${["time", "purchase", "state"]}
    rows=${[...purchases, ...refusals].map(purchaseCells)}>
    <${RecentPayments} user=${player.user} hasPaid=${hasPaid} />
  <//>
  ${avatars.length > 0 && html`<${Section} id="avatars" title="Avatars" head=${["world", "zone"]} rows=${avatars.map(avatarCells)} />`}`;
