/* Action buttons, their confirmation dialog, and the notice that reports the result. */

import { call, may, session } from "./api.js";
import { notice, question, notify } from "./cells.js";
import { Component, html, Message, ErrorMessage } from "./html.js";

const NOTICE_MS = 10_000;

/** A button that runs `operation` with the arguments `with`. It is hidden if the operator may not use the operation.
 *
 * `ask` describes the confirmation dialog:
 *   `title`, `text`, `button`: its wording, which should name the affected thing;
 *   `fields`: [{name, title, value, kind: "text" | "long" | "number" or a list of [value, title], hint}];
 *   `read(typed)`: converts the fields to arguments, and throws an Error if they are invalid;
 *   `prepare()`: returns a preview of the effect, as a string;
 *   `replan()`: shows a new plan, if the cluster has changed since the one on the page;
 *   `consents`: [{title, name}]: if the action is refused for lack of the argument `name`, a checkbox offers to repeat it with that.
 * `done(result)` returns the notice to show, as a string or [text, [link text, URL]]. `then(result)` is called last. */
export const ActionButton = ({ operation, with: args = {}, ask, done, then, variant = "", label, children }) => {
  if (!may(operation)) return null;
  const act = { operation, args, done, then };
  const needsConfirmation = ask || session.operations.get(operation).harms;
  const click = () => (needsConfirmation ? question.set({ title: `${label ?? children}?`, button: children, ...ask, ...act }) : runAction(act, {})
    .catch((failure) => notify(failure.message, { tone: "bad" })));
  return html`<button type="button" class=${variant} aria-label=${label} onClick=${click}>${children}</button>`;
};

const runAction = async ({ operation, args, done, then }, typed) => {
  const result = await call(operation, { ...args, ...typed });
  const message = done?.(result) ?? "Done.";
  const [text, link] = Array.isArray(message) ? message : [message, null];
  if (text) notify(text, { link });
  then?.(result);
};

const Field = ({ name, title, kind = "text", value, hint, change }) => {
  const args = { id: `field-${name}`, name, onInput: change, "aria-describedby": hint ? `hint-${name}` : undefined };
  const input = Array.isArray(kind)
    ? html`<select ...${args} value=${value}>${kind.map(([option, text]) => html`<option value=${option}>${text}</option>`)}</select>`
    : kind === "long"
      ? html`<textarea ...${args} rows="6" spellcheck="false" value=${value}></textarea>`
      : html`<input ...${args} type=${kind} autocomplete="off" spellcheck="false" value=${value} />`;
  return html`
    <label for=${args.id}>${title}</label>
    ${input}
    ${hint && html`<p class="hint" id=${args["aria-describedby"]}>${hint}</p>`}`;
};

/** The confirmation dialog of an ActionButton. */
export class ConfirmDialog extends Component {
  state = {
    typed: Object.fromEntries((this.props.fields ?? []).map(({ name, value }) => [name, value ?? ""])),
    isReady: !this.props.prepare, isBusy: false, preview: "", problem: "", offered: [], given: {},
  };

  componentDidMount() {
    this.dialog.showModal();
    (this.dialog.querySelector("input, textarea, select") ?? this.dialog.querySelector("[data-cancel]")).focus();
    this.props.prepare?.().then(
      (preview) => this.setState({ preview, isReady: true }),
      (failure) => this.setState({ problem: failure.message }),
    );
  }

  close = () => this.dialog.close();

  submit = async (event) => {
    event.preventDefault();
    const { read = (typed) => typed, consents = [], replan } = this.props;
    this.setState({ isBusy: true, problem: "" });
    try {
      await runAction(this.props, { ...read(this.state.typed), ...this.state.given });
      this.close();
    } catch (failure) {
      if (failure.code === "stale" && replan) {
        this.close();
        notify("Nothing was done, because the cluster has changed meanwhile. Review the new plan.", { tone: "bad" });
        replan();
        return;
      }
      // A refusal names only what is missing, so a consent that was given must stay available.
      const offered = consents.filter(({ name }) => failure.consents?.includes(name) || this.state.given[name]);
      this.setState({ isBusy: false, problem: failure.message, offered, given: {} });
    }
  };

  render({ title, text, button, fields = [], prepare }, { typed, isReady, isBusy, preview, problem, offered, given }) {
    const change = (event) => this.setState({ typed: { ...typed, [event.target.name]: event.target.value }, offered: [], given: {} });
    return html`
      <dialog ref=${(dialog) => { this.dialog = dialog ?? this.dialog; }} aria-labelledby="question"
        onClose=${() => question.set(null)} onCancel=${(event) => isBusy && event.preventDefault()}>
        <form onSubmit=${this.submit}>
          <h2 id="question">${title}</h2>
          ${text && html`<p><${Message} text=${text} /></p>`}
          ${prepare && !isReady && !problem && html`<p role="status">Checking what would change…</p>`}
          ${preview && html`<p class="found"><${Message} text=${preview} /></p>`}
          ${fields.map((field) => html`<${Field} key=${field.name} ...${field} value=${typed[field.name]} change=${change} />`)}
          ${problem && html`<${ErrorMessage} text=${problem} />`}
          ${offered.map(({ name, title: label }) => html`
            <label key=${name}><input type="checkbox" checked=${Boolean(given[name])}
              onChange=${() => this.setState({ given: { ...given, [name]: !given[name] } })} /> ${label}</label>`)}
          <div class="buttons">
            <button type="submit" class="main" disabled=${!isReady || isBusy}>${isBusy ? "Working…" : button}</button>
            <button type="button" data-cancel disabled=${isBusy} onClick=${this.close}>Cancel</button>
          </div>
        </form>
      </dialog>`;
  }
}

/** The latest notice. It disappears after a while, unless it is an error or has a link. */
export class Notice extends Component {
  componentDidMount() {
    this.unsubscribe = notice.subscribe(() => {
      clearTimeout(this.timer);
      const { tone, link } = notice.value ?? {};
      if (tone === "good" && !link) this.timer = setTimeout(() => notice.set(null), NOTICE_MS);
      this.setState({});
    });
  }

  componentWillUnmount() { this.unsubscribe(); }

  render() {
    const { text, tone, link } = notice.value ?? {};
    return html`
      <div class="notice-place" role="status" aria-live=${tone === "bad" ? "assertive" : "polite"}>
        ${text && html`
          <p class=${`notice ${tone}`}>
            <span><${Message} text=${text} /></span>
            ${link && html`<a href=${link[1]}>${link[0]}</a>`}
            <button type="button" class="quiet" aria-label="Close this notice" onClick=${() => notice.set(null)}>×</button>
          </p>`}
      </div>`;
  }
}
