// Names, prose and advice. The templates insert every string as text, never as HTML.

import htm from "./lib/htm.js";
import { h } from "./lib/preact.js";

/** @import { Advice, Owners } from "./types.js" */
/** @typedef {import("./lib/preact.js").ComponentChildren} View */

export const html = htm.bind(h);

// Colors that color-blind people can distinguish (Okabe and Ito), and some others.
const palette = ["#0072B2", "#E69F00", "#009E73", "#CC79A7", "#56B4E9", "#8C6BB1", "#A6A200", "#D55E00"];

/**
 * Returns a text that prefers to break at certain places.
 * @param {string} text
 * @param {RegExp} at
 * @returns {View}
 */
function breakable(text, at) {
  return text.split(at).map((part, i) => (i > 0 ? [html`<wbr />`, part] : part));
}

/**
 * Returns a name that prefers to break after its punctuation. If it reads from right to left, it does not change places
 * with what follows.
 * @param {string} text
 * @returns {View}
 */
export function name(text) {
  return html`<bdi>${breakable(text, /(?<=[-./_])/)}</bdi>`;
}

/**
 * Returns the name of a group, whose segments are in the same order in any script.
 * @param {string[]} segments
 * @param {string} separator
 * @returns {View}
 */
export function path(segments, separator = "/") {
  return segments.map((segment, i) => (i > 0 ? [separator, html`<wbr />`, name(segment)] : name(segment)));
}

/**
 * Returns a text that does not break inside a flag, or a shortened or quoted name, unless that is longer than a line. A
 * quoted name stays between its quotes in any script.
 * @param {string} text
 * @returns {View}
 */
export function prose(text) {
  const parts = text.split(/((?<!\S)(?:(?:--?\w|…)\S*|"[^"]*"|\$?'[^']*'))/);

  return parts.map((part, i) => {
    if (i % 2 === 0) {
      return breakable(part, /(?<=\/)/);
    }

    const [, open, quoted, close] = part.match(/^(\$?["'])(.*)(["'])$/s) ?? [];
    return html`<span class="word">${open ? [open, path(quoted.split("/")), close] : part}</span>`;
  });
}

/**
 * Returns a paragraph for each step, with its command on a line of its own. Another command gets other nodes, so one
 * that is selected never turns into another.
 * @param {Advice[]} steps
 * @returns {View}
 */
export function advice(steps = []) {
  return steps.map(
    ({ text, command }) => html`
      <p key=${command ?? text} class="step">${prose(text)} ${command && html`<code>${prose(command)}</code>`}</p>
    `,
  );
}

/**
 * @param {Owners} owners
 * @param {string} id
 */
export function nameOf(owners, id) {
  return Object.hasOwn(owners, id) ? owners[id].name : id;
}

/**
 * @param {Owners} owners
 * @param {string} id
 */
export function colorOf(owners, id) {
  const n = Object.hasOwn(owners, id) ? owners[id].color : 0;

  // The golden angle keeps neighbors apart.
  return palette[n] ?? `hsl(${(n * 137.5) % 360} 55% 50%)`;
}

/**
 * Returns the name of an owner after its color.
 * @param {Owners} owners
 * @param {string} id
 * @returns {View}
 */
export function owner(owners, id) {
  const text = nameOf(owners, id);

  return html`
    <span class=${text.length > 14 ? "owner" : "owner short"} title=${id}>
      <span class="swatch" style=${{ background: colorOf(owners, id) }}></span>${name(text)}
    </span>
  `;
}
