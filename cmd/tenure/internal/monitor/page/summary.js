// The figures at the top of a group's page.

import { ago, count, duration, perSecond } from "./format.js";
import { filterLink } from "./table.js";
import { html } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { View } from "./text.js" */
/** @import { GroupContent, GroupRow } from "./types.js" */

/**
 * @typedef {object} Tile
 * @property {string} title
 * @property {string} text
 * @property {boolean} [isBad]
 * @property {string} [state] of the partitions that it counts
 */

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {number} now
 * @returns {View}
 */
export function summaryView(address, group, now) {
  const g = group.summary;
  const [first, ...rest] = g.job ? jobTiles(g) : streamTiles(group, now);

  /** @param {Tile} tile */
  const tileView = ({ title, text, isBad, state }) => html`
    <div key=${title} class=${isBad ? "bad" : ""}>
      <dt>${title}</dt>
      <dd>${state ? filterLink(address, `state:${state}`, text) : text}</dd>
    </div>
  `;

  return html`
    <dl id="sums">${[first, ...troubleTiles(g), ...rest, ...limitTiles(group)].map(tileView)}</dl>
    ${g.job && progressBar(g)}
  `;
}

/**
 * @param {GroupContent} group
 * @param {number} now
 * @returns {Tile[]}
 */
function streamTiles(group, now) {
  const g = group.summary;
  const members = g.members + g.clients;

  const tiles = [
    {
      title: "Partitions owned",
      text: `${count(g.owned)} of ${count(g.partitions)}`,
      isBad: g.needs_attention && g.unowned > 0,
    },
    { title: "Members", text: count(members), isBad: g.needs_attention && members === 0 },
    { title: "Events/s", text: perSecond(group.rate) },
  ];

  if (g.lag !== undefined) {
    tiles.push({ title: "Lag", text: count(g.lag) });
  }

  if (group.behind_seconds !== undefined) {
    tiles.push({ title: "Furthest behind", text: duration(group.behind_seconds) });
  }

  tiles.push({
    title: "Oldest checkpoint",
    text: group.oldest_checkpoint ? ago(group.oldest_checkpoint, now) : "none",
  });

  return tiles;
}

/**
 * @param {GroupRow} g
 * @returns {Tile[]}
 */
function jobTiles(g) {
  return [
    { title: "Parts done", text: `${count(g.finished)} of ${count(g.partitions)}` },
    { title: "Running", text: count(g.owned) },
    { title: g.unowned > 0 ? "Unowned" : "Waiting", text: count(g.waiting + g.unowned), isBad: g.unowned > 0 },
    { title: "Failed", text: count(g.failed), isBad: g.failed > 0, state: g.failed > 0 ? "failed" : "" },
  ];
}

/**
 * Returns the tiles that appear only while they count something.
 * @param {GroupRow} g
 * @returns {Tile[]}
 */
function troubleTiles(g) {
  const counts = [
    { title: "Partitions losing events", n: g.expiring, isBad: true, state: "losing events" },
    { title: "Stuck", n: g.stuck, isBad: true, state: "stuck" },
    { title: "Failing", n: g.failing, isBad: true, state: "failing" },
    { title: "Abandoned", n: g.abandoned ?? 0, isBad: g.needs_attention, state: "abandoned" },
    { title: "Paused", n: g.paused, state: "paused" },
  ];

  return counts.filter(({ n }) => n > 0).map(({ n, ...tile }) => ({ ...tile, text: count(n) }));
}

/**
 * @param {GroupContent} group
 * @returns {Tile[]}
 */
function limitTiles({ never_stuck: isNever, stuck_after_seconds: seconds }) {
  return isNever || seconds ? [{ title: "Stuck-after limit", text: isNever ? "never" : duration(seconds) }] : [];
}

/**
 * @param {GroupRow} g
 * @returns {View}
 */
function progressBar(g) {
  const waiting = g.partitions - g.finished - g.failed - g.owned;
  const parts = Object.entries({ done: g.finished, failed: g.failed, running: g.owned, waiting });

  return html`
    <p id="progress" aria-hidden="true">
      ${parts.map(([kind, n]) => html`<span class=${kind} style=${{ flexGrow: n }}></span>`)}
    </p>
  `;
}
