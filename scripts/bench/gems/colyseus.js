// The rules of the gems template as a Colyseus room, which stores nothing. Usage: node colyseus.js PORT
const { Server, Room } = require("@colyseus/core");
const { WebSocketTransport } = require("@colyseus/ws-transport");
const { schema, t } = require("@colyseus/schema");

const SIZE = 100, SPEED = 32, REACH = 4.5, GEMS = 9;
const Point = schema({ x: t.float32(), y: t.float32() }, "Point");
const Player = schema({ name: t.string(), gems: t.uint16(), bot: t.boolean() }, "Player");
const State = schema({ gems: t.array(Point), players: t.map(Player), pawns: t.map(Point) }, "State");

const coordinate = () => 5 + Math.random() * (SIZE - 10);
const randomPoint = () => new Point({ x: coordinate(), y: coordinate() });

function clamp(value) {
  if (value < 0) return 0;
  if (value > SIZE) return SIZE;
  return value;
}

class Match extends Room {
  maxClients = 4;
  goals = new Map();

  onCreate() {
    this.state = new State();
    this.state.gems.push(...Array.from({ length: GEMS }, randomPoint));
    this.onMessage("go", ({ sessionId }, { x, y }) => this.goals.set(sessionId, { x: clamp(x), y: clamp(y) }));
    this.setSimulationInterval((ms) => this.tick(ms / 1000), 50);
  }

  onJoin({ sessionId }) {
    this.state.players.set(sessionId, new Player({ name: sessionId, gems: 0, bot: false }));
    this.state.pawns.set(sessionId, randomPoint());
  }

  tick(dt) {
    const { gems, players, pawns } = this.state;
    const goals = this.goals;
    pawns.forEach((pawn, key) => {
      const goal = goals.get(key) ?? pawn, dx = goal.x - pawn.x, dy = goal.y - pawn.y;
      const part = Math.min(1, SPEED * dt / (Math.hypot(dx, dy) || 1));
      pawn.x += dx * part;
      pawn.y += dy * part;
      const left = pawn.x - REACH, right = pawn.x + REACH;
      for (let place = 0; place < GEMS; place++) {
        const gem = gems[place];
        if (left < gem.x && gem.x < right && Math.hypot(pawn.x - gem.x, pawn.y - gem.y) < REACH) {
          gem.x = coordinate();
          gem.y = coordinate();
          players.get(key).gems++;
        }
      }
    });
  }
}

const server = new Server({ transport: new WebSocketTransport(), greet: false });
server.define("match", Match);
server.listen(+process.argv[2], "127.0.0.1");
