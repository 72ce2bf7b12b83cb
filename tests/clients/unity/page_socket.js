// Uses ConnServer.jslib as PageSocket.cs does, with the memory of a WebGL build: an array of strings and buffers.
// It sends each frame back in hexadecimal, and prints why the connection has ended.
const fs = require("fs");
const vm = require("vm");

const [file, address] = process.argv.slice(2);

// Browsers also fire `close` for a socket that failed to connect. Node 20 does not.
class Socket extends WebSocket {
  constructor(...options) {
    super(...options);
    this.onerror = () => this.onclose({ code: 1006, reason: "" });
  }
}

const memory = [null];
const keep = text => memory.push(text) - 1;
const library = {};
const page = {
  LibraryManager: { library }, mergeInto: Object.assign, location: { protocol: "http:" }, console, fetch, URL,
  WebSocket: Socket, TextEncoder,
  HEAPU8: { set: (bytes, place) => memory[place].set(bytes) },
  UTF8ToString: place => memory[place],
  lengthBytesUTF8: text => Buffer.byteLength(text),
  _malloc: size => keep(Buffer.alloc(size)),
  stringToUTF8(text, place, size) {
    if (Buffer.byteLength(text) + 1 !== size || memory[place].length !== size) throw new Error("wrong size");
    memory[place] = text;
  },
};
vm.runInNewContext(fs.readFileSync(file, "utf8"), page);
page.connServer = library.$connServer;

const socket = library.ConnServerOpen(keep(address), keep("connserver.v1.json"));
let wasOpen = false;
const frames = setInterval(() => {
  const state = library.ConnServerState(socket);
  wasOpen ||= state === 1;
  for (let size; (size = library.ConnServerNextSize(socket)) >= 0;) {
    const frame = Buffer.alloc(size);
    library.ConnServerReceive(socket, keep(frame));
    library.ConnServerSend(socket, keep(frame.toString("hex")));
  }
  if (state !== 2) return;
  clearInterval(frames);
  const reason = memory[library.ConnServerCloseReason(socket)];
  const told = { wasOpen, arrived: library.ConnServerArrived(socket), code: library.ConnServerCloseCode(socket), reason };
  library.ConnServerClose(socket);
  console.log(JSON.stringify(told));
}, 5);
