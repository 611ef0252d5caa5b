//! Says what is wrong with a replica, and what mends it.
//!
//! [`diagnose`] judges one round of inspections, and `tracker` notes how long each fault has lasted.
//! These parts act on the result:
//!
//! - Upkeep takes a replica that cannot follow out of the readers.
//! - The rehearsal counts no broken replica as one that could confirm commits.
//! - A promotion relies on no replica that would be broken under the next writer too.
//! - The alerts print the problem and the remedy.
//! - The service on the replica's host rewinds or rebuilds the replica (`crate::rejoin`).

mod former_primary;
mod mysql;
mod pgsql;
mod tracker;

use std::collections::BTreeMap;

use quorumsql_types::ServerAddress;

pub(super) use self::former_primary::{AWAIT_ATTACHMENT, has_skipped_commits};
pub(super) use self::tracker::Tracker;
use super::{Backlog, Inspection, Situation};
use crate::decide::{Alert, AlertKind};
use crate::{Assignment, Reason, Role, words};

/// The role of a replica that is out of use until it follows the writer, and was never the writer
/// since its last use.
pub const DIVERGED: Assignment = Assignment::new(Role::Quarantined, Reason::Diverged);

/// The most characters of a server's error, or of a GTID set, in a diagnosis.
const MAX_QUOTED_CHARS: usize = 400;

words! {
    /// The kind of a replica's fault.
    ReplicaFault {
        /// The replica gets nothing from the writer, and nothing is known against its data.
        CannotConnect = "cannot_connect",
        /// The SQL thread is stopped, or replay is paused.
        CannotApply = "cannot_apply",
        /// The writer has removed WAL or binary logs that the replica needs.
        LacksLog = "lacks_log",
        /// The replica has applied another primary's changes, which the writer lacks.
        PastFork = "past_fork",
        /// The server takes writes, was a primary, or has transactions of its own.
        WasWritable = "was_writable",
        /// The server shares no history with the writer.
        OtherCluster = "other_cluster",
    }
}

impl ReplicaFault {
    /// A clause for people about the server that has this fault.
    #[must_use]
    pub fn explanation(self) -> &'static str {
        match self {
            Self::CannotConnect => "it receives nothing from the primary",
            Self::CannotApply => "it does not apply the primary's changes",
            Self::LacksLog => "it needs a log that the primary has removed",
            Self::PastFork => "it has a former primary's changes that the new primary lacks",
            Self::WasWritable => "it was a primary or took writes, and is not a replica again yet",
            Self::OtherCluster => "it belongs to another cluster than the primary",
        }
    }
}

/// A replica's fault, in words that stay the same while the fault lasts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    /// The kind of the fault.
    pub fault: ReplicaFault,
    /// The rest of a sentence whose subject is the replica, such as "cannot connect to db1:3306".
    pub problem: String,
    /// The steps that mend the fault.
    pub remedy: String,
}

/// The diagnosis of each broken member.
pub type Diagnoses = BTreeMap<ServerAddress, Diagnosis>;

/// A read-only server and the open writer, which was inspected after that server.
#[derive(Clone, Copy)]
struct Pair<'a> {
    server: &'a ServerAddress,
    replica: &'a Inspection,
    writer: &'a ServerAddress,
    primary: &'a Inspection,
}

/// The writer that a replica has to follow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upstream {
    /// The open writer, with whose inspection the replica is compared.
    OpenWriter,
    /// The writer after a promotion. Only the faults that a new source would not mend count.
    NextWriter,
}

/// What is wrong with `server` as a replica of `upstream`. `None` if the inspections show no fault,
/// as when the replica works, is still connecting or replaying, or does not answer.
pub fn diagnose(
    situation: &Situation<'_>,
    server: &ServerAddress,
    upstream: Upstream,
) -> Option<Diagnosis> {
    match upstream {
        Upstream::OpenWriter => compare_with_writer(situation, server),
        Upstream::NextWriter => lasting_fault(situation, server),
    }
}

fn compare_with_writer(situation: &Situation<'_>, server: &ServerAddress) -> Option<Diagnosis> {
    let writer = situation.state.writers().next()?;
    if server == writer || situation.is_given_up(server) {
        return None;
    }
    let primary = situation.answer(writer).filter(|own| own.is_writable);
    if situation.is(server, |sighting| sighting.is_foreign) {
        // If the writer is foreign too, the whole database was replaced, and no replica is at fault.
        return primary.map(|_| other_cluster(server, "its system identifier differs"));
    }
    if let Some(diagnosis) = former_primary::diagnose(situation, server, writer) {
        return Some(diagnosis);
    }
    let pair = Pair {
        server,
        replica: situation.answer(server)?,
        writer,
        primary: primary?,
    };
    if pair.replica.is_writable {
        return Some(Diagnosis {
            fault: ReplicaFault::WasWritable,
            problem: "is writable".into(),
            remedy: format!(
                "make it a read-only replica of {writer}, or run {}",
                rebuild_command(server)
            ),
        });
    }
    if situation.is_pgsql() {
        pgsql::diagnose(pair)
    } else {
        mysql::diagnose(pair)
    }
}

/// A fault that shows without a look at the writer, which may be down.
fn lasting_fault(situation: &Situation<'_>, server: &ServerAddress) -> Option<Diagnosis> {
    if situation.state.roles.get(server) == Some(&DIVERGED) {
        return Some(Diagnosis {
            fault: ReplicaFault::CannotConnect,
            problem: "could not follow the last primary".into(),
            remedy: "do what its alert `diverged` says".into(),
        });
    }
    let replica = situation.answer(server)?;
    if situation.is_pgsql() {
        pgsql::paused_replay(replica)
    } else {
        // Step `revoke` starts an SQL thread that has stopped without an error.
        let is_stuck = matches!(replica.backlog, Backlog::Stuck(_));
        mysql::stopped_applier(server, replica).filter(|_| is_stuck)
    }
}

/// Replaces the general advice in the monitors' `alerts` about replicas by the diagnoses.
pub fn explain_alerts(alerts: &mut [Alert], diagnoses: &Diagnoses) {
    for alert in alerts {
        let found = (alert.server.as_ref()).and_then(|server| diagnoses.get_key_value(server));
        let Some((server, diagnosis)) = found else {
            continue;
        };
        let Diagnosis {
            fault,
            problem,
            remedy,
        } = diagnosis;
        alert.text = match (alert.kind, fault) {
            (AlertKind::Diverged, _) | (AlertKind::WrongCluster, ReplicaFault::OtherCluster) => {
                format!("{server} is quarantined: it {problem}. To do: {remedy}")
            }
            (AlertKind::ReplicaStopped, _) => format!(
                "{server} does not replicate: it {problem}. Without max_replication_lag it keeps serving reads. To do: {remedy}"
            ),
            _ => continue,
        };
    }
}

fn rebuild_command(server: &ServerAddress) -> String {
    format!("quorumsql ctl failover rebuild {server}")
}

fn other_cluster(server: &ServerAddress, evidence: &str) -> Diagnosis {
    Diagnosis {
        fault: ReplicaFault::OtherCluster,
        problem: format!("belongs to another cluster than the primary ({evidence})"),
        remedy: format!(
            "correct or delete its row. If the row is right, run {}, which keeps the old data",
            rebuild_command(server)
        ),
    }
}

/// The diagnosis of a replica that is stopped, or has another source than the writer.
fn detached(pair: Pair<'_>) -> Diagnosis {
    Diagnosis {
        fault: ReplicaFault::CannotConnect,
        problem: format!("is not attached to {}", pair.writer),
        remedy: "end any freeze, and apply what FAILOVER PREPARE says; the cluster then attaches the replica".into(),
    }
}

/// Cuts a server's text to [`MAX_QUOTED_CHARS`].
pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into(),
    }
}
