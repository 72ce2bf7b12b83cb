/* The display names of players. They are fetched in batches as pages mention login names, and again if the game data has changed. */

import { to } from "./address.js";
import { call } from "./api.js";
import { live, names } from "./cells.js";
import { html } from "./html.js";

const BATCH_SIZE = 200;

/* By login name, the revision at which it was last asked for. */
const askedAt = new Map();
const wanted = [];

const fetchWanted = async () => {
  while (wanted.length) {
    const users = wanted.splice(0, BATCH_SIZE);
    const reply = await call("user.names", { users }).catch(() => null);  // the login names will do meanwhile
    if (!reply) continue;
    const fetched = new Map(Object.entries(reply.names));
    if (users.every((user) => fetched.get(user) === names.value.get(user))) continue;
    names.set(new Map([...names.value, ...users.map((user) => [user, fetched.get(user)])]));
  }
};

/** Returns a player's display name, or else the login name. */
export const nameOf = (user) => {
  const { revision = "" } = live.value;
  if (askedAt.get(user) !== revision) {
    askedAt.set(user, revision);
    if (wanted.push(user) === 1) setTimeout(fetchWanted);
  }
  return names.value.get(user) ?? user;
};

/** Returns both names. Questions use this, because several players can have one display name. */
export const fullNameOf = (user) => (nameOf(user) === user ? user : `${nameOf(user)} (${user})`);

/** A link to a player's page, or "server" without a `user`. */
export const PlayerLink = ({ user }) => (user ? html`<a href=${to(["players", user])} title=${user}>${nameOf(user)}</a>` : "server");
