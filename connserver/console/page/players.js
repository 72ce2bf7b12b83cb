/* Players: a list with a search, and a page for each. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { may } from "./api.js";
import { live, setQuery } from "./cells.js";
import { Fields } from "./fields.js";
import { History } from "./history.js";
import { ErrorMessage, html, Subscribe } from "./html.js";
import { Listing } from "./listing.js";
import { describeOnline } from "./live.js";
import { Penalties } from "./moderation.js";
import { fullNameOf, nameOf } from "./names.js";
import { PlayerDetails } from "./player_details.js";
import { ActionButton } from "./question.js";
import { listed } from "./words.js";

const Presence = ({ connected }) => html`<span class=${connected ? "on" : "off"}>${connected ? "online" : "offline"}</span>`;

/** A player's rooms and worlds, without the server's own rooms, such as those of watched objects. */
const Rooms = ({ rooms, worlds = [] }) => rooms.filter((room) => !room.startsWith("cs.")).map((room, index) => html`
  ${index > 0 && ", "}<a href=${worlds.includes(room) ? to(["worlds"], { world: room }) : to(["rooms", room])}>${room}</a>`);

const rowOf = ({ user, account, display_name: displayName, oid, connected, rooms, worlds, roles }) => ({
  key: oid,
  cells: [
    html`<a href=${to(["players", user])}>${displayName ?? user}</a>${displayName && html`<br /><small>${user}</small>`}`,
    account,
    html`<${Presence} connected=${connected} />`,
    html`<${Rooms} rooms=${rooms} worlds=${worlds} />`,
    listed(roles),
  ],
});

const OnlineFilter = ({ isOn }) => html`
  <label class="check"><input type="checkbox" checked=${isOn} onChange=${() => setQuery({ online: isOn ? "" : "1" })} /> Online only</label>`;

export const Players = ({ query: { search = "", online } }) => html`
  <h1 tabindex="-1">Players</h1>
  <p><${Subscribe} cell=${live}>${({ status }) => status && describeOnline(status)}<//></p>
  <${Listing} operation="user.list" with=${online && { online: true }} part="users" what="player" search=${search}
    filters=${html`<${OnlineFilter} isOn=${Boolean(online)} />`} head=${["name", "account", "", "rooms", "roles"]} row=${rowOf}
    empty=${online ? "Nobody is online." : "No players yet."} />`;

const Kick = ({ user }) => {
  const ask = {
    title: `Kick ${fullNameOf(user)}?`,
    text: "This ends all of the player's sessions. They can log in again.",
    button: `Kick ${nameOf(user)}`,
  };
  const done = ({ sessions }) => (sessions ? `${nameOf(user)} was logged out.` : `${nameOf(user)} was not logged in.`);
  return html`<${ActionButton} operation="session.kick" with=${{ user }} ask=${ask} done=${done}>Kick…<//>`;
};

const Roles = ({ user, roles }) => {
  const ask = {
    title: `Grant ${fullNameOf(user)} a role`,
    text: "The role takes effect immediately and persists across logins.",
    button: "Grant",
    fields: [{ name: "role", title: "Role", hint: "A role name used by a plugin, such as builder." }],
    read: ({ role }) => ({ add: [role.trim()], remove: [] }),
  };
  return html`
    <section aria-labelledby="roles">
      <h2 id="roles">Roles</h2>
      <ul class="tags">
        ${roles.map((role) => html`
          <li key=${role}>${role}
            <${ActionButton} operation="user.role" with=${{ user, add: [], remove: [role] }} variant="quiet" label=${`Revoke the role ${role} from ${nameOf(user)}`}
              done=${() => `${nameOf(user)} no longer has the role ${role}.`}>×<//>
          </li>`)}
        ${!roles.length && html`<li class="empty">none besides those from the login</li>`}
      </ul>
      <${ActionButton} operation="user.role" with=${{ user }} ask=${ask} done=${() => `Role granted to ${nameOf(user)}.`}>Grant role…<//>
    </section>`;
};

const ResetPassword = ({ user, account }) => {
  const name = { name: "account_name", title: "Account name", isOptional: true, hint: "This player has none yet. Leave it empty for a random one." };
  const identities = {
    name: "identities",
    title: "Linked identities and e-mail address",
    kind: [["unlink", "Unlink them, because a thief may have added them"], ["keep", "Keep them"]],
    value: "unlink",
  };
  const ask = {
    title: `Give ${fullNameOf(user)} a new password?`,
    text: "This signs out all of the player's devices. Make sure that the recipient owns the account.",
    button: "Create password",
    fields: account ? [identities] : [name, identities],
    read: (typed) => ({ account_name: typed.account_name?.trim() ?? "", keep_identities: typed.identities === "keep" }),
  };
  // A notice with a link stays for as long as this page, which leaves time to copy the password.
  const done = (reset) => [
    `Account name \`${reset.account}\`, password \`${reset.password}\`. It is shown only once, and must be used within seven days.`,
    ["Show player", to(["players", user])],
  ];
  return html`<${ActionButton} operation="user.reset-password" with=${{ user }} ask=${ask} done=${done}>Reset password…<//>`;
};

const Export = ({ user }) => {
  const save = (data) => {
    const href = URL.createObjectURL(new Blob([JSON.stringify(data, null, 2)], { type: "application/json" }));
    Object.assign(document.createElement("a"), { href, download: `${user}.json` }).click();
    setTimeout(() => URL.revokeObjectURL(href));
  };
  return html`<${ActionButton} operation="user.export" with=${{ user }} done=${() => `The data of ${nameOf(user)} was exported.`} then=${save}>Export<//>`;
};

const Delete = ({ user }) => {
  const ask = {
    title: `Delete ${fullNameOf(user)} permanently?`,
    text: "This erases the player's account, progress, purchases, messages, scores and history. It cannot be undone.",
    button: `Delete ${nameOf(user)}`,
  };
  const done = ({ done }) => (done ? `${nameOf(user)} was erased.` : `The erasure of ${nameOf(user)} continues in the background.`);
  const leave = () => { location.hash = to(["players"]); };
  return html`<${ActionButton} operation="user.delete" with=${{ user }} ask=${ask} done=${done} then=${leave}>Delete…<//>`;
};

const NameConflicts = ({ user }) => html`
  <ul class="alerts"><li>
    Other players also go by the name ${user}. Before you act on a complaint, <a href=${to(["players"], { search: user })}>check whom it means</a>.
  </li></ul>`;

const Route = ({ partition, group, node, gateways }) => html`
  <p class="facts">
    <span>partition ${partition}</span>
    <span>group ${group}${node && ` on node ${node}`}</span>
    ${gateways?.map((gateway) => html`<span>gateway ${gateway.endpoint}${gateway.node && ` on node ${gateway.node}`}</span>`)}
  </p>`;

/** Every action names the player by login name, which nobody else can take. */
const PlayerPage = ({ details }) => {
  const { user, account, oid, connected, rooms, worlds, roles } = details.player;
  return html`
    ${details.name_conflicts.length > 0 && html`<${NameConflicts} user=${user} />`}
    <p class="facts">
      <span>login name <code>${user}</code></span>
      ${account && html`<span>account <code>${account}</code></span>`}
    </p>
    <p class="facts">
      <${Presence} connected=${connected} />
      ${rooms.length > 0 && html`<span>in <${Rooms} rooms=${rooms} worlds=${worlds} /></span>`}
      <a href=${to(["objects", oid])}>object ${oid}</a>
    </p>
    <${Route} ...${details.route} />
    <p class="buttons">
      <${Kick} user=${user} />
      <${Penalties} user=${user} penalties=${details.penalties} />
      ${may("undo.run") && html`<a class="button" href=${to(["undo"], { user })}>Undo…</a>`}
      <${ResetPassword} user=${user} account=${account} />
      ${may("ledger.list") && html`<a class="button" href=${to(["ledger"], { user })}>Ledger</a>`}
      <${Export} user=${user} />
      <${Delete} user=${user} />
    </p>
    ${details.problem
      ? html`<${ErrorMessage} text=${`Penalties, identities and payments cannot be read: ${details.problem}`} />`
      : html`<${PlayerDetails} details=${details} />`}
    <section aria-labelledby="fields">
      <h2 id="fields">Stored data</h2>
      <${Answer} operation="object.get" with=${{ oid }}>${(object) => html`<${Fields} object=${object} isEditable />`}<//>
    </section>
    <${Roles} user=${user} roles=${roles} />
    <${History} operation="user.history" with=${{ user }} />`;
};

export const Player = ({ name }) => html`
  <p class="back"><a href="#/players">Players</a></p>
  <h1 tabindex="-1">${nameOf(name)}</h1>
  <${Answer} key=${name} operation="user.show" with=${{ user: name }}>${(details) => html`<${PlayerPage} details=${details} />`}<//>`;
