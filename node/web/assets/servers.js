// What the nodes' rows of `stats/servers` say of a server, for every page that shows one.

/** @import { Condition, Pool, Problem, Tone } from "./types.d.ts" */
import { badge, lines, quiet } from "./dom.js";
import { duration } from "./format.js";
import { conditions, worstTone } from "./problems.js";

const ORDER = new Intl.Collator("en", { numeric: true });

/** @param {Pool} row */
export function poolKey(row) {
  return [row.protocol, row.hostgroup, row.hostname, row.port];
}

/**
 * Orders by protocol, hostgroup and address.
 * @param {Pool} a
 * @param {Pool} b
 */
export function byPlace(a, b) {
  return ORDER.compare(poolKey(a).join(), poolKey(b).join());
}

/**
 * A server has rows in several hostgroups, but is one server.
 * @param {Pool} row
 */
export function serverKey(row) {
  return [row.protocol, row.server];
}

/**
 * Whether the row's node sends statements to the server. A group keeps its faulty members
 * ONLINE in the offline hostgroup.
 * @param {Pool} row
 */
export function isInUse(row) {
  return row.status === "ONLINE" && row.answers !== false && row.hostgroup_role !== "offline";
}

/**
 * Whether every node uses the server, in one hostgroup or another.
 * @param {Pool[]} rows of one server
 */
export function isOnline(rows) {
  const users = new Set(rows.filter(isInUse).map((row) => row.node));
  return rows.every((row) => users.has(row.node));
}

/**
 * The reasons of the nodes that keep a server out of use. Nodes are named unless all agree.
 * @param {Pool[]} rows of one server
 */
export function troubles(rows) {
  const nodesOf = (/** @type {Pool[]} */ some) => [...new Set(some.map((row) => row.node))];
  const reasons = new Set(rows.map((row) => row.reason).filter(Boolean));
  return [...reasons].map((reason) => {
    const names = nodesOf(rows.filter((row) => row.reason === reason));
    return names.length === nodesOf(rows).length ? reason : `${reason} (on ${names.join(", ")})`;
  });
}

/**
 * The problems that name the server, and the critical ones of its hostgroups.
 * @param {Pool[]} rows of one server
 * @param {Problem[]} problems
 */
export function problemsOf(rows, problems) {
  const concerns = (/** @type {Condition} */ problem, /** @type {Pool} */ row) => {
    if (problem.protocol !== row.protocol) return false;
    const isHere = (problem.hostgroup ?? row.hostgroup) === row.hostgroup;
    if (problem.server) return problem.server === row.server && isHere;
    return problem.hostgroup === row.hostgroup && problem.severity === "critical";
  };
  return conditions(problems).filter((problem) => rows.some((row) => concerns(problem, row)));
}

/**
 * Green only for a server that answers, is in use, replicates if it should, and has no problem.
 * @param {Pool[]} rows of one server
 * @param {Problem[]} problems
 * @returns {Tone}
 */
export function serverTone(rows, problems) {
  if (rows.some((row) => row.answers === false)) return "bad";
  return (
    worstTone(problemsOf(rows, problems)) ?? (isOnline(rows) && !isStopped(rows) ? "good" : "warn")
  );
}

/**
 * The worst lag that a node has measured. A server that does not answer has none.
 * @param {Pool[]} rows of one server
 */
export function lagMs(rows) {
  const lags = rows.flatMap((row) => (row.answers === false ? [] : (row.lag_ms ?? [])));
  return lags.length > 0 ? Math.max(...lags) : null;
}

/** @param {Pool[]} rows of one server */
export function isStopped(rows) {
  return rows.some((row) => row.replication === "stopped" && row.answers !== false);
}

/**
 * @param {Pool[]} rows of one server
 * @param {Problem[]} problems
 * @param {string} [prefix]
 */
export function lagText(rows, problems, prefix = "") {
  const own = problemsOf(rows, problems).filter(({ kind }) => kind.startsWith("replica_"));
  const [tone, lag] = [worstTone(own), lagMs(rows)];
  if (isStopped(rows)) {
    const stopped = badge(tone ?? "warn", prefix ? "replication stopped" : "stopped");
    return lines([stopped, lag !== null && lag > 0 && prefix + duration(lag)]);
  }
  if (lag === null) return quiet(prefix ? `${prefix}unknown` : "–");
  const text = prefix + duration(lag);
  return tone ? badge(tone, text) : text;
}
