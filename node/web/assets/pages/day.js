// The last day on the overview, from the history that each node keeps in `stats_history`.

/** @import { Context, DayFigures, DayPoint, Views, WriteStop } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { view } from "../api.js";
import { Chart } from "../chart.js";
import { element, fill, lines, notice, quiet, shape, sql } from "../dom.js";
import { clock, count, latency, PROTOCOL_NAMES, PROTOCOLS } from "../format.js";
import { groupBy, whenChanged } from "../rows.js";
import { figure, Table, total } from "../table.js";

/** @typedef {Views["day-statements"]} Digest */

const HOUR_MS = 3_600_000;
export const DAY_MS = 24 * HOUR_MS;
/** The history has a point for every five minutes. */
const GAP_MS = 450_000;
/** The nodes sample once a minute by default. */
const REREAD_MS = 30_000;

/** @param {Digest} row */
const key = (row) => [row.protocol, row.digest];

/**
 * A bar for each hour, with the present hour on the right.
 * @param {Group<Digest>} statement
 * @param {number} nowMs
 */
function hours({ first, rows }, nowMs) {
  const times = groupBy(
    rows.flatMap((row) => row.hours),
    ([start]) => [start],
  ).map((hour) => ({ start: hour.first[0], micros: hour.sum(1) }));
  const most = Math.max(1, ...times.map(({ micros }) => micros));
  const busiest = times.find(({ micros }) => micros === most)?.start ?? nowMs;
  const graph = shape("svg", {
    class: `hours ${first.protocol}`,
    viewBox: "0 0 25 1",
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": `Most in the hour from ${clock(busiest)} UTC`,
  });
  for (const { start, micros } of times) {
    const height = micros / most;
    const x = 24 - Math.floor((nowMs - start) / HOUR_MS);
    const bar = shape("rect", { x: `${x}`, y: `${1 - height}`, width: "0.8", height: `${height}` });
    const title = shape("title", {});
    title.append(`From ${clock(start)} UTC: ${latency(micros)}`);
    bar.append(title);
    graph.append(bar);
  }
  return graph;
}

/** @param {Context} context */
export function lastDay(context) {
  const now = () => context.overview().traffic.time_ms;
  /** @type {(title: string, figure: (figures: DayFigures) => number) => Chart<DayFigures>} */
  const chart = (title, figure) => new Chart(title, figure, count, GAP_MS);
  const slowest = (/** @type {DayFigures} */ figures) => figures.p99_us;
  const charts = [
    chart("Statements per second", (figures) => figures.queries_per_s),
    new Chart("Latency, p99, peak", slowest, latency, GAP_MS),
    chart("Errors per minute", (figures) => figures.errors_per_s * 60),
    chart("Slow statements per minute", (figures) => figures.slow_queries_per_s * 60),
    chart("Clients, peak", (figures) => figures.clients),
    chart("Server connections in use, peak", (figures) => figures.connections_used),
    chart("Waiting for a connection, peak", (figures) => figures.waiting),
    chart("Connection errors per minute", (figures) => figures.connect_errors_per_s * 60),
  ];
  /** @type {Table<Group<Digest>>} */
  const statements = new Table({
    title: "Top statements of the last 24 hours",
    hint: "Total time of the digests that the nodes have saved in the last 24 hours",
    empty:
      "No digests were saved. To save them regularly, set admin-stats_mysql_query_digest_to_disk or admin-stats_pgsql_query_digest_to_disk.",
    sortedBy: "Total time",
    key: ({ first }) => key(first),
    search: ({ first }) => `${first.digest_text} ${first.digest}`,
    columns: [
      {
        title: "Statement",
        kind: "text",
        cell: ({ first }) =>
          lines([
            sql(first.digest_text),
            quiet(`${PROTOCOL_NAMES[first.protocol]} · ${first.digest}`),
          ]),
      },
      { title: "Time by hour", cell: (group) => hours(group, now()) },
      figure("Total time", (group) => group.sum("sum_time"), latency),
      total("Calls", "count_star"),
    ],
  });
  /** @type {DayPoint[]} */
  let points = [];
  // The page's own warnings last only until its next refresh, and these must last as the graphs do.
  const warnings = element("div", { class: "notices" });
  const read = whenChanged(async () => {
    const [day, digests] = await Promise.all([view("day"), view("day-statements")]);
    points = day.rows;
    statements.show(groupBy(digests.rows, key));
    const unsaved = PROTOCOLS.filter(
      (protocol) =>
        digests.rows.length > 0 &&
        digests.rows.every((row) => row.protocol !== protocol) &&
        points.some((point) => point[protocol].queries_per_s > 0),
    ).map(
      (protocol) =>
        `The top statements lack ${PROTOCOL_NAMES[protocol]}: set admin-stats_${protocol}_query_digest_to_disk.`,
    );
    const texts = [...new Set([...day.warnings, ...digests.warnings, ...unsaved])];
    fill(
      warnings,
      texts.map((text) => notice("warn", text)),
    );
  });
  const graphs = element(
    "div",
    { class: "columns" },
    charts.map(({ root }) => root),
  );
  return {
    content: [warnings, graphs, statements.panel()],
    refresh: () => read(Math.floor(now() / REREAD_MS)),
    /** @param {WriteStop[]} stops */
    draw(stops) {
      for (const one of charts) one.show(points, stops, now(), DAY_MS);
    },
  };
}
