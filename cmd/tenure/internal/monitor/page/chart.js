// The chart of owners over time. It has a line for each partition, with a bar for each of its spans.

import { linkTo } from "./address.js";
import { clock, count } from "./format.js";
import { colorOf, html, nameOf, owner } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { View } from "./text.js" */
/** @import { ChartLine, GroupContent, Owners } from "./types.js" */

const lengths = ["1", "2", "5", "10"]; // in minutes
const defaultLength = "2";

/** Above this many lines, the chart has several columns if there is room. */
const maxLines = 64;

/** The legend names at most this many owners. */
const maxOwners = 16;

const ruler = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/** @typedef {{from: number, to: number}} Period */

/**
 * A span, as far as the chart shows it.
 * @typedef {object} Bar
 * @property {Period} period
 * @property {string} ownerID
 * @property {string} state
 */

/**
 * @param {Address} address
 * @param {GroupContent} group
 * @param {number} now
 * @param {boolean} isFrozen nothing is known after now
 * @returns {View}
 */
export function chartView(address, group, now, isFrozen) {
  const { chart, owners, total } = group;
  const minutes = lengths.includes(address.minutes) ? address.minutes : defaultLength;
  const shown = { from: now - Number(minutes) * 60_000, to: now };

  const lines = chart.map((line) => ({ partition: line.partition, bars: barsOf(line, group.outages, shown) }));
  const isSome = total > chart.length;

  /** @param {string} length */
  const lengthLink = (length) => {
    const link = linkTo({ ...address, minutes: length === defaultLength ? "" : length });
    return html`<a href=${link} aria-current=${length === minutes}>${length} min</a>`;
  };

  /** @param {{partition: string, bars: Bar[]}} line */
  const lineView = ({ partition, bars }) => html`
    <a key=${partition} class="line" href=${linkTo({ ...address, partition })} tabindex="-1" title=${partition}>
      ${label(partition)}
      <span class="track">${bars.map((bar) => barView(bar, shown, owners))}</span>
    </a>
  `;

  // All labels have the same width, so that all tracks have the same scale.
  const widest = widthOfLabels(chart.map((line) => line.partition));
  const style = { "--label": `min(${widest}px + 1em, 35%)` };
  const size = chart.length > maxLines ? "long" : "";
  const allBars = lines.flatMap((line) => line.bars);

  return html`
    <section id="chart" class="card ${size}" style=${style} aria-labelledby="chart-title">
      <div class="bar">
        <h2 id="chart-title">
          Owners over time
          ${isSome && html`<small>${chart.length} of ${count(total)} partitions, problems first</small>`}
        </h2>
        <nav id="lengths" aria-label="How far back">${lengths.map(lengthLink)}</nav>
      </div>
      <div id="lines" role="img" aria-label="The table of partitions lists the current owners.">
        ${lines.map(lineView)}
      </div>
      <p id="axis">
        <span>${minutes} min ${isFrozen ? "earlier" : "ago"}</span>
        <span class="columns">in each column</span>
        <span>${isFrozen ? clock(now, now) : "now"}</span>
      </p>
      ${legend(allBars, owners)}
    </section>
  `;
}

/**
 * Returns the bars of a line that overlap a period. Outages of etcd come last, so that they cover the others.
 * @param {ChartLine} line
 * @param {GroupContent["outages"]} outages
 * @param {Period} shown
 * @returns {Bar[]}
 */
function barsOf({ spans }, outages, shown) {
  const known = spans.map((span, i) => ({
    period: { from: Date.parse(span.since), to: i + 1 < spans.length ? Date.parse(spans[i + 1].since) : Infinity },
    ownerID: span.owner_id ?? "",
    state: span.state === "finished" ? "done" : (span.state ?? ""),
  }));

  const unknown = outages.map(({ from, to }) => ({
    period: { from: Date.parse(from), to: Date.parse(to) },
    ownerID: "",
    state: "unknown",
  }));

  return [...known, ...unknown].filter((bar) => bar.period.to >= shown.from && (bar.ownerID || bar.state));
}

/**
 * @param {Bar} bar
 * @param {Period} shown
 * @param {Owners} owners
 * @returns {View}
 */
function barView({ period, ownerID, state }, shown, owners) {
  /** @param {number} at */
  const percentAt = (at) => 100 * Math.min(1, Math.max(0, (at - shown.from) / (shown.to - shown.from)));

  const style = {
    right: `${100 - percentAt(period.to)}%`,
    width: `${percentAt(period.to) - percentAt(period.from)}%`,
    backgroundColor: ownerID && colorOf(owners, ownerID),
  };

  const title = [nameOf(owners, ownerID), wordsFor(state)].filter(Boolean).join(", ");
  return html`<span class=${state} style=${style} title=${title}></span>`;
}

/** @param {string} state */
function wordsFor(state) {
  return state === "unknown" ? "etcd was unreachable" : state;
}

/**
 * Returns the width of the widest label in pixels. The number of its characters would not tell.
 * @param {string[]} ids
 */
function widthOfLabels(ids) {
  // The size is that of #chart in page.css.
  ruler.font = `11px ${getComputedStyle(document.body).fontFamily}`;
  return Math.ceil(Math.max(...ids.map((id) => ruler.measureText(id).width)));
}

/**
 * Returns the label of a line. If it is too wide, its middle is cut, because IDs often share their start or their end.
 * That takes two boxes, which would swap the halves of a name in Hebrew, and tear joined letters and emoji apart. So
 * names in other scripts than Latin stay in one box, and are cut at their end.
 * @param {string} id
 * @returns {View}
 */
function label(id) {
  const [, start = id, end] = id.match(/^([\p{Script=Latin}\p{Mark} -~]+)([ -~]{6})$/u) ?? [];
  return html`<span class="label"><bdi>${start}</bdi>${end && html`<span>${end}</span>`}</span>`;
}

/**
 * @param {Bar[]} bars
 * @param {Owners} owners
 * @returns {View}
 */
function legend(bars, owners) {
  const ids = [...new Set(bars.map((bar) => bar.ownerID).filter(Boolean))];
  ids.sort(new Intl.Collator("en", { numeric: true }).compare);

  const states = [...new Set(bars.map((bar) => bar.state).filter(Boolean))].sort();

  return html`
    <ul id="legend" aria-label="Owners and their colors">
      ${ids.slice(0, maxOwners).map((id) => html`<li>${owner(owners, id)}</li>`)}
      ${ids.length > maxOwners && html`<li>and ${ids.length - maxOwners} more</li>`}
      ${states.map((state) => html`<li><span class="swatch ${state}"></span>${wordsFor(state)}</li>`)}
    </ul>
  `;
}
