// The panel of the partition that is open.

import { linkTo } from "./address.js";
import { ago, clock, count, duration, percent, unknown } from "./format.js";
import { advice, html, name, nameOf, prose } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { MovesAnswer } from "./connection.js" */
/** @import { View } from "./text.js" */
/** @import { GroupContent, Move, Owners, PartitionDetails } from "./types.js" */

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {MovesAnswer | undefined} history
 * @param {number} now
 * @returns {View}
 */
export function partitionView(address, group, history, now) {
  const { partition } = group;

  let body = html`<p class="none">Not loaded yet.</p>`;
  if (partition === null) {
    const search = linkTo({ ...address, partition: "", filter: address.partition, page: "" });
    body = html`
      <p class="bad">There is no such partition in this group.</p>
      <p><a href=${search}>Search for this name</a></p>
    `;
  } else if (partition) {
    body = html`
      ${facts(partition, group.owners, now)}
      <h3>Its owners since etcd's last compaction</h3>
      <ol class="moves">${moves(history, Boolean(group.summary.job), now)}</ol>
    `;
  }

  return html`
    <aside key=${address.partition} id="partition" aria-labelledby="partition-title">
      <div class="bar">
        <h2 id="partition-title">Partition ${name(address.partition)}</h2>
        <a id="close" class="button" href=${linkTo({ ...address, partition: "" })}>Close</a>
      </div>
      ${body}
    </aside>
  `;
}

/**
 * @param {PartitionDetails} p
 * @param {Owners} owners
 * @param {number} now
 * @returns {View}
 */
function facts(p, owners, now) {
  const { reason, error, output } = p.condition ?? {};

  /** @type {[string, View][]} */
  const all = [
    ["State", p.state],
    ["Reason", reason],
    ["Error", p.show_error && (error ?? advice(p.show_error))],
    ["Details", output],
    ["What to do", p.next && advice(p.next)],
    ["Owner", p.owner_id ? fullNameOf(owners, p.owner_id) : "none"],
    ["Since", ago(p.since, now)],
    ["Why this owner", p.why_claimed],
    ["Checkpoint", checkpointOf(p, now)],
    ["Lag", count(p.lag)],
    ["Behind", duration(p.lag_seconds)],
    ["Load", p.load && `${percent(p.load.share)} of a member's share`],
  ];

  // With keys, a fact that stays keeps its nodes, so that a command can be selected and copied.
  const items = all
    .filter(([, value]) => value && value !== unknown)
    .map(
      ([title, value]) => html`
        <div key=${title}><dt>${title}</dt><dd>${typeof value === "string" ? prose(value) : value}</dd></div>
      `,
    );

  return html`<dl>${items}</dl>`;
}

/**
 * Returns the ID of an owner, after its name if that says more, as for an SDK client.
 * @param {Owners} owners
 * @param {string} id
 */
function fullNameOf(owners, id) {
  const shown = nameOf(owners, id);
  return id.includes(shown.replace("…", "")) ? id : `${shown}, ${id}`;
}

/**
 * @param {PartitionDetails} p
 * @param {number} now
 */
function checkpointOf({ checkpoint }, now) {
  if (!checkpoint) {
    return "none";
  }

  const { sequence_number: number, last_modified_time: writtenAt } = checkpoint;
  const position = number === undefined ? "an offset" : `sequence:${number}`;

  return writtenAt ? `${position}, ${ago(writtenAt, now)} ago` : position;
}

/**
 * @param {MovesAnswer | undefined} history
 * @param {boolean} isJob
 * @param {number} now
 * @returns {View}
 */
function moves(history, isJob, now) {
  if (!history) {
    return html`<li>Loading …</li>`;
  }

  if (!history.moves) {
    return html`<li class="bad">They cannot be read: ${history.error}. Trying again …</li>`;
  }

  if (history.moves.length === 0) {
    return html`<li>None since etcd's last compaction.</li>`;
  }

  /** @param {Move} move */
  const moveView = ({ owner_id: id, time, reason, error }) => {
    const words = id ? [id, reason, error] : [isJob ? "" : "unowned", reason || "released by its owner", error];
    const text = words.filter(Boolean).join(": ");

    return html`<li key=${`${time} ${text}`}>${time && html`<time>${clock(time, now)}</time>`} ${prose(text)}</li>`;
  };

  return history.moves.toReversed().map(moveView);
}
