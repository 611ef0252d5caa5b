// Switchovers and failovers of `demo --managed` with one node: node promotion.js NET DIRECTORY
// The directory is that of the demo's servers.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { admin, directory, inspect, net, openConsole, run, runSteps } from "./lab.js";

const [FIRST, SECOND, THIRD] = [6141, 6142, 6143];
const address = (port) => `${net}.1:${port}`;

const { browser, page, problems } = await openConsole(1);
const dialog = page.getByRole("dialog");
const promotion = page.getByRole("group", { name: "Promotion in PostgreSQL hostgroup 10" });
const domain = page.locator("tbody tr", { hasText: "PostgreSQL hostgroup 10" }).first();
const press = (place, name) => place.getByRole("button", { name, exact: true }).click();
const sees = (text, place = page) => place.getByText(text).first().waitFor();
const open = (name) => page.getByRole("navigation").getByRole("link", { name }).click();

function kill(port) {
  const pid = readFileSync(`${directory}/data/${port}/postmaster.pid`, "utf8").split("\n")[0];
  process.kill(Number(pid), "SIGKILL");
}

/** Keeps a switchover in step drain, until the returned function commits. */
async function openTransaction() {
  const psql = spawn("psql", ["-qAt", `postgresql://demo:demo@${net}.1:6133/demo`]);
  psql.stdin.write("BEGIN; INSERT INTO ledger VALUES (1) RETURNING n;\n");
  await new Promise((resolve) => psql.stdout.once("data", resolve));
  return () => psql.stdin.end("COMMIT;\n");
}

async function beginSwitchover() {
  await press(promotion.locator("li", { hasText: address(SECOND) }), "Switchover");
  await press(dialog, "Switchover");
  await dialog.waitFor({ state: "detached" });
  await sees("not finished yet");
  await sees("drain running", promotion.locator("[aria-current=step]"));
}

async function logsIn() {
  await admin(
    `SET failover-executor_timeout_ms = 30000; LOAD FAILOVER VARIABLES TO RUNTIME;
    UPDATE failover_domains SET drain_ms = 300000; LOAD FAILOVER TO RUNTIME`,
    1,
  );
  await page.goto("/#/failover");
  await page.getByLabel("User").fill("admin");
  await page.getByLabel("Password").fill("admin");
  await page.keyboard.press("Enter");
  await page.getByRole("navigation").waitFor();
}

async function cannotSendARefusedSwitchover() {
  const psql = (sql) => run("psql", `postgresql://demo:demo@${net}.1:6133/demo`, "-c", sql);
  await psql("CREATE UNLOGGED TABLE scratch AS SELECT 1");
  await press(promotion.locator("li", { hasText: address(SECOND) }), "Switchover");
  const send = dialog.getByRole("button", { name: "Switchover", exact: true });
  await sees(/This would be refused.*unlogged/, dialog);
  assert(await send.isDisabled());
  assert.match(problems.pop(), /status of 400.*\/sql$/);
  await dialog.getByLabel("Accept that unlogged").check();
  await sees("wait for a moment", dialog);
  assert(await send.isEnabled());
  await press(dialog, "Cancel");
  await psql("DROP TABLE scratch");
}

/** With `min_copies = 2`, a failover needs both replicas. */
async function namesTheLossOfFailoversFirst() {
  const first = dialog.locator(".notice").first();
  await press(promotion.locator("li", { hasText: address(SECOND) }), "Switchover");
  await sees(`no failover is possible until ${address(FIRST)} has rejoined`, first);
  await press(dialog, "Cancel");
  const verdicts = page.getByRole("group", { name: "What the nodes see" });
  await press(verdicts.locator("tr", { hasText: address(SECOND) }), "Quarantine");
  await sees(`without ${address(SECOND)}, no failover is possible`, first);
  await inspect(page, "quarantine");
  await press(dialog, "Cancel");
}

async function abortsASwitchoverAndRepeatsIt() {
  const commit = await openTransaction();
  await beginSwitchover();
  await sees("promoting", domain);
  await inspect(page, "switchover");
  await press(promotion, "Abort");
  // The browser logs the error with which the switchover's statement ends.
  await Promise.all([page.waitForEvent("console"), press(dialog, "Abort")]);
  assert.match(problems.pop(), /status of 4\d\d.*\/sql$/);
  await page.getByText("not finished yet").waitFor({ state: "detached" });
  await sees("going back", promotion);
  await sees("Last promotion", promotion);
  await inspect(page, "aborted");

  await beginSwitchover();
  commit();
  await sees(`to ${address(SECOND)}: done`);
  await run(`${directory}/postgres.sh`, "rejoin", String(FIRST));
  await sees(address(FIRST), promotion.locator(".ackers"));
  await sees("readiness: ready", domain);
}

async function seesARefusedPromotion() {
  // The stopped standby might have the only copy of a commit.
  kill(THIRD);
  kill(SECOND);
  await sees("promotion refused", domain);
  assert.doesNotMatch(await page.locator(".page").innerText(), /promoting|under way|running/);
  await inspect(page, "refused");
}

async function readsTheStoryOnTheOverview() {
  await admin(
    `UPDATE failover_domains SET min_copies = 1; LOAD FAILOVER TO RUNTIME;
    FAILOVER PROMOTE '${address(FIRST)}' IN PGSQL HOSTGROUP 10 FORCE`,
    1,
  );
  await open("Overview");
  const stories = page.locator(".notice", { hasText: "Writes waited" });
  const story = (kind, from, to) =>
    new RegExp(
      `^${kind} of PostgreSQL hostgroup 10 at .* UTC.*from ${address(from)} to ${address(to)}\\.`,
    );
  const aborted = `The reason was “switchover”. The primary is still ${address(FIRST)}.`;
  for (const hasText of [
    story("Failover", SECOND, FIRST),
    story("Switchover", FIRST, SECOND),
    aborted,
  ])
    await stories.filter({ hasText }).waitFor({ state: "attached" });
  for (const chart of await page.locator(".chart").all()) await sees("Failover", chart);
  await sees(/unverified: \d, see Failover/, domain);
  await inspect(page, "story");
  await domain.getByRole("link", { name: "Failover" }).click();
  await sees("Unverified: ", promotion);
}

await runSteps({ browser, page, problems }, [
  logsIn,
  cannotSendARefusedSwitchover,
  namesTheLossOfFailoversFirst,
  abortsASwitchoverAndRepeatsIt,
  seesARefusedPromotion,
  readsTheStoryOnTheOverview,
]);
