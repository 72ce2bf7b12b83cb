// A client in one room, with a fake WebSocket and a fake clock. The library is the one that web pages load.
import { readFileSync } from "node:fs";

const source = readFileSync(new URL("../../../connserver/client/connserver.min.js", import.meta.url), "utf8");
export const { Client, CallError } = await import(`data:text/javascript,${encodeURIComponent(source)}`);

export const ROOM = "match:a";
export const time = { now: 0 };  // the local clock, in seconds
export const warnings = [];
performance.now = () => time.now * 1000;
console.warn = text => warnings.push(text);

/** A seeded generator of numbers from 0 to 1. */
export const random = seed => () => (seed = seed * 48271 % 2147483647) / 2147483647;

/** Logs in. `hello`: fields of the gateway's reply to hello. Call `close` at the end, to stop the client's timers. */
export async function connect(hello = {}, options = {}) {
  const sent = [];
  let socket, refusesResume;
  const receive = message => socket.onmessage({ data: message instanceof ArrayBuffer ? message : JSON.stringify(message) });
  class Socket {
    readyState = 1;
    constructor() { socket = this; queueMicrotask(() => this.onopen()); }
    close() { this.readyState = 3; }
    send(text) {
      const message = JSON.parse(text), reply = fields => queueMicrotask(() => receive({ msg: message.msg, status: 0, ...fields }));
      sent.push(message);
      if (message.protocol) reply({ limits: { message_bytes: 65536 }, ...hello });
      else if (refusesResume && message.resume) reply({ status: 1, error: "session_expired" });
      else if (/^(login|session\.resume|logout)$/.test(message.msg)) reply({ user: "ann", oid: "0a", resume: "token" });
    }
  }
  let onReady;
  const client = await Client.open("gateway:1", { WebSocket: Socket, onstate: state => state === "ready" && onReady?.(), ...options });
  warnings.length = 0;
  return {
    client, sent, receive,
    get room() { return client.rooms.get(ROOM); },
    shared: fields => receive({ msg: "room.shared", room: ROOM, ...fields.all && { key: "ann", seq: 0 }, ...fields }),
    inputs: () => sent.filter(message => message[0] === ROOM),
    /** Breaks the connection. Resolves when the session has been resumed, or a new one has begun. */
    cut({ isExpired } = {}) {
      refusesResume = isExpired;
      socket.onclose({ code: 1006, reason: "" });
      return new Promise(resolve => { onReady = resolve; });
    },
    close: () => client.close(),
  };
}
