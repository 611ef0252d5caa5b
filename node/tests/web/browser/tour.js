// An operator's tour through the console of a demo: node tour.js NET DIRECTORY

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import {
  admin,
  client,
  DESKTOP,
  directory,
  inspect,
  net,
  openConsole,
  openSession,
  PHONE,
  pidOf,
  run,
  runSteps,
  stranger,
} from "./lab.js";
import {
  drawsEachShapeOfReplication,
  findsFailoversAndTheirWaits,
  findsTheStepsOfACutover,
  findsTheStepsOfAPromotion,
  knowsWhatHarmsAllClients,
} from "./shapes.js";

const MARKUP = "<img src=x onerror=reportError>";
const PASSWORD = "hunter2-of-the-test";
const MAX_FIRST_PAGE_BYTES = 300 * 1024;

const { browser, page, problems } = await openConsole();
const dialog = page.getByRole("dialog");
const table = (title) => page.getByRole("group", { name: title, exact: true });
const row = (title, text) => table(title).locator("tbody tr", { hasText: text }).first();
const press = (place, name) => place.getByRole("button", { name, exact: true }).click();
const sees = (text, place = page) => place.getByText(text).first().waitFor();

async function open(title) {
  await page.getByRole("navigation").getByRole("link", { name: title }).click();
  await page.getByRole("heading", { level: 1, name: title }).waitFor();
  await page.getByText("Loading…").first().waitFor({ state: "detached" });
}

async function logIn(user) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(user);
  await page.keyboard.press("Enter");
  await page.getByRole("navigation").waitFor();
}

async function confirm(verb, statement) {
  await sees(statement, dialog.locator("pre"));
  await press(dialog, verb);
  await dialog.waitFor({ state: "detached" });
}

/** An action that harms all clients waits for its target's name. */
async function isGuarded(verb, consequence) {
  await sees(consequence, dialog.locator(".bad"));
  const send = dialog.getByRole("button", { name: verb, exact: true });
  const name = dialog.getByLabel("To confirm, type");
  await name.fill("yes");
  await name.press("Enter");
  assert(await send.isDisabled());
  await name.fill(await dialog.locator("label code").textContent());
  assert(await send.isEnabled());
}

async function prepare() {
  await admin(`INSERT INTO mysql_query_rules (rule_id, active, match_digest, timeout, comment) VALUES (0, 1, 'orders', 9000, '${MARKUP}');
    INSERT INTO mysql_users (username, password) VALUES ('${MARKUP}', '${PASSWORD}');
    INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES (-1, 1, 'nowhere', 99, 1);
    INSERT INTO mysql_query_rules (rule_id, active, match_digest, error_msg, apply) VALUES (-2, 1, 'forbidden', 'not here', 1);
    SET mysql-connect_timeout_server_max = 600000;
    INSERT INTO workload_limits (protocol, class, max_concurrency) VALUES ('mysql', 'vector', 4);
    LOAD ALL TO RUNTIME WAIT ALL COMMENT '${MARKUP}'`);
  const token = readFileSync(`${directory}/mcp-token`, "utf8").trim();
  const params = {
    name: "run_sql_readonly",
    arguments: { target_id: "shop", sql: "SELECT * FROM customers" },
  };
  await run(
    "curl",
    "-sf",
    "--noproxy",
    "*",
    "--cacert",
    `${directory}/node3/data/tls/client-ca.pem`,
    `https://${net}.3:6071/mcp`,
    "-H",
    `Authorization: Bearer ${token}`,
    "--json",
    JSON.stringify({ jsonrpc: "2.0", id: 1, method: "tools/call", params }),
  );
  // Not through the console's node: it must show what the others do.
  const send = openSession(1);
  setInterval(() => send(`SELECT id AS \`${MARKUP}\` FROM orders WHERE id = 1`), 100);
  openSession(2)("CREATE TEMPORARY TABLE held (a INT)");
  openSession(2)("SELECT 1 AS nowhere");
}

async function logsIn() {
  await page.goto("/");
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  await inspect(page, "login");
  await logIn("admin");
  await sees("Quorum 3 of 3");
  await sees("No alerts");
}

async function watchesTraffic() {
  await page.locator(".tiles > div", { hasText: /^Statements per second[1-9]/ }).waitFor();
  assert.match(await page.locator(".chart .line.mysql").first().getAttribute("d"), /^M\d/);
  const sizes = await page.evaluate(() =>
    performance
      .getEntries()
      .filter((entry) => entry.decodedBodySize && !entry.name.includes("/api/"))
      .map((entry) => [entry.decodedBodySize, entry.transferSize]),
  );
  const [plain, sent] = [0, 1].map((at) => sizes.reduce((sum, size) => sum + size[at], 0));
  console.log(`the first page has ${plain} bytes, ${sent} as sent`);
  assert(plain < MAX_FIRST_PAGE_BYTES);
  await page.reload();
  await page.locator(".tiles > div", { hasText: "Servers online6 of 6" }).waitFor();
  await row("Servers", /PostgreSQL.*writer.*ONLINE/).waitFor();
  await row("Servers", /MySQL.*reader.*ONLINE.*\d/).waitFor();
  await inspect(page, "overview");
  await open("Nodes");
  await row("Members", "leader").waitFor();
  await row("Resources", /node1.*\d %.*\d MiB.*[MGT]iB.*[MGT]iB\s*\d/).waitFor();
  await inspect(page, "nodes");
}

async function testsARule() {
  await open("Statements");
  await row("Top statements", MARKUP).waitFor();
  await inspect(page, "statements");
  await press(row("Top statements", MARKUP), "Test rules");
  await press(page, "Explain");
  await sees("destination_hostgroup=20", row("Steps", "rule 2"));
  await page.getByLabel("Statement").fill("SELECT 'it''s' FOR UPDATE");
  await press(page, "Explain");
  await sees("destination_hostgroup=10", row("Steps", "rule 1"));
  await sees(/^[1-9]/, row("Query rules", MARKUP).locator("td").nth(3));
  await inspect(page, "rules");
}

async function foldsALongStatement() {
  const columns = Array.from({ length: 60 }, (_, at) => `id AS column_${at}`);
  await client(`SELECT ${columns.join(", ")} FROM orders`);
  await open("Statements");
  const long = row("Top statements", "column_59");
  const whole = long.getByText("column_59");
  await whole.waitFor({ state: "hidden" });
  await long.locator("summary").click();
  await client(`SELECT ${columns.join(", ")} FROM orders`);
  await sees(/^2$/, long.locator("[data-title=Calls]"));
  assert(await whole.isVisible(), "the fold stays open across a refresh");
  await inspect(page, "fold");
}

async function namesNoServerForAnErrorOfItsOwn() {
  await client("SELECT 1 AS forbidden").catch(() => {});
  await open("Servers");
  await sees("sent by the node", row("Errors of servers", "not here"));
}

async function seesUsersAndVariables() {
  await open("Users and variables");
  await row("Users", MARKUP).waitFor();
  await sees("600000", row("Variables", "mysql-connect_timeout_server_max"));
  await page.getByLabel("Filter Variables").fill("mysql-monitor_password");
  await sees("********", row("Variables", "mysql-monitor_password"));
  assert.equal(await page.getByText(PASSWORD).count(), 0);
  await inspect(page, "settings");
}

async function findsAndKillsASession() {
  await open("Sessions");
  await row("Sessions", "pinned (temporary table) by CREATE").waitFor();
  const waiting = row("Sessions", "hostgroup 99 has no online server");
  await waiting.waitFor();
  await inspect(page, "sessions");
  await press(row("Sessions", "pinned (temporary table) by CREATE"), "Kill");
  const id = (await dialog.getAttribute("aria-label")).split(" ").at(-1);
  await confirm("Kill", `KILL CONNECTION ${id}`);
  while (
    (await admin(`SELECT count(*) FROM stats_mysql_processlist WHERE SessionID = ${id}`)) !== "0"
  );
}

async function drainsAServerAndRollsItBack() {
  const good = (await admin("SHOW CONFIG HISTORY LIMIT 1")).split("\t")[0];
  const drained = () =>
    admin("SELECT count(*) FROM runtime_mysql_servers WHERE status = 'OFFLINE_SOFT'");
  await open("Servers");
  await press(row("Hostgroups and servers", "MySQL hostgroup 10"), "Drain");
  await isGuarded("Drain", /All writes of MySQL hostgroup 10 stop/);
  await inspect(page, "drain-writer");
  await press(dialog, "Cancel");
  await press(row("Hostgroups and servers", "MySQL hostgroup 20"), "Drain");
  await sees("Reads of MySQL hostgroup 20 continue on", dialog);
  await dialog.getByLabel("Comment").fill("it's slow?");
  await confirm("Drain", "COMMENT 'it''s slow?'");
  await row("Hostgroups and servers", "an operator has set this status").waitFor();
  await inspect(page, "servers");
  assert.equal(await drained(), "1");

  await open("Configuration");
  await press(row("History", MARKUP), "Changes");
  await sees("********", dialog);
  assert(!(await page.content()).includes(PASSWORD));
  await page.keyboard.press("Escape");
  await row("History", "it's slow?").waitFor();
  await inspect(page, "config");
  await press(row("History", MARKUP), "Roll back to");
  await sees("OFFLINE_SOFT", dialog);
  await inspect(page, "rollback");

  // Somebody else is quicker, so the action is refused: it has seen another revision.
  await admin("SET mysql-long_query_time = 1234; LOAD MYSQL VARIABLES TO RUNTIME");
  await press(dialog, "Roll back");
  await dialog.getByRole("alert").waitFor();
  assert.match(problems.pop(), /status of 409/);
  assert.equal(await drained(), "1");
  await press(dialog, "Cancel");
  await row("History", "LOAD MYSQL VARIABLES").getByText("in force").waitFor();
  await press(row("History", MARKUP), "Roll back to");
  await confirm("Roll back", `ROLLBACK CONFIG TO ${good} IF REVISION ${Number(good) + 2}`);
  assert.equal(await drained(), "0");
}

async function asksAgainIfAReaderBecomesTheLast() {
  await open("Servers");
  const drained = page.locator("td", { hasText: "OFFLINE_SOFT" });
  await drained.waitFor({ state: "detached" });
  await press(row("Hostgroups and servers", "MySQL hostgroup 20"), "Drain");
  const other = (await dialog.getByText("continue on").textContent()).match(/:(\d+)\.$/)[1];
  const set = (status) =>
    admin(`UPDATE mysql_servers SET status = '${status}' WHERE port = ${other};
      LOAD MYSQL SERVERS TO RUNTIME WAIT ALL`);
  await set("OFFLINE_SOFT");
  await drained.waitFor();
  await press(dialog, "Drain");
  await sees("Nothing was done", dialog);
  await isGuarded("Drain", /All reads of MySQL hostgroup 20 fall on the primary/);
  await press(dialog, "Cancel");
  await set("ONLINE");
}

async function showsADeadPrimaryOnEveryPage(primary) {
  await open("Overview");
  const alert = page.locator(".alerts > .bad", { hasText: "PostgreSQL hostgroup 10" }).first();
  await sees(/since \d\d:/, alert);
  await sees("What to do", alert);
  await sees(/Writes to hostgroup 10 have been stopped for \d+ /, alert);
  const effect = alert.locator("details p").first();
  assert.equal(await effect.isVisible(), false);
  await alert.locator("summary").click();
  const age = await alert.locator("time").innerText();
  await alert.locator("time", { hasNotText: age }).waitFor();
  assert.ok(await effect.isVisible(), "the effects stay open across a refresh");
  await sees("no primary takes writes", row("Primaries", "PostgreSQL hostgroup 10"));
  await page.locator(".tiles > div", { hasText: "Servers online4 of 6" }).waitFor();
  await sees(/^Failover of MySQL hostgroup 10 at \d\d:.* Writes waited (about|at least) \d/);
  await sees("Failover", page.locator(".chart .marks .mysql").first());
  await inspect(page, "dead-primary");
  for (const title of ["Rules", "Servers", "Failover"]) {
    await open(title);
    await sees(/\d critical/, page.locator(".top"));
    const beside = page
      .locator("tr, .server")
      .filter({ has: page.locator("code", { hasText: primary }) });
    if (title !== "Rules") await beside.locator(".bad").first().waitFor();
    await beside.locator(".good").first().waitFor({ state: "detached" });
  }
}

async function showsRefusedLogins() {
  await open("Sessions");
  const timer = setInterval(() => stranger().catch(() => {}), 500);
  await sees("Logins of MySQL clients are refused", page.locator(".alerts"));
  clearInterval(timer);
  await inspect(page, "refused-logins");
}

async function followsAFailover() {
  await open("Failover");
  const writerOf = (domain, options) =>
    row("Domains", domain).locator("code", options).textContent();
  const [old, oldOfPgsql] = [
    await writerOf("MySQL hostgroup 10"),
    await writerOf("PostgreSQL hostgroup 10"),
  ];
  const picture = page.getByRole("figure", { name: "Topology of PostgreSQL hostgroup 10" });
  const replicas = picture.getByRole("list", { name: `Replicas of ${oldOfPgsql}` });
  await replicas
    .getByRole("listitem")
    .filter({ hasText: /reader.*lag \d/ })
    .nth(1)
    .waitFor();
  await inspect(page, "topology");
  await press(row("What the nodes see", /PostgreSQL.*writer/), "Quarantine");
  await isGuarded("Quarantine", /All writes of PostgreSQL hostgroup 10 stop/);
  await press(dialog, "Cancel");
  await press(row("Domains", "PostgreSQL hostgroup 10"), "Freeze");
  await sees(`If ${oldOfPgsql} dies`, dialog);
  await confirm("Freeze", /FAILOVER FREEZE PGSQL HOSTGROUP 10 IF VERSION \d+/);
  await sees("a primary that dies is not replaced", row("Domains", "frozen"));
  // The demo's database has both protocols, so both writers end.
  await client("SHUTDOWN").catch(() => {});
  const writer = await writerOf("MySQL hostgroup 10", { hasNotText: old });
  await showsADeadPrimaryOnEveryPage(oldOfPgsql);
  await press(row("Domains", "PostgreSQL hostgroup 10"), "Unfreeze");
  await confirm("Unfreeze", "FAILOVER UNFREEZE PGSQL");
  await writerOf("PostgreSQL hostgroup 10", { hasNotText: oldOfPgsql });
  await sees("is not promoted until it follows the primary", picture);
  const decision = page.locator(".timeline > li", { hasText: `${writer} becomes writer` }).first();
  await decision.locator("summary").first().click();
  await sees(/node\d: down/, decision.locator("tr", { hasText: old }));
  await inspect(page, "failover");
  await press(row("What the nodes see", /PostgreSQL.*reader/), "Quarantine");
  await isGuarded("Quarantine", /All reads of PostgreSQL hostgroup 20/);
  await confirm("Quarantine", "FAILOVER QUARANTINE '127");
  await row("What the nodes see", "quarantined").waitFor();
}

async function seesWorkloadAndAgents() {
  await open("Workload");
  await row("Classes", "MySQL hostgroup 20").waitFor();
  await inspect(page, "workload");
  await open("MCP and retrieval");
  await row("MCP calls", "run_sql_readonly").waitFor();
  await row("Retrieval sources", "runbooks").waitFor();
  await inspect(page, "agents");
}

async function worksOnAPhoneInTheDark() {
  await page.setViewportSize(PHONE);
  await press(page, "Theme");
  for (const title of ["Overview", "Servers", "Rules", "Failover"]) {
    await open(title);
    await page.waitForFunction(() =>
      [...document.querySelectorAll(".scroller")].every(
        (box) => !box.checkVisibility() || box.scrollWidth <= box.clientWidth,
      ),
    );
    await inspect(page, `phone-${title.toLowerCase()}`);
  }
  await page.setViewportSize(DESKTOP);
}

async function aStatsAccountOnlyReads() {
  await press(page, "Log out");
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  await logIn("stats");
  for (const title of ["Servers", "Sessions", "Rules", "Configuration", "Failover"]) {
    await open(title);
    assert.equal(await page.locator("td button, textarea").count(), 0, title);
  }
}

async function saysThatThereIsNoQuorum() {
  await press(page, "Log out");
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  await logIn("admin");
  await open("Overview");
  for (const node of [1, 2]) process.kill(pidOf(node), "SIGKILL");
  await sees("This node has no quorum");
  await row("Nodes", "no answer").waitFor();
  await row("Primaries", "MySQL hostgroup 10").waitFor();
  await inspect(page, "no-quorum");
  await open("Failover");
  await press(row("Domains", "MySQL hostgroup 10"), "Freeze");
  await sees(/This would be refused.*quorum/, dialog);
  assert(await dialog.getByRole("button", { name: "Freeze", exact: true }).isDisabled());
  await press(dialog, "Cancel");
}

/** A stopped process accepts connections and answers nothing, so no request fails. */
async function saysThatItsNodeHangs() {
  process.kill(pidOf(3), "SIGSTOP");
  try {
    await sees(/This node does not answer.*out of date/);
    await inspect(page, "stale");
  } finally {
    process.kill(pidOf(3), "SIGCONT");
  }
  await page.getByText("This node does not answer").waitFor({ state: "detached" });
}

await runSteps({ browser, page, problems }, [
  logsIn,
  prepare,
  watchesTraffic,
  drawsEachShapeOfReplication,
  findsTheStepsOfAPromotion,
  findsTheStepsOfACutover,
  findsFailoversAndTheirWaits,
  knowsWhatHarmsAllClients,
  testsARule,
  foldsALongStatement,
  namesNoServerForAnErrorOfItsOwn,
  seesUsersAndVariables,
  findsAndKillsASession,
  drainsAServerAndRollsItBack,
  asksAgainIfAReaderBecomesTheLast,
  followsAFailover,
  showsRefusedLogins,
  seesWorkloadAndAgents,
  worksOnAPhoneInTheDark,
  aStatsAccountOnlyReads,
  saysThatThereIsNoQuorum,
  saysThatItsNodeHangs,
]);
