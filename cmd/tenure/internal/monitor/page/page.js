// The whole page, as a function of its address and of what the monitor has sent for that address.

import { linkTo, namesIn } from "./address.js";
import { clock } from "./format.js";
import { groupView } from "./group.js";
import { groupsView } from "./groups.js";
import { lossView } from "./loss.js";
import { partitionView } from "./partition.js";
import { advice, html, name, path, prose } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { MovesAnswer } from "./connection.js" */
/** @import { View } from "./text.js" */
/** @import { Content, Finding } from "./types.js" */

/** Above this many partitions, one is easier to find by its name than in the chart. */
const manyPartitions = 32;

/**
 * @typedef {object} State
 * @property {Address} address
 * @property {Content | undefined} content
 * @property {MovesAnswer | undefined} history of the open partition
 * @property {boolean} isCut the monitor does not respond
 * @property {boolean} isWaiting it may only be slow
 * @property {number} heardAt when it last did, or 0
 * @property {number} now
 */

/**
 * Returns the title of the browser's tab.
 * @param {Address} address
 */
export function titleOf(address) {
  return [address.partition, namesIn(address).join("/"), "Tenure"].filter(Boolean).join(" – ");
}

/**
 * @param {State} state
 * @returns {View}
 */
export function pageView(state) {
  const { address, content, history, isCut, now } = state;
  const isFrozen = isCut || content?.etcd !== undefined;
  const banner = isCut ? disconnection(state) : content?.banner;
  const status = statusOf(state);

  // A link to #main would replace the address.
  const skip = () => document.querySelector("main")?.focus();

  return html`
    <button type="button" class="skip" onClick=${skip}>Skip to the content</button>
    <header>
      <nav aria-label="Breadcrumb">
        <a id="home" href="#/">Tenure</a>
        <span id="where">${address.group && [" / ", path(namesIn(address))]}</span>
      </nav>
      <p id="live" class=${banner ? "off" : content && "on"} role="status">${status}</p>
    </header>
    <ul id="cut" class="findings" role="alert">
      ${banner && html`<li class="problem"><strong>${prose(banner.what)}</strong>${advice(banner.do)}</li>`}
    </ul>
    <main key=${address.group} class=${isFrozen ? "old" : ""} tabindex="-1">
      ${!address.group && content?.loss && lossView(content.loss, now)}
      ${address.group ? namedGroupView(state, isFrozen) : groupsView(address, content?.groups)}
      ${address.partition && content?.group && partitionView(address, content.group, history, now)}
    </main>
  `;
}

/** @param {State} state */
function statusOf({ content, isCut, isWaiting }) {
  if (isCut) {
    return isWaiting ? "stale" : "disconnected";
  }

  if (content?.etcd) {
    return "etcd is unreachable";
  }

  if (content?.banner) {
    return "etcd has a problem";
  }

  return content ? "live" : "connecting";
}

/**
 * @param {State} state
 * @returns {Finding}
 */
function disconnection({ content, isWaiting, heardAt }) {
  const since = heardAt > 0 ? ` since ${clock(heardAt, Date.now())}` : "";
  const shown = content ? " The page shows how it was then." : "";

  return {
    severity: "problem",
    what: `${isWaiting ? "No response from" : "Disconnected from"} the monitor${since}.${shown}`,
    do: [{ text: isWaiting ? "Waiting …" : "Reconnecting …" }],
  };
}

/**
 * Returns the page of a group that need not exist.
 * @param {State} state
 * @param {boolean} isFrozen
 * @returns {View}
 */
function namedGroupView({ address, content, now }, isFrozen) {
  const names = namesIn(address);
  const namespace = names.length === 3 && html`<small>${names.shift()}</small>`;

  let body = /** @type {View} */ (html`<p class="none">Not loaded yet.</p>`);
  if (content?.group) {
    body = groupView(address, content.group, now, isFrozen);
  } else if (content?.missing || content?.refusal) {
    body = missingView(content);
  }

  // The field is far down, and a phone has no key for it.
  const find = () => /** @type {HTMLElement | null} */ (document.querySelector(".filter"))?.focus();
  const isLarge = (content?.group?.summary.partitions ?? 0) > manyPartitions;

  return html`
    <section id="group">
      <div class="bar">
        <h1>${path(names, " / ")}${namespace}</h1>
        ${isLarge && html`<button type="button" id="find" onClick=${find}>Find a partition</button>`}
      </div>
      ${body}
    </section>
  `;
}

/**
 * @param {Content} content
 * @returns {View}
 */
function missingView({ missing, refusal }) {
  // A readable name is a valid address.
  const links = missing?.similar.map((similar) => {
    const group = similar.replace(/[?#]/g, encodeURIComponent);
    return html`<li><a href=${linkTo({ group })}>${path(similar.split("/"))}</a></li>`;
  });

  return html`
    <div id="missing" class="card">
      <p class="bad">There is no such group${missing ? [": ", name(missing.name)] : [". ", refusal]}</p>
      ${links && links.length > 0 && html`<p>Did you mean one of these?</p><ul>${links}</ul>`}
      <p><a href="#/">All groups</a></p>
    </div>
  `;
}
