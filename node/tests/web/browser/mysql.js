// The console after a failover of MySQL, while a client waits for a row on the new primary:
// node mysql.js NET

import { inspect, openConsole, PHONE, runSteps } from "./lab.js";

const { browser, page, problems } = await openConsole(1);
const sees = (text, place = page) => place.getByText(text).first().waitFor();

async function readsOfTheFailover() {
  await page.goto("/");
  await page.getByLabel("User").fill("admin");
  await page.getByLabel("Password").fill("admin");
  await page.keyboard.press("Enter");
  await sees(/^Failover of MySQL hostgroup 10 at .* from .* to .* Writes waited/);
  await sees(/waits? for a lock on MySQL server/, page.locator(".alerts"));
  await inspect(page, "mysql-failover");
}

/** The server runs without performance_schema. */
async function findsAGuessAtTheBlocker() {
  await page.getByRole("navigation").getByRole("link", { name: "Sessions" }).click();
  const rows = page.getByRole("group", { name: "Sessions", exact: true }).locator("tbody tr");
  await sees("suspected", rows.first());
  await sees(/perhaps behind session \d+/, rows.nth(1));
  await sees("Start the server with performance_schema = ON");
  await page.setViewportSize(PHONE);
  await inspect(page, "mysql-guess");
}

await runSteps({ browser, page, problems }, [readsOfTheFailover, findsAGuessAtTheBlocker]);
