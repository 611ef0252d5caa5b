// From the rows of each node to rows of the cluster.

/** @import { View } from "./types.d.ts" */

/**
 * The rows of all nodes that have one key.
 * @template R
 */
export class Group {
  /** @param {R} first */
  constructor(first) {
    this.first = first;
    this.rows = [first];
    /** By how much its counter grows in a second; unknown at the first reading. @type {number | null} */
    this.rate = null;
  }

  /** @param {keyof R} column */
  sum(column) {
    return this.rows.reduce((sum, row) => sum + Number(row[column] ?? 0), 0);
  }

  /** @param {keyof R} column */
  max(column) {
    return Math.max(...this.rows.map((row) => Number(row[column])));
  }
}

/**
 * @template R
 * @param {R[]} rows
 * @param {(row: R) => unknown[]} key
 */
export function groupBy(rows, key) {
  /** @type {Map<string, Group<R>>} */
  const groups = new Map();
  for (const row of rows) {
    const id = JSON.stringify(key(row));
    const group = groups.get(id);
    if (group) group.rows.push(row);
    else groups.set(id, new Group(row));
  }
  return [...groups.values()];
}

/**
 * Groups the readings of a view, and keeps the last one for rates.
 * @template {{ node: string }} R
 */
export class Grouping {
  #timeMs = 0;
  /** By node and key. @type {Map<string, { count: number, rate: number | null }>} */
  #counters = new Map();

  /**
   * @param {(row: R) => unknown[]} key
   * @param {keyof R} [counter]
   */
  constructor(key, counter) {
    this.key = key;
    this.counter = counter;
  }

  /** @param {View<R>} view */
  of(view) {
    // The node shares a reading for some seconds, so the same one may come again.
    if (view.time_ms !== this.#timeMs) this.#count(view);
    const groups = groupBy(view.rows, this.key);
    for (const group of groups) {
      const rates = group.rows.flatMap((row) => this.#counters.get(this.#id(row))?.rate ?? []);
      group.rate = rates.length > 0 ? rates.reduce((sum, rate) => sum + rate) : null;
    }
    return groups;
  }

  /** @param {View<R>} view */
  #count(view) {
    const seconds = (view.time_ms - this.#timeMs) / 1000;
    const counters = new Map();
    for (const row of view.rows) {
      const count = this.counter ? Number(row[this.counter]) : 0;
      const before = this.#counters.get(this.#id(row));
      counters.set(this.#id(row), {
        count,
        rate: before ? Math.max(0, count - before.count) / seconds : null,
      });
    }
    this.#counters = counters;
    this.#timeMs = view.time_ms;
  }

  /** @param {R} row */
  #id(row) {
    return JSON.stringify([row.node, this.key(row)]);
  }
}

/**
 * Reads again only when `version` has changed.
 * @template T
 * @param {() => Promise<T>} read
 * @returns {(version: number) => Promise<T>}
 */
export function whenChanged(read) {
  /** @type {{ version: number, value: T } | undefined} */
  let kept;
  return async (version) => {
    if (kept?.version !== version) kept = { version, value: await read() };
    return kept.value;
  };
}
