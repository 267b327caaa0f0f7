// The address holds the whole view:
//
//   #/                                    all groups
//   #/NAMESPACE/STREAM/GROUP              one group
//   #/NAMESPACE/STREAM/GROUP/PARTITION    with one partition open
//
// Each may have a query, as in #/local/shop/billing?filter=acme&sort=-lag&page=2.

/**
 * @typedef {object} Address
 * @property {string} group percent-encoded; "" for all groups
 * @property {string} partition the one that is open, or ""
 * @property {string} filter of the groups, or of the partitions
 * @property {string} sort the column of that table, after a "-" if the order is descending
 * @property {string} page of that table
 * @property {string} members like sort, for the table of members
 * @property {string} minutes the length of the chart
 */

const queryKeys = /** @type {const} */ (["filter", "sort", "page", "members", "minutes"]);

/**
 * Returns the address in the fragment of a URL.
 * @param {string} fragment
 * @returns {Address}
 */
export function parseAddress(fragment) {
  const [, path = "", query = ""] = fragment.match(/^#\/([^?]*)\??(.*)$/s) ?? [];
  const segments = path.split("/").filter(Boolean).map(decode);
  const values = new URLSearchParams(query);

  return {
    group: segments.slice(0, 3).map(encodeURIComponent).join("/"),
    partition: segments.slice(3).join("/"),
    filter: values.get("filter") ?? "",
    sort: values.get("sort") ?? "",
    page: values.get("page") ?? "",
    members: values.get("members") ?? "",
    minutes: values.get("minutes") ?? "",
  };
}

/**
 * Returns the fragment of a URL for an address. Omitted fields have their defaults.
 * @param {Partial<Address>} address
 * @returns {string}
 */
export function linkTo(address) {
  const path = [address.group, encodeURIComponent(address.partition ?? "")].filter(Boolean).join("/");

  const query = new URLSearchParams();
  for (const key of queryKeys) {
    if (address[key]) {
      query.set(key, address[key]);
    }
  }

  return `#/${path}${query.size > 0 ? "?" : ""}${query}`;
}

/**
 * Returns the names of the namespace, the stream and the group, as far as the address has them.
 * @param {Address} address
 * @returns {string[]}
 */
export function namesIn(address) {
  return address.group.split("/").map(decode);
}

/**
 * Decodes a segment. One that was typed with a plain "%" stays as it is.
 * @param {string} segment
 */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}
