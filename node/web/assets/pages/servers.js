// Hostgroups and their servers: the reason for each status, limits, queues and lag.

/** @import { Action, Content, Context, Page, Pool, Problem, SqlRow, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { integer } from "../action.js";
import { currentServers, execute, get, query } from "../api.js";
import { changedRows, showChanges } from "../changes.js";
import {
  harmless,
  ofChangedRows,
  ofLosingFailover,
  ofLosingServers,
  takenBy,
} from "../consequences.js";
import { badge, code, lines, notice, quiet } from "../dom.js";
import { count, dateAndTime, duration, hostgroup, latency, PROTOCOL_NAMES } from "../format.js";
import { worstTone } from "../problems.js";
import { Grouping, whenChanged } from "../rows.js";
import {
  byPlace,
  lagMs,
  lagText,
  poolKey,
  problemsOf,
  serverKey,
  serverTone,
  troubles,
} from "../servers.js";
import { figure, Table, total } from "../table.js";
import { term } from "../terms.js";

const COMMENTS = `SELECT 'mysql' AS protocol, hostgroup_id, hostname, port, comment FROM runtime_mysql_servers;
SELECT 'pgsql' AS protocol, hostgroup_id, hostname, port, comment FROM runtime_pgsql_servers`;

/**
 * @param {{ rows: Pool[] }} server
 * @param {Problem[]} problems
 */
function statuses({ rows }, problems) {
  const tone = serverTone(rows, problems);
  const wordOf = (/** @type {Pool} */ row) => {
    if (row.status !== "ONLINE") return row.status;
    if (row.answers === false) return "no_answer";
    return row.hostgroup_role === "offline" ? "set_aside" : row.status;
  };
  const isStandingBy = rows.every((row) => row.role === "backup" && row.answers);
  return lines(
    [...new Set(rows.map(wordOf))].map((word) =>
      term("status", word, word === "SHUNNED" && isStandingBy ? "quiet" : tone),
    ),
  );
}

/** @param {Group<Pool>} server */
function role({ first }) {
  return lines([first.role || quiet("–"), first.latched && term("role", "barred", "warn")]);
}

/**
 * Why the server is out of use.
 * @param {Group<Pool>} server
 */
function why({ first, rows }) {
  const isOut = ["offline", "quarantined", "excluded"].includes(first.role);
  // A reason such as "offline (down)" only abbreviates the role and its explanation.
  const others = troubles(rows).filter((text) => !text.startsWith(`${first.role} (`));
  return lines([isOut && first.role_explanation, ...others]);
}

/**
 * A node keeps the last ping of a server that has stopped answering.
 * @param {Group<Pool>} server
 */
function ping({ rows }) {
  return Math.max(...rows.map((row) => (row.answers === false ? 0 : row.latency_us))) || null;
}

/** @param {Group<Pool>} server */
function inUse(server) {
  const full = server.rows.filter((row) => row.used > 0 && row.used >= row.max_connections);
  const where = full.length < server.rows.length && `on ${full.map((row) => row.node).join(", ")}`;
  return lines([
    count(server.sum("used")),
    full.length > 0 && badge("warn", "full"),
    full.length > 0 && where && quiet(where),
  ]);
}

/**
 * @param {Group<Pool>} server
 * @param {Problem[]} problems
 */
function queue(server, problems) {
  const waiting = server.sum("waiting");
  const tone = worstTone(problemsOf(server.rows, problems));
  return waiting > 0 ? badge(tone ?? "warn", count(waiting)) : "0";
}

/**
 * @param {Pool} pool
 * @param {"ONLINE" | "OFFLINE_SOFT"} status
 * @returns {string} a statement whose parameter is the host name
 */
function update({ protocol, port }, status) {
  return `UPDATE ${protocol}_servers SET status = '${status}' WHERE hostname = ? AND port = ${integer(port)}`;
}

/**
 * The node's warning if no automatic failover is possible after a drain. It changes nothing.
 * @param {Context} context
 * @param {Pool} pool
 */
async function ofFailover(context, pool) {
  const { protocol, hostname } = pool;
  const { domains } = context.overview().failover;
  if (!domains.some((one) => one.protocol === protocol && one.executor === "managed")) return [];
  const load = `LOAD ${protocol.toUpperCase()} SERVERS TO RUNTIME DRY RUN`;
  const sql = `BEGIN; ${update(pool, "OFFLINE_SOFT")}; ${load}; ROLLBACK`;
  const results = await execute({ sql, parameters: [hostname] });
  return ofLosingFailover(results.flatMap((result) => result.warnings));
}

/**
 * @param {Context} context
 * @param {Pool} pool
 * @param {boolean} drains
 */
async function consequences(context, pool, drains) {
  const { protocol, server } = pool;
  const [pools, staged, failover] = await Promise.all([
    currentServers(),
    get("config/diff", { modules: `${protocol.toUpperCase()} SERVERS` }),
    drains ? ofFailover(context, pool) : [],
  ]);
  const isStagedOut = takenBy(changedRows(staged));
  const isTaken = (/** @type {Pool} */ row) =>
    row.protocol === protocol && (row.server === server ? drains : isStagedOut(row));
  const losses = ofLosingServers(pools.rows, context.overview().failover.domains, isTaken);
  const own = pools.rows.filter((row) => row.protocol === protocol && row.server === server);
  const texts = [
    drains && losses.length === 0 && `No client uses ${server} at present.`,
    !drains && own.some((row) => row.answers === false) && `${server} does not answer at present.`,
  ];
  return [
    ...losses,
    ...failover,
    ...ofChangedRows(changedRows(staged)),
    ...texts.flatMap((text) => (text ? [harmless(text)] : [])),
  ];
}

/**
 * @param {Context} context
 * @param {Pool} pool
 * @param {"ONLINE" | "OFFLINE_SOFT"} status
 * @returns {Action}
 */
function setStatus(context, pool, status) {
  const { protocol, hostname, server } = pool;
  const module = `${protocol.toUpperCase()} SERVERS`;
  const revision =
    context.overview().cluster.modules.find((one) => one.module === `${protocol}_servers`)
      ?.revision ?? 0;
  const drains = status === "OFFLINE_SOFT";
  return {
    title: `${drains ? "Drain" : "Enable"} ${server}`,
    target: server,
    consequences: () => consequences(context, pool, drains),
    explanation: drains
      ? "The server gets no new work, in any of its hostgroups. Open transactions finish."
      : "The server gets work again, in all of its hostgroups.",
    verb: drains ? "Drain" : "Enable",
    isDangerous: drains,
    note: "Comment for the history",
    statement: ({ note }) => ({
      sql: `BEGIN;
${update(pool, status)};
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

/**
 * The rows of the hostgroups that the server has not left.
 * @param {Group<Pool>} server
 */
function placed({ rows }) {
  const present = rows.filter((row) => row.status !== "OFFLINE_HARD");
  return present.length > 0 ? present : rows;
}

/**
 * One line for each server, whatever its hostgroups.
 * @param {Context} context
 * @returns {Table<Group<Pool>>}
 */
export function serverSummary(context) {
  const problems = () => context.overview().problems.problems;
  const ids = (/** @type {Group<Pool>} */ server) =>
    [...new Set(placed(server).map((row) => row.hostgroup))].sort((a, b) => a - b);
  return new Table({
    title: "Servers",
    hint: "Connections of all nodes",
    empty: "No servers are configured.",
    key: ({ first }) => serverKey(first),
    columns: [
      { title: "Server", kind: "name", cell: ({ first }) => code(first.server) },
      { title: "Protocol", cell: ({ first }) => PROTOCOL_NAMES[first.protocol] },
      { title: "Hostgroups", cell: (server) => ids(server).join(", ") },
      { title: "Role", cell: role },
      { title: "Status", cell: (server) => statuses({ rows: placed(server) }, problems()) },
      {
        ...figure("Lag", ({ rows }) => lagMs(rows)),
        cell: ({ rows }) => lagText(rows, problems()),
      },
      total("In use", "used"),
      total("Idle", "free"),
    ],
  });
}

/** @returns {Table<Group<Views["errors"]>>} */
function errorsTable() {
  return new Table({
    title: "Errors of servers",
    hint: "And those that the nodes send themselves, such as for a rule or a full pool",
    empty: "No statement has failed.",
    sortedBy: "Last seen, UTC",
    key: ({ first }) => errorKey(first),
    columns: [
      {
        title: "Server",
        cell: ({ first }) =>
          first.hostname
            ? code(`${first.hostname}:${first.port}`)
            : quiet("none: sent by the node"),
      },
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
  /** By the key of the server. @type {Map<string, SqlRow>} */
  let comments = new Map();
  const place = (/** @type {Group<Pool>} */ { first }) => poolKey(first).join();
  const problems = () => context.overview().problems.problems;
  /** @type {Table<Group<Pool>>} */
  const servers = new Table({
    title: "Hostgroups and servers",
    hint: "Sums over all nodes, except the limit. The queue is that of the hostgroup.",
    empty: "No servers are configured.",
    key: ({ first }) => poolKey(first),
    search: ({ first }) =>
      `${hostgroup(first.protocol, first.hostgroup)} ${first.server} ${first.role} ${first.status}`,
    columns: [
      {
        title: "Hostgroup",
        kind: "words",
        cell: ({ first }) => hostgroup(first.protocol, first.hostgroup),
      },
      {
        title: "Server",
        kind: "name",
        cell: (group) =>
          lines([code(group.first.server), quiet(comments.get(place(group))?.comment)]),
      },
      { title: "Role", cell: role },
      {
        title: "Status, and why",
        kind: "text",
        cell: (group) => [statuses(group, problems()), why(group)],
      },
      {
        ...figure("Lag", ({ rows }) => lagMs(rows)),
        cell: ({ first, rows }) =>
          lines([
            lagText(rows, problems()),
            first.max_lag_ms ? quiet(`of ${duration(first.max_lag_ms)}`) : null,
          ]),
      },
      { ...total("In use", "used"), cell: inUse },
      {
        ...figure("Limit", (group) => group.max("max_connections")),
        cell: (group) =>
          lines([count(group.max("max_connections")), group.rows.length > 1 && quiet("per node")]),
      },
      { ...total("Queue", "waiting"), cell: (group) => queue(group, problems()) },
      total("Idle", "free"),
      figure("Stmts/s", (group) => group.rate),
      total("Conn. errors", "connect_errors"),
      figure("Ping", ping, latency),
      figure("Weight", ({ first }) => first.weight),
    ],
    buttons: ({ first }) => {
      const isOffline = first.status.startsWith("OFFLINE");
      const change = (/** @type {Content} */ row) =>
        context.propose(setStatus(context, first, isOffline ? "ONLINE" : "OFFLINE_SOFT"), row);
      return { [isOffline ? "Enable" : "Drain"]: context.isAdmin && change };
    },
  });
  const errors = errorsTable();
  const [pools, errorGroups] = [new Grouping(poolKey, "queries"), new Grouping(errorKey)];
  const readComments = whenChanged(async () => {
    const rows = context.isAdmin ? await query({ sql: COMMENTS }) : [];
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
      groups.sort((a, b) => byPlace(a.first, b.first));
      servers.show(groups);
      errors.show(errorGroups.of(errorView));
      comments = await readComments(context.overview().cluster.applied_index);
      servers.show(groups);
    },
  };
}
