// The users and variables in force.

/** @import { Context, Page, SqlRow } from "../types.d.ts" */
import { get, query } from "../api.js";
import { badge, code, notice, quiet } from "../dom.js";
import { hostgroup, PROTOCOLS } from "../format.js";
import { whenChanged } from "../rows.js";
import { figure, Table } from "../table.js";

/** @typedef {{ name: string, value: string, isChanged: boolean }} Variable */

const MAX_USERS = 10_000;
const GROUPS = ["mysql", "pgsql", "admin", "failover", "mcp", "genai"];

/** Only the users that clients log in as. */
function readUsers() {
  const sql = PROTOCOLS.map(
    (protocol) => `SELECT '${protocol}' AS protocol, username, default_hostgroup, max_connections,
use_ssl, comment FROM runtime_${protocol}_users WHERE frontend ORDER BY username LIMIT ${MAX_USERS}`,
  );
  return query({ sql: sql.join(";\n") });
}

/**
 * SQL hides every value from REST, and the export only the secret ones.
 * @param {boolean} withDefaults
 * @returns {Promise<Map<string, string>>}
 */
async function readValues(withDefaults) {
  const modules = GROUPS.map((group) => `${group}_variables`);
  const { document } = await get("config", {
    modules,
    json: 1,
    with_defaults: Number(withDefaults),
  });
  const sections = JSON.parse(document);
  return new Map(
    GROUPS.flatMap((group) =>
      Object.entries(sections[`${group}_variables`] ?? {}).map(([name, value]) => [
        `${group}-${name}`,
        String(value),
      ]),
    ),
  );
}

/** @returns {Promise<Variable[]>} those that differ from their default first */
async function readVariables() {
  const [all, changed] = await Promise.all([readValues(true), readValues(false)]);
  const rows = [...all].map(([name, value]) => ({ name, value, isChanged: changed.has(name) }));
  return rows.sort((a, b) => Number(b.isChanged) - Number(a.isChanged));
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function settingsPage(context) {
  if (!context.isAdmin) {
    return { content: notice("quiet", "Users and variables need an admin account.") };
  }
  /** @type {Table<SqlRow>} */
  const users = new Table({
    title: "Users",
    empty: "No users are loaded.",
    key: (row) => [row.protocol, row.username],
    search: (row) => `${row.username} ${row.comment}`,
    columns: [
      { title: "User", kind: "name", cell: (row) => code(row.username) },
      {
        title: "Default hostgroup",
        cell: (row) =>
          hostgroup(row.protocol === "mysql" ? "mysql" : "pgsql", Number(row.default_hostgroup)),
      },
      figure("Client limit", (row) => Number(row.max_connections)),
      { title: "TLS", cell: (row) => (row.use_ssl === "1" ? "required" : quiet("–")) },
      { title: "Comment", kind: "text", cell: (row) => row.comment },
    ],
  });
  /** @type {Table<Variable>} */
  const variables = new Table({
    title: "Variables",
    hint: "The cluster's values, without those that a node overrides",
    empty: "",
    key: (row) => [row.name],
    search: (row) => `${row.name} ${row.value}`,
    columns: [
      { title: "Variable", kind: "name", cell: (row) => code(row.name) },
      { title: "Value", kind: "text", cell: (row) => code(row.value) },
      {
        title: "Origin",
        cell: (row) => (row.isChanged ? badge("quiet", "set") : quiet("default")),
      },
    ],
  });
  const read = whenChanged(async () => {
    const [userRows, variableRows] = await Promise.all([readUsers(), readVariables()]);
    users.show(userRows);
    variables.show(variableRows);
  });
  return {
    content: [users.panel(), variables.panel()],
    refresh: () => read(context.overview().cluster.applied_index),
  };
}
