// A graph of one figure over time, with a line for each protocol and a mark for each stop of writes.

/** @import { Protocol, WriteStop } from "./types.d.ts" */
import { element, fill, shape } from "./dom.js";
import { clock, dayAndMinute, PROTOCOL_NAMES, PROTOCOLS } from "./format.js";

/** The drawing is stretched to its box. */
const SIZE = 1000;
/** Points that are further apart are not joined. */
const GAP_MS = 15_000;
/** On a longer axis, a time needs its date. */
const DATED_SPAN_MS = 3_600_000;
/** The share of a graph's width, in percent, that is left to the name of a mark. */
const LABEL_PERCENT = 25;

/**
 * The top of the axis: a round number whose half is round too.
 * @param {number} largest
 */
function ceiling(largest) {
  const power = 10 ** Math.floor(Math.log10(Math.max(largest, 1)));
  return power * ([2, 4, 6, 8, 10].find((step) => step * power >= largest) ?? 10);
}

/**
 * @template F the figures of one protocol
 * @typedef {Record<Protocol, F> & { time_ms: number }} Point
 */

/** @template F */
export class Chart {
  #figure;
  #format;
  #gapMs;
  /** @type {Point<F>[]} */
  #points = [];
  #from = 0;
  #span = 1;
  /** Where the pointer is, from 0 to 1. @type {number | null} */
  #pointer = null;
  #drawing = shape("svg", {
    viewBox: `0 0 ${SIZE} ${SIZE}`,
    preserveAspectRatio: "none",
    "aria-hidden": "true",
  });
  /** Apart from the drawing, whose stretching would distort the names. */
  #marks = shape("svg", { class: "marks", "aria-hidden": "true" });
  #legend = element("div", { class: "legend" });
  #values = element("div", { class: "axis values", "aria-hidden": "true" });
  #times = element("div", { class: "axis times", "aria-hidden": "true" });

  /**
   * @param {string} title
   * @param {(figures: F) => number | null} figure
   * @param {(value: number | null | undefined) => string} format
   * @param {number} [gapMs]
   */
  constructor(title, figure, format, gapMs = GAP_MS) {
    this.#gapMs = gapMs;
    this.#figure = figure;
    this.#format = format;
    const plot = element("div", { class: "plot" }, this.#marks, this.#drawing);
    plot.addEventListener("pointermove", (event) => {
      const box = plot.getBoundingClientRect();
      this.#pointer = (event.clientX - box.left) / box.width;
      this.#draw();
    });
    plot.addEventListener("pointerleave", () => {
      this.#pointer = null;
      this.#draw();
    });
    const head = element("div", { class: "chart-head" }, element("h2", {}, title), this.#legend);
    this.root = element("section", { class: "panel chart" }, head, this.#values, plot, this.#times);
  }

  /**
   * @param {Point<F>[]} points
   * @param {WriteStop[]} stops the newest first
   * @param {number} untilMs
   * @param {number} spanMs
   */
  show(points, stops, untilMs, spanMs) {
    this.#from = untilMs - spanMs;
    this.#span = spanMs;
    this.#points = points.filter((point) => point.time_ms >= this.#from);
    this.#draw();
    this.#mark(stops.filter((stop) => stop.resumedMs >= this.#from && !stop.onlyOn));
  }

  /**
   * Shades the times in which writes waited. Of marks that are close, only one gets a name: the
   * newest that has replaced a primary, or else the newest.
   * @param {WriteStop[]} stops the newest first
   */
  #mark(stops) {
    const percent = (/** @type {number} */ timeMs) =>
      Math.min(Math.max((timeMs - this.#from) / this.#span, 0), 1) * 100;
    /** @type {number[]} */
    const named = [];
    const ranked = stops.toSorted(
      (a, b) => Math.sign(b.former.length) - Math.sign(a.former.length),
    );
    const marks = ranked.map(({ kind, protocol, stoppedMs, resumedMs }) => {
      const left = percent(stoppedMs);
      const right = percent(resumedMs);
      const mark = shape("g", { class: protocol });
      mark.append(
        shape("rect", { x: `${left}%`, width: `${right - left}%`, height: "100%" }),
        shape("line", { x1: `${right}%`, x2: `${right}%`, y2: "100%" }),
      );
      if (named.every((other) => Math.abs(other - right) >= LABEL_PERCENT)) {
        const anchor = right < LABEL_PERCENT ? "start" : "end";
        const label = shape("text", { x: `${right}%`, y: "-3", "text-anchor": anchor });
        label.append(kind);
        mark.append(label);
        named.push(right);
      }
      return mark;
    });
    fill(this.#marks, marks);
  }

  /** @param {Point<F>} point */
  #x(point) {
    return (((point.time_ms - this.#from) / this.#span) * SIZE).toFixed(1);
  }

  #draw() {
    const values = this.#points.flatMap((point) =>
      PROTOCOLS.map((protocol) => this.#figure(point[protocol]) ?? 0),
    );
    const top = ceiling(Math.max(0, ...values));
    const grid = shape("path", {
      class: "grid",
      d: `M0 0H${SIZE}M0 ${SIZE / 2}H${SIZE}M0 ${SIZE}H${SIZE}`,
    });
    const read = this.#pointUnderPointer();
    const marker = read && shape("path", { class: "marker", d: `M${this.#x(read)} 0V${SIZE}` });
    // The dashed line lies on top, so that both show where they are equal.
    const curves = PROTOCOLS.map((protocol) => this.#curve(protocol, top));
    fill(this.#drawing, grid, curves, marker);
    const time = this.#span > DATED_SPAN_MS ? dayAndMinute : clock;
    const label = (/** @type {string} */ text) => element("span", {}, text);
    fill(this.#values, [this.#format(top), this.#format(top / 2), "0"].map(label));
    fill(this.#times, [0, 0.5, 1].map((part) => time(this.#from + this.#span * part)).map(label));
    const keys = PROTOCOLS.map((protocol) => {
      const point = read ?? this.#points.at(-1);
      const value = this.#format(point && this.#figure(point[protocol]));
      return element(
        "span",
        { class: `key ${protocol}` },
        PROTOCOL_NAMES[protocol],
        " ",
        element("b", {}, value),
      );
    });
    fill(this.#legend, read && label(time(read.time_ms)), keys);
  }

  #pointUnderPointer() {
    if (this.#pointer === null) return undefined;
    const time = this.#from + this.#pointer * this.#span;
    return this.#points.find((point) => point.time_ms >= time) ?? this.#points.at(-1);
  }

  /**
   * @param {"mysql" | "pgsql"} protocol
   * @param {number} top
   */
  #curve(protocol, top) {
    /** Runs of points without a gap. @type {{ x: string, y: string }[][]} */
    const runs = [];
    let last = Number.NEGATIVE_INFINITY;
    for (const point of this.#points) {
      const value = this.#figure(point[protocol]);
      if (value === null) continue;
      if (point.time_ms - last > this.#gapMs) runs.push([]);
      runs.at(-1)?.push({ x: this.#x(point), y: (SIZE - (value / top) * SIZE).toFixed(1) });
      last = point.time_ms;
    }
    // `h0` makes a single point visible.
    const lines = runs.map((run) => `M${run.map(({ x, y }) => `${x} ${y}`).join("L")}h0`);
    return shape("path", { class: `line ${protocol}`, d: lines.join("") });
  }
}
