// Cutovers on the page Failover: the following side, and a cutover step by step.

/** @import { Action, Context, Decision, Domain } from "../types.d.ts" */
/** @import { Stage } from "./promotion.js" */
import { harmless } from "../consequences.js";
import { button, code, element, fill, notice, panel, quiet } from "../dom.js";
import { count } from "../format.js";
import { inSql, nameOf, stepList } from "./promotion.js";

/** The actions of a cutover that succeeds. `undo` can follow any action before `move`. */
const STEPS = ["drain", "fence", "catch_up", "turn", "move", "admit"];
const ALERTS = ["follower_broken", "cutover_abandoned"];

/**
 * The steps of the cutover that is under way, or else of the last one.
 * @param {Domain} domain
 * @param {Decision[]} decisions the newest first
 * @returns {Stage[]}
 */
export function stages(domain, decisions) {
  const own = decisions.filter(
    (one) =>
      nameOf(one) === nameOf(domain) &&
      one.result === "committed" &&
      one.reason === "cutover" &&
      // The history is read apart from the status, and may be ahead of it.
      one.role_version_after <= domain.role_version,
  );
  const isEnd = (/** @type {Decision} */ { action }) => action === "admit" || action === "tidy";
  const newest = domain.in_cutover ? 0 : own.findIndex((one) => !isEnd(one));
  const before = own.findIndex((one, at) => at >= newest && isEnd(one));
  /** @type {Stage[]} */
  const all = own
    .slice(0, before < 0 ? undefined : before)
    .filter(({ action }) => action !== "tidy" && action !== "end_hold")
    .toReversed()
    .map((decision) => ({ step: decision.action, state: "done", decision }));
  if (!domain.in_cutover) return all;
  const last = all.at(-1);
  // The status shows `turn` until the new side admits clients.
  const running = last?.step === "move" ? "move" : domain.step;
  if (last?.step === running) last.state = "running";
  else all.push({ step: running, state: "running" });
  const rest = running === "undo" ? ["admit"] : STEPS.slice(STEPS.indexOf(running) + 1);
  for (const step of rest) all.push({ step, state: "pending" });
  return all;
}

/**
 * The statement has no `IF VERSION`, because each step changes the role version.
 * @param {Domain} domain
 * @returns {Action}
 */
function abort(domain) {
  return {
    title: `Abort the cutover of ${nameOf(domain)}`,
    target: nameOf(domain),
    consequences: async () => [harmless("Waiting clients go on with the old side.")],
    explanation: "Opens the old side again. From step move on it is too late for that.",
    verb: "Abort",
    hasSteps: true,
    isDangerous: true,
    note: "Reason for the history",
    statement: ({ note }) => ({
      sql: `FAILOVER ABORT ${inSql(domain)}${note && " REASON ?"}`,
      parameters: [note].filter(Boolean),
    }),
  };
}

/** @param {Domain} domain */
function followerOf({ follower, follower_lag_bytes: lag }) {
  const behind = typeof lag === "number" ? `${count(lag)} bytes behind` : "lag unknown";
  return follower && [quiet("Following side:"), code(follower), quiet(behind)];
}

/** @param {Domain} domain */
const alertsOf = ({ alerts }) => alerts.filter(({ name }) => ALERTS.includes(name));

/**
 * @param {Context} context
 * @param {(decision: Decision) => string | undefined} summaryOf
 */
export function cutovers(context, summaryOf) {
  const box = element("div");
  const hint = quiet("The following side gets the primary's changes by logical replication.");
  const root = panel("Cutover", hint, box);
  root.hidden = true;

  /** @type {(domain: Domain, decisions: Decision[]) => HTMLElement} */
  const section = (domain, decisions) => {
    const all = stages(domain, decisions);
    const canAbort = all.some(({ step, state }) => step === "move" && state === "pending");
    const propose = () => context.propose(abort(domain));
    const shown = domain.in_cutover ? domain : { ...domain, step: "", target: "" };
    return element(
      "div",
      { class: "promotion", role: "group", "aria-label": `Cutover in ${nameOf(domain)}` },
      element("div", { class: "ackers" }, element("b", {}, nameOf(domain)), followerOf(domain)),
      alertsOf(domain).map((one) => notice("warn", element("b", {}, one.name), ` ${one.message}`)),
      stepList(shown, all, summaryOf, "Cutover"),
      canAbort && context.isAdmin && element("div", {}, button("Abort", propose, "small")),
    );
  };

  /** @param {Decision[]} decisions */
  const show = (decisions) => {
    const { domains } = context.overview().failover;
    const sections = domains
      .filter((one) => one.in_cutover || one.follower || alertsOf(one).length > 0)
      .map((domain) => section(domain, decisions));
    fill(box, sections);
    root.hidden = sections.length === 0;
  };
  return { root, show };
}
