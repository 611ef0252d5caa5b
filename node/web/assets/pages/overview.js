// The whole cluster at a glance.

/** @import { Context, Decision, Figures, Overview, Page, Pool, WriteStop } from "../types.d.ts" */
import { get } from "../api.js";
import { Chart } from "../chart.js";
import { arrange, code, element, fill, notice, quiet, select } from "../dom.js";
import { clock, count, duration, hostgroup, latency, PROTOCOLS } from "../format.js";
import { groupBy, whenChanged } from "../rows.js";
import { byPlace, isOnline, serverKey } from "../servers.js";
import { Table } from "../table.js";
import { writeStops } from "../writers.js";
import { DAY_MS, lastDay } from "./day.js";
import { closedFirst, domainColumns } from "./failover.js";
import { NODE_COLUMNS, nodeRows } from "./nodes.js";
import { serverSummary } from "./servers.js";

const SPANS = {
  60000: "Last minute",
  300000: "Last 5 minutes",
  900000: "Last 15 minutes",
  [DAY_MS]: "Last 24 hours",
};
/** The node samples every 2 s, and waits for a silent peer for some seconds more. */
const OLD_SAMPLE_MS = 8000;
const MAX_UNFOLDED = 3;
/** The most that the node sends. A promotion and the rejoin after it take about six decisions. */
const DECISION_LIMIT = 200;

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

/** @param {WriteStop} stop */
function story({ former, writers, cause }) {
  const servers = code(writers.join(", "));
  if (former.length > 0) return [": from ", code(former.join(", ")), " to ", servers, ". "];
  return [". ", cause, " ", writers.length > 0 && ["The primary is still ", servers, ". "]];
}

/**
 * @param {WriteStop} stop
 * @param {number} nowMs by the node's clock
 */
function stopNotice(stop, nowMs) {
  const { kind, operator, stoppedMs, resumedMs } = stop;
  const ageMs = Math.floor(Math.max(0, nowMs - stoppedMs) / 1000) * 1000;
  // The start is known only to within one health check.
  const waitMs = Math.ceil((resumedMs - stoppedMs) / 100) * 100;
  const extent = stop.mayBeLonger ? "at least" : "about";
  const stopped = stop.onlyOn ? `Only on ${stop.onlyOn.join(", ")}: no writes` : "Stop of writes";
  return notice(
    kind === "Failover" || kind === "Stop" ? "warn" : "info",
    element("a", { href: "#/failover" }, kind === "Stop" ? stopped : kind),
    ` ${kind === "Stop" ? "to" : "of"} ${hostgroup(stop.protocol, stop.writer_hostgroup)}`,
    ` at ${clock(stoppedMs)} UTC, ${duration(ageMs)} ago${operator && `, by ${operator}`}`,
    story(stop),
    element("b", {}, `Writes waited ${extent} ${duration(waitMs)}.`),
  );
}

/** The stops of writes in the last day: the newest, and the others in a fold that stays open. */
function stopList() {
  const summary = element("summary");
  const older = element("div", { class: "notices" });
  const fold = element("details", {}, summary, older);
  /**
   * @param {WriteStop[]} stops the newest first
   * @param {Decision[]} decisions the newest first
   * @param {number} nowMs
   */
  return (stops, decisions, nowMs) => {
    const recent = stops.filter((stop) => nowMs - stop.resumedMs < DAY_MS);
    const all = recent.map((stop) => stopNotice(stop, nowMs));
    fill(summary, `${all.length - MAX_UNFOLDED} more in the last 24 hours`);
    fill(older, all.slice(MAX_UNFOLDED));
    const lastReadMs = decisions[DECISION_LIMIT - 1]?.proposed_at_unix_ms ?? 0;
    return [
      all.slice(0, MAX_UNFOLDED),
      all.length > MAX_UNFOLDED && fold,
      nowMs - lastReadMs < DAY_MS &&
        quiet(`For failovers before ${clock(lastReadMs)} UTC, see the table failover_decisions.`),
    ];
  };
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
  // A range ends at the node's time, which its first answer brings.
  span.disabled = true;
  /** @type {Chart<Figures>[]} */
  const charts = [
    new Chart("Statements per second", (figures) => figures.queries_per_s, count),
    new Chart("Latency, p99", (figures) => figures.p99_us, latency),
    new Chart("Clients", (figures) => figures.clients, count),
    new Chart("Errors per second", (figures) => figures.errors_per_s, count),
    new Chart("Waiting for a connection", (figures) => figures.waiting, count),
    new Chart("Refused logins per second", (figures) => figures.refused_logins_per_s, count),
  ];
  const recent = element(
    "div",
    { class: "columns" },
    charts.map((chart) => chart.root),
  );
  const day = lastDay(context);
  const showsDay = () => Number(span.value) === DAY_MS;
  const graphs = element("div", { class: "graphs" }, recent);
  /** @type {Decision[]} */
  let decisions = [];
  /** @type {WriteStop[]} */
  let stops = [];
  const drawCharts = () => {
    if (showsDay()) return day.draw(stops);
    const { points, time_ms } = context.overview().traffic;
    // A node that has just started has too few points to fill five minutes.
    if (!isSpanChosen && time_ms - (points[0]?.time_ms ?? time_ms) > 120_000) span.value = "300000";
    for (const chart of charts)
      chart.show(points, stops, points.at(-1)?.time_ms ?? time_ms, Number(span.value));
  };
  span.addEventListener("change", () => {
    isSpanChosen = true;
    arrange(graphs, showsDay() ? day.content : [recent]);
    drawCharts();
    context.refresh();
  });
  const listStops = stopList();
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
    span.disabled = false;
    drawCharts();
    nodes.show(nodeRows(overview));
    writers.show(closedFirst(overview.failover.domains));
    fill(notices, oldSampleNotice(overview), listStops(stops, decisions, overview.traffic.time_ms));
    fill(tileBox, tiles(overview, pools));
  };
  const readDecisions = whenChanged(() => get("failover/decisions", { limit: DECISION_LIMIT }));
  const readStops = async () => {
    const { domains } = context.overview().failover;
    const version = domains.reduce((sum, domain) => sum + domain.role_version, 0);
    const [history, alerts] = await Promise.all([
      domains.length > 0 ? readDecisions(version) : { decisions: [] },
      context.view("write-stops"),
    ]);
    decisions = history.decisions;
    stops = writeStops(decisions, alerts.rows, context.overview().traffic.nodes.length);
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
      graphs,
    ],
    draw,
    async refresh() {
      await Promise.all([readStops(), readPools(), showsDay() && day.refresh().then(drawCharts)]);
    },
  };
}
