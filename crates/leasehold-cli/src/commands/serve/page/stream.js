// The connection to `leasehold serve`: a stream of server-sent events that reconnects by itself.

/** After this many milliseconds without data, the stream counts as dead. The server sends a keep-alive every 15 s. */
const SILENCE = 20_000;

/** The pause before another attempt. */
const RETRY = 1000;

/** The pause between two events of a stream that polls. */
const POLL = 10_000;

/** Where the browser keeps the token until its window is closed. */
const KEY = "leasehold-token";

/** A request that the server refused. */
export class Refused extends Error {
  /**
   * @param {string} message
   * @param {boolean} [isInvalid] True if the request itself is wrong, so that a retry is useless.
   */
  constructor(message, isInvalid = false) {
    super(message);
    this.isInvalid = isInvalid;
  }

  get needsToken() {
    return this.message.startsWith("wrong token");
  }
}

/** @param {string} token */
export function keepToken(token) {
  sessionStorage.setItem(KEY, token);
}

export function hasToken() {
  return sessionStorage.getItem(KEY) !== null;
}

/**
 * Sends a request with the token.
 * @param {string} path
 * @param {RequestInit} [options]
 * @param {string | null} [token] A token to try instead of the kept one.
 */
export async function request(path, options = {}, token = sessionStorage.getItem(KEY)) {
  if (token && /[^ -~]/.test(token)) throw new Refused("wrong token: a token has only ASCII characters");
  // The token has its own header, since a proxy may need `Authorization` for its login. The URL is
  // built from the origin and the path, since `fetch` rejects one with a password, which the page's
  // own address may have.
  const headers = { "x-leasehold-token": token || "none" };
  const answer = await fetch(new URL(path, location.origin + location.pathname), { ...options, headers, cache: "no-store" });
  if (answer.ok) return answer;
  // `leasehold serve` rejects requests in plain text, so any other body comes from a proxy.
  const isOwn = answer.headers.get("content-type")?.startsWith("text/plain");
  if (isOwn) throw new Refused(await answer.text(), answer.status === 400);
  throw new Refused(`the proxy in front of leasehold serve answered ${answer.status} ${answer.statusText}`.trim());
}

/** Reads one stream after another, until it is closed. */
export class Stream {
  #ending = new AbortController();
  #heard = Date.now();
  #closed = false;

  /**
   * @param {string} path
   * @param {(text: string) => void} onEvent
   * @param {(error: unknown) => void} onError
   * @param {boolean} polls True to read one event at a time, and keep no connection in between.
   */
  constructor(path, onEvent, onError, polls) {
    this.polls = polls;
    this.path = path;
    this.onEvent = onEvent;
    this.onError = onError;
    this.watch = setInterval(() => this.revive(SILENCE), RETRY);
    void this.#run();
  }

  close() {
    this.#closed = true;
    clearInterval(this.watch);
    this.#ending.abort();
  }

  /**
   * Aborts the request, so that `#run` reconnects, if the stream was silent for this long, as after the computer's sleep.
   * @param {number} silence
   */
  revive(silence) {
    if (Date.now() - this.#heard > silence) {
      this.#heard = Date.now();
      this.#ending.abort();
    }
  }

  async #run() {
    while (!this.#closed) {
      this.#ending = new AbortController();
      try {
        await this.#read();
        if (!this.polls) this.onError(new Error("the stream has ended"));
      } catch (error) {
        if (this.#closed) return;
        this.onError(error);
        // With a wrong token or an invalid request, another attempt is useless.
        if (error instanceof Refused && (error.needsToken || error.isInvalid)) return this.close();
      }
      await new Promise((resolve) => setTimeout(resolve, this.polls ? POLL : RETRY));
    }
  }

  async #read() {
    const answer = await request(this.path, { signal: this.#ending.signal });
    const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    while (reader) {
      const { done, value } = await reader.read();
      if (done) return;
      this.#heard = Date.now();
      text += value;
      const events = text.split("\n\n");
      // A blank line ends each event, so the last piece is incomplete.
      text = events.pop() ?? "";
      for (const event of events) {
        if (event.startsWith("data: ")) this.onEvent(event.slice(6));
      }
      if (this.polls && events.length) return this.#ending.abort();
    }
  }
}
