// A table that is refreshed in place, so that focus, selection and scrolling stay.

/** @import { Column, Content, TableOptions } from "./types.d.ts" */
/** @import { Group } from "./rows.js" */
import { arrange, button, element, fill, panel, quiet } from "./dom.js";
import { count } from "./format.js";
import { legend } from "./terms.js";

/** More would only slow the page down: the search field finds the others. */
const MAX_ROWS = 250;

/** @template R */
export class Table {
  #options;
  /** @type {R[]} */
  #rows = [];
  /** By key. @type {Map<string, { line: HTMLTableRowElement, row: R }>} */
  #shown = new Map();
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
    this.#search.addEventListener("input", () => this.#draw());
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
      this.#draw();
    };
    const title = column.order ? button(column.title, sort, "sort") : column.title;
    return element("th", { scope: "col", class: column.kind }, title);
  }

  #draw() {
    const { columns, key, empty } = this.#options;
    const rows = this.matches;
    const order = this.#sortedBy?.order;
    if (order) rows.sort((a, b) => order(b) - order(a));
    this.#headings.forEach((heading, at) => {
      heading.ariaSort = columns[at] === this.#sortedBy ? "descending" : null;
    });
    const shown = new Map();
    for (const row of rows.slice(0, MAX_ROWS)) {
      let id = JSON.stringify(key(row));
      while (shown.has(id)) id += "+";
      shown.set(id, { line: this.#line(id, row), row });
    }
    this.#shown = shown;
    arrange(
      this.#body,
      [...shown.values()].map(({ line }) => line),
    );
    fill(this.#legend, legend(this.#body));
    this.#scroller.hidden = rows.length === 0;
    this.#footer.hidden = rows.length > 0 && rows.length <= MAX_ROWS;
    if (rows.length > 0) fill(this.#footer, `The first ${MAX_ROWS} of ${count(rows.length)} rows.`);
    else fill(this.#footer, this.#rows.length > 0 ? "Nothing matches the filter." : empty);
  }

  /**
   * @param {string} id
   * @param {R} row
   */
  #line(id, row) {
    const { columns, buttons } = this.#options;
    const cells = columns.map((column) => element("td", { class: column.kind }, column.cell(row)));
    if (buttons) {
      // A button outlives a refresh, and must then act on the row as it is shown.
      const press = (/** @type {string} */ text) => {
        const handler = buttons(this.#shown.get(id)?.row ?? row)[text];
        if (handler) handler();
      };
      const offered = Object.entries(buttons(row)).filter(([, handler]) => handler);
      const made = offered.map(([text]) => button(text, () => press(text), "small"));
      cells.push(element("td", { class: "buttons" }, made));
    }
    const line = this.#shown.get(id)?.line ?? element("tr");
    fill(line, cells);
    return line;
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
