// The statements that take the most time.

/** @import { Context, Page, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { code, element, lines, quiet } from "../dom.js";
import { hostgroup, latency } from "../format.js";
import { Grouping } from "../rows.js";
import { figure, Table, total } from "../table.js";

/** @typedef {Views["statements"]} Digest */

/** @param {Digest} row */
function key(row) {
  return [row.protocol, row.hostgroup, row.schema, row.username, row.client_address, row.digest];
}

/** @param {Digest} row */
function origin(row) {
  const parts = [
    hostgroup(row.protocol, row.hostgroup),
    row.username,
    row.schema,
    row.client_address,
  ];
  return [...parts, row.workload_class, row.digest].filter(Boolean).join(" · ");
}

/** @param {Digest} row */
function openTester({ protocol, digest_text, username, schema }) {
  location.hash = `#/rules?${new URLSearchParams({ protocol, statement: digest_text, user: username, schema })}`;
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function statementsPage(context) {
  let allTime = 0;
  /** @param {Group<Digest>} group */
  const share = (group) => {
    const part = group.sum("sum_time") / (allTime || 1);
    const bar = element("meter", {
      value: part.toFixed(2),
      "aria-label": "Share of the time of all listed",
    });
    return lines([latency(group.sum("sum_time")), bar]);
  };
  /** @type {Table<Group<Digest>>} */
  const table = new Table({
    title: "Top statements",
    hint: "Each node's 100 with the most time, per protocol. p99 is that of the slowest node.",
    empty: "No statements have run yet.",
    sortedBy: "Total time",
    key: ({ first }) => key(first),
    search: ({ first }) => `${first.digest_text} ${origin(first)}`,
    columns: [
      {
        title: "Statement",
        kind: "text",
        cell: ({ first }) => lines([code(first.digest_text), quiet(origin(first))]),
      },
      { title: "Total time", kind: "number", cell: share, order: (group) => group.sum("sum_time") },
      total("Calls", "count_star"),
      figure("Calls/s", (group) => group.rate),
      figure("Mean", (group) => group.sum("sum_time") / (group.sum("count_star") || 1), latency),
      figure("p99", (group) => group.max("p99_time"), latency),
      figure("Max", (group) => group.max("max_time"), latency),
      total("Rows", "sum_rows_sent"),
    ],
    buttons: ({ first }) => ({ "Test rules": context.isAdmin && (() => openTester(first)) }),
  });
  const grouping = new Grouping(key, "count_star");
  return {
    content: table.panel(),
    async refresh() {
      const groups = grouping.of(await context.view("statements"));
      allTime = groups.reduce((sum, group) => sum + group.sum("sum_time"), 0);
      table.show(groups);
    },
  };
}
