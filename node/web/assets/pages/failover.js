// Who writes in each failover domain, and each decision with its evidence.

/** @import { Action, Column, Context, Decision, Domain, Member, Page, ServerEvidence, Tone, Verdict } from "../types.d.ts" */
import { integer } from "../action.js";
import { ApiError, get } from "../api.js";
import { arrange, badge, code, element, fill, lines, panel, quiet } from "../dom.js";
import { dateAndTime, duration, hostgroup, words } from "../format.js";
import { whenChanged } from "../rows.js";
import { Table } from "../table.js";

const DECISION_LIMIT = 50;

const EXPLANATIONS = {
  Freeze: "Stops automatic role changes, even if the writer dies.",
  Unfreeze: "Lets roles follow the database again.",
  Acknowledge: "Lets a domain that was blocked for flapping open writers again.",
  Quarantine: "Takes the server out of use at once, even the writer, and closes its connections.",
  Release: "Ends the quarantine, unless its cause persists.",
};

/** @param {Domain} domain */
function domainState({ phase, frozen, blocked, fenced }) {
  return [
    badge(phase === "open" ? "good" : "bad", phase),
    frozen && badge("warn", "frozen"),
    blocked && badge("bad", "blocked"),
    fenced && badge("bad", "fenced"),
  ];
}

/** @type {Column<Domain>[]} */
export const DOMAIN_COLUMNS = [
  {
    title: "Hostgroup",
    cell: (domain) => element("b", {}, hostgroup(domain.protocol, domain.writer_hostgroup)),
  },
  { title: "State", cell: domainState },
  {
    title: "Writer",
    cell: ({ writers }) => (writers.length > 0 ? lines(writers.map(code)) : "none"),
  },
  { title: "Kind", cell: (domain) => words(domain.kind) },
];

/**
 * Only the leader has them; without one there are none.
 * @param {Context} context
 */
export async function readVerdicts(context) {
  if (context.overview().cluster.leader_id === 0) return [];
  const answer = await get("failover/verdicts").catch((error) => {
    if (error instanceof ApiError && error.status >= 503) return { servers: [] };
    throw error;
  });
  return answer.servers;
}

/**
 * @param {string} word a verdict or a vote
 * @returns {Tone}
 */
function toneOf(word) {
  if (word === "healthy" || word === "up") return "good";
  return word.startsWith("down") ? "bad" : "warn";
}

/**
 * @param {keyof typeof EXPLANATIONS} verb
 * @param {Domain} domain
 * @param {string} [server]
 * @returns {Action}
 */
function command(verb, { protocol, writer_hostgroup, role_version }, server) {
  const word = verb === "Acknowledge" ? "ACK" : verb.toUpperCase();
  const place = `${protocol.toUpperCase()} HOSTGROUP ${integer(writer_hostgroup)}`;
  return {
    title: `${verb} ${server ?? `hostgroup ${hostgroup(protocol, writer_hostgroup)}`}`,
    explanation: EXPLANATIONS[verb],
    verb,
    isDangerous: verb === "Freeze" || verb === "Quarantine",
    note: "Reason for the history",
    statement: ({ note }) => ({
      sql: `FAILOVER ${word} ${server ? "? IN " : ""}${place} IF VERSION ${integer(role_version)}${note && " REASON ?"}`,
      parameters: [server ?? "", note].filter(Boolean),
    }),
  };
}

/**
 * @param {ServerEvidence[]} servers
 * @param {Member[]} members
 */
function evidenceTable(servers, members) {
  const name = (/** @type {number} */ id) =>
    members.find((member) => member.node_id === id)?.name ?? `node ${id}`;
  const votes = (/** @type {ServerEvidence} */ { observers = [] }) =>
    lines(
      observers.map(({ node, vote, age_ms, error }) => [
        `${name(node)}: ${words(vote)}`,
        quiet(`, ${duration(age_ms)} before${error ? `: ${error}` : ""}`),
      ]),
    );
  /** @type {Table<ServerEvidence>} */
  const table = new Table({
    title: "Evidence",
    empty: "This decision needed no observations.",
    key: (row) => [row.server],
    columns: [
      { title: "Server", cell: (row) => code(row.server) },
      { title: "Verdict", cell: (row) => badge(toneOf(row.verdict), row.verdict) },
      { title: "Role", kind: "text", cell: (row) => lines([row.role, quiet(row.why)]) },
      { title: "Votes", kind: "text", cell: votes },
    ],
  });
  return table.show(servers).bare;
}

/**
 * @param {string} json
 * @returns {{ summary?: string, servers?: ServerEvidence[] }}
 */
function parseEvidence(json) {
  try {
    return JSON.parse(json) ?? {};
  } catch {
    return {};
  }
}

/**
 * @param {Decision} decision
 * @param {Member[]} members
 */
function timelineEntry(decision, members) {
  const { writers_before: before, writers_after: after, result } = decision;
  const evidence = parseEvidence(decision.evidence);
  const moved = before.join() !== after.join();
  const head = element(
    "summary",
    {},
    element("time", {}, dateAndTime(decision.proposed_at_unix_ms)),
    element("b", {}, hostgroup(decision.protocol, decision.writer_hostgroup)),
    element("span", {}, evidence.summary ?? `${decision.action} (${words(decision.reason)})`),
    result !== "committed" && badge("bad", words(result)),
  );
  const facts = [
    `${decision.action} by ${decision.actor}`,
    moved && `writer ${before.join(", ") || "none"} → ${after.join(", ") || "none"}`,
    `detected in ${duration(decision.detect_ms)}, decided in ${duration(decision.decide_ms)}`,
    decision.fence_wait_ms > 0 && `fenced in ${duration(decision.fence_wait_ms)}`,
    `role version ${decision.role_version_after}`,
    `decision ${decision.decision_id}`,
  ];
  const raw = element(
    "details",
    {},
    element("summary", {}, "All evidence, as JSON"),
    element("pre", {}, JSON.stringify(evidence, null, 2)),
  );
  const body = [
    element("p", { class: "quiet" }, facts.filter(Boolean).join(" · ")),
    evidenceTable(evidence.servers ?? [], members),
    raw,
  ];
  const tone = after.length > 0 ? "good" : "bad";
  return element("li", { class: moved ? tone : "quiet" }, element("details", {}, head, body));
}

/** @param {Domain} domain */
function remarks({ protocol, writer_hostgroup, alerts, risks }) {
  const subject = () => element("b", {}, hostgroup(protocol, writer_hostgroup));
  return [
    alerts.map(({ name, message }) =>
      element("li", { class: "warn" }, subject(), ` ${name}: ${message}`),
    ),
    risks.length > 0 && element("li", { class: "quiet" }, subject(), ` risks: ${risks.join("; ")}`),
  ];
}

/** @param {Context} context */
function timeline(context) {
  const list = element("ol", { class: "timeline" });
  const none = element("li", { class: "quiet" }, "Nothing has been decided yet.");
  /** Entries are kept, so that those that are open stay open. @type {Map<string, HTMLElement>} */
  let entries = new Map();
  const refresh = whenChanged(async () => {
    const { decisions } = await get("failover/decisions", { limit: DECISION_LIMIT });
    const { members } = context.overview().cluster;
    entries = new Map(
      decisions.map((one) => [
        one.decision_id,
        entries.get(one.decision_id) ?? timelineEntry(one, members),
      ]),
    );
    arrange(list, entries.size > 0 ? [...entries.values()] : [none]);
  });
  return {
    root: panel(
      "Timeline",
      quiet("The newest first, in UTC. Open a decision for its evidence."),
      list,
    ),
    refresh,
  };
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function failoverPage(context) {
  /**
   * @param {keyof typeof EXPLANATIONS} verb
   * @param {Domain | undefined} domain
   * @param {string} [server]
   */
  const offer = (verb, domain, server) =>
    context.isAdmin &&
    domain !== undefined &&
    (() => context.propose(command(verb, domain, server)));
  /** @type {Table<Domain>} */
  const domains = new Table({
    title: "Domains",
    empty: "No replication, Galera or Group Replication hostgroups are configured.",
    key: (domain) => [domain.protocol, domain.writer_hostgroup],
    columns: [
      ...DOMAIN_COLUMNS,
      { title: "Version", kind: "number", cell: (domain) => domain.role_version },
    ],
    buttons: (domain) => ({
      Acknowledge: domain.blocked && offer("Acknowledge", domain),
      Freeze: !domain.frozen && offer("Freeze", domain),
      Unfreeze: domain.frozen && offer("Unfreeze", domain),
    }),
  });
  /** @type {Table<Verdict>} */
  const verdicts = new Table({
    title: "What the nodes see",
    empty: "There are no verdicts: they need a domain and a leader.",
    key: (row) => [row.protocol, row.writer_hostgroup, row.server],
    columns: [
      { title: "Hostgroup", cell: (row) => hostgroup(row.protocol, row.writer_hostgroup) },
      { title: "Server", cell: (row) => code(row.server) },
      { title: "Verdict", cell: (row) => badge(toneOf(row.verdict), row.verdict) },
      { title: "Role", cell: (row) => [row.role, quiet(` · ${words(row.reason)}`)] },
      {
        title: "Votes",
        kind: "text",
        cell: (row) =>
          row.votes.map((one) => badge(toneOf(one.vote), `${one.node_name} ${words(one.vote)}`)),
      },
    ],
    buttons: (row) => {
      const domain = context
        .overview()
        .failover.domains.find(
          (one) => one.protocol === row.protocol && one.writer_hostgroup === row.writer_hostgroup,
        );
      const verb = row.role === "quarantined" ? "Release" : "Quarantine";
      return { [verb]: offer(verb, domain, row.server) };
    },
  });
  const decisions = timeline(context);
  const alerts = element("ul", { class: "alerts" });
  return {
    content: [panel("Domains", null, domains.bare, alerts), decisions.root, verdicts.panel()],
    async refresh() {
      const { cluster, failover } = context.overview();
      domains.show(failover.domains);
      fill(alerts, failover.domains.map(remarks));
      await decisions.refresh(cluster.applied_index);
      verdicts.show(await readVerdicts(context));
    },
  };
}
