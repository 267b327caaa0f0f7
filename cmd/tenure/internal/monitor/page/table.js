// Tables. The monitor filters, sorts and pages them, so each control only changes the address.

import { linkTo } from "./address.js";
import { count, unknown } from "./format.js";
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
 * Returns a table without the columns that are empty in every row. While its rows are loading, it keeps its headings,
 * because one of them may have the focus.
 * @template {{is_problem?: boolean}} R
 * @param {Table<R>} table
 * @param {R[] | undefined} rows
 * @returns {View}
 */
export function tableOf(table, rows) {
  /** @param {View} cell */
  const hasValue = (cell) => Boolean(cell) && cell !== unknown;
  const columns = table.columns.filter((column) => rows?.some((row) => hasValue(column.cell(row))) ?? true);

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
        <tbody>${rows?.map(line)}</tbody>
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
    return html`<p class="none">None of the ${count(rows.total)} ${noun} matches “${address.filter.trim()}”.</p>`;
  }

  /** @param {string} sort */
  const linkToOrder = (sort) => linkTo({ ...address, sort, page: "" });

  return [
    tableOf({ ...table, order: address.sort, linkToOrder }, rows?.rows),
    rows ? pager(address, rows) : html`<p class="none">Not loaded yet.</p>`,
  ];
}

/**
 * Returns which rows a table shows, unless that is all, with links to its other pages.
 * @param {Address} address
 * @param {Rows<unknown>} rows
 * @returns {View}
 */
function pager(address, { rows, total, matches, page, pages, first }) {
  if (rows.length === total) {
    return null;
  }

  /**
   * @param {string} text
   * @param {number} to
   */
  const link = (text, to) =>
    to >= 1 &&
    to <= pages &&
    html`<a key=${text} href=${linkTo({ ...address, page: to > 1 ? String(to) : "" })}>${text}</a>`;

  const range = pages > 1 ? `${count(first)} to ${count(first + rows.length - 1)} of ` : "";
  const filtered = matches < total ? ` matching, of ${count(total)} in all` : "";

  return html`
    <p class="pager">
      <span>${range}${count(matches)}${filtered}</span>
      ${link("Previous", page - 1)}
      ${link("Next", page + 1)}
    </p>
  `;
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
