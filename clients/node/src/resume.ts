// Takes over a lock that was detached, possibly by another process.
//
// It sends one `resume` request. Unlike an acquire, it is never retried. If it fails or is
// cancelled, the lock is detached again so that the ticket stays valid, unless the lock was lost.

import { BusyError, LostError } from "./errors.js";
import { Hold } from "./hold.js";
import { causeOf, Report } from "./listener.js";
import { resumeOptionsOf, text, type ResumeOptions } from "./options.js";
import { errorOf, resumeRequest, warnOf, type Message } from "./protocol.js";
import type { Session } from "./session.js";

/** Resolves with the result of `onGrant`, which is called in the turn of the last check of the deadline. */
export async function resume<T>(
  session: Session,
  ticket: string,
  options: ResumeOptions,
  onGrant: (hold: Hold) => T | Promise<T>,
): Promise<T> {
  const request = resumeRequest(text("the ticket", ticket), resumeOptionsOf(options));
  const { signal, timeout, keepOnFailure = false } = options;
  signal?.throwIfAborted();

  const connection = session.connection();
  const hold = new Hold("", {}, connection, session);
  hold.finishesJob = keepOnFailure;

  let cancelled: { reason: unknown } | undefined;
  let wake: ((response: Message) => void) | undefined;
  const stopListening = session.onCancel(signal, (reason) => {
    cancelled = { reason };
    wake?.({});
  });

  const report = session.listener && new Report(session.listener);
  let response: Message;
  connection.ref();
  try {
    response = await new Promise<Message>((resolve) => hold.request(request, {}, (wake = resolve)));
    warnOf(response);
    if (response.token && hold.needsConfirmation && !cancelled) {
      await new Promise((resolve) => hold.confirm((wake = resolve)));
    }

    if (cancelled) throw cancelled.reason;
    // `busy` decides, since the agent may send an error beside it.
    if (response.error && !response.busy) throw failureOf(response);

    session.link.hasSeenStore = true;
    if (!response.token) {
      report?.fail(timeout ? "timeout" : "held");
      throw new BusyError("");
    }
    if (hold.knownLeft === 0) {
      throw hold.loss ?? new LostError(hold.name, "expired", "it expired before it could be used");
    }
  } catch (error) {
    // A lost lock is released. Its cooldown stays: the process that detached it may have done work.
    const hasExpiredUnused = hold.token !== 0n && !cancelled;
    if (hold.loss || hasExpiredUnused) hold.abandon(false);
    else hold.keepDetached(); // the ticket stays valid
    report?.fail(causeOf(error, signal));
    throw error;
  } finally {
    stopListening();
    connection.unref();
  }

  hold.supervise(report, response);
  const loss = report && hold.error; // the listener may have blocked
  if (loss) {
    hold.abandon(false);
    throw loss;
  }
  return onGrant(hold);
}

function failureOf(response: Message): Error {
  if (response.error === "lost")
    return new LostError("", "store", response.message ?? "it was lost");
  return errorOf(response);
}
