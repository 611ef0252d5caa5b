// A table that is refreshed in place, so that focus, selection and scrolling stay.

/** @import { Column, Content, TableOptions } from "./types.d.ts" */
/** @import { Group } from "./rows.js" */
import { anchor, release } from "./anchor.js";
import { arrange, button, element, fill, panel, quiet } from "./dom.js";
import { count } from "./format.js";
import { legend } from "./terms.js";

/** More would only slow the page down: the search field finds the others. */
const MAX_ROWS = 250;
/** As in the style sheets. */
const PHONE = "(max-width: 760px)";

/**
 * The lines of a table by their keys. A held line whose row has gone has no `row`.
 * @template R
 * @typedef {Map<string, { line: HTMLTableRowElement, row: R | undefined }>} Shown
 */

/** @template R */
export class Table {
  #options;
  /** @type {R[]} */
  #rows = [];
  /** @type {Shown<R>} */
  #shown = new Map();
  /** The line under the pointer. @type {HTMLTableRowElement | null} */
  #pointed = null;
  /** The line that the user is on, and the lines of that moment. @type {{ line: Element, rows: Shown<R> } | undefined} */
  #held;
  #fittedWidth = 0;
  /** @type {Column<R> | undefined} */
  #sortedBy;
  #headings;
  #body = element("tbody");
  #footer = element("p", { class: "empty" }, "Loading…");
  #legend = element("div");
  #search = element("input", { type: "search", placeholder: "Filter" });
  #scroller;

  /** @param {TableOptions<R>} options */
  constructor(options) {
    this.#options = options;
    this.#sortedBy = options.columns.find((column) => column.title === options.sortedBy);
    this.#headings = options.columns.map((column) => this.#heading(column));
    const last =
      options.buttons &&
      element("th", { class: "buttons" }, element("span", { class: "unseen" }, "Actions"));
    const table = element(
      "table",
      {},
      element("thead", {}, element("tr", {}, this.#headings, last)),
      this.#body,
    );
    const scrolling = {
      class: "scroller",
      tabindex: "0",
      role: "group",
      "aria-label": options.title,
      hidden: "",
    };
    this.#scroller = element("div", scrolling, table);
    this.#search.ariaLabel = `Filter ${options.title}`;
    this.#search.addEventListener("input", () => this.#rearrange());
    // Not `pointerover`, which also comes when a closing dialog leaves the pointer above a row.
    this.#body.addEventListener("pointermove", ({ target }) => {
      this.#pointed = target instanceof Element ? target.closest("tr") : null;
      this.#hold();
    });
    this.#body.addEventListener("pointerleave", () => {
      this.#pointed = null;
      this.#hold();
    });
    this.#body.addEventListener("focusin", () => this.#hold());
    // During `focusout`, the next element has no focus yet.
    this.#body.addEventListener("focusout", () => setTimeout(() => this.#hold()));
    // A change of size within the observer's own call would be reported as an error.
    const refit = () => requestAnimationFrame(() => this.#fit());
    new ResizeObserver(refit).observe(this.#scroller);
    /** The table alone, for a dialog or a panel of the page's own. */
    this.bare = element("div", {}, this.#scroller, this.#footer, this.#legend);
  }

  /**
   * The table under its title.
   * @param {Content} [below]
   */
  panel(below) {
    const { title, hint, search } = this.#options;
    return panel(title, [hint && quiet(hint), search && this.#search], this.bare, below);
  }

  /** The rows that pass the filter. */
  get matches() {
    const wanted = this.#search.value.trim().toLowerCase();
    const { search } = this.#options;
    return this.#rows.filter((row) => !wanted || search?.(row).toLowerCase().includes(wanted));
  }

  /** @param {R[]} rows */
  show(rows) {
    this.#rows = rows;
    this.#draw();
    return this;
  }

  /** @param {Column<R>} column */
  #heading(column) {
    const sort = () => {
      this.#sortedBy = column;
      this.#rearrange();
    };
    const title = column.order ? button(column.title, sort, "sort") : column.title;
    return element("th", { scope: "col", class: column.kind }, title);
  }

  /** Freezes the order while the pointer or the keyboard's focus is on a row. */
  #hold() {
    const line = this.#pointed ?? this.#body.querySelector(":focus-visible")?.closest("tr");
    const earlier = this.#held?.line;
    if (line === earlier) return;
    this.#held = line ? { line, rows: this.#shown } : undefined;
    if (line) return anchor(line);
    if (earlier) release(earlier);
    this.#draw();
  }

  /** A new filter or order takes effect at once, wherever the pointer rests. */
  #rearrange() {
    this.#pointed = null;
    this.#hold();
    this.#draw();
  }

  /**
   * A table with buttons never scrolls sideways, which would part a button from its row. Nor does
   * any on a phone, where nothing shows that there are more columns.
   */
  #fit() {
    const scroller = this.#scroller;
    const { classList, clientWidth } = scroller;
    // Narrower values do not undo the stacking, so that the page does not flip at each refresh.
    if (clientWidth !== this.#fittedWidth) classList.remove("stacked");
    this.#fittedWidth = clientWidth;
    const mayScroll = !this.#options.buttons && !matchMedia(PHONE).matches;
    if (mayScroll) classList.remove("stacked");
    else if (scroller.scrollWidth > clientWidth) classList.add("stacked");
  }

  #draw() {
    const { columns, key, empty } = this.#options;
    const rows = this.matches;
    const order = this.#sortedBy?.order;
    if (order) rows.sort((a, b) => order(b) - order(a));
    this.#headings.forEach((heading, at) => {
      heading.ariaSort = columns[at] === this.#sortedBy ? "descending" : null;
    });
    /** @type {Map<string, R>} */
    const present = new Map();
    for (const row of rows) {
      let id = JSON.stringify(key(row));
      while (present.has(id)) id += "+";
      present.set(id, row);
    }
    // Held rows keep their places, even after they have gone. New rows follow them.
    const ids = new Set([...(this.#held?.rows.keys() ?? []), ...present.keys()]);
    /** @type {Shown<R>} */
    const shown = new Map();
    for (const id of [...ids].slice(0, MAX_ROWS)) {
      const row = present.get(id);
      const line = this.#shown.get(id)?.line ?? element("tr");
      if (row !== undefined) fill(line, this.#cells(id, row));
      line.classList.toggle("gone", row === undefined);
      for (const one of line.querySelectorAll("button")) one.ariaDisabled = row ? null : "true";
      shown.set(id, { line, row });
    }
    this.#shown = shown;
    arrange(
      this.#body,
      [...shown.values()].map(({ line }) => line),
    );
    fill(this.#legend, legend(this.#body));
    this.#scroller.hidden = shown.size === 0;
    const isCut = ids.size > MAX_ROWS;
    const sorted = [...present.keys()];
    const isFrozen = [...shown.keys()].some((id, at) => id !== sorted[at]);
    const none = this.#rows.length > 0 ? "Nothing matches the filter." : empty;
    this.#footer.hidden = shown.size > 0 && !isCut && !isFrozen;
    fill(
      this.#footer,
      shown.size === 0 && none,
      isCut && `The first ${MAX_ROWS} of ${count(ids.size)} rows. `,
      isFrozen && "The rows keep their order while the pointer or the focus is on them.",
    );
    this.#fit();
  }

  /**
   * @param {string} id
   * @param {R} row
   */
  #cells(id, row) {
    const { columns, buttons } = this.#options;
    const cells = columns.map(({ kind, title, cell }) =>
      element("td", { class: kind, "data-title": title }, cell(row)),
    );
    if (!buttons) return cells;
    // A button outlives a refresh, and must then act on the row as it is shown.
    const press = (/** @type {string} */ text) => {
      const current = this.#shown.get(id)?.row;
      const handler = current && buttons(current)[text];
      if (handler) handler(this.#copy(current));
    };
    const offered = Object.entries(buttons(row)).filter(([, handler]) => handler);
    const made = offered.map(([text]) => button(text, () => press(text), "small"));
    return [...cells, element("td", { class: "buttons" }, made)];
  }

  /**
   * A row for a dialog, without its figures and empty cells.
   * @param {R} row
   */
  #copy(row) {
    const items = this.#options.columns
      .filter(({ kind }) => kind !== "number")
      .map(({ title, cell }) => [element("dt", {}, title), element("dd", {}, cell(row))])
      .filter(([, value]) => value?.textContent)
      .map((pair) => element("div", {}, pair));
    return element("dl", { class: "row" }, items);
  }
}

/**
 * A sortable column of numbers.
 * @template R
 * @param {string} title
 * @param {(row: R) => number | null | undefined} value
 * @param {(number: number | null | undefined) => string} [format]
 * @returns {Column<R>}
 */
export function figure(title, value, format = count) {
  return {
    title,
    kind: "number",
    cell: (row) => format(value(row)),
    order: (row) => value(row) ?? -1,
  };
}

/**
 * A column with the sum over all nodes.
 * @template R
 * @param {string} title
 * @param {NoInfer<keyof R>} column
 * @returns {Column<Group<R>>}
 */
export function total(title, column) {
  return figure(title, (group) => group.sum(column));
}
