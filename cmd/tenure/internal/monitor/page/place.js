// The place on the page: how far it is scrolled, and what has the focus.

/** @import { Address } from "./address.js" */

/** Keeps the scroll position in the browser's history, for a reload and for the way back. */
export function keepPlace() {
  // The browser would restore it before the monitor has responded, while the page is still short.
  history.scrollRestoration = "manual";

  // Browsers limit how often a page may change its history.
  let timer = 0;
  addEventListener("scroll", () => {
    const address = location.hash;

    clearTimeout(timer);
    timer = setTimeout(() => location.hash === address && savePlace(), 100);
  });
}

function savePlace() {
  history.replaceState({ top: scrollY }, "");
}

/**
 * Goes to the place for an address that has just been drawn.
 * @param {Address | undefined} before the address that was drawn before
 * @param {Address} address
 */
export function goToPlace(before, address) {
  const isNewGroup = before?.group !== address.group;
  const listing = document.querySelector(".listing");
  const hasOtherRows = address.page !== before?.page || address.filter !== before.filter;
  const isTyping = document.activeElement?.matches(".filter");

  if (history.state && (isNewGroup || (hasOtherRows && !isTyping))) {
    scrollTo(0, history.state.top);
  } else if (isNewGroup && !(address.filter || address.page || address.sort)) {
    scrollTo(0, 0);
  } else if ((isNewGroup || hasOtherRows) && !isTyping) {
    listing?.scrollIntoView();
  }

  // A new entry has no place yet, and the user need not scroll before a reload.
  if (!history.state) {
    savePlace();
  }

  if (address.partition && (isNewGroup || address.partition !== before.partition)) {
    document.getElementById("close")?.focus({ preventScroll: true });
  } else if (!isNewGroup && before.partition && !address.partition && !isTyping) {
    const links = document.querySelectorAll(`a[data-partition="${CSS.escape(before.partition)}"]`);
    /** @type {HTMLElement | undefined} */ (links[0])?.focus({ preventScroll: true });
  }
}
