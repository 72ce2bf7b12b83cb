// Runs before a page's own scripts. It records what the page draws, and lets a test cut the network.

window.device = {
  isOffline: false,
  warnings: [],
  /** The text on the canvases in the latest frame → its position in pixels. */
  labels: {},
  /** For each visible element that matches, the text of its children. */
  rows: selector => [...document.querySelectorAll(selector)]
    .filter(row => row.checkVisibility())
    .map(row => [...row.childNodes].map(part => part.textContent.trim())),
  /** Lets the connection fall silent, so that the server takes the player for online. */
  loseSignal() {
    device.isOffline = true;
    Object.assign(device.socket, { onmessage: null, send() {}, close() {} });
  },
  closeConnection() {
    device.isOffline = true;
    device.socket.close();
  },
  /** Ends the session without the page's knowledge, as the end of the resume window does. */
  endSession() {
    const { socket } = device;
    device.isOffline = true;
    if (socket?.readyState !== WebSocket.OPEN) return;
    socket.onmessage = null;
    socket.send('{"msg":"logout"}');
    return new Promise(done => socket.addEventListener("close", () => done()));
  },
};

console.warn = (...parts) => device.warnings.push(parts.join(" "));

window.WebSocket = class extends WebSocket {
  constructor(...parameters) {
    device.socket = super(...parameters);
    if (device.isOffline) this.close();
  }
};

{
  const FRAME_MS = 100;  // without a GPU, two pages at 60 frames a second would starve the cluster
  const pen = CanvasRenderingContext2D.prototype, { fillText } = pen, callbacks = [];
  pen.fillText = function (text, x, y, ...rest) {
    const point = this.getTransform().transformPoint({ x, y });
    device.labels[text] = [point.x, point.y];
    fillText.call(this, text, x, y, ...rest);
  };
  window.requestAnimationFrame = callback => callbacks.push(callback);
  setInterval(() => {
    device.labels = {};
    for (const callback of callbacks.splice(0)) callback(performance.now());
  }, FRAME_MS);
}
