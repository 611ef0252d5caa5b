// Hostgroups and their servers, with the reason for each status.

/** @import { Action, Context, Page, SqlRow, Verdict, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { integer } from "../action.js";
import { serverTroubles } from "../alerts.js";
import { get, query } from "../api.js";
import { changedRows, showChanges } from "../changes.js";
import { badge, code, lines, notice, quiet } from "../dom.js";
import { dateAndTime, hostgroup, latency, PROTOCOL_NAMES, words } from "../format.js";
import { Grouping, whenChanged } from "../rows.js";
import { figure, Table, total } from "../table.js";
import { readVerdicts } from "./failover.js";

/** @typedef {Views["servers"]} Pool */

const SETTINGS = `SELECT 'mysql' AS protocol, hostgroup_id, hostname, port, weight, comment FROM runtime_mysql_servers;
SELECT 'pgsql' AS protocol, hostgroup_id, hostname, port, weight, comment FROM runtime_pgsql_servers`;

/** @param {Pool} row */
export function serverKey(row) {
  return [row.protocol, row.hostgroup, row.hostname, row.port];
}

/** @param {Group<Pool>} server */
function statuses({ rows }) {
  return lines(
    [...new Set(rows.map((row) => row.status))].map((status) => {
      if (status === "ONLINE") return badge("good", status);
      return badge(status.startsWith("SHUNNED") ? "bad" : "warn", status);
    }),
  );
}

/**
 * @param {Context} context
 * @param {Pool} pool
 * @param {"ONLINE" | "OFFLINE_SOFT"} status
 * @returns {Action}
 */
function setStatus(context, { protocol, hostname, port, server }, status) {
  const module = `${protocol.toUpperCase()} SERVERS`;
  const revision =
    context.overview().cluster.modules.find((one) => one.module === `${protocol}_servers`)
      ?.revision ?? 0;
  const drains = status === "OFFLINE_SOFT";
  return {
    title: `${drains ? "Drain" : "Enable"} ${server}`,
    explanation: drains
      ? "The server gets no new work, in any of its hostgroups. Open transactions finish."
      : "The server gets work again, in all of its hostgroups.",
    verb: drains ? "Drain" : "Enable",
    isDangerous: drains,
    note: "Comment for the history",
    statement: ({ note }) => ({
      sql: `BEGIN;
UPDATE ${protocol}_servers SET status = '${status}' WHERE hostname = ? AND port = ${integer(port)};
LOAD ${module} TO RUNTIME IF REVISION ${integer(revision)}${note && " COMMENT ?"};
COMMIT`,
      parameters: note ? [hostname, note] : [hostname],
    }),
    async preview() {
      const staged = await get("config/diff", { modules: module });
      const warning = notice("warn", "The LOAD also publishes these staged changes:");
      return changedRows(staged).length > 0 && [warning, showChanges(staged)];
    },
  };
}

/** @returns {Table<Group<Views["errors"]>>} */
function errorsTable() {
  return new Table({
    title: "Errors of servers",
    empty: "No server has answered with an error.",
    sortedBy: "Last seen, UTC",
    key: ({ first }) => errorKey(first),
    columns: [
      { title: "Server", cell: ({ first }) => code(`${first.hostname}:${first.port}`) },
      { title: "User", cell: ({ first }) => first.username },
      { title: "Code", cell: ({ first }) => first.errno ?? first.sqlstate },
      { title: "Message", kind: "text", cell: ({ first }) => first.last_error },
      total("Count", "count_star"),
      figure(
        "Last seen, UTC",
        (group) => group.max("last_seen") * 1000,
        (time) => dateAndTime(time ?? 0),
      ),
    ],
  });
}

/** @param {Views["errors"]} row */
function errorKey(row) {
  return [row.hostname, row.port, row.username, row.errno, row.sqlstate];
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function serversPage(context) {
  /** @type {Verdict[] | undefined} */
  let verdicts;
  /** By the key of the server. @type {Map<string, SqlRow>} */
  let settings = new Map();
  const settingsOf = (/** @type {Group<Pool>} */ { first }) =>
    settings.get(serverKey(first).join());
  /** @param {Group<Pool>} group */
  const why = (group) => {
    const { protocol, server } = group.first;
    const verdict = verdicts?.find((one) => one.protocol === protocol && one.server === server);
    const role = verdict && [verdict.role, quiet(` · ${words(verdict.reason)}`)];
    const troubles = serverTroubles(group);
    return troubles.length > 0 || role
      ? lines([...troubles, role])
      : quiet(verdicts && "configured");
  };
  /** @type {Table<Group<Pool>>} */
  const servers = new Table({
    title: "Hostgroups and servers",
    hint: "Sums over all nodes",
    empty: "No servers are configured.",
    key: ({ first }) => serverKey(first),
    search: ({ first }) =>
      `${PROTOCOL_NAMES[first.protocol]} ${first.hostgroup} ${first.server} ${first.status}`,
    columns: [
      { title: "Hostgroup", cell: ({ first }) => hostgroup(first.protocol, first.hostgroup) },
      {
        title: "Server",
        cell: (group) => lines([code(group.first.server), quiet(settingsOf(group)?.comment)]),
      },
      { title: "Status", cell: statuses },
      { title: "Why", kind: "text", cell: why },
      figure("Weight", (group) => settingsOf(group) && Number(settingsOf(group)?.weight)),
      figure("Stmts/s", (group) => group.rate),
      total("In use", "used"),
      total("Idle", "free"),
      total("Conn. errors", "connect_errors"),
      figure("Ping", (group) => group.max("latency_us") || null, latency),
    ],
    buttons: ({ first }) => {
      const isOffline = first.status.startsWith("OFFLINE");
      const change = () =>
        context.propose(setStatus(context, first, isOffline ? "ONLINE" : "OFFLINE_SOFT"));
      return { [isOffline ? "Enable" : "Drain"]: context.isAdmin && change };
    },
  });
  const errors = errorsTable();
  const [pools, errorGroups] = [new Grouping(serverKey, "queries"), new Grouping(errorKey)];
  const readSettings = whenChanged(async () => {
    const rows = context.isAdmin ? await query({ sql: SETTINGS }) : [];
    return new Map(
      rows.map((row) => [[row.protocol, row.hostgroup_id, row.hostname, row.port].join(), row]),
    );
  });
  return {
    content: [servers.panel(), errors.panel()],
    async refresh() {
      const [poolView, errorView] = await Promise.all([
        context.view("servers"),
        context.view("errors"),
      ]);
      const groups = pools.of(poolView);
      const place = (/** @type {Group<Pool>} */ { first }) => serverKey(first).join();
      groups.sort((a, b) => place(a).localeCompare(place(b), "en", { numeric: true }));
      servers.show(groups);
      errors.show(errorGroups.of(errorView));
      settings = await readSettings(context.overview().cluster.applied_index);
      verdicts = await readVerdicts(context);
      servers.show(groups);
    },
  };
}
