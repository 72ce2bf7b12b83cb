// The WebSockets of PageSocket.cs. Received frames wait here until the game reads them. A socket is forgotten when
// the game has closed it.
mergeInto(LibraryManager.library, {
  $connServer: {
    sockets: {},
    last: 0,
    refused: "",

    // Unity frees the memory after converting it to a string.
    text: function (value) {
      var size = lengthBytesUTF8(value) + 1;
      var memory = _malloc(size);
      stringToUTF8(value, memory, size);
      return memory;
    },

    // Browsers hide why a WebSocket failed to connect, so ask the gateway over HTTP.
    askWhy: function (url) {
      fetch(new URL("refusal", url.replace(/^ws/, "http")))
        .then(function (answer) { return answer.json(); })
        .then(function (told) {
          connServer.refused = told.refused;
          if (told.refused) console.error(told.refused);
        })
        .catch(function () {});  // the gateway is unreachable
    },
  },

  ConnServerOpen__deps: ["$connServer"],
  ConnServerOpen: function (address, protocol) {
    var url = UTF8ToString(address);
    if (url.indexOf("://") < 0) url = (location.protocol === "https:" ? "wss://" : "ws://") + url + "/";
    var one = { frames: [], arrived: 0, isOpen: false, hasEnded: false, code: 0, reason: "" };
    connServer.sockets[++connServer.last] = one;
    try {
      one.socket = new WebSocket(url, UTF8ToString(protocol));
    } catch (error) {  // not an address, or an insecure one in a secure page
      one.hasEnded = true;
      one.reason = String(error);
      return connServer.last;
    }
    var encoder = new TextEncoder();
    one.socket.binaryType = "arraybuffer";
    one.socket.onopen = function () { one.isOpen = true; };
    one.socket.onmessage = function (event) {
      one.arrived++;
      one.frames.push(typeof event.data === "string" ? encoder.encode(event.data) : new Uint8Array(event.data));
    };
    one.socket.onclose = function (event) {
      if (!one.isOpen) connServer.askWhy(url);
      one.hasEnded = true;
      one.code = event.code;
      one.reason = event.reason || (one.isOpen ? "" : connServer.refused || "no connection");
    };
    return connServer.last;
  },

  // 0: connecting, 1: open, 2: it has ended, and all frames were read.
  ConnServerState__deps: ["$connServer"],
  ConnServerState: function (socket) {
    var one = connServer.sockets[socket];
    if (one.hasEnded) return one.frames.length ? 0 : 2;
    return one.isOpen ? 1 : 0;
  },

  ConnServerCloseCode__deps: ["$connServer"],
  ConnServerCloseCode: function (socket) { return connServer.sockets[socket].code; },

  ConnServerCloseReason__deps: ["$connServer"],
  ConnServerCloseReason: function (socket) { return connServer.text(connServer.sockets[socket].reason); },

  ConnServerArrived__deps: ["$connServer"],
  ConnServerArrived: function (socket) { return connServer.sockets[socket].arrived; },

  // The size of the next frame in bytes; -1 if there is none.
  ConnServerNextSize__deps: ["$connServer"],
  ConnServerNextSize: function (socket) {
    var frames = connServer.sockets[socket].frames;
    return frames.length ? frames[0].length : -1;
  },

  // Moves the next frame into a C# array of that size.
  ConnServerReceive__deps: ["$connServer"],
  ConnServerReceive: function (socket, array) { HEAPU8.set(connServer.sockets[socket].frames.shift(), array); },

  ConnServerSend__deps: ["$connServer"],
  ConnServerSend: function (socket, frame) { connServer.sockets[socket].socket.send(UTF8ToString(frame)); },

  ConnServerClose__deps: ["$connServer"],
  ConnServerClose: function (socket) {
    var one = connServer.sockets[socket];
    delete connServer.sockets[socket];
    if (one.socket) one.socket.close();
  },
});
