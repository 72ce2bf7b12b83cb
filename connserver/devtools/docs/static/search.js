/* Ranks the manual's sections against the query, and shows an excerpt of each match.
 *
 * SECTIONS (from search_index.py) has one row per section: the page title, the URL, the heading and the text.
 */
"use strict";

const MAX_RESULTS = 30;
const EXCERPT_CHARS = 220;
const WORD = /[\p{L}\p{N}]+/gu;
/* Pages about internals, and the reference, rank below guides that contain the same words. */
const WEIGHTS = [
  [/^(ARCHITECTURE|CHANGELOG|CONTRIBUTING|docs\/internals\/)/, 0.2],
  [/^docs\/reference\//, 0.4],
];
/* A page about the whole query ranks above any section of another page. */
const TOPIC_SCORE = 10;
const OTHER_FORM_WEIGHT = 0.5;
const STOP_WORDS = new Set(
  "a an and are as at be by can do does for how i if in is it my of on or that the this to what with".split(" "),
);

const wordsOf = (text) => text.toLowerCase().match(WORD) ?? [];

/* Strips English inflections, so that "nodes" matches "node" and "splitting" matches "split". */
const stems = new Map();
const stemOf = (word) => {
  if (!stems.has(word)) {
    const stem = word
      .replace(/(?<=..)ie[sd]$/, "y")
      .replace(/(?<=..[^s])s$/, "")
      .replace(/(?<=...)(ing|ed|ion)$/, "")
      .replace(/(?<=...)e$/, "")
      .replace(/(?<=..)([a-z])\1$/, "$1");
    stems.set(word, stem);
  }
  return stems.get(word);
};

const matches = (term, word) => (term.length > 2 && word.startsWith(term)) || stemOf(word) === stemOf(term);

/* The words of a page's title and file name, which its first section stands for. */
const topicOf = (page, url) => (url.includes("#") ? [] : wordsOf(`${page} ${url.match(/[^/]*(?=\.html)/)}`));

const sections = SECTIONS.map(([page, url, heading, text]) => ({
  page,
  url,
  heading,
  text,
  words: { page: wordsOf(page), heading: wordsOf(heading), text: wordsOf(text), topic: topicOf(page, url) },
  weight: WEIGHTS.find(([pattern]) => pattern.test(url))?.[1] ?? 1,
}));

/* Counts a term's occurrences. Other forms of it count less, so that "Tiled" is not "tiles". */
const countOf = (term, words) =>
  words.reduce((sum, word) => sum + (word === term ? 1 : OTHER_FORM_WEIGHT * matches(term, word)), 0);

/* Returns 0 if the term does not occur. Headings count most, and repetition in the text has diminishing returns. */
const scoreOf = (term, { topic, page, heading, text }) => {
  const count = countOf(term, text);
  const headingScore = (4 * countOf(term, heading)) / Math.sqrt(heading.length || 1);
  return headingScore + countOf(term, [...page, ...topic]) + (2 * count) / (count + 1 + text.length / 100);
};

/* Returns the sections that contain the most terms, best first. A name from code is looked up in the reference. */
const search = (terms, isName) => {
  const scored = sections.map((section) => {
    const scores = terms.map((term) => scoreOf(term, section.words));
    const isTopic = terms.every((term) => countOf(term, section.words.topic));
    const total = scores.reduce((sum, score) => sum + score, isTopic ? TOPIC_SCORE * terms.length : 0);
    const weight = isName && section.url.startsWith("docs/reference/") ? 1 : section.weight;
    return { section, matched: scores.filter(Boolean).length, score: weight * total };
  });
  const mostMatched = Math.max(1, ...scored.map(({ matched }) => matched));
  return scored
    .filter(({ matched }) => matched === mostMatched)
    .sort((a, b) => b.score - a.score)
    .map(({ section }) => section);
};

const element = (tag, properties, ...children) => {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
};

/* Returns the text around the first match, with all matches highlighted. */
const excerptOf = (terms, text) => {
  const hits = [...text.matchAll(WORD)].filter(([word]) => terms.some((term) => matches(term, word.toLowerCase())));
  const first = hits[0]?.index ?? 0;
  const start = first < EXCERPT_CHARS / 2 ? 0 : text.lastIndexOf(" ", first - EXCERPT_CHARS / 3) + 1;
  const space = text.indexOf(" ", start + EXCERPT_CHARS);
  const end = space < 0 ? text.length : space;
  const excerpt = element("p", {}, start ? "… " : "");
  let position = start;
  for (const { 0: word, index } of hits.filter(({ index }) => index < end)) {
    excerpt.append(text.slice(position, index), element("mark", {}, word));
    position = index + word.length;
  }
  excerpt.append(text.slice(position, end), end < text.length ? " …" : "");
  return excerpt;
};

const showResults = (query) => {
  const words = wordsOf(query);
  const significant = words.filter((word) => !STOP_WORDS.has(word));
  const terms = significant.length ? significant : words;
  const results = search(terms, /\w[._]\w/.test(query));
  const items = results.slice(0, MAX_RESULTS).map(({ page, url, heading, text }) => {
    const title = heading === page ? page : `${page} › ${heading}`;
    return element("li", {}, element("a", { href: url }, title), excerptOf(terms, text));
  });
  document.getElementById("results").replaceChildren(...items);
  let status = `${results.length} ${results.length === 1 ? "section matches" : "sections match"} “${query}”.`;
  if (results.length > MAX_RESULTS) status += ` Showing the best ${MAX_RESULTS}.`;
  document.getElementById("status").textContent = terms.length ? status : "Type in the search box to find a section.";
};

const input = document.querySelector("input[name=q]");
input.value = new URLSearchParams(location.search).get("q") ?? "";
input.addEventListener("input", () => showResults(input.value));
showResults(input.value);
