/* Formats numbers, times and strings for display. No side effects. */

import { stringify } from "./exact.js";

const CONTROLS = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u2028-\u202e\u2066-\u2069]/g;
const UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB", "PiB"];
const STEPS = [["day", 86_400], ["hour", 3_600], ["minute", 60]];
const EXCERPT_CHARS = 120;

const grouped = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

/** Escapes control and bidirectional characters, as the command line does. */
export const visible = (text) =>
  text.replace(CONTROLS, (noun) => `\\u${noun.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** 10000 → "10,000"; small numbers keep two digits. */
export const number = (value) => (Math.abs(value) < 10 ? precise : grouped).format(value);

/** (1, "player") → "1 player". Pass `plural` if it is irregular. */
export const count = (value, noun, plural = `${noun}s`) => `${number(value)} ${value === 1 ? noun : plural}`;

/** 1610612736 → "1.5 GiB" */
export const size = (bytes) => {
  const unit = Math.min(UNITS.length - 1, Math.max(0, Math.floor(Math.log2(Math.max(1, bytes)) / 10)));
  return `${number(bytes / 1024 ** unit)} ${UNITS[unit]}`;
};

/** 0.7 → "0.7 ms", 2500 → "2.5 s" */
export const duration = (ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`);

/** ["a", "b", "c"] → "a, b and c" */
export const listed = (words) => [words.slice(0, -1).join(", "), ...words.slice(-1)].filter(Boolean).join(" and ");

/** 200 → "3 minutes" */
export const age = (seconds) => {
  const [unit, step] = STEPS.find(([, step]) => seconds >= step) ?? ["second", 1];
  return count(Math.floor(seconds / step), unit);
};

/** How long ago a time was, such as "3 minutes ago". */
export const ago = (iso, now = Date.now()) => {
  const seconds = Math.max(0, (now - Date.parse(iso)) / 1000);
  return seconds >= 60 ? `${age(seconds)} ago` : "just now";
};

/** A time of today as "14:05:09 UTC+01:00", in the browser's zone, and any other with its date. Commands accept both. */
export const formatTime = (iso, now = new Date()) => {
  const date = new Date(iso);
  if (Number.isNaN(date.getTime())) return String(iso);
  const offsetMs = -60_000 * date.getTimezoneOffset();
  const [day, clock] = new Date(date.getTime() + offsetMs).toISOString().split(/[T.]/);
  const offset = (offsetMs < 0 ? "-" : "+") + new Date(Math.abs(offsetMs)).toISOString().slice(11, 16);
  const time = `${clock} UTC${offsetMs ? offset : ""}`;
  return date.toDateString() === now.toDateString() ? time : `${day} ${time}`;
};

/** Formats a value on one line, truncated to `chars`. */
export const excerpt = (value, chars = EXCERPT_CHARS) => {
  const text = typeof value === "string" ? value : stringify(value);
  return text.length > chars ? `${text.slice(0, chars)}…` : text;
};

/** Splits a message at backticks into [text, isCode] parts. */
export const parts = (text) =>
  text.split("`").map((part, date) => [part, date % 2 === 1]).filter(([part]) => part);
