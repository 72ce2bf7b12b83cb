// Watches a gateway through an idle connection, which breaks at the moment when the gateway dies.

const RENEW_MS = 2000;  // a gateway closes a connection that does not log in
const TIMEOUT_MS = 4000, RETRY_MS = 200;
const sleep = ms => new Promise(done => setTimeout(done, ms));

export class Probe {
  #socket;

  /** Calls `setDown(isDown)` after each observation. */
  constructor(url, setDown) { this.#run(url, setDown); }

  /** Whether a crash would be noticed now. */
  get isWatching() { return this.#socket?.readyState === WebSocket.OPEN; }

  async #run(url, setDown) {
    for (;;) {
      const socket = await connect(url);
      setDown(!socket);
      if (!socket) {
        await sleep(RETRY_MS);
        continue;
      }
      // Only now may the last connection end: a node can restart while a busy or hidden page is between two.
      this.#socket?.close();
      this.#socket = socket;
      await new Promise(renew => {
        setTimeout(renew, RENEW_MS);
        socket.onclose = ({ wasClean }) => {
          if (!wasClean) setDown(true);
          setTimeout(renew, RETRY_MS);
        };
      });
    }
  }
}

/** Returns an open WebSocket, or nothing. */
async function connect(url) {
  // Browsers delay WebSockets after failed attempts, which would slow down the game's own reconnect. So try HTTP first.
  const health = new URL("healthz", url.replace(/^ws/, "http"));
  const answer = await fetch(health, { method: "HEAD", mode: "no-cors", signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => {});
  return answer && new Promise(resolve => {
    const socket = new WebSocket(url, "connserver.v1.json");
    socket.onopen = () => resolve(socket);
    socket.onclose = () => resolve();
  });
}
