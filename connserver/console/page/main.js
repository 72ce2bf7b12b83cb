/* The entry point: logs in, polls the cluster's state once a second, and renders the page for the current route. */

import { Freshness } from "./answer.js";
import { call, logIn, may, session, tokenInUrl } from "./api.js";
import { Backups } from "./backups.js";
import { address, watchAddress, dismiss, live, names, notices, question } from "./cells.js";
import { Capacity } from "./capacity.js";
import { Progress } from "./changes.js";
import { Drill } from "./drill.js";
import { Failures, Incident } from "./failures.js";
import { Component, Subscribe, html, ErrorMessage, Message, render } from "./html.js";
import { Ledger } from "./ledger.js";
import { applyUpdate, applyFailure } from "./live.js";
import { Logs } from "./logs.js";
import { Objects, ObjectView } from "./objects.js";
import { Reports } from "./moderation.js";
import { Overview } from "./overview.js";
import { Player, Players } from "./players.js";
import { Plugins } from "./plugins.js";
import { ConfirmDialog } from "./question.js";
import { Room, Rooms } from "./rooms.js";
import { Sql } from "./sql.js";
import { Undo } from "./undo.js";
import { Worlds } from "./worlds.js";

const POLL_MS = 1000;
const REQUEST_TIMEOUT_MS = 8000;

/* route → [title, list view, detail view, required operation] */
const PAGES = {
  "": ["Overview", Overview, null, "live"],
  playground: ["Playground", null, null, "playground"],  // its view is served only under `dev`
  players: ["Players", Players, Player, "user.list"],
  reports: ["Reports", Reports, null, "user.reports"],
  ledger: ["Ledger", Ledger, null, "ledger.list"],
  rooms: ["Rooms", Rooms, Room, "room.list"],
  worlds: ["Worlds", Worlds, null, "zone.list"],
  objects: ["Objects", Objects, ObjectView, "object.list"],
  sql: ["SQL", Sql, null, "sql.query"],
  plugins: ["Plugins", Plugins, null, "plugin.list"],
  failures: ["Failures", Failures, Incident, "incident.list"],
  capacity: ["Capacity", Capacity, null, "resources"],
  changes: ["Changes", Progress, null, "live"],
  backups: ["Backups", Backups, null, "backup.list"],
  drill: ["Drill", Drill, null, "drill"],
};
/* heading → routes */
const MENU = {
  "": ["", "playground"],
  People: ["players", "reports", "ledger"],
  "Game data": ["rooms", "worlds", "objects", "sql"],
  Code: ["plugins", "failures"],
  Cluster: ["capacity", "changes", "backups", "drill"],
};
const HIDDEN = { undo: ["Undo", Undo, null, "undo.plan"], logs: ["Logs", Logs, null, "logs"] };

const isAllowed = ([, , , needed]) => needed === "live" || may(needed);

const watch = async () => {
  for (;;) {
    if (!document.hidden) {
      try {
        live.set(applyUpdate(live.value, await call("live", {}, AbortSignal.timeout(REQUEST_TIMEOUT_MS)), Date.now()));
      } catch (failure) {
        if (failure.code === "login") return;
        live.set(applyFailure(live.value, failure));
      }
    }
    await new Promise((resolve) => { setTimeout(resolve, POLL_MS); });
  }
};

const MenuGroup = ({ heading, routes, present }) => routes.length > 0 && html`
  ${heading && html`<p class="heading" aria-hidden="true">${heading}</p>`}
  <ul aria-label=${heading || undefined}>
    ${routes.map((name) => html`
      <li key=${name}><a href=${`#/${name}`} aria-current=${name === present ? "page" : undefined}>${PAGES[name][0]}</a></li>`)}
  </ul>`;

const Menu = ({ present }) => html`
  <nav aria-label="Pages">
    ${Object.entries(MENU).map(([heading, routes]) => html`
      <${MenuGroup} key=${heading} heading=${heading} routes=${routes.filter((name) => isAllowed(PAGES[name]))} present=${present} />`)}
  </nav>`;

const NotFound = () => html`<h1 tabindex="-1">Page not found</h1><p><a href="#/">Go to the overview</a></p>`;

const NotAllowed = ({ title }) => html`
  <h1 tabindex="-1">${title}</h1>
  <p><${Message} text=${`The role ${session.role} may not use this page. \`cs-cluster console --role operator\` prints a URL that may.`} /></p>`;

class Page extends Component {
  state = { isMenuOpen: false };

  componentDidMount() { this.name(); }

  componentDidUpdate({ path }) {
    if (path.join("/") === this.props.path.join("/")) return;
    this.name();
    this.setState({ isMenuOpen: false });
    scrollTo(0, 0);
    (document.querySelector("main h1") ?? document.querySelector("main")).focus({ preventScroll: true });
  }

  name() {
    const { path: [name = "", itemName] } = this.props;
    const title = itemName ?? (PAGES[name] ?? HIDDEN[name])?.[0] ?? "";
    document.title = `${title} – ${session.cluster}`;
  }

  render({ path: [name = "", itemName], query }, { isMenuOpen }) {
    const page = Object.hasOwn(PAGES, name) ? PAGES[name] : Object.hasOwn(HIDDEN, name) ? HIDDEN[name] : null;
    const view = page?.[itemName === undefined ? 1 : 2];
    const View = !view ? NotFound : isAllowed(page) ? view : NotAllowed;
    const skip = (event) => {
      event.preventDefault();
      document.querySelector("main").focus();
    };
    return html`
      <a class="skip" href="#main" onClick=${skip}>Skip to content</a>
      <header class=${isMenuOpen ? "side open" : "side"}>
        <a class="brand" href="#/"><img src="icon.svg" alt="" width="28" height="28" /> ${session.cluster}</a>
        <button type="button" class="menu" aria-expanded=${isMenuOpen ? "true" : "false"} aria-controls="menu"
          onClick=${() => this.setState({ isMenuOpen: !isMenuOpen })}>Menu</button>
        <div id="menu" onClick=${() => this.setState({ isMenuOpen: false })}>
          <${Menu} present=${name} />
          <p class="who">${session.operator}<small>${session.role}</small></p>
        </div>
      </header>
      <main id="main" tabindex="-1">
        <${Subscribe} cell=${live}>${(state) => html`<${Freshness} ...${state} />`}<//>
        <${View} key=${`${name}/${itemName}`} title=${page?.[0]} name=${itemName} query=${query} />
      </main>`;
  }
}

/** Pressing "/" focuses the page's search field. */
const focusSearch = (event) => {
  const search = document.querySelector("[data-search]");
  if (event.key !== "/" || !search || event.target.matches("input, textarea, select")) return;
  event.preventDefault();
  search.focus();
};

const Notice = ({ notice }) => html`
  <p class=${`notice ${notice.tone}`} role=${notice.tone === "bad" ? "alert" : undefined}>
    <span><${Message} text=${notice.text} /></span>
    ${notice.link && html`<a href=${notice.link[1]}>${notice.link[0]}</a>`}
    <button type="button" class="quiet" aria-label="Close this notice" onClick=${() => dismiss(notice)}>×</button>
  </p>`;

const App = () => html`
  <${Subscribe} cell=${names}>${() => html`
    <${Subscribe} cell=${address}>${({ path, query }) => html`<${Page} path=${path} query=${query} />`}<//>`}<//>
  <${Subscribe} cell=${question}>${(opener) => opener && html`<${ConfirmDialog} key=${opener} opener=${opener} />`}<//>
  <div class="notice-place" role="status">
    <${Subscribe} cell=${notices}>${(shown) => shown.map((notice) => html`<${Notice} key=${notice} notice=${notice} />`)}<//>
  </div>`;

const root = document.getElementById("console");
let isShown = false;

const show = (view) => {
  if (!isShown) root.replaceChildren();  // "Loading…"
  isShown = true;
  render(view, root);
};

const showLoginError = (text) => show(html`
  <main class="alone"><h1>You are not logged in</h1><${ErrorMessage} text=${text} /></main>`);

// A login URL differs only in its fragment, so the browser does not load the page again by itself.
addEventListener("hashchange", () => tokenInUrl() && location.reload());

try {
  await logIn();
  if (may("playground")) PAGES.playground[1] = (await import("./playground/page.js")).Playground;
  session.onExpired = () => showLoginError("Run `cs-cluster console` again and open the URL it prints.");
  watchAddress();
  addEventListener("keydown", focusSearch);
  show(html`<${App} />`);
  void watch();
} catch (failure) {
  showLoginError(failure.message);
}
