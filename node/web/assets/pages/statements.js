// The statements that take the most time.

/** @import { Context, Page, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { element, fill, lines, quiet, sql } from "../dom.js";
import { dateAndTime, hostgroup, latency, PROTOCOL_NAMES, percent } from "../format.js";
import { Grouping, groupBy } from "../rows.js";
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
 * The percentage of the calls since the last save that `column` counts. MySQL reuses no plans.
 * @param {Group<Digest>} group
 * @param {"plan_reuses" | "pipelined"} column
 */
function shareOfCalls(group, column) {
  if (group.rows.every((row) => row[column] === undefined)) return undefined;
  return (100 * group.sum(column)) / (group.sum("live_calls") || 1);
}

/** Nodes that have started within this time count as having started together. */
const SAME_START_MS = 60_000;

/**
 * The totals count from each node's start, or from a reset of one protocol's digests.
 * @param {Digest[]} rows
 */
function period(rows) {
  const starts = groupBy(rows, (row) => [row.node, row.protocol]).map(({ first }) => first);
  const times = starts.map((row) => row.since_ms ?? 0);
  const earliest = Math.min(...times);
  if (earliest > 0 && Math.max(...times) - earliest < SAME_START_MS)
    return `Total time and calls count from ${dateAndTime(earliest)} UTC, for both protocols.`;
  const each = groupBy(starts, (row) => [row.node, row.since_ms]).map(({ first, rows }) => {
    const isOwn =
      rows.length === 1 && starts.some((row) => row !== first && row.node === first.node);
    const place = isOwn ? `${first.node} for ${PROTOCOL_NAMES[first.protocol]}` : first.node;
    return `${first.since_ms ? `${dateAndTime(first.since_ms)} UTC` : "an unknown time"} on ${place}`;
  });
  return `Total time and calls count from a node's start or last reset: ${each.join(", ")}.`;
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function statementsPage(context) {
  let allTime = 0;
  const since = element("span");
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
    hint: [
      since,
      " Each node's 100 with the most time, per protocol. p99 is that of the slowest node.",
    ],
    empty: "No statements have run yet.",
    sortedBy: "Total time",
    key: ({ first }) => key(first),
    search: ({ first }) => `${first.digest_text} ${origin(first)}`,
    columns: [
      {
        title: "Statement",
        kind: "text",
        cell: ({ first }) => lines([sql(first.digest_text), quiet(origin(first))]),
      },
      { title: "Total time", kind: "number", cell: share, order: (group) => group.sum("sum_time") },
      total("Calls", "count_star"),
      figure("Calls/s", (group) => group.rate),
      figure("Mean", (group) => group.sum("sum_time") / (group.sum("count_star") || 1), latency),
      figure("p99", (group) => group.max("p99_time"), latency),
      figure("Max", (group) => group.max("max_time"), latency),
      total("Rows", "sum_rows_sent"),
      figure("Plan reused", (group) => shareOfCalls(group, "plan_reuses"), percent),
      figure("Pipelined", (group) => shareOfCalls(group, "pipelined"), percent),
    ],
    buttons: ({ first }) => ({ "Test rules": context.isAdmin && (() => openTester(first)) }),
  });
  const grouping = new Grouping(key, "count_star");
  return {
    content: table.panel(),
    async refresh() {
      const view = await context.view("statements");
      const groups = grouping.of(view);
      fill(since, view.rows.length > 0 && period(view.rows));
      allTime = groups.reduce((sum, group) => sum + group.sum("sum_time"), 0);
      table.show(groups);
    },
  };
}
