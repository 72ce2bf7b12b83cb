/* Action buttons and their confirmation dialog. */

import { refreshPage } from "./answer.js";
import { call, may, session } from "./api.js";
import { question, notify } from "./cells.js";
import { Component, html, Message, ErrorMessage } from "./html.js";

/** A button that runs `operation` with the arguments `with`. It is hidden if the operator may not use the operation.
 * An argument `based_on` has the state that the operator sees, and makes the server refuse if that is outdated.
 *
 * `ask` describes the confirmation dialog:
 *   `title`, `text`, `button`: its wording, which should name the affected thing;
 *   `fields`: [{name, title, value, kind: "text" | "long" or a list of [value, title], hint, isOptional, autofocus}];
 *   `read(typed)`: converts the fields to arguments, and throws an Error if they are invalid;
 *   `prepare()`: reads the present state, and returns a `preview` of the effect, further `args`, or the `fields`;
 *   `isPlanOnPage`: the operator must review the page, not only the dialog, after a refusal as outdated;
 *   `consents`: [{title, name}]: if the action is refused for lack of the argument `name`, a checkbox offers to repeat it with that.
 * `done(result)` returns the notice to show, as a string or [text, [link text, URL]]. `then(result)` is called last. */
export class ActionButton extends Component {
  /** The dialog closes with its button, so with its page, row or subject. */
  componentWillUnmount() {
    if (question.value === this) question.set(null);
  }

  /** The action as the page shows it now. */
  get action() {
    const { operation, with: args = {}, ask, done, then, label, children } = this.props;
    return { title: `${label ?? children}?`, button: children, fields: [], ...ask, operation, args, done, then };
  }

  click = async ({ detail: clicks }) => {
    if (clicks > 1 || this.isRunning) return;
    if (this.props.ask || session.operations.get(this.props.operation).harms) return question.set(this);
    this.isRunning = true;
    await runAction(this.action, {}).catch((failure) => notify(failure.message, { tone: "bad" }));
    this.isRunning = false;
  };

  render({ operation, variant = "", label, children }) {
    return may(operation) && html`<button type="button" class=${variant} aria-label=${label} onClick=${this.click}>${children}</button>`;
  }
}

const runAction = async ({ operation, args, done, then }, typed) => {
  const result = await call(operation, { ...args, ...typed });
  const message = done?.(result) ?? "Done.";
  const [text, link] = Array.isArray(message) ? message : [message, null];
  if (text) notify(text, { link });
  then?.(result);
  void refreshPage();
};

const Field = ({ name, title, kind = "text", value, hint, isOptional, autofocus, change }) => {
  const args = {
    id: `field-${name}`, name, value, autofocus, required: !isOptional, onInput: change, "aria-describedby": hint && `hint-${name}`,
  };
  const input = Array.isArray(kind)
    ? html`<select ...${args}>${kind.map(([option, text]) => html`<option value=${option}>${text}</option>`)}</select>`
    : kind === "long"
      ? html`<textarea ...${args} rows="6" spellcheck="false"></textarea>`
      : html`<input ...${args} type="text" autocomplete="off" spellcheck="false" />`;
  return html`
    <label for=${args.id}>${title}</label>
    ${input}
    ${hint && html`<p class="hint" id=${args["aria-describedby"]}>${hint}</p>`}`;
};

/** The confirmation dialog of the ActionButton `opener`. It keeps the action as it was shown, whatever the page does. */
export class ConfirmDialog extends Component {
  state = { action: this.props.opener.action, phase: "preparing", edits: {}, problem: "", offered: [], given: {} };

  componentDidMount() {
    this.dialog.showModal();
    // A second Enter on the button must not confirm the dialog, so it goes to an empty field or to Cancel.
    this.dialog.querySelector("[autofocus], input:invalid, [data-cancel]").focus();
    void this.prepare(this.state.action);
  }

  componentWillUnmount() {
    if (this.dialog.open && this.state.phase !== "running") notify("The dialog has closed with its subject. Nothing was done.");
  }

  async prepare(action) {
    try {
      const prepared = await action.prepare?.();
      const next = { ...action, ...prepared, args: { ...action.args, ...prepared?.args } };
      // An edit of an outdated value would overwrite the change that the operator has not seen.
      const isUnchanged = ({ name, value }) => this.state.action.fields.some((field) => field.name === name && field.value === value);
      const edits = Object.fromEntries(next.fields.filter(isUnchanged).map(({ name }) => [name, this.state.edits[name]]));
      this.setState({ action: next, edits, phase: "ready" });
    } catch (failure) {
      this.setState({ phase: "outdated", problem: failure.message });
    }
  }

  startOver = async () => {
    this.setState({ phase: "preparing", problem: "" });
    await refreshPage();
    if (this.state.action.isPlanOnPage) this.close();
    else await this.prepare(this.props.opener.action);
  };

  close = () => this.dialog.close();

  get typed() {
    const { action, edits } = this.state;
    return Object.fromEntries(action.fields.map(({ name, value = "" }) => [name, edits[name] ?? value]));
  }

  submit = async (event) => {
    event.preventDefault();
    const { action, given } = this.state, { read = (typed) => typed, consents = [] } = action;
    this.setState({ phase: "running", problem: "" });
    try {
      await runAction(action, { ...read(this.typed), ...given });
      this.close();
    } catch (failure) {
      if (!this.dialog.isConnected) notify(failure.message, { tone: "bad" });
      // A refusal names only what is missing, so a consent that was given must stay available.
      const offered = consents.filter(({ name }) => failure.consents?.includes(name) || given[name]);
      this.setState({ phase: failure.code === "stale" ? "outdated" : "ready", problem: failure.message, offered, given: {} });
    }
  };

  render({ opener }, { action: { title, text, button, fields, prepare, preview }, phase, edits, problem, offered, given }) {
    const change = ({ target }) => this.setState({ edits: { ...edits, [target.name]: target.value }, offered: [], given: {} });
    const isRunning = phase === "running";
    return html`
      <dialog ref=${(dialog) => { this.dialog = dialog ?? this.dialog; }} aria-labelledby="question"
        onClose=${() => question.value === opener && question.set(null)} onCancel=${(event) => isRunning && event.preventDefault()}>
        <form onSubmit=${this.submit}>
          <h2 id="question">${title}</h2>
          ${text && html`<p><${Message} text=${text} /></p>`}
          ${prepare && phase === "preparing" && html`<p role="status">Checking what would change…</p>`}
          ${preview && html`<p class="found"><${Message} text=${preview} /></p>`}
          ${fields.map((field) => html`<${Field} key=${field.name} ...${field} value=${this.typed[field.name]} change=${change} />`)}
          ${problem && html`<${ErrorMessage} text=${problem} />`}
          ${offered.map(({ name, title: label }) => html`
            <label key=${name}><input type="checkbox" checked=${Boolean(given[name])}
              onChange=${() => this.setState({ given: { ...given, [name]: !given[name] } })} /> ${label}</label>`)}
          <div class="buttons">
            <button type="submit" class="main" disabled=${phase !== "ready"}
              onClick=${(event) => event.detail > 1 && event.preventDefault()}>${isRunning ? "Working…" : button}</button>
            ${phase === "outdated" && html`<button type="button" onClick=${this.startOver}>Start over</button>`}
            <button type="button" data-cancel disabled=${isRunning} onClick=${this.close}>Cancel</button>
          </div>
        </form>
      </dialog>`;
  }
}
