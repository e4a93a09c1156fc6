// Takes over a lock that was detached, possibly by another process.

import type { Connection } from "./connection.js";
import { BusyError, LostError } from "./errors.js";
import { Hold, LEAST_LEFT } from "./hold.js";
import { causeOf, Report } from "./listener.js";
import { resumeFieldsOf, text, type ResumeOptions } from "./options.js";
import { cannotDetach, encode, errorOf, warnOf, type Message } from "./protocol.js";
import type { Session } from "./session.js";

/** Resolves with the result of `onGrant`, which is called in the turn of the last look at the deadline. */
export async function resume<T>(
  session: Session,
  ticket: string,
  options: ResumeOptions,
  onGrant: (hold: Hold, connection: Connection) => T | Promise<T>,
): Promise<T> {
  const fields =
    encode({ do: "resume", ticket: text("the ticket", ticket) }) + resumeFieldsOf(options);
  const { signal, timeout, keepOnFailure = false } = options;
  signal?.throwIfAborted();

  const connection = session.connection();
  const hold = new Hold("", connection, session);
  hold.finishesJob = keepOnFailure;
  let cancelled: { reason: unknown } | undefined;
  let wake: ((answer: Message) => void) | undefined;
  const stopListening = session.onCancel(signal, (reason) => {
    cancelled = { reason };
    wake?.({});
  });
  const report = session.listener && new Report(session.listener);
  let answer: Message;
  connection.ref();
  try {
    answer = await new Promise<Message>((resolve) => hold.request(fields, {}, (wake = resolve)));
    warnOf(answer);
    if (answer.token && !hold.loss && hold.knownLeft < LEAST_LEFT && !cancelled) {
      await new Promise((resolve) => hold.confirm((wake = resolve)));
    }
    if (cancelled) throw cancelled.reason;
    if (answer.error && !answer.busy) throw failureOf(answer, connection);
    session.link.hasSeenStore = true;
    if (!answer.token) {
      report?.fail(timeout ? "timeout" : "held");
      throw new BusyError("");
    }
    if (hold.knownLeft === 0) {
      throw hold.loss ?? new LostError(hold.name, "expired", "it expired before it could be used");
    }
  } catch (error) {
    // A lost lock is released. Its cooldown stays: the process that detached it may have done work.
    if (hold.loss || (hold.token && !cancelled)) hold.abandon(false);
    else hold.keepDetached();
    report?.fail(causeOf(error, signal));
    throw error;
  } finally {
    stopListening();
    connection.unref();
  }
  hold.supervise(report, answer);
  const loss = report && hold.error; // the listener may have blocked
  if (loss) {
    hold.abandon(false);
    throw loss;
  }
  return onGrant(hold, connection);
}

function failureOf(answer: Message, connection: Connection): Error {
  if (connection.version > 0 && !connection.canDetach) return cannotDetach();
  if (answer.error === "lost") return new LostError("", "store", answer.message ?? "it was lost");
  return errorOf(answer);
}
