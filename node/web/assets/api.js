// The client of /api/v1.

/** @import { Account, Answers, Domain, Plan, ServerProblem, SqlResult, SqlRow, Statement, View, Views } from "./types.d.ts" */

/** Unlike a cookie, this storage is private to the console's port. */
const TOKEN = "quorumsql-token";
/** A read that takes longer counts as lost, so that the console says so and tries again. */
const READ_TIMEOUT_MS = 20_000;

/** Ends the reads of the present login. */
let reads = new AbortController();
/** Settles when the node has answered the last logout, or is too late. @type {Promise<unknown>} */
let loggedOut = Promise.resolve();

export class ApiError extends Error {
  /**
   * @param {number} status of HTTP; 0 = the node did not answer
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @template T
 * @param {"GET" | "POST" | "DELETE"} method
 * @param {string} path
 * @param {object} [body]
 * @param {Record<string, string>} [extraHeaders]
 * @returns {Promise<T>}
 */
async function call(method, path, body, extraHeaders) {
  const token = localStorage.getItem(TOKEN) ?? "";
  const headers = new Headers({ "X-CSRF-Token": token, ...extraHeaders });
  if (body) headers.set("Content-Type", "application/json");
  const timeout = AbortSignal.timeout(READ_TIMEOUT_MS);
  const signals = { GET: AbortSignal.any([timeout, reads.signal]), DELETE: timeout, POST: null };
  const signal = signals[method];
  const request = { method, headers, signal, body: body ? JSON.stringify(body) : null };
  const [response, answer] = await fetch(`api/v1/${path}`, request)
    .then(async (response) => [response, await response.json()])
    .catch(() => {
      const outcome = path === "sql" ? " The statement may have been carried out." : "";
      throw new ApiError(0, `This node does not answer.${outcome}`);
    });
  if (!response.ok)
    throw new ApiError(response.status, answer.error?.message ?? response.statusText);
  return answer;
}

/**
 * @template {keyof Answers} Path
 * @param {Path} path
 * @param {Record<string, string | number | string[]>} [query]
 * @returns {Promise<Answers[Path]>}
 */
export function get(path, query = {}) {
  const pairs = Object.entries(query).flatMap(([name, values]) =>
    [values].flat().map((value) => [name, String(value)]),
  );
  return call("GET", pairs.length > 0 ? `${path}?${new URLSearchParams(pairs)}` : path);
}

/**
 * @template {keyof Views} Name
 * @param {Name} name
 * @returns {Promise<View<Views[Name]>>}
 */
export function view(name) {
  return call("GET", `stats/${name}`);
}

/**
 * The servers as they are now, for a dialog that tells what an action would do. The list that
 * `view` shares among consoles may be from before a failover that the page already shows.
 * @returns {Promise<View<Views["servers"]>>}
 */
export function currentServers() {
  return call("GET", "stats/servers", undefined, { "Cache-Control": "no-cache" });
}

/**
 * @param {Statement} statement
 * @returns {Promise<SqlResult[]>}
 */
export async function execute(statement) {
  /** @type {{ results: SqlResult[] }} */
  const answer = await call("POST", "sql", statement);
  return answer.results;
}

/**
 * @param {Statement} statement
 * @returns {Promise<SqlRow[]>}
 */
export async function query(statement) {
  const results = await execute(statement);
  return results.flatMap(({ columns, rows }) =>
    rows.map(({ values }) =>
      Object.fromEntries(columns.map((name, at) => [name, values[at]?.text])),
    ),
  );
}

/**
 * The warnings at the end of the plan of a `FAILOVER` statement, the worst first. It changes nothing.
 * @param {Statement} statement
 */
export async function plannedWarnings(statement) {
  const [plan] = await query({ ...statement, sql: `${statement.sql} DRY RUN` });
  return (plan?.explanation ?? "").split(". Warning: ").slice(1);
}

/**
 * What a rollback would change. It changes nothing.
 * @param {number} to
 * @param {boolean} force
 * @returns {Promise<Plan>}
 */
export function previewRollback(to, force) {
  return call("POST", "config/rollback", { to, options: { dry_run: true, force } });
}

/**
 * What the servers of a domain lack for promotion. It changes nothing.
 * @param {Domain} domain
 * @returns {Promise<{ problems: ServerProblem[] }>}
 */
export function prepare({ protocol, writer_hostgroup }) {
  return call("POST", "failover/prepare", { protocol, hostgroup: writer_hostgroup });
}

/**
 * @param {string} user
 * @param {string} password
 * @returns {Promise<Account>}
 */
export async function logIn(user, password) {
  // A late answer to the logout would delete the new cookie.
  await loggedOut;
  /** @type {Account & { token: string }} */
  const { token, ...account } = await call("POST", "session", { user, password });
  localStorage.setItem(TOKEN, token);
  reads = new AbortController();
  return account;
}

/** @returns {Promise<Account | null>} the account of an earlier login that still holds */
export async function resume() {
  return localStorage.getItem(TOKEN) ? get("session").catch(() => null) : null;
}

/** Does not wait for the node, which may hang. Without its token the session is useless. */
export function logOut() {
  loggedOut = call("DELETE", "session").catch(() => {});
  forget();
}

export function forget() {
  reads.abort();
  localStorage.removeItem(TOKEN);
}
