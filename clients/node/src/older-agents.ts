// Derives from an older agent's text what a newer one reports as a value. No other file may depend
// on the wording of a message.

/** The cause of an error response, in the fields that the agent uses. */
export interface ErrorCause {
  /** A newer agent may send codes that this package does not know. */
  code?: string;
  /** With `unknown_field`: the field of the request. */
  field?: string;
}

/** Returns the cause that agents up to 0.10.0 leave out, if this package acts on it. */
export function deriveCause(message: string): ErrorCause {
  const unknown = /unknown field(?: `([^`]*)`)?/.exec(message);
  if (unknown) return { code: "unknown_field", field: unknown[1] ?? "" };
  if (message.includes("unknown variant")) return { code: "unknown_op" };
  // Version 1 knows `shared` only for a single name.
  if (message.includes("at once are mutexes")) return { code: "unknown_field", field: "shared" };
  return {};
}
