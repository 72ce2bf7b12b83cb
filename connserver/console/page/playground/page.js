/* The playground: logs in test players, and calls the game's methods as one of them. */

import { Answer } from "../answer.js";
import { stringify } from "../exact.js";
import { Component, html } from "../html.js";
import { listed } from "../words.js";
import { actionsOf, member } from "./actions.js";
import { Form } from "./form.js";
import { TestPlayer } from "./player.js";
import { Log, State, knownObjects } from "./views.js";

const REDRAW_MS = 200;
const TWO_COLUMNS = matchMedia("(min-width: 64rem)");  // as in playground.css
const LOGIN = [member("user", "text"), member("token", "text"), member("build", "integer", { default: 0 })];

/* The players and the forms survive a visit to another page of the console. */
const players = [], drafts = {};
let selected = null, chosenTitle = "", loginCount = 0;

addEventListener("pagehide", () => players.forEach(({ client }) => client.close()));

const newGuestKey = () => {
  const random = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(32))));
  return `key-${random.replaceAll("+", "-").replaceAll("/", "_").replace("=", "")}`;
};

class Login extends Component {
  draft = { "/user": `tester${loginCount + 1}` };

  logIn = async (fields) => {
    const player = new TestPlayer();
    this.setState({ isBusy: true });
    await player.open(this.props.gateways, fields).finally(() => this.setState({ isBusy: false }));
    loginCount++;
    players.push(player);
    this.props.select(player);
  };

  useGuestKey = () => {
    Object.assign(this.draft, { "/user": "", "/token": newGuestKey() });
    this.setState({});
  };

  render(_, { isBusy }) {
    return html`
      <section class="login">
        <p>A name is enough for a test user, but the methods of guest accounts need a key. With a token or more fields, the game checks the login as it does in production.</p>
        <${Form} members=${LOGIN} draft=${this.draft} button="Log in" isDisabled=${isBusy} submit=${this.logIn}>
          <button type="button" onClick=${this.useGuestKey}>Generate a guest key</button>
        <//>
      </section>`;
  }
}

class Caller extends Component {
  state = { objects: [] };

  /** Some browsers close an open list of options when it is redrawn, so this does not follow the state's redraws. */
  shouldComponentUpdate({ player, groups }, state) {
    return state !== this.state || player !== this.props.player || stringify(groups) !== stringify(this.props.groups);
  }

  choose = ({ target }) => {
    chosenTitle = target.value;
    this.setState({});
  };

  render({ player, groups }, { objects }) {
    const actions = groups.flatMap(([, group]) => group).filter(({ send }) => send);
    const { title, members, roles = [], send } = actions.find((action) => action.title === chosenTitle) ?? actions[0];
    const call = (fields) => {
      // In one column, this brings the button, the reply and the state onto one screen.
      if (!TWO_COLUMNS.matches) document.getElementById("calls").scrollIntoView();
      return player.run(title, fields, send);
    };
    const suggest = ({ target }) => target.list && this.setState({ objects: knownObjects(player, players) });
    return html`
      <section onfocusin=${suggest}>
        <h2>Call a method</h2>
        <label>Method
          <select value=${title} onInput=${this.choose}>${groups.map(([heading, group]) => html`
            <optgroup key=${heading} label=${heading}>${group.map((action) => html`
              <option key=${action.title} value=${action.title} disabled=${!action.send}>${action.title}</option>`)}
            </optgroup>`)}
          </select>
        </label>
        ${roles.length > 0 && html`<p class="hint">Only for ${listed(roles)}. Grant a role on the player's page.</p>`}
        <${Form} key=${title} members=${members} draft=${drafts[`/${title}`] ??= {}} button="Call" submit=${call} />
        <datalist id="known-objects">${objects.map(([id, text]) => html`<option value=${id}>${text}</option>`)}</datalist>
      </section>`;
  }
}

const statusOf = ({ client: { state }, isOffline }) => {
  if (state === "over") return ["Session ended", "off"];
  if (isOffline) return ["Offline", "warn"];
  return state === "ready" ? ["Connected", "on"] : ["Reconnecting…", "warn"];
};

const Session = ({ player, game, select }) => {
  const [status, tone] = statusOf(player), { client, isOffline } = player;
  const logOut = () => {
    void client.close();
    players.splice(players.indexOf(player), 1);
    select(players.at(-1));
  };
  return html`
    <p class="buttons">
      <strong class=${tone} role="status">${status}</strong>
      <button type="button" disabled=${client.state !== "ready"} onClick=${() => player.drop()}>Drop connection</button>
      <button type="button" disabled=${client.state === "over"} onClick=${() => player.setOffline(!isOffline)}>Go ${isOffline ? "online" : "offline"}</button>
      <button type="button" onClick=${logOut}>Log out</button>
    </p>
    <div class="halves">
      <${Caller} player=${player} groups=${actionsOf(player, game)} />
      <${Log} title="Calls" entries=${player.calls} limit=${TWO_COLUMNS.matches ? 3 : 1} hasOutcomes />
      <${State} player=${player} states=${game.states} />
      <${Log} title="Events" entries=${player.events} />
    </div>`;
};

class Players extends Component {
  componentDidMount() { this.timer = setInterval(() => selected && this.setState({}), REDRAW_MS); }
  componentWillUnmount() { clearInterval(this.timer); }

  select = (player) => {
    selected = player;
    this.setState({});
  };

  render({ game }) {
    return html`
      ${players.length > 0 && html`
        <p class="buttons tabs" role="group" aria-label="Test players">${[...players, null].map((player) => html`
          <button type="button" aria-pressed=${String(player === selected)}
            onClick=${() => this.select(player)}>${player?.client.user ?? "Add player"}</button>`)}
        </p>`}
      ${selected
        ? html`<${Session} player=${selected} game=${game} select=${this.select} />`
        : html`<${Login} gateways=${game.gateways} select=${this.select} />`}`;
  }
}

export const Playground = () => html`
  <h1 tabindex="-1">Playground</h1>
  <div class="playground">
    <${Answer} operation="playground">${(game) => html`<${Players} key="players" game=${game} />`}<//>
  </div>`;
