// The shell: login, navigation, the state of the cluster, and the refresh of the page that is shown.

/** @import { Account, Cluster, Context, Overview, Page } from "./types.d.ts" */
import { propose } from "./action.js";
import { hasQuorum } from "./alerts.js";
import * as api from "./api.js";
import { badge, button, element, field, fill, form, nodes, notice, quiet } from "./dom.js";
import { clock } from "./format.js";
import { agentsPage } from "./pages/agents.js";
import { configPage } from "./pages/config.js";
import { failoverPage } from "./pages/failover.js";
import { nodesPage } from "./pages/nodes.js";
import { overviewPage } from "./pages/overview.js";
import { rulesPage } from "./pages/rules.js";
import { serversPage } from "./pages/servers.js";
import { sessionsPage } from "./pages/sessions.js";
import { statementsPage } from "./pages/statements.js";
import { workloadPage } from "./pages/workload.js";

const REFRESH_MS = 2000;
const KEPT_MS = 15 * 60_000;
const THEME = "quorumsql-theme";

const OVERVIEW = { path: "overview", title: "Overview", make: overviewPage };
const PAGES = [
  OVERVIEW,
  { path: "nodes", title: "Nodes", make: nodesPage },
  { path: "servers", title: "Servers", make: serversPage },
  { path: "statements", title: "Statements", make: statementsPage },
  { path: "sessions", title: "Sessions", make: sessionsPage },
  { path: "rules", title: "Rules", make: rulesPage },
  { path: "config", title: "Configuration", make: configPage },
  { path: "failover", title: "Failover", make: failoverPage },
  { path: "workload", title: "Workload", make: workloadPage },
  { path: "agents", title: "MCP and retrieval", make: agentsPage },
];

function brand() {
  return element(
    "div",
    { class: "brand" },
    element("img", { src: "icon.svg", alt: "" }),
    "quorumsql",
  );
}

function switchTheme() {
  const root = document.documentElement;
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme ?? preferred) === "dark" ? "light" : "dark";
  localStorage.setItem(THEME, root.dataset.theme);
}

/** @param {string} [why] the last session has ended */
function showLogin(why) {
  const user = element("input", { autocomplete: "username", autocapitalize: "off", required: "" });
  const password = element("input", { type: "password", autocomplete: "current-password" });
  const output = element("div", {}, why && notice("warn", why));
  const login = form(
    [field("User", user), field("Password", password), output],
    "Log in",
    output,
    async () => {
      await new Shell(await api.logIn(user.value, password.value)).start();
      return null;
    },
  );
  const hint = element(
    "p",
    { class: "quiet" },
    "Use an admin or stats account of the admin ports.",
  );
  document.title = "Log in · quorumsql";
  document.body.replaceChildren(
    element("main", { class: "login" }, brand(), element("h1", {}, "Log in"), hint, login),
  );
  user.focus();
}

/** @param {Cluster} cluster */
function clusterNotice(cluster) {
  const { reachable, voters, needed } = cluster.quorum;
  if (hasQuorum(cluster)) {
    return (
      cluster.read_only_reason &&
      notice("warn", `The configuration is read-only: ${cluster.read_only_reason}`)
    );
  }
  return notice(
    "bad",
    element("b", {}, "This node has no quorum. "),
    `It reaches ${reachable} of ${voters} voters, and a leader needs ${needed}. `,
    "It shows what it knows, which may be out of date, and refuses changes.",
  );
}

/** @param {Cluster} cluster */
function clusterFacts(cluster) {
  const { reachable, voters } = cluster.quorum;
  const leader = cluster.members.find((member) => member.node_id === cluster.leader_id);
  const fact = (/** @type {string} */ name, /** @type {string | number} */ value) =>
    element("span", {}, quiet(`${name} `), value);
  return [
    hasQuorum(cluster)
      ? badge(reachable < voters ? "warn" : "good", `Quorum ${reachable} of ${voters}`)
      : badge("bad", "No quorum"),
    fact("Node", cluster.name),
    fact("Leader", leader?.name ?? "none"),
    fact("Revision", cluster.revision),
  ];
}

/** What is shown while an account is logged in. */
class Shell {
  #account;
  #ended = new AbortController();
  /** @type {Overview | undefined} */
  #overview;
  /** @type {Page | undefined} */
  #page;
  /** @type {Promise<HTMLElement | null> | undefined} */
  #reading;
  #isPaused = false;
  #isRefreshing = false;
  #isRefreshWanted = false;
  /** Of the refresh that is under way. @type {Set<string>} */
  #warnings = new Set();
  #links = PAGES.map(({ path, title }) => element("a", { href: `#/${path}` }, title));
  #title = element("h1", { tabindex: "-1" });
  #facts = element("div", { class: "facts" });
  #updated = element("span", { class: "quiet" });
  #notices = element("div", { class: "notices", role: "status" });
  #outcome = element("div", { class: "notices", role: "status" });
  #content = element("div", { class: "page" });

  /** @param {Account} account */
  constructor(account) {
    this.#account = account;
  }

  async start() {
    const pause = button("Pause", () => {
      this.#isPaused = !this.#isPaused;
      fill(pause, this.#isPaused ? "Resume" : "Pause");
      this.#tick();
    });
    const logOut = button("Log out", () => this.#logOut());
    const who = lineOf(this.#account);
    const account = element("div", { class: "account" }, who, button("Theme", switchTheme), logOut);
    const side = element(
      "header",
      {},
      brand(),
      element("nav", { "aria-label": "Pages" }, this.#links),
      account,
    );
    const live = element("div", { class: "live" }, this.#updated, pause);
    const top = element("div", { class: "top" }, this.#title, this.#facts, live);
    const main = element("main", {}, top, this.#notices, this.#outcome, this.#content);
    document.body.replaceChildren(element("div", { class: "shell" }, side, main));
    const { signal } = this.#ended;
    addEventListener("hashchange", () => this.#navigate(), { signal });
    document.addEventListener("visibilitychange", () => this.#tick(), { signal });
    const timer = setInterval(() => this.#tick(), REFRESH_MS);
    signal.addEventListener("abort", () => clearInterval(timer));
    await this.#navigate();
  }

  /** The refresh that is under way still needs the session. */
  async #logOut() {
    this.#ended.abort();
    await this.#reading;
    await api.logOut();
    this.#end();
  }

  /** @param {string} [why] */
  #end(why) {
    this.#ended.abort();
    showLogin(why);
  }

  /** A tab that nobody sees costs the node nothing. */
  #tick() {
    if (!(this.#isPaused || document.hidden || this.#isRefreshing)) void this.#refresh();
  }

  async #navigate() {
    const [path, query] = location.hash.slice(2).split("?");
    const entry = PAGES.find((page) => page.path === path) ?? OVERVIEW;
    this.#links.forEach((link, at) => {
      link.ariaCurrent = PAGES[at] === entry ? "page" : null;
      if (link.ariaCurrent) link.scrollIntoView({ block: "nearest", inline: "center" });
    });
    document.title = `${entry.title} · quorumsql`;
    fill(this.#title, entry.title);
    fill(this.#outcome);
    this.#page = entry.make(this.#context(new URLSearchParams(query)));
    this.#content.replaceChildren(...nodes(this.#page.content));
    this.#title.focus();
    await this.#refresh();
  }

  /**
   * @param {URLSearchParams} query
   * @returns {Context}
   */
  #context(query) {
    return {
      isAdmin: this.#account.role === "admin",
      query,
      overview: () => {
        if (!this.#overview) throw new Error("The node has not answered yet.");
        return this.#overview;
      },
      view: async (name) => {
        const view = await api.view(name);
        for (const warning of view.warnings) this.#warnings.add(warning);
        return view;
      },
      propose: (action) =>
        propose(action, (outcome) => {
          fill(this.#outcome, outcome);
          this.#title.focus();
          void this.#refresh();
        }),
    };
  }

  /** One runs at a time, so that a slow node is not asked more and more. */
  async #refresh() {
    this.#isRefreshWanted = true;
    if (this.#isRefreshing) return;
    this.#isRefreshing = true;
    while (this.#isRefreshWanted && !this.#ended.signal.aborted) {
      this.#isRefreshWanted = false;
      this.#warnings.clear();
      this.#reading = this.#read().catch((error) => this.#explain(error));
      const problem = await this.#reading;
      const warnings = [...this.#warnings].map((warning) => notice("warn", warning));
      fill(
        this.#notices,
        problem,
        this.#overview && clusterNotice(this.#overview.cluster),
        warnings,
      );
    }
    this.#isRefreshing = false;
  }

  async #read() {
    const known = this.#overview?.traffic.points ?? [];
    const overview = await api.get("overview", { after_ms: known.at(-1)?.time_ms ?? 0 });
    const { traffic, cluster } = overview;
    const isRecent = (/** @type {number} */ time) =>
      time > traffic.time_ms - KEPT_MS && time <= traffic.time_ms;
    traffic.points = [...known, ...traffic.points].filter((point) => isRecent(point.time_ms));
    this.#overview = overview;
    fill(this.#facts, clusterFacts(cluster));
    fill(this.#updated, `${clock(traffic.time_ms)} UTC`);
    await this.#page?.refresh();
    return null;
  }

  /** @param {unknown} error */
  #explain(error) {
    if (!(error instanceof api.ApiError)) {
      reportError(error);
      return notice("bad", `The console has failed: ${error}`);
    }
    if (error.status === 401 && !this.#ended.signal.aborted) {
      api.forget();
      this.#end("The session has ended.");
    }
    if (error.status === 0) fill(this.#facts, badge("bad", "No answer"));
    return notice("bad", error.message, " What is shown may be out of date.");
  }
}

/** @param {Account} account */
function lineOf({ user, role }) {
  return element("span", { class: "user" }, user, role === "stats" && quiet(" · read-only"));
}

const theme = localStorage.getItem(THEME);
if (theme) document.documentElement.dataset.theme = theme;
const account = await api.resume();
if (account) await new Shell(account).start();
else showLogin();
