// Chromium in front of a running demo, and the demo's other ports.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { promisify } from "node:util";

// Unlike `import`, `require` looks in NODE_PATH.
const require = createRequire(import.meta.url);
const { chromium } = require("playwright-core");
const axe = require("axe-core");

const PATIENCE_MS = 90_000;
export const DESKTOP = { width: 1280, height: 860 };
export const PHONE = { width: 390, height: 844 };
export const [net, directory] = process.argv.slice(2);

export async function run(program, ...options) {
  return (await promisify(execFile)(program, options)).stdout.trim();
}

function login(node, port, user) {
  return ["-h", `${net}.${node}`, `-P${port}`, `-u${user}`, `-p${user}`, "-Nr"];
}

export const admin = (sql, node = 3) => run("mariadb", ...login(node, 6032, "admin"), "-e", sql);
export const client = (sql) => run("mariadb", ...login(3, 6033, "demo"), "-e", sql);
export const stranger = () => run("mariadb", ...login(1, 6033, "nobody"), "-e", "SELECT 1");

/** A MySQL client that stays connected. It ends with this process, which holds its input. */
export function openSession(node) {
  const options = [...login(node, 6033, "demo"), "--force", "--unbuffered"];
  const child = spawn("mariadb", options, { stdio: ["pipe", "ignore", "ignore"] });
  child.stdin.on("error", () => {});
  return (sql) => child.stdin.write(`${sql};\n`);
}

export function pidOf(node) {
  return Number(readFileSync(`${directory}/node${node}/quorumsql.pid`, "utf8"));
}

/** The console of a node. `problems` collects errors, and requests that leave the node. */
export async function openConsole(node = 3) {
  const origin = `http://${net}.${node}:6080`;
  const browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    args: ["--disable-gpu"],
  });
  const page = await browser.newPage({ viewport: DESKTOP, baseURL: origin });
  page.setDefaultTimeout(PATIENCE_MS);
  const problems = [];
  page.on("console", (message) => {
    const text = `${message.text()} ${message.location().url}`;
    // A leader that is late has no verdicts, and the console expects that.
    const isExpected = /status of 50[34].*failover\/verdicts$/.test(text);
    if (["error", "warning"].includes(message.type()) && !isExpected) problems.push(text);
  });
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("request", (request) => {
    if (!request.url().startsWith(origin)) problems.push(`fetched ${request.url()}`);
  });
  const assets = process.env.QUORUMSQL_ASSETS;
  if (assets) {
    await page.route(/\.(js|css)$/, (route) =>
      route.fulfill({ path: assets + new URL(route.request().url()).pathname }),
    );
  }
  return { browser, page, problems };
}

/** Fails on serious findings of axe, and on a page that is wider than its window. */
export async function inspect(page, name) {
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  // `preload` would fetch the style sheets again.
  const { violations } = await page.evaluate(
    "axe.run({ resultTypes: ['violations'], preload: false })",
  );
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const findings = serious.map(
    ({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`,
  );
  const pictures = process.env.QUORUMSQL_SCREENSHOTS;
  if (pictures) await page.screenshot({ path: `${pictures}/${name}.png` });
  assert.deepEqual(findings, [], name);
  assert(
    await page.evaluate("document.documentElement.scrollWidth <= innerWidth"),
    `${name} is too wide`,
  );
}

/** Runs the steps in their order, and ends the process with the result. */
export async function runSteps({ browser, page, problems }, steps) {
  let status = 1;
  try {
    for (const step of steps) {
      console.log(`${Math.round(performance.now() / 1000)} s: ${step.name}`);
      await step(page);
      assert.deepEqual(problems, []);
      const images = await page.locator("main img").count();
      assert.equal(images, 0, "a user's text has become an element");
    }
    status = 0;
  } catch (error) {
    console.error(error, problems, await page.locator("body").innerText());
  } finally {
    await browser.close();
    process.exit(status);
  }
}
