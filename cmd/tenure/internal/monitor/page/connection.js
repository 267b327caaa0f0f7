// The page polls the monitor. It does not hold a connection open, because a browser opens only six to a host, for all
// its tabs together.

/** @import { Address } from "./address.js" */
/** @import { Content, Move } from "./types.js" */

const pollInterval = 100;
const slowInterval = 1000; // after a failure, or for a group that does not exist
const movesInterval = 10_000;
const timeout = 15_000;

/** Without a response for this long, the page is stale. The request continues, because a large group may take longer. */
const staleAfter = 3000;

/** Follows the content for an address. */
export class Connection {
  /** @type {"live" | "waiting" | "failed"} "waiting" means that a response is overdue */
  #state = "live";

  /** The timer for staleAfter, or 0. Another address does not restart it. */
  #deadline = 0;

  /** When the monitor last responded, by its own clock, or 0. */
  heardAt = 0;

  /** How far the monitor's clock is ahead of this one. */
  #ahead = 0;

  /** @type {{address: Address, text: string, content: Content} | undefined} */
  #latest;

  #polling = new AbortController();
  #changed;

  /** @param {() => void} changed is called when there is something new to draw */
  constructor(changed) {
    this.#changed = changed;
  }

  /** Whether the latest request has failed, or its response is overdue. */
  get isCut() {
    return this.#state !== "live";
  }

  /** Whether a response is overdue, but may still come. */
  get isWaiting() {
    return this.#state === "waiting";
  }

  /** Returns the monitor's time. It stands still while nothing newer is known. */
  now() {
    const etcdHeardAt = this.#latest?.content.etcd;
    if (etcdHeardAt) {
      return Date.parse(etcdHeardAt);
    }

    return this.isCut ? this.heardAt : Date.now() + this.#ahead;
  }

  /**
   * Returns what the latest response has for an address, or undefined. This is the only way to get at a response, so
   * nothing that was requested for another view can be drawn.
   * @param {Address} address
   * @returns {Content | undefined}
   */
  contentFor(address) {
    const latest = this.#latest;
    if (latest?.address.group !== address.group) {
      return undefined;
    }

    /** @param {(keyof Address)[]} keys */
    const hasSame = (...keys) => keys.every((key) => latest.address[key] === address[key]);
    const hasTable = hasSame("filter", "sort", "page");
    const { groups, group, moved } = latest.content;

    return {
      ...latest.content,
      moved: hasSame("partition") ? moved : undefined,
      groups: hasTable ? groups : undefined,
      group: group && {
        ...group,
        partitions: hasTable ? group.partitions : undefined,
        members: hasSame("members") ? group.members : undefined,
        partition: hasSame("partition") ? (group.partition ?? null) : undefined,
      },
    };
  }

  /**
   * Polls for an address until it is called for another one.
   * @param {Address} address
   */
  async follow(address) {
    this.#polling.abort();
    this.#polling = new AbortController();
    const { signal } = this.#polling;

    while (!signal.aborted) {
      await this.#poll(address, signal);

      const content = this.#latest?.content;
      await pause(this.isCut || content?.missing || content?.refusal ? slowInterval : pollInterval);
    }
  }

  /**
   * @param {Address} address
   * @param {AbortSignal} signal
   */
  async #poll(address, signal) {
    const { minutes: _onlyForDrawing, ...query } = address;
    this.#deadline ||= setTimeout(() => this.#becomeStale(), staleAfter);

    const answer = await request("state", query, signal);
    if (signal.aborted) {
      return;
    }

    clearTimeout(this.#deadline);
    this.#deadline = 0;

    const wasCut = this.isCut;
    this.#state = answer.status === 200 || answer.status === 400 ? "live" : "failed";
    if (this.isCut) {
      this.#changed();
      return;
    }

    // The header has a resolution of one second.
    const ahead = answer.date - Date.now();
    this.#ahead = Math.abs(ahead) > 2000 ? ahead : 0;
    this.heardAt = Date.now() + this.#ahead;

    const { text } = answer;
    if (wasCut || this.#latest?.address !== address || this.#latest.text !== text) {
      this.#latest = { address, text, content: answer.status === 200 ? JSON.parse(text) : { refusal: text } };
      this.#changed();
    }
  }

  #becomeStale() {
    if (this.#state === "live") {
      this.#state = "waiting";
      this.#changed();
    }
  }
}

/** @typedef {{moves?: Move[], error?: string}} MovesAnswer */

/** Follows the history of the open partition. */
export class MovesConnection {
  /** @type {{subject: string, answer: MovesAnswer} | undefined} */
  #latest;

  #followed = "";
  #polling = new AbortController();
  #changed;

  /** @param {() => void} changed is called when there is something new to draw */
  constructor(changed) {
    this.#changed = changed;
  }

  /**
   * Returns the latest answer for the partition in an address, or undefined.
   * @param {Address} address
   */
  answerFor(address) {
    return this.#latest?.subject === subjectOf(address) ? this.#latest.answer : undefined;
  }

  /**
   * Polls for the partition in an address. It starts over whenever the partition has another ownership.
   * @param {Address} address
   * @param {string | undefined} ownership undefined if no existing partition is open
   */
  async follow(address, ownership) {
    const subject = subjectOf(address);
    const followed = JSON.stringify([subject, ownership]);
    if (followed === this.#followed) {
      return;
    }

    this.#followed = followed;
    this.#polling.abort();
    this.#polling = new AbortController();
    const { signal } = this.#polling;

    while (ownership !== undefined && !signal.aborted) {
      const { status, text } = await request("moves", { group: address.group, partition: address.partition }, signal);
      if (signal.aborted) {
        return;
      }

      this.#latest = { subject, answer: status === 200 ? JSON.parse(text) : { error: text } };
      this.#changed();

      await pause(status === 200 ? movesInterval : slowInterval);
    }
  }
}

/** @param {Address} address */
function subjectOf(address) {
  return `${address.group}/${address.partition}`;
}

/**
 * Sends a request to the monitor. Without a response, the status is 0.
 * @param {string} path
 * @param {Record<string, string>} query
 * @param {AbortSignal} signal
 * @returns {Promise<{status: number, text: string, date: number}>}
 */
async function request(path, query, signal) {
  const given = Object.entries(query).filter(([, value]) => value !== "");

  try {
    const response = await fetch(`${path}?${new URLSearchParams(given)}`, {
      signal: AbortSignal.any([signal, AbortSignal.timeout(timeout)]),
    });

    // A proxy that wants a login may answer with a page of its own.
    if (response.ok && response.headers.get("Content-Type") !== "application/json") {
      throw new Error("not the monitor");
    }

    const text = (await response.text()).trim();
    return { status: response.status, text, date: Date.parse(response.headers.get("Date") ?? "") };
  } catch {
    return { status: 0, text: "the monitor does not respond", date: Number.NaN };
  }
}

/** @param {number} milliseconds */
function pause(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
