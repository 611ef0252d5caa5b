// Repeats a reading, and knows how old its result is.

/** One reading runs at a time, so that a slow node is not asked more and more. */
export class Poller {
  #read;
  #onEnd;
  #isWanted = false;
  /** When the reading that is under way began. @type {number | null} */
  #startedMs = null;
  #succeededMs = Date.now();
  /** Why the last reading failed. @type {unknown} */
  error = null;

  /**
   * @param {() => Promise<void>} read
   * @param {() => void} onEnd called after each reading, whatever its outcome
   */
  constructor(read, onEnd) {
    this.#read = read;
    this.#onEnd = onEnd;
  }

  /** Time since the last success. The wall clock also counts a laptop's sleep. */
  get ageMs() {
    return Date.now() - this.#succeededMs;
  }

  /** How long the reading that is under way has taken so far. */
  get waitMs() {
    return this.#startedMs === null ? 0 : Date.now() - this.#startedMs;
  }

  /** Reads, unless a reading is under way. */
  poll() {
    if (this.#startedMs === null) this.refresh();
  }

  /** Reads anew: a reading that is under way may have begun before a change. */
  refresh() {
    this.#isWanted = true;
    if (this.#startedMs === null) void this.#run();
  }

  async #run() {
    while (this.#isWanted) {
      this.#isWanted = false;
      this.#startedMs = Date.now();
      try {
        await this.#read();
        this.error = null;
        this.#succeededMs = Date.now();
      } catch (error) {
        this.error = error;
      }
    }
    this.#startedMs = null;
    this.#onEnd();
  }
}
