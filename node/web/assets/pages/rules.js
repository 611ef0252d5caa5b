// Query rules with their hits, and a tester.

/** @import { Context, Page, Protocol, SqlRow, Views } from "../types.d.ts" */
/** @import { Group } from "../rows.js" */
import { query } from "../api.js";
import { badge, code, element, field, form, lines, panel, quiet, select } from "../dom.js";
import { PROTOCOL_NAMES, PROTOCOLS } from "../format.js";
import { Grouping, whenChanged } from "../rows.js";
import { figure, Table } from "../table.js";

/** @typedef {{ protocol: Protocol, id: number, row: SqlRow, hits: Group<Views["rules"]> | undefined }} Rule */

const CONDITIONS = [
  "flagIN",
  "username",
  "schemaname",
  "database",
  "client_addr",
  "proxy_addr",
  "proxy_port",
  "digest",
  "match_digest",
  "match_pattern",
  "negate_match_pattern",
  "re_modifiers",
];
const SHOWN_ELSEWHERE = ["rule_id", "active", "comment"];
/** @type {SqlRow} */
const DEFAULTS = {
  flagIN: "0",
  negate_match_pattern: "0",
  re_modifiers: "CASELESS",
  apply: "0",
  attributes: "",
};

/**
 * The columns that are set.
 * @param {SqlRow} row
 * @param {(name: string) => boolean} isWanted
 */
function settings(row, isWanted) {
  const set = Object.entries(row).filter(
    ([name, value]) => isWanted(name) && value !== undefined && value !== DEFAULTS[name],
  );
  return lines(set.map(([name, value]) => code([quiet(`${name} `), value])));
}

/** @param {SqlRow} step */
function result({ result }) {
  if (!result) return null;
  if (/^(applied|matched|eligible|kept)$/.test(result)) return badge("good", result);
  return badge(/^(not matched|skipped)$/.test(result) ? "quiet" : "warn", result);
}

/** @param {SqlRow[]} steps */
function stepsTable(steps) {
  /** @type {Table<SqlRow>} */
  const table = new Table({
    title: "Steps",
    empty: "",
    key: (step) => [step.step],
    columns: [
      { title: "Step", cell: (step) => [step.kind, step.rule_id && ` ${step.rule_id}`] },
      { title: "Result", cell: result },
      { title: "Detail", kind: "text", cell: (step) => step.detail },
      { title: "Effect", kind: "text", cell: (step) => step.effect },
    ],
  });
  return table.show(steps).bare;
}

/** @param {URLSearchParams} given */
function tester(given) {
  const protocol = select(PROTOCOL_NAMES, given.get("protocol") ?? "");
  const statement = element(
    "textarea",
    { rows: "2", required: "", spellcheck: "false" },
    given.get("statement"),
  );
  const input = (/** @type {string} */ name) =>
    element("input", { value: given.get(name) ?? "", autocapitalize: "off" });
  const options = { USER: input("user"), SCHEMA: input("schema"), CLIENT: input("client") };
  const output = element("div");
  const fields = [
    element("div", { class: "whole" }, field("Statement", statement)),
    field("Protocol", protocol),
    field("User", options.USER),
    field("Schema", options.SCHEMA),
    field("Client address", options.CLIENT),
  ];
  const explain = async () => {
    const set = Object.entries(options).filter(([, control]) => control.value);
    const clauses = set.map(([word]) => ` ${word} ?`).join("");
    const sql = `EXPLAIN ${protocol.value === "pgsql" ? "PGSQL" : "MYSQL"} RULES ?${clauses}`;
    return stepsTable(
      await query({
        sql,
        parameters: [statement.value, ...set.map(([, control]) => control.value)],
      }),
    );
  };
  const hint = quiet("EXPLAIN RULES on this node: no server is asked, and no hit is counted");
  return panel("Test a statement", hint, form(fields, "Explain", output, explain), output);
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function rulesPage(context) {
  /** @type {Table<Rule>} */
  const table = new Table({
    title: "Query rules",
    hint: context.isAdmin
      ? "In the order in which they are tried"
      : "A stats account sees only the hits",
    empty: "No rules are loaded.",
    key: (rule) => [rule.protocol, rule.id],
    search: (rule) =>
      [PROTOCOL_NAMES[rule.protocol], rule.id, ...Object.values(rule.row)].join(" "),
    columns: [
      {
        title: "Rule",
        cell: (rule) =>
          lines([
            `${PROTOCOL_NAMES[rule.protocol]} rule ${rule.id}`,
            rule.row.active === "0" && badge("quiet", "inactive"),
          ]),
      },
      {
        title: "If",
        kind: "text",
        cell: (rule) => [
          settings(rule.row, (name) => CONDITIONS.includes(name)),
          quiet(rule.row.comment),
        ],
      },
      {
        title: "Then",
        kind: "text",
        cell: (rule) =>
          settings(rule.row, (name) => ![...CONDITIONS, ...SHOWN_ELSEWHERE].includes(name)),
      },
      figure("Hits", (rule) => rule.hits?.sum("hits")),
      figure("Hits/s", (rule) => rule.hits?.rate),
      figure("Sent to the primary instead", (rule) => rule.hits?.sum("guarded")),
    ],
  });
  const grouping = new Grouping(
    (/** @type {Views["rules"]} */ row) => [row.protocol, row.rule_id],
    "hits",
  );
  const readRules = whenChanged(async () => {
    const read = async (/** @type {Protocol} */ protocol) => {
      const rows = await query({
        sql: `SELECT * FROM runtime_${protocol}_query_rules ORDER BY rule_id LIMIT 2000`,
      });
      return rows.map((row) => ({ protocol, id: Number(row.rule_id), row }));
    };
    return (await Promise.all(PROTOCOLS.map(read))).flat();
  });
  return {
    content: [context.isAdmin && tester(context.query), table.panel()],
    async refresh() {
      const groups = grouping.of(await context.view("rules"));
      const hits = new Map(
        groups.map((group) => [`${group.first.protocol} ${group.first.rule_id}`, group]),
      );
      const rules = context.isAdmin
        ? await readRules(context.overview().cluster.revision)
        : groups.map(({ first }) => ({ protocol: first.protocol, id: first.rule_id, row: {} }));
      const ordered = rules.toSorted((a, b) => a.protocol.localeCompare(b.protocol) || a.id - b.id);
      table.show(
        ordered.map((rule) => ({ ...rule, hits: hits.get(`${rule.protocol} ${rule.id}`) })),
      );
    },
  };
}
