// Workload classes, breakers, limits and tenants.

/** @import { Context, Page, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { element, quiet } from "../dom.js";
import { count, dateAndTime, hostgroup, latency, PROTOCOL_NAMES, words } from "../format.js";
import { Grouping } from "../rows.js";
import { figure, Table, total } from "../table.js";
import { term } from "../terms.js";

/** @param {Views["classes"]} row */
const classKey = (row) => [row.protocol, row.hostgroup, row.class];
/** @param {Views["limits"]} row */
const limitKey = (row) => [
  row.protocol,
  row.hostgroup,
  row.class,
  row.tenant,
  row.username,
  row.digest,
];
/** @param {Views["tenants"]} row */
const tenantKey = (row) => [row.protocol, row.tenant];

/** @returns {Table<Group<Views["classes"]>>} */
function classesTable() {
  return new Table({
    title: "Classes",
    hint: "Sums over all nodes. p99 is that of the slowest node.",
    empty:
      "No statements are counted by class. That begins when a table of the module WORKLOAD has a row.",
    sortedBy: "Statements",
    key: ({ first }) => classKey(first),
    columns: [
      { title: "Class", cell: ({ first }) => element("b", {}, first.class) },
      { title: "Hostgroup", cell: ({ first }) => hostgroup(first.protocol, first.hostgroup) },
      total("Statements", "queries"),
      figure("Stmts/s", (group) => group.rate),
      figure("p99", (group) => group.max("p99_us"), latency),
      total("Running", "running"),
      total("Queued", "queued"),
      total("Rejected", "rejected"),
      total("Shed", "shed"),
      total("Errors", "errors"),
    ],
  });
}

/** @returns {Table<Views["breakers"]>} */
function breakersTable() {
  return new Table({
    title: "Breakers",
    hint: "Each node has its own",
    empty: "No breakers are configured in workload_breakers.",
    sortedBy: "Level",
    key: (row) => [row.node, row.protocol, row.breaker_id],
    columns: [
      {
        title: "Breaker",
        cell: (row) => [
          element("b", {}, row.breaker_id),
          quiet(` · ${PROTOCOL_NAMES[row.protocol]}`),
        ],
      },
      { title: "Node", cell: (row) => row.node },
      { title: "State", cell: (row) => term("breaker", row.state, row.level > 0 ? "bad" : "good") },
      figure("Level", (row) => row.level),
      figure("p99", (row) => row.p99_us, latency),
      figure("Baseline", (row) => row.baseline_us, latency),
      { title: "Since, UTC", cell: (row) => dateAndTime(row.since * 1000) },
      { title: "Reason", kind: "text", cell: (row) => row.reason },
    ],
  });
}

/** @returns {Table<Views["breaker-events"]>} */
function eventsTable() {
  return new Table({
    title: "Changes of breakers",
    empty: "No breaker has changed its state.",
    key: (row) => [row.node, row.time, row.breaker_id],
    columns: [
      { title: "Time, UTC", cell: (row) => dateAndTime(row.time * 1000) },
      { title: "Breaker", cell: (row) => row.breaker_id },
      { title: "Node", cell: (row) => row.node },
      { title: "Change", cell: (row) => words(`${row.from_state} → ${row.to_state}`) },
      { title: "Reason", kind: "text", cell: (row) => row.reason || row.cause },
    ],
  });
}

/** @returns {Table<Group<Views["limits"]>>} */
function limitsTable() {
  const scope = (/** @type {Group<Views["limits"]>} */ { first }) =>
    [
      hostgroup(first.protocol, first.hostgroup),
      first.class,
      first.tenant,
      first.username,
      first.digest,
    ]
      .filter(Boolean)
      .join(" · ");
  return new Table({
    title: "Limits",
    hint: "Sums over all nodes",
    empty: "No limits are in use.",
    key: ({ first }) => limitKey(first),
    columns: [
      { title: "Applies to", kind: "text", cell: scope },
      figure("At once", (group) => group.sum("concurrency") || null, count),
      figure("Per second", (group) => group.sum("rps") || null, count),
      total("Running", "running"),
      total("Queued", "queued"),
      total("Rejected", "rejected"),
      total("Queue timeouts", "queue_timeouts"),
    ],
  });
}

/** @returns {Table<Group<Views["tenants"]>>} */
function tenantsTable() {
  return new Table({
    title: "Tenants",
    hint: "Sums over all nodes",
    empty: "No tenants are in use.",
    sortedBy: "Statements",
    key: ({ first }) => tenantKey(first),
    columns: [
      {
        title: "Tenant",
        kind: "text",
        cell: ({ first }) => [first.tenant, quiet(` · ${PROTOCOL_NAMES[first.protocol]}`)],
      },
      figure("Weight", ({ first }) => first.weight),
      total("Statements", "queries"),
      total("Running", "running"),
      total("Queued", "queued"),
      total("Rejected", "rejected"),
      total("Shed", "shed"),
    ],
  });
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function workloadPage(context) {
  const [classes, breakers, events] = [classesTable(), breakersTable(), eventsTable()];
  const [limits, tenants] = [limitsTable(), tenantsTable()];
  const byClass = new Grouping(classKey, "queries");
  const [byLimit, byTenant] = [new Grouping(limitKey), new Grouping(tenantKey)];
  return {
    content: [classes, breakers, events, limits, tenants].map((table) => table.panel()),
    async refresh() {
      await Promise.all([
        context.view("classes").then((view) => classes.show(byClass.of(view))),
        context.view("breakers").then((view) => breakers.show(view.rows)),
        context
          .view("breaker-events")
          .then((view) => events.show(view.rows.toSorted((a, b) => b.time - a.time))),
        context.view("limits").then((view) => limits.show(byLimit.of(view))),
        context.view("tenants").then((view) => tenants.show(byTenant.of(view))),
      ]);
    },
  };
}
