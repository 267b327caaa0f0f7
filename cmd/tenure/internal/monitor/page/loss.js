// The notice above the list of groups, after etcd has lost its data.

import { linkTo } from "./address.js";
import { clock, count } from "./format.js";
import { advice, html, path } from "./text.js";

/** @import { View } from "./text.js" */
/** @import { LossNotice, NoticePart } from "./types.js" */

/**
 * @param {LossNotice} loss
 * @param {number} now
 * @returns {View}
 */
export function lossView(loss, now) {
  const noticed = loss.noticed_at && html`<small>noticed at ${clock(loss.noticed_at, now)}</small>`;

  return html`
    <section id="loss" class=${loss.is_problem ? "problem" : ""} aria-labelledby="loss-title">
      <p id="loss-title" role="alert"><strong>etcd has lost its data</strong> ${noticed}</p>
      <dl>${loss.parts.map(partView)}</dl>
    </section>
  `;
}

/**
 * @param {NoticePart} part
 * @returns {View}
 */
function partView({ title, groups, more, do: steps }) {
  const links = groups?.map((g) => html`<a href=${linkTo({ group: g.group })}>${path(g.name.split("/"))}</a>`);

  return html`
    <div>
      <dt>${title}</dt>
      <dd>
        ${links && html`<p class="links">${links}${more && html`<span>and ${count(more)} more</span>`}</p>`}
        ${advice(steps)}
      </dd>
    </div>
  `;
}
