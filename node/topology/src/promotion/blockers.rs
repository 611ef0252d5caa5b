//! Ends the sessions that block a replica, once writes have waited for the timeout.
//!
//! Servers seldom say which session is in the way, so an inspection lists suspects, the likeliest
//! first. The executor ends one session, inspects again, and doubles the number each time. The Raft
//! log names the sessions before they are ended, so the history is complete even if the leader
//! dies.
//!
//! Ending a session cannot lose an acknowledged write, because a session on a replica has no
//! waiting commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::situation::entry;
use super::{Backlog, Inspection, Memory, Operation, Purpose, Remedy, Situation, Work, statements};
use crate::Reason;
use crate::decide::Action;

/// The most sessions that one entry ends.
const MAX_BATCH: usize = 64;
/// The most sessions that are ended on one server in one outage.
const MAX_ENDED: usize = 512;
/// The most sessions that an alert names for one server.
const MAX_NAMED: usize = 3;

/// Why a replica applies nothing, or cannot be stopped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hold {
    /// An operator has paused PostgreSQL's replay. The executor never resumes replay.
    Paused,
    /// Replication waits for one of these sessions. The list is empty if the executor sees none.
    Blocked(Vec<Blocker>),
}

/// A session that may hold up replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocker {
    /// The process or thread id.
    pub id: u64,
    /// `user@host`.
    pub account: String,
    /// The order of suspicion, rising through the list. Sessions of equal rank are ended together.
    pub rank: usize,
    /// False if even the optional grant does not let the executor end the session.
    pub may_end: bool,
}

/// The sessions that were told to end in the present outage, by server.
pub(super) type Ended = BTreeMap<ServerAddress, BTreeSet<u64>>;

/// The work that ends the next sessions, if writes have `waited` long enough.
pub(super) fn end(situation: &Situation<'_>, memory: &Memory, waited: Duration) -> Option<Work> {
    if waited < situation.timeout {
        return None;
    }
    let mut operations = Vec::new();
    let mut sentences = Vec::new();
    for (server, own) in needed(situation) {
        let batch = next_batch(own, memory.ended.get(server));
        let ids: Vec<_> = batch.iter().map(|session| session.id).collect();
        let running = statements::of_sessions(own, &ids);
        let operation = (server.clone(), Operation::EndSessions(ids));
        if !batch.is_empty() && !memory.is_cooling_down(&operation) {
            operations.push(operation);
            sentences.push(format!("{} on {server}{running}", names(&batch)));
        }
    }
    let summary = format!(
        "writes wait for replication that a session blocks; the cluster ends {}",
        sentences.join(", and ")
    );
    let promotion = situation.promotion().clone();
    (!operations.is_empty()).then(|| Work {
        afterwards: operations,
        ..entry(Action::EndSessions, Reason::Upkeep, summary, promotion).into()
    })
}

/// The blockers that need an operator, as clauses that each begin with a semicolon.
pub(super) fn clauses(situation: &Situation<'_>, memory: &Memory) -> String {
    let clause = |(server, own): (&ServerAddress, &Inspection)| {
        let unseen = || {
            let grant =
                grant_to_see(situation, own).filter(|_| situation.promotion().step.is_some())?;
            Some((
                "a session may block the SQL thread".into(),
                grant.to_string(),
            ))
        };
        let (problem, remedy) = obstacle(own, memory.ended.get(server)).or_else(unseen)?;
        Some(format!("; on {server}, {problem} (to do: {remedy})"))
    };
    let on_old_writer = statements::obstacle_to_drain(situation, memory);
    needed(situation)
        .filter_map(clause)
        .chain(on_old_writer)
        .collect()
}

/// The grant that would show whether a session causes a replica's backlog. Without the grant, MySQL
/// and MariaDB hide the waits of their parallel appliers.
pub(super) fn grant_to_see<'a>(
    situation: &Situation<'_>,
    replica: &'a Inspection,
) -> Option<&'a Remedy> {
    let is_unexplained = replica.backlog == Backlog::Applying && replica.hold.is_none();
    let lack = replica.missing_grant(Purpose::EndSessions)?;
    (is_unexplained && !situation.is_pgsql()).then_some(&lack.remedy)
}

/// The problem and its remedy, if the executor cannot unblock a replica.
pub(super) fn obstacle(
    replica: &Inspection,
    ended: Option<&BTreeSet<u64>>,
) -> Option<(String, String)> {
    let Hold::Blocked(suspects) = replica.hold.as_ref()? else {
        let remedy = "SELECT pg_wal_replay_resume()";
        return Some(("replay is paused".into(), remedy.into()));
    };
    let grant = replica.missing_grant(Purpose::EndSessions);
    let stays = |session: &&Blocker| {
        grant.is_some() || !session.may_end || ended.is_some_and(|ids| ids.contains(&session.id))
    };
    let staying: Vec<_> = suspects.iter().filter(stays).take(MAX_NAMED).collect();
    let ids: Vec<_> = staying.iter().map(|session| session.id).collect();
    let problem = match (&staying[..], grant) {
        ([], None) => return None,
        ([], Some(_)) => "a session that the failover user may not see blocks replication".into(),
        _ => format!(
            "replication is blocked, probably by {}, which the failover user may not end{}",
            names(&staying),
            statements::of_sessions(replica, &ids)
        ),
    };
    let grant = grant.map(|lack| format!(", and {}", lack.remedy));
    let remedy = format!("end the session{}", grant.unwrap_or_default());
    Some((problem, remedy))
}

/// The replicas that writes may be waiting for.
fn needed<'a>(
    situation: &Situation<'a>,
) -> impl Iterator<Item = (&'a ServerAddress, &'a Inspection)> {
    let promotion = situation.promotion();
    situation.answers().filter(move |(server, own)| {
        // On MySQL and MariaDB, the target is already writable when its barrier meets a backup's
        // lock.
        let is_target = promotion.target.as_ref() == Some(server) && !promotion.goes_back();
        let is_replica = !own.is_writable && promotion.old_writer.as_ref() != Some(server);
        let could_confirm =
            promotion.ackers.contains(server) || situation.objection(server).is_none();
        is_target || is_replica && could_confirm
    })
}

fn next_batch<'a>(replica: &'a Inspection, ended: Option<&BTreeSet<u64>>) -> Vec<&'a Blocker> {
    let count = ended.map_or(0, BTreeSet::len);
    let Some(Hold::Blocked(suspects)) = &replica.hold else {
        return Vec::new();
    };
    if replica.missing_grant(Purpose::EndSessions).is_some() {
        return Vec::new();
    }
    let is_new = |session: &&Blocker| ended.is_none_or(|ids| !ids.contains(&session.id));
    let left = (suspects.iter().filter(is_new)).filter(|session| session.may_end);
    let last_rank = left.clone().take(count.max(1)).map(|one| one.rank).max();
    left.take_while(|session| Some(session.rank) <= last_rank)
        .take(MAX_BATCH.min(MAX_ENDED.saturating_sub(count)))
        .collect()
}

/// Formats `session 7 of app@10.0.0.1, session 9 of backup@localhost`.
fn names(sessions: &[&Blocker]) -> String {
    let name = |session: &&Blocker| format!("session {} of {}", session.id, session.account);
    sessions.iter().map(name).collect::<Vec<_>>().join(", ")
}
