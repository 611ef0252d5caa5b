// The frame around the pages: navigation, the state of the cluster, problems, and the refresh.

/** @import { Account, Action, Cluster, Content, Context, Overview, Page } from "./types.d.ts" */
import { propose } from "./action.js";
import * as api from "./api.js";
import { badge, button, element, fill, nodes, notice, quiet } from "./dom.js";
import { clock, duration, sentence } from "./format.js";
import { agentsPage } from "./pages/agents.js";
import { configPage } from "./pages/config.js";
import { failoverPage } from "./pages/failover.js";
import { nodesPage } from "./pages/nodes.js";
import { overviewPage } from "./pages/overview.js";
import { rulesPage } from "./pages/rules.js";
import { serversPage } from "./pages/servers.js";
import { sessionsPage } from "./pages/sessions.js";
import { settingsPage } from "./pages/settings.js";
import { statementsPage } from "./pages/statements.js";
import { workloadPage } from "./pages/workload.js";
import { Poller } from "./poller.js";
import { concerns, conditions, ProblemList, severityBadges, worstTone } from "./problems.js";

const REFRESH_MS = 2000;
/** A reading that has taken this long counts as unanswered, although the console waits on. */
const SILENT_MS = 4000;
/** Data of this age is marked, whatever the cause. */
const STALE_MS = 8000;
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
  { path: "settings", title: "Users and variables", make: settingsPage },
  { path: "config", title: "Configuration", make: configPage },
  { path: "failover", title: "Failover", make: failoverPage },
  { path: "workload", title: "Workload", make: workloadPage },
  { path: "agents", title: "MCP and retrieval", make: agentsPage },
];

export function brand() {
  const icon = element("img", { src: "icon.svg", alt: "" });
  return element("div", { class: "brand" }, icon, "quorumsql");
}

export function restoreTheme() {
  const theme = localStorage.getItem(THEME);
  if (theme) document.documentElement.dataset.theme = theme;
}

function switchTheme() {
  const root = document.documentElement;
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme ?? preferred) === "dark" ? "light" : "dark";
  localStorage.setItem(THEME, root.dataset.theme);
}

/** @param {Cluster} cluster */
function hasQuorum({ leader_id, quorum }) {
  return leader_id !== 0 && quorum.reachable >= quorum.needed;
}

/**
 * An election leaves the cluster without a leader for a moment, which is no problem.
 * @param {Overview} overview
 */
function hasLostQuorum({ cluster, problems }) {
  const kinds = conditions(problems.problems).map(({ kind }) => kind);
  return !hasQuorum(cluster) && kinds.includes("no_quorum");
}

/** @param {Overview} overview */
function clusterNotice(overview) {
  const { cluster } = overview;
  if (!hasLostQuorum(overview)) {
    const reason = cluster.read_only_reason;
    return reason !== "" && notice("warn", sentence(`the ${reason}`));
  }
  return notice(
    "bad",
    element("b", {}, "This node has no quorum. "),
    "It shows what it knows, which may be out of date, and refuses changes.",
  );
}

/** @param {Overview} overview */
function clusterFacts(overview) {
  const { cluster, problems } = overview;
  const { reachable, voters } = cluster.quorum;
  const leader = cluster.members.find((member) => member.node_id === cluster.leader_id);
  const fact = (/** @type {string} */ name, /** @type {string | number} */ value) =>
    element("span", {}, quiet(`${name} `), value);
  const leaderless = hasLostQuorum(overview)
    ? badge("bad", "No quorum")
    : badge("warn", "No leader");
  const quorum = hasQuorum(cluster)
    ? badge(reachable < voters ? "warn" : "good", `Quorum ${reachable} of ${voters}`)
    : leaderless;
  return [
    element("span", {}, severityBadges(problems.problems), quorum),
    fact("Node", cluster.name),
    fact("Leader", leader?.name ?? "none"),
    fact("Revision", cluster.revision),
  ];
}

/**
 * Why a reading is missing, if it is.
 * @param {Poller} poller
 */
function failureOf({ error, waitMs }) {
  if (error instanceof api.ApiError) return error.message;
  if (error) return `The console has failed: ${error}`;
  return waitMs > SILENT_MS && "This node does not answer.";
}

/** What is shown while an account is logged in. */
export class Shell {
  #account;
  #onEnd;
  #ended = new AbortController();
  /** @type {Overview | undefined} */
  #overview;
  #entry = OVERVIEW;
  /** @type {Page | undefined} */
  #page;
  #isPaused = false;
  /** Apart from the page's reading, so that a list that waits for a silent peer delays no alert. */
  #status = this.#poller(() => this.#readOverview());
  #lists = this.#poller(() => this.#readPage());
  /** Of the page's reading that is under way. @type {Set<string>} */
  #newWarnings = new Set();
  /** @type {string[]} */
  #warnings = [];
  #links = PAGES.map(({ path, title }) => element("a", { href: `#/${path}` }, title));
  #title = element("h1", { tabindex: "-1" });
  #facts = element("div", { class: "facts" });
  #updated = element("span", { class: "quiet" });
  #notices = element("div", { class: "notices", role: "status" });
  #outcome = element("div", { class: "notices", role: "status" });
  #problems = new ProblemList();
  #content = element("div", { class: "page" });
  #root = element("div", { class: "shell" });

  /**
   * @param {Account} account
   * @param {(why?: string) => void} onEnd
   */
  constructor(account, onEnd) {
    this.#account = account;
    this.#onEnd = onEnd;
  }

  start() {
    const pause = button("Pause", () => {
      this.#isPaused = !this.#isPaused;
      fill(pause, this.#isPaused ? "Resume" : "Pause");
      this.#tick();
    });
    const { user, role } = this.#account;
    const account = element(
      "div",
      { class: "account" },
      element("span", { class: "user" }, user, role === "stats" && quiet(" · read-only")),
      button("Theme", switchTheme),
      button("Log out", () => this.#logOut()),
    );
    const navigation = element("nav", { "aria-label": "Pages" }, this.#links);
    const live = element("div", { class: "live" }, this.#updated, pause);
    const top = element("div", { class: "top" }, this.#title, this.#facts, live);
    this.#root.append(
      element("header", {}, brand(), navigation, account),
      element("main", {}, top, this.#notices, this.#outcome, this.#problems.root, this.#content),
    );
    document.body.replaceChildren(this.#root);
    const { signal } = this.#ended;
    addEventListener("hashchange", () => this.#navigate(), { signal });
    document.addEventListener("visibilitychange", () => this.#tick(), { signal });
    const timers = [
      setInterval(() => this.#tick(), REFRESH_MS),
      setInterval(() => this.#draw(), 500),
    ];
    signal.addEventListener("abort", () => timers.forEach(clearInterval));
    this.#navigate();
  }

  /** @param {() => Promise<void>} read */
  #poller(read) {
    const readWhileLoggedIn = async () => {
      if (this.#ended.signal.aborted) return;
      await read().catch((error) => {
        if (!(error instanceof api.ApiError)) reportError(error);
        else if (error.status === 401 && !this.#ended.signal.aborted) {
          api.forget();
          this.#ended.abort();
          this.#onEnd("The session has ended.");
        }
        throw error;
      });
    };
    return new Poller(readWhileLoggedIn, () => this.#draw());
  }

  #logOut() {
    this.#ended.abort();
    api.logOut();
    this.#onEnd();
  }

  /** A tab that nobody sees costs the node nothing. */
  #tick() {
    if (!(this.#isPaused || document.hidden)) this.#status.poll();
    this.#draw();
  }

  #navigate() {
    const [path, query] = location.hash.slice(2).split("?");
    const entry = PAGES.find((page) => page.path === path) ?? OVERVIEW;
    this.#links.forEach((link, at) => {
      link.ariaCurrent = PAGES[at] === entry ? "page" : null;
      if (link.ariaCurrent) link.scrollIntoView({ block: "nearest", inline: "center" });
    });
    document.title = `${entry.title} · quorumsql`;
    fill(this.#title, entry.title);
    fill(this.#outcome);
    this.#entry = entry;
    this.#page = entry.make(this.#context(new URLSearchParams(query)));
    this.#content.replaceChildren(...nodes(this.#page.content));
    this.#title.focus();
    if (this.#overview) this.#page.draw?.();
    this.#status.refresh();
    this.#draw();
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
        for (const warning of view.warnings) this.#newWarnings.add(warning);
        return view;
      },
      refresh: () => this.#lists.refresh(),
      propose: (action, row) =>
        propose(
          this.#refusedWithoutQuorum(action),
          row,
          (progress) => this.#report(progress),
          (outcome) => {
            this.#report(outcome);
            this.#title.focus();
          },
        ),
    };
  }

  /**
   * Most consequences are read without the leader, and so would not meet the node's refusal.
   * @param {Action} action
   * @returns {Action}
   */
  #refusedWithoutQuorum(action) {
    if (action.worksWithoutQuorum) return action;
    return {
      ...action,
      consequences: async (choice) => {
        const overview = this.#overview;
        const lost = overview && hasLostQuorum(overview) && "this node has no quorum";
        const reason = overview?.cluster.read_only_reason || lost;
        if (reason) throw new api.ApiError(409, reason);
        return action.consequences(choice);
      },
    };
  }

  /**
   * Shows how far an action has come, and reads its effects.
   * @param {Content} outcome
   */
  #report(outcome) {
    fill(this.#outcome, outcome);
    this.#status.refresh();
  }

  async #readOverview() {
    const known = this.#overview?.traffic.points ?? [];
    const overview = await api.get("overview", { after_ms: known.at(-1)?.time_ms ?? 0 });
    const { traffic } = overview;
    const isRecent = (/** @type {number} */ time) =>
      time > traffic.time_ms - KEPT_MS && time <= traffic.time_ms;
    traffic.points = [...known, ...traffic.points].filter((point) => isRecent(point.time_ms));
    this.#overview = overview;
    this.#page?.draw?.();
    this.#lists.refresh();
  }

  async #readPage() {
    this.#newWarnings.clear();
    await this.#page?.refresh?.();
    this.#warnings = [...this.#newWarnings];
  }

  /** Runs on a timer too: a node that hangs causes no event. */
  #draw() {
    const overview = this.#overview;
    const failure = failureOf(this.#status);
    const lateMs = overview ? overview.traffic.time_ms - overview.problems.time_ms : 0;
    const ageMs = this.#status.ageMs + Math.max(0, lateMs);
    const isStale = failure !== false || ageMs > STALE_MS;
    const { error, waitMs } = this.#lists;
    const isPageStale = !isStale && (error !== null || waitMs > STALE_MS);
    const time = overview && `${clock(overview.traffic.time_ms)} UTC`;
    const outOfDate = time ? ` What is shown is out of date: it is from ${time}.` : "";
    const why = this.#isPaused ? "The page is paused." : "Waiting for the node.";
    fill(
      this.#notices,
      failure
        ? notice("bad", element("b", {}, failure), outOfDate, " Try the console of another node.")
        : isStale && notice("warn", element("b", {}, why), outOfDate),
      isPageStale && notice("warn", failureOf(this.#lists), " The lists below are out of date."),
      overview && clusterNotice(overview),
      this.#warnings.map((warning) => notice("warn", warning)),
    );
    fill(this.#facts, failure ? badge("bad", "No answer") : overview && clusterFacts(overview));
    fill(
      this.#updated,
      time,
      time && isStale && `, ${duration(Math.floor(ageMs / 1000) * 1000)} ago`,
    );
    const problems = overview?.problems.problems ?? [];
    this.#root.classList.toggle("outage", worstTone(problems) === "bad");
    this.#root.classList.toggle("stale", isStale);
    this.#content.classList.toggle("stale", isStale || isPageStale);
    this.#links.forEach((link, at) => {
      const own = problems.filter((problem) => concerns(problem, PAGES[at]?.path ?? ""));
      link.dataset.tone = worstTone(own) ?? "";
      link.title = own[0]?.summary ?? "";
    });
    if (overview) this.#problems.show(overview.problems, this.#entry.path, !isStale);
  }
}
