// Who writes in each failover domain, who replicates from whom, and each decision with its evidence.

/** @import { Action, Column, Content, Context, Decision, Domain, Member, Page, Pool, Problem, ServerEvidence, Tone, Verdict } from "../types.d.ts" */
import { integer } from "../action.js";
import { ApiError, currentServers, get, plannedWarnings } from "../api.js";
import {
  harmless,
  ofFreezing,
  ofLosingFailover,
  ofLosingServers,
  ofReleasing,
  ofResuming,
} from "../consequences.js";
import { arrange, badge, code, element, fill, lines, panel, quiet } from "../dom.js";
import { dateAndTime, duration, hostgroup, words } from "../format.js";
import { conditions, worstTone } from "../problems.js";
import { whenChanged } from "../rows.js";
import { serverTone } from "../servers.js";
import { Table } from "../table.js";
import { legend, meaning, term } from "../terms.js";
import { topology } from "../topology.js";
import { evidenceOf } from "../writers.js";
import { cutovers } from "./cutover.js";
import { halt, inSql, promotions, showLacks } from "./promotion.js";

const DECISION_LIMIT = 50;
/** Hundreds of pictures would stop the page for a second at each refresh. */
const MAX_PICTURES = 20;

const EXPLANATIONS = {
  Freeze: "Stops automatic role changes, even if the primary dies.",
  Unfreeze: "Lets roles follow the database again.",
  Acknowledge: "Lets a domain that was blocked for flapping open primaries again.",
  Quarantine: "Takes the server out of use at once, even the primary, and closes its connections.",
  Release: "Ends the quarantine, unless its cause persists.",
};

/** What each action of a decision does. */
const ACTIONS = new Map([
  ["open", "writes opened"],
  ["close", "writes closed"],
  ["move", "primary moved"],
  ["quarantine", "server quarantined"],
  ["place", "roles changed"],
  ["drain", "draining begun"],
  ["revoke", "old primary deposed"],
  ["promote", "next primary chosen"],
  ["protect", "protection begun"],
  ["unprotect", "protection ended"],
  ["add_acker", "synchronous replica added"],
  ["manage", "management begun"],
  ["yield", "left to another cluster"],
  ["take_over", "taken over"],
  ["remove_acker", "synchronous replica removed"],
  ["end_sessions", "blocking sessions ended"],
  ["note_position", "position noted"],
  ["attach", "new side's standbys attached"],
  ["fence", "old side closed"],
  ["catch_up", "new side catching up"],
  ["turn", "replication turned"],
  ["undo", "cutover given up"],
  ["end_hold", "clients no longer held"],
  ["admit", "clients accepted"],
  ["tidy", "cutover ended"],
]);

/** @typedef {Pick<Domain, "protocol" | "writer_hostgroup">} DomainId */

/** @param {DomainId} domain */
function nameOf({ protocol, writer_hostgroup }) {
  return hostgroup(protocol, writer_hostgroup);
}

/**
 * @param {Pool} row
 * @param {DomainId} domain
 */
function belongsTo(row, { protocol, writer_hostgroup }) {
  return row.protocol === protocol && row.domain === writer_hostgroup;
}

/** @type {(word: string, tone: Tone, text?: string) => Content} */
const line = (word, tone, text = meaning("phase", word)) => [badge(tone, word), " ", quiet(text)];

/**
 * The state of a promotion or a cutover, if there is one. A promotion can be refused before its
 * first step.
 * @param {Domain} domain
 */
function changeState(domain) {
  const { step, in_cutover } = domain;
  const halted = halt(domain);
  if (in_cutover) return line("cutover", "warn", `step ${step}: statements wait`);
  if (halted === "refused") return line("promotion refused", "bad");
  if (!step) return undefined;
  if (halted === "stalled") return line("promotion stalled", "bad");
  return line("promoting", "bad", `step ${step}: writes wait for the next primary`);
}

/**
 * The overview has this column too, so the text names the place of the list.
 * @param {Domain} domain
 */
function unverifiedNote({ unverified }) {
  const link = element("a", { href: "#/failover" }, "Failover");
  return (
    unverified.length > 0 && quiet([`unverified: ${unverified.length}, see `, link, " › Promotion"])
  );
}

/**
 * @param {Domain} domain
 * @param {Problem[]} problems
 */
function domainState(domain, problems) {
  const { protocol, writer_hostgroup, phase, frozen, blocked, fenced, step } = domain;
  const own = conditions(problems).filter(
    (one) => one.protocol === protocol && one.hostgroup === writer_hostgroup,
  );
  const isFailing = phase === "open" && (fenced || worstTone(own) === "bad");
  const ofPhase = isFailing
    ? line(phase, "bad", "has a primary, but clients are not served")
    : line(phase, phase === "open" ? "good" : "bad");
  const protection = domain.protected ? line("protected", "good") : line("unprotected", "warn");
  const { rehearsal } = domain;
  const rehearsed = () =>
    line(
      `readiness: ${rehearsal}`,
      rehearsal === "ready" ? "good" : "warn",
      meaning("rehearsal", rehearsal),
    );
  return lines([
    changeState(domain) ?? ofPhase,
    domain.executor === "managed" && !step && protection,
    Boolean(rehearsal) && !step && rehearsed(),
    unverifiedNote(domain),
    frozen && line("frozen", "warn"),
    blocked && line("blocked", "bad"),
    fenced && line("fenced", "bad"),
  ]);
}

/**
 * In a fleet, the domains that take no writes come first. A short list keeps its order.
 * @param {Domain[]} domains
 */
export function closedFirst(domains) {
  if (domains.length <= MAX_PICTURES) return domains;
  return domains.toSorted((a, b) => Number(a.phase === "open") - Number(b.phase === "open"));
}

/** @param {Domain} domain */
function writersOf({ writers, phase }) {
  if (writers.length === 0) return "none";
  return lines([...writers.map(code), phase !== "open" && quiet("takes no writes")]);
}

/**
 * @param {Context} context
 * @returns {Column<Domain>[]}
 */
export function domainColumns(context) {
  const problems = () => context.overview().problems.problems;
  return [
    { title: "Hostgroup", cell: (domain) => element("b", {}, nameOf(domain)) },
    { title: "State", kind: "text", cell: (domain) => domainState(domain, problems()) },
    { title: "Primary", cell: writersOf },
  ];
}

/**
 * Only the leader has them; without one there are none.
 * @param {Context} context
 */
async function readVerdicts(context) {
  if (context.overview().cluster.leader_id === 0) return [];
  const answer = await get("failover/verdicts").catch((error) => {
    if (error instanceof ApiError && error.status >= 503) return { servers: [] };
    throw error;
  });
  return answer.servers;
}

/**
 * @param {string} word a verdict or a vote
 * @param {boolean} isWell whether the server is free of faults at present
 * @returns {Tone}
 */
function toneOf(word, isWell) {
  if (word === "healthy" || word === "up") return isWell ? "good" : "quiet";
  return word.startsWith("down") ? "bad" : "warn";
}

/**
 * @param {Context} context
 * @param {keyof typeof EXPLANATIONS} verb
 * @param {Domain} shown
 * @param {Verdict} [member]
 */
async function consequences(context, verb, shown, member) {
  const { domains } = context.overview().failover;
  const domain = domains.find((one) => nameOf(one) === nameOf(shown)) ?? shown;
  if (!member) return [verb === "Freeze" ? ofFreezing(domain) : ofResuming(domain)];
  if (verb === "Release") return [ofReleasing(member.server, member.reason)];
  const trial = { sql: `FAILOVER QUARANTINE ? IN ${inSql(domain)}`, parameters: [member.server] };
  const [{ rows }, warnings] = await Promise.all([
    currentServers(),
    domain.executor === "managed" ? plannedWarnings(trial) : [],
  ]);
  const isTaken = (/** @type {Pool} */ row) =>
    belongsTo(row, domain) && row.server === member.server;
  const losses = ofLosingServers(rows, domains, isTaken);
  if (losses.length === 0) losses.push(harmless(`No client uses ${member.server} at present.`));
  return [...ofLosingFailover(warnings), ...losses];
}

/**
 * @param {Context} context
 * @param {keyof typeof EXPLANATIONS} verb
 * @param {Domain} domain
 * @param {Verdict} [member]
 * @returns {Action}
 */
function command(context, verb, domain, member) {
  const { protocol, writer_hostgroup, role_version } = domain;
  const server = member?.server;
  const word = verb === "Acknowledge" ? "ACK" : verb.toUpperCase();
  const place = `${protocol.toUpperCase()} HOSTGROUP ${integer(writer_hostgroup)}`;
  return {
    title: `${verb} ${server ?? hostgroup(protocol, writer_hostgroup)}`,
    target: server ?? nameOf(domain),
    consequences: () => consequences(context, verb, domain, member),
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
      { title: "Result", cell: (row) => term("verdict", row.verdict, toneOf(row.verdict, false)) },
      { title: "Role", kind: "text", cell: (row) => lines([row.role, quiet(row.why)]) },
      { title: "Votes", kind: "text", cell: votes },
    ],
  });
  return table.show(servers).bare;
}

/**
 * Every former primary has the reason `diverged` until it is seen to replicate.
 * @param {string} reason
 */
const reasonText = (reason) => (reason === "diverged" ? "not seen to follow" : words(reason));

/**
 * @param {Decision} decision
 * @param {Member[]} members
 */
function timelineEntry(decision, members) {
  const { writers_before: before, writers_after: after, result } = decision;
  const evidence = evidenceOf(decision);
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
    `${ACTIONS.get(decision.action) ?? decision.action} by ${decision.actor}`,
    moved && `primary ${before.join(", ") || "none"} → ${after.join(", ") || "none"}`,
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
  const tone = after.length > 0 ? "info" : "bad";
  return element("li", { class: moved ? tone : "quiet" }, element("details", {}, head, body));
}

/** @param {Domain} domain */
function risksOf(domain) {
  const { risks } = domain;
  return (
    risks.length > 0 &&
    element("li", {}, element("b", {}, nameOf(domain)), ` risks: ${risks.join("; ")}`)
  );
}

/** @param {Context} context */
function pictures(context) {
  const box = element("div", { class: "domains" });
  const terms = element("div");
  /** Figures are kept, with their focus and scrolling. @type {Map<string, HTMLElement>} */
  let figures = new Map();
  /** @param {string} name */
  const frame = (name) =>
    element("figure", { class: "domain", tabindex: "0", "aria-label": `Topology of ${name}` });
  const rest = element("p", { class: "empty" });
  /** @type {(domains: Domain[], pools: Pool[], verdicts: Verdict[]) => void} */
  const show = (domains, pools, verdicts) => {
    const { problems } = context.overview();
    rest.hidden = domains.length <= MAX_PICTURES;
    fill(rest, `The first ${MAX_PICTURES} of ${domains.length} domains. Filter the domains above.`);
    figures = new Map(
      domains.slice(0, MAX_PICTURES).map((domain) => {
        const name = nameOf(domain);
        const figure = figures.get(name) ?? frame(name);
        const own = pools.filter((row) => belongsTo(row, domain));
        const judged = verdicts.filter((one) => nameOf(one) === name);
        const picture = topology(domain, own, judged, problems.problems);
        fill(figure, element("figcaption", {}, element("b", {}, name)), picture);
        return [name, figure];
      }),
    );
    arrange(box, [...figures.values()]);
    fill(terms, legend(box));
    root.hidden = figures.size === 0;
  };
  const hint = quiet(
    "An arrow leads from a source to its replica. A dashed line carries no changes.",
  );
  const root = panel("Topology", hint, box, rest, terms);
  root.hidden = true;
  return { root, show };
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
    return decisions;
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
  /** @type {Pool[] | undefined} */
  let pools;
  /** @type {Verdict[]} */
  let judged = [];
  /** @type {Decision[]} */
  let history = [];
  /** @param {Verdict} verdict */
  const isWell = (verdict) => {
    const rows = pools?.filter((row) => belongsTo(row, verdict) && row.server === verdict.server);
    const { problems } = context.overview().problems;
    return verdict.verdict === "healthy" && serverTone(rows ?? [], problems) === "good";
  };
  /**
   * @param {keyof typeof EXPLANATIONS} verb
   * @param {Domain | undefined} domain
   * @param {Verdict} [member]
   */
  const offer = (verb, domain, member) =>
    context.isAdmin &&
    domain !== undefined &&
    ((/** @type {Content} */ row) => context.propose(command(context, verb, domain, member), row));
  /** @type {Table<Domain>} */
  const domains = new Table({
    title: "Domains",
    empty: "No replication, Galera or Group Replication hostgroups are configured.",
    key: (domain) => [domain.protocol, domain.writer_hostgroup],
    search: (domain) => `${nameOf(domain)} ${domain.writers.join(" ")}`,
    columns: [
      ...domainColumns(context),
      { title: "Kind", cell: (domain) => words(domain.kind) },
      { title: "Version", kind: "number", cell: (domain) => domain.role_version },
    ],
    buttons: (domain) => ({
      Acknowledge: domain.blocked && offer("Acknowledge", domain),
      "Check servers":
        context.isAdmin && domain.kind === "replication" && (() => showLacks(domain)),
      Freeze: !domain.frozen && offer("Freeze", domain),
      Unfreeze: domain.frozen && offer("Unfreeze", domain),
    }),
  });
  /** @type {Table<Verdict>} */
  const verdicts = new Table({
    title: "What the nodes see",
    empty: "There are no results: they need a domain and a leader.",
    key: (row) => [row.protocol, row.writer_hostgroup, row.server],
    search: (row) => `${nameOf(row)} ${row.server} ${row.verdict} ${row.role}`,
    columns: [
      { title: "Hostgroup", cell: (row) => hostgroup(row.protocol, row.writer_hostgroup) },
      { title: "Server", cell: (row) => code(row.server) },
      {
        title: "Result",
        cell: (row) => term("verdict", row.verdict, toneOf(row.verdict, isWell(row))),
      },
      {
        title: "Role",
        cell: (row) => [term("role", row.role, "quiet"), " ", quiet(reasonText(row.reason))],
      },
      {
        title: "Votes",
        kind: "text",
        cell: (row) =>
          row.votes.map(({ vote, node_name }) =>
            term("vote", vote, toneOf(vote, isWell(row)), `${node_name} `),
          ),
      },
    ],
    buttons: (row) => {
      const domain = context
        .overview()
        .failover.domains.find(
          (one) => one.protocol === row.protocol && one.writer_hostgroup === row.writer_hostgroup,
        );
      const verb = row.role === "quarantined" ? "Release" : "Quarantine";
      return { [verb]: offer(verb, domain, row) };
    },
  });
  const decisions = timeline(context);
  const topologies = pictures(context);
  const summaryOf = (/** @type {Decision} */ decision) => evidenceOf(decision).summary;
  const managed = promotions(context, summaryOf);
  const moving = cutovers(context, summaryOf);
  const risks = element("ul", { class: "risks" });
  const draw = () => {
    const { failover } = context.overview();
    domains.show(closedFirst(failover.domains));
    fill(risks, failover.domains.map(risksOf));
    managed.show(history);
    moving.show(history);
    if (pools) topologies.show(domains.matches, pools, judged);
  };
  return {
    content: [
      domains.panel(risks),
      moving.root,
      managed.root,
      topologies.root,
      verdicts.panel(),
      decisions.root,
    ],
    draw,
    async refresh() {
      const readPools = async () => {
        pools = (await context.view("servers")).rows;
        draw();
      };
      [judged, history] = await Promise.all([
        readVerdicts(context),
        decisions.refresh(context.overview().cluster.applied_index),
        readPools(),
      ]);
      verdicts.show(judged);
      draw();
    },
  };
}
