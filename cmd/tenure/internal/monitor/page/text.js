// Names, prose and advice. The templates insert every string as text, never as HTML.

import htm from "./lib/htm.js";
import { h } from "./lib/preact.js";

/** @import { Advice, Owners } from "./types.js" */
/** @typedef {import("./lib/preact.js").ComponentChildren} View */

export const html = htm.bind(h);

// Colors that color-blind people can distinguish (Okabe and Ito), and some others.
const palette = ["#0072B2", "#E69F00", "#009E73", "#CC79A7", "#56B4E9", "#8C6BB1", "#A6A200", "#D55E00"];

/**
 * Returns a name that prefers to break after its punctuation.
 * @param {string} text
 * @param {RegExp} after
 * @returns {View}
 */
export function name(text, after = /(?<=[-./_])/) {
  return text.split(after).map((part, i) => (i > 0 ? [html`<wbr />`, part] : part));
}

/**
 * Returns a text that never breaks inside a flag or a shortened name.
 * @param {string} text
 * @returns {View}
 */
export function prose(text) {
  const parts = text.split(/((?<!\S)(?:--?\w|…)\S*)/);
  return parts.map((part, i) => (i % 2 === 1 ? html`<span class="word">${part}</span>` : name(part, /(?<=\/)/)));
}

/**
 * Returns a paragraph for each step, with its command on a line of its own.
 * @param {Advice[]} steps
 * @returns {View}
 */
export function advice(steps = []) {
  return steps.map(
    ({ text, command }) => html`<p class="step">${prose(text)} ${command && html`<code>${prose(command)}</code>`}</p>`,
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
