// One wait for a lock. It survives stale grants and restarts of the agent.
//
// It sends `acquire` requests, called attempts, until one yields a usable hold, the timeout is
// over, or an error is final. A grant is stale if it has expired before user code could get it.
//
// Times are in milliseconds. The `link` is what clients with equal settings share: the connection,
// and whether the store has ever responded. A `Report` passes the events to the user's listener.

import { enclosingBlocks } from "./blocks.js";
import { now } from "./clock.js";
import type { Connection } from "./connection.js";
import { LostError } from "./errors.js";
import { Hold } from "./hold.js";
import { causeOf, Report } from "./listener.js";
import { wireOptionsOf, type LockOptions } from "./options.js";
import * as protocol from "./protocol.js";
import { errorOf, warn, warnOf, type LockSpec, type Message } from "./protocol.js";
import type { Session } from "./session.js";
import { KeepAlive, Timer } from "./timers.js";

/** The locks that an `acquire` asks for. */
export interface Target {
  /** The name for messages. */
  name: string;
  /** The name of the first lock. */
  first: string;
  spec: LockSpec;
  /** `spec`, encoded once for all acquisitions of the lock. */
  encodedSpec: string;
  /** A candidate is meant to wait for long, even for a store that has never responded. */
  isElection?: boolean;
}

/** How long a wait without a timeout tolerates a store that has never responded. */
const FIRST_CONTACT_TIMEOUT = 10_000;

/** How long a wait lasts before the agent is told which holds it blocks. */
const REPORT_DELAY = 1000;

/** A wait with at most this timeout ends soon by itself, so it is not reported. */
const MAX_UNREPORTED_TIMEOUT = 30_000;

/** A shorter timeout may be over before a healthy store has responded. */
const SHORT_TIMEOUT = 1000;

/** How many grants may expire unused, as with a `maxHold` of 1 ms. */
const MAX_STALE_GRANTS = 10;

/** How many agents in a row may fail before they have responded to `hello`. */
const MAX_FAILED_STARTS = 3;

/**
 * How many connections to a shared agent may fail in a row. With the backoff, this allows for about
 * a second, since macOS refuses connections while the agent's backlog is full.
 */
const MAX_FAILED_CONNECTS = 7;

export class Acquisition {
  readonly #session: Session;
  readonly #target: Target;
  readonly #options: LockOptions;
  readonly #request: string;
  readonly #began = now();
  /** The deadline of the whole wait, across all attempts. */
  readonly #until: number;
  readonly #blocks = enclosingBlocks();

  #isRetry = false;
  /** Whether a short timeout is over, and only one non-blocking attempt remains. */
  #isNonBlocking = false;
  /** Whether the agent has rejected the last attempt with the code `under_run`. */
  #isUnderRun = false;
  #staleGrants = 0;
  /** The number of attempts that ended in an error, which sets the backoff. */
  #failures = 0;
  #failedStarts = 0;

  /** Starts the probe of the store, or ends the backoff. */
  #timer: Timer | undefined;
  #reportTimer: Timer | undefined;
  /** Resolves the promise that `run` is waiting for. */
  #wake: ((response: Message) => void) | undefined;
  #cancelled: { reason: unknown } | undefined;

  constructor(session: Session, target: Target, options: LockOptions) {
    this.#session = session;
    this.#target = target;
    this.#options = options;
    this.#request = protocol.acquireRequest(target.encodedSpec, wireOptionsOf(options));
    this.#until = this.#began + (options.timeout ?? Infinity);
  }

  /**
   * Resolves with the result of `onGrant`, or with that of `onBusy` after the timeout.
   *
   * `onGrant` is called in the same turn as the last check of the deadline, so that no other task
   * can block the event loop in between.
   */
  async run<T>(
    onGrant: (hold: Hold) => T | Promise<T>,
    onBusy: (response: Message) => T,
  ): Promise<T> {
    const stopListening = this.#session.onCancel(this.#options.signal, this.#cancel);
    let report = this.#newReport();

    try {
      for (;;) {
        this.#throwIfCancelled();
        const connection = this.#session.connection();
        const hold = new Hold(this.#target.name, this.#target.spec, connection, this.#session);

        let response: Message;
        let isUsable = false;
        connection.ref();
        try {
          response = await this.#attempt(hold, connection);
          const isGrant = response.token !== undefined;
          // An agent that has ignored `members` has locked the pool's name, which protects no member.
          const { members, count } = this.#target.spec;
          if (isGrant && members && (count ? hold.members : hold.member) === undefined) {
            throw protocol.tooOld("its grant names no member of the pool");
          }
          if (isGrant && hold.needsConfirmation && !this.#cancelled) {
            await this.#next((wake) => hold.confirm(wake));
          }
          this.#throwIfCancelled();
          isUsable = isGrant && hold.knownLeft > 0;
        } finally {
          this.#timer?.stop();
          this.#reportTimer?.stop();
          connection.unref();
          if (!isUsable) hold.abandon(Boolean(this.#options.minHold));
        }

        if (isUsable) {
          hold.supervise(report, response);
          // Not awaited, since an error of the work is not a failed acquire.
          // eslint-disable-next-line @typescript-eslint/return-await
          if (!report || hold.left > 0) return onGrant(hold);

          // The lock was lost while the listener blocked. Retry, and report that as a new attempt.
          hold.abandon(Boolean(this.#options.minHold));
          await Promise.resolve(); // the listener gets the loss in a microtask
          if (hold.loss && now() >= this.#until) throw hold.loss;
          this.#countStale(hold);
          report = this.#newReport();
          continue;
        }

        if (!response.token && !response.error) {
          report?.fail(this.#options.timeout === 0 ? "held" : "timeout");
          return onBusy(response);
        }

        this.#isUnderRun = response.code === "under_run" && !this.#isUnderRun;
        if (this.#isUnderRun) continue;

        // The error `lost` stands for a grant that was lost before the agent could report it.
        if (this.#mayBeTooShort(response)) this.#isNonBlocking = true;
        else if (response.token || response.error === "lost") this.#countStale(hold);
        else await this.#recover(response, connection);
      }
    } catch (error) {
      report?.fail(causeOf(error, this.#options.signal));
      throw error;
    } finally {
      stopListening();
    }
  }

  #newReport(): Report | undefined {
    const { listener } = this.#session;
    return listener && new Report(listener, this.#target.spec);
  }

  readonly #cancel = (reason: unknown): void => {
    this.#cancelled ??= { reason };
    this.#wake?.({});
  };

  #throwIfCancelled(): void {
    if (this.#cancelled) throw this.#cancelled.reason;
  }

  /** Resolves when `begin` calls back, or when the wait is cancelled. */
  #next(begin: (wake: (response: Message) => void) => void): Promise<Message> {
    return new Promise((resolve) => begin((this.#wake = resolve)));
  }

  #attempt(hold: Hold, connection: Connection): Promise<Message> {
    const { link, settings } = this.#session;
    const { timeout = Infinity } = this.#options;
    const left = this.#isRetry ? Math.max(this.#until - now(), 0) : timeout;
    const wait = this.#isNonBlocking ? 0 : left;
    this.#isRetry = true;

    if (wait === Infinity && !link.hasSeenStore) {
      this.#timer = new Timer(() => void this.#probeStore()).start(FIRST_CONTACT_TIMEOUT);
    }

    // Clients of `memory:` share a connection even if their labels differ. If the connection has
    // another client's label, and the lock has none, the request must carry this client's.
    const isLabelled =
      connection.label === settings.hello.label || this.#options.label !== undefined;
    const label = isLabelled ? undefined : (settings.hello.label ?? "");
    const attempt = protocol.acquireAttempt(this.#request, wait, label);
    const request = this.#isUnderRun ? protocol.acquireUnderRun(attempt) : attempt;

    // Most requests end before the connection's next heartbeat, and so need no timer.
    if (wait > MAX_UNREPORTED_TIMEOUT) {
      const reportAt = now() + REPORT_DELAY;
      hold.onSlowResponse = (id) => {
        this.#reportTimer = new Timer(() => this.#reportWait(id, connection)).start(
          reportAt - now(),
        );
      };
    }

    return this.#next((wake) => {
      hold.request(request, this.#options, (response) => {
        // The agent responds to a cancelled wait with `busy`, even if the store is down.
        link.hasSeenStore ||= !response.error && !this.#cancelled;
        warnOf(response);
        wake(response);
      });
    });
  }

  /** Tells the agent which holds this wait is likely to block. An older agent rejects that. */
  #reportWait(id: number, connection: Connection): void {
    const blocks = this.#blocks.filter(({ isRunning, hold }) => isRunning && !hold.isEnded);
    const holds = [...new Set(blocks.map((block) => block.hold))].map((hold) => {
      // One lock of a set stands for all of them.
      const [name, token] = Object.entries(hold.tokens)[0] ?? [hold.name, hold.token];
      return { name, token: String(token) };
    });

    const request = protocol.waitingRequest(id, holds, this.#target.isElection ?? false);
    connection.send(request, () => undefined);
  }

  /** The URL of a store that has never responded is probably wrong: an error beats a hang. */
  async #probeStore(): Promise<void> {
    const { link } = this.#session;
    if (link.hasSeenStore) return;

    // All waits of a link share one probe.
    link.probe ??= this.#session.call(protocol.inspectRequest(this.#target.first));
    const response = await link.probe;
    link.probe = undefined;
    if (response.error !== "unavailable") return;

    const error = errorOf(response);
    if (this.#target.isElection) {
      const waits = `the election ${JSON.stringify(this.#target.name)} keeps waiting`;
      warn(
        `${waits} for a store that has never responded, so its URL may be wrong: ${error.message}`,
      );
    } else {
      this.#cancel(error);
    }
  }

  /**
   * A timeout shorter than a round trip to the store looks like an outage to the agent. One
   * non-blocking attempt follows, which gets the store's response. In an overloaded client, that
   * attempt would wait far beyond the timeout.
   */
  #mayBeTooShort(response: Message): boolean {
    const { timeout = Infinity } = this.#options;
    const isOutage = response.error === "unavailable";
    const hasShortTimeout = timeout > 0 && timeout < SHORT_TIMEOUT;
    return isOutage && hasShortTimeout && !response.overloaded && !this.#isNonBlocking;
  }

  #countStale(hold: Hold): void {
    if (++this.#staleGrants < MAX_STALE_GRANTS) return;
    const why = "each of its grants expired before it could be used";
    throw new LostError(hold.name, hold.loss?.reason ?? "expired", why);
  }

  /** Throws the error of a failed attempt, or pauses before the next one. */
  async #recover(response: Message, connection: Connection): Promise<void> {
    const { link, settings } = this.#session;
    const isAgentGone = response.error === "exited" || response.error === "frozen";

    const isFirstContact =
      this.#until === Infinity && !link.hasSeenStore && !this.#target.isElection;
    const left = (isFirstContact ? this.#began + FIRST_CONTACT_TIMEOUT : this.#until) - now();

    // A shared agent may be restarting, but a binary that does not start will not start later.
    const mayReturn = connection.version > 0 || (settings.socket && link.hasSeenStore);
    this.#failedStarts = mayReturn ? 0 : this.#failedStarts + 1;
    const maxFailedStarts = settings.socket ? MAX_FAILED_CONNECTS : MAX_FAILED_STARTS;

    // The agent may have exited before this call began. So its first exit is retried even after the
    // timeout, or a non-blocking acquire would fail because of it.
    this.#failures++;
    const isFirstExit = this.#failures === 1 && response.error === "exited";
    const hasTime = isFirstExit || left > 0;

    const shouldRetry = isAgentGone && hasTime && this.#failedStarts < maxFailedStarts;
    if (!shouldRetry) throw errorOf(response);

    // During the backoff, no connection keeps the process alive, so `keepAlive` must.
    const pause = Math.max(Math.min(10 * 2 ** this.#failures, 1000, left), 1);
    const keepAlive = new KeepAlive();
    keepAlive.ref();
    await this.#next((wake) => (this.#timer = new Timer(() => wake({})).start(pause)));
    this.#timer?.stop();
    keepAlive.close();
  }
}
