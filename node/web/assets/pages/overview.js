// The whole cluster at a glance.

/** @import { Context, Figures, Overview, Page, Pool, WriterChange } from "../types.d.ts" */
import { get } from "../api.js";
import { Chart } from "../chart.js";
import { code, element, fill, notice, quiet, select } from "../dom.js";
import { clock, count, duration, hostgroup, latency, PROTOCOLS } from "../format.js";
import { groupBy, whenChanged } from "../rows.js";
import { byPlace, isOnline, serverKey } from "../servers.js";
import { Table } from "../table.js";
import { writerChanges } from "../writers.js";
import { closedFirst, domainColumns } from "./failover.js";
import { NODE_COLUMNS, nodeRows } from "./nodes.js";
import { serverSummary } from "./servers.js";

const SPANS = { 60000: "Last minute", 300000: "Last 5 minutes", 900000: "Last 15 minutes" };
/** The node samples every 2 s, and waits for a silent peer for some seconds more. */
const OLD_SAMPLE_MS = 8000;
/** A failover of the night is still told on the next day. */
const TOLD_MS = 24 * 3_600_000;
const MAX_TOLD = 3;
/** A promotion and the rejoin after it take about six decisions. */
const DECISION_LIMIT = 100;

/**
 * @param {Overview} overview
 * @param {Pool[] | undefined} pools
 */
function tiles({ cluster, traffic }, pools) {
  const last = traffic.points.at(-1);
  const sum = (/** @type {keyof Figures} */ name) =>
    last && (last.mysql[name] ?? 0) + (last.pgsql[name] ?? 0);
  const slowest = Math.max(...PROTOCOLS.map((protocol) => last?.[protocol].p99_us ?? 0));
  const servers = groupBy(pools ?? [], serverKey);
  const online = servers.filter(({ rows }) => isOnline(rows));
  const expected = cluster.members.filter((member) => member.role !== "absent");
  const answering = expected.filter((member) => member.role !== "unreachable");
  const [refused, waiting] = [sum("refused_logins_per_s"), sum("waiting")];
  return [
    ["Statements per second", count(sum("queries_per_s"))],
    ["Latency, p99", latency(slowest || null)],
    [
      "Errors per second",
      count(sum("errors_per_s")),
      "",
      refused ? `${count(refused)} refused logins/s` : "",
    ],
    [
      "Clients",
      count(sum("clients")),
      `on ${count(sum("connections"))} connections`,
      waiting ? `${count(waiting)} waiting` : "",
    ],
    ["Servers online", count(pools && online.length), pools && `of ${servers.length}`],
    ["Nodes up", count(answering.length), `of ${expected.length}`],
  ].map(([name, value, remark, harm]) =>
    element(
      "div",
      {},
      element("dt", {}, name),
      element("dd", {}, value, remark && [" ", quiet(remark)], harm && element("small", {}, harm)),
    ),
  );
}

/** @param {Overview} overview */
function oldSampleNotice({ traffic }) {
  const last = traffic.points.at(-1)?.time_ms ?? traffic.time_ms;
  return (
    traffic.time_ms - last > OLD_SAMPLE_MS &&
    notice("warn", `The figures are out of date: the last sample is from ${clock(last)} UTC.`)
  );
}

/**
 * @param {WriterChange} change
 * @param {number} nowMs by the node's clock
 */
function changeNotice(change, nowMs) {
  const { kind, former, writers, operator, stoppedMs, resumedMs } = change;
  const ageMs = Math.floor(Math.max(0, nowMs - stoppedMs) / 1000) * 1000;
  // The start is known only to within one health check.
  const waitMs = Math.ceil((resumedMs - stoppedMs) / 100) * 100;
  const extent = change.mayBeLonger ? "at least" : "about";
  return notice(
    kind === "Failover" ? "warn" : "info",
    element("a", { href: "#/failover" }, kind),
    ` of ${hostgroup(change.protocol, change.writer_hostgroup)}`,
    ` at ${clock(stoppedMs)} UTC, ${duration(ageMs)} ago${operator && `, by ${operator}`}: from `,
    code(former.join(", ")),
    " to ",
    code(writers.join(", ")),
    ". ",
    element("b", {}, `Writes waited ${extent} ${duration(waitMs)}.`),
  );
}

/**
 * @param {WriterChange[]} changes the newest first
 * @param {number} nowMs
 */
function recentChanges(changes, nowMs) {
  const recent = changes.filter((change) => nowMs - change.resumedMs < TOLD_MS);
  const untold = recent.length - MAX_TOLD;
  return [
    recent.slice(0, MAX_TOLD).map((change) => changeNotice(change, nowMs)),
    untold > 0 && quiet(`And ${untold} more in the last 24 hours: see SHOW FAILOVER HISTORY.`),
  ];
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function overviewPage(context) {
  const notices = element("div", { class: "notices" });
  const tileBox = element("dl", { class: "tiles panel" });
  const span = select(SPANS, "60000");
  let isSpanChosen = false;
  span.ariaLabel = "Time range";
  const charts = [
    new Chart("Statements per second", "queries_per_s", count),
    new Chart("Latency, p99", "p99_us", latency),
    new Chart("Clients", "clients", count),
    new Chart("Errors per second", "errors_per_s", count),
    new Chart("Waiting for a connection", "waiting", count),
    new Chart("Refused logins per second", "refused_logins_per_s", count),
  ];
  /** @type {WriterChange[]} */
  let changes = [];
  const drawCharts = () => {
    const { points, time_ms } = context.overview().traffic;
    // A node that has just started has too few points to fill five minutes.
    if (!isSpanChosen && time_ms - (points[0]?.time_ms ?? time_ms) > 120_000) span.value = "300000";
    for (const chart of charts)
      chart.show(points, changes, points.at(-1)?.time_ms ?? time_ms, Number(span.value));
  };
  span.addEventListener("change", () => {
    isSpanChosen = true;
    drawCharts();
  });
  const nodes = new Table({
    title: "Nodes",
    columns: NODE_COLUMNS,
    key: (row) => [row.node_id],
    empty: "",
  });
  const writers = new Table({
    title: "Primaries",
    columns: domainColumns(context),
    key: (domain) => [domain.protocol, domain.writer_hostgroup],
    empty: "No replication, Galera or Group Replication hostgroups are configured.",
  });
  const servers = serverSummary(context);
  /** @type {Pool[] | undefined} */
  let pools;
  const draw = () => {
    const overview = context.overview();
    drawCharts();
    nodes.show(nodeRows(overview));
    writers.show(closedFirst(overview.failover.domains));
    fill(notices, oldSampleNotice(overview), recentChanges(changes, overview.traffic.time_ms));
    fill(tileBox, tiles(overview, pools));
  };
  const readDecisions = whenChanged(() => get("failover/decisions", { limit: DECISION_LIMIT }));
  const readChanges = async () => {
    const { domains } = context.overview().failover;
    if (domains.length === 0) return;
    const version = domains.reduce((sum, domain) => sum + domain.role_version, 0);
    changes = writerChanges((await readDecisions(version)).decisions);
    draw();
  };
  const readPools = async () => {
    pools = (await context.view("servers")).rows;
    servers.show(groupBy([...pools].sort(byPlace), serverKey));
    draw();
  };
  return {
    content: [
      notices,
      tileBox,
      servers.panel(),
      element("div", { class: "columns" }, writers.panel(), nodes.panel()),
      element("div", { class: "toolbar" }, quiet("Traffic of all nodes"), span),
      element(
        "div",
        { class: "columns" },
        charts.map((chart) => chart.root),
      ),
    ],
    draw,
    async refresh() {
      await Promise.all([readChanges(), readPools()]);
    },
  };
}
