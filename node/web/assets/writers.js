// Finds failovers and other stops of writes, in the history of decisions and among ended alerts.

/** @import { Decision, Evidence, Views, WriteStop } from "./types.d.ts" */
import { words } from "./format.js";
import { groupBy } from "./rows.js";

/** The names of planned changes, by the reason of the first decision. */
const PLANNED = new Map([
  ["switchover", "Switchover"],
  ["cutover", "Cutover"],
  ["fail_back", "Failback"],
  ["configured", "Reconfiguration"],
]);
/** An alert begins and ends up to this long before or after the decisions of the same stop. */
const ALERT_SLACK_MS = 5000;

/**
 * @param {Decision} decision
 * @returns {Evidence}
 */
export function evidenceOf(decision) {
  try {
    return JSON.parse(decision.evidence) ?? {};
  } catch {
    return {};
  }
}

/**
 * The ended stops of all hostgroups.
 * @param {Decision[]} decisions the newest first, as is the result
 * @param {Views["write-stops"][]} alerts
 * @param {number} [nodes] the number of nodes that could have reported a stop
 * @returns {WriteStop[]}
 */
export function writeStops(decisions, alerts, nodes = 1) {
  const committed = decisions.filter(({ result }) => result === "committed").toReversed();
  const domains = groupBy(committed, (decision) => [decision.protocol, decision.writer_hostgroup]);
  const decided = domains.flatMap(({ rows }) => stopsOfDomain(rows));
  const isDecided = (/** @type {WriteStop} */ told) =>
    decided.some(
      (stop) =>
        stop.protocol === told.protocol &&
        stop.writer_hostgroup === told.writer_hostgroup &&
        told.stoppedMs > stop.stoppedMs - ALERT_SLACK_MS &&
        told.resumedMs < stop.resumedMs + ALERT_SLACK_MS,
    );
  const told = groupBy(alerts, (alert) => [alert.protocol, alert.hostgroup])
    .flatMap(({ rows }) => stopsOfAlerts(rows, nodes))
    .filter((stop) => !isDecided(stop));
  return [...decided, ...told].toSorted((a, b) => b.resumedMs - a.resumedMs);
}

/**
 * Joins the alerts of one hostgroup that overlap, as those of several nodes do.
 * @param {Views["write-stops"][]} alerts
 * @param {number} nodes
 */
function stopsOfAlerts(alerts, nodes) {
  /** @type {WriteStop[]} */
  const stops = [];
  for (const alert of alerts.toSorted((a, b) => a.stopped_ms - b.stopped_ms)) {
    const last = stops.at(-1);
    if (last && alert.stopped_ms <= last.resumedMs) {
      last.resumedMs = Math.max(last.resumedMs, alert.resumed_ms);
      continue;
    }
    stops.push({
      kind: "Stop",
      protocol: alert.protocol,
      writer_hostgroup: alert.hostgroup ?? -1,
      former: [],
      writers: [],
      cause: `${alert.node} reported: “${alert.summary}”`,
      operator: "",
      stoppedMs: alert.stopped_ms,
      resumedMs: alert.resumed_ms,
      mayBeLonger: false,
    });
  }
  // A node that is fenced or cut off from the primary stops only its own writes.
  return stops.map((stop) => {
    const own = alerts.filter(
      ({ stopped_ms }) => stopped_ms >= stop.stoppedMs && stopped_ms <= stop.resumedMs,
    );
    const onlyOn = [...new Set(own.map(({ node }) => node))];
    const isPartial = own.every((alert) => alert.is_local) && onlyOn.length < nodes;
    return isPartial ? { ...stop, onlyOn } : stop;
  });
}

/**
 * Joins each decision that stops writes with the decision that lets writes go on.
 * @param {Decision[]} history the oldest first
 */
function stopsOfDomain(history) {
  /** @type {WriteStop[]} */
  const stops = [];
  /** @type {Decision | undefined} */
  let first;
  for (const decision of history) {
    if (stopsWrites(decision)) first ??= decision;
    if (!first || !resumesWrites(decision, first)) continue;
    stops.push(describe(first, decision));
    first = undefined;
  }
  return stops;
}

/** @type {(before: string[], after: string[]) => string[]} */
const replaced = (before, after) => before.filter((server) => !after.includes(server));

/**
 * A cutover holds clients from `drain` on, although the old side keeps the writer role.
 * @param {Decision} decision
 */
function stopsWrites({ action, writers_before, writers_after }) {
  return action === "drain" || replaced(writers_before, writers_after).length > 0;
}

/**
 * @param {Decision} decision
 * @param {Decision} first the decision that stopped the writes
 */
function resumesWrites({ action, writers_after }, first) {
  if (first.reason === "cutover") return action === "admit" || action === "end_hold";
  return writers_after.length > 0;
}

/**
 * @param {Decision} first
 * @param {Decision} last
 * @returns {WriteStop}
 */
function describe(first, last) {
  const former = replaced(first.writers_before, last.writers_after);
  const isReplaced = former.length > 0;
  const planned = PLANNED.get(first.reason);
  const isAutomatic = first.actor.startsWith("auto:");
  // `detect_ms` starts anew after 10 quiet seconds and with a new leader. The writer's silence also
  // covers a freeze, and the time that an operator takes to promote a replica.
  const silentMs = silenceMs(first, isReplaced ? former : first.writers_before);
  const unnoticedMs = silentMs ?? (isAutomatic ? first.detect_ms : 0);
  const resumedMs = last.proposed_at_unix_ms;
  return {
    kind: isReplaced ? (planned ?? "Failover") : "Stop",
    protocol: first.protocol,
    writer_hostgroup: first.writer_hostgroup,
    former,
    writers: last.writers_after,
    cause: `The reason was “${words(first.reason)}”.`,
    operator: isAutomatic ? "" : first.actor.replace(/^operator:/, ""),
    // Two leaders with different clocks may have made the two decisions.
    stoppedMs: Math.min(first.proposed_at_unix_ms - unnoticedMs, resumedMs),
    resumedMs,
    mayBeLonger: silentMs === undefined && !planned,
  };
}

/**
 * The time since a lost writer had last answered any node. Unknown if the writer still answered, or
 * if no node remembered an answer.
 * @param {Decision} decision
 * @param {string[]} former
 */
function silenceMs(decision, former) {
  const ages = (evidenceOf(decision).servers ?? [])
    .filter(({ server, verdict }) => former.includes(server) && verdict !== "healthy")
    .flatMap(({ observers = [] }) => observers)
    .filter(({ facts }) => facts)
    .map(({ age_ms }) => age_ms);
  return ages.length > 0 ? Math.min(...ages) : undefined;
}
