// Players of a match who steer 20 times a second. Usage: node players.js CLIENT FIELD COUNT LIBRARY PORT...
// CLIENT is one of the keys of CLIENTS, FIELD the name of the game's fast field, and LIBRARY the path of
// connserver.js as an .mjs file.
// Prints a line when all are playing. For each line of input it prints the counts since the previous one, as JSON.
const WebSocket = require("ws");
const [client, field, count, library, ...ports] = process.argv.slice(2);
const STEER_MS = 50, SEATS = 4, JOINING = 5 * SEATS;
const updates = new Array(+count).fill(0);
let inputs = 0, bytes = 0, errors = 0;

const address = (number) => `127.0.0.1:${ports[number % ports.length]}`;

class MeteredSocket extends WebSocket {
  constructor(...options) {
    super(...options);
    this.on("message", (data) => { bytes += data.byteLength; });
  }
}

async function joinWithLibrary(number) {
  const { Client } = await import(library);
  const session = await Client.open([address(number)], { user: `player${number}`, WebSocket: MeteredSocket });
  const room = await session.join("match");
  // One entry that moves in every update stands for it: the player's own pawn, or the first unit.
  room.on(field, ({ key }) => { if (key === room.key || key === "0") updates[number]++; });
  return room;
}

/** Each joins a match, and returns a function that sends a goal. */
const CLIENTS = {
  async colyseus(number) {
    const { Client } = require("@colyseus/sdk");
    const room = await new Client(`http://${address(number)}`).joinOrCreate("match");
    await new Promise((resolve) => room.onStateChange.once(resolve));
    room.connection.transport.ws.onmessage = ({ data }) => { updates[number]++; bytes += data.byteLength; };
    return (goal) => room.send("go", goal);
  },
  async inputs(number) {
    const room = await joinWithLibrary(number);
    return (goal) => room.input("match.go", goal);
  },
  async calls(number) {
    const room = await joinWithLibrary(number);
    return (goal) => room.call("match.go", goal).catch(() => errors++);
  },
  async plain(number) {
    const socket = new MeteredSocket(`ws://${address(number)}`), send = (message) => socket.send(JSON.stringify(message));
    const room = await new Promise((resolve, reject) => {
      socket.on("error", reject).on("open", () => {
        send({ msg: "login", user: `player${number}`, id: 1 });
        send({ msg: "room.join", room: "match", id: 2 });
      });
      socket.on("message", (data) => {
        if (data.includes(`"${field}"`)) updates[number]++;
        else if (data.includes('"error"')) errors++;
        else if (data.includes('"room.join"')) resolve(JSON.parse(data).room);
      });
    });
    return (goal) => send({ msg: "match.go", room, ...goal });
  },
};

/** Steers every STEER_MS from `due` on. setInterval would add each delay to the period, and fall short of the rate. */
function play(steer, number, due) {
  const angle = Date.now() / 1000 + number;
  steer({ x: 50 + 40 * Math.sin(angle), y: 50 + 40 * Math.cos(angle * 0.8) });
  inputs++;
  const now = performance.now(), next = Math.max(due + STEER_MS, now); // what a stall has missed is not made up for
  setTimeout(play, next - now, steer, number, next);
}

function report() {
  console.log(JSON.stringify({ inputs, bytes, errors, updates }));
  inputs = bytes = errors = 0;
  updates.fill(0);
}

(async () => {
  const players = [];
  while (players.length < count) {
    // Colyseus creates a room for each of several joins that arrive together.
    const length = Math.min(client === "colyseus" ? 1 : JOINING, count - players.length);
    players.push(...await Promise.all(Array.from({ length }, (_, at) => CLIENTS[client](players.length + at))));
  }
  players.forEach((steer, number) => {
    const wait = Math.random() * STEER_MS;
    setTimeout(play, wait, steer, number, performance.now() + wait);
  });
  console.log("playing");
  process.stdin.on("data", report).on("end", () => process.exit());
})();
