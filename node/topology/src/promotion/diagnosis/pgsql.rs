//! Diagnoses a PostgreSQL standby. A standby shows its errors only in its log, so the diagnosis
//! compares the standby's position with the writer's timeline history and WAL files.

use super::{Diagnosis, Pair, ReplicaFault, detached, rebuild_command};
use crate::Position;
use crate::promotion::{Backlog, Hold, Inspection};

pub(super) fn diagnose(pair: Pair<'_>) -> Option<Diagnosis> {
    let standby = pair.replica;
    if !standby.receives_from(pair.writer)
        && let Some(diagnosis) = divergence(pair)
    {
        return Some(diagnosis);
    }
    if let Some(diagnosis) = paused_replay(standby) {
        return Some(diagnosis);
    }
    // A standby asks for a stream only when it has replayed all the WAL that it has.
    let is_receiving = (standby.source.as_ref()).is_some_and(|link| link.is_receiving);
    if is_receiving || standby.backlog != Backlog::Applied {
        return None;
    }
    missing_wal(pair).or_else(|| Some(missing_connection(pair)))
}

pub(super) fn paused_replay(standby: &Inspection) -> Option<Diagnosis> {
    (standby.hold == Some(Hold::Paused)).then(|| Diagnosis {
        fault: ReplicaFault::CannotApply,
        problem: "cannot apply WAL, because replay is paused".into(),
        remedy: "raise any setting that the standby's log calls insufficient, and restart it. Otherwise run on the replica: SELECT pg_wal_replay_resume()".into(),
    })
}

/// The diagnosis of a standby that has replayed WAL outside the writer's history. Such a standby
/// refuses the writer's timeline (`rescanLatestTimeLine` in `xlogrecovery.c`).
fn divergence(pair: Pair<'_>) -> Option<Diagnosis> {
    let Pair { server, writer, .. } = pair;
    let own_wal = pair.replica.wal.as_ref()?;
    let writers_wal = pair.primary.wal.as_ref()?;
    let timeline = own_wal.timeline.max(own_wal.last_timeline);
    let rebuild = rebuild_command(server);
    let beyond_rewind = |problem| Diagnosis {
        fault: ReplicaFault::PastFork,
        problem,
        remedy: format!("run {rebuild}"),
    };
    let other_timeline = writers_wal
        .kept
        .as_ref()
        .filter(|_| timeline != writers_wal.timeline);
    let Some(kept) = other_timeline else {
        let is_ahead = !pair.replica.can_follow(pair.primary);
        return is_ahead.then(|| beyond_rewind(format!("has WAL that {writer} lacks")));
    };
    let Some(&fork) = kept.forks.get(&timeline) else {
        return Some(beyond_rewind(format!(
            "is on timeline {timeline}, which is not in the history of {writer}"
        )));
    };
    (pair.replica.applied.progress() > fork).then(|| Diagnosis {
        fault: ReplicaFault::PastFork,
        problem: format!(
            "is past the fork: it has replayed timeline {timeline} beyond {}, where {writer} left that timeline",
            Position::Lsn(fork)
        ),
        remedy: format!(
            "the agent on its host rewinds it, unless FORCE has made the fork. By hand, stop the server with -m fast, \
             run quorumsql rejoin --pgdata DIR --bindir DIR --source {writer} --user EXECUTOR as its owner, and start it. \
             After FORCE, or if the rewind fails, run {rebuild}"
        ),
    })
}

fn missing_wal(pair: Pair<'_>) -> Option<Diagnosis> {
    let kept = pair.primary.wal.as_ref()?.kept.as_ref()?;
    let needed = &pair.replica.received;
    (needed.progress() < kept.oldest).then(|| Diagnosis {
        fault: ReplicaFault::LacksLog,
        problem: format!(
            "lacks the WAL from {needed}, which {} has removed",
            pair.writer
        ),
        remedy: format!(
            "run {}, or give the standby a restore_command that reaches this WAL",
            rebuild_command(pair.server)
        ),
    })
}

fn missing_connection(pair: Pair<'_>) -> Diagnosis {
    if pair.replica.link_to(pair.writer).is_none() {
        return detached(pair);
    }
    Diagnosis {
        fault: ReplicaFault::CannotConnect,
        problem: format!("cannot connect to {}, or gets no WAL from it", pair.writer),
        remedy: format!(
            "fix what the standby's log names, such as the network, the primary's pg_hba.conf or replication_options. \
             If the log names invalid or removed WAL, run {}",
            rebuild_command(pair.server)
        ),
    }
}
