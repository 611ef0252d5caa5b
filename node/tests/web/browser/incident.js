// The console of one node, while 110 clients of each protocol wait behind a lock:
// node incident.js NET DIRECTORY

import assert from "node:assert/strict";
import { admin, DESKTOP, inspect, openConsole, PHONE, pidOf, runSteps } from "./lab.js";

const { browser, page, problems } = await openConsole(1);
const dialog = page.getByRole("dialog");
const rows = (title) => page.getByRole("group", { name: title, exact: true }).locator("tbody tr");
const sessions = rows("Sessions");
const filter = page.getByLabel("Filter Sessions");
const button = (place, name) => place.getByRole("button", { name, exact: true });
const sees = (text, place = page) => place.getByText(text).first().waitFor();
const open = (name) => page.getByRole("navigation").getByRole("link", { name }).click();
const idOf = (row) => row.locator(".branch > div").first().innerText();
const sql = (statements) => admin(statements, 1);

async function logIn() {
  await page.getByLabel("User").fill("admin");
  await page.getByLabel("Password").fill("admin");
  await page.keyboard.press("Enter");
  await page.getByRole("navigation").waitFor();
}

async function findsTheBlockers() {
  await page.goto("/#/sessions");
  await logIn();
  for (const protocol of ["MySQL", "PostgreSQL"]) {
    const own = sessions.filter({ hasText: `${protocol} · node1` });
    await sees(/:\d+ · nightly-job/, own.first());
    await sees(/last statement: LOCK TABLES? orders/, own.first());
    await sees("blocks 3", own.first());
    await sees(`behind session ${await idOf(own.first())}`, own.nth(1));
    await sees("waiting for a lock", own.nth(1));
    await sees("waits for a connection", own.last());
  }
  if (process.env.QUORUMSQL_SCREENSHOTS) await inspect(page, "incident-tree");
  for (const text of ["nightly-job", "lock table"]) {
    await filter.fill(text);
    assert.equal(await sessions.count(), 2, text);
  }
}

async function noActionHidesItsRow() {
  const tables = { Sessions: "Kill", Servers: "Drain", Configuration: "Roll back to" };
  for (const size of [PHONE, DESKTOP]) {
    await page.setViewportSize(size);
    for (const [title, verb] of Object.entries(tables)) {
      await open(title);
      await page.getByRole("heading", { level: 1, name: title }).waitFor();
      const row = page.locator("tbody tr", { has: button(page, verb) }).first();
      await button(row, verb).scrollIntoViewIfNeeded();
      // Every cell is within the window's width, and under no other cell.
      await page.waitForFunction(
        (row) => {
          const boxes = [...row.cells].map((cell) => cell.getBoundingClientRect());
          const { left, right, top, bottom } = boxes.pop();
          const isCovered = (box) =>
            box.left < right - 1 && box.right > left + 1 && box.top < bottom && box.bottom > top;
          const isInside = (box) => box.left >= 0 && box.right <= innerWidth;
          return (
            isInside({ left, right }) && boxes.every((box) => isInside(box) && !isCovered(box))
          );
        },
        await row.elementHandle(),
      );
      // The check of 200 sessions would take long.
      if (title !== "Sessions") await inspect(page, `incident-${title}-${size.width}`);
      const name = await row.locator("td").first().textContent();
      await button(row, verb).click();
      assert.equal(await dialog.locator(".row dd").first().textContent(), name);
      await button(dialog, "Cancel").click();
    }
  }
}

async function aCancelIsNoDisconnect() {
  await open("Sessions");
  await filter.fill("orders");
  const row = sessions
    .filter({ hasText: "PostgreSQL" })
    .filter({ hasText: "waiting for a lock" })
    .first();
  const id = await idOf(row);
  await button(row, "Kill").click();
  await sees("Disconnects one client", dialog);
  await dialog.getByLabel("Cancel only the running statement").check();
  await sees("stays connected", dialog);
  assert.doesNotMatch(await dialog.innerText(), /Disconnects|is lost|Kill session/);
  await inspect(page, "incident-cancel");
  await button(dialog, "Kill query").click();
  await sees(`Cancel the statement of session ${id}: done`);
}

/** Ends `row` and the running session above it, so that every place in the list would change. */
async function staysAfterItsSessionEnds(row, hold) {
  await hold(button(row, "Kill"));
  const id = await idOf(row);
  const held = sessions.filter({ hasText: id });
  const above = await idOf(held.locator("xpath=preceding-sibling::tr[1]"));
  const before = await button(held, "Kill").boundingBox();
  await sql(`KILL CONNECTION ${above}; KILL CONNECTION ${id}`);
  await held.and(page.locator(".gone")).waitFor();
  await sees("The rows keep their order");
  // A notice above the list must not move the row either.
  await page.evaluate(() => document.querySelector("main").prepend("a new notice"));
  const after = await button(held, "Kill").boundingBox();
  assert(Math.abs(after.y - before.y) < 2, `${before.y} has become ${after.y}`);
  assert(await button(held, "Kill").isDisabled());
  return held;
}

async function rowsKeepTheirPlace() {
  const running = sessions.filter({ hasText: "MySQL" }).filter({ hasText: "waiting for a lock" });
  const pointed = await staysAfterItsSessionEnds(running.nth(1), (kill) => kill.hover());
  await page.mouse.move(0, 0);
  await pointed.waitFor({ state: "detached" });

  const focused = await staysAfterItsSessionEnds(running.nth(1), async (kill) => {
    await filter.press("Tab");
    await kill.focus();
  });
  assert.equal(await focused.locator(":focus").count(), 1);
  await filter.focus();
  await focused.waitFor({ state: "detached" });
}

async function aRollbackWarnsBeforeItDiscards() {
  const staged = () => sql("SELECT count(*) FROM pgsql_query_rules WHERE rule_id = 8");
  await sql("DELETE FROM pgsql_query_rules; LOAD PGSQL QUERY RULES TO RUNTIME FORCE");
  await sql(
    "INSERT INTO pgsql_query_rules (rule_id) VALUES (7); LOAD PGSQL QUERY RULES TO RUNTIME",
  );
  const newest = (await sql("SHOW CONFIG HISTORY LIMIT 1")).split("\t")[0];
  await open("Configuration");
  await sees(`${newest} · in force`);
  await button(rows("History").nth(1), "Roll back to").click();

  // That revision has no rules, and a table becomes empty only by force.
  const send = button(dialog, "Roll back");
  await sees("This would be refused", dialog);
  assert(await send.isDisabled());
  assert.match(problems.pop(), /status of 400.*rollback$/);
  await dialog.getByLabel("Allow a table to become empty").check();
  await sees("Changes pgsql_query_rules", dialog);

  await sql("INSERT INTO pgsql_query_rules (rule_id) VALUES (8)");
  await send.click();
  await sees("Nothing was done", dialog);
  await sees("The rollback discards staged rows of pgsql_query_rules", dialog);
  assert(await send.isDisabled());
  assert.equal(await staged(), "1");
  await inspect(page, "incident-rollback");
  await dialog.getByLabel("To confirm, type").fill(`revision ${newest - 1}`);
  await send.click();
  await dialog.waitFor({ state: "detached" });
  assert.equal(await staged(), "0");
}

async function readsTheLastDay() {
  await open("Overview");
  await page.getByLabel("Time range").selectOption("Last 24 hours");
  const waiting = page.locator(".chart", { hasText: "Waiting for a connection, peak" });
  for (const protocol of ["mysql", "pgsql"]) {
    await sees(/^1\d\d$/, waiting.locator(`.key.${protocol}`));
    assert.match(await waiting.locator(`.line.${protocol}`).getAttribute("d"), /^M\d/);
    await rows("Top statements of the last 24 hours")
      .filter({ hasText: "LOCK TABLE", has: page.locator(`.hours.${protocol} rect`) })
      .waitFor();
  }
  await sees(/^[A-Z][a-z]{2} \d+ \d\d:\d\d$/, waiting.locator(".times"));
  await waiting.scrollIntoViewIfNeeded();
  await inspect(page, "incident-day");
}

/** Both protocols save their digests every second, which empties them in memory. */
async function totalsNameTheirPeriod() {
  await open("Statements");
  await sees(/Total time and calls count from [\d-]+ [\d:]+ UTC, for both protocols/);
  await rows("Top statements").filter({ hasText: "CREATE TABLE orders" }).nth(1).waitFor();
}

/** No decision tells of these stops, because each primary keeps its role. */
async function endsTheIncidentAndFindsItsStops() {
  await open("Sessions");
  await filter.fill("nightly-job");
  for (const protocol of ["MySQL", "PostgreSQL"]) {
    await button(sessions.filter({ hasText: protocol }), "Kill").click();
    await button(dialog, "Kill").click();
    await dialog.waitFor({ state: "detached" });
  }
  await open("Overview");
  for (const protocol of ["MySQL", "PostgreSQL"]) {
    const hasText = new RegExp(`^Stop of writes to ${protocol} hostgroup 10 at .*waited about \\d`);
    await page.locator(".notice", { hasText }).first().waitFor({ state: "attached" });
  }
  await inspect(page, "incident-stops");
}

/** A stopped process accepts connections and answers nothing. */
async function logsOutWhileTheNodeHangs() {
  const pid = pidOf(1);
  process.kill(pid, "SIGSTOP");
  try {
    await sees("This node does not answer");
    await button(page, "Log out").click();
    await page.getByRole("heading", { name: "Log in" }).waitFor();
    assert.equal(await page.evaluate("localStorage.length"), 0);
  } finally {
    process.kill(pid, "SIGCONT");
  }
  await logIn();
  await sees("Quorum 1 of 1");
}

await runSteps({ browser, page, problems }, [
  findsTheBlockers,
  noActionHidesItsRow,
  aCancelIsNoDisconnect,
  rowsKeepTheirPlace,
  aRollbackWarnsBeforeItDiscards,
  readsTheLastDay,
  totalsNameTheirPeriod,
  endsTheIncidentAndFindsItsStops,
  logsOutWhileTheNodeHangs,
]);
