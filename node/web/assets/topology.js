// The picture of a failover domain: who replicates from whom. It is made of nested lists, so a
// screen reader tells the same tree, and a narrow window stacks it.

/** @import { Content, Domain, Pool, Problem, Verdict } from "./types.d.ts" */
import { code, element, quiet, shape } from "./dom.js";
import { count } from "./format.js";
import { isStopped, lagText, serverTone, troubles } from "./servers.js";
import { meaning, term } from "./terms.js";

/**
 * @typedef {object} Branch
 * @property {string} server
 * @property {Pool[]} rows none for a source outside the domain
 * @property {string[]} sources
 * @property {Branch[]} replicas
 */

const GROUP_NAMES = new Map([
  ["galera", "Galera cluster: every member replicates to all others"],
  ["group_replication", "Replication group: every member gets the transactions of the group"],
]);

/**
 * Until the first decision in a domain, a server does the work of its hostgroup.
 * @param {Pool[]} rows of one server
 */
function roleOf(rows) {
  const worksAs = (/** @type {string} */ role) => rows.some((row) => row.hostgroup_role === role);
  return rows[0]?.role || (["writer", "reader", "backup"].find(worksAs) ?? "excluded");
}

/**
 * The servers as trees, the writers first. Each server stands once: under its first source, and
 * in a circle of replication, the writer stands at the root.
 * @param {Pool[]} pools the rows of one domain
 * @returns {Branch[]}
 */
export function forest(pools) {
  /** @type {Map<string, Branch>} */
  const branches = new Map();
  const branchOf = (/** @type {string} */ server) => {
    const branch = branches.get(server) ?? { server, rows: [], sources: [], replicas: [] };
    branches.set(server, branch);
    return branch;
  };
  for (const row of pools) branchOf(row.server).rows.push(row);
  for (const branch of [...branches.values()]) {
    // A node that has lost the server remembers a source that may have changed since.
    const answering = branch.rows.filter((row) => row.answers);
    const rows = answering.length > 0 ? answering : branch.rows;
    branch.sources = [...new Set(rows.flatMap((row) => row.sources))];
  }
  const writes = (/** @type {Branch} */ { rows }) => roleOf(rows) === "writer";
  const members = [...branches.values()].sort(
    (a, b) =>
      Number(writes(b)) - Number(writes(a)) ||
      a.server.localeCompare(b.server, "en", { numeric: true }),
  );
  /** @type {Map<Branch, Branch>} */
  const parents = new Map();
  /** @type {(branch: Branch | undefined, ancestor: Branch) => boolean} */
  const descends = (branch, ancestor) =>
    branch !== undefined && (branch === ancestor || descends(parents.get(branch), ancestor));
  // The writers come last here, so that theirs is the link that a circle leaves out.
  for (const branch of members.toReversed()) {
    const known = branch.sources.filter((server) => branches.get(server)?.rows.length);
    const source = (known.length > 0 ? known : branch.sources.slice(0, 1))
      .map(branchOf)
      .find((one) => !descends(one, branch));
    if (!source) continue;
    parents.set(branch, source);
    source.replicas.unshift(branch);
  }
  /** @type {(branch: Branch) => boolean} */
  const hasWriter = (branch) => writes(branch) || branch.replicas.some(hasWriter);
  return [...new Set([...members, ...branches.values()])]
    .filter((branch) => !parents.has(branch))
    .sort((a, b) => Number(hasWriter(b)) - Number(hasWriter(a)));
}

/**
 * A member of a group lags by transactions, not by seconds.
 * @param {Verdict | undefined} verdict
 */
function queueText(verdict) {
  const { galera, group } = JSON.parse(verdict?.facts || "{}");
  const queue =
    verdict?.verdict === "healthy" ? (galera?.recv_queue ?? group?.applier_queue) : null;
  if (typeof queue !== "number") return quiet("lag unknown");
  return `lag ${count(queue)} ${queue === 1 ? "transaction" : "transactions"}`;
}

/** @param {Pool[]} rows */
function isSilent(rows) {
  return rows.some((row) => row.answers === false);
}

function arrow() {
  const drawing = shape("svg", { class: "arrow", viewBox: "0 0 8 10", "aria-hidden": "true" });
  drawing.append(shape("path", { d: "M0 0L8 5L0 10Z" }));
  return drawing;
}

/**
 * @param {Domain} domain
 * @param {Pool[]} pools
 * @param {Verdict[]} verdicts
 * @param {Problem[]} problems
 */
export function topology(domain, pools, verdicts, problems) {
  const groupName = GROUP_NAMES.get(domain.kind);

  /** @type {(branch: Branch, parent: Branch | undefined) => Content} */
  const replication = ({ server, rows, sources }, parent) => {
    const others = sources.filter((source) => source !== parent?.server);
    const from = [
      parent && element("span", { class: "unseen" }, `replicates from ${parent.server}, `),
      others.length > 0 && quiet(`${parent ? "also " : ""}from ${others.join(", ")} · `),
    ];
    if (isSilent(parent?.rows ?? []) && !isStopped(rows)) return [from, quiet("lag unknown")];
    if (sources.length > 0 || isStopped(rows)) return [from, lagText(rows, problems, "lag ")];
    if (groupName) return queueText(verdicts.find((one) => one.server === server));
    if (isSilent(rows)) return null;
    return rows.some((row) => row.read_only === false) ? "writable" : quiet("no known source");
  };

  /** @type {(branch: Branch, parent: Branch | undefined) => HTMLElement} */
  const card = (branch, parent) => {
    const { server, rows } = branch;
    const [first] = rows;
    const line = (/** @type {Content} */ content) => content && element("div", {}, content);
    if (!first)
      return element("div", { class: "server outside" }, code(server), line("not in this domain"));
    const tone = serverTone(rows, problems);
    const role = roleOf(rows);
    const isDrained = rows.every((row) => row.status === "OFFLINE_SOFT");
    const isServing = ["writer", "reader", "backup"].includes(role);
    // A backup is SHUNNED in the writer hostgroup, which is no trouble.
    const own = rows.filter((row) => role !== "backup" || row.hostgroup_role !== "writer");
    const why = isServing ? troubles(own) : [first.role_explanation];
    return element(
      "div",
      { class: `server ${tone}${role === "writer" ? " writer" : ""}` },
      code(server),
      line([
        term("role", role, tone),
        isSilent(rows) && term("status", "no_answer", "bad"),
        isDrained && term("status", "OFFLINE_SOFT", "warn"),
      ]),
      line(replication(branch, parent)),
      why.map((text) => line(text && quiet(text))),
      first.latched && line(quiet(meaning("role", "barred"))),
    );
  };

  /** @type {(branch: Branch, parent?: Branch) => HTMLElement} */
  const tree = (branch, parent) => {
    const { server, rows, replicas } = branch;
    const isOut = groupName && !parent && rows[0]?.role === "offline";
    const isBroken = isStopped(rows) || isSilent(rows) || isSilent(parent?.rows ?? []) || isOut;
    const below = replicas.map((replica) => tree(replica, branch));
    return element(
      "li",
      { class: isBroken ? "broken" : undefined },
      parent && arrow(),
      card(branch, parent),
      below.length > 0 &&
        element("ul", { class: "linked", "aria-label": `Replicas of ${server}` }, below),
    );
  };

  const roots = forest(pools);
  if (roots.length === 0) return quiet("No servers are in use.");
  const trees = roots.map((root) => tree(root));
  if (!groupName) return element("ul", { class: "roots" }, trees);
  const hub = element("div", { class: "server hub" }, groupName);
  const members = element("ul", { class: "linked", "aria-label": "Members" }, trees);
  return element("ul", { class: "roots" }, element("li", {}, hub, members));
}
