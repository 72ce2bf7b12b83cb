// The puppet of the JavaScript library. player.py describes its commands and reports.
import net from "node:net";
import readline from "node:readline";

const [library, port] = process.argv.slice(2);
const { Client } = await import(library);
const control = net.connect(Number(port), "127.0.0.1").setNoDelay();

function stateOf(view) {
  if (!view.entities) return view.shared;
  return Object.fromEntries([...view.entities].map(([id, entity]) => [id, entity.fields]));
}

class Player {
  views = [];

  constructor(name) { this.name = name; }

  report(kind, about, value = null) {
    control.write(`${JSON.stringify({ player: this.name, kind, about, value })}\n`);
  }

  async answer(command) {
    try {
      this.report("result", command.id, await this.execute(command));
    } catch (error) {
      this.report("error", command.id, error.why ? `session_${error.why}` : error.error ?? error.stack);
    }
  }

  async execute({ verb, view: number, name, fields }) {
    const view = this.views[number];
    switch (verb) {
      case "open": {
        const options = { user: name, loginAgain: true, patienceMs: 60000, openMs: 60000 };
        return this.addView(await Client.open(fields.gateways, options));
      }
      case "join": return this.addView(await view.join(name, fields));
      case "watch": return this.addView(await view.watch(name));
      case "world": return this.addView(await view.world(name));
      case "call": return view.call(name, fields);
      case "leave": return view.leave();
      case "close": return view.close().then(() => this.report("left", 0, ["closed", {}]));
      case "look": return this.views.map(stateOf);
    }
  }

  addView(view) {
    if (this.views.includes(view)) return this.views.indexOf(view);
    const number = this.views.push(view) - 1;
    if (view.entities) {
      view.on("enter", entity => this.report("entry", number, [entity.id, true]));
      view.on("leave", entity => this.report("entry", number, [entity.id, null]));
      view.on("left", reason => this.report("left", number, [reason, {}]));
    } else {
      view.on("slots", change => this.report("entry", number, [change.key, change.value]));
      this.listen(number, view).catch(error => this.report("left", number, [`${error}`, {}]));
    }
    return number;
  }

  async listen(number, view) {
    for await (const event of view.events()) {
      if (event.fields) this.report("event", number, event.fields.tag);
      else if (event.cause) this.report("gap", number, [event.first, event.last, event.cause]);
      else if (event.kind === "RoomLeft") this.report("left", number, [event.reason, view.shared]);
      else if (event.kind === "RoomLost") this.report("left", number, ["lost", view.shared]);
      else if (event.kind === "LoggedInAgain") this.report("login", number);
    }
  }
}

const players = new Map();
for await (const line of readline.createInterface({ input: control })) {
  const command = JSON.parse(line);
  if (command.verb === "open") players.set(command.player, new Player(command.player));
  players.get(command.player).answer(command);
}
process.exit();
