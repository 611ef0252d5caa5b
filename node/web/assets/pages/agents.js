// What AI agents call by MCP, and the sources of retrieval.

/** @import { Context, Page, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { badge, element, lines, quiet, sql } from "../dom.js";
import { dateAndTime, duration, latency } from "../format.js";
import { Grouping } from "../rows.js";
import { figure, Table, total } from "../table.js";

/** @typedef {Views["mcp-calls"]} Call */

/** @param {Call} call */
function caller({ username, subject }) {
  return subject ? `${username} (${subject})` : username;
}

/**
 * How a call has ended. `verdict` alone cannot tell: an allowed call may still fail.
 * @param {Call} call
 */
function ending({ phase, verdict, error_code }) {
  if (phase === "begin") return "running";
  if (verdict === "block") return "blocked";
  if (phase === "denied" || phase === "auth_failed") return "refused";
  if (phase !== "end" || error_code !== "") return "failed";
  if (verdict === "rewrite") return "rewritten";
  return verdict === "answer" ? "answered by a rule" : "done";
}

/** @param {Call} call */
function outcome(call) {
  const word = ending(call);
  if (word === "running") return badge("quiet", word);
  const hasFailed = ["blocked", "refused", "failed"].includes(word);
  return [badge(hasFailed ? "bad" : "good", word), quiet(call.error_code)];
}

/**
 * A call has a record at its start and one at its end: the later one tells all.
 * @param {Call[]} records
 */
function newestCalls(records) {
  const ended = new Set(
    records.filter((call) => call.phase !== "begin").map((call) => call.call_id),
  );
  const calls = records.filter((call) => call.phase !== "begin" || !ended.has(call.call_id));
  return calls.sort((a, b) => b.ts.localeCompare(a.ts));
}

/** @param {Views["sources"]} source */
function sourceState({ state }) {
  if (state === "failed") return badge("bad", state);
  return badge(/^(idle|reading|embedding)$/.test(state) ? "good" : "warn", state);
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function agentsPage(context) {
  /** @type {Table<Call>} */
  const calls = new Table({
    title: "MCP calls",
    hint: "The newest in each node's audit",
    empty: "The nodes' audits have no calls.",
    key: (call) => [call.node, call.call_id, call.ts],
    search: (call) =>
      [caller(call), call.tool, call.target_id, call.digest_text, ending(call)].join(" "),
    columns: [
      { title: "Time, UTC", cell: (call) => dateAndTime(Date.parse(call.ts)) },
      { title: "User", cell: (call) => [caller(call), quiet(` · ${call.node}`)] },
      {
        title: "Tool",
        cell: (call) => [call.tool, call.target_id && quiet(` · ${call.target_id}`)],
      },
      { title: "Outcome", cell: outcome },
      { title: "Statement", kind: "text", cell: (call) => sql(call.digest_text) },
      figure("Rows", (call) => call.rows_sent),
      figure("Time", (call) => call.duration_us, latency),
    ],
  });
  /** @type {Table<Group<Views["mcp-users"]>>} */
  const users = new Table({
    title: "MCP users",
    hint: "Sums over all nodes, since each node's start",
    empty: "No MCP user has made a call since the nodes started.",
    sortedBy: "Calls",
    key: ({ first }) => [first.name],
    columns: [
      { title: "User", kind: "text", cell: ({ first }) => first.name },
      total("Calls", "calls"),
      total("Errors", "errors"),
      total("Blocked", "blocked"),
      total("Limited", "limited"),
      total("Rows", "rows_sent"),
      {
        title: "Last call, UTC",
        kind: "number",
        cell: (group) => dateAndTime(group.max("last_used_at") * 1000),
      },
    ],
  });
  /** @type {Table<Views["sources"]>} */
  const sources = new Table({
    title: "Retrieval sources",
    hint: "Each node has its own index",
    empty: "No sources are configured in rag_sources.",
    key: (row) => [row.name, row.node],
    columns: [
      {
        title: "Source",
        cell: (row) => [element("b", {}, row.name), quiet(` · ${row.target_id}`)],
      },
      { title: "Node", cell: (row) => row.node },
      { title: "State", cell: sourceState },
      { title: "Mode", kind: "text", cell: (row) => lines([row.mode, row.last_error]) },
      figure("Documents", (row) => row.docs),
      figure("Chunks", (row) => row.chunks),
      figure("Embedded", (row) => row.embedded),
      figure("Lag", (row) => row.lag_ms, duration),
    ],
  });
  const byUser = new Grouping((/** @type {Views["mcp-users"]} */ row) => [row.name]);
  return {
    content: [sources.panel(), users.panel(), calls.panel()],
    async refresh() {
      await Promise.all([
        context.view("mcp-calls").then((view) => calls.show(newestCalls(view.rows))),
        context.view("mcp-users").then((view) => users.show(byUser.of(view))),
        context
          .view("sources")
          .then((view) => sources.show(view.rows.toSorted((a, b) => a.name.localeCompare(b.name)))),
      ]);
    },
  };
}
