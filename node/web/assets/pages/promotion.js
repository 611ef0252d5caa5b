// Managed domains on the page Failover: their protection, a promotion step by step, and its commands.

/** @import { Action, Content, Context, Decision, Domain, ServerProblem, Tone } from "../types.d.ts" */
import { integer, openDialog } from "../action.js";
import { plannedWarnings, prepare } from "../api.js";
import { ofAborting, ofSwitchingOver, risky } from "../consequences.js";
import { badge, button, code, element, failure, fill, notice, panel, quiet } from "../dom.js";
import { dateAndTime, duration, hostgroup, sentence } from "../format.js";
import { Table } from "../table.js";
import { meaning } from "../terms.js";

/** The actions of a promotion in the history. A failover begins with `revoke`. */
const STEPS = ["drain", "revoke", "promote", "open"];
/** The alerts that tell why a promotion does not begin or go on. */
const OBSTACLES = ["promotion_refused", "promotion_waits"];
/** The alerts with the progress of a rebuild. */
const REBUILDS = ["rebuild", "rebuild_kept_data", "rebuild_stopped"];
/** @type {Record<Stage["state"], Tone>} */
const TONES = { done: "info", running: "warn", refused: "bad", stalled: "bad", pending: "quiet" };

/**
 * @typedef {object} Stage
 * @property {string} step
 * @property {"done" | "running" | "refused" | "stalled" | "pending"} state
 * @property {Decision} [decision] the entry that began the step
 */

/** @param {Pick<Domain, "protocol" | "writer_hostgroup">} domain */
export const nameOf = ({ protocol, writer_hostgroup }) => hostgroup(protocol, writer_hostgroup);
/** @param {Domain} domain */
export const inSql = ({ protocol, writer_hostgroup }) =>
  `${protocol.toUpperCase()} HOSTGROUP ${integer(writer_hostgroup)}`;

/**
 * Why no server is being promoted although the domain may have a step: the leader refuses, or no
 * leader answers this node.
 * @param {Pick<Domain, "alerts">} domain
 */
export function halt({ alerts }) {
  const names = alerts.map(({ name }) => name);
  if (names.includes("promotion_refused")) return "refused";
  return names.includes("no_holder") ? "stalled" : undefined;
}

/**
 * The steps of the promotion that is under way, or else of the last one.
 * @param {Domain} domain
 * @param {Decision[]} decisions the newest first
 * @returns {Stage[]}
 */
export function stages(domain, decisions) {
  const own = decisions.filter(
    (one) =>
      nameOf(one) === nameOf(domain) &&
      one.result === "committed" &&
      STEPS.includes(one.action) &&
      one.reason !== "cutover" &&
      // The history is read apart from the status, and may be ahead of it.
      one.role_version_after <= domain.role_version,
  );
  const isOpening = (/** @type {number} */ at) => own[at]?.action === "open";
  const newest = domain.step
    ? 0
    : own.findIndex((_, at) => isOpening(at) && own[at + 1] && !isOpening(at + 1));
  if (newest < 0) return [];
  const before = own.findIndex((_, at) => isOpening(at) && (at > newest || domain.step));
  const entries = own.slice(newest, before < 0 ? undefined : before).toReversed();
  /** @type {Stage[]} */
  const all = entries.map((decision) => ({ step: decision.action, state: "done", decision }));
  if (!domain.step) return all;
  const last = all.at(-1);
  const state = halt(domain) ?? "running";
  if (last?.step === domain.step) last.state = state;
  else all.push({ step: domain.step, state });
  for (const step of STEPS.slice(STEPS.indexOf(domain.step) + 1))
    all.push({ step, state: "pending" });
  return all;
}

/**
 * @param {Domain} domain
 * @param {Stage[]} all
 * @param {(decision: Decision) => string | undefined} summaryOf
 * @param {"Promotion" | "Cutover"} kind
 */
export function stepList(domain, all, summaryOf, kind) {
  const first = all[0]?.decision;
  if (all.length === 0) return quiet(`The recent decisions have no ${kind.toLowerCase()}.`);
  const item = (/** @type {Stage} */ { step, state, decision }) => {
    const tone = TONES[state];
    const isCurrent = state !== "done" && state !== "pending";
    const offset = first && decision && decision.proposed_at_unix_ms - first.proposed_at_unix_ms;
    return element(
      "li",
      { class: tone, "aria-current": isCurrent ? "step" : undefined },
      element("div", {}, element("b", {}, step), " ", badge(tone, state)),
      element("div", {}, (decision && summaryOf(decision)) ?? meaning("step", step)),
      offset !== undefined && offset > 0 && quiet(`after ${duration(offset)}`),
    );
  };
  const progress = halt(domain) ?? "under way";
  return [
    element(
      "p",
      {},
      element("b", {}, domain.step ? `${kind} ${progress}` : `Last ${kind.toLowerCase()}`),
      domain.target && [" to ", code(domain.target)],
      first && quiet(` · begun ${dateAndTime(first.proposed_at_unix_ms)} by ${first.actor}`),
    ),
    element("ol", { class: "steps" }, all.map(item)),
  ];
}

/**
 * @param {Domain} domain
 * @param {string} server
 * @returns {Action}
 */
function switchover(domain, server) {
  const sql = `FAILOVER SWITCHOVER ${inSql(domain)} TO ? IF VERSION ${integer(domain.role_version)}`;
  const [cause, option] =
    domain.protocol === "pgsql"
      ? ["unlogged", "Accept that unlogged tables become empty"]
      : ["events", "Accept that scheduled events stay behind"];
  const accepting = `${sql} ACCEPT '${cause}'`;
  return {
    title: `Switchover of ${nameOf(domain)} to ${server}`,
    target: server,
    async consequences({ option }) {
      const warnings = await plannedWarnings({
        sql: option ? accepting : sql,
        parameters: [server],
      });
      return [...warnings.map(sentence).map(risky), ...ofSwitchingOver(domain, server)];
    },
    explanation: "Promotes this replica in the database. No acknowledged write is lost.",
    verb: "Switchover",
    hasSteps: true,
    note: "Reason for the history",
    option,
    statement: ({ note, option }) => ({
      sql: `${option ? accepting : sql}${note && " REASON ?"}`,
      parameters: [server, note].filter(Boolean),
    }),
  };
}

/**
 * @param {Domain} domain
 * @returns {Action}
 */
function abort(domain) {
  return {
    title: `Abort the promotion of ${nameOf(domain)}`,
    target: nameOf(domain),
    consequences: async () => [ofAborting(domain)],
    explanation: "Goes back to the old primary. In step promote it is too late for that.",
    verb: "Abort",
    hasSteps: true,
    isDangerous: true,
    note: "Reason for the history",
    statement: ({ note }) => ({
      sql: `FAILOVER ABORT ${inSql(domain)} IF VERSION ${integer(domain.role_version)}${note && " REASON ?"}`,
      parameters: [note].filter(Boolean),
    }),
  };
}

/** @param {{name: string, message: string}} alert */
function rebuild({ name, message }) {
  return notice(name === "rebuild" ? "info" : "warn", element("b", {}, "Rebuild"), ` ${message}`);
}

/** @param {ServerProblem} row */
function rehearsed({ server, problem, remedy }) {
  const place = server && [code(server), ": "];
  return notice(
    "warn",
    element("b", {}, "Readiness check"),
    " ",
    place,
    `${problem}. To do: ${remedy}`,
  );
}

/**
 * Shows the rows of `FAILOVER PREPARE`.
 * @param {Domain} domain
 */
export function showLacks(domain) {
  /** @type {Table<ServerProblem>} */
  const table = new Table({
    title: "Obstacles to a promotion",
    empty: "No server lacks anything for promotion.",
    key: (row) => [row.server, row.problem],
    columns: [
      { title: "Server", cell: (row) => row.server && code(row.server) },
      { title: "Obstacle", kind: "text", cell: (row) => row.problem },
      { title: "Remedy", kind: "text", cell: (row) => element("pre", {}, row.remedy) },
    ],
  });
  const result = element("div", { class: "preview", role: "status" }, "Asking the servers…");
  openDialog(`What ${nameOf(domain)} lacks for promotion`, (close) => [
    element("p", {}, code(`FAILOVER PREPARE ${inSql(domain)}`), " changes nothing."),
    result,
    button("Close", close),
  ]);
  void prepare(domain)
    .then(({ problems }) => table.show(problems).bare, failure)
    .then((content) => fill(result, content));
}

/**
 * @param {Context} context
 * @param {(decision: Decision) => string | undefined} summaryOf
 */
export function promotions(context, summaryOf) {
  const box = element("div");
  const hint = quiet("A synchronous replica confirms commits before clients hear of them.");
  const root = panel("Promotion", hint, box);
  root.hidden = true;
  const managed = () =>
    context.overview().failover.domains.filter((one) => one.executor === "managed");

  /**
   * A button outlives a refresh, so it looks its domain up when it is pressed.
   * @type {(text: string, shown: Domain, action: (domain: Domain) => Action) => Content}
   */
  const offer = (text, shown, action) => {
    const current = () => managed().find((one) => nameOf(one) === nameOf(shown)) ?? shown;
    return context.isAdmin && button(text, () => context.propose(action(current())), "small");
  };

  /** @type {(domain: Domain, decisions: Decision[]) => HTMLElement} */
  const section = (domain, decisions) => {
    const { step, ackers, alerts } = domain;
    const acker = (/** @type {string} */ server) =>
      element(
        "li",
        {},
        code(server),
        !step && offer("Switchover", domain, (current) => switchover(current, server)),
      );
    const obstacles = alerts.filter(({ name }) => OBSTACLES.includes(name));
    return element(
      "div",
      { class: "promotion", role: "group", "aria-label": `Promotion in ${nameOf(domain)}` },
      element(
        "div",
        { class: "ackers" },
        element("b", {}, nameOf(domain)),
        quiet(ackers.length > 0 ? "Synchronous replicas:" : "No synchronous replicas"),
        ackers.length > 0 && element("ul", {}, ackers.map(acker)),
      ),
      obstacles.map(({ name, message }) => notice("bad", element("b", {}, name), ` ${message}`)),
      alerts.filter(({ name }) => REBUILDS.includes(name)).map(rebuild),
      domain.rehearsal_problems.map(rehearsed),
      Boolean(domain.zone_loss) &&
        element("p", {}, quiet(`Loss of the primary's zone: ${domain.zone_loss}`)),
      domain.unverified.map((item) => element("p", {}, quiet(`Unverified: ${item}`))),
      !domain.in_cutover && [
        stepList(domain, stages(domain, decisions), summaryOf, "Promotion"),
        step !== "" && step !== "promote" && element("div", {}, offer("Abort", domain, abort)),
      ],
    );
  };

  /** @param {Decision[]} decisions */
  const show = (decisions) => {
    const sections = managed().map((domain) => section(domain, decisions));
    fill(box, sections);
    root.hidden = sections.length === 0;
  };
  return { root, show };
}
