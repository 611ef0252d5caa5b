// Clients: what they do, why they wait, and why they keep a server connection.

/** @import { Action, Client, Context, Lock, Page, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { integer } from "../action.js";
import { harmless, risky } from "../consequences.js";
import { badge, code, element, lines, quiet, sql } from "../dom.js";
import { count, duration, hostgroup, PROTOCOL_NAMES } from "../format.js";
import { asTrees } from "../locks.js";
import { Grouping } from "../rows.js";
import { isInUse } from "../servers.js";
import { figure, Table, total } from "../table.js";
import { term } from "../terms.js";

/** Deeper waiters are indented no further. */
const MAX_INDENT = 4;
const ORIGINS = { direct: "through no node", server: "the server's own", unknown: "node unknown" };

/** @param {Client} session */
function state({ command, transaction_ms, pins, lock }) {
  if (lock?.waits_for) return term("session", "waiting_for_a_lock", "bad");
  if (lock?.state === "committing") return badge("info", "committing");
  if (lock?.state === "unknown") return null;
  if (command === "Connect") return term("session", "waiting", "bad");
  if (command === "Connecting client") return badge("quiet", "logging in");
  if (command !== "Sleep") return badge("info", "running");
  if (transaction_ms !== null) return term("session", "idle_in_transaction", "warn");
  return pins.length > 0 ? term("session", "pinned", "warn") : badge("quiet", "idle");
}

/** @param {Client} session */
function blocking({ lock }) {
  if (!lock || lock.waits_for) return null;
  return lock.is_guess
    ? term("session", "suspected", "warn")
    : badge("bad", `blocks ${count(lock.blocks)}`);
}

/** @param {Lock} lock */
function nameOf({ session, backend_id }) {
  return session ? `session ${session[1]}` : `the server's connection ${backend_id}`;
}

/** @param {Client} session */
function whyLocked({ lock, blocker }) {
  if (!lock) return [];
  if (!lock.waits_for)
    return lock.is_guess ? [`a guess: ${count(lock.blocks)} may wait for this session`] : [];
  const wait = `waits for a lock (${lock.waits_for})`;
  if (!blocker) return [`${wait}; the server does not say whose`];
  return [`${wait}${lock.is_guess ? ", perhaps" : ""} behind ${nameOf(blocker)}`];
}

/** @param {Client} session */
function identity({ id, node, protocol, lock, depth = 0 }) {
  const place = lock && lock.origin !== "node" ? ORIGINS[lock.origin] : node;
  return element(
    "div",
    { class: "branch", "data-depth": String(Math.min(depth, MAX_INDENT)) },
    lines([id ?? `server's ${lock?.backend_id}`, quiet(`${PROTOCOL_NAMES[protocol]} · ${place}`)]),
  );
}

/**
 * A session knows only that it has no connection yet. The cause is in its node's pools and queues.
 * @param {Client} session
 * @param {Views["servers"][]} pools
 * @param {Views["classes"][]} classes
 */
function whyWaiting(session, pools, classes) {
  const isItsPlace = (/** @type {Views["servers" | "classes"]} */ row) =>
    row.node === session.node &&
    row.protocol === session.protocol &&
    row.hostgroup === session.hostgroup;
  const own = pools.filter(isItsPlace);
  const place = `hostgroup ${session.hostgroup}`;
  if (!own.some(isInUse)) return `waits: ${place} has no online server`;
  const queues = classes.filter((row) => isItsPlace(row) && row.queued > 0).map((row) => row.class);
  if (queues.length > 0)
    return `waits for ${place}, where workload limits queue the class ${queues.join(", ")}`;
  const sum = (/** @type {"used" | "max_connections"} */ column) =>
    own.filter(isInUse).reduce((all, pool) => all + pool[column], 0);
  return `waits for a connection of ${place}: ${sum("used")} of ${sum("max_connections")} are in use`;
}

/**
 * @param {Client} session
 * @param {number} id
 * @returns {Action}
 */
function kill(session, id) {
  const { command, server, time_ms, transaction_ms, pins, lock } = session;
  const client = `${session.user ?? "unknown"} from ${source(session)}`;
  const isBusy = command !== "Sleep";
  const transaction =
    transaction_ms !== null &&
    `Its transaction on ${server ?? "the server"}, open for ${duration(transaction_ms)},`;
  const ofDisconnecting = [
    `Disconnects one client: ${client}.`,
    isBusy && `Its statement, ${duration(time_ms)} old, is cancelled.`,
    transaction && `${transaction} is rolled back.`,
    pins.length > 0 && `It loses its state: ${pins.map(({ reason }) => reason).join(", ")}.`,
  ];
  const afterCancel =
    session.protocol === "pgsql"
      ? "fails, and the client must roll it back."
      : "stays open and keeps its locks.";
  const ofCancelling = [
    `Cancels the statement of one client: ${client}. The client gets an error, and stays connected.`,
    transaction && `${transaction} ${afterCancel}`,
  ];
  return {
    title: `Kill session ${id}`,
    target: String(id),
    consequences: async ({ option }) => [
      harmless((option ? ofCancelling : ofDisconnecting).filter(Boolean).join(" ")),
      ...(lock?.is_guess && !lock.waits_for
        ? [risky("That this session blocks the others is only a guess. They may go on waiting.")]
        : []),
    ],
    explanation: "Whatever the session has not committed by then is lost.",
    verb: "Kill",
    isDangerous: true,
    worksWithoutQuorum: true,
    ...(isBusy && { option: "Cancel only the running statement" }),
    withOption: {
      title: `Cancel the statement of session ${id}`,
      explanation: "It ends whichever statement the session runs by then.",
      verb: "Kill query",
    },
    statement: ({ option }) => ({ sql: `KILL ${option ? "QUERY" : "CONNECTION"} ${integer(id)}` }),
  };
}

/** @param {Client} session */
function source({ client, application }) {
  return [client, application].filter(Boolean).join(" · ");
}

/** @param {Views["pins"]} row */
function pinKey(row) {
  return [row.protocol, row.hostgroup, row.reason, row.digest];
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function sessionsPage(context) {
  /** @type {Table<Client & { why: string[] }>} */
  const sessions = new Table({
    title: "Sessions",
    hint: "Each blocker with its waiters, and then each node's 100 busiest sessions per protocol",
    empty: "No client is connected.",
    key: (row) => [row.id ?? [row.server, row.lock?.backend_id]],
    search: (row) =>
      [
        row.id,
        row.node,
        row.user,
        source(row),
        row.server,
        row.statement,
        row.last_statement,
        row.why,
      ].join(" "),
    columns: [
      { title: "Session", cell: identity },
      { title: "User", kind: "name", cell: (row) => lines([row.user, quiet(source(row))]) },
      { title: "State", cell: (row) => lines([blocking(row), state(row)]) },
      figure("For", (row) => row.time_ms, duration),
      {
        title: "Statement, and why",
        kind: "text",
        cell: (row) =>
          lines([
            row.statement && sql(row.statement),
            ...row.why,
            row.last_statement && ["last statement: ", sql(row.last_statement)],
          ]),
      },
      { title: "Server", kind: "name", cell: (row) => row.server && lines([code(row.server)]) },
    ],
    buttons(row) {
      const { id } = row;
      return {
        Kill: context.isAdmin && id !== null && ((copy) => context.propose(kill(row, id), copy)),
      };
    },
  });
  /** @type {Table<Group<Views["pins"]>>} */
  const pins = new Table({
    title: "Statements that pin sessions",
    hint: "A pinned session keeps its server connection to itself",
    empty: "No statement has pinned a session.",
    sortedBy: "Pinned now",
    key: ({ first }) => pinKey(first),
    columns: [
      { title: "Hostgroup", cell: ({ first }) => hostgroup(first.protocol, first.hostgroup) },
      { title: "Reason", cell: ({ first }) => first.reason },
      { title: "Statement", kind: "text", cell: ({ first }) => sql(first.digest_text) },
      total("Pinned now", "sessions"),
      total("Times", "count_star"),
    ],
  });
  const pinGroups = new Grouping(pinKey);
  return {
    content: [sessions.panel(), pins.panel()],
    async refresh() {
      const [list, causes, locks] = await Promise.all([
        context.view("sessions"),
        context.view("pins"),
        context.view("locks"),
      ]);
      const isAnyWaiting = list.rows.some((row) => row.command === "Connect");
      const [pools, classes] = isAnyWaiting
        ? await Promise.all([context.view("servers"), context.view("classes")])
        : [];
      const texts = new Map(causes.rows.map((row) => [row.digest, row.digest_text]));
      const why = (/** @type {Client} */ row) => [
        ...whyLocked(row),
        ...(row.command === "Connect"
          ? [whyWaiting(row, pools?.rows ?? [], classes?.rows ?? [])]
          : []),
        ...(row.transaction_ms === null
          ? []
          : [`in a transaction for ${duration(row.transaction_ms)}`]),
        ...row.pins.map(
          ({ reason, digest }) => `pinned (${reason}) by ${texts.get(digest) ?? digest}`,
        ),
      ];
      const rank = (/** @type {Views["sessions"]} */ row) =>
        Number(row.server !== null) * 2 + Number(row.command !== "Sleep");
      const busy = (/** @type {Views["sessions"]} */ row) => row.busy_ms ?? -1;
      const rows = list.rows.toSorted(
        (a, b) => busy(b) - busy(a) || rank(b) - rank(a) || b.time_ms - a.time_ms || a.id - b.id,
      );
      sessions.show(asTrees(rows, locks.rows).map((row) => ({ ...row, why: why(row) })));
      pins.show(pinGroups.of(causes));
    },
  };
}
