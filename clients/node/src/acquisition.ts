// One wait for a lock. It survives stale grants and restarts of the agent.

import { now } from "./clock.js";
import type { Connection } from "./connection.js";
import { LostError } from "./errors.js";
import { Hold, LEAST_LEFT } from "./hold.js";
import { causeOf, Report } from "./listener.js";
import { fieldsOf, type LockOptions } from "./options.js";
import { errorOf, warnOf, withinLimit, type Message } from "./protocol.js";
import type { Session } from "./session.js";
import { KeepAlive, Timer } from "./timers.js";

/** The locks that an `acquire` asks for. */
export interface Target {
  /** The name for messages. */
  name: string;
  /** The name of the first lock. */
  first: string;
  /** As JSON, without the braces. */
  fields: string;
}

/** How long a wait without a timeout tolerates a store that has never answered. */
const FIRST_CONTACT = 10_000;

/** A shorter timeout may be over before a healthy store has answered. */
const SHORT_TIMEOUT = 1000;

/** How many grants may expire unused, as with a `maxHold` of 1 ms. */
const MOST_STALE = 10;

/** How many agents in a row may fail before they have answered `hello`. */
const MOST_FAILED_STARTS = 3;

/** A shared agent gets about a second, since macOS refuses connections to a full backlog. */
const MOST_FAILED_CONNECTS = 7;

export class Acquisition {
  readonly #session: Session;
  readonly #target: Target;
  readonly #options: LockOptions;
  readonly #fields: string;
  readonly #began = now();
  readonly #until: number;
  #attempts = 0;
  #isNonBlocking = false;
  #stale = 0;
  #failures = 0;
  #failedStarts = 0;
  #timer: Timer | undefined;
  #wake: ((answer: Message) => void) | undefined;
  #cancelled: { reason: unknown } | undefined;

  constructor(session: Session, target: Target, options: LockOptions) {
    this.#session = session;
    this.#target = target;
    this.#options = options;
    this.#fields = withinLimit(`"do":"acquire",${target.fields}${fieldsOf(options)}`);
    this.#until = this.#began + (options.timeout ?? Infinity);
  }

  /**
   * Resolves with the result of `onGrant`, or with that of `onBusy` after the timeout.
   *
   * `onGrant` is called in the same turn as the last look at the deadline, so that no other task
   * can block the event loop in between.
   */
  async run<T>(
    onGrant: (hold: Hold, connection: Connection) => T | Promise<T>,
    onBusy: () => T,
  ): Promise<T> {
    const stopListening = this.#session.onCancel(this.#options.signal, this.#cancel);
    let report = this.#newReport();
    try {
      for (;;) {
        this.#throwIfCancelled();
        const connection = this.#session.connection();
        const hold = new Hold(this.#target.name, connection, this.#session);
        let answer: Message;
        let isUsable = false;
        connection.ref();
        try {
          answer = await this.#request(hold, connection);
          const isGrant = answer.token !== undefined;
          if (isGrant && !hold.loss && hold.knownLeft < LEAST_LEFT && !this.#cancelled) {
            await this.#next((wake) => hold.confirm(wake));
          }
          this.#throwIfCancelled();
          isUsable = isGrant && hold.knownLeft > 0;
        } finally {
          this.#timer?.stop();
          connection.unref();
          if (!isUsable) hold.abandon(Boolean(this.#options.minHold));
        }
        if (isUsable) {
          hold.supervise(report, answer);
          // eslint-disable-next-line @typescript-eslint/return-await
          if (!report || hold.left > 0) return onGrant(hold, connection);
          // It was lost while the listener blocked, which gets the next wait as a new attempt.
          hold.abandon(Boolean(this.#options.minHold));
          await Promise.resolve(); // the listener gets the loss in a microtask
          if (hold.loss && now() >= this.#until) throw hold.loss;
          this.#countStale(hold);
          report = this.#newReport();
        } else if (this.#mayBeTooShort(answer, connection)) this.#isNonBlocking = true;
        else if (answer.error) await this.#recover(answer, connection);
        else if (answer.token) this.#countStale(hold);
        else break;
      }
      report?.fail(this.#options.timeout === 0 ? "held" : "timeout");
      return onBusy();
    } catch (error) {
      report?.fail(causeOf(error, this.#options.signal));
      throw error;
    } finally {
      stopListening();
    }
  }

  #newReport(): Report | undefined {
    const { listener } = this.#session;
    return listener && new Report(listener, JSON.parse(`{${this.#fields}}`) as Message);
  }

  readonly #cancel = (reason: unknown): void => {
    this.#cancelled ??= { reason };
    this.#wake?.({});
  };

  #throwIfCancelled(): void {
    if (this.#cancelled) throw this.#cancelled.reason;
  }

  /** Resolves when `begin` calls back, or when the wait is cancelled. */
  #next(begin: (wake: (answer: Message) => void) => void): Promise<Message> {
    return new Promise((resolve) => begin((this.#wake = resolve)));
  }

  #request(hold: Hold, connection: Connection): Promise<Message> {
    const { link, settings } = this.#session;
    const { timeout = Infinity } = this.#options;
    const left = this.#attempts++ ? Math.max(this.#until - now(), 0) : timeout;
    const wait = left < Infinity ? `,"wait_ms":${this.#isNonBlocking ? 0 : Math.ceil(left)}` : "";
    if (!wait && !link.hasSeenStore) {
      this.#timer = new Timer(() => void this.#probeStore()).start(FIRST_CONTACT);
    }
    // Clients of `memory:` share a connection even if their labels differ.
    const isLabelled =
      connection.label === settings.hello.label || this.#options.label !== undefined;
    const label = isLabelled ? "" : fieldsOf({ label: settings.hello.label ?? "" });
    return this.#next((wake) => {
      hold.request(this.#fields + wait + label, this.#options, (answer) => {
        // The agent answers a cancelled wait with `busy`, even if the store is down.
        link.hasSeenStore ||= !answer.error && !this.#cancelled;
        warnOf(answer);
        wake(answer);
      });
    });
  }

  /** The URL of a store that has never answered is probably wrong: an error beats a hang. */
  async #probeStore(): Promise<void> {
    const { link } = this.#session;
    if (link.hasSeenStore) return;
    link.probe ??= this.#session.call({ do: "inspect", name: this.#target.first });
    const answer = await link.probe;
    link.probe = undefined;
    if (answer.error === "unavailable") this.#cancel(errorOf(answer));
  }

  /**
   * A timeout shorter than a round trip to the store looks like an outage to the agent. One
   * non-blocking attempt follows, which gets the store's answer.
   */
  #mayBeTooShort(answer: Message, connection: Connection): boolean {
    const { timeout = Infinity } = this.#options;
    const isOutage = answer.error === "unavailable" && connection.version > 0;
    return isOutage && !this.#isNonBlocking && timeout > 0 && timeout < SHORT_TIMEOUT;
  }

  #countStale(hold: Hold): void {
    if (++this.#stale < MOST_STALE) return;
    const why = "each of its grants expired before it could be used";
    throw new LostError(hold.name, hold.loss?.reason ?? "expired", why);
  }

  /** Throws the error of a failed attempt, or pauses before the next one. */
  async #recover(answer: Message, connection: Connection): Promise<void> {
    const { link, settings } = this.#session;
    const isAgentGone = answer.error === "exited" || answer.error === "frozen";
    // An agent of protocol version 1 refuses `hello` while the store is down.
    const isRefused = answer.error === "unavailable" && connection.version === 0;
    const isFirstContact = this.#until === Infinity && !link.hasSeenStore;
    const left = (isFirstContact ? this.#began + FIRST_CONTACT : this.#until) - now();
    // A shared agent may be restarting, but a binary that does not start will not start later.
    const mayReturn = isRefused || connection.version > 0 || (settings.socket && link.hasSeenStore);
    this.#failedStarts = mayReturn ? 0 : this.#failedStarts + 1;
    // The agent may have exited before this call, which even a non-blocking acquire survives.
    const hasTime = (++this.#failures === 1 && answer.error === "exited") || left > 0;
    const most = settings.socket ? MOST_FAILED_CONNECTS : MOST_FAILED_STARTS;
    if (!(isAgentGone || isRefused) || !hasTime || this.#failedStarts >= most)
      throw errorOf(answer);
    const pause = Math.max(Math.min(10 * 2 ** this.#failures, 1000, left), 1);
    const keepAlive = new KeepAlive();
    keepAlive.ref();
    await this.#next((wake) => (this.#timer = new Timer(() => wake({})).start(pause)));
    this.#timer?.stop();
    keepAlive.close();
  }
}
