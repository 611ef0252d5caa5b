// The console's pure functions, on shapes of clusters that the demo does not have. They run in the
// browser, which loads the modules as they are served.

import assert from "node:assert/strict";

/** A row of `stats/servers` in the domain of hostgroup 10. */
function pool(hostname, role, more = {}) {
  return {
    node: "node1",
    protocol: "mysql",
    hostgroup: { writer: 10, backup: 11, reader: 20, offline: 30 }[role],
    hostname,
    port: 1,
    server: `${hostname}:1`,
    status: "ONLINE",
    answers: true,
    weight: 1,
    max_connections: 10,
    sources: [],
    domain: 10,
    hostgroup_role: role,
    role,
    ...more,
  };
}

const writer = pool("w", "writer");
const replica = (name, ...sources) =>
  pool(name, "reader", { sources: sources.map((source) => `${source}:1`) });

export async function drawsEachShapeOfReplication(page) {
  const drawn = (...pools) =>
    page.evaluate(async (pools) => {
      const { forest } = await import("/topology.js");
      const text = ({ server, replicas }) =>
        server.slice(0, -2) + (replicas.length > 0 ? `(${replicas.map(text).join(" ")})` : "");
      return forest(pools).map(text).join(" ");
    }, pools);
  assert.equal(await drawn(replica("a", "b"), replica("b", "w"), writer), "w(b(a))");
  assert.equal(await drawn(replica("a"), replica("b", "w"), writer), "w(b) a");
  assert.equal(await drawn(replica("a", "w"), { ...writer, sources: ["a:1"] }), "w(a)");
  assert.equal(await drawn(replica("a", "x"), replica("b", "x"), writer), "w x(a b)");
  assert.equal(await drawn(replica("a", "x", "w"), writer), "w(a)");
  assert.equal(await drawn(replica("a", "a"), writer), "w a");
  const remembered = { ...replica("a", "x"), node: "node2", answers: false };
  assert.equal(await drawn(remembered, replica("a", "w"), writer), "w(a)");
}

/** `history` has the oldest action first. Steps that are not done get their state. */
function steps(page, kind, history, step = "", role_version = 99) {
  return page.evaluate(
    async ([kind, actions, state]) => {
      const { stages } = await import(`/pages/${kind}.js`);
      const id = { protocol: "pgsql", writer_hostgroup: 10 };
      const decisions = actions.map((action, at) => ({
        ...id,
        action,
        reason: kind,
        result: "committed",
        role_version_after: at + 1,
      }));
      return stages({ ...id, ...state }, decisions.reverse())
        .map(({ step, state }) => (state === "done" ? step : `${step}:${state}`))
        .join(" ");
    },
    [
      kind,
      history.split(" "),
      { step, role_version, alerts: [], in_cutover: kind === "cutover" && !!step },
    ],
  );
}

export async function findsTheStepsOfACutover(page) {
  const shown = (...input) => steps(page, "cutover", ...input);
  const begun = "drain fence catch_up turn";
  const whole = `${begun} move admit tidy`;
  assert.equal(await shown(`drain undo admit attach ${whole}`), `attach ${begun} move admit`);
  assert.equal(await shown(`${whole} drain undo end_hold admit`), "drain undo admit");
  assert.equal(await shown(`${whole} drain undo`, "undo"), "drain undo:running admit:pending");
  // The history is behind the status, and then ahead of it.
  assert.equal(await shown(whole, "turn"), "turn:running move:pending admit:pending");
  assert.equal(await shown(whole, "turn", 5), `${begun} move:running admit:pending`);
}

export async function findsTheStepsOfAPromotion(page) {
  const shown = (...input) => steps(page, "promotion", ...input);
  const failover = "open add_acker protect revoke promote remove_acker open";
  assert.equal(await shown("open protect close open"), "");
  assert.equal(await shown(`${failover} add_acker close open`), "revoke promote open");
  assert.equal(await shown(`${failover} drain promote open`), "drain promote open");
  const waiting = "revoke:running promote:pending open:pending";
  assert.equal(await shown(`${failover} drain revoke`, "revoke"), `drain ${waiting}`);
  // The history is behind the status, and then ahead of it.
  assert.equal(await shown(failover, "revoke"), waiting);
  assert.equal(await shown(failover, "revoke", 4), waiting);
}

export async function findsFailoversAndTheirWaits(page) {
  /** Each entry is `SECOND ACTION BEFORE>AFTER`, and `first` adds to the first. `?` marks an unsure start. */
  const found = (history, first = {}, alerts = []) =>
    page.evaluate(
      async ([entries, first, alerts]) => {
        const { writeStops } = await import("/writers.js");
        const decisions = entries.map((entry, at) => {
          const [second, action, before, after] = entry.split(/[ >]/);
          return {
            protocol: "pgsql",
            writer_hostgroup: 10,
            proposed_at_unix_ms: second * 1000,
            action,
            writers_before: [...before],
            writers_after: [...after],
            result: "committed",
            reason: "writer_down",
            actor: "auto:node1",
            detect_ms: 1000,
            evidence: "{}",
            ...(at === 0 && first),
          };
        });
        const text = ({ kind, former, writers, stoppedMs, resumedMs, mayBeLonger }) =>
          `${kind} ${former}>${writers} ${stoppedMs / 1000}${mayBeLonger ? "?" : ""}-${resumedMs / 1000}`;
        const ended = alerts.map(([from, to]) => ({
          protocol: "pgsql",
          hostgroup: 10,
          stopped_ms: from * 1000,
          resumed_ms: to * 1000,
        }));
        return writeStops(decisions.reverse(), ended).map(text).join(", ");
      },
      [history.split(", "), first, alerts],
    );
  const planned = (reason) => ({ reason, actor: "operator:admin" });
  const observers = [
    { facts: {}, age_ms: 70_000 },
    { facts: {}, age_ms: 60_000 },
    { facts: null, age_ms: 0 },
  ];
  const silent = {
    evidence: JSON.stringify({ servers: [{ server: "a", verdict: "down", observers }] }),
  };
  const cutover = "10 drain a>a, 11 place a>a, 12 move a>b";
  for (const [expected, ...input] of [
    ["", "1 open >a, 2 place a>a, 3 open a>ab"],
    ["", "10 revoke a>, 11 promote >"],
    ["Stop >a 9?-11", "10 close a>, 11 open >a"],
    ["Stop >a 10-11", "10 drain a>, 11 open >a", planned("switchover")],
    // Three nodes report the failover, and two report a later stall.
    [
      "Stop > 50-61, Failover a>b 9?-10",
      "10 move a>b",
      {},
      [
        [8, 11],
        [9, 11],
        [9, 12],
        [51, 61],
        [50, 60],
      ],
    ],
    ["", "10 move a>b", { result: "fenced" }],
    ["Failover a>b 9?-12", "10 revoke a>, 11 promote >, 12 open >b, 13 place b>b"],
    ["Failover b>a 19?-20, Failover a>b 9?-10", "10 move a>b, 20 move b>a"],
    // An operator has promoted a replica a minute after the writer's death.
    ["Failover a>b 40-100", "100 move a>b", silent],
    ["Switchover a>b 10-12", "10 drain a>, 12 open >b", planned("switchover")],
    ["", cutover, planned("cutover")],
    ["Cutover a>b 10-13", `${cutover}, 13 admit b>b`, planned("cutover")],
  ]) {
    assert.equal(await found(...input), expected, input[0]);
  }
}

export async function knowsWhatHarmsAllClients(page) {
  /** The consequences of changed rows, each with `!` if it harms all clients. */
  const judge = (changes, pools, domain = {}) =>
    page.evaluate(
      async ([changes, pools, domain]) => {
        const { ofChangedRows, ofLosingServers, takenBy } = await import("/consequences.js");
        const domains = [{ protocol: "mysql", writer_hostgroup: 10, ...domain }];
        return [...ofLosingServers(pools, domains, takenBy(changes)), ...ofChangedRows(changes)]
          .map(({ text, tone }) => (tone === "bad" ? "!" : "") + text)
          .join("\n");
      },
      [changes, pools, domain],
    );
  const change = (table, op, key, values = {}) => {
    const columns = Object.entries(values).map(([name, value]) => ({ name, new: value }));
    return { table, op, key, columns };
  };
  const server = (op, host, values, hostgroup = 10) =>
    change("mysql_servers", op, `(${hostgroup}, '${host}', 1)`, values);
  const drain = (host) => [server("~", host, { status: "OFFLINE_SOFT" })];
  const [a, b, backup] = [pool("a", "reader"), pool("b", "reader"), pool("c", "backup")];
  const alone = pool("it's", "writer", { domain: null, hostgroup_role: "", role: "" });
  const lastReader = /^!All reads .* fall on the primary w:1/;
  for (const [expected, ...input] of [
    [/^!All writes .* w:1 is its only primary/, drain("w"), [writer, a, b]],
    [/^!All writes/, drain("w"), [{ ...writer, status: "SHUNNED", answers: false }, a]],
    [/^!All writes .* backup \(c:1\)/, drain("w"), [writer, backup]],
    [/^!All writes .* wait and then fail/, drain("w"), [writer, backup], { frozen: true }],
    [/^Writes .* continue on v:1\.$/, drain("w"), [writer, pool("v", "writer")]],
    [/^Reads .* continue on b:1\.$/, drain("a"), [writer, a, b]],
    [lastReader, drain("a"), [writer, a, { ...b, weight: 0 }]],
    [lastReader, drain("a"), [writer, a, b, { ...b, node: "node2", status: "SHUNNED" }]],
    [lastReader, [...drain("a"), server("-", "b")], [writer, a, b]],
    [/^!All reads .* stop/, drain("a"), [a]],
    [/^!All statements/, drain("it''s"), [alone]],
    [/^!All writes/, [server("~", "w", { max_connections: "0" })], [writer]],
    [/^$/, [server("~", "w", { max_connections: "5" })], [writer]],
    [/^$/, [server("-", "w"), server("+", "w", {}, 20)], [writer]],
    [/^$/, drain("d"), [writer, pool("d", "offline")]],
    [/^!.*no longer log in: 'app'\.$/, [change("pgsql_users", "-", "('app', 1)")], []],
    [/^!.*password/, [change("mysql_users", "~", "('app')", { password: "********" })], []],
    [/^!Failover ends/, [change("mysql_galera_hostgroups", "~", "(10)", { active: "0" })], []],
  ]) {
    assert.match(await judge(...input), expected);
  }
}
