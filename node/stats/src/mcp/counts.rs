//! The totals of MCP calls, grouped as the tables and metrics need them.

use std::collections::BTreeMap;

use quorumsql_proto::ai::{Phase, Record, RequestCount};

/// The most rows of each list. Clients choose statements and schemas, so further keys are counted
/// together under an empty key.
const MAX_KEYS: usize = 10_000;

/// The totals of some calls.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Calls that have ended or were refused.
    pub calls: u64,
    /// Calls that failed, for any reason.
    pub errors: u64,
    /// Calls that were not allowed: by a rule, the read-only check, a scope or the target's settings.
    pub blocked: u64,
    /// Calls that were refused for a limit of rate, concurrency or memory.
    pub limited: u64,
    /// Rows sent.
    pub rows: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// The total duration of the calls, in microseconds.
    pub sum_us: u64,
    pub(crate) min_us: u64,
    pub(crate) max_us: u64,
    /// Seconds since 1970.
    pub(crate) first_seen: u64,
    pub(crate) last_seen: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct DigestKey {
    pub(crate) tool: String,
    pub(crate) run_id: u64,
    pub(crate) digest: u64,
    pub(crate) user: String,
    pub(crate) target: String,
}

/// All totals since the node's start.
#[derive(Default)]
pub struct Counts {
    /// The totals of all calls.
    pub total: Tally,
    /// The totals by tool, target, verdict and error code.
    pub outcomes: BTreeMap<[String; 4], Tally>,
    /// HTTP requests by era, method and status.
    pub requests: BTreeMap<(String, String, u32), u64>,
    /// Failed logins by reason.
    pub auth_failures: BTreeMap<String, u64>,
    /// Calls that changed a server's session in a way that no read does.
    pub security_events: u64,
    /// Records that the worker or the audit file had no room for.
    pub dropped_records: u64,
    /// The totals by digest, each with the digest's text.
    pub(crate) digests: BTreeMap<DigestKey, (String, Tally)>,
    /// The totals by endpoint, tool and schema.
    pub(crate) tools: BTreeMap<[String; 3], Tally>,
    /// The totals by user, each with the user's last address.
    pub(crate) users: BTreeMap<String, (String, Tally)>,
    pub(crate) rule_hits: BTreeMap<i64, u64>,
}

fn entry<K: Ord + Default, V: Default>(map: &mut BTreeMap<K, V>, key: K) -> &mut V {
    let has_room = map.len() < MAX_KEYS || map.contains_key(&key);
    map.entry(if has_room { key } else { K::default() })
        .or_default()
}

impl Counts {
    pub(super) fn add(&mut self, record: &Record) {
        match record.phase() {
            Phase::Begin => {}
            Phase::Security => self.security_events += 1,
            Phase::AuthFailed => *entry(&mut self.auth_failures, record.error_code.clone()) += 1,
            Phase::End | Phase::Denied => self.add_call(record),
        }
    }

    fn add_call(&mut self, call: &Record) {
        self.total.add(call);
        let outcome = [&call.tool, &call.target_id, &call.verdict, &call.error_code];
        entry(&mut self.outcomes, outcome.map(String::clone)).add(call);
        let tool = [&call.endpoint, &call.tool, &call.schema];
        entry(&mut self.tools, tool.map(String::clone)).add(call);
        let (address, of_user) = entry(&mut self.users, call.user.clone());
        address.clone_from(&call.address);
        of_user.add(call);
        let key = DigestKey {
            tool: call.tool.clone(),
            run_id: call.run_id,
            digest: call.digest,
            user: call.user.clone(),
            target: call.target_id.clone(),
        };
        let has_own_row = self.digests.len() < MAX_KEYS;
        let (text, of_digest) = entry(&mut self.digests, key);
        if text.is_empty() && has_own_row {
            text.clone_from(&call.digest_text);
        }
        of_digest.add(call);
        for rule in &call.rules {
            *entry(&mut self.rule_hits, *rule) += 1;
        }
    }

    pub(super) fn add_requests(&mut self, requests: RequestCount) {
        let key = (requests.era, requests.method, requests.http_status);
        *entry(&mut self.requests, key) += requests.count;
    }

    /// Forgets the hits of rules, because a rule id may belong to another rule after a change.
    pub fn reset_rule_hits(&mut self) {
        self.rule_hits.clear();
    }
}

impl Tally {
    fn add(&mut self, call: &Record) {
        let seconds = call.time_us / 1_000_000;
        let time = call.duration_us;
        if self.calls == 0 {
            (self.first_seen, self.min_us) = (seconds, time);
        }
        self.calls += 1;
        self.errors += u64::from(!call.error_code.is_empty());
        self.blocked += u64::from(call.verdict == "block");
        self.limited += u64::from(call.error_code == "BUSY");
        self.rows += call.rows;
        self.bytes += call.bytes;
        self.sum_us += time;
        (self.min_us, self.max_us) = (self.min_us.min(time), self.max_us.max(time));
        self.last_seen = seconds;
    }
}
