/* The addresses of the console's pages. They are in the fragment: `#/players/alice?since=1h`. Pure. */

/** The parts of a fragment: {path: ["players", "alice"], query: {since: "1h"}}. */
export const read = (fragment) => {
  const [path, query = ""] = fragment.replace(/^#?\/?/, "").split("?");
  try {
    return {
      path: path.split("/").filter(Boolean).map(decodeURIComponent),
      query: Object.fromEntries(new URLSearchParams(query)),
    };
  } catch {
    return { path: [], query: {} };  // somebody has typed a broken address
  }
};

/** The fragment of a page. An empty value in `query` is left out. */
export const to = (path, query = {}) => {
  const entries = Object.entries(query).filter(([, value]) => value);
  return `#/${path.map(encodeURIComponent).join("/")}${entries.length ? `?${new URLSearchParams(entries)}` : ""}`;
};

const PAGES = [
  [/logs --incident (\S+)$/, (incident) => to(["failures", incident])],
  [/(?:call (?:list|retry)|logs)\b/, () => to(["failures"])],
  [/plugin (?:list|reload|rollback|attach)\b/, () => to(["plugins"])],
  [/object delete ([0-9a-f]{16})$/, (oid) => to(["objects", oid])],
  [/status$/, () => to([])],
  [/balance$/, () => to(["changes"])],
];

/** The page that does what a command in a message does, or "". */
export const pageForCommand = (command) => {
  const name = /^\S*cs(?:-cluster)? (.+)$/.exec(command)?.[1];
  for (const [pattern, page] of name ? PAGES : []) {
    const match = pattern.exec(name);
    if (match) return page(...match.slice(1));
  }
  return "";
};
