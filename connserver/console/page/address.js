/* URL routing. Routes live in the fragment, such as `#/players/alice?since=1h`. No side effects. */

/** Parses a fragment into {path: ["players", "alice"], query: {since: "1h"}}. */
export const read = (fragment) => {
  const [path, query = ""] = fragment.replace(/^#?\/?/, "").split("?");
  try {
    return {
      path: path.split("/").filter(Boolean).map(decodeURIComponent),
      query: Object.fromEntries(new URLSearchParams(query)),
    };
  } catch {
    return { path: [], query: {} };  // invalid percent-encoding
  }
};

/** Builds a fragment, omitting empty values from `query`. */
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

/** Returns the page that is equivalent to a command mentioned in a message, or "". */
export const pageForCommand = (command) => {
  const name = /^\S*cs(?:-cluster)? (.+)$/.exec(command)?.[1];
  for (const [pattern, page] of name ? PAGES : []) {
    const match = pattern.exec(name);
    if (match) return page(...match.slice(1));
  }
  return "";
};
