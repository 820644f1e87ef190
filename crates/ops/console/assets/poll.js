// Polls: one request at a time, and none while the tab is hidden.

import { Failure } from "./api.js";
import { redraw } from "./dom.js";

/** What a page showed before it was left is shown again only if it is younger than this. */
const FRESH_MS = 5_000;

const started = new Set();

document.addEventListener("visibilitychange", () => {
  for (const poll of started) poll.resume();
});

export class Poll {
  /** The last answer and its time. They stay when a later request fails. */
  data = null;
  at = null;
  /** Why the last request failed, or null. */
  error = null;

  #load;
  #intervalMs;
  #timer;
  /** Aborts the request in flight, if there is one. */
  #request = null;
  #isOutdated = false;

  /** `load(signal)` fetches the data. `intervalMs` is a number, or a function that returns one. */
  constructor(load, intervalMs) {
    this.#load = load;
    this.#intervalMs = typeof intervalMs === "function" ? intervalMs : () => intervalMs;
  }

  /** Loads immediately, and from then on. */
  start() {
    if (started.has(this)) return this.resume();
    started.add(this);
    if (Date.now() - this.at > FRESH_MS) this.data = this.at = this.error = null;
    this.refresh();
  }

  stop() {
    started.delete(this);
    this.#abort();
  }

  /** Loads immediately, or right after the request in flight. */
  refresh() {
    if (this.#request) this.#isOutdated = true;
    else this.#run();
  }

  /** Forgets the data, because something else is to be loaded now. */
  reset() {
    this.#abort();
    this.data = this.at = this.error = null;
    this.#run();
  }

  /** A refused request is not repeated unless the user asks: each one goes into the audit log. */
  resume() {
    if (this.error?.kind !== "denied" && !this.#request) this.#run();
  }

  #abort() {
    clearTimeout(this.#timer);
    this.#request?.abort();
    this.#request = null;
  }

  async #run() {
    clearTimeout(this.#timer);
    if (!started.has(this) || document.hidden) return;
    const request = (this.#request = new AbortController());
    this.#isOutdated = false;
    const began = performance.now();
    let outcome;
    try {
      outcome = { data: await this.#load(request.signal), at: Date.now(), error: null };
    } catch (error) {
      if (!request.signal.aborted && !(error instanceof Failure)) reportError(error);
      outcome = { error };
    }
    if (request.signal.aborted) return;
    Object.assign(this, outcome);
    this.#request = null;
    // A cluster that answers slowly is asked less often.
    const tookMs = performance.now() - began;
    const pauseMs = Math.max(this.#intervalMs() - tookMs, Math.min(tookMs, this.#intervalMs()));
    this.#timer = setTimeout(() => this.resume(), this.#isOutdated ? 0 : pauseMs);
    redraw();
  }
}
