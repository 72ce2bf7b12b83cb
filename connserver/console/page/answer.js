/* Reads the result of an operation, and keeps it current. Every page gets its data this way.
 *
 * A result is read again when the cluster's `revision` has moved, so an idle cluster answers little but the status. */

import { call, session } from "./api.js";
import { live } from "./cells.js";
import { stringify } from "./exact.js";
import { Component, html, ErrorMessage, Message } from "./html.js";
import { formatTime } from "./words.js";

const POLL_MS = 4000;
/* Time alone changes some results, as when a ban ends. */
const MAX_AGE_MS = 30_000;
/* A read is followed by a pause of this many times its duration, so that a costly one cannot load the cluster. */
const PAUSE_FACTOR = 20;
/* The page says when it was read once a result has been due for this long. */
const OVERDUE_MS = 3000;

const answers = new Set();

/** Reads everything on the page again. */
export const refreshPage = () => Promise.all([...answers].map((answer) => answer.load()));

/** Calls `operation` with the arguments `with`, and renders `children(result)`.
 *
 * `isPolled`: the result is not game data, so the revision says nothing about it.
 * `isFixed`: it changes only when the operator asks. That also holds for a read that the audit log records. */
export class Answer extends Component {
  readAt = Date.now();

  componentDidMount() {
    answers.add(this);
    this.unsubscribe = live.subscribe(this.follow);
    this.load();
  }

  componentDidUpdate(previous) {
    if (stringify(previous.with) !== stringify(this.props.with)) this.load();
  }

  componentWillUnmount() {
    answers.delete(this);
    this.unsubscribe();
    this.request.abort();
  }

  get isFixed() { return this.props.isFixed || session.operations.get(this.props.operation)?.is_audited; }

  get isCurrent() { return !this.isFixed && !(Date.now() - this.dueSince > OVERDUE_MS); }

  follow = () => {
    const now = Date.now();
    const hasChanged = this.props.isPolled ? now - this.readAt > POLL_MS : this.revision !== live.value.revision;
    if (hasChanged || now - this.readAt > MAX_AGE_MS) this.dueSince ??= now;
    const isSelecting = !getSelection().isCollapsed;
    if (this.dueSince && now >= this.pausedUntil && !this.isFixed && !isSelecting && !live.value.problem) this.load();
  };

  read(signal) { return call(this.props.operation, this.props.with, signal); }

  load = async () => {
    this.request?.abort();
    const { signal } = (this.request = new AbortController());
    const startedAt = Date.now(), { revision } = live.value;
    this.pausedUntil = Infinity;
    const outcome = await this.read(signal).then((result) => ({ result, failure: null }), (failure) => ({ failure }));
    if (signal.aborted) return;
    // Of a subject that is gone, nothing stays on the page, and its dialog closes.
    if (["not_found", "off"].includes(outcome.failure?.code)) outcome.result = undefined;
    if ("result" in outcome) Object.assign(this, { readAt: startedAt, revision, dueSince: undefined });
    this.pausedUntil = Date.now() + PAUSE_FACTOR * (Date.now() - startedAt);
    await new Promise((resolve) => { this.setState(outcome, resolve); });
  };

  render({ children }, { result, failure }) {
    if (failure?.code === "off") return html`<p class="empty sentence"><${Message} text=${failure.message} />.</p>`;
    return html`
      ${failure && html`<${ErrorMessage} text=${failure.message} refresh=${this.load} />`}
      ${result === undefined ? !failure && html`<p class="loading">Loading…</p>` : children(result)}`;
  }
}

/** Says that the page is live, or when its oldest part was read. */
export const Freshness = ({ problem, updatedAt }) => {
  const outdated = [...answers].filter((answer) => problem || !answer.isCurrent).map(({ readAt }) => readAt);
  if (!problem && !outdated.length) return html`<p class="freshness">Live</p>`;
  return html`
    <p class="freshness">
      ${problem && html`<a class="bad" href="#/">No connection.</a>`} Read at ${formatTime(Math.min(updatedAt, ...outdated))}
      <button type="button" class="quiet" onClick=${refreshPage}>Refresh</button>
    </p>`;
};
