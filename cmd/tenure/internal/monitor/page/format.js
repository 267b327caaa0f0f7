// Numbers and times as text.

/** @import { Integer } from "./types.js" */

/** What a cell has in place of an unknown value. */
export const unknown = "–";

const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/**
 * Formats a number. A negative one is unknown.
 * @param {Integer | undefined} n
 */
export function count(n) {
  if (n === undefined || Number(n) < 0) {
    return unknown;
  }

  return numbers.format(typeof n === "string" ? BigInt(n) : n);
}

/**
 * Formats events per second, as the command does. Only a rate of 0 reads as 0.
 * @param {number} rate
 */
export function perSecond(rate) {
  if (rate <= 0 || rate >= 10) {
    return count(rate);
  }

  return rate < 0.05 ? "<0.1" : rate.toFixed(1);
}

/** @param {number | undefined} share */
export function percent(share) {
  return share === undefined ? unknown : `${count(100 * share)} %`;
}

/**
 * Formats seconds in at most two units, as the command does.
 * @param {number | undefined} seconds
 */
export function duration(seconds) {
  if (seconds === undefined) {
    return unknown;
  }

  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);

  /** @param {number} n */
  const twoDigits = (n) => String(n).padStart(2, "0");

  if (seconds < 60) {
    return `${seconds}s`;
  }

  if (minutes < 60) {
    return `${minutes}m${twoDigits(seconds % 60)}s`;
  }

  if (hours < 24) {
    return `${hours}h${twoDigits(minutes % 60)}m`;
  }

  return `${Math.floor(hours / 24)}d${twoDigits(hours % 24)}h`;
}

/**
 * Formats the time since then.
 * @param {string | undefined} then
 * @param {number} now
 */
export function ago(then, now) {
  return then ? duration(Math.max(0, Math.floor((now - Date.parse(then)) / 1000))) : unknown;
}

/**
 * Formats a time of day, with its date unless that is today's. All times on the page are in UTC: some are in the
 * monitor's texts, and people in several zones discuss the same link.
 * @param {string | number} at
 * @param {number} now
 */
export function clock(at, now) {
  const [date, time] = new Date(at).toISOString().split(/[T.]/);
  const isToday = new Date(now).toISOString().startsWith(`${date}T`);

  return isToday ? `${time} UTC` : `${date} ${time} UTC`;
}
