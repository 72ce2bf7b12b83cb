/* Shows the result of an operation that changes nothing. */

import { call } from "./api.js";
import { stringify } from "./exact.js";
import { Component, html, ErrorMessage } from "./html.js";

/** Shows `children(result, again)`. `does`: the operation; `with`: its arguments; `every`: ms until it is asked again. */
export class Answer extends Component {
  componentDidMount() {
    this.load();
    if (this.props.every) this.timer = setInterval(() => document.hidden || this.load(), this.props.every);
  }

  componentDidUpdate(previous) {
    if (stringify(previous.with) !== stringify(this.props.with)) this.load();
  }

  componentWillUnmount() {
    clearInterval(this.timer);
    this.request?.abort();
  }

  load = async () => {
    this.request?.abort();
    const request = (this.request = new AbortController());
    try {
      const result = await call(this.props.operation, this.props.with, request.signal);
      if (!request.signal.aborted) this.setState({ result, problem: "" });
    } catch (failure) {
      if (!request.signal.aborted) this.setState({ problem: failure.message });
    }
  };

  render({ children }, { result, problem }) {
    return html`
      ${problem && html`<${ErrorMessage} text=${problem} refresh=${this.load} />`}
      ${result === undefined ? !problem && html`<p class="loading">Loading…</p>` : children(result, this.load)}`;
  }
}
