// A client in a world, with a fake WebSocket, a fake clock and frames that the test makes up.
import { connect, time } from "./harness.mjs";

export const OFFSET = 1.8e9;  // the server's clock minus the local one
export const ZONE = "realm:land:0,0.1", OTHER_ZONE = "realm:land:1,0.2";
export const MAP = { name: "land", instance: "", width: 32, height: 32, tile_size: [16, 16], layers: ["ground"], tilesets: [], digest: "d1" };

const intervals = new Set();
globalThis.setInterval = callback => intervals.add(callback) && callback;
globalThis.clearInterval = callback => intervals.delete(callback);
export const upkeep = () => intervals.forEach(callback => callback());
export const settle = () => new Promise(setImmediate);

/** A route that starts at a local time. The other arguments are in tiles. */
export const route = (at, ...numbers) => [Math.round((at + OFFSET) * 1000), ...numbers.map(number => Math.round(number * 100))];
export const hero = (...numbers) => [0, route(...numbers), "Ann"];
export const orc = (...numbers) => [1, route(...numbers), 10];
export const frame = (set, more) => ({ msg: "room.shared", room: ZONE, set, ...more });
export const whole = (set, more, map) => frame({ own: [4, 100], ...set }, {
  all: true, epoch: 1, avatar: "me", ...more,
  world: {
    hz: 10, sight: 8, kinds: [{ name: "hero", fields: ["name"] }, { name: "orc", fields: ["hp"] }], own: ["speed", "gold"],
    map: { ...MAP, ...map },
  },
});
/** A chunk whose column `wall` is solid. */
export const chunk = (wall, digest = "d1") => ({ digest, solid: Array(32).fill(2 ** wall), layers: [[7, 33, 2 ** 31 + 9, 991]] });

/** Logs in before the local time 100, and joins the world with `first` as its first frame. */
export async function enter(first, { rtt = 0, options, clientOptions } = {}) {
  time.now = 90;
  const peer = await connect({ get time_ms() { return ((time.now += rtt) - rtt / 2 + OFFSET) * 1000; } }, clientOptions);
  const replyTo = (msg, fields) => peer.receive({ msg, id: peer.sent.findLast(message => message.msg === msg).id, status: 0, ...fields });
  time.now = 100;
  const joining = peer.client.world("realm", options);
  peer.receive(first);
  replyTo("room.join", { room: "realm", seq: 0, key: "me", claim: 7 });
  const world = await joining, told = [];
  for (const type of ["map", "enter", "change", "leave", "event", "left"])
    world.on(type, value => told.push([type, type === "map" || type === "event" ? value.name : value.id ?? value]));
  let taken = 0;
  return {
    ...peer, world, told, replyTo,
    /** The inputs since the previous call. */
    takeInputs: () => peer.sent.slice(taken, taken = peer.sent.length).filter(message => message.length > 1),
  };
}
