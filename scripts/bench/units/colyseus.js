// The rules of main.py as a Colyseus room, which stores nothing. Usage: node colyseus.js PORT
const { Server, Room } = require("@colyseus/core");
const { WebSocketTransport } = require("@colyseus/ws-transport");
const { schema, t } = require("@colyseus/schema");

const SIZE = 100, SPEED = 8, SEATS = 4, UNITS = 200;
const Point = schema({ x: t.float32(), y: t.float32() }, "Point");
const State = schema({ units: t.map(Point) }, "State");

class Match extends Room {
  maxClients = SEATS;
  goals = new Map();

  onCreate() {
    this.state = new State();
    for (let number = 0; number < UNITS; number++) {
      this.state.units.set(`${number}`, new Point({ x: Math.random() * SIZE, y: Math.random() * SIZE }));
    }
    this.onMessage("go", ({ sessionId }, { x, y }) => this.goals.set(sessionId, { x, y }));
    this.setSimulationInterval((ms) => this.tick(ms / 1000), 50);
  }

  tick(dt) {
    const goals = [...this.goals.values()];
    if (!goals.length) return;
    const step = SPEED * dt;
    let number = 0;
    this.state.units.forEach((unit) => {
      const goal = goals[number++ % goals.length], dx = goal.x - unit.x, dy = goal.y - unit.y;
      const fraction = step / (Math.hypot(dx, dy) || 1);
      unit.x += dx * fraction;
      unit.y += dy * fraction;
    });
  }
}

const server = new Server({ transport: new WebSocketTransport(), greet: false });
server.define("match", Match);
server.listen(+process.argv[2], "127.0.0.1");
