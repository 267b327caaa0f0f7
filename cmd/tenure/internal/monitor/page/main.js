// The entry point. It keeps the address, the monitor's responses and the drawing in step.

import { linkTo, parseAddress } from "./address.js";
import { Connection, MovesConnection } from "./connection.js";
import { render } from "./lib/preact.js";
import { pageView, titleOf } from "./page.js";
import { goToPlace, keepPlace } from "./place.js";

/** @import { Address } from "./address.js" */

/** For this long, the previous view stays while the next one loads. An empty page in between would flicker. */
const patience = 300;

class App {
  #connection = new Connection(() => this.#received());
  #moves = new MovesConnection(() => this.#draw());

  #address = parseAddress(location.hash);
  #waitsUntil = 0;

  /** @type {Address | undefined} the latest address that was drawn with its response */
  #placed;

  start() {
    addEventListener("hashchange", () => this.#followAddress());
    addEventListener("input", (event) => this.#filter(/** @type {HTMLInputElement} */ (event.target).value));
    addEventListener("focusin", (event) => this.#focused(/** @type {Element} */ (event.target)));
    addEventListener("keydown", (event) => this.#press(event));

    // Ages and the chart move on even if nothing changes.
    setInterval(() => this.#draw(), 1000);

    keepPlace();
    this.#followAddress();
  }

  #followAddress() {
    this.#address = parseAddress(location.hash);
    this.#connection.follow(this.#address);

    this.#waitsUntil = performance.now() + patience;
    setTimeout(() => this.#draw(), patience + 1);
  }

  /**
   * Changes the address without an entry in the browser's history.
   * @param {Partial<Address>} changes
   */
  #replace(changes) {
    history.replaceState(history.state, "", linkTo({ ...this.#address, ...changes }));
    this.#followAddress();
  }

  /** @param {string} filter */
  #filter(filter) {
    this.#replace({ filter, page: "" });
  }

  /** @param {Element} element */
  #focused(element) {
    // The panel would cover the field.
    if (element.matches(".filter") && this.#address.partition) {
      this.#replace({ partition: "" });
    }
  }

  #received() {
    const address = this.#address;
    const content = this.#connection.contentFor(address);
    if (content?.moved) {
      this.#replace({ partition: "", ...content.moved });
      return;
    }

    this.#waitsUntil = 0;
    this.#draw();

    if (!this.#connection.isCut && this.#placed !== address) {
      goToPlace(this.#placed, address);
      this.#placed = address;
    }

    const open = content?.group?.partition;
    this.#moves.follow(address, open ? `${open.owner_id} ${open.since}` : undefined);
  }

  #draw() {
    if (performance.now() < this.#waitsUntil) {
      return;
    }

    const address = this.#address;
    const connection = this.#connection;
    const view = pageView({
      address,
      content: connection.contentFor(address),
      history: this.#moves.answerFor(address),
      isCut: connection.isCut,
      isWaiting: connection.isWaiting,
      heardAt: connection.heardAt,
      now: connection.now(),
    });

    document.title = titleOf(address);
    render(view, /** @type {HTMLElement} */ (document.getElementById("page")));
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    if (event.ctrlKey || event.metaKey || event.altKey) {
      return;
    }

    const field = /** @type {HTMLInputElement | null} */ (document.querySelector(".filter"));
    const isTyping = event.target === field;

    if (event.key === "/" && !isTyping) {
      event.preventDefault();
      field?.focus();
    } else if (event.key === "Escape" && isTyping) {
      field?.blur();
      this.#filter("");
    } else if (event.key === "Escape") {
      location.hash = this.#address.partition ? linkTo({ ...this.#address, partition: "" }) : "#/";
    }
  }
}

new App().start();
