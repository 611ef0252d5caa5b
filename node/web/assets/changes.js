// The difference between two configurations.

/** @import { Change, Diff } from "./types.d.ts" */
import { badge, code, element, lines, quiet } from "./dom.js";
import { Table } from "./table.js";

/** @param {Diff} diff */
export function changedRows(diff) {
  return (diff.changes?.tables ?? []).flatMap(({ table, rows }) =>
    rows.map((row) => ({ table, ...row })),
  );
}

/** @param {Change} change */
function kind({ op }) {
  if (op === "+") return badge("info", "added");
  return op === "-" ? badge("bad", "removed") : badge("warn", "changed");
}

/** @param {Change} change */
function values({ op, columns }) {
  return lines(
    columns.map((column) =>
      code([
        quiet(`${column.name} `),
        op !== "+" && element("del", {}, column.old ?? "NULL"),
        op === "~" && " → ",
        op !== "-" && element("ins", {}, column.new ?? "NULL"),
      ]),
    ),
  );
}

/**
 * @param {string} title
 * @param {string} empty
 * @returns {Table<Change>}
 */
export function changesTable(title, empty) {
  return new Table({
    title,
    empty,
    key: (change) => [change.table, change.op, change.key],
    columns: [
      { title: "Row", cell: (change) => lines([change.table, quiet(change.key)]) },
      { title: "Change", cell: kind },
      { title: "Values", kind: "text", cell: values },
    ],
  });
}

/** @param {Diff} diff */
export function showChanges(diff) {
  return changesTable("Changes", "There is no difference.").show(changedRows(diff)).bare;
}
