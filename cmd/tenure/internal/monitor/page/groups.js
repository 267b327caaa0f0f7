// The list of all groups.

import { linkTo } from "./address.js";
import { count, unknown } from "./format.js";
import { filterField, mainTable } from "./table.js";
import { html, path } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { Column } from "./table.js" */
/** @import { View } from "./text.js" */
/** @import { GroupRow, Rows } from "./types.js" */

/** @type {Column<GroupRow>[]} */
const columns = [
  {
    title: "Group",
    sort: "group",
    kind: "name",
    cell: (g) => html`<a href=${linkTo({ group: g.group })}>${path(g.name.split("/"))}</a>`,
  },
  {
    title: "Owned",
    sort: "owned",
    kind: "number",
    cell: (g) => (g.job || g.later_format ? unknown : `${count(g.owned)} of ${count(g.partitions)}`),
  },
  {
    title: "Members",
    sort: "members",
    kind: "number wide",
    cell: (g) => (g.later_format ? unknown : count(g.members + g.clients)),
  },
  { title: "Lag", sort: "lag", kind: "number", cell: (g) => count(g.lag) },
  { title: "Notes", sort: "notes", kind: "why state", cell: (g) => g.notes && notes(g.notes) },
];

/**
 * Returns notes in which a number stays on the line of its word.
 * @param {string} text
 * @returns {View}
 */
function notes(text) {
  return text.split(/(?<=,) /).map((note) => [html`<span class="word">${note}</span>`, " "]);
}

/**
 * @param {Address} address
 * @param {Rows<GroupRow> | undefined} groups
 * @returns {View}
 */
export function groupsView(address, groups) {
  const none = html`<p class="none">There are no groups yet. A group appears when its first member starts.</p>`;

  return html`
    <section id="groups" class="card listing">
      <div class="bar"><h1>Groups</h1>${filterField(address, "groups")}</div>
      ${mainTable(address, "groups", { columns, key: (g) => g.group }, groups)}
      ${groups?.total === 0 && none}
    </section>
  `;
}
