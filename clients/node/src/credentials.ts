// Fetches the credentials that the agent needs for a new connection to the store.

import { randomUUID } from "node:crypto";
import { credentialsRequest, warnOnce } from "./protocol.js";
import { Timer } from "./timers.js";

/** A password or a token, not percent-encoded, and optionally a user instead of the URL's. */
export type Credentials = string | { user?: string | undefined; password: string };

export type CredentialProvider = () => Credentials | PromiseLike<Credentials>;

const PROVIDER_TIMEOUT = 10_000;

const ids = new WeakMap<CredentialProvider, string>();

/** @internal Clients with the same provider have the same settings, and so share an agent. */
export function idOf(provider: CredentialProvider): string {
  const id = ids.get(provider) ?? randomUUID();
  ids.set(provider, id);
  return id;
}

/** @internal Never rejects. After a failure it has no password, so the agent keeps the last one. */
export async function nextCredentialsRequest(provider: CredentialProvider): Promise<string> {
  try {
    return credentialsRequest(validate(await callWithTimeout(provider)));
  } catch (error) {
    warnOnce(`the credential provider has failed: ${String(error)}`);
    return credentialsRequest();
  }
}

/** A call that hangs must not stop later ones. */
async function callWithTimeout(provider: CredentialProvider): Promise<Credentials> {
  const { promise: timeout, reject } = Promise.withResolvers<never>();
  const timer = new Timer(() => reject(new Error("it did not return in time")));
  timer.start(PROVIDER_TIMEOUT);

  try {
    return await Promise.race([provider(), timeout]);
  } finally {
    timer.stop();
  }
}

function validate(result: unknown): { user?: string; password: string } {
  if (typeof result === "string") return { password: result };

  const { user, password } = Object(result) as Record<string, unknown>;
  if (typeof password !== "string" || (user !== undefined && typeof user !== "string")) {
    throw new TypeError("it must return a password, or { user, password }");
  }
  return { user, password };
}
