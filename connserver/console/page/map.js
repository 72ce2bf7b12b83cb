/* The live map: nodes are columns, groups are rows, and the primary of a group moves along its row. */

import { may } from "./api.js";
import { Curve } from "./curve.js";
import { Component, html } from "./html.js";
import { ActionButton } from "./question.js";
import { Squares } from "./squares.js";
import { count, number } from "./words.js";

const MAX_GROUP_ROWS = 12;
/* With more groups than this, the map draws them as squares. */
const MAX_GATEWAYS = 3;
/* With more nodes than this, a narrow screen leaves out the gateways' units and addresses. */
const MAX_WIDE_NODES = 2;
const MOVE_MS = 900;
const BUSY_PER_S = 100;

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** Returns the animation speed of the dots between a group's replicas. */
const pace = (changes) => (changes < 0.5 ? "still" : changes < BUSY_PER_S ? "slow" : "quick");

/** Returns the direction of a group's line in one column. The line runs from the primary to its outermost replicas. */
const wire = (column, primaryColumn, replicaColumns) => {
  if (primaryColumn < 0 || column === primaryColumn) return "";
  if (column > primaryColumn) return replicaColumns.some((other) => other >= column) ? "right" : "";
  return replicaColumns.some((other) => other <= column) ? "left" : "";
};

const describeReplica = (member) => {
  if (!member) return { variant: "none", text: "no replica" };
  if (member.status === "unknown") return { variant: "lost", text: "unreachable" };
  if (!member.ready) return { variant: "late", text: member.problem || "not ready" };
  return { variant: "copy", text: member.lag ? `backup, ${count(member.lag, "entry", "entries")} behind` : "backup" };
};

const Busy = ({ percent }) => Number.isFinite(percent) && html`<small>${percent}% busy</small>`;

const MoveGroup = ({ group }) => {
  const others = group.members.filter(({ node, ready }) => ready && node !== group.primary).map(({ node }) => [node, node]);
  const name = `Group ${group.id}`;
  const ask = {
    title: `Move the primary of group ${group.id} off ${group.primary}?`,
    text: "No data is lost. The group's players see a pause of a few milliseconds.",
    button: `Move group ${group.id}`,
    fields: [{ name: "to", title: "New primary", kind: others, value: others[0]?.[0] }],
  };
  if (!others.length || !may("failover")) return name;
  return html`
    <${ActionButton} operation="failover" with=${{ group: group.id }} variant="link" label=${`Move group ${group.id}`} ask=${ask}
      done=${({ from, to, took_ms }) => `Group ${group.id} moved from ${from} to ${to} in ${took_ms} ms.`}>${name}<//>`;
};

/** A row of the map. After a failover, the primary's marker slides to its new column. */
class GroupRow extends Component {
  componentDidMount() { this.follow(); }
  componentDidUpdate() { this.follow(); }

  follow() {
    if (!this.mark) return;  // the group has no primary at the moment
    const { left } = this.mark.getBoundingClientRect(), { primary } = this.props.group;
    if (this.leader && this.leader !== primary && !reducedMotion.matches) {
      const keyframes = [{ transform: `translateX(${this.left - left}px)` }, { transform: "none" }];
      this.mark.animate(keyframes, { duration: MOVE_MS, easing: "cubic-bezier(.6,0,.2,1)" });
    }
    this.left = left;
    this.leader = primary;
  }

  render({ group, nodes }) {
    const changes = group.changes_per_s ?? 0;
    const members = nodes.map(({ name }) => group.members.find(({ node }) => node === name));
    const replicaColumns = members.flatMap((member, column) => (member && member.status !== "unknown" ? [column] : []));
    const primaryColumn = group.state === "ready" ? nodes.findIndex(({ name }) => name === group.primary) : -1;
    return html`
      <tr class=${`group ${pace(changes)}`}>
        <th scope="row">
          <${MoveGroup} group=${group} />
          <small>${primaryColumn < 0 ? "no primary" : `${number(changes)} changes/s`}</small>
          <${Busy} percent=${group.busy_percent} />
        </th>
        ${members.map((member, column) => {
          const { variant, text } = describeReplica(member);
          return html`
            <td class=${nodes[column].state}>
              <span class=${`wire ${wire(column, primaryColumn, replicaColumns)}`} aria-hidden="true"></span>
              ${column === primaryColumn
                ? html`<span class="mark primary" ref=${(mark) => { this.mark = mark; }}><span class="unseen">primary</span></span>`
                : html`<span class=${`mark ${variant}`} title=${text}><span class="unseen">${text}</span></span>`}
            </td>`;
        })}
      </tr>`;
  }
}

const Gateways = ({ rows, traffic }) => html`
  ${rows.slice(0, MAX_GATEWAYS).map(({ endpoint, clients, messages_per_s: messages = 0, busy_percent: percent }) => html`
    <div class="gateway" key=${endpoint}>
      <strong>${number(clients)}<span class="unit"> ${clients === 1 ? "connection" : "connections"}</span></strong>
      <span>${number(messages)}<span class="unit"> messages/s</span></span>
      <${Busy} percent=${percent} />
      <${Curve} values=${traffic[endpoint] ?? []} />
      <small class="unit">${endpoint}</small>
    </div>`)}
  ${rows.length > MAX_GATEWAYS && html`<small>and ${count(rows.length - MAX_GATEWAYS, "more gateway", "more gateways")}</small>`}
  ${!rows.length && html`<small>no gateway</small>`}`;

/** `live`: see live.js. */
export const LiveMap = ({ live: { status, traffic } }) => {
  const { nodes, groups, gateways } = status;
  return html`
    <div class="map-place">
      <table class=${nodes.length > MAX_WIDE_NODES ? "map crowded" : "map"} style=${{ "--nodes": nodes.length }}>
        <caption class="unseen">Nodes, their gateways, and the primary of each group</caption>
        <thead><tr>
          <td></td>
          ${nodes.map(({ name, state }) => html`<th scope="col" class=${state}>${name}<small>${state === "alive" ? "up" : state}</small></th>`)}
        </tr></thead>
        <tbody>
          <tr class="gateways">
            <th scope="row">Gateways<small class="units" aria-hidden="true">connections, messages/s</small></th>
            ${nodes.map(({ name, state }) => html`
              <td class=${state}><${Gateways} rows=${gateways.filter(({ node }) => node === name)} traffic=${traffic} /></td>`)}
          </tr>
          ${groups.length <= MAX_GROUP_ROWS
            ? groups.map((group) => html`<${GroupRow} key=${group.id} group=${group} nodes=${nodes} />`)
            : html`
              <tr class="squares">
                <th scope="row">${count(groups.length, "group")}</th>
                ${nodes.map(({ name, state }) => html`<td class=${state}><${Squares} groups=${groups} node=${name} /></td>`)}
              </tr>`}
        </tbody>
      </table>
      <p class="legend" aria-hidden="true">
        <span><span class="mark primary"></span> primary, runs the plugins</span>
        <span><span class="mark copy"></span> backup, ready to take over</span>
        <span><span class="mark late"></span> backup, not ready</span>
      </p>
    </div>`;
};
