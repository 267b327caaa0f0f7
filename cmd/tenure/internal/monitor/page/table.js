// Tables. The monitor filters, sorts and pages them, so each control only changes the address.

import { linkTo } from "./address.js";
import { count } from "./format.js";
import { html } from "./text.js";

/** @import { Address } from "./address.js" */
/** @import { View } from "./text.js" */
/** @import { Rows } from "./types.js" */

/**
 * @template R
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: R) => View} cell
 * @property {string} [sort] its name in the address, if it can be sorted by
 * @property {string} [name] the monitor's name for it. Defaults to sort
 * @property {string} [kind] its classes: "number" aligns it right and sorts it descending; "wide" hides it on phones
 */

/**
 * @template R
 * @typedef {object} Table
 * @property {Column<R>[]} columns
 * @property {(row: R) => string} key
 * @property {string} order as in the address
 * @property {(order: string) => string} linkToOrder
 */

/**
 * Returns a table without the columns that are empty on all its pages, unless it is sorted by one. While its rows are
 * loading, it keeps its headings, because one of them may have the focus.
 * @template {{is_problem?: boolean}} R
 * @param {Table<R>} table
 * @param {Rows<R> | undefined} rows
 * @returns {View}
 */
export function tableOf(table, rows) {
  const shown = [...(rows?.filled ?? []), table.order.replace(/^-/, "")];
  const columns = table.columns.filter(({ sort, name = sort }) => !rows || (name && shown.includes(name)));

  /** @param {R} row */
  const line = (row) => html`
    <tr key=${table.key(row)} class=${row.is_problem ? "problem" : ""}>
      ${columns.map((column) => html`<td key=${column.title} class=${column.kind}>${column.cell(row)}</td>`)}
    </tr>
  `;

  return html`
    <div class="scroll">
      <table>
        <thead><tr>${columns.map((column) => heading(table, column))}</tr></thead>
        <tbody>${rows?.rows.map(line)}</tbody>
      </table>
    </div>
  `;
}

/**
 * Returns the heading of a column. Its link sorts by it, then reverses that, and then restores the default order.
 * @template R
 * @param {Table<R>} table
 * @param {Column<R>} column
 * @returns {View}
 */
function heading(table, { title, sort, kind }) {
  if (!sort) {
    return html`<th key=${title} scope="col" class=${kind}>${title}</th>`;
  }

  const cycle = kind?.includes("number") ? [`-${sort}`, sort, ""] : [sort, `-${sort}`, ""];
  const next = cycle[(cycle.indexOf(table.order) + 1) % cycle.length];
  const direction = new Map([
    [sort, "ascending"],
    [`-${sort}`, "descending"],
  ]).get(table.order);

  return html`
    <th key=${title} scope="col" class=${kind} aria-sort=${direction}>
      <a href=${table.linkToOrder(next)}>${title}</a>
    </th>
  `;
}

/**
 * Returns the table that the address filters, sorts and pages.
 * @template {{is_problem?: boolean}} R
 * @param {Address} address
 * @param {string} noun for its rows, in the plural
 * @param {Pick<Table<R>, "columns" | "key">} table
 * @param {Rows<R> | undefined} rows
 * @returns {View}
 */
export function mainTable(address, noun, table, rows) {
  if (rows && rows.total > 0 && rows.matches === 0) {
    return html`<p class="none">None of the ${count(rows.total)} ${noun} matches “<bdi>${address.filter.trim()}</bdi>”.</p>`;
  }

  /** @param {string} sort */
  const linkToOrder = (sort) => linkTo({ ...address, sort, page: "" });

  return [tableOf({ ...table, order: address.sort, linkToOrder }, rows), pager(address, rows)];
}

/**
 * Returns which rows a table shows, unless that is all, with links to its other pages. One of these may have the focus,
 * so they stay while the rows are loading, and on the first and the last page.
 * @param {Address} address
 * @param {Rows<unknown> | undefined} rows
 * @returns {View}
 */
function pager(address, rows) {
  if (rows && rows.rows.length === rows.total) {
    return null;
  }

  const page = rows?.page ?? Math.max(1, Number.parseInt(address.page, 10) || 1);
  const pages = rows?.pages ?? Infinity;

  /**
   * @param {string} text
   * @param {number} to
   */
  const link = (text, to) => {
    const exists = to >= 1 && to <= pages;
    const href = exists ? linkTo({ ...address, page: to > 1 ? String(to) : "" }) : undefined;

    return html`<a key=${text} href=${href} role="link" tabindex="0" aria-disabled=${!exists}>${text}</a>`;
  };

  return html`
    <p class="pager">
      <span>${rows ? rangeOf(rows) : "Not loaded yet."}</span>
      ${pages > 1 && [link("Previous", page - 1), link("Next", page + 1)]}
    </p>
  `;
}

/** @param {Rows<unknown>} rows */
function rangeOf({ rows, total, matches, pages, first }) {
  const range = pages > 1 ? `${count(first)} to ${count(first + rows.length - 1)} of ` : "";
  const filtered = matches < total ? ` matching, of ${count(total)} in all` : "";

  return `${range}${count(matches)}${filtered}`;
}

/**
 * Returns a link that filters the main table.
 * @param {Address} address
 * @param {string} filter
 * @param {View} text
 * @returns {View}
 */
export function filterLink(address, filter, text) {
  /**
   * If the address has that filter already, the link alone would do nothing.
   * @param {MouseEvent & {currentTarget: HTMLAnchorElement}} event
   */
  const showTable = (event) => {
    if (event.currentTarget.href === location.href) {
      document.querySelector(".listing")?.scrollIntoView();
    }
  };

  return html`<a href=${linkTo({ ...address, filter, page: "" })} onClick=${showTable}>${text}</a>`;
}

/**
 * Returns the field for the filter of the main table. The page listens for its input.
 * @param {Address} address
 * @param {string} noun
 * @returns {View}
 */
export function filterField(address, noun) {
  return html`
    <input type="search" class="filter" value=${address.filter}
      placeholder="Filter (press /)" aria-label="Filter ${noun}" />
  `;
}
