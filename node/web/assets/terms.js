// The words that name states, and what each means. A page explains the words that it shows.

/** @import { Tone } from "./types.d.ts" */
import { badge, element } from "./dom.js";
import { words } from "./format.js";

const MEANINGS = {
  phase: {
    open: "its primary takes writes",
    closed: "no primary takes writes",
    moving: "writes wait until every node has left the old primary",
    "promotion refused": "no replica can be promoted safely, so writes wait",
    "promotion stalled": "writes wait, and no leader answers this node",
    frozen: "a primary that dies is not replaced",
    blocked: "primaries failed too often; none is replaced for a while, unless you acknowledge",
    fenced: "this node has lost the leader and refuses writes",
    protected: "every acknowledged write is on a replica",
    unprotected: "a replica may lack acknowledged writes, so a primary that fails is not replaced",
  },
  rehearsal: {
    ready: "a failover would succeed now",
    degraded: "a failover would leave something behind",
    delayed: "a failover could keep writes waiting",
    refused: "a failover could be refused, or leave writes failing",
  },
  step: {
    drain: "transactions on the old primary finish",
    revoke: "the synchronous replicas leave the old primary, and apply what they have",
    promote: "the target becomes the primary, and the others follow it",
    open: "the new primary takes writes",
    fence: "the old side shuts its clients out",
    catch_up: "the new side gets the last changes, and the sequences",
    turn: "the new side stops following, and prepares the way back",
    move: "the domain belongs to the new side",
    undo: "the old side opens again",
    admit: "clients go on",
  },
  role: {
    writer: "gets the writes",
    reader: "gets reads",
    backup: "could take over the writes",
    offline: "out of use until its fault is over",
    quarantined: "out of use, because its data may differ or an operator said so",
    excluded: "not in use until it has passed its checks",
    barred: "is not promoted until it follows the primary again, or an operator releases it",
  },
  status: {
    ONLINE: "gets traffic",
    SHUNNED: "avoided while a fault or its role keeps it out",
    SHUNNED_REPLICATION_LAG: "avoided until its lag is below max_replication_lag",
    OFFLINE_SOFT: "drained: no new work, and open transactions finish",
    OFFLINE_HARD: "no work, and its connections are closed",
    no_answer: "health checks do not reach it",
    set_aside: "in the offline hostgroup, which gets no traffic",
  },
  verdict: {
    healthy: "a majority of the nodes reaches it",
    down: "a majority finds it down, and no node reaches it",
    contested: "a majority finds it down, but some node reaches it",
    partial: "only a minority reaches it",
    unknown: "too few nodes can tell",
  },
  vote: {
    up: "it answers this node",
    up_unknown: "it answers, but the monitor cannot read its state",
    starting: "it is starting or shutting down",
    suspect: "checks have failed, but too few to tell",
    down_refused: "it refuses connections: no process listens",
    down_silent: "checks time out: it hangs or is cut off",
    abstain: "this node cannot tell",
    missing: "this node does not report",
  },
  node: {
    serving: "accepts clients",
    starting: "accepts no clients yet",
    paused: "accepts no new clients until PROXYSQL RESUME",
    draining: "lets its clients finish, then stops",
    degraded: "runs with a fault or a local override",
    no_answer: "down, or cut off from this node",
    absent: "a satellite that is away, and will be removed",
    unknown: "has sent no figures",
  },
  session: {
    waiting: "its statement has no server connection yet",
    waiting_for_a_lock: "its statement is on the server, and another connection is in its way",
    suspected: "the server does not name the blocker, so this is only a guess",
    idle_in_transaction: "does nothing, but holds a server connection and its locks",
    pinned: "keeps a server connection because of its session state",
  },
  breaker: {
    closed: "sheds nothing",
    half_open: "lets a part of what it shed through, as a trial",
    open: "sheds other classes to protect OLTP",
  },
};

/** @typedef {keyof typeof MEANINGS} Subject */

/**
 * @param {Subject} subject
 * @param {string} word
 */
export function meaning(subject, word) {
  return new Map(Object.entries(MEANINGS[subject])).get(word);
}

/**
 * A badge that `legend` explains.
 * @param {Subject} subject
 * @param {string} word
 * @param {Tone} tone
 * @param {string} [prefix] whose state it is
 */
export function term(subject, word, tone, prefix = "") {
  const name = /^[A-Z]/.test(word) ? word : words(word);
  const made = badge(tone, prefix + name);
  const text = meaning(subject, word);
  if (text) {
    made.title = text;
    made.dataset.term = name;
  }
  return made;
}

/**
 * The meanings of the terms within `place`, as text: a phone and a keyboard show no tooltips.
 * @param {Element} place
 */
export function legend(place) {
  const terms = [...place.querySelectorAll("[data-term]")];
  const meanings = new Map(
    terms.map((one) => [one.getAttribute("data-term"), one.getAttribute("title")]),
  );
  const entries = [...meanings].map(([name, text]) =>
    element("div", {}, element("dt", {}, name), " ", element("dd", {}, text)),
  );
  return entries.length > 0 && element("dl", { class: "terms" }, entries);
}
