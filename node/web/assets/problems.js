// Shows the node's list of problems. The console judges nothing itself, so it agrees with
// `ctl status`, `stats_problems` and the metrics.

/** @import { Condition, Problem, Tone } from "./types.d.ts" */
import { arrange, badge, element, fill, notice, panel, quiet } from "./dom.js";
import { clock, dateAndTime, duration } from "./format.js";

/** `stats_problems` has the others. */
const MAX_SHOWN = 20;
const DAY_MS = 86_400_000;

/** @type {Record<Problem["severity"], Tone>} */
const TONES = { critical: "bad", warning: "warn", info: "info" };

/** The kinds of problems that each page helps with. */
const KINDS = {
  failover: ["no_writer", "writer_changed", "writes_stalled", "node_fenced", "failover_alert"],
  servers: [
    "no_server",
    "discovery_failing",
    "server_down",
    "server_offline",
    "server_shunned",
    "pool_full",
    "pool_exceeded",
    "catalog_unread",
    "grant_missing",
    "server_logins_refused",
    "server_warning",
    "replica_lagging",
    "replica_unproven",
    "replica_stopped",
  ],
  sessions: ["lock_waits", "statements_hanging", "logins_refused", "password_unreadable"],
  statements: ["statements_failing"],
  workload: ["breaker_open"],
  agents: ["mcp_down", "target_failing", "endpoint_failing", "issuer_failing"],
  nodes: [
    "no_quorum",
    "node_lost",
    "node_cut_off",
    "node_trouble",
    "node_cloned",
    "node_behind",
    "checks_behind",
    "bootstrap_ignored",
    "node_not_serving",
    "local_override",
    "config_refused",
    "mixed_builds",
    "upgrade_pending",
    "drill",
    "certificate_expiring",
    "certificate_refused",
    "disk_low",
    "descriptors_low",
    "clock_skew",
    "dns_failing",
  ],
};

/** @param {Condition} problem */
function pageOf({ kind }) {
  return Object.entries(KINDS).find(([, kinds]) => kinds.includes(kind))?.[0] ?? "overview";
}

/**
 * The problems and their consequences as one list.
 * @param {Problem[]} problems
 * @returns {Condition[]}
 */
export function conditions(problems) {
  return problems.flatMap((problem) => [problem, ...problem.consequences]);
}

/**
 * Whether a page helps with a problem or with one of its consequences.
 * @param {Problem} problem
 * @param {string} page
 */
export function concerns(problem, page) {
  return conditions([problem]).some((one) => pageOf(one) === page);
}

/**
 * The tone of the worst problem that harms clients or soon may.
 * @param {Condition[]} problems
 * @returns {Tone | undefined}
 */
export function worstTone(problems) {
  if (problems.some(({ severity }) => severity === "critical")) return "bad";
  return problems.some(({ severity }) => severity === "warning") ? "warn" : undefined;
}

/**
 * A badge for each severity that harms clients, for the head of every page.
 * @param {Problem[]} problems
 */
export function severityBadges(problems) {
  const [critical = 0, warnings = 0] = ["critical", "warning"].map(
    (wanted) => problems.filter(({ severity }) => severity === wanted).length,
  );
  return [
    critical > 0 && badge("bad", `${critical} critical`),
    warnings > 0 && badge("warn", warnings === 1 ? "1 warning" : `${warnings} warnings`),
  ];
}

/**
 * @param {Problem} problem
 * @param {number} nowMs by the node's clock
 * @param {Element} fold the same element at each refresh, so that it stays open
 */
function describe(problem, nowMs, fold) {
  const { severity, summary, since_ms, cause, action, subject } = problem;
  const ageMs = Math.max(0, nowMs - since_ms);
  const start = ageMs < DAY_MS ? clock(since_ms) : dateAndTime(since_ms);
  const link = element("a", { href: `#/${pageOf(problem)}`, title: subject }, summary);
  const detail = (/** @type {string} */ name, /** @type {string} */ text) =>
    text !== "" && element("p", {}, quiet(name), element("span", {}, text));
  const effects = problem.consequences.map((one) => element("p", {}, one.summary, " ", one.cause));
  const count = effects.length === 1 ? "1 effect" : `${effects.length} effects`;
  fill(fold, element("summary", {}, count), effects);
  return [
    element("div", {}, badge(TONES[severity], severity), " ", link),
    element("time", {}, `since ${start} UTC, ${duration(Math.floor(ageMs / 1000) * 1000)}`),
    detail("What to do ", action),
    detail("Cause ", cause),
    effects.length > 0 && fold,
  ];
}

/**
 * One line for critical problems that belong to other pages.
 * @param {Problem[]} problems
 */
function elsewhere([first, ...others]) {
  const more = others.length > 0 && ` And ${others.length} more.`;
  const link = element("a", { href: "#/overview" }, "Critical:");
  return first && notice("bad", link, ` ${first.summary}`, more);
}

/** The problems above a page: all of them on the overview, and its own on any other page. */
export class ProblemList {
  /**
   * Items are kept, so that a command stays selected while the age beside it changes.
   * @type {Map<string, HTMLElement>}
   */
  #items = new Map();
  #list = element("ul", { class: "alerts" });
  #remark = quiet("");
  #panel = panel("Alerts", this.#remark, this.#list);
  #line = element("div", { class: "notices", role: "status" });
  root = element("div", { class: "notices" });

  /**
   * @param {{ problems: Problem[], time_ms: number }} list
   * @param {string} page
   * @param {boolean} isCurrent an old list must not say that all is well
   */
  show({ problems, time_ms }, page, isCurrent) {
    const isOverview = page === "overview";
    const own = problems.filter((problem) => isOverview || concerns(problem, page));
    const items = new Map();
    for (const problem of own.slice(0, MAX_SHOWN)) {
      let key = JSON.stringify([problem.kind, problem.subject]);
      while (items.has(key)) key += "+";
      const item = this.#items.get(key) ?? element("li");
      item.className = TONES[problem.severity];
      fill(item, describe(problem, time_ms, item.querySelector("details") ?? element("details")));
      items.set(key, item);
    }
    this.#items = items;
    arrange(this.#list, [...items.values()]);
    const isCut = own.length > MAX_SHOWN;
    fill(this.#remark, isCut && `The worst ${MAX_SHOWN} of ${own.length}: see stats_problems`);
    const isWell = isOverview && isCurrent && problems.length === 0;
    fill(
      this.#line,
      isWell && notice("good", element("b", {}, "No alerts. "), "Clients are being served."),
      elsewhere(problems.filter((one) => one.severity === "critical" && !own.includes(one))),
    );
    arrange(this.root, own.length > 0 ? [this.#line, this.#panel] : [this.#line]);
  }
}
