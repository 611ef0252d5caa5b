//! Statements that wait for a lock, or hang for a reason that the server does not tell.

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_monitor::locks::LockKind;
use quorumsql_topology::ServerId;
use quorumsql_topology::decide::AlertKind;

use super::failover::{STALLS, alert_of};
use crate::locks::{Connection, Gap, LockTree, Origin, SLOW, State, Watched};
use crate::problems::finding::Severity::{Critical, Info, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Subject, prefix, product};
use crate::problems::observations::Observations;

/// This many waiting statements are a pile-up.
const PILE_UP: usize = 10;
/// How long a pile-up without lock waits must last. Reports and batch jobs take long too.
const HANG_TIME: Duration = Duration::from_mins(1);
/// The number of statements and their age that make an alert if the waits cannot be read.
const UNREAD_COUNT: usize = 3;
const UNREAD_TIME: Duration = Duration::from_secs(10);

/// The name of a finding whose blocker is in a commit. Its cause is the disk or a replica.
const BEHIND_COMMIT: &str = "behind_commit";
/// The name of a finding with a few waits for advisory locks, by which applications elect a leader
/// or take turns. Such waits explain no stall.
const ADVISORY: &str = "advisory";

pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    (seen.locks.iter()).filter_map(|(server, watched)| finding(seen, server, watched))
}

/// The finding that explains why most of `used` connections to `server` are busy, if there is one.
pub(super) fn cause_of_full_pool(
    seen: &Observations,
    server: &ServerId,
    used: u64,
) -> Option<Cause> {
    let watched = seen.locks.get(server)?;
    let finding = finding(seen, server, watched)?;
    let held = match &watched.tree {
        Some((tree, _)) if finding.kind == Kind::LockWaits => own_waiters(seen, tree).count(),
        _ => watched.slow.len(),
    };
    (2 * held as u64 >= used).then(|| finding.as_cause())
}

/// Whether `server` has said that nobody waits for a lock.
pub(super) fn has_no_waits(seen: &Observations, server: &ServerId) -> bool {
    let tree = (seen.locks.get(server)).and_then(|watched| watched.tree.as_ref());
    tree.is_some_and(|(tree, _)| tree.connections.is_empty() && tree.gap.is_none())
}

/// This node's slow statements among the waiters.
fn own_waiters<'a>(
    seen: &Observations,
    tree: &'a LockTree,
) -> impl Iterator<Item = &'a Connection> {
    tree.waiters().filter(|waiter| {
        let is_own = (waiter.session.as_ref()).is_some_and(|(node, _)| *node == seen.node.name);
        is_own
            && waiter
                .time_ms
                .is_some_and(|ms| Duration::from_millis(ms) >= SLOW)
    })
}

fn finding(seen: &Observations, server: &ServerId, watched: &Watched) -> Option<Finding> {
    let (tree, _) = watched.tree.as_ref()?;
    let mut finding = if own_waiters(seen, tree).next().is_some() {
        lock_waits(server, tree)
    } else {
        hanging(seen, server, watched, tree)?
    };
    // Commits that wait for the disk or for a replica hold their locks and their connections.
    if finding.kind == Kind::StatementsHanging || finding.name == BEHIND_COMMIT {
        let (protocol, address) = server;
        let state = seen.server(*protocol, address);
        let domain = state.filter(|it| it.was_primary).and_then(|it| it.domain);
        // A stall of unknown cause must not hide the remedy that would reveal the cause.
        let explains = |kind: &AlertKind| *kind != AlertKind::Stalled || !tree.is_unread();
        let stalls = STALLS.into_iter().filter(explains);
        let stalls = stalls.filter_map(|kind| Some(alert_of(domain?, kind)));
        finding.causes = vec![Cause::new(Kind::ServerDown, finding.subject.clone())];
        finding.causes.extend(stalls);
    }
    Some(finding)
}

fn lock_waits((protocol, address): &ServerId, tree: &LockTree) -> Finding {
    let count = tree.waiters().count();
    let root = tree.roots().next();
    let is_advisory =
        |waiter: &Connection| waiter.waits_for.as_deref() == Some(LockKind::Advisory.as_str());
    let (severity, name) = match root {
        Some(root) if root.state == State::Committing && !root.is_guess => (Warning, BEHIND_COMMIT),
        _ if count >= PILE_UP => (Critical, ""),
        _ if tree.waiters().all(is_advisory) => (Info, ADVISORY),
        _ => (Warning, ""),
    };
    let first = tree.waiters().next().and_then(|it| it.waits_for.as_deref());
    let kind = first.unwrap_or_default();
    let mut cause = Vec::from_iter(root.map(|root| {
        let blocker = root.describe();
        if root.is_guess {
            format!("This is only a guess: the {kind} lock may belong to {blocker}.")
        } else {
            let blocks = root.blocks;
            format!(
                "The server says that {blocks} of them wait behind the {kind} lock of {blocker}."
            )
        }
    }));
    let others = tree.roots().count().saturating_sub(1);
    cause.extend((others > 0).then(|| format!("Further blockers: {others}.")));
    match &tree.gap {
        Some(Gap { problem, .. }) => cause.push(format!("Not all blockers are known: {problem}.")),
        None if root.is_none() => cause.push("The server names no blocker.".into()),
        None => {}
    }
    let table = format!("stats_{}_lock_waits", prefix(*protocol));
    let remedy = match (root.filter(|root| !root.is_guess), &tree.gap) {
        (Some(root), _) => remedy(root, *protocol),
        (None, Some(gap)) => format!("Let the server name the blocker. {}", gap.remedy),
        (None, None) => "Look at the server's own list of locks.".into(),
    };
    let more = if tree.is_cut { "At least " } else { "" };
    let waiters = match count {
        1 => "1 statement waits".into(),
        _ => format!("{more}{count} statements wait"),
    };
    let subject = Subject::Server(*protocol, address.clone());
    Finding {
        name: name.into(),
        unnoticed: SLOW,
        summary: format!(
            "{waiters} for a lock on {} server {address}.",
            product(*protocol)
        ),
        cause: cause.join(" "),
        action: format!("{remedy} quorumsql ctl top and {table} show who waits for whom."),
        ..Finding::new(Kind::LockWaits, severity, subject)
    }
}

/// The remedy for a blocker that the server has named.
fn remedy(root: &Connection, protocol: Protocol) -> String {
    let id = root.backend_id;
    let statement = match (&root.session, protocol) {
        _ if root.state == State::Committing => {
            return "Check the server's disk and its synchronous replicas. Do not end the commit, \
                    which could lose a write."
                .into();
        }
        _ if root.origin == Origin::Server => {
            return "Let that work finish, or resolve it on the server.".into();
        }
        (Some((_, session)), _) => format!("KILL CONNECTION {session} on an admin port"),
        (None, Protocol::Mysql) => format!("KILL {id} directly on the server"),
        (None, Protocol::Pgsql) => {
            format!("SELECT pg_terminate_backend({id}) directly on the server")
        }
    };
    format!("Let the blocker finish, or end it and roll its work back: {statement}.")
}

fn hanging(
    seen: &Observations,
    (protocol, address): &ServerId,
    watched: &Watched,
    tree: &LockTree,
) -> Option<Finding> {
    let gap = tree.gap.as_ref().filter(|_| tree.is_unread());
    let (least, time) = match gap {
        Some(_) => (UNREAD_COUNT, UNREAD_TIME),
        None => (PILE_UP, HANG_TIME),
    };
    let count = watched.slow.iter().filter(|age| **age >= time).count();
    let (why, action) = match gap {
        Some(Gap { problem, remedy }) => (
            format!("Whether they wait for a lock is unknown: {problem}."),
            format!("Let the server name the blocker. {remedy}"),
        ),
        None => (
            "They wait for no lock.".into(),
            "quorumsql ctl top lists the statements. Check their plans, and the server's load and \
             disk."
                .into(),
        ),
    };
    let subject = Subject::Server(*protocol, address.clone());
    (count >= least).then(|| Finding {
        unnoticed: time,
        summary: format!(
            "Statements hang on {} server {address}.",
            product(*protocol)
        ),
        cause: format!(
            "On {}, {count} statements have run for over {} s. {why}",
            seen.node.name,
            time.as_secs()
        ),
        action,
        ..Finding::new(Kind::StatementsHanging, Warning, subject)
    })
}
