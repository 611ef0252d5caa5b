// Dialogs. An action shows its statement, and then runs exactly that.

/** @import { Action, Content, Statement } from "./types.d.ts" */
import { execute } from "./api.js";
import { button, element, failure, field, fill, form, nodes, notice } from "./dom.js";

/**
 * @param {string} title
 * @param {(close: () => void) => Content} content
 */
export function openDialog(title, content) {
  const dialog = element("dialog", { "aria-label": title }, element("h2", {}, title));
  dialog.append(...nodes(content(() => dialog.close())));
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * A number that may stand in the text of a statement.
 * @param {number} number
 */
export function integer(number) {
  if (!Number.isSafeInteger(number)) throw new Error(`${number} is no integer`);
  return String(number);
}

/**
 * The statement as one would type it on an admin port. It is sent with its parameters apart.
 * @param {Statement} statement
 */
function typed({ sql, parameters = [] }) {
  const values = [...parameters];
  return sql.replaceAll("?", () => `'${(values.shift() ?? "").replaceAll("'", "''")}'`);
}

/**
 * @param {Action} action
 * @param {(outcome: Content) => void} onDone
 */
export function propose(action, onDone) {
  const note = element("input", { type: "text", maxlength: "200" });
  const option = element("input", { type: "checkbox" });
  const statement = () => action.statement({ note: note.value.trim(), option: option.checked });
  const text = element("pre", {}, typed(statement()));
  const preview = element("div", { class: "preview" });
  const output = element("div");
  openDialog(action.title, (close) => {
    const fields = [
      element("p", {}, action.explanation),
      preview,
      action.note && field(action.note, note),
      action.option && element("label", { class: "option" }, option, action.option),
      element("div", { class: "field" }, element("span", {}, "Statement"), text),
      output,
      button("Cancel", close),
    ];
    const confirmation = form(fields, action.verb, output, async () => {
      const results = await execute(statement());
      const warnings = results
        .flatMap((result) => result.warnings)
        .map((warning) => notice("warn", warning));
      const info = results.findLast((result) => result.info)?.info;
      close();
      onDone([notice("good", `${action.title}: done${info ? ` (${info})` : ""}.`), warnings]);
      return null;
    });
    confirmation.addEventListener("input", () => fill(text, typed(statement())));
    confirmation.classList.toggle("dangerous", action.isDangerous === true);
    return confirmation;
  });
  action
    .preview?.()
    .catch(failure)
    .then((content) => fill(preview, content));
}
