/* Shows the result of an operation that changes nothing. */

import { call } from "./api.js";
import { stringify } from "./exact.js";
import { Component, html, Problem } from "./html.js";

/** Shows `children(result, again)`. `does`: the operation; `with`: its arguments; `every`: ms until it is asked again. */
export class Answer extends Component {
  componentDidMount() {
    this.ask();
    if (this.props.every) this.timer = setInterval(() => document.hidden || this.ask(), this.props.every);
  }

  componentDidUpdate(before) {
    if (stringify(before.with) !== stringify(this.props.with)) this.ask();
  }

  componentWillUnmount() {
    clearInterval(this.timer);
    this.asking?.abort();
  }

  ask = async () => {
    this.asking?.abort();
    const asking = (this.asking = new AbortController());
    try {
      const result = await call(this.props.does, this.props.with, asking.signal);
      if (!asking.signal.aborted) this.setState({ result, problem: "" });
    } catch (failure) {
      if (!asking.signal.aborted) this.setState({ problem: failure.message });
    }
  };

  render({ children }, { result, problem }) {
    return html`
      ${problem && html`<${Problem} text=${problem} again=${this.ask} />`}
      ${result === undefined ? !problem && html`<p class="loading">Loading…</p>` : children(result, this.ask)}`;
  }
}
