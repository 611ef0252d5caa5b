// What needs an operator's attention.

/** @import { Cluster, Domain, Overview, Tone, Views } from "./types.d.ts" */
/** @import { Group } from "./rows.js" */
import { hostgroup } from "./format.js";

/** @typedef {{ tone: Tone, subject: string, text: string, page: string }} Alert */

/** @param {Cluster} cluster */
export function hasQuorum({ leader_id, quorum }) {
  return leader_id !== 0 && quorum.reachable >= quorum.needed;
}

/**
 * The reasons of the nodes that keep a server out of use. Nodes are named unless all agree.
 * @param {Group<Views["servers"]>} server
 */
export function serverTroubles({ rows }) {
  const reasons = new Set(rows.map((row) => row.reason).filter(Boolean));
  return [...reasons].map((reason) => {
    const names = rows.filter((row) => row.reason === reason).map((row) => row.node);
    return names.length === rows.length ? reason : `${reason} (on ${names.join(", ")})`;
  });
}

/**
 * @param {Tone} tone
 * @param {string} page
 * @param {string} subject
 * @param {(string | false)[]} texts
 * @returns {Alert[]}
 */
function alertsOf(tone, page, subject, texts) {
  return texts.flatMap((text) => (text ? [{ tone, page, subject, text }] : []));
}

/** @param {Overview} overview */
function ofNodes({ cluster, traffic }) {
  const builds = new Set(cluster.members.map((member) => member.build).filter(Boolean));
  const ofMembers = cluster.members.flatMap(({ node_id, name, role }) => {
    const node = traffic.nodes.find((one) => one.node_id === node_id);
    const isIdle = node !== undefined && node.stage !== "serving";
    return [
      ...alertsOf("bad", "nodes", name, [
        role === "unreachable" && "does not answer",
        ...(node?.troubles ?? []),
      ]),
      ...alertsOf("warn", "nodes", name, [isIdle && `is ${node.stage}`]),
    ];
  });
  return [
    ...alertsOf("bad", "nodes", "Cluster", [
      !hasQuorum(cluster) && "has no quorum, as seen from this node",
    ]),
    ...ofMembers,
    ...alertsOf("warn", "nodes", "Cluster", [
      builds.size > 1 && "has nodes with different builds",
      cluster.known_level > cluster.feature_level && "has an upgrade that is not finalized",
    ]),
  ];
}

/** @param {Domain} domain */
function ofDomain(domain) {
  const subject = `Hostgroup ${hostgroup(domain.protocol, domain.writer_hostgroup)}`;
  const own = domain.alerts
    .filter(({ name }) => name !== "frozen")
    .map(({ name, message }) => `reports ${name}: ${message}`);
  return [
    ...alertsOf("bad", "failover", subject, [
      domain.writers.length === 0 && "has no writer",
      domain.fenced && "is fenced: this node refuses writes",
    ]),
    ...alertsOf("warn", "failover", subject, [
      domain.frozen && "is frozen: its writer is not replaced",
      ...own,
    ]),
  ];
}

/**
 * The worst first.
 * @param {Overview} overview
 * @param {Group<Views["servers"]>[]} servers
 * @param {Views["breakers"][]} breakers
 */
export function alerts(overview, servers, breakers) {
  const ofServers = servers.flatMap((group) => {
    const { server, protocol, hostgroup: id } = group.first;
    const texts = serverTroubles(group).map(
      (why) => `is out of hostgroup ${hostgroup(protocol, id)}: ${why}`,
    );
    return alertsOf("warn", "servers", server, texts);
  });
  const ofBreakers = breakers.flatMap(({ breaker_id, state, level, node, reason }) =>
    alertsOf("warn", "workload", `Breaker ${breaker_id}`, [
      level > 0 && `is ${state} on ${node}: ${reason}`,
    ]),
  );
  const all = [
    ...ofNodes(overview),
    ...overview.failover.domains.flatMap(ofDomain),
    ...ofServers,
    ...ofBreakers,
  ];
  return all.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
}
