// The page of one group.

import { linkTo } from "./address.js";
import { chartView } from "./chart.js";
import { ago, clock, count, duration, percent, perSecond, unknown } from "./format.js";
import { summaryView } from "./summary.js";
import { filterField, filterLink, mainTable, tableOf } from "./table.js";
import { advice, html, name, nameOf, owner, prose } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { Column } from "./table.js" */
/** @import { View } from "./text.js" */
/** @import { Finding, GroupContent, MemberRow, PartitionRow } from "./types.js" */

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {number} now
 * @param {boolean} isFrozen nothing is known after now
 * @returns {View}
 */
export function groupView(address, group, now, isFrozen) {
  const findings = html`
    <ul id="findings" class="findings" aria-label="What is wrong">
      ${group.findings.map((finding) => findingView(address, group, finding))}
    </ul>
  `;

  // Its counts are unknown, not 0.
  if (group.summary.later_format) {
    return findings;
  }

  return html`
    ${findings}
    ${summaryView(address, group, now)}
    ${group.chart.length > 0 && chartView(address, group, now, isFrozen)}
    <div class="beside">${membersView(address, group, now)}${changesView(group, now)}</div>
    ${partitionsView(address, group, now)}
  `;
}

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {Finding} finding
 * @returns {View}
 */
function findingView(address, { owners }, finding) {
  const links = finding.partitions?.map(
    ({ partition, owner_id: id }) => html`
      <span>
        <a href=${linkTo({ ...address, partition })}>Open ${name(partition)}</a>${id && [" on ", owner(owners, id)]}
      </span>
    `,
  );

  return html`
    <li key=${keyOf(finding)} class=${finding.severity}>
      <strong>${prose(finding.what)}</strong>
      ${links && html`<p class="links">${links}</p>`}
      ${advice(finding.do)}
    </li>
  `;
}

/**
 * Returns what identifies a finding while the ages in its text grow. Without a key, the next finding would take over
 * the nodes of one that has gone, and with them the user's selection.
 * @param {Finding} finding
 */
function keyOf({ what, partitions = [], do: steps = [] }) {
  const subjects = [...partitions.map((p) => p.partition), ...steps.flatMap((step) => step.command ?? [])];
  return subjects.length > 0 ? JSON.stringify(subjects) : what;
}

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {number} now
 * @returns {View}
 */
function membersView(address, group, now) {
  const { members, owners } = group;

  /**
   * A space would end the filter's word.
   * @param {MemberRow} m
   */
  const link = ({ owner_id: id }) =>
    filterLink(address, `owner:${id.replace(/[%\p{White_Space}]/gu, encodeURIComponent)}`, owner(owners, id));

  /** @type {Column<MemberRow>[]} */
  const columns = [
    { title: "Member", sort: "member", kind: "name", cell: link },
    { title: "Partitions", sort: "partitions", kind: "number", cell: (m) => count(m.partitions) },
    { title: "Load", sort: "load", kind: "number wide", cell: (m) => percent(m.load) },
    { title: "Since", sort: "since", kind: "number wide", cell: (m) => ago(m.since, now) },
    { title: "State", sort: "state", kind: "state", cell: (m) => [m.state, m.why && html`<small>${m.why}</small>`] },
    { title: "Host", sort: "host", kind: "wide", cell: (m) => m.host },
    { title: "Version", sort: "version", kind: "wide", cell: (m) => m.program_version },
    { title: "Tenure", sort: "tenure", kind: "wide", cell: (m) => m.tenure_version },
  ];

  const table = {
    columns,
    order: address.members,

    /** @param {MemberRow} m */
    key: (m) => m.owner_id,

    /** @param {string} order */
    linkToOrder: (order) => linkTo({ ...address, members: order }),
  };

  const isCut = members !== undefined && members.pages > 1;

  return html`
    <section id="members" class="card" aria-labelledby="members-title">
      <h2 id="members-title">Members ${plannerView(group, now)}</h2>
      ${tableOf(table, members)}
      ${members?.total === 0 && html`<p class="none">The group has no members.</p>`}
      ${isCut && html`<p class="none">The first ${members.rows.length} of ${count(members.total)}.</p>`}
    </section>
  `;
}

/**
 * @param {GroupContent} group
 * @param {number} now
 * @returns {View}
 */
function plannerView({ summary, owners }, now) {
  if (summary.unplanned) {
    return html`<small class="bad">no planner</small>`;
  }

  const since = summary.planner_since && ` for ${ago(summary.planner_since, now)}`;
  return summary.planner && html`<small>planner: ${name(nameOf(owners, summary.planner))}${since}</small>`;
}

/**
 * @param {GroupContent} group
 * @param {number} now
 * @returns {View}
 */
function changesView({ changes }, now) {
  const items = changes.toReversed().map(
    ({ time, text, is_failure: isFailure }) => html`
      <li key=${time + text} class=${isFailure ? "bad" : ""}>
        <time datetime=${time}>${clock(time, now)}</time> ${prose(text)}
      </li>
    `,
  );

  return html`
    <section class="card" aria-labelledby="changes-title">
      <h2 id="changes-title">Latest changes</h2>
      <ol id="changes" class="moves" tabindex="0" aria-labelledby="changes-title">${items}</ol>
      ${changes.length === 0 && html`<p class="none">None since the monitor started.</p>`}
    </section>
  `;
}

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {number} now
 * @returns {View}
 */
function partitionsView(address, { partitions, owners }, now) {
  /** @param {PartitionRow} p */
  const link = ({ partition }) =>
    html`<a href=${linkTo({ ...address, partition })} data-partition=${partition}>${name(partition)}</a>`;

  /** @type {Column<PartitionRow>[]} */
  const columns = [
    { title: "Partition", sort: "partition", kind: "name", cell: link },
    { title: "Owner", sort: "owner", kind: "name", cell: (p) => (p.owner_id ? owner(owners, p.owner_id) : unknown) },
    { title: "Since", sort: "since", kind: "number wide", cell: (p) => ago(p.since, now) },
    { title: "Events/s", sort: "rate", kind: "number wide", cell: (p) => perSecond(p.rate) },
    { title: "Lag", sort: "lag", kind: "number", cell: (p) => count(p.lag) },
    { title: "Behind", sort: "behind", kind: "number wide", cell: (p) => duration(p.lag_seconds) },
    { title: "Load", sort: "load", kind: "number wide", cell: (p) => percent(p.load) },
    { title: "Checkpoint", sort: "checkpoint", kind: "number wide", cell: (p) => ago(p.written_at, now) },
    { title: "State", sort: "state", kind: "state", cell: (p) => p.state },
    { title: "Why", name: "why", kind: "why wide", cell: (p) => p.why },
  ];

  // If the section shrank while the user types, the field would move down the screen.
  const keepsHeight = address.filter !== "" || !partitions;

  return html`
    <section id="partitions" class="card listing ${keepsHeight ? "tall" : ""}" aria-labelledby="partitions-title">
      <div class="bar"><h2 id="partitions-title">Partitions</h2>${filterField(address, "partitions")}</div>
      ${mainTable(address, "partitions", { columns, key: (p) => p.partition }, partitions)}
    </section>
  `;
}
