/* The theme switch, the menu on narrow screens, and the table of contents. Pages are readable without it. */
"use strict";

const root = document.documentElement;

/* Runs before the first paint, so that a saved theme does not flash. Browsers may deny storage to file:// URLs. */
try {
  root.dataset.theme = localStorage.getItem("connserver-theme") ?? "";
} catch {}

/* Switching back to the system's theme clears the override. */
const toggleTheme = () => {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  root.dataset.theme = next === system ? "" : next;
  try {
    localStorage.setItem("connserver-theme", root.dataset.theme);
  } catch {}
};

const setUpMenu = () => {
  const button = document.querySelector(".menu");
  const setOpen = (open) => button.setAttribute("aria-expanded", root.classList.toggle("menu-open", open));
  button.addEventListener("click", () => setOpen(!root.classList.contains("menu-open")));
  document.querySelector("main").addEventListener("click", () => setOpen(false));
  document.addEventListener("keydown", ({ key }) => key === "Escape" && setOpen(false));
  const current = document.querySelector(".sidebar [aria-current]");
  if (current) reveal(current, current.closest("nav"));
};

/* Scrolls only the container; scrollIntoView would also move the page. */
const reveal = (element, container) => {
  const [inner, outer] = [element.getBoundingClientRect(), container.getBoundingClientRect()];
  if (inner.top < outer.top || inner.bottom > outer.bottom) {
    container.scrollTop += inner.top - outer.top - outer.height / 2;
  }
};

/* Collapses the table of contents where it has no column of its own, and marks the section being read. */
const setUpContents = () => {
  const contents = document.querySelector(".contents details");
  if (!contents) return;
  const wide = matchMedia("(min-width: 78em)");
  contents.open = wide.matches;
  wide.addEventListener("change", () => (contents.open = wide.matches));
  const links = [...contents.querySelectorAll("a")];
  const headings = links.map((link) => document.getElementById(link.getAttribute("href").slice(1)));
  const markCurrent = () => {
    const current = links[headings.findLastIndex((heading) => heading.getBoundingClientRect().top < 100)];
    for (const link of links) link.classList.toggle("current", link === current);
    if (current && wide.matches) reveal(current, contents.parentElement);
  };
  addEventListener("scroll", markCurrent, { passive: true });
  markCurrent();
};

document.addEventListener("DOMContentLoaded", () => {
  document.querySelector(".theme").addEventListener("click", toggleTheme);
  setUpMenu();
  setUpContents();
});
