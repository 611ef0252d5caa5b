// Builds elements. A string always becomes a text node: nothing here parses HTML.

/** @import { Content, Tone } from "./types.d.ts" */

/**
 * @param {Content} content
 * @returns {Node[]}
 */
export function nodes(content) {
  if (Array.isArray(content)) return content.flatMap(nodes);
  if (content === null || content === undefined || content === false) return [];
  return [content instanceof Node ? content : document.createTextNode(String(content))];
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Record<string, string | undefined>} [attributes]
 * @param {...Content} content
 */
export function element(tag, attributes = {}, ...content) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined) made.setAttribute(name, value);
  }
  made.append(...nodes(content));
  return made;
}

/**
 * An element of SVG.
 * @param {string} tag
 * @param {Record<string, string>} attributes
 */
export function shape(tag, attributes) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  return made;
}

/**
 * Gives `parent` this content. Children that are equal stay, with their focus and selection.
 * @param {Element} parent
 * @param {...Content} content
 */
export function fill(parent, ...content) {
  const old = [...parent.childNodes];
  arrange(
    parent,
    nodes(content).map((node, at) => (old[at]?.isEqualNode(node) ? old[at] : node)),
  );
}

/**
 * Makes `children` the children of `parent`, and moves only those that are out of place.
 * @param {Element} parent
 * @param {Node[]} children
 */
export function arrange(parent, children) {
  const wanted = new Set(children);
  for (const child of [...parent.childNodes]) {
    if (!wanted.has(child)) child.remove();
  }
  let next = parent.firstChild;
  for (const child of children) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
}

/**
 * @param {string} text
 * @param {() => void} onClick
 * @param {string} [style]
 */
export function button(text, onClick, style) {
  const made = element("button", { type: "button", class: style }, text);
  made.addEventListener("click", onClick);
  return made;
}

/**
 * @param {Content} label
 * @param {HTMLElement} control
 */
export function field(label, control) {
  return element("label", { class: "field" }, element("span", {}, label), control);
}

/**
 * @param {Record<string, string>} choices texts by value
 * @param {string} chosen
 */
export function select(choices, chosen) {
  const options = Object.entries(choices).map(([value, text]) =>
    element("option", { value }, text),
  );
  const made = element("select", {}, options);
  if (Object.hasOwn(choices, chosen)) made.value = chosen;
  return made;
}

/**
 * A form that shows what `submit` returns or throws in `output`.
 * @param {Content} fields
 * @param {string} verb
 * @param {HTMLElement} output
 * @param {() => Promise<Content>} submit
 */
export function form(fields, verb, output, submit) {
  const send = element("button", { type: "submit", class: "primary" }, verb);
  const made = element("form", {}, fields, send);
  made.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (send.ariaDisabled) return;
    // Not `disabled`, which would take the focus away.
    send.ariaDisabled = "true";
    output.replaceChildren(...nodes(await submit().catch(failure)));
    send.ariaDisabled = null;
  });
  return made;
}

/**
 * @param {string} title
 * @param {Content} extra stands beside the title
 * @param {...Content} content
 */
export function panel(title, extra, ...content) {
  const head = element("div", { class: "panel-head" }, element("h2", {}, title), extra);
  return element("section", { class: "panel" }, head, content);
}

/**
 * @param {Tone} tone
 * @param {Content} text
 */
export function badge(tone, text) {
  return element("span", { class: `badge ${tone}` }, text);
}

/**
 * @param {Tone} tone
 * @param {...Content} text
 */
export function notice(tone, ...text) {
  return element("p", { class: `notice ${tone}` }, text);
}

/** @param {unknown} error */
export function failure(error) {
  const made = notice("bad", error instanceof Error ? error.message : String(error));
  made.role = "alert";
  return made;
}

/** @param {Content} text */
export function code(text) {
  return element("code", {}, text);
}

/** A longer statement is folded. */
const FOLDED_LENGTH = 200;
const MAX_UNFOLDED = 100;
/** The statements whose folds are open, so that a refresh leaves them open. @type {Set<string>} */
const unfolded = new Set();

/**
 * The text of a statement, in a fold if it is long.
 * @param {string} text
 */
export function sql(text) {
  if (text.length <= FOLDED_LENGTH) return code(text);
  const start = code(`${text.slice(0, FOLDED_LENGTH * 0.6)}…`);
  const summary = element("summary", {}, start, " ", quiet(`${text.length} characters`));
  const open = unfolded.has(text) ? "" : undefined;
  const fold = element("details", { class: "statement", open }, summary, code(text));
  // The event `toggle` comes later, when a refresh may have replaced the fold.
  summary.addEventListener("click", () => {
    if (unfolded.size >= MAX_UNFOLDED) unfolded.clear();
    if (fold.open) unfolded.delete(text);
    else unfolded.add(text);
  });
  return fold;
}

/** @param {Content} text */
export function quiet(text) {
  return element("span", { class: "quiet" }, text);
}

/** @param {Content[]} items */
export function lines(items) {
  return items.filter(Boolean).map((item) => element("div", {}, item));
}
