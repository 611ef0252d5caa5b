// What an action would do to clients, given the servers as they are. Pure.

/** @import { Change, Consequence, Domain, Pool } from "./types.d.ts" */
/** @import { Group } from "./rows.js" */
import { hostgroup, PROTOCOL_NAMES, PROTOCOLS } from "./format.js";
import { groupBy } from "./rows.js";
import { isInUse, poolKey } from "./servers.js";

/** @typedef {Group<Pool>} Place a server in one hostgroup, on all nodes */

/** The key of a row of `*_servers`, such as `(10, 'db1', 3306)`. */
const SERVER_KEY = /^\((\d+), '(.*)', (\d+)\)$/s;
/** The first value of any key: a user's name, or a writer hostgroup. */
const FIRST_OF_KEY = /^\(('(?:[^']|'')*'|\d+)/;

/** @type {(text: string) => Consequence} */
export const harmless = (text) => ({ text, tone: "info" });
/** @type {(text: string) => Consequence} */
export const risky = (text) => ({ text, tone: "warn" });
/** @type {(text: string) => Consequence} */
export const harmful = (text) => ({ text, tone: "bad" });

/** @param {{ protocol: Pool["protocol"], hostgroup: number }} place */
const nameOf = (place) => hostgroup(place.protocol, place.hostgroup);
/** @param {Domain} domain */
const nameOfDomain = ({ protocol, writer_hostgroup }) =>
  nameOf({ protocol, hostgroup: writer_hostgroup });
/** @param {Place[]} places */
const list = (places) => [...new Set(places.map(({ first }) => first.server))].join(", ");

/**
 * A writer counts although it is shunned at the moment: it would take writes again.
 * @param {Place} place
 */
function hasWork({ rows }) {
  const isExpected = (/** @type {Pool} */ row) =>
    row.domain === null || (row.hostgroup_role === "writer" && row.role === "writer");
  return rows.some((row) => isInUse(row) || (isExpected(row) && !row.status.startsWith("OFFLINE")));
}

/**
 * Only a server that every node uses can be relied on to take over.
 * @param {Place} place
 */
function canTakeOver({ rows }) {
  return rows.every((row) => isInUse(row) && row.weight > 0 && row.max_connections > 0);
}

/**
 * @param {Place[]} lost of one hostgroup
 * @param {Pool} place any row of that hostgroup
 * @param {Place[]} left the usable servers of the protocol that remain
 * @param {Domain[]} domains
 * @returns {Consequence}
 */
function ofHostgroup(lost, place, left, domains) {
  const [name, gone] = [nameOf(place), list(lost)];
  const leftAs = (/** @type {string} */ role) =>
    left.filter(({ first }) => first.domain === place.domain && first.hostgroup_role === role);
  const others = left.filter(({ first }) => first.hostgroup === place.hostgroup);
  const last = (/** @type {string} */ noun) =>
    lost.length > 1 ? `${gone} are all its ${noun}s` : `${gone} is its only ${noun}`;
  const work = { writer: "Writes", reader: "Reads" }[String(place.hostgroup_role)] ?? "Statements";
  if (others.length > 0) return harmless(`${work} of ${name} continue on ${list(others)}.`);
  if (place.hostgroup_role === "backup")
    return harmless(`${name} has no other backup that could take over the writes.`);
  if (place.hostgroup_role === "reader") {
    const writers = leftAs("writer");
    return harmful(
      writers.length > 0
        ? `All reads of ${name} fall on the primary ${list(writers)}: ${last("reader")} in use.`
        : `All reads of ${name} stop: ${last("server")} in use.`,
    );
  }
  if (place.hostgroup_role !== "writer")
    return harmful(`All statements of ${name} stop, writes included: ${last("server")} in use.`);
  const domain = domains.find(
    (one) => one.protocol === place.protocol && one.writer_hostgroup === place.domain,
  );
  const backups = domain?.frozen || domain?.blocked ? [] : leftAs("backup");
  return harmful(
    backups.length > 0
      ? `All writes of ${name} stop until a backup (${list(backups)}) takes over: ${last("primary server")}.`
      : `All writes of ${name} stop: ${last("primary server")}. They wait and then fail, until you undo this or the database has another primary.`,
  );
}

/**
 * What clients lose if servers go out of use.
 * @param {Pool[]} pools the rows of `stats/servers`
 * @param {Domain[]} domains
 * @param {(row: Pool) => boolean} isTaken
 * @returns {Consequence[]}
 */
export function ofLosingServers(pools, domains, isTaken) {
  const places = groupBy(pools, poolKey);
  const lost = places.filter((place) => isTaken(place.first) && hasWork(place));
  const left = places.filter((place) => !isTaken(place.first) && canTakeOver(place));
  const byHostgroup = new Map(lost.map(({ first }) => [nameOf(first), first]));
  const isWriter = (/** @type {Pool} */ place) => Number(place.hostgroup_role === "writer");
  const writersFirst = [...byHostgroup].toSorted(([, a], [, b]) => isWriter(b) - isWriter(a));
  return writersFirst.map(([name, place]) =>
    ofHostgroup(
      lost.filter(({ first }) => nameOf(first) === name),
      place,
      left.filter(({ first }) => first.protocol === place.protocol),
      domains,
    ),
  );
}

/**
 * The warnings of a dry run that say that no failover would be possible.
 * @param {string[]} warnings
 */
export function ofLosingFailover(warnings) {
  return warnings
    .filter((warning) => warning.includes("no failover is possible"))
    .map((warning) => harmful(`${warning}.`));
}

/**
 * @param {Change} change
 * @param {string} name of a column
 */
function newValue({ columns }, name) {
  return columns.find((column) => column.name === name)?.new;
}

/**
 * Whether changed rows of `*_servers` take the server of a pool out of use. In a domain, any
 * row of a server counts, since roles move servers between hostgroups.
 * @param {Change[]} changes
 * @returns {(row: Pool) => boolean}
 */
export function takenBy(changes) {
  const closes = (/** @type {Change} */ change) =>
    change.op === "-" ||
    newValue(change, "status")?.toUpperCase().startsWith("OFFLINE") ||
    ["weight", "max_connections"].some((name) => newValue(change, name) === "0");
  return (row) => {
    const own = changes.filter(({ table, key }) => {
      const [, hostgroup, host, port] = SERVER_KEY.exec(key) ?? [];
      const isServer = host?.replaceAll("''", "'") === row.hostname && Number(port) === row.port;
      const isPlace = row.domain !== null || Number(hostgroup) === row.hostgroup;
      return table === `${row.protocol}_servers` && isServer && isPlace;
    });
    const isMoved = own.some((change) => change.op === "+" && !closes(change));
    return own.some((change) => closes(change) && !(isMoved && change.op === "-"));
  };
}

/**
 * The changes of a configuration that lock users out or end failover.
 * @param {Change[]} changes
 * @returns {Consequence[]}
 */
export function ofChangedRows(changes) {
  const keys = (/** @type {(change: Change) => boolean | undefined} */ test) => {
    const all = [
      ...new Set(changes.filter(test).map(({ key }) => FIRST_OF_KEY.exec(key)?.[1] ?? key)),
    ];
    return all.slice(0, 5).join(", ") + (all.length > 5 ? ` and ${all.length - 5} more` : "");
  };
  const ends = (/** @type {Change} */ one) =>
    one.op === "-" || (one.op === "~" && newValue(one, "active") === "0");
  const texts = PROTOCOLS.flatMap((protocol) => {
    const name = PROTOCOL_NAMES[protocol];
    const isUser = (/** @type {Change} */ one) => one.table === `${protocol}_users`;
    const removed = keys((one) => isUser(one) && ends(one));
    const changed = keys(
      (one) =>
        isUser(one) && one.op === "~" && one.columns.some((column) => column.name === "password"),
    );
    const domains = keys(
      (one) => one.table.startsWith(protocol) && one.table.endsWith("_hostgroups") && ends(one),
    );
    return [
      removed && `These ${name} users can no longer log in: ${removed}.`,
      changed &&
        `Clients with the present password of these ${name} users are refused: ${changed}.`,
      domains &&
        `Failover ends for ${name} hostgroup ${domains}: writes go where the servers' rows say, whichever server is the primary.`,
    ];
  });
  const admins = keys(({ key }) => key.includes("admin-admin_credentials"));
  return [...texts, admins && "The admin accounts change, which may lock you out."]
    .filter(Boolean)
    .map(harmful);
}

/** @param {Domain} domain */
export function ofFreezing(domain) {
  const name = nameOfDomain(domain);
  return domain.phase === "open"
    ? harmless(
        `If ${domain.writers.join(", ")} dies, all writes of ${name} stop until you unfreeze, even after a replica is promoted.`,
      )
    : harmful(
        `${name} has no primary. All its writes stay stopped until you unfreeze, even after a replica is promoted.`,
      );
}

/** @param {Domain} domain */
export function ofResuming(domain) {
  if (domain.executor === "managed")
    return harmless(
      `A replica is promoted at once if the primary of ${nameOfDomain(domain)} is down.`,
    );
  return harmless(
    `The writes of ${nameOfDomain(domain)} move at once if the database has another primary than ${domain.writers.join(", ") || "before"}.`,
  );
}

/**
 * @param {Domain} domain a managed one
 * @param {string} server
 */
export function ofSwitchingOver(domain, server) {
  const old = domain.writers.join(", ");
  return [
    `Writes of ${nameOfDomain(domain)} wait for a moment, and then go to ${server}. Transactions that run for longer than drain_ms fail, and so do sessions with state on ${old}.`,
    domain.protocol === "pgsql"
      ? `${old} stays out of use until you stop it, run quorumsql rejoin on its host, and start it.`
      : `${old} becomes a replica.`,
  ].map(harmless);
}

/** @param {Domain} domain */
export function ofAborting(domain) {
  return harmless(
    `The writes of ${nameOfDomain(domain)} go back to the old primary, provided that it answers and has all that its replicas have.`,
  );
}

/**
 * @param {string} server
 * @param {string} reason for its quarantine
 */
export function ofReleasing(server, reason) {
  return reason === "operator"
    ? harmless(`${server} gets traffic again, in the role that fits its state.`)
    : harmful(
        `The data of ${server} may differ from the primary's. Any client may then read rows that the primary lacks, or miss its own.`,
      );
}
