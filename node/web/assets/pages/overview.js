// The whole cluster at a glance.

/** @import { Context, Figures, Overview, Page, Views } from "../types.d.ts" */
/** @import { Alert } from "../alerts.js" */
/** @import { Group } from "../rows.js" */
import { alerts } from "../alerts.js";
import { Chart } from "../chart.js";
import { element, fill, notice, panel, quiet, select } from "../dom.js";
import { count, latency, PROTOCOLS } from "../format.js";
import { Grouping } from "../rows.js";
import { Table } from "../table.js";
import { DOMAIN_COLUMNS } from "./failover.js";
import { NODE_COLUMNS, nodeRows } from "./nodes.js";
import { serverKey } from "./servers.js";

const SPANS = { 60000: "Last minute", 300000: "Last 5 minutes", 900000: "Last 15 minutes" };
const MAX_ALERTS = 8;

/** @param {Alert[]} all */
function alertList(all) {
  if (all.length === 0)
    return notice("good", element("b", {}, "No alerts. "), "All nodes and servers are in service.");
  const item = (/** @type {Alert} */ { tone, subject, text, page }) =>
    element("li", { class: tone }, element("a", { href: `#/${page}` }, subject), ` ${text}`);
  const rest = all.length > MAX_ALERTS && quiet(`The worst ${MAX_ALERTS} of ${all.length}`);
  return panel(
    "Alerts",
    rest,
    element("ul", { class: "alerts" }, all.slice(0, MAX_ALERTS).map(item)),
  );
}

/**
 * @param {Overview} overview
 * @param {Group<Views["servers"]>[]} servers
 */
function tiles({ cluster, traffic }, servers) {
  const last = traffic.points.at(-1);
  const sum = (/** @type {keyof Figures} */ name) =>
    last && (last.mysql[name] ?? 0) + (last.pgsql[name] ?? 0);
  const slowest = Math.max(...PROTOCOLS.map((protocol) => last?.[protocol].p99_us ?? 0));
  const online = servers.filter(({ rows }) => rows.every((row) => row.status === "ONLINE"));
  const answering = cluster.members.filter((member) => member.role !== "unreachable");
  return [
    ["Statements per second", count(sum("queries_per_s"))],
    ["Latency, p99", latency(slowest || null)],
    ["Errors per second", count(sum("errors_per_s"))],
    ["Clients", count(sum("clients")), `on ${count(sum("connections"))} connections`],
    ["Servers online", count(online.length), `of ${servers.length}`],
    ["Nodes up", count(answering.length), `of ${cluster.members.length}`],
  ].map(([name, value, remark]) =>
    element(
      "div",
      {},
      element("dt", {}, name),
      element("dd", {}, value, remark && [" ", quiet(remark)]),
    ),
  );
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function overviewPage(context) {
  const alertBox = element("div");
  const tileBox = element("dl", { class: "tiles panel" });
  const span = select(SPANS, "60000");
  let isSpanChosen = false;
  span.ariaLabel = "Time range";
  const charts = [
    new Chart("Statements per second", "queries_per_s", count),
    new Chart("Latency, p99", "p99_us", latency),
    new Chart("Clients", "clients", count),
    new Chart("Errors per second", "errors_per_s", count),
  ];
  const draw = () => {
    const { points, time_ms } = context.overview().traffic;
    // A node that has just started has too few points to fill five minutes.
    if (!isSpanChosen && time_ms - (points[0]?.time_ms ?? time_ms) > 120_000) span.value = "300000";
    for (const chart of charts)
      chart.show(points, points.at(-1)?.time_ms ?? time_ms, Number(span.value));
  };
  span.addEventListener("change", () => {
    isSpanChosen = true;
    draw();
  });
  const nodes = new Table({
    title: "Nodes",
    columns: NODE_COLUMNS,
    key: (row) => [row.node_id],
    empty: "",
  });
  const writers = new Table({
    title: "Writers",
    columns: DOMAIN_COLUMNS,
    key: (domain) => [domain.protocol, domain.writer_hostgroup],
    empty: "No replication, Galera or Group Replication hostgroups are configured.",
  });
  const grouping = new Grouping(serverKey);
  return {
    content: [
      alertBox,
      tileBox,
      element("div", { class: "toolbar" }, quiet("Traffic of all nodes"), span),
      element("div", { class: "columns" }, [
        ...charts.map((chart) => chart.root),
        nodes.panel(),
        writers.panel(),
      ]),
    ],
    async refresh() {
      const overview = context.overview();
      draw();
      nodes.show(nodeRows(overview));
      writers.show(overview.failover.domains);
      const [pools, breakers] = await Promise.all([
        context.view("servers"),
        context.view("breakers"),
      ]);
      const servers = grouping.of(pools);
      fill(alertBox, alertList(alerts(overview, servers, breakers.rows)));
      fill(tileBox, tiles(overview, servers));
    },
  };
}
