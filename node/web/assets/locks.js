// Arranges the sessions as the lock trees that the nodes have read from the servers. Pure.

/** @import { Client, Lock, Views } from "./types.d.ts" */

/** The waiters beneath one blocker. The others follow all trees, so that they hide no blocker. */
const MAX_BENEATH = 20;

/**
 * A row for a connection that is not among the listed sessions, or came through no node.
 * @param {Lock} lock
 * @returns {Client}
 */
function clientOf(lock) {
  const [node = "", id = null] = lock.session ?? [];
  const isIdle = lock.state === "idle" || lock.state === "idle_in_transaction";
  return {
    id,
    node,
    protocol: lock.protocol,
    user: lock.user,
    client: lock.client,
    application: lock.application,
    server: lock.server,
    command: isIdle ? "Sleep" : "Query",
    statement: isIdle ? null : lock.statement,
    last_statement: isIdle ? lock.statement : null,
    time_ms: lock.time_ms ?? lock.busy_ms,
    transaction_ms: lock.state === "idle_in_transaction" ? lock.busy_ms : null,
    hostgroup: null,
    pins: [],
  };
}

/**
 * @param {Views["sessions"]} session
 * @returns {Client}
 */
function withAddress({ client, client_port, ...session }) {
  const host = client.includes(":") ? `[${client}]` : client;
  return { ...session, client: client_port ? `${host}:${client_port}` : client };
}

/**
 * Each blocker with its waiters, and then the other sessions in their order.
 * @param {Views["sessions"][]} sessions
 * @param {Lock[]} locks in the order of their trees
 * @returns {Client[]}
 */
export function asTrees(sessions, locks) {
  const listed = new Map(sessions.map((session) => [session.id, withAddress(session)]));
  const byId = new Map(locks.map((lock) => [`${lock.server} ${lock.backend_id}`, lock]));
  /** @type {Client[]} */
  const trees = [];
  /** @type {Client[]} */
  const further = [];
  let beneath = 0;
  for (const lock of locks) {
    const id = lock.session?.[1] ?? -1;
    // The list of sessions may be some seconds older than the tree.
    const known = listed.get(id);
    const fresh = clientOf(lock);
    const transaction_ms = known?.transaction_ms ?? fresh.transaction_ms;
    const blocker = byId.get(`${lock.server} ${lock.blocked_by}`);
    listed.delete(id);
    // Waiters without a known blocker count as one tree.
    beneath = lock.waits_for === null ? 0 : beneath + 1;
    const isInTree = beneath <= MAX_BENEATH;
    (isInTree ? trees : further).push({
      ...fresh,
      transaction_ms,
      pins: known?.pins ?? [],
      lock,
      ...(blocker && { blocker }),
      depth: isInTree ? lock.depth : 0,
    });
  }
  return [...trees, ...further, ...listed.values()];
}
