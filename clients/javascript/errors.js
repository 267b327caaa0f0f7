/** Thrown when a call to the store fails. */
export class TenureError extends Error {
  /**
   * @param {string} code an error name from docs/serve-protocol.md, or 'no_service'
   * @param {string} message
   * @param {boolean} transient whether a retry can succeed. It is not named retryable, because the SDK skips the rest
   * of a batch if the handler throws an error with that property
   */
  constructor(code, message, transient) {
    super(message);
    this.name = 'TenureError';
    this.code = code;
    this.transient = transient;
  }
}

/** Thrown when another consumer owns the partition, or has owned it in the meantime. The checkpoint was not written. */
export class OwnershipLostError extends TenureError {
  constructor(message) {
    super('ownership_lost', message, false);
    this.name = 'OwnershipLostError';
  }
}

/** Converts the error object of a response to a TenureError. */
export function toError({ message, data }) {
  if (data.name === 'ownership_lost') return new OwnershipLostError(message);
  return new TenureError(data.name, message, data.retry);
}
