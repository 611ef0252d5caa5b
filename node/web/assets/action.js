// Dialogs. An action shows its consequences and its statement, and then runs exactly that.

/** @import { Action, Choice, Consequence, Content, Statement } from "./types.d.ts" */
import { ApiError, execute } from "./api.js";
import { harmful } from "./consequences.js";
import { button, code, element, failure, field, fill, form, nodes, notice } from "./dom.js";

/** The begin of every refusal for the lack of a quorum or a leader. */
const READ_ONLY = "configuration is read-only";

/**
 * @param {string} title
 * @param {(close: () => void, rename: (title: string) => void) => Content} content
 */
export function openDialog(title, content) {
  const heading = element("h2");
  const dialog = element("dialog", {}, heading);
  const rename = (/** @type {string} */ title) => {
    dialog.ariaLabel = title;
    fill(heading, title);
  };
  rename(title);
  dialog.append(...nodes(content(() => dialog.close(), rename)));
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
 * Whether the node has understood a dry run and said no, rather than failed to answer.
 * @param {unknown} error
 */
function isRefusal(error) {
  if (!(error instanceof ApiError)) return false;
  return [400, 403, 404, 409].includes(error.status) || error.message.startsWith(READ_ONLY);
}

/** The consequences of an action, and the field for its target's name where they are grave. */
class Guard {
  #action;
  /** @type {"checking" | "refused" | "grave" | "harmless"} */
  #state = "checking";
  /** Counts the assessments, so that a late answer for an earlier choice is dropped. */
  #round = 0;
  #name = element("input", { type: "text", autocomplete: "off", autocapitalize: "off" });
  #field;
  texts = element("div", { class: "notices", role: "status" });
  question = element("div");

  /** @param {Action} action */
  constructor(action) {
    this.#action = action;
    this.#name.spellcheck = false;
    this.#field = field(["To confirm, type ", code(action.target)], this.#name);
  }

  get allows() {
    if (this.#state === "grave") return this.#name.value.trim() === this.#action.target;
    return this.#state === "harmless";
  }

  /** Withdraws what was said for another choice. */
  reset() {
    this.#state = "checking";
    fill(this.texts, "Checking the consequences…");
  }

  /**
   * An action whose consequences cannot be read counts as harmful.
   * @param {Choice} choice
   */
  async assess(choice) {
    const round = ++this.#round;
    const all = await this.#action.consequences(choice).catch((/** @type {Error} */ error) => {
      if (isRefusal(error)) return error;
      return [
        harmful(`The consequences are unknown, so this may stop all clients. ${error.message}`),
      ];
    });
    if (round !== this.#round) return;
    if (all instanceof Error) {
      this.#state = "refused";
      fill(this.texts, notice("bad", element("b", {}, "This would be refused: "), all.message));
    } else {
      this.#state = all.some(({ tone }) => tone === "bad") ? "grave" : "harmless";
      const show = (/** @type {Consequence} */ { text, tone }) =>
        notice(tone, tone === "bad" ? element("b", {}, text) : text);
      const worstFirst = ["bad", "warn", "info"].flatMap((tone) =>
        all.filter((one) => one.tone === tone),
      );
      fill(this.texts, worstFirst.map(show));
    }
    fill(this.question, this.#state === "grave" && this.#field);
  }
}

/**
 * Runs the statement, and describes its success.
 * @param {Action} action
 * @param {Statement} statement
 * @returns {Promise<Content>}
 */
async function carryOut(action, statement) {
  const results = await execute(statement);
  const texts = new Set(results.flatMap((result) => result.warnings));
  const warnings = [...texts].map((warning) => notice("warn", warning));
  const info = results.findLast((result) => result.info)?.info;
  return [notice("info", `${action.title}: done${info ? ` (${info})` : ""}.`), warnings];
}

/**
 * @param {Action} offered
 * @param {Content} row the table's row that the action is for, which the dialog may cover
 * @param {(progress: Content) => void} onSent called only for an action with steps
 * @param {(outcome: Content) => void} onDone
 */
export function propose(offered, row, onSent, onDone) {
  const note = element("input", { type: "text", maxlength: "200" });
  const option = element("input", { type: "checkbox" });
  const choice = () => ({ note: note.value.trim(), option: option.checked });
  const chosen = () => ({ ...offered, ...(option.checked && offered.withOption) });
  const explanation = element("p");
  const text = element("pre");
  const preview = element("div", { class: "preview" });
  const output = element("div");
  const guard = new Guard(offered);
  openDialog(offered.title, (close, rename) => {
    const fields = [
      row,
      guard.texts,
      explanation,
      preview,
      offered.note && field(offered.note, note),
      offered.option && element("label", { class: "option" }, option, offered.option),
      element("div", { class: "field" }, element("span", {}, "Statement"), text),
      guard.question,
      output,
      button("Cancel", close),
    ];
    const confirmation = form(fields, offered.verb, output, async () => {
      // While the dialog was open, a reader may have become the writer or the last reader.
      await guard.assess(choice());
      update();
      if (!confirmation.isConnected) return null;
      if (!guard.allows) throw new Error("Nothing was done: the consequences have changed.");
      const action = chosen();
      const answer = carryOut(action, action.statement(choice()));
      if (action.hasSteps) {
        // An open dialog would cover the steps, and the button that aborts them.
        close();
        onSent(notice("info", `${action.title}: sent, and not finished yet.`));
        onDone(await answer.catch((error) => failure(`${action.title}: ${error.message}`)));
      } else {
        const outcome = await answer;
        close();
        onDone(outcome);
      }
      return null;
    });
    const send = confirmation.querySelector("[type=submit]");
    const update = () => {
      const action = chosen();
      rename(action.title);
      fill(explanation, action.explanation);
      fill(text, typed(action.statement(choice())));
      if (send) fill(send, action.verb);
      send?.toggleAttribute("disabled", !guard.allows);
    };
    const assess = () => {
      guard.reset();
      update();
      void guard.assess(choice()).then(update);
    };
    option.addEventListener("input", assess);
    confirmation.addEventListener("input", update);
    confirmation.classList.toggle("dangerous", offered.isDangerous === true);
    assess();
    return confirmation;
  });
  offered
    .preview?.()
    // The guard shows a refusal.
    .catch((error) => !isRefusal(error) && failure(error))
    .then((content) => fill(preview, content));
}
