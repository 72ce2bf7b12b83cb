/* Rooms: a list with a search, and a page for each with its members. */

import { to } from "./address.js";
import { Answer } from "./answer.js";
import { FastFields, Fields } from "./fields.js";
import { History } from "./history.js";
import { html } from "./html.js";
import { Listing } from "./listing.js";
import { PlayerLink } from "./names.js";
import { ActionButton } from "./question.js";
import { count, number } from "./words.js";

const rowOf = ({ room, members, spectators = 0, kept, object }) => ({
  key: room,
  cells: [
    html`<a href=${to(["rooms", room])}>${room}</a>`,
    number(members),
    number(spectators),
    number(kept),
    object && html`<a href=${to(["objects", object])}>${object}</a>`,
  ],
});

export const Rooms = ({ query }) => html`
  <h1 tabindex="-1">Rooms</h1>
  <${Listing} operation="room.list" part="rooms" what="room" search=${query.search ?? ""} row=${rowOf} empty="No open rooms."
    head=${["name", ["members", "number"], ["spectators", "number"], ["retained events", "number"], "object"]} />`;

const Close = ({ room, members }) => {
  const ask = {
    title: `Close room ${room}?`,
    text: `${count(members, "member")} will be removed, and the room's events and state will be deleted.`,
    button: `Close ${room}`,
  };
  const then = () => { location.hash = "#/rooms"; };
  return html`<${ActionButton} operation="room.close" with=${{ room, based_on: members }} ask=${ask} done=${() => `Closed ${room}.`} then=${then}>Close room…<//>`;
};

const memberOf = (name) => ({ key: name, cells: [html`<${PlayerLink} user=${name} />`] });

const Members = ({ room, title, spectators = false }) => html`
  <section aria-labelledby=${title}>
    <h2 id=${title}>${title}</h2>
    <${Listing} operation="room.who" with=${{ room, spectators }} part="members" what="member" head=${["name"]} row=${memberOf}
      empty="No members." />
  </section>`;

const RoomPage = ({ room: { room, members, spectators = 0, seq, object } }) => html`
  <p class="facts">
    <span>${count(members, "member")}</span>
    ${spectators > 0 && html`<span>${count(spectators, "spectator")}</span>`}
    <span>${count(seq, "event")} so far</span>
  </p>
  <p class="buttons"><${Close} room=${room} members=${members} /></p>
  ${object && html`
    <section aria-labelledby="fields">
      <h2 id="fields">Stored state</h2>
      <${Answer} operation="object.get" with=${{ oid: object }}>${(stored) => html`<${Fields} object=${stored} isEditable />`}<//>
    </section>`}
  ${object && html`<${FastFields} oid=${object} />`}
  <${Members} room=${room} title="Members" />
  ${spectators > 0 && html`<${Members} room=${room} title="Spectators" spectators=${true} />`}
  ${object && html`<${History} operation="object.history" with=${{ oid: object }} />`}`;

export const Room = ({ name }) => html`
  <p class="back"><a href="#/rooms">Rooms</a></p>
  <h1 tabindex="-1">${name}</h1>
  <${Answer} operation="room.get" with=${{ room: name }}>${(room) => html`<${RoomPage} room=${room} />`}<//>`;
