// Staged changes, the history of revisions, and rollback.

/** @import { Action, Context, Diff, Page, Revision } from "../types.d.ts" */
import { integer, openDialog } from "../action.js";
import { currentServers, execute, get, previewRollback } from "../api.js";
import { changedRows, changesTable, showChanges } from "../changes.js";
import {
  harmful,
  harmless,
  ofChangedRows,
  ofLosingFailover,
  ofLosingServers,
  risky,
  takenBy,
} from "../consequences.js";
import {
  button,
  element,
  failure,
  field,
  fill,
  form,
  lines,
  notice,
  panel,
  quiet,
  sql,
} from "../dom.js";
import { dateAndTime, sentence } from "../format.js";
import { whenChanged } from "../rows.js";
import { Table } from "../table.js";

const HISTORY_LIMIT = 200;

/**
 * @param {Context} context
 * @param {Promise<Diff>} reading
 */
async function consequences(context, reading) {
  const [diff, pools] = await Promise.all([reading, currentServers()]);
  const rows = changedRows(diff);
  const tables = diff.changes?.tables ?? [];
  const changed = tables.reduce((sum, one) => sum + one.inserted + one.updated + one.deleted, 0);
  if (changed > rows.length) throw new Error("Too many rows change to check them all.");
  const names = tables.map(({ table }) => table).join(", ");
  return [
    ...ofLosingServers(pools.rows, context.overview().failover.domains, takenBy(rows)),
    ...ofChangedRows(rows),
    harmless(names ? `Changes ${names} on all nodes at once.` : "Nothing changes."),
  ];
}

/**
 * @param {Context} context
 * @param {number} to
 * @param {number} seen the newest revision on the page
 * @returns {Action}
 */
function rollBack(context, to, seen) {
  return {
    title: `Roll back to revision ${to}`,
    target: `revision ${to}`,
    async consequences({ option }) {
      const plan = previewRollback(to, option);
      const ofClients = await consequences(context, plan);
      // Staged rows are in no revision, so nothing brings them back.
      const judge = (/** @type {string} */ warning) =>
        (/discards staged rows|no failover is possible/.test(warning) ? harmful : risky)(
          sentence(warning),
        );
      return [...(await plan).warnings.map(judge), ...ofClients];
    },
    explanation: `Makes a new revision with all rows of revision ${to}, passwords and admin accounts included.`,
    verb: "Roll back",
    isDangerous: true,
    note: "Comment for the history",
    option: "Allow a table to become empty, and a domain to lose its primary",
    statement: ({ note, option }) => ({
      sql: `ROLLBACK CONFIG TO ${integer(to)} IF REVISION ${integer(seen)}${option ? " FORCE" : ""}${note && " COMMENT ?"}`,
      parameters: note ? [note] : [],
    }),
    preview: async () => showChanges(await previewRollback(to, true)),
  };
}

/**
 * @param {Context} context
 * @param {Diff} staged
 * @returns {Action}
 */
function load(context, staged) {
  return {
    title: "Load the staged changes",
    target: "load",
    async consequences() {
      const { domains } = context.overview().failover;
      const isManaged = domains.some((domain) => domain.executor === "managed");
      const [ofClients, trial] = await Promise.all([
        consequences(context, get("config/diff")),
        isManaged ? execute({ sql: "LOAD ALL TO RUNTIME DRY RUN" }) : [],
      ]);
      return [...ofClients, ...ofLosingFailover(trial.flatMap((result) => result.warnings))];
    },
    explanation: "Puts all that is in MEMORY in force on all nodes, whoever has staged it.",
    verb: "Load",
    note: "Comment for the history",
    statement: ({ note }) => ({
      sql: `LOAD ALL TO RUNTIME IF REVISION ${integer(staged.revision)}${note && " COMMENT ?"}`,
      parameters: note ? [note] : [],
    }),
    preview: async () => showChanges(await get("config/diff")),
  };
}

/** @param {number} revision */
async function showRevision(revision) {
  const content = await get("config/diff", { from: revision - 1, to: revision }).then(
    showChanges,
    failure,
  );
  openDialog(`Changes of revision ${revision}`, (close) => [
    element("div", { class: "preview" }, content),
    button("Close", close),
  ]);
}

function comparison() {
  const from = element("input", { type: "number", min: "1", required: "" });
  const to = element("input", { type: "number", min: "1", placeholder: "the present one" });
  const output = element("div");
  const compare = async () =>
    showChanges(await get("config/diff", { from: from.value, to: to.value || "runtime" }));
  const fields = [field("From revision", from), field("To revision", to)];
  return panel("Compare revisions", null, form(fields, "Compare", output, compare), output);
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function configPage(context) {
  if (!context.isAdmin) {
    return { content: notice("quiet", "The configuration needs an admin account.") };
  }
  let newest = 0;
  const staged = changesTable(
    "Staged changes",
    "MEMORY equals RUNTIME: nothing waits to be loaded.",
  );
  const loadButton = element("span", { class: "end" });
  /** @type {Table<Revision>} */
  const history = new Table({
    title: "History",
    empty: "There are no revisions.",
    key: (row) => [row.revision],
    search: (row) => [row.revision, row.actor, row.statement, row.comment].join(" "),
    columns: [
      {
        title: "Revision",
        cell: (row) => [
          element("b", {}, row.revision),
          row.revision === newest && quiet(" · in force"),
        ],
      },
      { title: "Time, UTC", cell: (row) => dateAndTime(Date.parse(row.time)) },
      {
        title: "By",
        cell: (row) => [
          row.actor,
          quiet(` · ${[row.channel, row.client_addr].filter(Boolean).join(" · ")}`),
        ],
      },
      {
        title: "Statement",
        kind: "text",
        cell: (row) => lines([sql(row.statement), row.comment]),
      },
    ],
    buttons: ({ revision }) => ({
      "Roll back to":
        revision < newest && ((row) => context.propose(rollBack(context, revision, newest), row)),
      Changes: revision > 1 && (() => void showRevision(revision)),
    }),
  });
  const read = whenChanged(async () => {
    const [diff, { revisions }] = await Promise.all([
      get("config/diff"),
      get("config/history", { limit: HISTORY_LIMIT }),
    ]);
    newest = revisions[0]?.revision ?? 0;
    history.show(revisions);
    const rows = changedRows(diff);
    staged.show(rows);
    // Emptied first, since an equal button would stay, with the diff that it was made for.
    fill(loadButton);
    fill(
      loadButton,
      rows.length > 0 && button("Load…", () => context.propose(load(context, diff)), "small"),
    );
  });
  return {
    content: [panel("Staged changes", loadButton, staged.bare), history.panel(), comparison()],
    refresh: () => read(context.overview().cluster.applied_index),
  };
}
